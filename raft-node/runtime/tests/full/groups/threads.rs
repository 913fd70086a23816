//! Groups share threads, but no group waits for the long work of another.

use std::assert_matches;
use std::io::{Error, Read};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use raft_core::{Entries, GroupId, LogIndex, MembershipChange, NodeId};
use raft_node_runtime::{
    Consistency, GroupError, GroupOptions, Node, Outcome, Proposal, Raft, Replies, ReplySink, Responder, SnapshotError,
    SnapshotPolicy, Staged, Stager, StateMachine,
};
use testkit::machines::{Counter, Gated, Probe};
use testkit::nodes::{Nodes, ONE, TWO, bootstrapped_by, elected};
use testkit::{eventually, soon};
use tokio::sync::mpsc;

use super::{is_blocked, open_alone};

/// A node with one thread for all state machines, and a directory for their snapshots.
async fn start(nodes: &Nodes, id: NodeId) -> Node {
    nodes.start_node_from(id, nodes.node_builder(id).data_dir(nodes.site().data_dir(id))).await
}

/// A group with this node as its only member and one applied command.
async fn group_of(node: &Node, id: u64) -> (Raft, Arc<Probe>) {
    let machine = Gated::counter();
    let probe = machine.probe();
    let policy = SnapshotPolicy { keep_entries: 0, keep_bytes: 0, ..SnapshotPolicy::default() };
    let options = bootstrapped_by([node.id()]).snapshot_policy(policy);
    let raft = node.create_group(GroupId(id), machine, options).await.expect("opened");
    elected(&raft).await;
    raft.propose("a").await.expect("applied");
    (raft, probe)
}

/// Has the group commit one more command, and does not wait until that is applied.
async fn commit(raft: &Raft) {
    let placed = raft.start("b").await.expect("it leads");
    eventually("it is committed", async || raft.status().await.expect("it runs").commit_index >= placed.last).await;
}

/// Waits until the machine on this node has counted this many commands.
async fn counted(raft: &Raft, count: u64) {
    let read = async || Counter::decode(&raft.read("", Consistency::Stale).await.expect("it runs"));
    eventually("it gets everything", async || read().await == count).await;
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
    let nodes = Nodes::in_memory([]);
    let node = start(&nodes, ONE).await;
    let (first, early) = group_of(&node, 1).await;
    let (second, _) = group_of(&node, 2).await;
    let (third, late) = group_of(&node, 3).await;
    // All that follows is queued behind this.
    early.applying.close();
    commit(&first).await;
    early.applying.reached().await;
    late.applying.close();
    let before = second.status().await.expect("it runs").commit_index;
    let (sent, mut answers) = mpsc::unbounded_channel();
    let sink = Arc::new(Collecting { collected: AtomicUsize::new(0), sent });
    second.propose_batch(vec![Proposal { command: "c".into(), responder: Responder::new(sink, 0) }]);
    eventually("it is committed", async || second.status().await.expect("it runs").commit_index > before).await;
    commit(&third).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    early.applying.open();
    assert_eq!(soon("its own work is done", answers.recv()).await, Some(1));
    late.applying.reached().await;
    late.applying.open();
    nodes.stop_all().await;
}

/// A state machine takes long to drop if it has much to free or to write out.
#[tokio::test]
async fn a_state_machine_that_takes_long_to_go_holds_up_no_other_group() {
    let nodes = Nodes::in_memory([]);
    let node = start(&nodes, ONE).await;
    let (other, _) = group_of(&node, 1).await;
    let (_, heavy) = group_of(&node, 2).await;
    heavy.dropping.close();
    let mut stopping = pin!(node.stop_group(GroupId(2)));
    assert!(is_blocked(&mut stopping).await, "it is not gone yet");
    heavy.dropping.reached().await;
    soon("its thread is free", other.propose("b")).await.expect("applied");
    heavy.dropping.open();
    stopping.await.expect("stopped");
    nodes.stop_all().await;
}

#[tokio::test]
async fn a_group_can_be_stopped_while_a_snapshot_of_another_is_written() {
    let nodes = Nodes::in_memory([]);
    let node = start(&nodes, ONE).await;
    let (second, _) = group_of(&node, 2).await;
    group_of(&node, 3).await;
    soon("a snapshot", second.snapshot()).await.expect("made");
    // As many snapshots as are written at the same time.
    let (mut slow, mut written) = (Vec::new(), Vec::new());
    for id in [1, 4, 5, 6] {
        let (group, probe) = group_of(&node, id).await;
        probe.writing.close();
        written.push(tokio::spawn(async move { group.snapshot().await }));
        probe.writing.reached().await;
        slow.push(probe);
    }
    soon("a group without a snapshot stops", node.stop_group(GroupId(3))).await.expect("stopped");
    let mut queued = pin!(second.snapshot());
    assert!(is_blocked(&mut queued).await, "it is queued behind the others, and not begun");
    soon("what is not begun is not waited for", node.stop_group(GroupId(2))).await.expect("stopped");
    assert_eq!(queued.await, Err(SnapshotError::ShuttingDown));
    // A snapshot that is being written is waited for.
    let mut stopping = pin!(node.stop_group(GroupId(1)));
    assert!(is_blocked(&mut stopping).await, "its snapshot is being written");
    slow.iter().for_each(|probe| probe.writing.open());
    stopping.await.expect("stopped");
    assert!(written.remove(0).await.expect("no panic").is_err(), "nobody waits for it any more");
    for other in written {
        other.await.expect("no panic").expect("made");
    }
    nodes.stop_all().await;
}

/// Two nodes, and a group of the first one that the second one joins. The state machine there is about to restore a
/// snapshot, and waits at its gate.
struct Joining {
    nodes: Nodes,
    leader: Raft,
    follower: Raft,
    probe: Arc<Probe>,
}

impl Joining {
    async fn with(machine: Gated) -> Joining {
        let nodes = Nodes::in_memory([]);
        let (leader, _) = group_of(&start(&nodes, ONE).await, 1).await;
        leader.snapshot().await.expect("made");
        leader.propose("b").await.expect("applied");
        let probe = machine.probe();
        probe.restoring.close();
        let node = start(&nodes, TWO).await;
        let follower = node.create_group(GroupId(1), machine, GroupOptions::new().join(true)).await.expect("opened");
        let identity = follower.status().await.expect("it runs").identity;
        leader.change_membership(MembershipChange::new().learner(TWO).identity(TWO, identity)).await.expect("added");
        probe.restoring.reached().await;
        Joining { nodes, leader, follower, probe }
    }
}

#[tokio::test]
async fn a_group_that_takes_over_a_snapshot_holds_up_no_other() {
    let Joining { nodes, leader, follower, probe } = Joining::with(Gated::counter()).await;
    let (busy, _) = group_of(&nodes.node(TWO), 2).await;
    for count in 2..=50 {
        let applied = soon("its thread is free", busy.propose("b")).await.expect("applied");
        assert_eq!(Counter::decode(&applied.reply), count);
    }
    // Reads and commands that come meanwhile wait for the end of the restore.
    let mut read = pin!(follower.read("", Consistency::Stale));
    assert!(is_blocked(&mut read).await, "its machine has other work");
    leader.propose("c").await.expect("applied");
    probe.restoring.open();
    assert_matches!(Counter::decode(&soon("an answer", read).await.expect("a count")), 1..=3);
    counted(&follower, 3).await;
    nodes.stop_all().await;
}

#[tokio::test]
async fn a_group_that_is_stopped_while_it_takes_over_a_snapshot_does_not_finish_that() {
    let Joining { nodes, follower, probe, .. } = Joining::with(Gated::counter()).await;
    let node = nodes.node(TWO);
    let mut read = pin!(follower.read("", Consistency::Stale));
    assert!(is_blocked(&mut read).await, "its machine has other work");
    let mut stopping = pin!(node.stop_group(GroupId(1)));
    assert!(is_blocked(&mut stopping).await, "its machine is at work");
    let again = || node.create_group(GroupId(1), Gated::counter(), GroupOptions::new());
    assert_matches!(again().await, Err(GroupError::Exists { .. }));
    probe.restoring.open();
    soon("it stops", stopping).await.expect("nothing failed");
    assert_eq!(probe.restores(), 0, "a large one would take minutes");
    assert!(read.await.is_err(), "nobody knows what the machine contains");
    assert!(follower.read("", Consistency::Stale).await.is_err());
    counted(&again().await.expect("opened again"), 2).await;
    nodes.stop_all().await;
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

/// A machine that has a stager, but does not implement `restore_staged`, restores the snapshot from the file.
#[tokio::test]
async fn a_machine_that_stages_snapshots_and_takes_over_nothing_staged_gets_the_file() {
    let reader = Arc::new(Reader::default());
    let Joining { nodes, follower, probe, .. } = Joining::with(Gated::counter().with_stager(reader.clone())).await;
    assert!(reader.has_read.load(Ordering::Relaxed), "it was staged");
    probe.restoring.open();
    counted(&follower, 2).await;
    nodes.stop_all().await;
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
    let nodes = Nodes::in_memory([]);
    let raft = open_alone(&start(&nodes, ONE).await, GroupId(1), Wordy::default()).await;
    // Those that come while the other thread has work of the group go there, too.
    let mut prompt = 0;
    eventually("the loop goes on answering", async || {
        prompt += raft.read("", Consistency::Stale).await.expect("answered")[0];
        prompt == 16
    })
    .await;
    nodes.stop_all().await;
}
