//! How an administrator's client has a node of `Shards` carry out a call.
//!
//! ```text
//! read, write   TAG | `Ask`, in the home group. Only a piece of a file travels as a write, and no ask enters a log
//!   done        `JobState`
//! ```
//!
//! Both are `MessagePack` with names. A node of version 0.4.0 refuses every ask as a bad request.
//!
//! A call is a *job* of one node. [`Ask::Open`] checks the client's rights and starts nothing, so it can be repeated. The node
//! chooses the job's id, and the first [`Ask::Poll`] with that id starts the job. The node keeps its jobs only in memory. So
//! no repeated request runs a call twice, not even across a restart of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{LogIndex, NodeId};
use raft_net::harmless;
use raft_node_api::protocol::Request;
use raft_node_api::{Backup, ShardId};
use serde::{Deserialize, Serialize};
pub use serde_bytes::ByteBuf;

use crate::error::ReplicaError;
use crate::{format, wire};

const TAG: [u8; 4] = *b"\xf5sa1";
/// Bytes of a piece of an upload. A shorter piece is the last.
pub const PIECE: usize = 256 << 10;
/// Bytes of the longest ask.
const ASK_BYTES: usize = PIECE + 1024;

/// What a client sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Asks for a job.
    Open {
        /// Its call.
        operation: Operation,
        /// For how long the call waits for the nodes while the map does not change.
        wait: Duration,
    },
    /// Asks for the state of the job with this id, and starts it if need be.
    Poll(u64),
    /// A poll with the piece that the job [wants](JobState::Wants).
    Upload {
        /// The id of the job.
        job: u64,
        /// From that state. A piece for another step is ignored.
        step: u64,
        /// The bytes, or why the client cannot read them.
        piece: Result<ByteBuf, String>,
    },
}

/// A call of `Shards`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the methods of `ShardsAdmin` describe the calls and their arguments")]
pub enum Operation {
    Placement,
    Troubles,
    Create { shard: ShardId, copies: usize },
    Delete { shard: ShardId },
    MoveCopy { shard: ShardId, from: NodeId, to: NodeId },
    Drain { node: NodeId },
    Undrain { node: NodeId },
    Balance,
    AddNode { node: NodeId, address: String },
    ReplaceNode { old: NodeId, new: NodeId, address: String },
    RemoveNode { node: NodeId },
    Verify { shard: ShardId },
    RepairCopy { shard: ShardId },
    BestCopy { shard: ShardId },
    Recover { shard: ShardId, copies: usize },
    RecoverFromOlderCopy { shard: ShardId, copies: usize },
    BeginEmpty { shard: ShardId, copies: usize },
    DiscardOlderCopies { shard: ShardId },
    BackUp { left_out: BTreeSet<ShardId> },
    BackUpLocalCopies { shards: BTreeSet<ShardId> },
    LocalShards,
    Restore { copies: Option<usize> },
    RestoreShard { shard: ShardId, copies: usize },
}

/// What a node answers.
///
/// A job is `Opened`, then `Working`, and in between it `Offers` or `Wants` files. It ends as `Done` or `Failed`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    /// The job has this id, and has not started.
    Opened(u64),
    /// The job needs nothing from its client.
    Working {
        /// The number of shards that are moving, or have yet to leave a drained node.
        moving: usize,
        /// Whether the node knows a leader of the home group. Without one, its map stands still.
        has_leader: bool,
    },
    /// The job waits for the client to download the file of a shard from the home group. It replaces an earlier such file.
    Offers {
        /// Whose file it is.
        shard: ShardId,
        /// The id for the requests of its pieces.
        backup: u64,
    },
    /// The job waits for a piece of a file in the client's backup.
    Wants {
        /// Tells this wish from all others.
        step: u64,
        /// Whose file it is. `None` for the manifest.
        shard: Option<ShardId>,
        /// Where in the file the piece begins.
        offset: u64,
    },
    /// The call has returned this value, in `MessagePack`.
    Done(ByteBuf),
    /// The call has failed, or the client may not make it.
    Failed(Failure),
    /// The node does not know the job, or is stopping. The call may have had an effect.
    Lost,
}

/// A [`ReplicaError`] on the wire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "they are the variants of `ReplicaError`")]
pub enum Failure {
    Unavailable(String),
    Refused(String),
    OutcomeUnknown(String),
}

/// The value of [`Operation::Verify`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// All copies agree at this index.
    Equal(LogIndex),
    /// See [`VerifyError::Differ`](crate::VerifyError::Differ).
    Differ(Vec<Vec<NodeId>>),
    /// See [`VerifyError::NotCompared`](crate::VerifyError::NotCompared).
    NotCompared(BTreeMap<NodeId, String>),
}

/// A backup whose shards have all been written. It is the value of the operations that make one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    /// The encoded [`Manifest`](crate::backup::folder::Manifest).
    #[serde(with = "serde_bytes")]
    pub manifest: Vec<u8>,
    /// What the file of each shard has.
    pub shards: BTreeMap<ShardId, Backup>,
}

/// The body of a `request` that is an [`Ask`].
pub fn ask_in(request: &Request) -> Option<&Bytes> {
    match request {
        Request::Write { command: body, .. } | Request::Read { query: body, .. } if body.starts_with(&TAG) => {
            Some(body)
        }
        _ => None,
    }
}

impl Ask {
    pub(crate) fn encode(&self) -> Result<Bytes, String> {
        format::encode(TAG, self).map(Bytes::from)
    }

    /// Reads a client's bytes.
    ///
    /// # Errors
    /// They are too long, or no ask that this version knows.
    pub fn decode(body: &[u8]) -> Result<Self, String> {
        if body.len() > ASK_BYTES {
            return Err(format!("it has more than {ASK_BYTES} bytes"));
        }
        wire::decode_untrusted(TAG, body)
    }
}

impl JobState {
    /// The end of a job whose call has returned this `value`.
    ///
    /// # Errors
    /// The value is too long.
    pub fn done(value: &impl Serialize) -> Result<Self, ReplicaError> {
        let encoded = wire::encode_within(wire::ANSWER_BYTES, &[], value);
        Ok(JobState::Done(
            encoded.map_err(|why| ReplicaError::Refused(format!("the answer cannot be sent: {why}")))?.into(),
        ))
    }

    /// The end of a job whose call has failed with this `error`.
    pub fn failed(error: ReplicaError) -> Self {
        JobState::Failed(match error {
            ReplicaError::Stopped => return JobState::Lost,
            ReplicaError::Unavailable(why) => Failure::Unavailable(why),
            ReplicaError::Refused(why) => Failure::Refused(why),
            ReplicaError::OutcomeUnknown(why) => Failure::OutcomeUnknown(why),
            other => Failure::OutcomeUnknown(other.to_string()),
        })
    }
}

impl From<Failure> for ReplicaError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Unavailable(why) => ReplicaError::Unavailable(harmless(&why)),
            Failure::Refused(why) => ReplicaError::Refused(harmless(&why)),
            Failure::OutcomeUnknown(why) => ReplicaError::OutcomeUnknown(harmless(&why)),
        }
    }
}

/// What a second run of an [`Operation`] would do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The operation changes nothing in the cluster.
    None,
    /// A second run does what the first has left, at any node.
    Idempotent,
    /// A second run could give up further data.
    Destructive,
}

impl Operation {
    /// Decides what follows when the node of the job is lost.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Placement | Self::Troubles | Self::LocalShards | Self::Verify { .. } | Self::BestCopy { .. } => {
                Effect::None
            }
            Self::BackUp { .. } | Self::BackUpLocalCopies { .. } => Effect::None,
            Self::Create { .. } | Self::Delete { .. } | Self::Restore { .. } => Effect::Idempotent,
            Self::MoveCopy { .. } | Self::Drain { .. } | Self::Undrain { .. } | Self::Balance => Effect::Idempotent,
            Self::AddNode { .. } | Self::ReplaceNode { .. } | Self::RemoveNode { .. } => Effect::Idempotent,
            Self::RepairCopy { .. } | Self::DiscardOlderCopies { .. } | Self::RestoreShard { .. } => {
                Effect::Destructive
            }
            Self::Recover { .. } | Self::RecoverFromOlderCopy { .. } | Self::BeginEmpty { .. } => Effect::Destructive,
        }
    }
}

/// The call in words, for the audit log. The node that writes the line is "this node".
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Placement => f.write_str("read the placement"),
            Self::Troubles => f.write_str("read this node's troubles"),
            Self::LocalShards => f.write_str("list this node's copies"),
            Self::Create { shard, copies } => write!(f, "create shard {shard} with {copies} copies"),
            Self::Delete { shard } => write!(f, "delete shard {shard}"),
            Self::MoveCopy { shard, from, to } => write!(f, "move shard {shard} from node {from} to node {to}"),
            Self::Drain { node } => write!(f, "drain node {node}"),
            Self::Undrain { node } => write!(f, "undrain node {node}"),
            Self::Balance => f.write_str("balance the shards"),
            Self::AddNode { node, address } => write!(f, "add node {node} at `{address}`"),
            Self::ReplaceNode { old, new, address } => write!(f, "replace node {old} by node {new} at `{address}`"),
            Self::RemoveNode { node } => write!(f, "remove node {node}"),
            Self::Verify { shard } => write!(f, "verify shard {shard}"),
            Self::RepairCopy { shard } => write!(f, "repair this node's copy of shard {shard}"),
            Self::BestCopy { shard } => write!(f, "find the best copy of shard {shard}"),
            Self::Recover { shard, copies } => write!(f, "recover shard {shard} with {copies} copies"),
            Self::RecoverFromOlderCopy { shard, copies } => {
                write!(f, "recover shard {shard} from an older copy, with {copies} copies")
            }
            Self::BeginEmpty { shard, copies } => write!(f, "begin shard {shard} empty, with {copies} copies"),
            Self::DiscardOlderCopies { shard } => write!(f, "discard this node's older copies of shard {shard}"),
            Self::BackUp { left_out } if left_out.is_empty() => f.write_str("back up all shards"),
            Self::BackUp { left_out } => write!(f, "back up all shards but {} of them", left_out.len()),
            Self::BackUpLocalCopies { shards } => write!(f, "back up {} of this node's copies", shards.len()),
            Self::Restore { .. } => f.write_str("restore a backup"),
            Self::RestoreShard { shard, copies } => write!(f, "restore shard {shard} with {copies} copies"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients and nodes of different versions exchange these bytes.
    #[test]
    fn the_bytes_on_the_wire_stay_as_they_are() {
        let open = Ask::Open { operation: Operation::Delete { shard: ShardId(7) }, wait: Duration::from_secs(2) };
        let upload = Ask::Upload { job: 5, step: 6, piece: Ok(ByteBuf::from(*b"p")) };
        let asks: [(Ask, &[u8]); _] = [
            (open, b"\xf5sa1\x81\xa4Open\x82\xa9operation\x81\xa6Delete\x81\xa5shard\x07\xa4wait\x82\xa4secs\x02\xa5nanos\0"),
            (Ask::Poll(5), b"\xf5sa1\x81\xa4Poll\x05"),
            (upload, b"\xf5sa1\x81\xa6Upload\x83\xa3job\x05\xa4step\x06\xa5piece\x81\xa2Ok\xc4\x01p"),
        ];
        for (ask, bytes) in asks {
            assert_eq!(ask.encode().unwrap(), bytes);
            assert_eq!(Ask::decode(bytes), Ok(ask));
            assert!(Ask::decode(&bytes[..bytes.len() - 1]).is_err());
        }
        let shard = ShardId(7);
        let states: [(JobState, &[u8]); _] = [
            (JobState::Opened(5), b"\x81\xa6Opened\x05"),
            (JobState::Working { moving: 1, has_leader: true }, b"\x81\xa7Working\x82\xa6moving\x01\xaahas_leader\xc3"),
            (JobState::Offers { shard, backup: 1 }, b"\x81\xa6Offers\x82\xa5shard\x07\xa6backup\x01"),
            (
                JobState::Wants { step: 6, shard: None, offset: 1 },
                b"\x81\xa5Wants\x83\xa4step\x06\xa5shard\xc0\xa6offset\x01",
            ),
            (JobState::done(&()).unwrap(), b"\x81\xa4Done\xc4\x01\xc0"),
            (JobState::failed(ReplicaError::Refused("r".to_owned())), b"\x81\xa6Failed\x81\xa7Refused\xa1r"),
            (JobState::failed(ReplicaError::Stopped), b"\xa4Lost"),
        ];
        for (state, bytes) in states {
            assert_eq!(format::encode([], &state).unwrap(), bytes);
        }
    }

    #[test]
    fn an_ask_has_room_for_one_piece() {
        let upload = |bytes| Ask::Upload { job: u64::MAX, step: u64::MAX, piece: Ok(vec![0; bytes].into()) };
        assert!(Ask::decode(&upload(PIECE).encode().unwrap()).is_ok());
        assert!(Ask::decode(&upload(2 * PIECE).encode().unwrap()).is_err());
    }
}
