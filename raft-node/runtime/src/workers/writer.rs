//! The writer: one thread that makes the writes of all groups durable. What is queued shares one sync, within the
//! limits of the [`Backlog`]. If the storage does not wait for a disk, the loop writes by itself.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Instant;

use parking_lot::Mutex;
use raft_core::{GroupId, Membership, NodeId, Write, WriteSeq};
use raft_storage::{Storage, StorageError};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::backlog::Backlog;
use super::chores::{Chore, Found};
use super::inbox::{Inbox, News, PanicGuard};
use crate::base::error::{Fatal, StartError};
use crate::base::metrics::durations::Durations;
use crate::base::metrics::timings::Timings;
use crate::base::requests::request::Life;

/// Writes that are handed over together. A single one needs no allocation.
pub(crate) type Writes = SmallVec<(Life, Write), 1>;

/// A request to the writer.
pub(crate) enum Order {
    Write(Writes),
    Open(Open),
    Chore(GroupId, Chore),
    /// List the groups in the storage.
    List(oneshot::Sender<Vec<GroupId>>),
    /// Change the records of peers by this call, in order with the writes of the log. If it fails, the node stops.
    Peers(Box<dyn FnOnce() -> Result<(), StorageError> + Send>),
}

/// How a group begins, if it has not begun yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Begin {
    /// With these voters, which the caller has named. Opening fails if others are stored, unless the membership may
    /// have changed since.
    Named(Vec<NodeId>),
    /// With the nodes of the configuration as voters. Others may be stored once the group has entries. If this node is
    /// the only one, a new group is refused: more likely than not it runs elsewhere, and the node was meant to join.
    Configured(Vec<NodeId>),
    /// Without this node, which is no member until the group adds it.
    Join,
}

impl Begin {
    fn voters(&self) -> &[NodeId] {
        match self {
            Begin::Named(voters) | Begin::Configured(voters) => voters,
            Begin::Join => &[],
        }
    }
}

/// Request for what a group's log holds, and for the voters with which the group began.
pub(crate) struct Open {
    pub(crate) group: GroupId,
    pub(crate) begin: Begin,
    pub(crate) found: Sender<Result<Found, StartError>>,
}

/// Receives the duration of each sync.
pub(crate) struct Watch {
    pub(crate) timings: Option<Arc<Timings>>,
    pub(crate) syncs: Arc<Durations>,
}

impl Watch {
    /// Makes a batch durable and measures how long that takes.
    fn write<S: Storage>(&self, storage: &mut S, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        let (timings, since) = (self.timings.as_deref(), Instant::now());
        let begun = timings.map(Timings::begun);
        storage.write(batch)?;
        self.syncs.add(since.elapsed());
        timings.zip(begun).inspect(|(timings, begun)| timings.synced(*begun));
        Ok(())
    }
}

/// Who carries out the loop's writes.
pub(crate) enum Scribe {
    /// The writer's thread, which tells the inbox when they are durable.
    Thread(Sender<Order>),
    /// The loop itself, by this call. It returns `false` if this write or an earlier one has failed.
    Loop(Box<dyn FnMut(GroupId, Write) -> bool + Send>),
}

/// Access to the log's storage.
pub(crate) struct Writer {
    /// Takes the loop's writes.
    pub(crate) scribe: Scribe,
    /// Takes all requests, from any thread.
    pub(crate) orders: Sender<Order>,
    pub(crate) thread: JoinHandle<()>,
}

/// Starts the writer. It ends when the senders are dropped and everything queued is durable, or when a write fails.
///
/// After a failed write nothing is acknowledged any more, and the node stops. A failed sync is never tried again: the
/// kernel may have marked the pages clean, and a second sync would succeed without having written them.
pub(crate) fn spawn<S: Storage>(storage: S, inbox: Inbox, watch: Watch) -> std::io::Result<Writer> {
    let (orders, queue) = channel();
    let is_prompt = storage.is_prompt();
    let (storage, watch) = (Arc::new(Mutex::new(storage)), Arc::new(watch));
    let scribe = if is_prompt {
        let (storage, inbox, watch) = (storage.clone(), inbox.clone(), watch.clone());
        let mut has_failed = false;
        Scribe::Loop(Box::new(move |group, write| {
            // A later write that succeeds would vouch for the one that has failed.
            has_failed = has_failed || !write_at_once(&mut *storage.lock(), &inbox, &watch, group, write);
            !has_failed
        }))
    } else {
        Scribe::Thread(orders.clone())
    };
    let thread = Builder::new().name("raft-writer".into()).spawn(move || run(&storage, &queue, &inbox, &watch))?;
    Ok(Writer { scribe, orders, thread })
}

/// Writes on the loop's own thread. Returns whether that has succeeded; if not, the inbox is told why.
fn write_at_once<S: Storage>(storage: &mut S, inbox: &Inbox, watch: &Watch, group: GroupId, write: Write) -> bool {
    let written = watch.write(storage, &[(group, write)]);
    written.map_err(|error| inbox.send(News::Fatal(Fatal::Storage(error)))).is_ok()
}

fn run<S: Storage>(storage: &Mutex<S>, queue: &Receiver<Order>, inbox: &Inbox, watch: &Watch) {
    let mut batch: Vec<(GroupId, Write)> = Vec::new();
    let mut last: Vec<(Life, WriteSeq)> = Vec::new();
    let mut backlog = Backlog::default();
    let mut question = None;
    let _guard = PanicGuard::new("writer", inbox);
    loop {
        if question.is_none() {
            let Ok(first) = backlog.is_empty().then(|| queue.recv()).transpose() else { return };
            // Group commit: whatever has come in since the last sync, for any group, shares the next one.
            question = take_in(first.into_iter().chain(queue.try_iter()), &mut backlog);
        }
        if question.is_none() {
            backlog.take(&mut batch, &mut last);
        } else {
            // All later writes wait behind the question.
            backlog.drain(&mut batch, &mut last);
        }
        let storage = &mut *storage.lock();
        if !batch.is_empty() {
            if let Err(error) = watch.write(storage, &batch) {
                inbox.send(News::Fatal(Fatal::Storage(error)));
                return;
            }
            batch.clear();
            report(&mut last, inbox);
        }
        // After the writes that were queued before: some may belong to the same group, from before it was stopped.
        if let Some(Err(error)) = question.take_if(|_| backlog.is_empty()).map(|it| answer(storage, it)) {
            inbox.send(News::Fatal(Fatal::Storage(error)));
            return;
        }
    }
}

/// Adds writes to the `backlog`, up to the first request that is no write. Returns that request.
fn take_in(orders: impl Iterator<Item = Order>, backlog: &mut Backlog) -> Option<Order> {
    for order in orders {
        let Order::Write(writes) = order else { return Some(order) };
        writes.into_iter().for_each(|(life, write)| backlog.push(life, write));
    }
    None
}

/// Carries out a request that is no write. Whoever asked may be gone. After an error the node must stop.
fn answer<S: Storage>(storage: &mut S, question: Order) -> Result<(), StorageError> {
    let is_done = match question {
        Order::Open(Open { group, begin, found }) => {
            let outcome = look(storage, group, &begin);
            let is_found = outcome.is_ok();
            drop(found.send(outcome));
            is_found
        }
        Order::Chore(group, chore) => chore.run(storage, group),
        Order::List(list) => {
            drop(list.send(storage.groups()));
            true
        }
        Order::Peers(change) => return change(),
        Order::Write(_) => true,
    };
    // If one group cannot be opened or deleted, the node goes on, unless the storage refuses all writes now. An empty
    // write finds out.
    if is_done { Ok(()) } else { storage.write(&[]) }
}

/// Tells each group once how far its log is durable. All in one message: the loop may run as soon as it has the first.
fn report(last: &mut Vec<(Life, WriteSeq)>, inbox: &Inbox) {
    last.sort_unstable_by_key(|&(life, seq)| (life, Reverse(seq)));
    last.dedup_by_key(|(life, _)| *life);
    inbox.send(News::Persisted(last.drain(..).collect()));
}

/// Reads what the log holds, and the voters with which the group began.
///
/// The voters are stored when the group is opened for the first time. From then on, the stored ones count.
fn look<S: Storage>(storage: &mut S, group: GroupId, begin: &Begin) -> Result<Found, StartError> {
    // A group that was vacated may only be joined: its founding is long past.
    if *begin == Begin::Join && storage.readmit(group)? {
        tracing::info!(group = %group.name(), "the group returns to this node");
    }
    let log = storage.recover(group)?;
    let former_last = storage.former_last(group)?;
    let Some(founders) = storage.founders(group)? else {
        if matches!(begin, Begin::Configured(voters) if voters.len() < 2) && log.last_index == raft_core::LogIndex::ZERO
        {
            return Err(StartError::NoFounders { group });
        }
        storage.pin_founders(group, begin.voters())?;
        return Ok(Found { log, founders: begin.voters().to_vec(), former_last });
    };
    // An entry that only changes information about the founders, such as an address, does not count as a change.
    let are_founders = |members: &Membership| members.voters() == founders && members.members() == founders;
    let has_changed = log.membership.is_some() || !log.changes.iter().all(|(_, members)| are_founders(members));
    // In a group without entries, nodes with different configurations would begin with different voters, and each half
    // could elect a leader of its own.
    let may_differ = match begin {
        Begin::Named(_) => false,
        Begin::Configured(_) => log.last_index > raft_core::LogIndex::ZERO,
        Begin::Join => true,
    };
    if !may_differ && !founders.is_empty() && !has_changed {
        // Fails if other voters are stored. As long as the membership has never changed, that is a mistake in the
        // configuration.
        storage.pin_founders(group, begin.voters())?;
    }
    Ok(Found { log, founders, former_last })
}

#[cfg(test)]
pub(crate) mod tests {
    use raft_core::{Entries, EntryKind, HardState, LogIndex, Segment, Term};
    use raft_storage::{Identity, MemoryReader, MemoryStorage, Options, RecoveredLog, RocksStorage};
    use tokio::sync::mpsc::UnboundedReceiver;

    use super::*;

    /// A disk that reports each write to the test, and waits to be told whether it succeeds or fails.
    struct Disk {
        storage: MemoryStorage,
        asked: Sender<usize>,
        answer: Receiver<bool>,
        is_prompt: bool,
    }

    impl Storage for Disk {
        type Reader = MemoryReader;

        fn recover(&mut self, group: GroupId) -> Result<RecoveredLog, StorageError> {
            self.storage.recover(group)
        }

        fn write(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
            self.asked.send(batch.len()).expect("the test listens");
            if self.answer.recv_timeout(std::time::Duration::from_secs(30)) == Ok(true) {
                return self.storage.write(batch);
            }
            Err(StorageError::engine("sync", "a failure was asked for"))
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

    struct Bench {
        scribe: Option<Scribe>,
        writer: Sender<Order>,
        thread: JoinHandle<()>,
        inbox: UnboundedReceiver<News>,
        asked: Receiver<usize>,
        answer: Sender<bool>,
    }

    fn watch() -> Watch {
        Watch { timings: None, syncs: Arc::default() }
    }

    fn bench() -> Bench {
        Bench { scribe: None, ..bench_with(false) }
    }

    fn bench_with(is_prompt: bool) -> Bench {
        let (asked_sender, asked) = channel();
        let (answer, answer_receiver) = channel();
        let disk = Disk { storage: MemoryStorage::new(), asked: asked_sender, answer: answer_receiver, is_prompt };
        let (sender, inbox) = Inbox::new();
        let Writer { scribe, orders, thread } = spawn(disk, sender, watch()).expect("a thread");
        Bench { scribe: Some(scribe), writer: orders, thread, inbox, asked, answer }
    }

    fn write(seq: u64) -> Order {
        Order::Write([write_of(GroupId::FIRST, seq)].into())
    }

    pub(crate) fn write_of(group: GroupId, seq: u64) -> (Life, Write) {
        let entries = Segment::pack(LogIndex(seq), Term(1), EntryKind::Command, &["x"]).map(Entries::from);
        let write = Write {
            seq: WriteSeq(seq),
            hard_state: Some(HardState { current_term: Term(1), voted_for: None }),
            log_start: None,
            truncate_from: None,
            entries: entries.expect("one entry"),
        };
        (Life { group, number: 7 }, write)
    }

    /// Which group is told of which write.
    fn persisted(news: Option<&News>) -> Vec<(u64, u64)> {
        let Some(News::Persisted(writes)) = news else { panic!("{news:?}") };
        assert!(writes.iter().all(|(life, _)| life.number == 7));
        writes.iter().map(|(life, seq)| (life.group.0, seq.0)).collect()
    }

    #[test]
    fn nothing_is_reported_before_the_disk_has_it_and_what_waits_shares_a_sync() {
        let mut bench = bench();
        bench.writer.send(write(1)).expect("runs");
        assert_eq!(bench.asked.recv(), Ok(1));
        bench.writer.send(write(2)).expect("runs");
        bench.writer.send(write(3)).expect("runs");
        assert!(bench.inbox.try_recv().is_err(), "the disk is at it");
        bench.answer.send(true).expect("it waits");
        assert_eq!(persisted(bench.inbox.blocking_recv().as_ref()), [(1, 1)]);
        assert_eq!(bench.asked.recv(), Ok(2));
        assert!(bench.inbox.try_recv().is_err(), "the disk is at it");
        bench.answer.send(true).expect("it waits");
        assert_eq!(persisted(bench.inbox.blocking_recv().as_ref()), [(1, 3)]);
        drop(bench.writer);
        bench.thread.join().expect("it ends");
    }

    #[test]
    fn what_is_prompt_is_written_by_the_caller_and_nothing_after_a_failure() {
        let mut bench = bench_with(true);
        let Some(Scribe::Loop(mut scribe)) = bench.scribe.take() else { panic!("the thread would write") };
        let mut hand_over = |seq, succeeds| {
            bench.answer.send(succeeds).expect("the disk listens");
            scribe(GroupId::FIRST, write_of(GroupId::FIRST, seq).1)
        };
        assert!(hand_over(1, true));
        assert!(bench.inbox.is_empty(), "the loop is not woken");
        assert!(!hand_over(2, false));
        assert!(matches!(bench.inbox.try_recv(), Ok(News::Fatal(Fatal::Storage(_)))));
        assert!(!hand_over(2, true), "although this disk would take it");
        assert_eq!(bench.asked.try_iter().count(), 2);
    }

    #[test]
    fn groups_share_a_sync_and_each_is_told_once() {
        let mut bench = bench();
        bench.writer.send(write(1)).expect("runs");
        assert_eq!(bench.asked.recv(), Ok(1));
        let writes = [(9, 1), (1, 2), (9, 2), (5, 1)].map(|(group, seq)| write_of(GroupId(group), seq));
        bench.writer.send(Order::Write(Writes::from_iter(writes))).expect("runs");
        bench.writer.send(write(3)).expect("runs");
        let (found, answer) = channel();
        let open = Open { group: GroupId(9), begin: Begin::Named(vec![NodeId(1)]), found };
        bench.writer.send(Order::Open(open)).expect("runs");
        bench.writer.send(Order::Write([write_of(GroupId(9), 3)].into())).expect("runs");
        bench.answer.send(true).expect("it waits");
        assert_eq!(persisted(bench.inbox.blocking_recv().as_ref()), [(1, 1)]);
        assert_eq!(bench.asked.recv(), Ok(5));
        assert!(answer.try_recv().is_err(), "what is being written belongs to what is found");
        bench.answer.send(true).expect("it waits");
        assert_eq!(persisted(bench.inbox.blocking_recv().as_ref()), [(1, 3), (5, 1), (9, 2)]);
        let found = answer.recv().expect("an answer").expect("a log");
        assert_eq!((found.log.last_index, found.founders), (LogIndex(2), vec![NodeId(1)]));
        assert_eq!(bench.asked.recv(), Ok(1));
        bench.answer.send(true).expect("it waits");
        assert_eq!(persisted(bench.inbox.blocking_recv().as_ref()), [(9, 3)]);
        drop(bench.writer);
        bench.thread.join().expect("it ends");
    }

    #[test]
    fn a_busy_group_has_a_share_of_each_sync_until_a_question_waits_for_the_rest() {
        let mut bench = bench();
        let (life, mut large) = write_of(GroupId(9), 1);
        let payloads = vec![vec![0; 1 << 20]; 3];
        large.entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &payloads).expect("entries").into();
        bench.writer.send(Order::Write(Writes::from_iter([(life, large), write_of(GroupId(5), 1)]))).expect("runs");
        assert_eq!(bench.asked.recv(), Ok(2));
        let (found, answer) = channel();
        bench.writer.send(Order::Open(Open { group: GroupId(9), begin: Begin::Join, found })).expect("runs");
        bench.answer.send(true).expect("it waits");
        assert_eq!(persisted(bench.inbox.blocking_recv().as_ref()), [(5, 1), (9, 0)]);
        assert_eq!(bench.asked.recv(), Ok(1));
        assert!(answer.try_recv().is_err(), "the last entries are not durable");
        bench.answer.send(true).expect("it waits");
        assert_eq!(persisted(bench.inbox.blocking_recv().as_ref()), [(9, 1)]);
        assert_eq!(answer.recv().expect("an answer").expect("a log").log.last_index, LogIndex(3));
    }

    /// Otherwise it would vote, or be elected, before the cluster has added it.
    #[test]
    fn whoever_has_joined_is_no_founder_after_a_restart_whatever_its_configuration_says() {
        let dir = tempfile::tempdir().expect("a directory");
        let configured = || vec![NodeId(1), NodeId(2)];
        let founders = |group, join| {
            let mut storage =
                RocksStorage::open(dir.path(), &Identity::new("test", NodeId(3)), &Options::default()).expect("opened");
            let begin = if join { Begin::Join } else { Begin::Named(configured()) };
            look(&mut storage, group, &begin).expect("what was written down").founders
        };
        assert_eq!(founders(GroupId(1), true), []);
        assert_eq!(founders(GroupId(1), false), [], "it has heard of nobody yet, and belongs to nobody");
        assert_eq!(founders(GroupId(2), false), configured());
        assert_eq!(founders(GroupId(2), true), configured(), "it was there from the beginning");
    }

    /// A node was added to the configured peers of all nodes, but to none of the groups.
    #[test]
    fn other_peers_are_no_mistake_for_a_group_that_has_begun_and_named_no_founders() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut storage =
            RocksStorage::open(dir.path(), &Identity::new("test", NodeId(1)), &Options::default()).expect("opened");
        let founders = |storage: &mut RocksStorage, ids: &[u64], are_named| {
            let voters = ids.iter().copied().map(NodeId).collect();
            let begin = if are_named { Begin::Named(voters) } else { Begin::Configured(voters) };
            look(storage, GroupId(1), &begin).map(|found| found.founders)
        };
        let first = founders(&mut storage, &[1, 2, 3], false).expect("a new group");
        assert!(
            matches!(
                founders(&mut storage, &[1, 2, 3, 4], false),
                Err(StartError::Storage(StorageError::WrongFounders { .. }))
            ),
            "it has not begun"
        );
        let (_, write) = write_of(GroupId(1), 1);
        storage.write(&[(GroupId(1), write)]).expect("written");
        assert_eq!(founders(&mut storage, &[1, 2, 3, 4], false).expect("the same group"), first);
        assert!(matches!(
            founders(&mut storage, &[1, 2, 3, 4], true),
            Err(StartError::Storage(StorageError::WrongFounders { .. }))
        ));
    }

    /// A second sync could succeed without having written what the first one lost.
    #[test]
    fn after_a_failed_sync_nothing_is_written_or_reported_any_more() {
        let mut bench = bench();
        bench.writer.send(write(1)).expect("runs");
        bench.answer.send(false).expect("it runs");
        // The answer to a second attempt, which must not come.
        let _ = bench.answer.send(true);
        assert!(matches!(bench.inbox.blocking_recv(), Some(News::Fatal(Fatal::Storage(_)))));
        bench.thread.join().expect("it ends");
        assert!(bench.inbox.blocking_recv().is_none(), "that was its last word");
        assert!(bench.writer.send(write(2)).is_err());
        assert_eq!(bench.asked.iter().count(), 1, "asked once");
    }
}
