//! Clients of a node that refuses requests because it is busy.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_node_client::protocol::{Request, Response};
use raft_node_client::{Client, ClientConfig, Error, Missing};
use raft_node_runtime::server::{Service, ServiceLimits};
use testkit::machines::{Counter, Gated};
use testkit::nodes::{Nodes, ONE, elected};
use testkit::{CLUSTER, eventually};

const MINUTE: Duration = Duration::from_mins(1);

/// A leader that refuses one command for each hint in a list, with that hint, and records when each command came.
struct Busy {
    nodes: Nodes,
    asked: Arc<Mutex<Vec<Instant>>>,
}

impl Busy {
    async fn start(hints: &'static [u64], machine: Gated, limits: ServiceLimits) -> Busy {
        let busy = Busy { nodes: Nodes::quic([ONE]), asked: Arc::default() };
        let asked = busy.asked.clone();
        let admission = move |_: &str, request: &Request| {
            if !matches!(request, Request::Write { .. }) {
                return Ok(());
            }
            let mut asked = asked.lock();
            asked.push(Instant::now());
            match hints.get(asked.len() - 1) {
                Some(hint) => Err(Response::Busy { retry_after: Duration::from_millis(*hint) }),
                None => Ok(()),
            }
        };
        let builder = busy.nodes.raft_builder(ONE, machine).serve_clients(move |raft, clients| {
            Service::new(raft, CLUSTER, limits).admission(Arc::new(admission)).run(clients)
        });
        busy.nodes.request_bootstrap(ONE);
        elected(&busy.nodes.start_raft_from(ONE, builder).await).await;
        busy
    }

    /// The times between successive attempts.
    fn waits(&self) -> Vec<Duration> {
        self.asked.lock().windows(2).map(|two| two[1] - two[0]).collect()
    }
}

#[tokio::test]
async fn a_client_does_not_come_back_before_it_was_told_to() {
    let node = Busy::start(&[60, 60, 150], Gated::counter(), ServiceLimits::default()).await;
    let reply = node.nodes.client(MINUTE).write(Bytes::from_static(b"a")).await.expect("there is room in the end");
    assert_eq!(Counter::decode(&reply), 1);
    let waits = node.waits();
    assert!(waits.len() >= 3, "{waits:?}");
    // The second and the third refusal in a row make it wait twice, and four times as long.
    let least = [60, 120, 600].map(Duration::from_millis);
    assert!(waits.iter().zip(least).all(|(wait, least)| *wait >= least), "{waits:?}");
}

#[tokio::test]
async fn a_client_that_cannot_wait_so_long_says_what_it_was_told() {
    let node = Busy::start(&[61_000], Gated::counter(), ServiceLimits::default()).await;
    let error = node.nodes.client(MINUTE).write(Bytes::from_static(b"a")).await.expect_err("there is no room");
    let Error::Timeout { reason: Missing::Room { retry_after }, waited, .. } = &error else { panic!("{error}") };
    assert!(*retry_after == Duration::from_secs(61) && *waited < MINUTE, "{error}");
    assert!(error.to_string().contains("retry in 61000 ms"), "{error}");
}

#[tokio::test]
async fn a_client_with_as_much_under_way_as_it_may_has_to_wait_and_others_need_not() {
    let machine = Gated::counter();
    let probe = machine.probe();
    let node = Busy::start(&[], machine, ServiceLimits { in_flight: 3, ..ServiceLimits::default() }).await;
    probe.applying.close();
    let [first, second] = [(); 2].map(|()| node.nodes.client(MINUTE));
    let site = node.nodes.site();
    let mut config = ClientConfig::new(site.peers([ONE]), site.client_tls("other"));
    config.timeout = MINUTE;
    let other = Client::new(config).expect("a client");
    let write = |client: &Client| {
        let client = client.clone();
        tokio::spawn(async move { client.write(Bytes::from_static(b"a")).await })
    };
    let received = async |count| eventually("the writes arrive", async || node.asked.lock().len() >= count).await;
    let mut writes = vec![write(&first), write(&first), write(&second)];
    received(3).await;
    let hasty = node.nodes.client(Duration::from_secs(2));
    let error =
        hasty.write(Bytes::from_static(b"b")).await.expect_err("there is no room on a third connection, either");
    assert!(matches!(error, Error::Timeout { reason: Missing::Room { .. }, .. }), "{error}");
    assert_eq!(node.waits().len(), 2, "it was refused before anybody looked at it");
    hasty.status(ONE).await.expect("how the node is may be asked all the same");
    writes.push(write(&other));
    received(4).await;
    writes.push(write(&first));
    probe.applying.open();
    for write in writes {
        write.await.expect("no panic").expect("it is done in the end");
    }
}
