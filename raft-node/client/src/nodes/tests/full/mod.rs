//! The tests of dialling that wait for seconds.

use raft_net::Reject;
use raft_node_api::protocol::CLOSE_TOO_MANY;

use super::*;

async fn ask(link: &Link) -> Result<Response, Failure> {
    let span = Span::from_now(DAY);
    link.ask(&Request::Status { group: raft_core::GroupId(0) }, span, span.end).await
}

/// Resolvers wait for seconds for a name server that is down before they ask the next one.
#[test]
fn a_name_may_take_longer_to_look_up_than_there_is_time_to_connect() {
    // Names are looked up by the threads for blocking work, and the only one has something else to do first.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let site = Site::new();
        let (transport, _ends) = listening(&site);
        let name = format!("localhost:{}", transport.local_addr().unwrap().port());
        let timeout = Duration::from_secs(2);
        let nodes = Nodes::new([(NODE, name)].into(), &site.client_tls("client"), timeout, DAY).unwrap();
        let (free, busy) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || busy.recv());
        assert!(nodes.link(NODE).await.is_err(), "the name is not known yet");
        // Whatever is looked up from now on has to wait for this.
        let (done, others) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || others.recv());
        drop(free);
        eventually("the first lookup is of use to those who come later", async || nodes.link(NODE).await.is_ok()).await;
        drop(done);
    });
}

/// Hundreds of clients may have the certificate that has expired, and each handshake takes processor time from the cluster.
#[tokio::test]
async fn a_node_that_refuses_at_once_is_not_asked_all_the_time() {
    let site = Site::new();
    let server = site.node_tls(NODE);
    let ((inbound, _inbox), (clients, _clients)) = (mpsc::channel(1), mpsc::channel(1));
    let mut config = NetConfig::new(NODE, "test", "127.0.0.1:0".parse().unwrap(), server);
    config.limits.max_clients = 0;
    let transport = QuicTransport::bind(config, inbound, clients).unwrap();
    let address = transport.local_addr().unwrap().to_string();
    let nodes = Nodes::new([(NODE, address)].into(), &site.client_tls("client"), Duration::from_secs(5), DAY).unwrap();
    let refused = || transport.metrics().snapshot().rejected(Reject::Busy);
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(2) {
        nodes.suspect(NODE);
        nodes.seek(NODE);
        assert!(nodes.link(NODE).await.is_err());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // Requests and `seek` together: at once, after 250 and 500 ms, and each second, at most.
    let most = 3 + begin.elapsed().as_secs();
    assert!((1..=most).contains(&refused()), "{} in {:?}", refused(), begin.elapsed());
}

/// A service may take fewer connections than its transport. It refuses a link that has been opened already.
#[tokio::test]
async fn a_service_that_has_too_many_connections_is_not_asked_all_the_time() {
    let site = Site::new();
    let server = site.node_tls(NODE);
    let ((inbound, _inbox), (clients, mut connections)) = (mpsc::channel(1), mpsc::channel(1));
    let config = NetConfig::new(NODE, "test", "127.0.0.1:0".parse().unwrap(), server);
    let transport = QuicTransport::bind(config, inbound, clients).unwrap();
    let (count, refused) = tokio::sync::watch::channel(0);
    tokio::spawn(async move {
        while let Some(client) = connections.recv().await {
            count.send_modify(|count| *count += 1);
            // Not before a request has left the client.
            let _stream = client.connection.accept_bi().await;
            client.connection.close(CLOSE_TOO_MANY.into(), b"too many connections");
        }
    });
    let address = transport.local_addr().unwrap().to_string();
    let nodes = Nodes::new([(NODE, address)].into(), &site.client_tls("client"), Duration::from_secs(5), DAY).unwrap();
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(2) {
        let why = match nodes.link(NODE).await {
            Ok(link) => match ask(&link).await {
                Err(Failure::NotSent(_, why)) => why,
                other => panic!("the service has read nothing: {other:?}"),
            },
            Err(why) => why,
        };
        assert!(why.contains("too many connections") && nodes.was_lost(NODE), "{why}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let (refused, most) = (*refused.borrow(), 3 + begin.elapsed().as_secs());
    assert!((1..=most).contains(&refused), "{refused} in {:?}", begin.elapsed());
    // The pause counts from the refusal, also if nobody looks at the link until it is over.
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let link = nodes.link(NODE).await.expect("the longest pause is over");
        assert!(ask(&link).await.is_err());
    }
}

#[tokio::test]
async fn a_client_that_is_dropped_while_it_seeks_a_node_leaves_no_connection() {
    let site = Site::new();
    let client = site.client_tls("client");
    let server = site.node_tls(NODE);
    // On a busy machine `seek` may miss the node, so this is tried several times.
    for _ in 0..10 {
        let address = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let silence = Duration::from_millis(500);
        let nodes = Nodes::new([(NODE, address.to_string())].into(), &client, silence * 10, silence).unwrap();
        nodes.suspect(NODE);
        nodes.seek(NODE);
        // The first try is over, and the second is under way.
        tokio::time::sleep(Duration::from_millis(500)).await;
        drop(nodes);
        let (inbound, _messages) = mpsc::channel(1);
        let (clients, mut connections) = mpsc::channel(1);
        let config = NetConfig::new(NODE, "test", address, server.clone());
        // Another process may have been given the same port meanwhile.
        let Ok(transport) = QuicTransport::bind(config, inbound, clients) else { continue };
        if let Ok(Some(client)) = tokio::time::timeout(Duration::from_secs(2), connections.recv()).await {
            let ended = tokio::time::timeout(Duration::from_secs(10), client.connection.closed()).await;
            assert!(ended.is_ok(), "nobody has a client any more, and its connection still stands");
            return;
        }
        drop(transport);
    }
    panic!("the node was never reached after the client was gone");
}
