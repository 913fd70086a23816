//! Long paths: who gets large windows, and which congestion control.

use std::time::Duration;

use quinn::Connection;
use raft_core::{Entries, Message, NodeId};
use raft_net::{CongestionControl, Limits, QuicTransport};
use testkit::{Relay, Site, soon};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::support::{Node, SiteExt as _, append, cluster};

const ONE_WAY: Duration = Duration::from_millis(10);

/// Returns when the other end has granted a window for 1 MiB. It does not read any of that.
async fn gets_a_large_window(connection: Connection) -> Connection {
    let (mut stream, _replies) = connection.open_bi().await.unwrap();
    stream.write_all(&vec![0; 1 << 20]).await.unwrap();
    connection
}

#[tokio::test]
async fn only_so_many_distant_clients_have_large_windows_at_a_time() {
    let site = Site::new();
    let mut node = Node::start(site.config(1));
    let (mut kept, mut writers) = (Vec::new(), JoinSet::new());
    for _ in 0..17 {
        let relay = Relay::start(node.address, ONE_WAY, Duration::ZERO).await;
        let endpoint = site.alice(Limits::default());
        writers.spawn(gets_a_large_window(endpoint.connect(NodeId(1), &relay.address.to_string()).await.unwrap()));
        kept.push((relay, endpoint, soon("client", node.clients.recv()).await.unwrap()));
    }
    let mut widened = Vec::new();
    for _ in 0..16 {
        widened.push(soon("a large window", writers.join_next()).await.unwrap().unwrap());
    }
    let last = tokio::time::timeout(Duration::from_millis(500), writers.join_next()).await;
    assert!(last.is_err(), "memory grows with the number of clients");
    widened[0].close(0u32.into(), b"");
    soon("the window of the one that has left", writers.join_next()).await.unwrap().unwrap();
}

/// They would wait in the queue of a narrow link, and heartbeats behind them.
#[tokio::test]
async fn on_a_short_path_few_bytes_are_in_flight_however_large_the_windows() {
    let site = Site::new();
    let mut node = Node::start(site.config(1));
    let endpoint = site.alice(Limits::default());
    let dialled = endpoint.connect(NodeId(1), &node.address.to_string()).await.unwrap();
    let accepted = soon("client", node.clients.recv()).await.unwrap().connection;
    let replies = async {
        let mut stream = accepted.open_uni().await.unwrap();
        stream.write_all(&vec![0; 16 << 20]).await.unwrap();
    };
    let read = async { dialled.accept_uni().await.unwrap().read_to_end(usize::MAX).await.unwrap() };
    soon("the replies", async { tokio::join!(replies, read) }).await;
    // The shortest round trip is no longer than the usual one.
    let path = accepted.stats().path;
    let for_delay = f64::from(8 << 20) * path.rtt.div_duration_f64(Duration::from_millis(64));
    assert!(path.cwnd <= (256 << 10) + for_delay as u64, "{path:?}");
}

/// Without slow start, the window of a long path would take many seconds to grow.
#[tokio::test]
async fn a_node_that_was_dialled_before_it_ran_is_served_with_a_slow_start() {
    let site = Site::new();
    let node = Node::start(site.config(1));
    let relay = Relay::losing(4, node.address, ONE_WAY, Duration::ZERO).await;
    let endpoint = site.alice(Limits::default());
    let dialled = endpoint.connect(NodeId(1), &relay.address.to_string()).await.unwrap();
    assert!(dialled.stats().path.lost_packets > 0);
    assert_eq!(dialled.congestion_state().metrics().ssthresh, Some(u64::MAX));
}

#[tokio::test]
async fn each_end_sends_with_its_own_congestion_control() {
    use CongestionControl::{Bbr, Cubic};
    // Only Cubic has a threshold for its slow start.
    let used = |end: &Connection| if end.congestion_state().metrics().ssthresh.is_some() { Cubic } else { Bbr };
    let site = Site::new();
    for (of_node, of_client) in [(Bbr, Cubic), (Cubic, Bbr)] {
        let config = site.config_with(1, |config| config.congestion_control = of_node);
        let (inbound, _inbox) = mpsc::channel(16);
        let (client_sender, mut clients) = mpsc::channel(16);
        let node = QuicTransport::bind(config, inbound, client_sender).unwrap();
        let endpoint = site.alice(Limits::default());
        let endpoint = endpoint.with_congestion_control(of_client);
        let dialled = endpoint.connect(NodeId(1), &node.local_addr().unwrap().to_string()).await.unwrap();
        let accepted = soon("client", clients.recv()).await.unwrap();
        assert_eq!((used(&accepted.connection), used(&dialled)), (of_node, of_client));
    }
}

/// It would be rejected, and the leader would send the entries again.
#[tokio::test]
async fn a_probe_does_not_overtake_the_entries_before_it() {
    let site = Site::new();
    let mut nodes = cluster(&site, 2).await;
    let mut probe = append(1, 2, 2, 1);
    if let Message::AppendEntries(append) = &mut probe.body {
        append.entries = Entries::default();
    }
    let sent = [append(1, 2, 1, 1 << 20), probe];
    sent.iter().for_each(|message| nodes[0].send(message.clone()));
    assert!(nodes[1].messages(2).await == sent, "the contents differ");
}
