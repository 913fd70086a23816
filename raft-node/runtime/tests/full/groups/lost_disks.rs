//! A lost disk is noticed on a transport of the user's that passes on the sender's data directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft_core::{ChangeError, Envelope, GroupId, MembershipChange, Message, NodeId, Role};
use raft_net::Transport;
use raft_net::memory::MemoryTransport;
use raft_storage::{Identity, Options, RocksStorage};
use testkit::machines::List;
use testkit::nodes::{IDS, Nodes, ONE, THREE, TWO, assert_has};
use testkit::{CLUSTER, eventually};

use super::FOUR;

/// Counts the messages by which its node tries to be elected or to lead.
struct Counting {
    transport: MemoryTransport,
    attempts: Arc<AtomicUsize>,
    /// Whether all messages for node 2 are lost, except the one with which a founder shows its data directory.
    shuns_two: bool,
}

impl Transport for Counting {
    fn send(&mut self, group: GroupId, messages: &mut Vec<Envelope>) {
        let is_attempt = |message: &&Envelope| matches!(message.body, Message::PreVote(_) | Message::Heartbeat(_));
        self.attempts.fetch_add(messages.iter().filter(is_attempt).count(), Ordering::Relaxed);
        let is_greeting = |message: &Envelope| message.term.0 == 0 && matches!(message.body, Message::AppendReject(_));
        messages.retain(|message| !self.shuns_two || message.to != TWO || is_greeting(message));
        self.transport.send(group, messages);
    }

    fn set_peers(&mut self, _: &BTreeMap<NodeId, String>) {}
}

#[derive(Clone, Copy, PartialEq)]
enum Start {
    Plain,
    Joining,
    /// See [`Counting::shuns_two`].
    ShunningTwo,
}

/// Starts a node with one group, whose log outlasts a restart. Returns its [`Counting::attempts`].
async fn start(nodes: &Nodes, id: NodeId, how: Start) -> Arc<AtomicUsize> {
    let storage = RocksStorage::open(nodes.site().data_dir(id), &Identity::new(CLUSTER, id), &Options::default());
    let storage = storage.expect("opened");
    let (transport, inbox) = nodes.endpoint(id);
    let transport = transport.with_data_dir(storage.incarnation());
    let attempts = Arc::<AtomicUsize>::default();
    let transport = Counting { transport, attempts: attempts.clone(), shuns_two: how == Start::ShunningTwo };
    let builder = nodes.raft_builder(id, List::default()).join(how == Start::Joining);
    nodes.adopt_raft(builder.start_with(storage, transport, inbox).await.expect("started"));
    attempts
}

/// Returns when node 1 leads, and all have the number 10 and the identities of the three founders.
async fn bootstrap() -> Nodes {
    let nodes = Nodes::in_memory(IDS);
    for id in IDS {
        start(&nodes, id, Start::Plain).await;
    }
    let leader = nodes.rafts().lead(ONE).await;
    eventually("the log has the identities", async || {
        let membership = leader.status().await.expect("it runs").membership;
        // The address, the name and the identity.
        let identity = |id: &NodeId| postcard::from_bytes::<(String, String, u64)>(&membership.info(*id));
        IDS.iter().all(|id| identity(id).is_ok_and(|(.., identity)| identity != 0))
    })
    .await;
    nodes.rafts().write(10).await;
    for id in IDS {
        assert_has(&nodes.raft(id), [10]).await;
    }
    nodes
}

async fn lose_disk(nodes: &Nodes, id: NodeId) {
    nodes.stop(id).await;
    nodes.wipe(id);
}

/// Waits until a node has asked for votes, or sent heartbeats, many times more.
async fn keeps_trying(attempts: &AtomicUsize) {
    let enough = attempts.load(Ordering::Relaxed) + 12;
    eventually("it keeps trying", async || attempts.load(Ordering::Relaxed) >= enough).await;
}

/// Only nodes 1 and 3 have acknowledged a write. Node 2 has restarted, so it knows them only from its log.
#[tokio::test]
async fn a_founder_that_has_lost_its_disk_does_not_elect_a_node_that_lacks_an_acknowledged_write() {
    for (lost, other) in [(THREE, ONE), (ONE, THREE)] {
        let nodes = bootstrap().await;
        nodes.stop(TWO).await;
        nodes.rafts().write(11).await;
        nodes.stop(other).await;
        lose_disk(&nodes, lost).await;
        start(&nodes, lost, Start::Plain).await;
        keeps_trying(&*start(&nodes, TWO, Start::Plain).await).await;
        assert_ne!(nodes.raft(TWO).status().await.expect("it runs").role, Role::Leader);

        start(&nodes, other, Start::Plain).await;
        assert_has(&nodes.raft(TWO), [10, 11]).await;
        nodes.stop_all().await;
    }
}

/// Node 2 has no entry, so its log does not name the data directory of node 3.
#[tokio::test]
async fn a_founder_that_is_cut_off_from_the_beginning_notices_a_lost_disk_too() {
    let nodes = Nodes::in_memory(IDS);
    let attempts = start(&nodes, TWO, Start::ShunningTwo).await;
    for id in [ONE, THREE] {
        start(&nodes, id, Start::ShunningTwo).await;
    }
    nodes.rafts().write(10).await;
    nodes.stop(ONE).await;
    lose_disk(&nodes, THREE).await;
    start(&nodes, THREE, Start::Plain).await;
    keeps_trying(&attempts).await;
    assert_eq!(nodes.raft(TWO).status().await.expect("it runs").last_log.index.0, 0, "nobody was elected");
    start(&nodes, ONE, Start::Plain).await;
    assert_has(&nodes.raft(TWO), [10]).await;
    nodes.stop_all().await;
}

#[tokio::test]
async fn founders_that_have_lost_their_disks_and_begin_anew_do_not_overwrite_the_last_copy() {
    let nodes = bootstrap().await;
    nodes.stop(ONE).await;
    for id in [TWO, THREE] {
        lose_disk(&nodes, id).await;
    }
    let mut attempts = BTreeMap::new();
    for id in [TWO, THREE] {
        attempts.insert(id, start(&nodes, id, Start::Plain).await);
    }
    nodes.rafts().write(0).await;
    // Their term gets ahead of that of node 1.
    for id in [TWO, THREE].repeat(4) {
        nodes.rafts().lead(id).await;
    }
    let leader = nodes.rafts().leader().await.id();
    for id in [TWO, THREE] {
        nodes.network().cut(ONE, id);
    }
    start(&nodes, ONE, Start::Plain).await;
    let before = nodes.raft(ONE).status().await.expect("it runs").last_log;
    nodes.network().heal_all();
    keeps_trying(&attempts[&leader]).await;
    let after = nodes.raft(ONE).status().await.expect("it runs");
    assert_eq!((after.leader, after.last_log), (None, before));
    nodes.stop_all().await;
}

#[tokio::test]
async fn adding_a_founder_that_has_lost_its_disk_is_no_success() {
    let nodes = bootstrap().await;
    nodes.rafts().lead(ONE).await;
    lose_disk(&nodes, THREE).await;
    start(&nodes, THREE, Start::Plain).await;
    let add = async || nodes.rafts().add_voter(&nodes.raft(THREE)).await;
    eventually("the refusal", async || add().await == Err(ChangeError::Silent(THREE))).await;
    nodes.stop_all().await;
}

#[tokio::test]
async fn the_successor_of_a_lost_disk_leads_a_node_that_was_away_meanwhile() {
    let nodes = bootstrap().await;
    // A fourth voter lets the group go on without nodes 2 and 3.
    start(&nodes, FOUR, Start::Joining).await;
    assert_eq!(nodes.rafts().add_voter(&nodes.raft(FOUR)).await, Ok(()));
    nodes.stop(TWO).await;
    nodes.rafts().lead(ONE).await;
    assert_eq!(nodes.rafts().change(MembershipChange::new().remove(THREE)).await, Ok(()));
    lose_disk(&nodes, THREE).await;
    start(&nodes, THREE, Start::Joining).await;
    assert_eq!(nodes.rafts().add_voter(&nodes.raft(THREE)).await, Ok(()));
    nodes.rafts().lead(THREE).await;
    nodes.rafts().write(11).await;
    start(&nodes, TWO, Start::Plain).await;
    assert_has(&nodes.raft(TWO), [10, 11]).await;
    nodes.stop_all().await;
}
