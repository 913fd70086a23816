//! Groups share threads, but no group waits for the long work of another.

use std::io::{Error, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, GroupId, LogIndex, MembershipChange, NodeId, SnapshotMeta};
use raft_net::memory::MemoryNetwork;
use raft_node::{
    Consistency, Cut, GroupError, GroupOptions, Node, Outcome, Proposal, Raft, Replies, ReplySink, Responder,
    RestoreError, SnapshotError, SnapshotPolicy, Staged, Stager, StateMachine,
};
use raft_storage::MemoryStorage;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::nodes::PATIENCE;
use super::sleep::eventually;

/// Threads that pass it wait while it is closed.
#[derive(Clone, Default)]
pub(super) struct Gate(Arc<(Mutex<GateState>, Condvar)>);

#[derive(Default)]
struct GateState {
    closed: bool,
    arrived: usize,
}

impl Gate {
    pub(super) fn pass(&self) {
        let (state, opened) = &*self.0;
        let mut state = state.lock().expect("no panic");
        state.arrived += 1;
        while state.closed {
            state = opened.wait(state).expect("no panic");
        }
    }

    /// From now on, threads wait in [`pass`](Self::pass).
    pub(super) fn close(&self) {
        *self.0.0.lock().expect("no panic") = GateState { closed: true, arrived: 0 };
    }

    /// Waits until a thread has come here since the gate was closed.
    async fn reached(&self) {
        let is_reached = async {
            while self.0.0.lock().expect("no panic").arrived == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(PATIENCE, is_reached).await.expect("somebody comes here");
    }

    pub(super) fn open(&self) {
        self.0.0.lock().expect("no panic").closed = false;
        self.0.1.notify_all();
    }
}

/// Counts commands, and has a gate before each kind of work.
#[derive(Clone, Default)]
struct Gated {
    applied: LogIndex,
    count: u8,
    applying: Gate,
    writing: Gate,
    restoring: Gate,
    /// Whether it has taken over a snapshot.
    restored: Arc<AtomicBool>,
    stager: Option<Arc<Reader>>,
}

/// A stager that reads the snapshot, and prepares nothing.
#[derive(Debug, Default)]
struct Reader {
    has_read: AtomicBool,
}

impl Stager for Reader {
    fn stage(&self, data: &mut dyn Read) -> std::io::Result<Staged> {
        std::io::copy(data, &mut std::io::sink())?;
        self.has_read.store(true, Ordering::Relaxed);
        Ok(Box::new(()))
    }
}

impl StateMachine for Gated {
    type Error = Error;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Error> {
        self.applying.pass();
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                self.count += 1;
                replies.push(&[self.count]);
            }
            self.applied = entry.index;
        }
        Ok(())
    }

    fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> Result<(), Error> {
        answer.extend_from_slice(&[self.count]);
        Ok(())
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Error> {
        Ok(Some(Box::new(self.clone())))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<Error>> {
        self.restoring.pass();
        let mut count = [0];
        data.read_exact(&mut count)?;
        (self.applied, self.count) = (meta.last.index, count[0]);
        self.restored.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn stager(&self) -> Option<Arc<dyn Stager>> {
        Some(self.stager.clone()?)
    }
}

impl Cut for Gated {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> Result<(), Error> {
        self.writing.pass();
        out.write_all(&[self.count])
    }
}

/// A node with one thread for all state machines; and the directory, to be kept until the node has ended.
async fn start(network: &MemoryNetwork, id: NodeId) -> (TempDir, Node) {
    let (inbound, inbox) = mpsc::channel(4096);
    let dir = tempfile::tempdir().expect("a directory");
    let builder = Node::builder().identity(id, "groups").data_dir(dir.path());
    let transport = network.endpoint(id, inbound);
    (dir, builder.start_with(MemoryStorage::new(), transport, inbox).await.expect("started"))
}

/// A group with this node as its only member and one applied command; and a copy of its machine, with the same gates.
async fn group_of(node: &Node, id: u64) -> (Raft, Gated) {
    let machine = Gated::default();
    let policy = SnapshotPolicy { keep_entries: 0, keep_bytes: 0, ..SnapshotPolicy::default() };
    let options = GroupOptions::new().founders([node.id()]).snapshot_policy(policy);
    let raft = node.create_group(GroupId(id), machine.clone(), options).await.expect("opened");
    raft.leader().wait_for(Option::is_some).await.expect("it runs");
    raft.propose("a").await.expect("applied");
    (raft, machine)
}

/// Has the group commit one more command, and does not wait until that is applied.
async fn commit(raft: &Raft) {
    let placed = raft.start("b").await.expect("it leads");
    eventually("it is committed", async || {
        (raft.status().await.expect("it runs").commit_index >= placed.last).then_some(())
    })
    .await;
}

async fn end(node: &Node) {
    node.shutdown();
    timeout(PATIENCE, node.stopped()).await.expect("it ends").expect("nothing failed");
}

/// Counts replies. At each flush it passes the count on, as a connection sends the replies that it has collected.
struct Collecting {
    collected: AtomicUsize,
    sent: mpsc::UnboundedSender<usize>,
}

impl ReplySink for Collecting {
    fn reply(&self, _: u64, outcome: Outcome<'_>) {
        assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
        self.collected.fetch_add(1, Ordering::Relaxed);
    }

    fn flush(&self) {
        // The test may be over.
        let _ = self.sent.send(self.collected.swap(0, Ordering::Relaxed));
    }
}

#[tokio::test]
async fn an_answer_does_not_wait_for_the_work_of_other_groups() {
    let (_dir, node) = start(&MemoryNetwork::new(), NodeId(1)).await;
    let ((first, early), (second, _), (third, late)) =
        (group_of(&node, 1).await, group_of(&node, 2).await, group_of(&node, 3).await);
    // All that follows is queued behind this.
    early.applying.close();
    commit(&first).await;
    early.applying.reached().await;
    late.applying.close();
    let before = second.status().await.expect("it runs").commit_index;
    let (sent, mut answers) = mpsc::unbounded_channel();
    let sink = Arc::new(Collecting { collected: AtomicUsize::new(0), sent });
    second.propose_batch(vec![Proposal { command: "c".into(), responder: Responder::new(sink, 0) }]);
    eventually("it is committed", async || {
        (second.status().await.expect("it runs").commit_index > before).then_some(())
    })
    .await;
    commit(&third).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    early.applying.open();
    assert_eq!(timeout(PATIENCE, answers.recv()).await.expect("its own work is done"), Some(1));
    late.applying.reached().await;
    late.applying.open();
    end(&node).await;
}

/// A state machine that takes long to drop, as if it had much to free or to write out.
struct Heavy {
    applied: LogIndex,
    leaving: Gate,
}

impl StateMachine for Heavy {
    type Error = Error;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Error> {
        entries.iter().filter(|entry| entry.kind == EntryKind::Command).for_each(|_| replies.push(&[]));
        self.applied = entries.last_index().unwrap_or(self.applied);
        Ok(())
    }

    fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Error> {
        Ok(())
    }
}

impl Drop for Heavy {
    fn drop(&mut self) {
        self.leaving.pass();
    }
}

#[tokio::test]
async fn a_state_machine_that_takes_long_to_go_holds_up_no_other_group() {
    let (_dir, node) = start(&MemoryNetwork::new(), NodeId(1)).await;
    let (other, _) = group_of(&node, 1).await;
    let leaving = Gate::default();
    let heavy = Heavy { applied: LogIndex::ZERO, leaving: leaving.clone() };
    node.create_group(GroupId(2), heavy, GroupOptions::new().founders([node.id()])).await.expect("opened");
    leaving.close();
    let stopping = node.stop_group(GroupId(2));
    tokio::pin!(stopping);
    assert!(timeout(Duration::from_millis(50), &mut stopping).await.is_err(), "it is not gone yet");
    leaving.reached().await;
    timeout(PATIENCE, other.propose("b")).await.expect("its thread is free").expect("applied");
    leaving.open();
    stopping.await.expect("stopped");
    end(&node).await;
}

#[tokio::test]
async fn a_group_can_be_stopped_while_a_snapshot_of_another_is_written() {
    let (_dir, node) = start(&MemoryNetwork::new(), NodeId(1)).await;
    let ((second, _), (_third, _)) = (group_of(&node, 2).await, group_of(&node, 3).await);
    timeout(PATIENCE, second.snapshot()).await.expect("in time").expect("made");
    // As many snapshots as are written at the same time.
    let (mut slow, mut written) = (Vec::new(), Vec::new());
    for id in [1, 4, 5, 6] {
        let (group, machine) = group_of(&node, id).await;
        machine.writing.close();
        written.push(tokio::spawn(async move { group.snapshot().await }));
        machine.writing.reached().await;
        slow.push(machine);
    }
    timeout(PATIENCE, node.stop_group(GroupId(3))).await.expect("it has no snapshot").expect("stopped");
    // This snapshot is queued behind the others, and not begun.
    let queued = tokio::spawn(async move { second.snapshot().await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    timeout(PATIENCE, node.stop_group(GroupId(2)))
        .await
        .expect("what is not begun is not waited for")
        .expect("stopped");
    assert_eq!(queued.await.expect("no panic"), Err(SnapshotError::ShuttingDown));
    // A snapshot that is being written is waited for.
    let stopping = node.stop_group(GroupId(1));
    tokio::pin!(stopping);
    assert!(timeout(Duration::from_millis(50), &mut stopping).await.is_err(), "its snapshot is being written");
    slow.iter().for_each(|machine| machine.writing.open());
    stopping.await.expect("stopped");
    assert!(written.remove(0).await.expect("no panic").is_err(), "nobody waits for it any more");
    for other in written {
        other.await.expect("no panic").expect("made");
    }
    end(&node).await;
}

#[tokio::test]
async fn a_group_is_deleted_when_it_is_stopped_and_never_comes_back() {
    let (dir, node) = start(&MemoryNetwork::new(), NodeId(1)).await;
    let files = |of: &str| std::fs::read_dir(dir.path().join(of)).map_or(0, Iterator::count);
    let mut groups = Vec::new();
    for id in [1, 2, 3] {
        let (raft, _) = group_of(&node, id).await;
        raft.snapshot().await.expect("made");
        groups.push(raft);
    }
    let other = GroupOptions::new().founders([NodeId(1)]);
    assert!(matches!(node.delete_group(GroupId(2)).await, Err(GroupError::Exists { .. })), "it runs");
    assert!(matches!(node.delete_group(GroupId(4)).await, Err(GroupError::Unknown { .. })));
    assert_eq!((files("snapshots"), files("snapshots/group-2")), (3, 1), "two folders, and a file of the first group");
    let backup = dir.path().join("snapshots/snapshot-2026-01-01.db");
    std::fs::write(&backup, "somebody's").expect("written");
    for id in [1, 2] {
        node.stop_group(GroupId(id)).await.expect("stopped");
        node.delete_group(GroupId(id)).await.expect("deleted");
        node.delete_group(GroupId(id)).await.expect("it is");
    }
    assert_eq!(node.stored_groups().await.expect("it runs"), [GroupId(3)]);
    std::fs::remove_file(backup).expect("it was left alone");
    assert_eq!((files("snapshots"), files("snapshots/group-3")), (1, 1));
    let refused = node.create_group(GroupId(2), Gated::default(), other).await.expect_err("it was deleted");
    assert!(refused.to_string().contains("deleted"), "{refused}");
    assert_eq!(groups[2].propose("b").await.expect("applied").reply[..], [2], "the others go on");
    end(&node).await;
}

/// Two nodes, and a group of the first one that the second one joins. The state machine there is about to restore a
/// snapshot, and waits at its gate.
struct Joining {
    leader: Raft,
    follower: Raft,
    machine: Gated,
    nodes: [(TempDir, Node); 2],
}

impl Joining {
    async fn start() -> Joining {
        Self::with(Gated::default()).await
    }

    async fn with(machine: Gated) -> Joining {
        let network = MemoryNetwork::new();
        let nodes = [start(&network, NodeId(1)).await, start(&network, NodeId(2)).await];
        let [(_, one), (_, two)] = &nodes;
        let (leader, _) = group_of(one, 1).await;
        leader.snapshot().await.expect("made");
        leader.propose("b").await.expect("applied");
        machine.restoring.close();
        let follower = two.create_group(GroupId(1), machine.clone(), GroupOptions::new().join(true)).await;
        let follower = follower.expect("opened");
        let identity = follower.status().await.expect("it runs").identity;
        let change = MembershipChange::new().learner(NodeId(2)).identity(NodeId(2), identity);
        leader.change_membership(change).await.expect("added");
        machine.restoring.reached().await;
        Joining { leader, follower, machine, nodes }
    }
}

/// Waits until the machine on this node has counted this many commands.
async fn counted(raft: &Raft, count: u8) {
    let all_there = async {
        while raft.read("", Consistency::Stale).await.expect("it runs")[..] != [count] {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, all_there).await.expect("it gets everything");
}

#[tokio::test]
async fn a_group_that_takes_over_a_snapshot_holds_up_no_other() {
    let Joining { leader, follower, machine, nodes: [(_dir, one), (_other_dir, two)] } = Joining::start().await;
    let (busy, _) = group_of(&two, 2).await;
    for count in 2..=50 {
        let applied = timeout(PATIENCE, busy.propose("b")).await.expect("its thread is free").expect("applied");
        assert_eq!(applied.reply[..], [count]);
    }
    // Reads and commands that come meanwhile wait for the end of the restore.
    let read = follower.read("", Consistency::Stale);
    tokio::pin!(read);
    assert!(timeout(Duration::from_millis(50), &mut read).await.is_err(), "its machine has other work");
    leader.propose("c").await.expect("applied");
    machine.restoring.open();
    assert!((1..=3).contains(&timeout(PATIENCE, read).await.expect("answered").expect("a count")[0]));
    counted(&follower, 3).await;
    end(&one).await;
    end(&two).await;
}

#[tokio::test]
async fn a_group_that_is_stopped_while_it_takes_over_a_snapshot_does_not_finish_that() {
    let Joining { follower, machine, nodes: [(_dir, one), (_other_dir, two)], .. } = Joining::start().await;
    let waiting = follower.clone();
    let read = tokio::spawn(async move { waiting.read("", Consistency::Stale).await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    let stopping = two.stop_group(GroupId(1));
    tokio::pin!(stopping);
    assert!(timeout(Duration::from_millis(50), &mut stopping).await.is_err(), "its machine is at work");
    let again = || two.create_group(GroupId(1), Gated::default(), GroupOptions::new());
    assert!(matches!(again().await, Err(GroupError::Exists { .. })));
    machine.restoring.open();
    timeout(PATIENCE, stopping).await.expect("it ends").expect("nothing failed");
    assert!(!machine.restored.load(Ordering::Relaxed), "a large one would take minutes");
    assert!(read.await.expect("no panic").is_err(), "nobody knows what the machine contains");
    assert!(follower.read("", Consistency::Stale).await.is_err());
    counted(&again().await.expect("opened again"), 2).await;
    end(&one).await;
    end(&two).await;
}

/// Otherwise a node would take minutes to stop while gigabytes are restored.
#[tokio::test]
async fn a_node_that_stops_does_not_finish_the_restore_of_a_group_that_is_being_opened() {
    let (_dir, node) = start(&MemoryNetwork::new(), NodeId(1)).await;
    let (group, _) = group_of(&node, 1).await;
    group.snapshot().await.expect("made");
    node.stop_group(GroupId(1)).await.expect("stopped");
    let machine = Gated::default();
    machine.restoring.close();
    let (opener, copy) = (node.clone(), machine.clone());
    let opening = tokio::spawn(async move { opener.create_group(GroupId(1), copy, GroupOptions::new()).await });
    machine.restoring.reached().await;
    node.shutdown();
    // The loop answers until it ends.
    while node.groups().await.is_ok() {}
    machine.restoring.open();
    timeout(PATIENCE, node.stopped()).await.expect("it ends").expect("nothing failed");
    assert!(!machine.restored.load(Ordering::Relaxed), "the rest was not read");
    assert!(matches!(opening.await.expect("no panic"), Err(GroupError::ShuttingDown)));
}

/// A machine that has a stager, but does not implement `restore_staged`, restores the snapshot from the file.
#[tokio::test]
async fn a_machine_that_stages_snapshots_and_takes_over_nothing_staged_gets_the_file() {
    let reader = Arc::new(Reader::default());
    let machine = Gated { stager: Some(reader.clone()), ..Gated::default() };
    let Joining { follower, machine, nodes: [(_dir, one), (_other_dir, two)], .. } = Joining::with(machine).await;
    assert!(reader.has_read.load(Ordering::Relaxed), "it was staged");
    machine.restoring.open();
    counted(&follower, 2).await;
    end(&one).await;
    end(&two).await;
}

/// Answers each query at once, with 64 KiB: ones on the thread of the loop, zeros elsewhere.
#[derive(Default)]
struct Wordy(LogIndex);

impl StateMachine for Wordy {
    type Error = Error;

    fn applied(&self) -> LogIndex {
        self.0
    }

    fn apply(&mut self, entries: &Entries, _: &mut Replies) -> Result<(), Error> {
        self.0 = entries.last_index().unwrap_or(self.0);
        Ok(())
    }

    fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> Result<(), Error> {
        answer.resize(64 << 10, 0);
        Ok(())
    }

    fn query_promptly(&mut self, _: &[u8], answer: &mut BytesMut) -> Result<bool, Error> {
        answer.resize(64 << 10, 1);
        Ok(true)
    }
}

/// The loop gives four such answers in one turn. If they counted for longer, all later reads would change threads twice.
#[tokio::test]
async fn the_loop_has_time_for_queries_again_in_each_turn() {
    let (_dir, node) = start(&MemoryNetwork::new(), NodeId(1)).await;
    let options = GroupOptions::new().founders([node.id()]);
    let raft = node.create_group(GroupId(1), Wordy::default(), options).await.expect("opened");
    let sixteen = async {
        // Those that come while the other thread has work of the group go there, too.
        let mut prompt = 0;
        while prompt < 16 {
            prompt += raft.read("", Consistency::Stale).await.expect("answered")[0];
        }
    };
    timeout(PATIENCE, sixteen).await.expect("the loop goes on answering");
    end(&node).await;
}
