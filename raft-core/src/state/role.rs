//! The roles of a server. The state of a role lives inside the role's variant, and is dropped when the role ends.

use std::collections::{BTreeMap, VecDeque};

use crate::flow::CommitRate;
use crate::state::{Followers, Following, LeadershipTransfer};
use crate::types::{Instant, LogIndex, NodeId, ReadId};

/// The role of a server (paper, Figure 4), with the state that only this role has.
///
/// ```text
/// Follower --timeout--> PreCandidate --majority--> Candidate --majority--> Leader
/// ```
///
/// Without pre-votes, and in a leadership transfer, a follower becomes a candidate at once. A newer term makes every
/// role a follower that knows no leader.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
// A plain tag is quicker to test than one that is packed into a field of the leader.
#[repr(u8)]
pub(crate) enum RoleState {
    /// `None` until the leader of the current term is heard, and after it has timed out.
    Follower(Option<Following>),
    PreCandidate(Votes),
    Candidate(Votes),
    Leader(Leader),
}

impl RoleState {
    pub(crate) fn following(&self) -> Option<&Following> {
        if let RoleState::Follower(following) = self { following.as_ref() } else { None }
    }

    pub(crate) fn following_mut(&mut self) -> Option<&mut Following> {
        if let RoleState::Follower(following) = self { following.as_mut() } else { None }
    }
}

/// The answers in an election or pre-vote that is in progress.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Votes {
    /// Answers, by voter. The candidate's own vote is not in here: it counts once it is durable.
    pub(crate) answers: BTreeMap<NodeId, bool>,
    /// When to repeat the request to the voters that have not granted it.
    pub(crate) again_at: Instant,
    /// The leader has told this server to campaign.
    pub(crate) is_transfer: bool,
}

/// The state of a leader. `progress` is the paper's; the other fields serve the extensions.
///
/// Invariants: `progress` has every other member, and removed servers until they have had time to learn of their
/// removal; `lease_void` is never cleared.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Leader {
    pub(crate) progress: Followers,
    /// When the next heartbeat round to all followers is due.
    pub(crate) heartbeat_at: Instant,
    pub(crate) reads: Reads,
    pub(crate) throttling: Throttling,
    /// The [`needed_after`](crate::Raft::needed_after) that the previous leader reported. Used for followers that have
    /// acknowledged nothing in this term.
    pub(crate) inherited_need: LogIndex,
    /// The leadership transfer in progress.
    pub(crate) transfer: Option<LeadershipTransfer>,
    /// `TimeoutNow` was sent in this term, whatever came of it. Then the followers' promises not to vote no longer
    /// protect this leader, and it has no lease.
    pub(crate) lease_void: bool,
    /// When to announce a commit by a heartbeat, if no append carries the news before; see
    /// [`Config::commit_notification_delay`](crate::Config::commit_notification_delay).
    pub(crate) notify_commit_at: Option<Instant>,
    /// Time of the last activity in the group, heartbeats apart; see
    /// [`Config::quiesce_after`](crate::Config::quiesce_after).
    pub(crate) busy_at: Instant,
    /// Earliest time at which this leader may transfer leadership by itself; see
    /// [`Raft::yield_to_better`](crate::Raft::yield_to_better).
    pub(crate) yield_at: Instant,
}

impl Leader {
    /// When heartbeats to all followers are due next: a new round, or the present one again because reads wait for it.
    pub(crate) fn round_due_at(&self) -> Instant {
        self.heartbeat_at.min(self.reads.all_asked_at)
    }
}

/// What the throttles of all followers have in common: see `raft/catch_up.rs`.
///
/// A follower has to wait only while `others_suffice` and not `is_suspended`.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Throttling {
    /// As far as known, a reachable majority has every committed entry, and commits go on.
    pub(crate) others_suffice: bool,
    /// See [`Raft::suspend_throttle`](crate::Raft::suspend_throttle).
    pub(crate) is_suspended: bool,
    /// When the first throttled follower gets more entries; [`Instant::NEVER`] if none is throttled.
    pub(crate) held_until: Instant,
    /// Boxed because it is rarely used.
    pub(crate) commit_rate: Box<CommitRate>,
}

impl Throttling {
    pub(crate) fn new(others_suffice: bool) -> Self {
        Throttling { others_suffice, is_suspended: false, held_until: Instant::NEVER, commit_rate: Box::default() }
    }
}

/// Linearizable reads in progress (ReadIndex; thesis, section 6.4).
///
/// Invariants: `waiting` ascends in round and in time; a read's round began after the read arrived.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Reads {
    /// The newest heartbeat round. Rounds begin at 1.
    pub(crate) round: u64,
    /// When that round began.
    pub(crate) newest_at: Instant,
    /// The newest round that a majority has answered.
    pub(crate) confirmed: u64,
    /// Reads that no round covers yet.
    pub(crate) arrived: Vec<ReadOrigin>,
    /// When these get a round, if none is confirmed before; [`Instant::NEVER`] if time alone will not give them one. Of
    /// no meaning while there are none.
    pub(crate) next_at: Instant,
    /// Reads that wait for their round to be confirmed.
    pub(crate) waiting: VecDeque<Covered>,
    /// Start times of the newest rounds, oldest first; the last is that of `round`. Kept only with leases, for as long
    /// as a promise not to vote can last.
    pub(crate) begun: VecDeque<Instant>,
    /// When to send the present round to all followers, because the few that were asked on behalf of reads do not
    /// answer.
    pub(crate) all_asked_at: Instant,
}

impl Reads {
    pub(crate) fn new(arrived: Vec<ReadOrigin>) -> Self {
        let (waiting, begun, all_asked_at) = (VecDeque::new(), VecDeque::new(), Instant::NEVER);
        let (newest_at, next_at) = (Instant(0), Instant::NEVER);
        Reads { round: 0, newest_at, confirmed: 0, arrived, next_at, waiting, begun, all_asked_at }
    }
}

/// A read that a heartbeat round covers.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Covered {
    pub(crate) reader: ReadOrigin,
    /// The read index: the commit index when the round began.
    pub(crate) index: LogIndex,
    pub(crate) round: u64,
    /// When the round began.
    pub(crate) since: Instant,
}

/// The origin of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) enum ReadOrigin {
    /// A client of this server.
    Own(ReadId),
    /// A follower, with the number of its `ReadIndex` request.
    Follower(NodeId, u64),
}
