//! The state machine, which a user of the library provides, and which committed commands drive.

use std::any::Any;
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::BytesMut;
use raft_core::{Entries, LogIndex, SnapshotMeta};

/// The replicated state machine (paper, section 2).
///
/// It is called with one batch of committed entries after another, and with queries in between, by one thread at a
/// time: usually an applier thread, which several groups may share, or the thread of the node's loop for work that is
/// [prompt](Self::is_prompt).
///
/// # Contract
///
/// [`conformance`](crate::conformance) checks it, but for what only shows after a crash.
///
/// - **Deterministic**: the same entries in the same order give the same state and the same replies on every
///   node. No clock, no randomness, no iteration over a randomly ordered map.
/// - **Contiguous**: the first batch begins at `applied() + 1` and no entry is left out.
/// - **Atomic**: a machine that keeps its own durable state stores the mutations of a batch together with the index of
///   its last entry, so that after a crash [`applied`](Self::applied) tells exactly what is in it. It need not sync: what a crash
///   loses is replayed from the log, which is only ever compacted up to [`durable`](Self::durable).
///
/// # Snapshots
///
/// Without [`cut`](Self::cut) and [`restore`](Self::restore) a machine works, but its log is never compacted. With them, there are two kinds:
///
/// - A machine that **keeps its own durable state** says how far that goes ([`durable`](Self::durable)), and remembers durably what it was
///   [`restored`](Self::restored) from. The log is compacted up to there, without any file; files are made only for followers that are too far behind.
/// - A machine **without a disk** says `None`. Now and then its state is written to a file, and the log compacted up to that; when the node starts,
///   the machine is restored from the newest file first.
pub trait StateMachine: Send + 'static {
    /// Why the machine can go on no longer (its disk failed, say).
    ///
    /// Its group stops on this node then, since a machine that skipped an entry would diverge. A node that
    /// `Raft::builder` made has only this group, and stops with it.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Index of the last entry that the state contains; zero for an empty machine, which is then fed the whole log.
    fn applied(&self) -> LogIndex;

    /// Applies committed entries in order, and pushes one reply for each command.
    ///
    /// Commands are the entries of kind [`Command`](raft_core::EntryKind::Command). Entries of other kinds are counted
    /// as applied and get no reply. A command that makes no sense is no error of the machine: it gets a reply that says
    /// so, the same on every node.
    ///
    /// With a wrong number of replies, the callers get `OutcomeUnknown`, and the node logs an error.
    ///
    /// # Errors
    /// The machine can go on no longer; its group stops.
    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Self::Error>;

    /// Whether this work would take only microseconds for each entry or query now, and wait for nobody.
    ///
    /// Then the node may do it on the thread of its loop, which saves two switches of threads for each write or read.
    /// The loop stands still meanwhile, so a wrong "yes" delays heartbeats, and the writes and replies of other groups.
    /// "No", the default, is always right.
    fn is_prompt(&self, work: Work<'_>) -> bool {
        let _ = work;
        false
    }

    /// Applies entries like [`apply`](Self::apply) and returns `true`. The loop's thread calls this in place of `apply`,
    /// right after [`is_prompt`](Self::is_prompt) has accepted the entries.
    ///
    /// Override this if only an attempt tells, as with a lock that others may hold. Return `false`, with the state and
    /// `replies` unchanged, and an applier thread calls `apply` with the same entries. [`Once`](crate::sessions::Once)
    /// always calls `apply`.
    ///
    /// # Errors
    /// The machine can go on no longer; its group stops.
    fn apply_promptly(&mut self, entries: &Entries, replies: &mut Replies) -> Result<bool, Self::Error> {
        self.apply(entries, replies).map(|()| true)
    }

    /// Answers a query like [`query`](Self::query) and returns `true`, if that is [prompt](Self::is_prompt).
    ///
    /// Otherwise returns `false`, without an answer. Override this if the machine can only tell by trying.
    ///
    /// # Errors
    /// The machine can go on no longer; its group stops.
    fn query_promptly(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<bool, Self::Error> {
        let is_prompt = self.is_prompt(Work::Query(query));
        if is_prompt {
            self.query(query, answer)?;
        }
        Ok(is_prompt)
    }

    /// Announces the queries that [`query_promptly`](Self::query_promptly) is likely to get next, if there are several.
    ///
    /// A hint, on which neither the state nor an answer may depend. A machine can read what they will need from memory
    /// in one short loop: the processor then waits for all of it at once, and not for one query after the other. This
    /// runs on the thread of the node's loop, so it must not wait for a disk or a lock. The queries have not been checked.
    fn prefetch(&self, queries: &[&[u8]]) {
        let _ = queries;
    }

    /// Says that the node [lacks committed entries](raft_core::Raft::is_catching_up), or that it no longer does. Called
    /// before [`apply`](Self::apply) when that has changed; at first it lacks none.
    ///
    /// A hint, on which neither the state nor a reply may depend. A machine need not keep caches warm with what it
    /// applies meanwhile. Under load the hint may change with each batch.
    fn set_catching_up(&mut self, is_catching_up: bool) {
        let _ = is_catching_up;
    }

    /// Index of the last entry whose effects survive a crash of the computer. `None`, the default, if the machine keeps
    /// nothing on a disk itself.
    fn durable(&mut self) -> Option<LogIndex> {
        None
    }

    /// Asks the machine to make durable what it has applied by now, so that the log can be compacted. It should do so
    /// soon, but must not wait for it here. It is asked again until [`durable`](Self::durable) has come that far.
    ///
    /// # Errors
    /// The machine can go on no longer; its group stops.
    fn persist(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Approximate size of a snapshot of the state, in bytes, if that is cheap to tell.
    ///
    /// While a member is away, the node keeps the log for it as long as that costs the member less than a snapshot.
    /// Called after the state has been made durable. `None`, the default, if the machine does not know; then the size
    /// of the last snapshot counts.
    fn approximate_size(&self) -> Option<u64> {
        None
    }

    /// Whether a cut would be cheap right now. If not, the node asks again a few milliseconds later.
    ///
    /// # Errors
    /// The machine can go on no longer; its group stops.
    fn can_cut(&mut self) -> Result<bool, Self::Error> {
        Ok(true)
    }

    /// Returns a view of the present state, which later entries do not change, to be written as a snapshot.
    ///
    /// Must be cheap: nothing is applied meanwhile. `None`, the default, if the machine has no snapshots. A machine
    /// that has them must have [`restore`](Self::restore), too: without it, nodes cannot start again after their first
    /// snapshot.
    ///
    /// # Errors
    /// The machine can go on no longer; its group stops.
    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Self::Error> {
        Ok(None)
    }

    /// Replaces the whole state by the one that a [`Cut`] has written.
    ///
    /// Take the applied index from `meta`, and not from the data: after a disaster recovery or the restore of a backup,
    /// `meta` has a far higher index, so that no index is used twice.
    ///
    /// A machine with durable state does that atomically, together with [`applied`](Self::applied) (the index of
    /// `meta.last`) and [`restored`](Self::restored) (`meta`): a crash leaves the old or the new state, and once this
    /// returns, the new one. `data` has been verified to be what was written. If the group or the node is stopped
    /// meanwhile, reading from `data` fails, and the machine is dropped.
    ///
    /// # Errors
    /// The machine can go on no longer; its group stops.
    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<Self::Error>> {
        let _ = (meta, data);
        Err(RestoreError::Unsupported)
    }

    /// Returns a [`Stager`], which does most of the work of [`restore`](Self::restore) while the snapshot still
    /// arrives.
    ///
    /// [`restore_staged`](Self::restore_staged) then does the rest. Called once, when the group is opened. `None`, the
    /// default: `restore` does all the work, and no query is answered meanwhile.
    fn stager(&self) -> Option<Arc<dyn Stager>> {
        None
    }

    /// Like [`restore`](Self::restore), but takes what the machine's [`stager`](Self::stager) has made of the snapshot.
    /// Only called if there is a stager.
    ///
    /// # Errors
    /// As for `restore`; but after [`RestoreError::Unsupported`], the default, `restore` is called instead.
    fn restore_staged(&mut self, meta: &SnapshotMeta, staged: Staged) -> Result<(), RestoreError<Self::Error>> {
        let _ = (meta, staged);
        Err(RestoreError::Unsupported)
    }

    /// The snapshot from which the durable state was last restored, if it ever was.
    fn restored(&self) -> Option<SnapshotMeta> {
        None
    }

    /// Answers a query from the present state, by appending the answer to `answer`. A query that makes no sense gets an
    /// answer that says so.
    ///
    /// # Errors
    /// The machine can go on no longer; its group stops.
    fn query(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<(), Self::Error>;
}

/// The state of a [`StateMachine`] at one point in time.
pub trait Cut: Send + 'static {
    /// Writes all of it, so that [`StateMachine::restore`] understands it; on another thread, while the machine goes on.
    ///
    /// # Errors
    /// It cannot be written, or the state cannot be read. Nothing has happened: it is tried again later.
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()>;
}

/// Prepares snapshots from other nodes while they arrive, without touching the state of the machine.
///
/// ```text
/// arriving   stage(data)                    on a thread of its own, while the machine goes on
/// arrived    restore_staged(meta, staged)   or restore(meta, data), if the node was restarted in between, or `stage` failed
/// ```
pub trait Stager: Send + Sync + fmt::Debug {
    /// Reads what a [`Cut`] has written. Reading from `data` blocks until more of the snapshot has arrived.
    ///
    /// Several snapshots may be staged at a time, each on its own thread. Neither the stager nor what this returns may
    /// hold anything that prevents the machine from being opened anew.
    ///
    /// The result may be dropped instead of being used, even if all data were read: the end of the file is checked
    /// afterwards. Everything that was staged must go with it.
    ///
    /// # Errors
    /// Reading from `data` fails when the transfer will not go on, what has arrived is damaged, or the group is being
    /// stopped: then this must return soon. Any other error is logged, and `restore` does the work. In either case
    /// nothing of what was staged may stay.
    fn stage(&self, data: &mut dyn Read) -> io::Result<Staged>;
}

/// What a [`Stager`] has made of a snapshot.
pub type Staged = Box<dyn Any + Send>;

/// Why a state machine was not restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError<E: std::error::Error + 'static> {
    /// The machine has no snapshots.
    #[error("this state machine cannot be restored from a snapshot")]
    Unsupported,
    /// The snapshot cannot be read, or does not belong to this kind of machine.
    #[error("the snapshot cannot be used: {0}")]
    Data(#[from] io::Error),
    /// The machine failed.
    #[error(transparent)]
    Machine(E),
}

/// Work for a [`StateMachine`], to be judged by [`StateMachine::is_prompt`].
#[derive(Clone, Copy, Debug)]
pub enum Work<'a> {
    /// Entries to apply: a small batch.
    Apply(&'a Entries),
    /// A query to answer.
    Query(&'a [u8]),
}

/// Collects the replies of one batch in one buffer. On a node where nobody waits, they are dropped at once.
#[derive(Debug, Default)]
pub struct Replies {
    wanted: bool,
    buf: BytesMut,
    ends: Vec<usize>,
    pushed: usize,
}

impl Replies {
    /// An empty collection; unless `wanted`, only the number of replies is kept.
    pub fn new(wanted: bool) -> Self {
        Replies { wanted, ..Replies::default() }
    }

    /// Whether anybody waits for the replies: if not, they need not be computed, but must still be pushed (empty).
    pub fn wanted(&self) -> bool {
        self.wanted
    }

    /// The reply to the next command.
    pub fn push(&mut self, reply: &[u8]) {
        self.push_with(|buf| buf.extend_from_slice(reply));
    }

    /// The reply to the next command, written by `write`, which is only called when somebody waits. It must only append.
    pub fn push_with(&mut self, write: impl FnOnce(&mut BytesMut)) {
        self.pushed += 1;
        if self.wanted {
            write(&mut self.buf);
            self.ends.push(self.buf.len());
        }
    }

    /// Number of replies pushed.
    pub fn len(&self) -> usize {
        self.pushed
    }

    /// Whether none was pushed.
    pub fn is_empty(&self) -> bool {
        self.pushed == 0
    }

    /// The reply to the command number `n` of the batch, counted from zero.
    pub fn get(&self, n: usize) -> Option<&[u8]> {
        let end = *self.ends.get(n)?;
        let start = n.checked_sub(1).map_or(0, |before| self.ends[before]);
        self.buf.get(start..end)
    }

    #[doc(hidden)]
    pub fn reset(&mut self, wanted: bool) {
        self.buf.clear();
        self.ends.clear();
        self.pushed = 0;
        self.wanted = wanted;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_kept_apart() {
        let mut replies = Replies::new(true);
        replies.push(b"one");
        replies.push(b"");
        replies.push(b"three");
        assert_eq!((replies.get(0), replies.get(1)), (Some(&b"one"[..]), Some(&b""[..])));
        assert_eq!((replies.get(2), replies.get(3)), (Some(&b"three"[..]), None));
        replies.reset(false);
        replies.push_with(|_| unreachable!("nobody waits"));
        assert_eq!((replies.len(), replies.get(0)), (1, None));
    }
}
