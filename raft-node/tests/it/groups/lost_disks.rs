//! A lost disk is noticed on a transport of the user's that passes on the sender's data directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft_core::{ChangeError, Envelope, GroupId, MembershipChange, Message, NodeId, Role};
use raft_net::Transport;
use raft_net::memory::{MemoryNetwork, MemoryTransport};
use raft_node::Raft;
use raft_storage::{Identity, Options, RocksStorage};
use tokio::sync::mpsc;

use super::IDS;
use super::apart::{add_voter, change, has, lead, leader_of, put};
use super::machine::Numbers;
use super::sleep::eventually;

const ONE: NodeId = IDS[0];
const TWO: NodeId = IDS[1];
const THREE: NodeId = IDS[2];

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

/// Nodes with one group each, whose logs outlast a restart.
struct Site {
    dir: tempfile::TempDir,
    network: MemoryNetwork,
    nodes: BTreeMap<NodeId, Raft>,
    attempts: BTreeMap<NodeId, Arc<AtomicUsize>>,
    /// See [`Counting::shuns_two`]. For the nodes that are started from now on.
    shuns_two: bool,
}

impl Site {
    fn new() -> Site {
        let dir = tempfile::tempdir().expect("a directory");
        Site { dir, network: MemoryNetwork::new(), nodes: BTreeMap::new(), attempts: BTreeMap::new(), shuns_two: false }
    }

    /// Returns when node 1 leads, and all have the number 10 and the identities of the three founders.
    async fn found() -> Site {
        let mut site = Site::new();
        for id in IDS {
            site.start(id, false).await;
        }
        lead(&site.all(), ONE).await;
        eventually("the log has the identities", async || {
            let membership = site.nodes[&ONE].status().await.expect("it runs").membership;
            // The address, the name and the identity.
            let identity = |id: &NodeId| postcard::from_bytes::<(String, String, u64)>(&membership.info(*id));
            IDS.iter().all(|id| identity(id).is_ok_and(|(.., identity)| identity != 0)).then_some(())
        })
        .await;
        put(&site.all(), 10).await;
        for raft in site.all() {
            has(&raft, &[10]).await;
        }
        site
    }

    async fn start(&mut self, id: NodeId, joins: bool) {
        let folder = self.dir.path().join(id.to_string());
        let storage = RocksStorage::open(folder, &Identity::new("groups", id), &Options::default()).expect("opened");
        let (inbound, inbox) = mpsc::channel(4096);
        let transport = self.network.endpoint(id, inbound).with_data_dir(storage.incarnation());
        let transport =
            Counting { transport, attempts: self.attempts.entry(id).or_default().clone(), shuns_two: self.shuns_two };
        let builder = Raft::builder(Numbers::default()).identity(id, "groups").join(joins);
        let builder = builder.peers(IDS.map(|id| (id, format!("memory:{id}"))));
        self.nodes.insert(id, builder.start_with(storage, transport, inbox).await.expect("started"));
    }

    async fn stop(&mut self, id: NodeId) {
        let raft = self.nodes.remove(&id).expect("it runs");
        raft.shutdown();
        raft.stopped().await.expect("nothing failed");
    }

    async fn lose_disk(&mut self, id: NodeId) {
        self.stop(id).await;
        std::fs::remove_dir_all(self.dir.path().join(id.to_string())).expect("removed");
    }

    fn all(&self) -> Vec<Raft> {
        self.nodes.values().cloned().collect()
    }

    /// Waits until a node has asked for votes, or sent heartbeats, many times more.
    async fn keeps_trying(&self, id: NodeId) {
        let attempts = || self.attempts[&id].load(Ordering::Relaxed);
        let enough = attempts() + 12;
        eventually("it keeps trying", async || (attempts() >= enough).then_some(())).await;
    }

    async fn end(mut self) {
        while let Some(id) = self.nodes.keys().next().copied() {
            self.stop(id).await;
        }
    }
}

/// Only nodes 1 and 3 have acknowledged a write. Node 2 has restarted, so it knows them only from its log.
#[tokio::test]
async fn a_founder_that_has_lost_its_disk_does_not_elect_a_node_that_lacks_an_acknowledged_write() {
    for (lost, other) in [(THREE, ONE), (ONE, THREE)] {
        let mut site = Site::found().await;
        site.stop(TWO).await;
        put(&site.all(), 11).await;
        site.stop(other).await;
        site.lose_disk(lost).await;
        site.start(lost, false).await;
        site.start(TWO, false).await;
        site.keeps_trying(TWO).await;
        assert_ne!(site.nodes[&TWO].status().await.expect("it runs").role, Role::Leader);

        site.start(other, false).await;
        has(&site.nodes[&TWO], &[10, 11]).await;
        site.end().await;
    }
}

/// Node 2 has no entry, so its log does not name the data directory of node 3.
#[tokio::test]
async fn a_founder_that_is_cut_off_from_the_beginning_notices_a_lost_disk_too() {
    let mut site = Site { shuns_two: true, ..Site::new() };
    for id in [TWO, ONE, THREE] {
        site.start(id, false).await;
    }
    put(&site.all(), 10).await;
    site.stop(ONE).await;
    site.lose_disk(THREE).await;
    site.shuns_two = false;
    site.start(THREE, false).await;
    site.keeps_trying(TWO).await;
    assert_eq!(site.nodes[&TWO].status().await.expect("it runs").last_log.index.0, 0, "nobody was elected");
    site.start(ONE, false).await;
    has(&site.nodes[&TWO], &[10]).await;
    site.end().await;
}

#[tokio::test]
async fn founders_that_have_lost_their_disks_and_begin_anew_do_not_overwrite_the_last_copy() {
    let mut site = Site::found().await;
    site.stop(ONE).await;
    for id in [TWO, THREE] {
        site.lose_disk(id).await;
    }
    for id in [TWO, THREE] {
        site.start(id, false).await;
    }
    put(&site.all(), 0).await;
    // Their term gets ahead of that of node 1.
    for id in [TWO, THREE].repeat(4) {
        lead(&site.all(), id).await;
    }
    let leader = leader_of(&site.all()).await.id();
    for id in [TWO, THREE] {
        site.network.cut(ONE, id);
    }
    site.start(ONE, false).await;
    let before = site.nodes[&ONE].status().await.expect("it runs").last_log;
    site.network.heal_all();
    site.keeps_trying(leader).await;
    let after = site.nodes[&ONE].status().await.expect("it runs");
    assert_eq!((after.leader, after.last_log), (None, before));
    site.end().await;
}

#[tokio::test]
async fn adding_a_founder_that_has_lost_its_disk_is_no_success() {
    let mut site = Site::found().await;
    lead(&site.all(), ONE).await;
    site.lose_disk(THREE).await;
    site.start(THREE, false).await;
    let is_refused = async || add_voter(&site.all(), &site.nodes[&THREE]).await == Err(ChangeError::Silent(THREE));
    eventually("the refusal", async || is_refused().await.then_some(())).await;
    site.end().await;
}

#[tokio::test]
async fn the_successor_of_a_lost_disk_leads_a_node_that_was_away_meanwhile() {
    let mut site = Site::found().await;
    // A fourth voter lets the group go on without nodes 2 and 3.
    let four = NodeId(4);
    site.start(four, true).await;
    assert_eq!(add_voter(&site.all(), &site.nodes[&four]).await, Ok(()));
    site.stop(TWO).await;
    lead(&site.all(), ONE).await;
    assert_eq!(change(&site.all(), MembershipChange::new().remove(THREE)).await, Ok(()));
    site.lose_disk(THREE).await;
    site.start(THREE, true).await;
    assert_eq!(add_voter(&site.all(), &site.nodes[&THREE]).await, Ok(()));
    lead(&site.all(), THREE).await;
    put(&site.all(), 11).await;
    site.start(TWO, false).await;
    has(&site.nodes[&TWO], &[10, 11]).await;
    site.end().await;
}
