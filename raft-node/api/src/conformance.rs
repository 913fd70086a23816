//! A conformance test suite for every [`StateMachine`].
//!
//! ```
//! use std::convert::Infallible;
//!
//! use bytes::BytesMut;
//! use raft_core::{Entries, EntryKind, LogIndex};
//! use raft_node_api::{Replies, StateMachine, conformance};
//!
//! /// Counts commands.
//! #[derive(Default)]
//! struct Count {
//!     applied: LogIndex,
//!     count: u64,
//! }
//!
//! impl StateMachine for Count {
//!     type Error = Infallible;
//!
//!     fn applied(&self) -> LogIndex {
//!         self.applied
//!     }
//!
//!     fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Infallible> {
//!         for entry in entries.iter() {
//!             if entry.kind == EntryKind::Command {
//!                 self.count += 1;
//!                 replies.push(&self.count.to_be_bytes());
//!             }
//!             self.applied = entry.index;
//!         }
//!         Ok(())
//!     }
//!
//!     fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> Result<(), Infallible> {
//!         answer.extend_from_slice(&self.count.to_be_bytes());
//!         Ok(())
//!     }
//! }
//!
//! conformance::run(Count::default, &["one", "two", "three"], &["how many?"]);
//! ```
//!
//! It does not cover crashes, partitions and concurrent clients: the simulator `raft_core::sim` does.

mod reopening;

use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term};

use crate::state_machine::{Replies, RestoreError, StateMachine};
pub use reopening::run_durable;

const TERM: Term = Term(1);
/// Longest wait for a machine to make its state durable, or to be ready for a cut.
const PATIENCE: Duration = Duration::from_secs(30);

/// Checks that a state machine keeps its contract, with these commands and queries.
///
/// All machines that have applied `commands` must give the same replies, and the same answers to `queries`: however the
/// log is split into batches, and also when they start from a snapshot. Nor may it matter whether a query is answered
/// [promptly](StateMachine::query_promptly) or [announced](StateMachine::prefetch), or whether the machine is
/// [catching up](StateMachine::set_catching_up).
///
/// `create` returns a new, empty machine. For one with a disk, use [`run_durable`], which also opens it again. Use commands
/// and queries of all kinds, also invalid ones.
///
/// # Panics
/// A check failed; the message says which.
pub fn run<M: StateMachine>(create: impl FnMut() -> M, commands: &[impl AsRef<[u8]>], queries: &[impl AsRef<[u8]>]) {
    let mut suite = Suite::new(create, commands, queries);
    suite.batches_make_no_difference();
    suite.hints_make_no_difference();
    suite.what_is_applied_becomes_durable();
    suite.a_snapshot_holds_one_moment();
}

struct Suite<F> {
    create: F,
    /// Kind and payload of each entry, from index 1 on.
    log: Vec<(EntryKind, Vec<u8>)>,
    queries: Vec<Vec<u8>>,
}

/// Unwraps a result of the machine. Panics if it failed, with `what` it was to do.
fn done<T>(result: Result<T, impl std::fmt::Display>, what: &str) -> T {
    result.unwrap_or_else(|error| panic!("the state machine failed to {what}: {error}"))
}

/// Calls `ask` until it returns something. Panics with `what` after [`PATIENCE`].
fn wait<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(begun.elapsed() < PATIENCE, "{what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn make_durable(machine: &mut impl StateMachine) {
    done(machine.persist(), "make its state durable");
    let goal = machine.applied();
    wait("`durable` does not reach what was applied before `persist`", || {
        let durable = machine.durable().expect("`durable` must not be `None` later on");
        assert!(durable <= goal, "more is durable than was applied");
        // A flush that was already under way may have held only part of it.
        (durable == goal).then_some(()).or_else(|| {
            done(machine.persist(), "make its state durable");
            None
        })
    });
}

impl<M: StateMachine, F: FnMut() -> M> Suite<F> {
    fn new(create: F, commands: &[impl AsRef<[u8]>], queries: &[impl AsRef<[u8]>]) -> Self {
        // A leader's first entry is a no-op, and more entries that are no commands may come at any time.
        let mut log = vec![(EntryKind::NoOp, Vec::new())];
        for command in commands {
            log.push((EntryKind::Command, command.as_ref().to_vec()));
            if log.len() % 3 == 0 {
                log.push((EntryKind::NoOp, Vec::new()));
            }
        }
        // There and back: a machine that caches only its last answer is asked for that one next.
        let queries = queries.iter().chain(queries.iter().rev()).map(|query| query.as_ref().to_vec()).collect();
        Suite { create, log, queries }
    }

    fn create(&mut self) -> M {
        let machine = (self.create)();
        assert_eq!(machine.applied(), LogIndex::ZERO, "a new machine has applied something");
        machine
    }

    /// Applies the entries after the machine's last one, up to index `end`, as one batch. Returns the replies if they
    /// are `wanted`.
    fn feed(&self, machine: &mut M, end: usize, wanted: bool) -> Vec<Vec<u8>> {
        let begin = machine.applied().0 as usize;
        let mut entries = Entries::default();
        for (at, (kind, payload)) in self.log.iter().enumerate().take(end).skip(begin) {
            let segment = Segment::pack(LogIndex(at as u64 + 1), TERM, *kind, &[payload]);
            let pushed = entries.push(segment.expect("one entry of less than 4 GiB"));
            assert!(pushed.is_ok(), "they follow on one another");
        }
        let mut replies = Replies::new(wanted);
        done(machine.apply(&entries, &mut replies), "apply entries");
        let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command).count();
        assert_eq!(replies.len(), commands, "there must be one reply for each command, and none for other entries");
        assert_eq!(machine.applied(), LogIndex(end as u64), "`applied` must be the last entry that was applied");
        (0..commands).filter_map(|command| Some(replies.get(command)?.to_vec())).collect()
    }

    fn ask(&self, machine: &mut M) -> Vec<BytesMut> {
        let ask = |query: &Vec<u8>| {
            let mut answer = BytesMut::new();
            done(machine.query(query, &mut answer), "answer a query");
            answer
        };
        self.queries.iter().map(ask).collect()
    }

    /// Asks as the node's loop does: what is not answered promptly is asked in the ordinary way.
    fn ask_promptly(&self, machine: &mut M) -> Vec<BytesMut> {
        let ask = |query: &Vec<u8>| {
            let mut answer = BytesMut::new();
            if !done(machine.query_promptly(query, &mut answer), "answer a query promptly") {
                answer.clear();
                done(machine.query(query, &mut answer), "answer a query");
            }
            answer
        };
        self.queries.iter().map(ask).collect()
    }

    fn batches_make_no_difference(&mut self) {
        let [mut whole, mut single, mut silent] = [self.create(), self.create(), self.create()];
        let expected = self.feed(&mut whole, self.log.len(), true);
        let one_by_one: Vec<_> = (1..=self.log.len()).flat_map(|end| self.feed(&mut single, end, true)).collect();
        assert_eq!(one_by_one, expected, "other replies where each entry is a batch: is the machine deterministic?");
        self.feed(&mut silent, self.log.len(), false);
        let answers = self.ask(&mut whole);
        assert_eq!(self.ask(&mut single), answers, "other answers where each entry was a batch");
        assert_eq!(self.ask(&mut silent), answers, "other answers where nobody waited for replies");
    }

    /// Asks after each entry, so that a cache that is not kept up to date shows.
    fn hints_make_no_difference(&mut self) {
        let [mut plain, mut prompt, mut announced, mut even, mut odd] = std::array::from_fn(|_| self.create());
        for end in 1..=self.log.len() {
            let expected = (self.feed(&mut plain, end, true), self.ask(&mut plain));
            let step = |machine: &mut M| (self.feed(machine, end, true), self.ask_promptly(machine));
            assert_eq!(step(&mut prompt), expected, "after entry {end}: `query_promptly` differs from `query`");

            self.announce(&announced);
            assert_eq!(step(&mut announced), expected, "`prefetch` before entry {end} makes a difference");
            self.announce(&announced);
            assert_eq!(
                self.ask_promptly(&mut announced),
                expected.1,
                "`prefetch` after entry {end} makes a difference"
            );

            // Each entry is applied by one of the two while it catches up.
            for (machine, turn) in [(&mut odd, end), (&mut even, end - 1)] {
                if turn > 0 {
                    machine.set_catching_up(turn % 2 == 1);
                }
                assert_eq!(step(machine), expected, "after entry {end}: `set_catching_up` makes a difference");
            }
        }
    }

    /// Announces more queries than will come, and in another order.
    fn announce(&self, machine: &M) {
        let queries: Vec<_> = self.queries.iter().skip(1).chain(&self.queries).map(Vec::as_slice).collect();
        if !queries.is_empty() {
            machine.prefetch(&queries);
        }
    }

    /// A machine that has applied so many entries, and whose caches hold the answers after them.
    fn used(&mut self, entries: usize) -> M {
        let mut machine = self.create();
        (1..=entries).for_each(|end| _ = self.feed(&mut machine, end, false));
        self.ask(&mut machine);
        self.ask_promptly(&mut machine);
        machine
    }

    fn what_is_applied_becomes_durable(&mut self) {
        let mut machine = self.create();
        if machine.durable().is_none() {
            return;
        }
        self.feed(&mut machine, self.log.len(), false);
        make_durable(&mut machine);
    }

    fn a_snapshot_holds_one_moment(&mut self) {
        let (half, end) = (self.log.len() / 2, self.log.len());
        let mut machine = self.create();
        self.feed(&mut machine, half, false);
        wait("`can_cut` is never true", || done(machine.can_cut(), "be asked for a cut").then_some(()));
        let Some(cut) = done(machine.cut(), "be cut") else { return };
        let then = self.ask(&mut machine);
        let later = (self.feed(&mut machine, end, true), self.ask(&mut machine));
        let mut bytes = Vec::new();
        // As in a node: on another thread, and after more was applied.
        let written = std::thread::scope(|scope| scope.spawn(|| cut.write_to(&mut bytes)).join());
        done(written.unwrap_or_else(|panic| std::panic::resume_unwind(panic)), "write its snapshot");

        let membership = Membership::of_voters([NodeId(1)]);
        let meta = SnapshotMeta { last: LogId::new(TERM, LogIndex(half as u64)), membership };
        // Both stop short of the snapshot: a node is never restored to an earlier state than it has.
        for (entries, what) in [(0, "a new machine"), (half.saturating_sub(1), "one that had a state")] {
            let mut machine = self.used(entries);
            done(machine.restore(&meta, &mut &bytes[..]), "be restored, as every machine must that can be cut");
            self.compare(&mut machine, &meta, &then, &later, what);

            let mut machine = self.used(entries);
            let Some(stager) = machine.stager() else { continue };
            let staged = done(stager.stage(&mut &bytes[..]), "stage its snapshot");
            match machine.restore_staged(&meta, staged) {
                Err(RestoreError::Unsupported) => {}
                restored => {
                    done(restored, "take over what was staged");
                    self.compare(&mut machine, &meta, &then, &later, &format!("{what}, staged"));
                }
            }
        }
    }

    /// Checks that a restored machine answers as the original did at the cut (`then`), and as it did at the end of the
    /// log (`later`).
    fn compare(
        &self,
        machine: &mut M,
        meta: &SnapshotMeta,
        then: &[BytesMut],
        later: &(Vec<Vec<u8>>, Vec<BytesMut>),
        what: &str,
    ) {
        assert_eq!(machine.applied(), meta.last.index, "{what}: `applied` after it was restored");
        if machine.durable().is_some() {
            assert_eq!(machine.restored().as_ref(), Some(meta), "{what}: `restored` after it was restored");
        }
        assert_eq!(self.ask_promptly(machine), then, "{what}: other prompt answers than before the snapshot");
        assert_eq!(self.ask(machine), then, "{what}: other answers than before the snapshot");
        let on = (self.feed(machine, self.log.len(), true), self.ask(machine));
        assert_eq!(&on, later, "{what}: it goes on in another way");
    }
}

#[cfg(test)]
mod tests;
