//! Writes that are repeated because their replies were lost, and take effect once all the same.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::{CasOutcome, Client, Error};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use testkit::{Cluster, Relay, rounds};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

/// Relays between one client and the nodes. From time to time they drop everything, for longer than the client
/// waits.
struct Cutter {
    relays: BTreeMap<NodeId, Relay>,
    cuts: Arc<AtomicU64>,
    tasks: JoinSet<()>,
}

impl Cutter {
    async fn start(cluster: &Cluster, silence: Duration, seed: u64) -> Cutter {
        let (open, cuts) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicU64::new(0)));
        let mut cutter = Cutter { relays: BTreeMap::new(), cuts: cuts.clone(), tasks: JoinSet::new() };
        for id in cluster.ids() {
            let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
            let node = cluster.address(id).parse().expect("an address");
            let open = open.clone();
            let is_lost = move |_| !open.load(Ordering::Relaxed);
            cutter.relays.insert(id, Relay::at(socket, node, Duration::ZERO, Duration::ZERO, is_lost));
        }
        cutter.tasks.spawn(async move {
            let mut random = SmallRng::seed_from_u64(seed);
            loop {
                tokio::time::sleep(silence.mul_f64(random.random_range(0.2..4.0))).await;
                open.store(false, Ordering::Relaxed);
                tokio::time::sleep(silence.mul_f64(1.5)).await;
                open.store(true, Ordering::Relaxed);
                cuts.fetch_add(1, Ordering::Relaxed);
            }
        });
        cutter
    }
}

/// A client whose connections are cut again and again.
async fn cut_off_now_and_then(cluster: &Cluster, sessions: bool, seed: u64) -> (Client, Cutter) {
    let silence = Duration::from_millis(60);
    let cutter = Cutter::start(cluster, silence, seed).await;
    let client = cluster.client_with(|config| {
        config.nodes = cutter.relays.iter().map(|(id, relay)| (*id, relay.address.to_string())).collect();
        config.silence_timeout = silence;
        config.attempt_timeout = silence * 2;
        config.timeout = Duration::from_secs(30);
        config.sessions = sessions;
    });
    (client, cutter)
}

/// Increments a counter from zero, as long as `wanted` is true for the present count. Returns the count, and the first
/// outcome that was not a success, if there was one.
async fn count(client: &Client, wanted: impl Fn(u64) -> bool) -> (u64, Option<Result<CasOutcome, Error>>) {
    let (mut count, mut expected) = (0, 0);
    while wanted(count) {
        match client.cas(b"counter", expected, (count + 1).to_string().as_bytes()).await {
            Ok(CasOutcome::Written { revision }) => (count, expected) = (count + 1, revision),
            other => return (count, Some(other)),
        }
    }
    (count, None)
}

/// A command that is repeated takes effect once.
///
/// Each increment names the revision that it follows on. If a copy took effect again, or got a reply of its own, the
/// next increment would not fit.
#[tokio::test]
async fn a_counter_counts_every_increment_once_although_replies_are_lost() {
    // RAFT_TEST_INCREMENTS=10000 for a longer storm.
    let increments = std::env::var("RAFT_TEST_INCREMENTS").map_or(rounds(200, 1_000), |n| n.parse().expect("a number"));
    let cluster = Cluster::start(3).await;
    let (client, cutter) = cut_off_now_and_then(&cluster, true, 1).await;
    let cuts = || cutter.cuts.load(Ordering::Relaxed);
    // On a fast machine these increments are over before much was cut.
    let (counted, end) = count(&client, |count| count < increments || cuts() < 20).await;
    assert!(end.is_none(), "{end:?} after {counted} increments and {} cuts", cuts());
    let found = cluster.client().get(b"counter", Consistency::Linearizable).await.expect("read").expect("set");
    assert_eq!(&found.value[..], counted.to_string().as_bytes());
    assert!(client.repeated() > 0, "the client counts what it repeats");
    println!("{counted} increments, {} cuts", cuts());
}

/// Without a session, the first reply that is lost makes the outcome unknown: the client does not repeat the command.
#[tokio::test]
async fn without_a_session_a_lost_reply_is_an_unknown_outcome() {
    let cluster = Cluster::start(1).await;
    let (client, _cutter) = cut_off_now_and_then(&cluster, false, 2).await;
    let (_, end) = count(&client, |_| true).await;
    assert_eq!(client.repeated(), 0);
    assert!(matches!(end, Some(Err(Error::OutcomeUnknown { .. }))), "{end:?}");
}
