//! However members were added, they elect another leader when theirs is gone.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, GroupId, LogIndex, MembershipChange, NodeId};
use raft_net::TlsIdentity;
use raft_net::memory::MemoryNetwork;
use raft_net::pki::{CertificateAuthority, DEFAULT_VALIDITY};
use raft_node::client::protocol::MemberChange;
use raft_node::{GroupOptions, MemberInfo, Node, Raft, Replies, StateMachine};
use raft_storage::MemoryStorage;
use tokio::sync::mpsc;

use crate::cluster::{Cluster, free_port};

const ONE: NodeId = NodeId(1);
const OTHERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

/// Keeps nothing but its index.
#[derive(Default)]
struct Blank(LogIndex);

impl StateMachine for Blank {
    type Error = Infallible;

    fn applied(&self) -> LogIndex {
        self.0
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Infallible> {
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                replies.push(b"");
            }
            self.0 = entry.index;
        }
        Ok(())
    }

    fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Repeats `attempt` until it succeeds.
async fn until<T, E: std::fmt::Debug>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let end = tokio::time::Instant::now() + Duration::from_secs(30);
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(error) => assert!(tokio::time::Instant::now() < end, "{what}: {error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Has whichever of the nodes leads make the change.
async fn change(nodes: &[&Raft], change: MembershipChange) {
    until("a change", async || {
        let leader = nodes.iter().find(|raft| *raft.leader().borrow() == Some(raft.id())).unwrap_or(&nodes[0]);
        leader.change_membership(change.clone()).await
    })
    .await;
}

async fn one_of_them_leads(nodes: &[Raft; 2]) {
    until("a leader", async || nodes[0].propose("x").await.or(nodes[1].propose("x").await)).await;
}

async fn stop(raft: &Raft) {
    raft.shutdown();
    raft.stopped().await.expect("nothing failed");
}

/// Directories, addresses and certificates of nodes in this process.
struct Site {
    dir: tempfile::TempDir,
    ca: CertificateAuthority,
    addresses: BTreeMap<NodeId, String>,
}

impl Site {
    fn new() -> Site {
        Site {
            dir: tempfile::tempdir().expect("a directory"),
            ca: CertificateAuthority::generate(DEFAULT_VALIDITY).expect("an authority"),
            addresses: (1..=4).map(|id| (NodeId(id), format!("127.0.0.1:{}", free_port()))).collect(),
        }
    }

    fn tls(&self, id: NodeId) -> TlsIdentity {
        let own = self.ca.issue_node("test", id, DEFAULT_VALIDITY).expect("a certificate");
        TlsIdentity::from_pem(&self.ca.credentials().cert_pem, &own.cert_pem, &own.key_pem).expect("just issued")
    }

    async fn start(&self, id: NodeId, joins: bool) -> Raft {
        let builder = Raft::builder(Blank::default()).identity(id, "test").tls(self.tls(id)).join(joins);
        let builder = builder.data_dir(self.dir.path().join(id.to_string()));
        builder.listen(self.addresses[&id].parse().expect("an address")).start().await.expect("it starts")
    }

    async fn join_others(&self) -> [Raft; 2] {
        [self.start(OTHERS[0], true).await, self.start(OTHERS[1], true).await]
    }

    /// The change, with the address of `id` and without its identity.
    fn at(&self, id: NodeId, change: MembershipChange) -> MembershipChange {
        change.info(id, MemberInfo::at(&self.addresses[&id]).encode())
    }

    async fn add_others(&self, leader: &Raft) {
        for id in OTHERS {
            change(&[leader], self.at(id, MembershipChange::new().learner(id))).await;
        }
        change(&[leader], MembershipChange::new().voter(OTHERS[0]).voter(OTHERS[1])).await;
    }
}

#[tokio::test]
async fn learners_that_were_added_without_their_identity_take_over() {
    let site = Site::new();
    let (first, others) = (site.start(ONE, false).await, site.join_others().await);
    site.add_others(&first).await;
    stop(&first).await;
    one_of_them_leads(&others).await;
    for raft in &others {
        stop(raft).await;
    }
}

/// They have only their logs to go by. A leader that has joined writes no identities into the log by itself.
#[tokio::test]
async fn they_take_over_after_a_restart_also_if_their_leader_was_no_founder() {
    let (site, four) = (Site::new(), NodeId(4));
    let (founder, leader) = (site.start(ONE, false).await, site.start(four, true).await);
    let identity = leader.status().await.expect("it runs").identity;
    change(&[&founder], site.at(four, MembershipChange::new().learner(four).identity(four, identity))).await;
    change(&[&founder], MembershipChange::new().voter(four).remove(ONE)).await;
    let others = site.join_others().await;
    site.add_others(&leader).await;
    for raft in &others {
        let votes = async || {
            let membership = raft.status().await.expect("it runs").membership;
            (membership.voters().len() == 3 && !membership.is_joint()).then_some(()).ok_or(membership)
        };
        until("the change has arrived", votes).await;
    }
    for raft in others.iter().chain([&leader, &founder]) {
        stop(raft).await;
    }
    let others = site.join_others().await;
    one_of_them_leads(&others).await;
    for raft in &others {
        stop(raft).await;
    }
}

#[tokio::test]
async fn a_voter_that_was_forced_in_before_it_ran_can_lead() {
    let (site, [two, three]) = (Site::new(), OTHERS);
    let (first, second) = (site.start(ONE, false).await, site.start(two, true).await);
    change(&[&first], site.at(two, MembershipChange::new().learner(two))).await;
    change(&[&first], MembershipChange::new().voter(two)).await;
    change(&[&first, &second], site.at(three, MembershipChange::new().voter(three).forced())).await;
    let third = site.start(three, true).await;
    until("a transfer", async || {
        first.transfer_leadership(Some(three)).await.or(second.transfer_leadership(Some(three)).await)
    })
    .await;
    until("a write", async || third.propose("x").await).await;
    for raft in [first, second, third] {
        stop(&raft).await;
    }
}

#[tokio::test]
async fn they_take_over_on_nodes_with_many_groups() {
    let (site, mut nodes, mut groups) = (Site::new(), Vec::new(), Vec::new());
    for id in [ONE, OTHERS[0], OTHERS[1]] {
        let builder = Node::builder().identity(id, "test").tls(site.tls(id));
        let builder = builder.data_dir(site.dir.path().join(id.to_string()));
        let node = builder.listen(site.addresses[&id].parse().expect("an address")).start().await.expect("it starts");
        let options = GroupOptions::new().founders([ONE]).join(id != ONE);
        groups.push(node.create_group(GroupId(7), Blank::default(), options).await.expect("it opens"));
        nodes.push(node);
    }
    site.add_others(&groups[0]).await;
    nodes[0].shutdown();
    nodes[0].stopped().await.expect("nothing failed");
    one_of_them_leads(&[groups[1].clone(), groups[2].clone()]).await;
    for node in nodes {
        node.shutdown();
        node.stopped().await.expect("nothing failed");
    }
}

/// No leader learns of data directories, since this transport passes none on.
#[tokio::test]
async fn they_take_over_with_a_transport_of_the_users() {
    let (site, network) = (Site::new(), MemoryNetwork::new());
    let start = async |id| {
        let (inbound, inbox) = mpsc::channel(1024);
        let builder = Raft::builder(Blank::default()).identity(id, "test").join(id != ONE);
        let builder = if id == ONE { builder } else { builder.peers(site.addresses.clone()) };
        builder.start_with(MemoryStorage::new(), network.endpoint(id, inbound), inbox).await.expect("it starts")
    };
    let (first, others) = (start(ONE).await, [start(OTHERS[0]).await, start(OTHERS[1]).await]);
    site.add_others(&first).await;
    stop(&first).await;
    one_of_them_leads(&others).await;
    for raft in &others {
        stop(raft).await;
    }
}

#[tokio::test]
async fn processes_that_a_client_has_added_without_their_identity_take_over_from_a_killed_leader() {
    let mut cluster = Cluster::prepare_to_grow(1, 3, "");
    cluster.spawn(ONE);
    OTHERS.into_iter().for_each(|id| cluster.spawn_joining(id));
    let client = cluster.client();
    let info = OTHERS.map(|id| (id, MemberInfo::at(cluster.address(id)))).into();
    let learners = MemberChange { learners: OTHERS.into(), info, ..MemberChange::default() };
    for change in [learners, MemberChange { voters: OTHERS.into(), ..MemberChange::default() }] {
        until("a change", async || client.change_membership(change.clone()).await).await;
    }
    cluster.kill(ONE);
    until("a write", async || client.put(b"k", b"v").await).await;
}
