//! Replicas under partitions and crashes: every command takes effect at most once, and the history is linearizable.
//!
//! The seed picks the operations and the faults. Their timing is that of real nodes.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_core::sim::linearizability::Action;
use raft_core::sim::schedule::Dice;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{App, Replica};
use raft_node_runtime::SnapshotPolicy;
use serde::{Deserialize, Serialize};
use testkit::{Load, Outcome, eventually};
use tokio::time::{sleep, timeout};

const CLIENTS: u64 = 24;
const KEYS: u64 = 12;
const FAULTS: usize = 6;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Registers {
    values: BTreeMap<u64, u64>,
    /// How often each value was written. Each is submitted once.
    writes: BTreeMap<u64, u32>,
}

impl App for Registers {
    type Command = (u64, u64);
    type Reply = Option<u64>;

    fn apply(&mut self, (key, value): (u64, u64)) -> Option<u64> {
        *self.writes.entry(value).or_default() += 1;
        self.values.insert(key, value)
    }
}

#[derive(Default)]
struct Shared {
    nodes: Mutex<BTreeMap<NodeId, Replica<Registers>>>,
    /// Writes that have succeeded at a node that did not lead when they began.
    forwarded: AtomicU64,
}

/// Reads `key`, or writes `value` to it, at a node that the dice choose.
async fn operate(shared: Arc<Shared>, mut dice: Dice, key: u64, value: u64) -> Outcome<Action> {
    let node = shared.nodes.lock()[&NodeId(1 + dice.pick(3) as u64)].clone();
    if dice.chance(1, 3) {
        let found = node.read(|state| state.values.get(&key).copied()).await;
        return found.map_or(Outcome::Failed, |found| Outcome::Acknowledged(Action::Get(found)));
    }
    // Some callers stop waiting, so that sessions are used again while a command is under way in them.
    let limit = if dice.chance(1, 20) { Duration::from_millis(1) } else { Duration::from_mins(1) };
    let follows = node.events().borrow().leader != Some(node.id());
    match timeout(limit, node.submit((key, value))).await {
        Ok(Ok(expected)) => {
            shared.forwarded.fetch_add(follows.into(), Ordering::Relaxed);
            Outcome::Acknowledged(Action::Swap { expected, value })
        }
        Ok(Err(error)) if !error.may_have_effect() => Outcome::Failed,
        _ => Outcome::InDoubt(Action::Put(value)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_commands_take_effect_once_and_in_a_linearizable_order() {
    let seed = std::env::var("RAFT_TEST_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("a number"));
    println!("RAFT_TEST_SEED={seed}");
    // Nodes that were away get the sessions within a snapshot.
    let policy = SnapshotPolicy { entries: 200, keep_entries: 20, lag_bytes: 0, ..SnapshotPolicy::default() };
    let builder = move |_| Replica::builder(Registers::default()).snapshot_policy(policy.clone());
    let mut cluster = TestCluster::start_with(3, builder).await.unwrap();
    let shared = Arc::new(Shared::default());
    shared.nodes.lock().extend((1..=3).map(|id| (NodeId(id), cluster.node(NodeId(id)).unwrap())));
    let mut load = Load::new();
    for client in 1..=CLIENTS {
        let shared = shared.clone();
        let key = client % KEYS;
        load.spawn(&format!("key {key}"), move |number| {
            let value = client << 32 | number;
            operate(shared.clone(), Dice::new(seed, value), key, value)
        });
    }

    let mut dice = Dice::new(seed, 0);
    for fault in 0..=FAULTS {
        let goal = shared.forwarded.load(Ordering::Relaxed) + dice.between(50, 150);
        eventually("forwarded commands succeed", async || shared.forwarded.load(Ordering::Relaxed) >= goal).await;
        if fault == FAULTS {
            break;
        }
        // Without asking: while a majority is asked, the commands in progress would be answered.
        let leads = |node: &&Replica<Registers>| node.events().borrow().leader == Some(node.id());
        let leader = shared.nodes.lock().values().find(leads).map(Replica::id);
        let victim = leader.filter(|_| fault % 3 != 2).unwrap_or(NodeId(1 + dice.pick(3) as u64));
        let crashes = dice.chance(1, 2);
        cluster.isolate(victim);
        if crashes {
            cluster.crash(victim).await.unwrap();
        }
        cluster.leader().await.unwrap();
        sleep(dice.time(Duration::ZERO, Duration::from_millis(500))).await;
        if crashes {
            let node = cluster.restart(victim).await.unwrap();
            shared.nodes.lock().insert(victim, node);
        }
        cluster.reconnect(victim);
    }
    let history = load.finish().await;

    let mut writes = cluster.leader().await.unwrap().read(|state| state.writes.clone()).await.unwrap();
    for operation in history.objects().values().flatten() {
        match operation.action {
            Action::Swap { value, .. } => assert_eq!(writes.remove(&value), Some(1), "acknowledged value {value}"),
            Action::Put(value) => assert_matches!(writes.remove(&value), None | Some(1), "value {value} in doubt"),
            _ => {}
        }
    }
    assert!(writes.is_empty(), "writes that have failed took effect: {writes:?}");
    history.check_registers();
}
