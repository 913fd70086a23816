//! A log that can be made to fail.

use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_core::{Envelope, GroupId, NodeId, Write};
use raft_net::Transport;
use raft_net::memory::{MemoryNetwork, MemoryTransport};
use raft_node::{Fatal, GroupOptions, Node, RequestError};
use raft_storage::{MemoryReader, MemoryStorage, RecoveredLog, Storage, StorageError};
use tokio::sync::mpsc;

use super::IDS;
use super::machine::Numbers;
use super::sleep::{all_asleep, eventually, lead, leader, sleepy};
use super::threads::Gate;

struct Fragile {
    storage: MemoryStorage,
    broken: Arc<AtomicBool>,
    /// While it is closed, writes wait.
    busy: Gate,
    is_prompt: bool,
}

impl Storage for Fragile {
    type Reader = MemoryReader;

    fn recover(&mut self, group: GroupId) -> Result<RecoveredLog, StorageError> {
        self.storage.recover(group)
    }

    fn write(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        self.busy.pass();
        if self.broken.load(Ordering::Relaxed) {
            return Err(StorageError::engine("sync", "as asked"));
        }
        self.storage.write(batch)
    }

    fn is_prompt(&self) -> bool {
        self.is_prompt
    }

    fn reader(&self) -> MemoryReader {
        self.storage.reader()
    }

    fn groups(&self) -> Vec<GroupId> {
        self.storage.groups()
    }

    fn founders(&self, group: GroupId) -> Result<Option<Vec<NodeId>>, StorageError> {
        self.storage.founders(group)
    }

    fn pin_founders(&mut self, group: GroupId, voters: &[NodeId]) -> Result<(), StorageError> {
        self.storage.pin_founders(group, voters)
    }
}

#[tokio::test]
async fn a_log_that_fails_ends_the_node_with_all_its_groups() {
    fail_a_write(false).await;
}

#[tokio::test]
async fn so_does_a_log_that_the_loop_writes_by_itself() {
    fail_a_write(true).await;
}

async fn fail_a_write(is_prompt: bool) {
    let broken = Arc::new(AtomicBool::new(false));
    let (inbound, inbox) = mpsc::channel(64);
    let transport = MemoryNetwork::new().endpoint(NodeId(1), inbound);
    let storage = Fragile { storage: MemoryStorage::new(), broken: broken.clone(), busy: Gate::default(), is_prompt };
    let builder = Node::builder().identity(NodeId(1), "groups");
    let node = builder.start_with(storage, transport, inbox).await.expect("started");
    let mut rafts = Vec::new();
    for id in 1..=5 {
        let raft = node
            .create_group(GroupId(id), Numbers::default(), GroupOptions::new().founders([node.id()]))
            .await
            .expect("opened");
        raft.leader().wait_for(Option::is_some).await.expect("it runs");
        raft.propose(Numbers::command(1)).await.expect("applied");
        rafts.push(raft);
    }
    broken.store(true, Ordering::Relaxed);
    assert_eq!(rafts[2].propose(Numbers::command(2)).await, Err(RequestError::OutcomeUnknown));
    for raft in &rafts {
        let error = raft.stopped().await.expect_err("it failed");
        assert!(matches!(&*error, Fatal::Storage(_)), "{error}");
        assert_eq!(raft.propose(Numbers::command(3)).await, Err(RequestError::ShuttingDown));
    }
    assert!(matches!(&*node.stopped().await.expect_err("it failed"), Fatal::Storage(_)));
}

/// A node that stops completes the writes of its groups, if it has no peers. Otherwise it would report an unknown
/// outcome, although they are durable.
#[tokio::test]
async fn a_node_without_others_finishes_its_writes_before_it_ends() {
    let busy = Gate::default();
    let (inbound, inbox) = mpsc::channel(64);
    let transport = MemoryNetwork::new().endpoint(NodeId(1), inbound);
    let storage =
        Fragile { storage: MemoryStorage::new(), broken: Arc::default(), busy: busy.clone(), is_prompt: false };
    let builder = Node::builder().identity(NodeId(1), "groups");
    let node = builder.start_with(storage, transport, inbox).await.expect("started");
    let raft = node
        .create_group(GroupId(1), Numbers::default(), GroupOptions::new().founders([node.id()]))
        .await
        .expect("opened");
    raft.leader().wait_for(Option::is_some).await.expect("it runs");
    raft.propose(Numbers::command(1)).await.expect("applied");
    let last = raft.status().await.expect("it runs").last_log.index;
    busy.close();
    let proposer = raft.clone();
    let written = tokio::spawn(async move { proposer.propose(Numbers::command(2)).await });
    eventually("it is in the log", async || {
        (raft.status().await.expect("it runs").last_log.index > last).then_some(())
    })
    .await;
    node.shutdown();
    tokio::time::sleep(Duration::from_millis(50)).await;
    busy.open();
    written.await.expect("no panic").expect("it is durable");
    node.stopped().await.expect("nothing failed");
}

/// A transport that keeps its links after the node has ended, as in a node whose threads still have much to finish.
struct Lingering(ManuallyDrop<MemoryTransport>);

impl Transport for Lingering {
    fn send(&mut self, group: GroupId, messages: &mut Vec<Envelope>) {
        self.0.send(group, messages);
    }

    fn set_peers(&mut self, peers: &BTreeMap<NodeId, String>) {
        self.0.set_peers(peers);
    }
}

#[tokio::test]
async fn a_log_that_fails_does_not_leave_followers_asleep() {
    let (network, broken) = (MemoryNetwork::new(), Arc::new(AtomicBool::new(false)));
    let mut nodes = BTreeMap::new();
    for id in IDS {
        let (inbound, inbox) = mpsc::channel(4096);
        let transport = Lingering(ManuallyDrop::new(network.endpoint(id, inbound)));
        let broken = if id == NodeId(1) { broken.clone() } else { Arc::default() };
        let storage = Fragile { storage: MemoryStorage::new(), broken, busy: Gate::default(), is_prompt: false };
        let builder = Node::builder().identity(id, "groups").peers(IDS.map(|id| (id, format!("memory:{id}"))));
        nodes.insert(id, builder.start_with(storage, transport, inbox).await.expect("started"));
    }
    let (asleep, alone) = (GroupId(1), GroupId(2));
    for node in nodes.values() {
        node.create_group(asleep, Numbers::default(), sleepy()).await.expect("opened");
    }
    lead(&nodes, asleep, NodeId(1)).await;
    all_asleep(&nodes).await;
    let options = GroupOptions::new().founders([NodeId(1)]);
    let raft = nodes[&NodeId(1)].create_group(alone, Numbers::default(), options).await.expect("opened");
    raft.leader().wait_for(Option::is_some).await.expect("it runs");
    broken.store(true, Ordering::Relaxed);
    // The log may have failed before, with the no-op of the new leader.
    raft.propose(Numbers::command(1)).await.expect_err("the log has failed");
    leader(&nodes, &[NodeId(2), NodeId(3)], asleep).await;
}
