//! What goes into the core and what comes out: the whole boundary, as plain data.

use std::time::Duration;

#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use crate::types::{Entries, Envelope, HardState, LogId, LogIndex, Membership, NodeId, Term, WriteSeq};

/// Something that happened outside. See [`Raft::step`](crate::Raft::step).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The time that [`Raft::deadline`](crate::Raft::deadline) named has come. Waking too often does no harm.
    Wake,
    /// A message arrived. The transport has verified that it comes from `from` and is meant for this group.
    Message(Envelope),
    /// Every [`Write`] up to this one is durable, in the order in which they were handed out.
    ///
    /// A driver that writes a large write in parts repeats its last report after each part, so that the disk does not
    /// seem to hang.
    Persisted(WriteSeq),
    /// The state machine has applied everything up to this index.
    Applied(LogIndex),
    /// Answer to a [`Fetch`]: entries that begin at its `first` and do not pass its `last`. Fewer are fine, as long as there is
    /// one; none, when the log was truncated or purged meanwhile.
    Fetched {
        /// Echo of [`Fetch::id`].
        id: FetchId,
        /// What was read.
        entries: Entries,
    },
    /// The connection to a peer was lost or made anew: messages on their way may be gone.
    ///
    /// This is a hint that saves a timeout: without it the core finds out by itself, unless the group
    /// [sleeps](crate::Config::quiesce_after). So with quiescence it is a duty. When a peer has died, or messages have
    /// begun to get lost for good in either direction, each of the two that is up must get this input within a bounded
    /// time, at least once and after the fact. Telling too often does no harm.
    LinkReset(NodeId),
    /// A [`SendSnapshot`] has come to an end.
    SnapshotSent {
        /// Echo of [`SendSnapshot::to`].
        to: NodeId,
        /// Echo of [`SendSnapshot::epoch`].
        epoch: u64,
        /// The last entry in the snapshot, once the follower has all of it and has checked it; `None` when the transfer
        /// failed: after a while, a snapshot is asked for again.
        last: Option<LogId>,
    },
    /// A leader's snapshot has arrived completely, and the driver keeps it.
    ///
    /// If it is of use, [`Output::restore`] asks for it: with the next output, or, while another snapshot is being
    /// taken over, with a later one. The driver may delete it once a snapshot that came later is handed out, or when
    /// none is being taken over and the next output has not asked for it.
    SnapshotReceived(SnapshotReceived),
    /// What [`Output::restore`] asked for is done, and durable: after a crash the state machine has this state or a newer one.
    Restored(SnapshotId),
}

/// Identifies a received snapshot. The driver, which keeps the snapshot, chooses the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct SnapshotId(pub u64);

/// Metadata of a snapshot, which replaces the log up to its last entry (paper, section 7). The start of a log is
/// described by the same data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct SnapshotMeta {
    /// The last entry that the snapshot covers (the paper's `lastIncludedTerm` and `lastIncludedIndex`).
    pub last: LogId,
    /// Who belonged to the cluster as of that entry.
    pub membership: Membership,
}

impl SnapshotMeta {
    /// Whether a leader of `term` can have such a snapshot: it covers at least one entry, its last entry is of no later
    /// term, and neither term nor index is out of range. A transport checks this before it takes the snapshot's bytes.
    pub fn can_be_sent_in(&self, term: Term) -> bool {
        term <= Term::MAX && self.last.term <= term && (LogIndex(1)..=LogIndex::MAX).contains(&self.last.index)
    }
}

/// A snapshot that a leader has sent. See [`Input::SnapshotReceived`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotReceived {
    /// Who sent it, as the transport has verified.
    pub from: NodeId,
    /// The sender's term when it began to send.
    pub term: Term,
    /// Echo of [`SendSnapshot::epoch`].
    pub epoch: u64,
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// To be echoed in [`Restore::id`].
    pub id: SnapshotId,
}

/// A request to send a snapshot to a follower that needs entries which are no longer in the log. Report
/// [`Input::SnapshotSent`].
///
/// The transfer may take its time, next to everything else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SendSnapshot {
    /// The follower.
    pub to: NodeId,
    /// The leader's term. The receiver must be told: see [`SnapshotReceived::term`].
    pub term: Term,
    /// The follower's epoch, as in [`AppendEntries::epoch`](crate::AppendEntries::epoch). The receiver must be told:
    /// see [`SnapshotReceived::epoch`].
    pub epoch: u64,
    /// A snapshot whose last entry is below this one would not help.
    pub at_least: LogIndex,
}

/// A request to replace the state of the state machine by a received snapshot.
///
/// It comes in order with [`Output::apply`]: after all entries that were handed out before. No more are handed out
/// until [`Input::Restored`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Restore {
    /// Echo of [`SnapshotReceived::id`].
    pub id: SnapshotId,
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
}

/// What is to be done after one or more steps. Every field has exactly one destination, and all of them may be served in
/// any order and at the same time: what had to wait for something else is not in here yet.
#[must_use = "the protocol stands still unless its output is carried out"]
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Output {
    /// For the transport: send now, best effort, in order for each receiver.
    pub messages: Vec<Envelope>,
    /// For the writer: make durable after all earlier writes, then report [`Input::Persisted`].
    pub write: Option<Write>,
    /// For the state machine: committed and locally durable entries, following on what was handed out before.
    /// Report [`Input::Applied`].
    pub apply: Entries,
    /// For the reader: entries that are no longer in memory. Report [`Input::Fetched`].
    pub fetches: Vec<Fetch>,
    /// For the transport: followers that need a snapshot.
    pub snapshots: Vec<SendSnapshot>,
    /// For the state machine, after `apply`: take over a snapshot that was received.
    pub restore: Option<Restore>,
    /// For the clients that asked to read.
    pub reads: Vec<ReadOutcome>,
    /// For logs and metrics, and for whoever keeps the pending proposals.
    pub events: Vec<Event>,
}

impl Output {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.write.is_none()
            && self.apply.is_empty()
            && self.fetches.is_empty()
            && self.snapshots.is_empty()
            && self.restore.is_none()
            && self.reads.is_empty()
            && self.events.is_empty()
    }
}

/// Replaces a queue that was carried out by the new one, and keeps its memory for what comes next.
fn exchange<T>(new: &mut Vec<T>, old: &mut Vec<T>) {
    old.clear();
    std::mem::swap(new, old);
}

/// What has been collected for the next [`Output`]. The other fields of that are made when it is taken.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pending {
    pub(crate) messages: Vec<Envelope>,
    pub(crate) apply: Entries,
    pub(crate) fetches: Vec<Fetch>,
    pub(crate) snapshots: Vec<SendSnapshot>,
    pub(crate) reads: Vec<ReadOutcome>,
    pub(crate) events: Vec<Event>,
}

impl Pending {
    /// Moves everything into `output`, over what is left in it, and keeps that memory for what comes next.
    #[inline]
    pub(crate) fn hand_over(&mut self, output: &mut Output) {
        // Names every field, so that a new one has to be thought of here. `apply` was moved before.
        let Pending { messages, apply: _, fetches, snapshots, reads, events } = self;
        if messages.len() | output.messages.len() != 0 {
            exchange(messages, &mut output.messages);
        }
        // Nearly always all of these are empty, and checking that costs less than moving them.
        let new = fetches.len() | snapshots.len() | reads.len() | events.len();
        let old = output.fetches.len() | output.snapshots.len() | output.reads.len() | output.events.len();
        if new | old != 0 {
            self.hand_over_the_rest(output);
        }
    }

    #[cold]
    fn hand_over_the_rest(&mut self, output: &mut Output) {
        exchange(&mut self.fetches, &mut output.fetches);
        exchange(&mut self.snapshots, &mut output.snapshots);
        exchange(&mut self.reads, &mut output.reads);
        exchange(&mut self.events, &mut output.events);
    }

    #[cfg(feature = "sim")]
    pub(crate) fn is_empty(&self) -> bool {
        let Pending { messages, apply, fetches, snapshots, reads, events } = self;
        let asked = fetches.is_empty() && snapshots.is_empty() && reads.is_empty();
        messages.is_empty() && apply.is_empty() && asked && events.is_empty()
    }
}

/// Changes to the stable storage, to be made in this order: log start, truncate, append, hard state; atomically, or at
/// least so that after a crash an entry is never visible without the truncation and hard state of the same write.
///
/// Invariant: `entries` follow on what is left on the disk after the other changes. So they begin at `truncate_from` if
/// that is set, and otherwise right after the last entry written before, or after `log_start` if no entry is left.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct Write {
    /// Number of this write.
    pub seq: WriteSeq,
    /// The new term and vote, when they changed.
    pub hard_state: Option<HardState>,
    /// From now on the log begins after this entry. If the log holds it, the entries up to it are forgotten. If the log
    /// holds another entry in its place, or none, all entries are. Entries that are forgotten only to save space may be
    /// deleted later.
    pub log_start: Option<SnapshotMeta>,
    /// Forget every entry at this index and above.
    pub truncate_from: Option<LogIndex>,
    /// Append these.
    pub entries: Entries,
}

/// Identifies a [`Fetch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FetchId(pub u64);

/// A request to read entries from the stable log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fetch {
    /// To be echoed in [`Input::Fetched`].
    pub id: FetchId,
    /// First entry wanted.
    pub first: LogIndex,
    /// Last entry wanted.
    pub last: LogIndex,
    /// Stop when this many bytes are read (but deliver at least one entry).
    pub max_bytes: usize,
}

/// Identifies a batch of reads that was given to [`Raft::read_index`](crate::Raft::read_index).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// How a request to read ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// Once the state machine has applied `index`, a local read is linearizable (thesis, section 6.4).
    Ready {
        /// Id of the reads.
        id: ReadId,
        /// What must be applied first.
        index: LogIndex,
    },
    /// Leadership was lost before it was confirmed, or the leader did not answer: ask again, here or elsewhere.
    Lost {
        /// Id of the reads.
        id: ReadId,
    },
}

/// Positions that a batch of proposals took: `first ..= last`, in `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// The leader's term.
    pub term: Term,
    /// Index of the first command.
    pub first: LogIndex,
    /// Index of the last command.
    pub last: LogIndex,
}

/// Why a proposal was refused. It is definitely not in the log: trying again, here or elsewhere, is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This server is not the leader. Go to `hint`, or try the others.
    #[error("not the leader")]
    NotLeader {
        /// The leader of the current term, if it is known.
        hint: Option<NodeId>,
    },
    /// Too many bytes are uncommitted or unapplied. Try again after a while.
    #[error("too much in progress; retry in {} ms", retry_after.as_millis())]
    Busy {
        /// How long to wait: always 10 ms.
        ///
        /// It is no promise. Double the wait after each further refusal. If many clients wait, each should wait a
        /// little longer, by a different time.
        retry_after: Duration,
    },
    /// Leadership is being handed over. Try again after a moment, first at `to`.
    #[error("transferring leadership to node {to}; retry in {} ms", retry_after.as_millis())]
    Transferring {
        /// Who leads next, if all goes well.
        to: NodeId,
        /// How long to wait, as for [`Busy`](Self::Busy).
        retry_after: Duration,
    },
    /// A command is larger than [`Config::max_entry_bytes`](crate::Config::max_entry_bytes). It will never be accepted.
    #[error("command of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// Its size, in bytes.
        size: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// There was no command in the batch, or more than 4 GiB of them, or they would end beyond [`LogIndex::MAX`].
    #[error("a batch must hold between one command and 4 GiB, and end within the range of indices")]
    BadBatch,
}

/// Why a read was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This server is not the leader, and knows of none that it could ask. Try the others.
    #[error("not the leader")]
    NotLeader {
        /// The leader of the current term, if it is known.
        hint: Option<NodeId>,
    },
}

/// Why leadership is not handed over. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This server is not the leader. Go to `hint`, or try the others.
    #[error("not the leader")]
    NotLeader {
        /// The leader of the current term, if it is known.
        hint: Option<NodeId>,
    },
    /// The server that was named leads already.
    #[error("node {to} leads already")]
    Leads {
        /// The server that was named.
        to: NodeId,
    },
    /// Only a voter can lead.
    #[error("node {to} is not a voter")]
    NotVoter {
        /// The server that was named.
        to: NodeId,
    },
    /// The server that was named has not been heard for an election timeout, or since its link was reset.
    #[error("node {to} has not answered recently")]
    Unreachable {
        /// The server that was named.
        to: NodeId,
    },
    /// The server that was named needs entries that are gone from the log, and gets a snapshot first. That can take long, and no command could be proposed
    /// meanwhile. Ask again when it has caught up, or name another.
    #[error("node {to} needs a snapshot first")]
    NeedsSnapshot {
        /// The server that was named.
        to: NodeId,
    },
    /// No other voter can take over: none has been heard lately (see [`Unreachable`](Self::Unreachable)), or those that
    /// have been heard need a snapshot first.
    #[error("no other voter has answered recently, or each needs a snapshot first")]
    NoCandidate,
    /// Leadership is being handed over to another server. That ends within an election timeout, or a heartbeat interval
    /// later.
    #[error("leadership is already being transferred to node {to}")]
    InProgress {
        /// The server that is to lead next.
        to: NodeId,
    },
}

/// Something worth telling. Events need no reaction, with two exceptions: a driver that holds pending proposals must
/// give up on those that [`Event::SteppedDown`] leaves undecided, and [`Event::CommittedConflict`] ends the server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// This server was elected.
    BecameLeader {
        /// In this term.
        term: Term,
    },
    /// This server leads no more. Proposals of its term above the commit index have an unknown outcome.
    SteppedDown {
        /// The term it led.
        term: Term,
        /// Why.
        reason: StepDownReason,
    },
    /// A leader became known, or is no longer known.
    LeaderChanged {
        /// The current term.
        term: Term,
        /// Its leader, if known.
        leader: Option<NodeId>,
    },
    /// This server began an election, or a pre-vote.
    Campaigning {
        /// The term it asks for.
        term: Term,
        /// Whether this is only a pre-vote.
        pre_vote: bool,
    },
    /// This server leads, and hands over: it takes no proposals until that has come to an end.
    TransferBegun {
        /// The term it leads.
        term: Term,
        /// The server that is to lead next.
        to: NodeId,
    },
    /// A transfer of leadership has failed, and this server goes on leading. It took longer than an election timeout,
    /// or the next leader was lost, or needs a snapshot, or is no longer a voter.
    TransferFailed {
        /// The term it leads.
        term: Term,
        /// The server that was to lead next.
        to: NodeId,
    },
    /// Uncommitted entries were truncated, because the leader has others in their place.
    Truncated {
        /// First index that was dropped.
        from: LogIndex,
    },
    /// Another membership counts from now on: its entry was appended, and need not be committed yet; or the one before counts again, because an entry
    /// was truncated; or a snapshot brought it (paper, section 6).
    MembershipChanged {
        /// Index of the entry that brought it, or of the start of the log.
        index: LogIndex,
        /// See [`Raft::membership_settled`](crate::Raft::membership_settled).
        settled: LogIndex,
        /// Who belongs to the cluster.
        membership: Membership,
    },
    /// A membership without this server is committed: it has been removed, and may be stopped. It does not campaign any more.
    ///
    /// Nor does it after a restart, if the state machine has `index` durably by then ([`Recovered::applied`]). What is
    /// committed is remembered nowhere else, so the driver should make the state machine durable when this event comes.
    /// Otherwise the server asks for votes again, which does no harm, until a leader that still knows of it tells it
    /// once more.
    ///
    /// A server that was removed and added again may report this, too, while it catches up: it learns of the removal
    /// first.
    Removed {
        /// Index of the entry.
        index: LogIndex,
    },
    /// The state machine has taken over a leader's snapshot, and the log follows.
    Restored {
        /// The last entry in it.
        last: LogId,
        /// The log held that entry by then, and keeps what comes after it; otherwise it begins anew.
        kept: bool,
    },
    /// The group has gone to [sleep](crate::Config::quiesce_after), as far as this server knows: it has no deadline any more.
    Quiesced {
        /// The current term.
        term: Term,
    },
    /// This server is awake again.
    Woken {
        /// The current term.
        term: Term,
        /// Why.
        reason: WakeReason,
    },
    /// This server has lost committed entries that it had acknowledged: its disk has gone back to an older state. The
    /// leader sends them again. See [`Raft::lost_entries`](crate::Raft::lost_entries).
    EntriesLost {
        /// The leader that remembers the acknowledgement.
        leader: NodeId,
        /// The last of these entries.
        index: LogIndex,
    },
    /// The entries of [`Event::EntriesLost`] are on this server's disk again.
    EntriesRegained {
        /// The last of them.
        index: LogIndex,
    },
    /// This server leads, and a follower lacks entries that it had acknowledged. Its match index is zero again, and it
    /// catches up from the log or a snapshot.
    FollowerLostEntries {
        /// The follower.
        follower: NodeId,
        /// Its match index until now.
        match_index: LogIndex,
    },
    /// A leader's entries or snapshot contradict what this server has committed or applied: a majority has lost
    /// entries, or the two servers have different histories.
    ///
    /// From now on this server sends nothing, applies nothing and ignores all messages. Stop it, and keep it from
    /// starting on this disk again: the core does not remember the conflict across a restart.
    CommittedConflict {
        /// The leader.
        from: NodeId,
        /// An index that is committed here, at which the leader's log differs. Earlier entries may differ, too.
        index: LogIndex,
    },
    /// An input contradicts the protocol and was ignored.
    Rejected {
        /// Who sent it.
        from: NodeId,
        /// What is wrong with it.
        reason: Anomaly,
    },
}

/// Why a leader stepped down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepDownReason {
    /// Someone has a newer term.
    NewerTerm,
    /// No majority has answered for an election timeout (`CheckQuorum`; thesis, section 6.2).
    QuorumLost,
    /// Its own disk has not finished a write for too long: at least
    /// [`Config::write_stall_limit`](crate::Config::write_stall_limit).
    WriteStalled,
    /// It is not among the voters any more, and the membership that says so is committed (thesis, section 4.2.2).
    Removed,
}

/// Why a server that slept does not any more. See [`Event::Woken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeReason {
    /// A request was made at this server: a proposal, a read, a change of the membership or of the priority, a transfer
    /// of leadership, or [`Raft::wake_others`](crate::Raft::wake_others).
    Request,
    /// Another server has sent a message that is not a reply, or one with a newer term.
    Message,
    /// The link to a peer was [reset](Input::LinkReset): it may be down.
    LinkReset,
}

/// What can be wrong with an input. None of these happens between honest, undamaged servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Anomaly {
    /// The sender is this server itself, or has no valid id.
    Stranger,
    /// The message is for another server.
    Misaddressed,
    /// A term or an index beyond [`Term::MAX`] or [`LogIndex::MAX`].
    OutOfRange,
    /// Two servers claim to lead the same term.
    TwoLeaders,
    /// Entries do not follow on `prev_log`, have a term above their sender's, or hold a membership that cannot be
    /// decoded or has no voters; or a snapshot has no voters.
    MalformedEntries,
    /// Entries or a snapshot contradict a committed entry, or entries contradict what the same leader has sent before.
    CommittedConflict,
    /// A follower acknowledges entries that the leader does not have, or its rejection describes an impossible log.
    AckBeyondLog,
    /// A heartbeat's commit index is beyond the end of the log. If it is in range, [`Event::EntriesLost`] comes, too.
    CommitBeyondLog,
    /// The driver reported something that was never handed out.
    Driver,
}

/// What the stable storage and the state machine know when a server starts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct Recovered {
    /// Term and vote.
    pub hard_state: HardState,
    /// The entry before the first one in the log: [`LogId::ZERO`], or the last entry of the newest snapshot.
    pub log_start: LogId,
    /// The first entry of each term in the log, oldest first.
    pub runs: Vec<LogId>,
    /// Index of the last entry; `log_start.index` when the log is empty.
    pub last_index: LogIndex,
    /// What the state machine has applied; at least `log_start.index`.
    pub applied: LogIndex,
    /// Who belonged to the cluster as of `log_start`.
    pub membership: Membership,
    /// The membership changes that are in the log, oldest first: each entry of kind
    /// [`Membership`](crate::EntryKind::Membership).
    pub changes: Vec<(LogIndex, Membership)>,
    /// The last snapshot that the state machine has taken over from a leader, if any. The log may not know of it yet,
    /// if a crash came in between.
    pub restored: Option<SnapshotMeta>,
}

impl Recovered {
    /// A server that has never run before.
    ///
    /// The founders of a cluster all begin with the same `membership`: themselves. A server that joins later begins
    /// with an empty one ([`Membership::default`]), and belongs to no cluster until a leader's log says so. If it began
    /// with the founders, it could elect a leader with some of them that know as little as it does, and a second
    /// history would begin.
    pub fn fresh(membership: Membership) -> Self {
        Recovered {
            hard_state: HardState::default(),
            log_start: LogId::ZERO,
            runs: Vec::new(),
            last_index: LogIndex::ZERO,
            applied: LogIndex::ZERO,
            membership,
            changes: Vec::new(),
            restored: None,
        }
    }
}
