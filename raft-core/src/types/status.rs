//! The state of a server, as seen from outside.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::types::{Instant, LogId, LogIndex, Membership, NodeId, Term};

/// The role of a server (paper, Figure 4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks whether it could win an election.
    PreCandidate,
    /// Stands for election.
    Candidate,
    /// Leads.
    Leader,
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Role::Follower => "follower",
            Role::PreCandidate => "pre-candidate",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
        })
    }
}

/// Whether a follower votes, only gets the log, or is leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MemberRole {
    /// It votes (in one of the configurations, while the cluster is joint).
    Voter,
    /// It gets the log and has no vote.
    Learner,
    /// It is no member any more, and is being told so.
    Leaving,
}

impl std::fmt::Display for MemberRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
            MemberRole::Leaving => "leaving",
        })
    }
}

/// A leader's view of one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerStatus {
    /// Its id.
    pub id: NodeId,
    /// Whether it votes, only gets the log, or is leaving.
    pub member: MemberRole,
    /// Highest entry known to be on its disk.
    pub match_index: LogIndex,
    /// Next entry to be sent.
    pub next_index: LogIndex,
    /// Whether the leader is still looking for the point where the logs meet.
    pub probing: bool,
    /// Appends on their way.
    pub inflight_appends: usize,
    /// Bytes of entries on their way.
    pub inflight_bytes: usize,
    /// A snapshot on its way.
    pub snapshot: Option<SnapshotStatus>,
    /// Entries of the leader's log that are not known to be on its disk.
    pub missing_entries: u64,
    /// Bytes of the missing entries.
    ///
    /// Entries that are not in the leader's memory any more are estimated by the average size of those that are; if
    /// none is, this is 0.
    pub missing_bytes: usize,
    /// Whether all missing entries are in the leader's memory. Otherwise [`missing_bytes`](Self::missing_bytes) is an
    /// estimate.
    pub missing_is_exact: bool,
    /// Time since its last reply, as of the last event; before the first reply, since the leader began to wait for one.
    ///
    /// In a group that [sleeps](crate::Config::quiesce_after), followers do not reply.
    pub silent_for: Duration,
}

/// A snapshot on its way to a follower, as the leader's core knows it; the transport knows how far it has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// The snapshot is only of use if its last entry is at this index or above.
    pub at_least: LogIndex,
    /// When it was asked for, on the clock that is handed to the core.
    pub since: Instant,
}

/// A snapshot of a server's state, for people and for tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This server.
    pub id: NodeId,
    /// Its identity, which tells servers that have had the same id apart: see
    /// [`Config::identity`](crate::Config::identity).
    pub identity: u64,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub current_term: Term,
    /// Its vote in that term.
    pub voted_for: Option<NodeId>,
    /// The leader of that term, if it is known.
    pub leader: Option<NodeId>,
    /// On a candidate or pre-candidate: the answers of the other voters, `true` for a granted vote. Its own vote is not
    /// included.
    pub votes: BTreeMap<NodeId, bool>,
    /// On a leader: the server to which it is handing leadership over.
    pub transferring_to: Option<NodeId>,
    /// Its [`Config::election_timeout`](crate::Config::election_timeout): a server that was not heard for that long counts as silent.
    pub election_timeout: Duration,
    /// Whether the group [sleeps](crate::Config::quiesce_after), as far as this server knows.
    pub quiesced: bool,
    /// Whether it may answer reads by its [lease](crate::Lease).
    pub has_lease: bool,
    /// The entry before the first in the log.
    pub log_start: LogId,
    /// The last entry.
    pub last_log: LogId,
    /// Highest entry known to be committed.
    pub commit_index: LogIndex,
    /// Highest entry on this server's disk. Lower than `applied_index` after a snapshot was taken over, until the log's
    /// write is done.
    pub durable_index: LogIndex,
    /// Highest entry that the state machine has applied.
    pub applied_index: LogIndex,
    /// Bytes proposed or received and not yet committed.
    pub uncommitted_bytes: usize,
    /// Bytes committed and not yet applied.
    pub unapplied_bytes: usize,
    /// How long its disk has been busy with one write, as of the last event; `None` if no write is in flight.
    pub writing_for: Option<Duration>,
    /// Whether a leader would refuse commands for the time being, because too much is not committed or not applied.
    pub is_busy: bool,
    /// Whether its state machine is taking over a snapshot.
    pub is_restoring: bool,
    /// Whether it may have been added by an entry that it has yet to get. Then its [`membership`](Self::membership) may be
    /// of long ago, and says nothing about this server.
    ///
    /// A replay begins at a start with a log that has never had this server as a member, and when a leader has committed
    /// more than a non-member has. It ends when this server has all that the leader has committed. A member that merely
    /// lags does not replay.
    pub is_replaying: bool,
    /// The newest membership in the log, committed or not.
    pub membership: Arc<Membership>,
    /// Index of the entry that brought this membership, or of the start of the log. It is committed when
    /// [`commit_index`](Self::commit_index) has reached it.
    pub membership_index: LogIndex,
    /// The followers, when this server leads.
    pub followers: Vec<FollowerStatus>,
}
