//! What can happen to a server.

use std::fmt;

use super::settings::{Settings, WRITE_STALL};
use crate::types::{Envelope, Instant, LogId, NodeId, Segment, SnapshotMeta, Term};

/// Number of a message, in the order in which messages were first sent.
pub(super) type MessageId = u32;

/// Time stands still, at this moment, between the events: see [`Raft::forget_time`](crate::Raft::forget_time).
pub(super) const NOW: Instant = Instant::from_millis(3_600_000);

/// What is on its way to a server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Delivery {
    /// A message of the protocol.
    Message(Envelope),
    /// A snapshot, all of it.
    Snapshot(Snapshot),
    /// The news, for the sender of a snapshot, that it has arrived.
    Arrived(Arrived),
}

/// A snapshot, as the transport brings it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Snapshot {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) term: Term,
    pub(super) epoch: u64,
    pub(super) meta: SnapshotMeta,
    /// The entries that lead to the state that it holds.
    pub(super) state: Vec<Segment>,
}

/// Tells `to`, the sender of a snapshot, that `from` has received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Arrived {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) term: Term,
    pub(super) epoch: u64,
    pub(super) last: LogId,
}

impl Delivery {
    pub(super) fn from(&self) -> NodeId {
        match self {
            Delivery::Message(envelope) => envelope.from,
            Delivery::Snapshot(snapshot) => snapshot.from,
            Delivery::Arrived(arrived) => arrived.from,
        }
    }

    pub(super) fn to(&self) -> NodeId {
        match self {
            Delivery::Message(envelope) => envelope.to,
            Delivery::Snapshot(snapshot) => snapshot.to,
            Delivery::Arrived(arrived) => arrived.to,
        }
    }
}

/// A step of an exploration: it happens to one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum ExploredEvent {
    /// A message arrives.
    Deliver(MessageId),
    /// The reply to a heartbeat arrives, so late that an append which it does not cover is taken for lost.
    DeliverLate(MessageId),
    /// The election timer runs out.
    ElectionTimeout,
    /// The election timer runs out, and a write has been under way for so long that the disk is taken for dead.
    ElectionTimeoutStalled,
    /// The leader was not heard for the shortest election timeout: votes are given again.
    LeaseExpires,
    /// The leader's next heartbeat is due.
    HeartbeatDue,
    /// Nothing has happened for so long that all may go to sleep.
    QuiesceDue,
    /// The leader has not heard a majority for an election timeout.
    QuorumLost,
    /// It hears that its link to the server with this id was lost.
    LinkReset(u8),
    /// It dies, and never comes back.
    Dies,
    /// The leader's disk is taken for dead.
    WriteStalled,
    /// This many of the oldest writes have reached the disk, and the core is told.
    Persisted(u8),
    /// A client proposes a command.
    Propose,
    /// The leader begins the change of the membership.
    Change,
    /// A client asks a leader to read.
    Read,
    /// Entries that were asked for are read from the disk.
    Fetched,
    /// The state machine saves its state, and the log is compacted up to there.
    Compact,
    /// The state machine has installed a snapshot.
    Restored,
    /// A leader is told that its snapshot did not reach the server with this id, which may be wrong.
    TransferFails(u8),
    /// The server crashes and starts again. Of the pending writes the oldest `kept` have reached the disk, and of the next one
    /// all but the entries after the first `torn`.
    Crash {
        /// Pending writes that survive.
        kept: u8,
        /// Entries that survive of the next write; `None` if nothing of that write does.
        torn: Option<u8>,
    },
}

impl ExploredEvent {
    /// The time at which it happens: far enough after [`NOW`] for its own timer, and not for any other.
    pub(super) fn at(self, settings: &Settings) -> Instant {
        let config = settings.config(crate::NodeId(1));
        match self {
            ExploredEvent::DeliverLate(_) => NOW + config.heartbeat_interval / 10,
            ExploredEvent::HeartbeatDue => NOW + config.heartbeat_interval,
            ExploredEvent::QuiesceDue => NOW + config.quiesce_after.unwrap_or_default(),
            ExploredEvent::LeaseExpires => NOW + config.election_timeout,
            // After a shorter time, a leader takes itself for paused, and gives the others more time to answer.
            ExploredEvent::QuorumLost | ExploredEvent::ElectionTimeout => NOW + config.election_timeout * 2,
            ExploredEvent::ElectionTimeoutStalled | ExploredEvent::WriteStalled => NOW + WRITE_STALL,
            _ => NOW,
        }
    }

    /// Whether it is part of the history, even if it changes nothing else.
    pub(super) fn is_remembered(self) -> bool {
        matches!(self, ExploredEvent::Crash { .. } | ExploredEvent::LinkReset(_) | ExploredEvent::Dies)
    }

    /// The message that is delivered, if one is.
    pub(super) fn message(self) -> Option<MessageId> {
        match self {
            ExploredEvent::Deliver(id) | ExploredEvent::DeliverLate(id) => Some(id),
            _ => None,
        }
    }
}

impl fmt::Display for ExploredEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ExploredEvent::Deliver(_) => f.write_str("receives"),
            ExploredEvent::DeliverLate(_) => f.write_str("receives, late,"),
            ExploredEvent::ElectionTimeout => f.write_str("election timer runs out"),
            ExploredEvent::ElectionTimeoutStalled => f.write_str("election timer runs out, and its disk hangs"),
            ExploredEvent::LeaseExpires => f.write_str("has not heard the leader for an election timeout"),
            ExploredEvent::HeartbeatDue => f.write_str("heartbeat is due"),
            ExploredEvent::QuiesceDue => f.write_str("nothing has happened for long"),
            ExploredEvent::LinkReset(peer) => write!(f, "hears that its link to n{peer} was lost"),
            ExploredEvent::Dies => f.write_str("dies for good"),
            ExploredEvent::QuorumLost => f.write_str("has not heard a majority for an election timeout"),
            ExploredEvent::WriteStalled => f.write_str("disk hangs"),
            ExploredEvent::Persisted(1) => f.write_str("its oldest write is durable"),
            ExploredEvent::Persisted(n) => write!(f, "its oldest {n} writes are durable"),
            ExploredEvent::Propose => f.write_str("a client proposes a command"),
            ExploredEvent::Change => f.write_str("begins to change the membership"),
            ExploredEvent::Read => f.write_str("a client asks to read"),
            ExploredEvent::Fetched => f.write_str("entries are read from its disk"),
            ExploredEvent::Compact => f.write_str("its state machine keeps what it has, and the log is compacted"),
            ExploredEvent::Restored => f.write_str("its state machine has taken over the snapshot"),
            ExploredEvent::TransferFails(to) => write!(f, "hears that its snapshot did not reach n{to}"),
            ExploredEvent::Crash { kept, torn: None } => {
                write!(f, "crashes and restarts; {kept} of the pending writes are kept")
            }
            ExploredEvent::Crash { kept, torn: Some(torn) } => {
                write!(
                    f,
                    "crashes and restarts; {kept} of the pending writes are kept, and the next with {torn} entries"
                )
            }
        }
    }
}
