//! Nodes through the library, with a state machine in memory. Its snapshots are files, from which a node restarts, and
//! which are sent to others.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use raft_core::{
    Config, Entries, EntryKind, Envelope, GroupId, HardState, LogIndex, NodeId, Segment, SnapshotMeta, Term,
    Write as LogWrite, WriteSeq,
};
use raft_net::pki::CertificateAuthority;
use raft_net::{TlsIdentity, Transport};
use raft_node::client::{Client, ClientConfig, Service, ServiceLimits};
use raft_node::sessions::{Once, Route, Session, SessionError};
use raft_node::{Consistency, Cut, Raft, Replies, RequestError, RestoreError, SnapshotPolicy, StateMachine};
use raft_storage::{Identity, MemoryStorage, Options, RocksStorage, Storage};

use crate::cluster::free_port;

const PATIENCE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// What a machine has done since it was made; shared with the test.
#[derive(Clone, Debug, Default)]
struct Seen {
    applied: Arc<AtomicU64>,
    /// Entries that went through `apply`, of whatever kind.
    fed: Arc<AtomicU64>,
    restored: Arc<AtomicU64>,
}

/// A list of lines, in memory only.
#[derive(Default)]
struct Lines {
    lines: Vec<Vec<u8>>,
    seen: Seen,
}

impl StateMachine for Lines {
    type Error = std::convert::Infallible;

    fn applied(&self) -> LogIndex {
        LogIndex(self.seen.applied.load(Ordering::Relaxed))
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Self::Error> {
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                self.lines.push(entry.payload.to_vec());
                replies.push(&(self.lines.len() as u64).to_be_bytes());
            }
            self.seen.fed.fetch_add(1, Ordering::Relaxed);
            self.seen.applied.store(entry.index.0, Ordering::Relaxed);
        }
        Ok(())
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Self::Error> {
        Ok(Some(Box::new(LinesCut(self.lines.clone()))))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<Self::Error>> {
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes)?;
        self.lines = bytes.split_inclusive(|byte| *byte == b'\n').map(|line| line[..line.len() - 1].to_vec()).collect();
        self.seen.applied.store(meta.last.index.0, Ordering::Relaxed);
        self.seen.restored.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// The number of lines and a checksum that depends on their order.
    fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> Result<(), Self::Error> {
        let sum =
            self.lines.iter().flatten().fold(7u64, |sum, byte| sum.wrapping_mul(31).wrapping_add(u64::from(*byte)));
        answer.extend_from_slice(format!("{} lines, {sum:x}", self.lines.len()).as_bytes());
        Ok(())
    }
}

struct LinesCut(Vec<Vec<u8>>);

impl Cut for LinesCut {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        for line in &self.0 {
            out.write_all(line)?;
            out.write_all(b"\n")?;
        }
        Ok(())
    }
}

/// Three nodes in this process, each with a directory, an address and a certificate.
struct Cluster {
    dir: tempfile::TempDir,
    addresses: BTreeMap<NodeId, SocketAddr>,
    ca: CertificateAuthority,
    policy: SnapshotPolicy,
    tune: fn(&mut Config),
    nodes: BTreeMap<NodeId, (Raft, Seen)>,
}

impl Cluster {
    async fn start(policy: SnapshotPolicy) -> Cluster {
        let mut cluster = Cluster::prepare(policy, |_| ());
        for id in NODES {
            cluster.open(id).await;
        }
        cluster
    }

    /// Prepares the nodes, and starts none.
    fn prepare(policy: SnapshotPolicy, tune: fn(&mut Config)) -> Cluster {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let addresses = NODES.map(|id| (id, SocketAddr::from(([127, 0, 0, 1], free_port())))).into();
        let ca = CertificateAuthority::generate(DAY).expect("an authority");
        Cluster { dir, addresses, ca, policy, tune, nodes: BTreeMap::new() }
    }

    /// Starts a node with a new, empty machine.
    async fn open(&mut self, id: NodeId) {
        let own = self.ca.issue_node("library", id, DAY).expect("a certificate");
        let ca = &self.ca.credentials().cert_pem;
        let machine = Lines::default();
        let seen = machine.seen.clone();
        let raft = Raft::builder(Once::new(machine))
            .identity(id, "library")
            .data_dir(self.data(id))
            .listen(self.addresses[&id])
            .peers(self.addresses.iter().map(|(&id, address)| (id, address.to_string())))
            .tls(TlsIdentity::from_pem(ca, &own.cert_pem, &own.key_pem).expect("just issued"))
            .snapshot_policy(self.policy.clone())
            .tune(self.tune)
            .serve_clients(|raft, clients| Service::new(raft, "library", ServiceLimits::default()).run(clients))
            .start()
            .await
            .expect("the node starts");
        self.nodes.insert(id, (raft, seen));
    }

    /// Stops a node in an orderly way; its machine is gone with it.
    async fn close(&mut self, id: NodeId) {
        let (raft, _) = self.nodes.remove(&id).expect("it runs");
        raft.shutdown();
        raft.stopped().await.expect("it stops");
    }

    fn client(&self) -> Client {
        let own = self.ca.issue_client("library", "test", DAY).expect("a certificate");
        let tls = TlsIdentity::from_pem(&self.ca.credentials().cert_pem, &own.cert_pem, &own.key_pem);
        let nodes = self.addresses.iter().map(|(&id, address)| (id, address.to_string())).collect();
        let mut config = ClientConfig::new(nodes, tls.expect("just issued"));
        config.timeout = PATIENCE;
        Client::new(config).expect("a client")
    }

    fn data(&self, id: NodeId) -> PathBuf {
        self.dir.path().join(format!("node-{id}"))
    }

    fn raft(&self, id: NodeId) -> &Raft {
        &self.nodes[&id].0
    }

    fn seen(&self, id: NodeId) -> &Seen {
        &self.nodes[&id].1
    }

    async fn leader(&self) -> NodeId {
        let begin = Instant::now();
        loop {
            for (id, (raft, _)) in &self.nodes {
                if raft.status().await.is_ok_and(|status| status.leader == Some(*id)) {
                    return *id;
                }
            }
            assert!(begin.elapsed() < PATIENCE, "no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Writes `count` lines through the leader, one after the other.
    async fn write(&self, first: u64, count: u64) {
        let mut leader = self.leader().await;
        for n in first..first + count {
            let line = format!("line {n} {}", "x".repeat(200));
            let begin = Instant::now();
            while let Err(error) = self.raft(leader).propose(line.clone()).await {
                assert!(begin.elapsed() < PATIENCE, "line {n} is not taken: {error}");
                tokio::time::sleep(Duration::from_millis(5)).await;
                leader = self.leader().await;
                // The line may have been written, and would be there twice if it was sent again.
                if error == RequestError::OutcomeUnknown && self.lines(leader).await > n {
                    break;
                }
            }
        }
    }

    /// Waits until a node has applied what the leader has.
    async fn catch_up(&self, id: NodeId) {
        let leader = self.leader().await;
        let goal = self.raft(leader).status().await.expect("it runs").commit_index.0;
        let what = format!("node {id} catches up");
        wait(|| async { self.seen(id).applied.load(Ordering::Relaxed) >= goal }, &what).await;
    }

    /// The answer of the node's state machine to a query. While there is no leader that could confirm the read, it is
    /// repeated.
    async fn state(&self, id: NodeId, consistency: Consistency) -> String {
        let begin = Instant::now();
        loop {
            match self.raft(id).read("", consistency).await {
                Ok(answer) => return String::from_utf8_lossy(&answer).into_owned(),
                Err(RequestError::NotLeader { .. }) if begin.elapsed() < PATIENCE => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(error) => panic!("no answer: {error}"),
            }
        }
    }

    async fn lines(&self, id: NodeId) -> u64 {
        let state = self.state(id, Consistency::Linearizable).await;
        state.split(' ').next().and_then(|count| count.parse().ok()).expect("a count")
    }

    async fn log_start(&self, id: NodeId) -> u64 {
        self.raft(id).status().await.expect("it runs").log_start.index.0
    }

    fn files(&self, id: NodeId) -> usize {
        std::fs::read_dir(self.data(id).join("snapshots")).map_or(0, Iterator::count)
    }
}

async fn wait<F: Future<Output = bool>>(mut until: impl FnMut() -> F, what: &str) {
    let begin = Instant::now();
    while !until().await {
        assert!(begin.elapsed() < PATIENCE, "in vain: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Snapshots are made often, and little of the log is kept.
fn often() -> SnapshotPolicy {
    SnapshotPolicy { entries: 100, bytes: 0, keep_entries: 10, keep_bytes: 1 << 20, lag_bytes: 0, hold_bytes: 1 << 20 }
}

/// Snapshots are made on request only.
fn never() -> SnapshotPolicy {
    SnapshotPolicy { entries: 0, bytes: 0, keep_entries: 0, keep_bytes: 0, lag_bytes: 0, hold_bytes: 0 }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_in_memory_starts_from_its_last_file_and_another_is_brought_up_by_one() {
    let mut cluster = Cluster::start(often()).await;
    cluster.write(0, 250).await;
    let leader = cluster.leader().await;
    let away = NODES.into_iter().find(|id| *id != leader).expect("there are three");
    wait(|| async { cluster.log_start(away).await > 0 && cluster.files(away) > 0 }, "files are written by policy")
        .await;
    cluster.catch_up(away).await;
    let (state, applied) =
        (cluster.state(away, Consistency::Stale).await, cluster.seen(away).applied.load(Ordering::Relaxed));
    cluster.close(away).await;

    // It starts with an empty machine, from its own file and the rest of its log: it is not fed from the beginning.
    cluster.open(away).await;
    cluster.catch_up(away).await;
    let seen = cluster.seen(away).clone();
    assert_eq!(seen.restored.load(Ordering::Relaxed), 1, "from a file");
    assert!(seen.fed.load(Ordering::Relaxed) < applied, "{seen:?}, though it had applied up to {applied}");
    assert_eq!(cluster.state(away, Consistency::Stale).await, state);
    cluster.close(away).await;

    // The entries that it lacks are compacted on the others, so it is sent a snapshot file.
    cluster.write(250, 300).await;
    let leader = cluster.leader().await;
    wait(|| async { cluster.log_start(leader).await > applied + 10 }, "the log is compacted").await;
    cluster.open(away).await;
    cluster.catch_up(away).await;
    let snapshots = cluster.raft(away).metrics().snapshots.snapshot();
    assert!(snapshots.received >= 1 && snapshots.restored >= 1, "{snapshots:?}");
    assert_eq!(
        cluster.seen(away).restored.load(Ordering::Relaxed),
        2,
        "from its own file first, then from the one that came"
    );
    let expected = cluster.state(leader, Consistency::Linearizable).await;
    assert!(expected.starts_with("550 lines"), "{expected}");
    assert_eq!(cluster.state(away, Consistency::Stale).await, expected);

    // From now on the received file serves like one of its own.
    cluster.close(away).await;
    cluster.open(away).await;
    cluster.catch_up(away).await;
    assert_eq!(cluster.raft(away).metrics().snapshots.snapshot().received, 0, "nothing is sent again");
    assert_eq!(cluster.state(away, Consistency::Stale).await, expected);
    for id in NODES {
        cluster.close(id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watch_tells_of_leaders_and_members_but_not_of_commands() {
    let mut cluster = Cluster::start(never()).await;
    let mut watched = cluster.raft(NodeId(1)).watch();
    let without_three = || async {
        let leader = cluster.raft(cluster.leader().await);
        // Either may have to be repeated.
        let _ = leader.change_membership(raft_core::MembershipChange::new().remove(NodeId(3))).await;
        let _ = leader.transfer_leadership(Some(NodeId(1))).await;
        let state = cluster.raft(NodeId(1)).watch().borrow().clone();
        state.role == raft_core::Role::Leader && state.is_membership_committed && !state.membership.contains(NodeId(3))
    };
    wait(without_three, "node 1 leads the two that remain").await;
    assert!(watched.has_changed().unwrap());
    let before = watched.borrow_and_update().clone();
    assert_eq!(before.leader, Some(NodeId(1)));
    cluster.write(0, 3).await;
    let after = watched.borrow_and_update();
    assert_eq!(after.has_changed(), *after != before, "only an election meanwhile is news");
    drop(after);
    cluster.close(NodeId(1)).await;
    assert!(watched.has_changed().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upkeep_gets_the_machine_on_its_own_thread() {
    let cluster = Cluster::start(never()).await;
    cluster.write(0, 3).await;
    cluster.catch_up(NodeId(1)).await;
    let look = |machine: &mut Once<Lines>| Ok((machine.applied(), std::thread::current().name().map(str::to_owned)));
    let (applied, thread) = cluster.raft(NodeId(1)).upkeep(look).await.unwrap();
    assert!(applied >= LogIndex(3));
    assert_eq!(thread.as_deref(), Some("raft-applier"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_for_one_term_is_not_proposed_when_its_node_leads_again() {
    let cluster = Cluster::start(never()).await;
    let first = cluster.leader().await;
    let term = async || cluster.raft(first).status().await.expect("it runs").current_term;
    let before = term().await;
    let leads_again = || async {
        let leader = cluster.leader().await;
        let is_again = leader == first && term().await > before;
        if !is_again {
            // It may have to be repeated.
            let _ = cluster.raft(leader).transfer_leadership((leader != first).then_some(first)).await;
        }
        is_again
    };
    wait(leads_again, "the first leader leads again").await;
    let refused = cluster.raft(first).propose_in(before, "decided long ago".into()).await;
    assert_eq!(refused, Err(RequestError::NotLeader { hint: None }));
    let is_taken = || async {
        let leader = cluster.raft(cluster.leader().await);
        leader.propose_in(leader.status().await.expect("it runs").current_term, "now".into()).await.is_ok()
    };
    wait(is_taken, "a command for the present term is taken").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_is_asked_for_holds_what_was_applied_and_compacts_the_log() {
    let mut cluster = Cluster::start(never()).await;
    cluster.write(0, 60).await;
    let leader = cluster.leader().await;
    assert_eq!((cluster.log_start(leader).await, cluster.files(leader)), (0, 0), "the policy asks for none");
    let committed = cluster.raft(leader).status().await.expect("it runs").commit_index;
    // A snapshot holds what is applied, and nobody has waited for the entries that the leader writes by itself.
    cluster.catch_up(leader).await;
    let last = cluster.raft(leader).snapshot().await.expect("made");
    assert!(last >= committed, "{last} holds less than {committed}, which was acknowledged before");
    wait(|| async { cluster.log_start(leader).await == last.0 }, "the log is compacted up to it").await;
    let stats = cluster.raft(leader).metrics().snapshots.snapshot();
    assert_eq!((stats.made, stats.newest), (1, last.0));
    let expected = cluster.state(leader, Consistency::Linearizable).await;

    // All of the log is compacted, so the state comes from the file alone.
    for id in NODES {
        cluster.close(id).await;
    }
    for id in NODES {
        cluster.open(id).await;
    }
    cluster.catch_up(leader).await;
    assert_eq!(cluster.seen(leader).restored.load(Ordering::Relaxed), 1);
    assert_eq!(cluster.state(leader, Consistency::Linearizable).await, expected);
    for id in NODES {
        cluster.close(id).await;
    }
}

/// If its newest snapshot file is damaged, a node starts from an older one: disks lose a sector now and then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_in_memory_can_do_without_its_newest_file() {
    let mut cluster = Cluster::start(often()).await;
    cluster.write(0, 350).await;
    let node = NODES[0];
    wait(|| async { cluster.log_start(node).await > 0 }, "the log is compacted").await;
    cluster.catch_up(node).await;
    let expected = cluster.state(node, Consistency::Stale).await;
    cluster.close(node).await;
    let mut files: Vec<PathBuf> = std::fs::read_dir(cluster.data(node).join("snapshots"))
        .expect("it is there")
        .map(|file| file.expect("readable").path())
        .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("snapshot-")))
        .collect();
    files.sort();
    let newest = files.last().expect("there are files");
    let mut bytes = std::fs::read(newest).expect("readable");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(newest, bytes).expect("writable");
    cluster.open(node).await;
    cluster.catch_up(node).await;
    assert_eq!(cluster.state(node, Consistency::Stale).await, expected);
    let snapshots = cluster.raft(node).metrics().snapshots.snapshot();
    assert_eq!((cluster.seen(node).restored.load(Ordering::Relaxed), snapshots.received), (1, 0), "from its own disk");
    assert!(!newest.exists(), "the damaged file is removed");
    for id in NODES {
        cluster.close(id).await;
    }
}

/// A route to a node whose replies are lost.
struct Mute<'a>(&'a Raft);

impl Route for Mute<'_> {
    type Error = RequestError;

    async fn send(&self, command: Bytes) -> Result<Bytes, RequestError> {
        self.0.send(command).await?;
        Err(RequestError::OutcomeUnknown)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_is_retried_at_the_next_leader_applies_once() {
    let mut cluster = Cluster::start(never()).await;
    let first = cluster.leader().await;
    let mut session = Session::open(cluster.raft(first)).await.expect("opened");
    let outcome = session.propose(&Mute(cluster.raft(first)), b"one").await;
    assert_eq!(outcome, Err(SessionError::NoReply(RequestError::OutcomeUnknown)));

    // A node that has handed over names the next leader, and there the session goes on.
    let second = cluster.raft(first).transfer_leadership(None).await.expect("handed over");
    let outcome = session.retry(cluster.raft(first)).await;
    assert_eq!(outcome, Err(SessionError::NoReply(RequestError::NotLeader { hint: Some(second) })));
    assert_eq!(session.retry(cluster.raft(second)).await.expect("it leads")[..], 1u64.to_be_bytes());

    // A client finds the leader by itself.
    let client = cluster.client();
    assert_eq!(session.propose(&client, b"two").await.expect("carried out")[..], 2u64.to_be_bytes());
    cluster.raft(second).snapshot().await.expect("made");
    cluster.close(second).await;
    assert_eq!(session.retry(&client).await.expect("others lead")[..], 2u64.to_be_bytes());

    // This node has nothing of the sessions but what is in the snapshot.
    cluster.open(second).await;
    cluster.catch_up(second).await;
    assert_eq!(cluster.seen(second).restored.load(Ordering::Relaxed), 1);
    let leader = cluster.leader().await;
    if leader != second {
        cluster.raft(leader).transfer_leadership(Some(second)).await.expect("handed over");
    }
    assert_eq!(session.retry(cluster.raft(second)).await.expect("it leads")[..], 2u64.to_be_bytes());
    for id in NODES {
        assert!(cluster.state(id, Consistency::Linearizable).await.starts_with("2 lines"));
    }
    client.close().await;
    for id in NODES {
        cluster.close(id).await;
    }
}

/// A transport that drops all messages.
struct Nowhere;

impl Transport for Nowhere {
    fn send(&mut self, _: GroupId, messages: &mut Vec<Envelope>) {
        messages.clear();
    }
    fn set_peers(&mut self, _: &BTreeMap<NodeId, String>) {}
}

/// Founders with empty disks campaign only after they have tried, for some seconds, to ask all others whether they have
/// lost data.
///
/// A call that reaches them during that time must not keep them from electing a leader afterwards.
#[tokio::test]
async fn two_founders_to_whom_somebody_speaks_while_they_wait_for_the_third_elect_a_leader() {
    let mut cluster = Cluster::prepare(never(), |config| config.pre_vote = false);
    for id in [NodeId(1), NodeId(2)] {
        std::fs::create_dir(cluster.data(id)).expect("made");
        std::fs::write(cluster.data(id).join("NEW_CLUSTER"), "").expect("written");
        cluster.open(id).await;
    }
    // Longer than their election timeouts.
    tokio::time::sleep(Duration::from_secs(1)).await;
    for (n, (raft, _)) in (1..).zip(cluster.nodes.values()) {
        raft.set_priority(n);
    }
    cluster.leader().await;
}

/// A node reads its log back without pauses, although it reads one entry at a time.
///
/// Entries that it hands out make room for the next read. If that waited until something else wakes the node, it would
/// read one entry per heartbeat.
#[tokio::test]
async fn a_log_that_is_read_back_entry_by_entry_waits_for_nothing_in_between() {
    // So many heartbeats would take longer than `PATIENCE`.
    const ENTRIES: u64 = 2000;
    let lines: Vec<String> = (0..ENTRIES).map(|n| format!("line {n}")).collect();
    let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &lines).map(Entries::from);
    let write = LogWrite {
        seq: WriteSeq(1),
        hard_state: Some(HardState { current_term: Term(1), voted_for: Some(NodeId(1)) }),
        log_start: None,
        truncate_from: None,
        entries: entries.expect("it has entries"),
    };
    let mut storage = MemoryStorage::new();
    storage.write(&[(GroupId::FIRST, write)]).expect("an empty log takes them");
    let (_network, inbound) = tokio::sync::mpsc::channel(1);
    let machine = Lines::default();
    let seen = machine.seen.clone();
    let tune = |config: &mut raft_core::Config| {
        config.election_timeout = Duration::from_millis(400);
        config.heartbeat_interval = Duration::from_millis(200);
        config.max_append_bytes = 1;
    };
    let builder = Raft::builder(machine).identity(NodeId(1), "alone").snapshot_policy(never()).tune(tune);
    let raft = builder.start_with(storage, Nowhere, inbound).await.expect("it starts");
    // The test does not ask the node for its status: that would wake it.
    wait(|| async { seen.applied.load(Ordering::Relaxed) >= ENTRIES }, "it applies what is on its disk").await;
    raft.shutdown();
    raft.stopped().await.expect("it stops");
}

/// A node that joins keeps its identity after a restart. The log names that identity, and with another one the node
/// would have no vote any more.
#[tokio::test]
async fn a_node_that_joins_with_a_transport_of_its_own_is_the_same_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut identities = Vec::new();
    for _ in 0..2 {
        let owner = Identity::new("alone", NodeId(4));
        let storage = RocksStorage::open(dir.path(), &owner, &Options::default()).expect("nobody has it open");
        let (_network, inbound) = tokio::sync::mpsc::channel(1);
        let builder = Raft::builder(Lines::default()).identity(NodeId(4), "alone").join(true);
        let raft = builder.start_with(storage, Nowhere, inbound).await.expect("it starts");
        identities.push(raft.status().await.expect("it runs").identity);
        raft.shutdown();
        raft.stopped().await.expect("it stops");
    }
    assert!(identities[0] != 0 && identities[0] == identities[1], "{identities:?}");
}
