//! When a follower that lacks many entries is throttled. That shows in the size of its appends, so nothing is timed.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::{Config, Message, NodeId};
use raft_net::Inbound;
use raft_net::memory::MemoryNetwork;
use raft_node::{Consistency, Raft, SnapshotPolicy};
use raft_storage::MemoryStorage;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::guest::{Counter, NODES};

const PATIENCE: Duration = Duration::from_mins(1);
/// Time after which a node is idle, and a little more.
const REST: Duration = Duration::from_millis(2500);
/// Most bytes of entries in an append to a throttled follower.
const THROTTLED: usize = 64_000;

/// Bytes of entries in each append that has arrived, with its receiver.
type Appends = Arc<Mutex<Vec<(NodeId, usize)>>>;

/// What a client does while the follower is away and catches up.
#[derive(Clone, Copy)]
enum Client {
    Rests,
    Reads,
    Writes,
}

/// What the follower lacks.
#[derive(Clone, Copy)]
enum Lack {
    /// 4 MB of entries.
    Much,
    /// A snapshot, and too few entries after it to be throttled by themselves.
    Snapshot,
}

async fn start(id: NodeId, dir: &Path, network: &MemoryNetwork, appends: Appends, tune: fn(&mut Config)) -> Raft {
    let ((tapped, mut tap), (inbound, inbox)) = (mpsc::channel(4096), mpsc::channel(4096));
    tokio::spawn(async move {
        while let Some(event) = tap.recv().await {
            if let Inbound::Messages { messages, .. } = &event {
                let sizes = messages.iter().filter_map(|message| match &message.body {
                    Message::AppendEntries(append) => Some((id, append.entries.byte_len())),
                    _ => None,
                });
                appends.lock().expect("nobody panics").extend(sizes);
            }
            // The node may have stopped.
            let _ = inbound.send(event).await;
        }
    });
    let peers = NODES.map(|id| (id, format!("memory:{id}")));
    let builder = Raft::builder(Counter::default()).identity(id, "catch-up").peers(peers).tune(move |config| {
        // A follower that lacks a quarter of this is far behind.
        config.max_cached_bytes = 1 << 20;
        config.election_timeout = Duration::from_secs(2);
        tune(config);
    });
    let policy = SnapshotPolicy { keep_entries: 0, lag_bytes: 0, ..SnapshotPolicy::default() };
    let builder = builder.data_dir(dir.join(id.to_string())).snapshot_policy(policy);
    builder.start_here(MemoryStorage::new(), network.endpoint(id, tapped), inbox).await.expect("it starts")
}

struct CaughtUp {
    /// Whether the follower got most of the entries in small appends.
    was_throttled: bool,
    /// What its state machine was told about catching up: 1 for yes.
    hints: Vec<u8>,
}

async fn is_throttled(client: Client, lack: Lack, tune: fn(&mut Config)) -> bool {
    catch_up(client, lack, tune).await.was_throttled
}

/// Cuts a follower off while entries are written, and lets it come back after a rest.
async fn catch_up(client: Client, lack: Lack, tune: fn(&mut Config)) -> CaughtUp {
    let dir = tempfile::tempdir().expect("there is room");
    let (network, appends, mut rafts) = (MemoryNetwork::new(), Appends::default(), Vec::new());
    for id in NODES {
        rafts.push(start(id, dir.path(), &network, appends.clone(), tune).await);
    }
    let elected = *rafts[0].leader().wait_for(Option::is_some).await.expect("it runs");
    let leader = rafts.iter().find(|raft| Some(raft.id()) == elected).expect("it is one of them");
    let away = rafts.iter().find(|raft| raft.id() != leader.id()).expect("there are three");
    network.isolate(away.id());
    for number in 0..200 {
        if matches!(lack, Lack::Snapshot) && number == 190 {
            leader.snapshot().await.expect("there is room");
        }
        leader.propose(vec![7; 20_000]).await.expect("two are a majority");
    }
    let last = leader.status().await.expect("it runs").commit_index;
    let comes_back = async {
        sleep(REST).await;
        network.heal_all();
        while away.applied().await.expect("it runs") < last {
            sleep(Duration::from_millis(10)).await;
        }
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
        caught_up = timeout(PATIENCE, comes_back) => caught_up.expect("it catches up"),
        () = asks => {}
    }
    let hints = away.read("hints", Consistency::Stale).await.expect("it runs").to_vec();
    for raft in &rafts {
        raft.shutdown();
        raft.stopped().await.expect("nothing has failed");
    }
    let appends = appends.lock().expect("nobody panics");
    let sizes = appends.iter().filter(|(to, _)| *to == away.id()).map(|(_, bytes)| *bytes);
    let small: usize = sizes.clone().filter(|bytes| *bytes <= THROTTLED).sum();
    CaughtUp { was_throttled: small > sizes.sum::<usize>() / 2, hints }
}

#[tokio::test]
async fn the_state_machine_is_told_when_its_node_begins_to_catch_up_and_when_that_ends() {
    let hints = catch_up(Client::Reads, Lack::Much, |_| {}).await.hints;
    assert!(hints.ends_with(&[1, 0]), "{hints:?}");
}

#[tokio::test]
async fn a_follower_is_not_throttled_while_no_client_could_notice() {
    assert!(!is_throttled(Client::Rests, Lack::Much, |_| {}).await);
}

#[tokio::test]
async fn a_follower_is_throttled_while_clients_read() {
    assert!(is_throttled(Client::Reads, Lack::Much, |_| {}).await);
}

#[tokio::test]
async fn a_follower_is_throttled_while_clients_write() {
    assert!(is_throttled(Client::Writes, Lack::Much, |_| {}).await);
}

#[tokio::test]
async fn a_low_rate_holds_without_clients_too() {
    assert!(is_throttled(Client::Rests, Lack::Much, |config| config.catch_up_bytes_per_second = 15_999_999).await);
}

/// The rest would fill the link for which the snapshot has just found a rate.
#[tokio::test]
async fn the_entries_after_a_snapshot_are_throttled_even_if_they_are_few() {
    assert!(is_throttled(Client::Reads, Lack::Snapshot, |_| {}).await);
    assert!(!is_throttled(Client::Rests, Lack::Snapshot, |_| {}).await);
}
