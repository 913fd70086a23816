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
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use super::cluster::{Cluster, rounds};

/// A proxy between one client and the nodes. From time to time it drops everything, for longer than the client waits.
struct Cutter {
    nodes: BTreeMap<NodeId, String>,
    cuts: Arc<AtomicU64>,
    tasks: JoinSet<()>,
}

impl Cutter {
    async fn start(nodes: &BTreeMap<NodeId, String>, silence: Duration, seed: u64) -> Cutter {
        let (open, cuts) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicU64::new(0)));
        let mut cutter = Cutter { nodes: BTreeMap::new(), cuts: cuts.clone(), tasks: JoinSet::new() };
        for (&id, address) in nodes {
            let front = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
            let back = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
            back.connect(address).await.expect("an address");
            cutter.nodes.insert(id, front.local_addr().expect("bound").to_string());
            cutter.tasks.spawn(forward(front, back, open.clone()));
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

/// Forwards datagrams in both directions, for one client.
async fn forward(front: UdpSocket, back: UdpSocket, open: Arc<AtomicBool>) {
    let (mut request, mut response) = (vec![0; 65_536], vec![0; 65_536]);
    let mut client = None;
    loop {
        tokio::select! {
            Ok((length, from)) = front.recv_from(&mut request) => {
                client = Some(from);
                if open.load(Ordering::Relaxed) {
                    let _ = back.send(&request[..length]).await;
                }
            }
            Ok(length) = back.recv(&mut response) => if let Some(client) = client
                && open.load(Ordering::Relaxed)
            {
                let _ = front.send_to(&response[..length], client).await;
            },
        }
    }
}

/// A client whose connections are cut again and again.
async fn cut_off_now_and_then(cluster: &Cluster, sessions: bool, seed: u64) -> (Client, Cutter) {
    let silence = Duration::from_millis(60);
    let mut nodes = BTreeMap::new();
    drop::<Client>(cluster.client_with(|config| nodes.clone_from(&config.nodes)));
    let cutter = Cutter::start(&nodes, silence, seed).await;
    let client = cluster.client_with(|config| {
        config.nodes.clone_from(&cutter.nodes);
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

/// A session of a cluster that was wiped is not taken for a new one with the same number.
///
/// Sessions are numbered by the log, which begins anew, so another client has the same number now.
#[tokio::test]
async fn a_client_that_outlives_its_cluster_is_not_told_the_replies_of_others() {
    let mut cluster = Cluster::start(1).await;
    let (data, copy) = (cluster.file(NodeId(1), "data"), cluster.dir().join("copy"));
    // The copy has the founding id, so the clients cannot tell that the log has begun anew.
    cluster.client_with(|config| config.sessions = false).put(b"a", b"0").await.expect("written");
    cluster.kill(NodeId(1));
    assert!(std::process::Command::new("cp").arg("-a").args([&data, &copy]).status().expect("it runs").success());
    cluster.restart(NodeId(1)).await;
    cluster.leader().await;
    let (old, hasty) = (cluster.client(), cluster.client());
    for client in [&old, &hasty] {
        client.put(b"a", b"1").await.expect("written");
    }
    cluster.kill(NodeId(1));
    cluster.wipe(NodeId(1));
    std::fs::rename(copy, data).expect("renamed");
    cluster.restart(NodeId(1)).await;
    cluster.leader().await;
    let new = cluster.client();
    for key in [b"b", b"c"] {
        new.put(key, b"2").await.expect("written");
    }
    // The first copy leaves on the connection to the process that was killed. It is lost, but no client can know that.
    match hasty.put(b"hasty", b"3").await {
        Ok(_) => assert!(new.get(b"hasty", Consistency::Linearizable).await.expect("read").is_some()),
        Err(error) => assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}"),
    }
    // This one is connected to the new process before it writes, so that there is only one copy.
    old.status(NodeId(1)).await.expect("it runs");
    old.put(b"mine", b"3").await.expect("it has a session of its own in the end");
    let found = new.get(b"mine", Consistency::Linearizable).await.expect("read").expect("it was written");
    assert_eq!(&found.value[..], b"3");
}
