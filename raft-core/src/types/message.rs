//! The messages between servers.

#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use crate::types::{Entries, LogId, LogIndex, NodeId, Term};

/// The epoch in a reply to a request of an older term, which tells the newer term and nothing else. Valid epochs begin
/// at 1.
pub(crate) const NO_EPOCH: u64 = 0;

/// A message with its sender, its receiver and the sender's term.
///
/// Every message carries the sender's `current_term`, so the rule "a newer term means: become a follower" is applied in
/// one place, before the body is looked at (paper, section 5.1).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct Envelope {
    /// The sender. The transport has verified it against the connection.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's current term when the message was made.
    pub term: Term,
    /// The message itself.
    pub body: Message,
}

/// The body of a message. Requests and replies are separate variants, and no field has two meanings.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub enum Message {
    /// "Would you vote for me?" Sent before a candidate raises its term, so that a server that cannot win does not
    /// disturb a working leader (thesis, section 9.6). The term in question is the envelope's plus one.
    PreVote(VoteRequest),
    /// Answer to [`Message::PreVote`].
    PreVoteReply(VoteReply),
    /// RequestVote (paper, section 5.2), in the envelope's term.
    RequestVote(VoteRequest),
    /// Answer to [`Message::RequestVote`].
    RequestVoteReply(VoteReply),
    /// AppendEntries with entries, or a probe without (paper, section 5.3).
    AppendEntries(AppendEntries),
    /// AppendEntries was accepted, and what it acknowledges is durable.
    AppendAck(AppendAck),
    /// AppendEntries was refused: the logs do not match at `prev_log`.
    AppendReject(AppendReject),
    /// Keeps followers from campaigning, announces commits, and confirms leadership for reads. Unlike an empty
    /// AppendEntries, it does not compare the logs.
    Heartbeat(Heartbeat),
    /// Answer to a [`Heartbeat`] that asked for one.
    HeartbeatReply(HeartbeatReply),
    /// "Campaign at once": the leader hands over (thesis, section 3.10).
    TimeoutNow(TimeoutNow),
    /// A follower asks the leader for a read index, and then reads locally (thesis, section 6.4).
    ReadIndex(ReadIndex),
    /// Answer to [`Message::ReadIndex`], once the leader has confirmed that it still leads.
    ReadIndexReply(ReadIndexReply),
    /// The group is idle: the leader stops its heartbeats, and the follower its election timer. See
    /// [`Config::quiesce_after`](crate::Config::quiesce_after).
    Quiesce(Quiesce),
}

impl Message {
    /// Whether the receiver may count the sender towards a majority: for an election, a commit or a read.
    ///
    /// Whoever feeds the core must drop such a message if its sender has another [identity](crate::Membership) than the receiver's
    /// membership names for that id. The sender does not know what the other server has promised.
    pub fn counts_for_a_majority(&self) -> bool {
        match self {
            Message::PreVoteReply(_)
            | Message::RequestVoteReply(_)
            | Message::AppendAck(_)
            | Message::AppendReject(_)
            | Message::HeartbeatReply(_)
            | Message::ReadIndex(_) => true,
            Message::PreVote(_)
            | Message::RequestVote(_)
            | Message::AppendEntries(_)
            | Message::Heartbeat(_)
            | Message::TimeoutNow(_)
            | Message::ReadIndexReply(_)
            | Message::Quiesce(_) => false,
        }
    }
}

/// Arguments of RequestVote and of its pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct VoteRequest {
    /// The candidate's last entry, for the check of section 5.4.1.
    pub last_log: LogId,
    /// The leader itself asked for this election ([`TimeoutNow`]): servers vote even if they still hear the leader
    /// (thesis, section 4.2.3). Never set in a pre-vote.
    pub transfer: bool,
}

/// Answer to a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct VoteReply {
    /// The term that the request was about. An answer for any other election than the current one is ignored.
    pub election: Term,
    /// Whether the vote is given.
    pub granted: bool,
}

/// Arguments of AppendEntries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AppendEntries {
    /// Assigned when the leader begins to track the follower; replies echo it.
    ///
    /// A member that is removed and added again in the same term gets a new epoch, so that its earlier acknowledgements
    /// do not count.
    ///
    /// A follower only echoes the number, and the core counts up from 1. So whoever runs the core may put a mark into
    /// the upper half on the way out, and remove it from the replies. A transport has to carry all 64 bits.
    pub epoch: u64,
    /// Number of this append within the epoch. A rejection echoes it: the leader ignores rejections of appends that it
    /// sent before it last reset its next index for the follower.
    pub seq: u64,
    /// The entry before the first of `entries`.
    pub prev_log: LogId,
    /// The leader's commit index.
    pub leader_commit: LogIndex,
    /// Entries `prev_log.index + 1 ..`; may be empty (a probe).
    pub entries: Entries,
}

/// "Everything up to `match_index` equals your log and is on my disk." Acknowledgements are cumulative, and may
/// answer several appends at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct AppendAck {
    /// Echo of [`AppendEntries::epoch`].
    pub epoch: u64,
    /// The highest index known to match and durable.
    pub match_index: LogIndex,
}

/// "I have nothing, or something else, at `prev_log`." Carries the follower's term runs, from which the
/// leader computes the point where the logs part, in one round trip.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct AppendReject {
    /// Echo of [`AppendEntries::epoch`]; 0, which is no epoch, when the append's term is over.
    pub epoch: u64,
    /// Echo of [`AppendEntries::seq`].
    pub seq: u64,
    /// Where the newest of `runs` ends: the follower's last index, or the refused `prev_log.index` if that is lower.
    pub last_index: LogIndex,
    /// The follower's commit index: the logs match at least up to here (Leader Completeness, paper, section 5.4.3).
    pub commit_index: LogIndex,
    /// The newest term runs that begin at or below the refused `prev_log.index`, oldest first: each is the first entry of its
    /// term in the follower's log. Bounded by [`Config::max_reject_runs`](crate::Config::max_reject_runs).
    pub runs: Vec<LogId>,
}

/// A sign of life from the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct Heartbeat {
    /// As [`AppendEntries::epoch`]; replies echo it.
    pub epoch: u64,
    /// `min(match_index of the receiver, commit_index)`. For a receiver that has [lost
    /// entries](crate::Raft::lost_entries), it stays at the value from before the loss.
    pub commit: LogIndex,
    /// Number of the round that this heartbeat belongs to, or `None` when no answer is wanted (news of a commit).
    /// An answer to round r proves that the sender still led when it began round r (thesis, section 6.4).
    pub round: Option<u64>,
    /// The index after which some member still needs the log: see [`Raft::needed_after`](crate::Raft::needed_after).
    pub needed_after: LogIndex,
}

/// Answer to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct HeartbeatReply {
    /// Echo of [`Heartbeat::epoch`]; 0, which is no epoch, when the heartbeat's term is over.
    pub epoch: u64,
    /// Echo of [`Heartbeat::round`].
    pub round: u64,
    /// The index up to which the follower's log is *known* to match the leader's, durable or not. Distinguishes an
    /// append that is lost from one that waits for a slow disk.
    pub received: LogIndex,
    /// As in [`AppendAck`]: known to match, and durable. Makes up for an acknowledgement that was lost.
    pub match_index: LogIndex,
    /// Time, in milliseconds by its own clock, for which this server promises to vote for nobody, unless the leader
    /// itself asks for an election. Zero without [`Config::lease`](crate::Config::lease).
    pub promise_ms: u32,
    /// [`Config::priority`](crate::Config::priority) of this server.
    pub priority: u8,
    /// Changes whenever this server restarts, wakes up, learns of a link that was reset, or gets another priority. It
    /// ignores a [`Quiesce`] that names an older value.
    pub vigil: u64,
    /// The state machine lags: it lacks entries that were committed a while ago. If this server led, it could not serve
    /// clients yet.
    pub is_behind: bool,
}

/// Tells a follower to stand for election at once, without waiting for its election timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct TimeoutNow {
    /// The leader's last entry.
    ///
    /// A follower whose log ends otherwise does not stand: it would not be elected, or the leader has appended more
    /// since. Only additional entries of earlier terms are allowed.
    pub last_log: LogId,
}

/// A follower's request for a read index; it may stand for many reads. For these, it also counts like the follower's
/// reply to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct ReadIndex {
    /// Number of the request. Ascending from a random number, which is drawn when the server starts.
    pub id: u64,
}

/// Answer to a [`ReadIndex`] request: when that was sent, nothing above `index` was committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct ReadIndexReply {
    /// Echo of [`ReadIndex::id`].
    pub id: u64,
    /// The index that must be applied before the reads of this request, and of all earlier ones, are answered.
    pub index: LogIndex,
}

/// Tells a follower that has the whole log, all of it committed, to stop its election timer.
///
/// There is no reply. A follower to which this does not apply ignores it; when its election timer runs out, its
/// pre-vote request wakes the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct Quiesce {
    /// The leader's last entry, which is committed. A follower with another one stays awake.
    pub last: LogId,
    /// Echo of [`HeartbeatReply::vigil`]. A follower with another value stays awake: since that reply it was woken or
    /// restarted, or a link was reset. The leader may have died meanwhile, and the transport would not report that
    /// again.
    pub vigil: u64,
}
