//! When a follower that lacks many entries is throttled. That shows in the size of its appends, so nothing is timed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::{Config, Message, NodeId};
use raft_net::Inbound;
use raft_node_runtime::{Consistency, SnapshotPolicy};
use raft_storage::MemoryStorage;
use testkit::eventually;
use testkit::machines::{Counter, Gated, Probe};
use testkit::nodes::{IDS, Nodes};
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Time after which a node is idle, and a little more.
const REST: Duration = Duration::from_millis(2500);
/// Most bytes of entries in an append to a throttled follower.
const THROTTLED: usize = 64_000;

/// What a client does while the follower is away and catches up.
#[derive(Clone, Copy)]
enum Client {
    Rests,
    Reads,
    Writes,
}

/// What the follower lacks.
#[derive(Clone, Copy, PartialEq)]
enum Lack {
    /// 4 MB of entries.
    Much,
    /// A snapshot, and too few entries after it to be throttled by themselves.
    Snapshot,
}

/// What a node has received.
struct Received {
    id: NodeId,
    /// Bytes of entries in each append.
    appends: Arc<Mutex<Vec<usize>>>,
    probe: Arc<Probe>,
}

impl Received {
    /// Whether the node got most of the entries in small appends.
    fn was_throttled(&self) -> bool {
        let appends = self.appends.lock();
        let small: usize = appends.iter().filter(|bytes| **bytes <= THROTTLED).sum();
        small > appends.iter().sum::<usize>() / 2
    }
}

async fn start(nodes: &Nodes, id: NodeId, tune: fn(&mut Config)) -> Received {
    let machine = Gated::new(Counter::padded(1 << 20)).prompt();
    let received = Received { id, appends: Arc::default(), probe: machine.probe() };
    let (transport, mut tap) = nodes.endpoint(id);
    let (inbound, inbox) = mpsc::channel(4096);
    let appends = received.appends.clone();
    tokio::spawn(async move {
        while let Some(event) = tap.recv().await {
            if let Inbound::Messages { messages, .. } = &event {
                appends.lock().extend(messages.iter().filter_map(|message| match &message.body {
                    Message::AppendEntries(append) => Some(append.entries.byte_len()),
                    _ => None,
                }));
            }
            // The node may have stopped.
            let _ = inbound.send(event).await;
        }
    });
    let builder = nodes.raft_builder(id, machine).tune(move |config| {
        // A follower that lacks a quarter of this is far behind.
        config.max_cached_bytes = 1 << 20;
        config.election_timeout = Duration::from_secs(2);
        tune(config);
    });
    let policy = SnapshotPolicy { keep_entries: 0, lag_bytes: 0, ..SnapshotPolicy::default() };
    let builder = builder.data_dir(nodes.site().data_dir(id)).snapshot_policy(policy);
    nodes.adopt_raft(builder.start_here(MemoryStorage::new(), transport, inbox).await.expect("it starts"));
    received
}

/// Cuts a follower off while entries are written, and lets it come back after a rest.
async fn catch_up(client: Client, lack: Lack, tune: fn(&mut Config)) -> Received {
    let nodes = Nodes::here(IDS);
    let mut all = Vec::new();
    for id in IDS {
        all.push(start(&nodes, id, tune).await);
    }
    let leader = nodes.rafts().leader().await;
    let away = all.into_iter().find(|node| node.id != leader.id()).expect("there are three");
    nodes.network().isolate(away.id);
    for number in 0..200 {
        if lack == Lack::Snapshot && number == 190 {
            leader.snapshot().await.expect("there is room");
        }
        leader.propose(vec![7; 20_000]).await.expect("two are a majority");
    }
    let last = leader.status().await.expect("it runs").commit_index;
    let comes_back = async {
        sleep(REST).await;
        away.probe.restoring.close();
        nodes.network().heal_all();
        if lack == Lack::Snapshot {
            // As with a large state, the leader hears of the transfer's end before the restore has ended.
            eventually("the snapshot is sent", async || leader.metrics().snapshots.snapshot().sent > 0).await;
            leader.status().await.expect("it runs");
        }
        away.probe.restoring.open();
        eventually("it catches up", async || away.probe.applied() >= last).await;
    };
    let asks = async {
        loop {
            match client {
                Client::Rests => {}
                Client::Reads => drop(leader.read("", Consistency::Stale).await.expect("it runs")),
                Client::Writes => drop(leader.propose("x").await.expect("two are a majority")),
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = comes_back => {}
        () = asks => {}
    }
    eventually("the machine knows that it has caught up", async || !away.probe.catching_up().ends_with(&[true])).await;
    nodes.stop_all().await;
    away
}

#[tokio::test]
async fn a_follower_is_not_throttled_while_no_client_could_notice() {
    assert!(!catch_up(Client::Rests, Lack::Much, |_| {}).await.was_throttled());
}

#[tokio::test]
async fn a_follower_is_throttled_while_clients_read_and_its_machine_is_told_when_that_begins_and_ends() {
    let follower = catch_up(Client::Reads, Lack::Much, |_| {}).await;
    assert!(follower.was_throttled());
    let hints = follower.probe.catching_up();
    assert!(hints.ends_with(&[true, false]), "{hints:?}");
}

#[tokio::test]
async fn a_follower_is_throttled_while_clients_write() {
    assert!(catch_up(Client::Writes, Lack::Much, |_| {}).await.was_throttled());
}

#[tokio::test]
async fn a_low_rate_throttles_a_follower_even_without_clients() {
    let slow = |config: &mut Config| config.catch_up_bytes_per_second = 15_999_999;
    assert!(catch_up(Client::Rests, Lack::Much, slow).await.was_throttled());
}

/// The rest would fill the link for which the snapshot has just found a rate.
#[tokio::test]
async fn the_entries_after_a_snapshot_are_throttled_even_if_they_are_few() {
    let (busy, idle) =
        tokio::join!(catch_up(Client::Reads, Lack::Snapshot, |_| {}), catch_up(Client::Rests, Lack::Snapshot, |_| {}));
    assert!(busy.was_throttled());
    assert!(!idle.was_throttled());
}
