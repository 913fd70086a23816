//! What goes into a [`Lifecycle`](super::Lifecycle) and what comes out.

use std::io;
use std::time::SystemTime;

use raft_core::{Envelope, GroupId, Message, NodeId, Raft as Core};
use raft_net::founding::{Answer, FoundingId, Question, Stated};
use serde::{Deserialize, Serialize};

use super::HomeStart;
use super::standing::{Refusal, Standing};
use crate::base::error::Fatal;
use crate::founding::record::Record;
use crate::peers::roster::Addresses;

/// Something that has happened to the node.
#[derive(Debug)]
pub(crate) enum Event {
    /// The home group of a node that can be bound is open. It comes before all other events, in place of `Opened`.
    HomeOpened(HomeStart),
    /// A group is open. Its gate is [open](Gate::Open) unless an action of this step says otherwise.
    Opened(GroupId),
    Closed(GroupId),
    /// The core of a [watched](super::Lifecycle::watches) group has had inputs, and its outputs are about to be carried
    /// out.
    Turn(GroupId),
    /// The peer has admitted this node.
    Accepted(NodeId),
    Refused(NodeId, Refusal),
    /// The peer has sent a message in a group that takes no inputs. The message was dropped.
    Heard {
        group: GroupId,
        peer: NodeId,
    },
    /// Another node asks who is here. The step has one [`Action::Answer`], unless this node is never bound.
    Asked(Inquiry),
    /// An [`Action::Ask`] has ended, perhaps without an answer.
    Answered {
        peer: NodeId,
        address: String,
        answer: Option<Answer>,
    },
    /// An [`Action::Store`] has ended.
    Stored(io::Result<()>),
    /// The [deadline](super::Lifecycle::deadline) has come.
    Time,
}

/// The question of a node that may belong to any cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inquiry {
    /// The asking node's id in its own cluster.
    pub(crate) from: NodeId,
    pub(crate) question: Question,
    /// Whether this node's membership has the asking node, and no other disk is known under its id.
    pub(crate) is_member: bool,
    /// Whether a client could take the asking node's cluster for this node's.
    pub(crate) looks_alike: bool,
}

/// Something that the event loop has to do.
#[derive(Debug)]
pub(crate) enum Action {
    /// A group that begins to take inputs begins its election timeout anew.
    SetGate(GroupId, Gate),
    /// Store the record ahead of all later writes of the log, and report [`Event::Stored`].
    Store(Record),
    /// Have the transport state this to all nodes, and refuse those that are bound differently.
    State(Stated),
    /// Delete the operator's request for a new cluster, if there is one.
    DeleteBootstrapRequest,
    /// Ask whichever node is at `address`, where `peer` should be, and report [`Event::Answered`].
    Ask {
        peer: NodeId,
        address: String,
        question: Question,
    },
    /// Reply to the inquiry of this step.
    Answer(Answer),
    /// Send this to all connected peers, best effort.
    Report(PeerReport),
    /// Show this to the node's handles.
    Publish(Standing),
    Log(Notice),
    Stop(Fatal),
}

/// What may pass between a group's core and the rest of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    Open,
    /// The core votes and follows, but what it sends as a candidate or leader is dropped.
    Follower,
    /// The core gets no message, no request and no time, so it neither votes nor campaigns.
    NoInput,
    /// Its outputs wait, too. A lone voter campaigns as soon as its core is made.
    Closed,
}

impl Gate {
    pub(crate) fn takes_inputs(self) -> bool {
        matches!(self, Gate::Open | Gate::Follower)
    }

    /// Drops those of the core's `messages` that must not leave the node.
    pub(crate) fn filter(self, messages: &mut Vec<Envelope>) {
        use Message::{AppendEntries, Heartbeat, PreVote, RequestVote, TimeoutNow};
        if self == Gate::Follower {
            messages.retain(|message| {
                !matches!(message.body, PreVote(_) | RequestVote(_) | AppendEntries(_) | Heartbeat(_) | TimeoutNow(_))
            });
        }
    }
}

/// What the operator should know.
#[derive(Debug)]
pub(crate) enum Notice {
    Bound(FoundingId),
    /// These initial members have had time to answer, and the group still waits for them.
    Awaits(GroupId, Vec<NodeId>),
    /// This node has looked for a member here.
    SoughtBy(NodeId),
    /// The cluster at this peer's address does not admit this node.
    KeptOutBy(NodeId),
    /// The peer knows this node with another disk.
    BarredBy(GroupId, NodeId),
    /// The node does not campaign before it has the entry with its cluster's UUID.
    Late,
    /// The first of a series of failures to store the record.
    CannotStore(io::Error),
}

/// What a node tells its peers in each round of inquiries. It travels as postcard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PeerReport {
    /// For how long the cluster has been serving.
    pub(crate) served_millis: u64,
    /// A node of the cluster that continues in place of this restored one.
    pub(crate) original: Option<NodeId>,
}

/// What a [`Lifecycle`](super::Lifecycle) may look at. None of it blocks, or changes during a step.
pub(crate) trait Environment {
    /// The core of an open group.
    fn core(&self, group: GroupId) -> Option<&Core>;

    fn open_groups(&self) -> Vec<GroupId>;

    /// The peers of the home group.
    fn addresses(&self) -> Addresses;

    /// What a peer states of its cluster; `None` if it is not connected.
    fn stated_by(&self, peer: NodeId) -> Option<Stated>;

    /// The last report of each connected peer that has sent one.
    fn reports(&self) -> Vec<PeerReport>;

    fn wall_clock(&self) -> SystemTime;
}
