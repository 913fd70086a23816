//! What travels between a client and a node, on one bidirectional QUIC stream (ALPN `raft-client/2`).
//!
//! ```text
//! u32 LE length of the rest | u64 LE request id | u8 kind | body
//!
//! request  1 write    group u64 LE | command, exactly as it will stand in the log
//!          2 read     group u64 LE | u8: 0 linearizable, 1 stale, 2 by a lease | query
//!          3 status   group u64 LE
//!          4 transfer group u64 LE | node id u64 LE, 0 for the best
//!          5 member   group u64 LE | postcard [`MemberChange`], of 64 KiB at most
//!          6 snapshot group u64 LE
//!          7 backup   group u64 LE | id of the backup u64 LE | number of the piece u64 LE | u8: 1 if it may be stale (since 0.4.0)
//!          8 bootstrap group u64 LE | u8: 1 for a dry run
//! response 128 done           reply of the state machine, or a postcard [`NodeStatus`]; to a change of the membership, postcard: its index; after a
//!                             transfer the leader's id u64 LE; after a snapshot the index of its last entry u64 LE;
//!                             the bytes of a [`BackupPiece`]; to a bootstrap, postcard: the initial members' addresses by id
//!          129 not leader     postcard: option of (node id, address)
//!          130 busy           u32 LE: milliseconds after which to try again
//!          131 too large      postcard: (size, limit)
//!          132 unknown        (the command may or may not take effect)
//!          133 bad request    UTF-8 text
//!          134 shutting down
//!          135 refused        postcard: (whether it may be accepted later, UTF-8 text)
//!          136 no group       (nothing happened: the group is not open on this node)
//! ```
//!
//! A client sends as many requests as it likes without waiting; responses come in any order and carry the id of their
//! request. Ids are the client's choice and should be distinct among requests in progress. A frame that is too short or
//! of an unknown kind breaks the connection: nothing after it can be trusted. Only a frame that is too long can be
//! skipped, and refused by its id.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use raft_core::{ChangeError, GroupId, Membership, MembershipChange, NodeId};
use serde::{Deserialize, Serialize};

use crate::consistency::Consistency;
use crate::member::MemberInfo;
use raft_core::driver::RequestError;

/// The service has closed the connection without reading anything from it, so a client may repeat any request. Far from
/// the numbers of `raft_net::CloseCode`, with which a program may close a connection that has been served.
pub const CLOSE_TOO_MANY: u32 = 0x3000;

/// The name of the only client that may administer the server, a `Replica` or `Shards`, unless their settings say otherwise.
pub const DEFAULT_ADMINISTRATOR: &str = "admin";

/// Bytes of a frame around its body: length, id and kind.
pub const FRAME_HEADER: usize = 13;
/// What the length field counts besides the body.
const ID_AND_KIND: usize = 9;
/// Length, in bytes, above which a frame's memory is not used again for the next.
const LARGE: usize = 64 << 10;
/// Largest buffer for a frame, as a multiple of the bytes received so far. These are copied each time it grows.
const GROWTH: usize = 8;
/// Longest encoding of a [`MemberChange`], in bytes: enough for hundreds of nodes. It is decoded on the thread of the
/// node's loop, whoever has sent it, and then takes many times the memory.
const MAX_CHANGE: usize = 64 << 10;

const WRITE: u8 = 1;
const READ: u8 = 2;
const STATUS: u8 = 3;
const TRANSFER: u8 = 4;
const MEMBER: u8 = 5;
const SNAPSHOT: u8 = 6;
const BACKUP: u8 = 7;
const BOOTSTRAP: u8 = 8;
const DONE: u8 = 128;
const NOT_LEADER: u8 = 129;
const BUSY: u8 = 130;
const TOO_LARGE: u8 = 131;
const UNKNOWN: u8 = 132;
const BAD_REQUEST: u8 = 133;
const SHUTTING_DOWN: u8 = 134;
const REFUSED: u8 = 135;
const NO_GROUP: u8 = 136;

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Replicate a command.
    Write {
        /// In which group.
        group: GroupId,
        /// The command.
        command: Bytes,
    },
    /// Answer a query.
    Read {
        /// In which group.
        group: GroupId,
        /// How fresh the answer must be.
        consistency: Consistency,
        /// The query.
        query: Bytes,
    },
    /// Report the node's status.
    Status {
        /// In which group.
        group: GroupId,
    },
    /// Transfer leadership.
    Transfer {
        /// In which group.
        group: GroupId,
        /// The new leader; `None`: the node that can take over soonest.
        to: Option<NodeId>,
    },
    /// Make a snapshot, and compact the log.
    Snapshot {
        /// In which group.
        group: GroupId,
    },
    /// Change the membership.
    Member {
        /// In which group.
        group: GroupId,
        /// The change. Boxed, because all other requests are a third of its size, and are moved by the million.
        change: Box<MemberChange>,
    },
    /// Send a piece of a backup. The program `raft-node`, a `Replica` and `Shards` do that; other nodes refuse.
    Backup {
        /// Of which group.
        group: GroupId,
        /// Which piece.
        piece: BackupPiece,
    },
    /// Bootstrap a cluster with the initial members in the node's settings, unless the node has a cluster. Only the program
    /// `raft-node` does that; other nodes refuse.
    Bootstrap {
        /// Which group.
        group: GroupId,
        /// Only name the initial members, and change nothing.
        is_dry_run: bool,
    },
}

/// Names a piece of a backup. A client asks for one piece after the other, until it gets an empty one. It may ask for the
/// same piece again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupPiece {
    /// Tells the backup from the client's other ones.
    pub backup: u64,
    /// The request for piece 0 begins the backup.
    pub number: u64,
    /// Whether the backup may lack writes that were acknowledged before it began. Then the node needs no majority.
    pub may_be_stale: bool,
}

impl BackupPiece {
    /// The piece with which a `backup` begins.
    pub fn first(backup: u64, may_be_stale: bool) -> Self {
        BackupPiece { backup, number: 0, may_be_stale }
    }

    /// The piece after this one.
    #[must_use]
    pub fn next(self) -> Self {
        BackupPiece { number: self.number.saturating_add(1), ..self }
    }
}

/// A change of the membership; see [`MembershipChange`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChange {
    /// Nodes that become voters.
    pub voters: Vec<NodeId>,
    /// Nodes that become learners: they get the log and have no vote.
    pub learners: Vec<NodeId>,
    /// Nodes that are removed.
    pub removed: Vec<NodeId>,
    /// New information about members, above all their addresses. It replaces what was known.
    pub info: Vec<(NodeId, MemberInfo)>,
    /// The [`NodeStatus::identity`] of each node that joins, since other nodes may have had the same id.
    pub identities: Vec<(NodeId, u64)>,
    /// Make the change although the cluster may be left without a quorum; see [`MembershipChange::forced`].
    pub forced: bool,
}

impl From<MemberChange> for MembershipChange {
    fn from(change: MemberChange) -> Self {
        let MemberChange { voters, learners, removed, info, identities, forced } = change;
        let info = info.into_iter().map(|(id, info)| (id, info.encode())).collect();
        MembershipChange { voters, learners, removed, info, identities, forced }
    }
}

/// What a node responds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[repr(u64)] // With a tag of one byte, each move copies overlapping pieces, which stalls the processor.
pub enum Response {
    /// Done. The body is the state machine's reply; for other requests see the [module](self).
    Done(Bytes),
    /// Nothing happened; ask the leader.
    NotLeader {
        /// Id and address of the leader, as far as this node knows.
        hint: Option<(NodeId, String)>,
    },
    /// Nothing happened; try again later.
    Busy {
        /// How long to wait, about. A node says 1 ms to 1 s; a client should wait at least as long, and longer if that
        /// was in vain. On the wire it is in whole milliseconds, rounded up, up to 2^32 - 1 of them.
        retry_after: Duration,
    },
    /// Nothing happened: the request is too large, and will never be accepted.
    TooLarge {
        /// Size, in bytes.
        size: u64,
        /// Limit, in bytes.
        limit: u64,
    },
    /// The command may or may not take effect.
    Unknown,
    /// Nothing happened: the request makes no sense to this node.
    BadRequest(String),
    /// Nothing happened; the node stops, ask the others.
    ShuttingDown,
    /// Nothing happened; the group is not open on this node, ask the others.
    NoGroup,
    /// Nothing happened: the change is not possible, or not now.
    Refused {
        /// Whether it may be accepted later, without anybody doing anything.
        later: bool,
        /// Why.
        why: String,
    },
}

/// What a node knows of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: String,
    /// Version of its program.
    pub version: String,
    /// `leader`, `follower`, `pre-candidate` or `candidate`.
    pub role: String,
    /// Its current term.
    pub term: u64,
    /// The leader of that term, if it knows one.
    pub leader: Option<NodeId>,
    /// Index of the last committed entry that it knows of.
    pub commit_index: u64,
    /// Index of the last entry that its state machine has applied.
    pub applied_index: u64,
    /// Index of the last entry in its log.
    pub last_index: u64,
    /// Index of the last entry on its disk.
    pub durable_index: u64,
    /// The members of the cluster, as far as it knows.
    pub members: BTreeMap<NodeId, Member>,
    /// Index of the log entry that this membership comes from, committed or not.
    pub membership_index: u64,
    /// Tells this node from others that have had the same id: 0 for a founder of the cluster, otherwise a number that
    /// is drawn for each empty disk.
    pub identity: u64,
    /// When it leads: the highest entry known to be on each follower's disk.
    pub followers: BTreeMap<NodeId, u64>,
    /// When it leads: what each follower lacks.
    pub lags: BTreeMap<NodeId, Lag>,
    /// When it leads: the node to which it is transferring leadership.
    pub transferring_to: Option<NodeId>,
    /// Why it cannot serve clients at present, in words; empty when it can. A remedy or a further reason follows a semicolon.
    pub not_ready: String,
    /// Snapshots that are under way.
    pub snapshots: Vec<SnapshotTransfer>,
    /// When it leads: which followers need a snapshot and did not get the last one, and why.
    pub unsent_snapshots: BTreeMap<NodeId, String>,
    /// Nodes that refuse to talk to it, and the reason that each gives.
    pub refusals: BTreeMap<NodeId, String>,
    /// Counters since its start, by name. [`Facts`](crate::facts::Facts) decodes those that describe the node.
    pub metrics: BTreeMap<String, u64>,
}

impl NodeStatus {
    /// Whether the node believes that it leads.
    pub fn is_leader(&self) -> bool {
        self.role == "leader"
    }

    /// [`not_ready`](Self::not_ready) in two parts: the first cause, and all that follows it.
    pub fn cause_and_remedy(&self) -> (&str, &str) {
        self.not_ready.split_once("; ").unwrap_or((&self.not_ready, ""))
    }

    /// Whether the node has a vote by a committed membership, with the data directory that it has now.
    pub fn has_vote(&self) -> bool {
        let own = self.members.get(&self.node).filter(|member| member.identity == self.identity);
        own.is_some_and(Member::is_voter) && self.membership_index <= self.commit_index
    }
}

/// What a follower lacks of the leader's log: entries that are not known to be on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// Number of these entries. Only an upper bound while [`NodeStatus::followers`] has 0 for the follower, which has then
    /// acknowledged nothing to this leader.
    pub entries: u64,
    /// Their size, in bytes; 0 if the leader cannot even guess.
    pub bytes: u64,
    /// Whether `bytes` is a guess: the leader does not have all of them in memory, and takes the others to be as large.
    pub is_guess: bool,
    /// Whether it gets a snapshot, because the leader's log does not hold all of these entries (any more).
    pub needs_snapshot: bool,
    /// Milliseconds since the leader last heard from it; 0 when that is no longer than usual (an election timeout), or
    /// when the group sleeps. The other fields then go by what it acknowledged before.
    pub silent_ms: u64,
}

/// A snapshot that is under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTransfer {
    /// The other end.
    pub peer: NodeId,
    /// Whether this node sends it; otherwise it receives it.
    pub outgoing: bool,
    /// Bytes that have been sent, or received.
    pub bytes: u64,
    /// Bytes in all; 0 while that is not known, since the snapshot is still being made.
    pub total: u64,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// `voter`; `learner`, which gets the log and has no vote; or, while the membership changes, `incoming` or
    /// `outgoing` for a voter of only the new or only the old configuration.
    pub role: String,
    /// Where the others reach it, `host:port`; empty when that is not known.
    pub address: String,
    /// What people call it; empty when it has no name.
    pub name: String,
    /// Its [`NodeStatus::identity`], which tells it from other nodes that have had the same id.
    pub identity: u64,
}

impl Member {
    /// All members of a `membership`.
    pub fn all_of(membership: &Membership) -> BTreeMap<NodeId, Member> {
        let role = |id: &NodeId| match (membership.voters().contains(id), membership.outgoing().contains(id)) {
            (true, false) if membership.is_joint() => "incoming",
            (true, _) => "voter",
            (false, true) => "outgoing",
            (false, false) => "learner",
        };
        let member = |id: NodeId| {
            let MemberInfo { address, name } = MemberInfo::decode(&membership.info(id)).unwrap_or_default();
            (id, Member { role: role(&id).to_owned(), address, name, identity: membership.identity(id) })
        };
        membership.members().into_iter().map(member).collect()
    }

    /// Its address and its name.
    pub fn info(&self) -> MemberInfo {
        MemberInfo { address: self.address.clone(), name: self.name.clone() }
    }

    /// Whether it has a vote, and is neither getting nor losing it.
    pub fn is_voter(&self) -> bool {
        self.role == "voter"
    }

    /// Whether it has no vote, and is not getting one.
    pub fn is_learner(&self) -> bool {
        self.role == "learner"
    }

    /// Whether it has a vote in the old configuration, or in the only one.
    pub fn votes_before_change(&self) -> bool {
        self.is_voter() || self.role == "outgoing"
    }

    /// Whether it has a vote in the new configuration, or in the only one.
    pub fn votes_after_change(&self) -> bool {
        self.is_voter() || self.role == "incoming"
    }
}

/// Why a frame cannot be read. The connection can only go on after [`TooLong`](Self::TooLong).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Longer than the reader's limit.
    #[error("a frame of {length} bytes is over the limit of {limit}")]
    TooLong {
        /// Length that the frame claims, in bytes.
        length: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// Too short for what it has to contain.
    #[error("a frame of kind {0} is too short")]
    TooShort(u8),
    /// There is no such kind, or it is not sent in this direction.
    #[error("a frame of unknown kind {0}")]
    Kind(u8),
    /// The body is not what the kind demands.
    #[error("a frame of kind {0} has a malformed body")]
    Body(u8),
}

/// One frame, still undecoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Id of the request.
    pub id: u64,
    kind: u8,
    body: Bytes,
}

/// Cuts a stream of bytes into frames.
///
/// Its memory grows with what was received, whatever lengths are claimed. Before each [`push`](Self::push), call
/// [`next_frame`](Self::next_frame) until it returns `None`: only that last call releases the memory of long frames.
#[derive(Debug)]
pub struct FrameReader {
    buf: BytesMut,
    limit: usize,
    /// Length of the frame that has arrived in part, in bytes and with its length field; 0 while that is unknown.
    expected: usize,
    /// Whether a frame longer than `LARGE` was taken from the present `buf`.
    took_large: bool,
    /// Bytes that have yet to come of a frame that is skipped.
    skipped: usize,
}

impl FrameReader {
    /// Refuses frames of more than `limit` bytes (without the length field).
    pub fn new(limit: usize) -> Self {
        FrameReader { buf: BytesMut::new(), limit, expected: 0, took_large: false, skipped: 0 }
    }

    /// Appends bytes that have arrived.
    pub fn push(&mut self, bytes: &[u8]) {
        let skipped = self.skipped.min(bytes.len());
        self.skipped -= skipped;
        let bytes = &bytes[skipped..];
        if self.buf.capacity() - self.buf.len() < bytes.len() {
            let received = self.buf.len() + bytes.len();
            let room = self.expected.min(GROWTH * received).max(received);
            self.buf.reserve(room - self.buf.len());
        }
        self.buf.extend_from_slice(bytes);
    }

    /// Whether a frame has arrived only in part.
    pub fn has_part(&self) -> bool {
        !self.buf.is_empty() || self.skipped > 0
    }

    /// Received bytes that [`next_frame`](Self::next_frame) has not taken yet.
    pub fn part_len(&self) -> usize {
        self.buf.len()
    }

    /// Skips the next frame, of which the rest may have yet to come. Returns its id, by which it can be refused;
    /// `None`, and nothing is skipped, if not even that has come.
    pub fn skip_frame(&mut self) -> Option<u64> {
        let length = u32::from_le_bytes(*self.buf.first_chunk()?) as usize;
        let id = u64::from_le_bytes(*self.buf.get(4..)?.first_chunk()?);
        let here = self.buf.len().min(4 + length);
        self.took_large |= here > LARGE;
        self.buf.advance(here);
        self.skipped = 4 + length - here;
        Some(id)
    }

    /// The next complete frame, if there is one. After an error the stream is of no further use, unless it is
    /// [`FrameError::TooLong`] and the frame is [skipped](Self::skip_frame).
    ///
    /// # Errors
    /// [`FrameError`].
    #[inline]
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(&length) = self.buf.first_chunk() else {
            self.keep_part(0);
            return Ok(None);
        };
        let length = u32::from_le_bytes(length) as usize;
        if length > self.limit {
            return Err(FrameError::TooLong { length, limit: self.limit });
        }
        if length < ID_AND_KIND {
            return Err(FrameError::TooShort(0));
        }
        if self.buf.len() < 4 + length {
            self.keep_part(4 + length);
            return Ok(None);
        }
        self.took_large |= length > LARGE;
        self.buf.advance(4);
        let mut body = self.buf.split_to(length).freeze();
        let (id, kind) = (body.get_u64_le(), body.get_u8());
        Ok(Some(Frame { id, kind, body }))
    }

    /// Notes that the next frame is incomplete. `total` is its length with the length field, in bytes; 0 while that is
    /// unknown.
    fn keep_part(&mut self, total: usize) {
        self.expected = total;
        if std::mem::take(&mut self.took_large) {
            // Otherwise this part would keep the long frame's memory alive, and `reserve` would use that again, for as
            // long as the connection lasts.
            self.buf = BytesMut::from(&self.buf[..]);
        }
    }
}

impl Frame {
    /// Reads it as a request.
    ///
    /// # Errors
    /// [`FrameError`]. After [`FrameError::TooLong`] the stream can go on.
    #[inline]
    pub fn into_request(self) -> Result<Request, FrameError> {
        let Frame { kind, mut body, .. } = self;
        let too_short = |_| FrameError::TooShort(kind);
        if !(WRITE..=BOOTSTRAP).contains(&kind) {
            return Err(FrameError::Kind(kind));
        }
        let group = GroupId(body.try_get_u64_le().map_err(too_short)?);
        Ok(match kind {
            WRITE => Request::Write { group, command: body },
            READ => {
                let consistency = match body.try_get_u8().map_err(too_short)? {
                    0 => Consistency::Linearizable,
                    1 => Consistency::Stale,
                    2 => Consistency::Lease,
                    _ => return Err(FrameError::Body(kind)),
                };
                Request::Read { group, consistency, query: body }
            }
            MEMBER if body.len() > MAX_CHANGE => {
                return Err(FrameError::TooLong { length: body.len(), limit: MAX_CHANGE });
            }
            MEMBER => {
                let change = postcard::from_bytes_exact(&body).map_err(|_| FrameError::Body(kind))?;
                Request::Member { group, change }
            }
            TRANSFER => {
                let to = body.try_get_u64_le().map_err(too_short)?;
                if !body.is_empty() {
                    return Err(FrameError::Body(kind));
                }
                Request::Transfer { group, to: Some(NodeId(to)).filter(|to| to.0 != 0) }
            }
            BACKUP => {
                let backup = body.try_get_u64_le().map_err(too_short)?;
                let number = body.try_get_u64_le().map_err(too_short)?;
                let [may_be_stale @ (0 | 1)] = body[..] else { return Err(FrameError::Body(kind)) };
                Request::Backup { group, piece: BackupPiece { backup, number, may_be_stale: may_be_stale == 1 } }
            }
            BOOTSTRAP => {
                let [is_dry_run @ (0 | 1)] = body[..] else { return Err(FrameError::Body(kind)) };
                Request::Bootstrap { group, is_dry_run: is_dry_run == 1 }
            }
            STATUS if body.is_empty() => Request::Status { group },
            SNAPSHOT if body.is_empty() => Request::Snapshot { group },
            _ => return Err(FrameError::Body(kind)),
        })
    }

    /// Reads it as a response.
    ///
    /// # Errors
    /// [`FrameError`].
    pub fn into_response(self) -> Result<Response, FrameError> {
        let Frame { kind, body, .. } = self;
        let malformed = |_| FrameError::Body(kind);
        Ok(match kind {
            DONE => Response::Done(body),
            NOT_LEADER => Response::NotLeader { hint: postcard::from_bytes(&body).map_err(malformed)? },
            TOO_LARGE => {
                let (size, limit) = postcard::from_bytes(&body).map_err(malformed)?;
                Response::TooLarge { size, limit }
            }
            REFUSED => {
                let (later, why) = postcard::from_bytes(&body).map_err(malformed)?;
                Response::Refused { later, why }
            }
            BAD_REQUEST => Response::BadRequest(String::from_utf8_lossy(&body).into_owned()),
            BUSY => {
                let millis = <[u8; 4]>::try_from(&body[..]).map_err(|_| FrameError::Body(kind))?;
                Response::Busy { retry_after: Duration::from_millis(u32::from_le_bytes(millis).into()) }
            }
            UNKNOWN | SHUTTING_DOWN | NO_GROUP if !body.is_empty() => return Err(FrameError::Body(kind)),
            UNKNOWN => Response::Unknown,
            SHUTTING_DOWN => Response::ShuttingDown,
            NO_GROUP => Response::NoGroup,
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}

impl Request {
    /// The name of its variant, for logs.
    pub fn kind(&self) -> &'static str {
        match self {
            Request::Write { .. } => "Write",
            Request::Read { .. } => "Read",
            Request::Status { .. } => "Status",
            Request::Transfer { .. } => "Transfer",
            Request::Snapshot { .. } => "Snapshot",
            Request::Member { .. } => "Member",
            Request::Backup { .. } => "Backup",
            Request::Bootstrap { .. } => "Bootstrap",
        }
    }

    /// The group that it is for.
    pub fn group(&self) -> GroupId {
        match self {
            Request::Write { group, .. }
            | Request::Read { group, .. }
            | Request::Status { group }
            | Request::Snapshot { group }
            | Request::Backup { group, .. }
            | Request::Bootstrap { group, .. }
            | Request::Transfer { group, .. }
            | Request::Member { group, .. } => *group,
        }
    }

    /// Makes it a request for another group.
    pub fn set_group(&mut self, other: GroupId) {
        match self {
            Request::Write { group, .. }
            | Request::Read { group, .. }
            | Request::Status { group }
            | Request::Snapshot { group }
            | Request::Backup { group, .. }
            | Request::Bootstrap { group, .. }
            | Request::Transfer { group, .. }
            | Request::Member { group, .. } => *group = other,
        }
    }

    /// Appends the request as a frame. `None` (and nothing appended) if it is longer than a frame can be (4 GiB).
    pub fn encode_to(&self, id: u64, out: &mut BytesMut) -> Option<()> {
        match self {
            Request::Write { group, command } => frame(out, id, WRITE, &[&group.0.to_le_bytes(), command]),
            Request::Read { group, consistency, query } => {
                let consistency = match consistency {
                    Consistency::Linearizable => 0,
                    Consistency::Stale => 1,
                    Consistency::Lease => 2,
                };
                frame(out, id, READ, &[&group.0.to_le_bytes(), &[consistency], query])
            }
            Request::Status { group } => frame(out, id, STATUS, &[&group.0.to_le_bytes()]),
            Request::Snapshot { group } => frame(out, id, SNAPSHOT, &[&group.0.to_le_bytes()]),
            Request::Backup { group, piece } => {
                let numbers = [group.0, piece.backup, piece.number].map(u64::to_le_bytes);
                frame(out, id, BACKUP, &[numbers.as_flattened(), &[piece.may_be_stale.into()]])
            }
            Request::Bootstrap { group, is_dry_run } => {
                frame(out, id, BOOTSTRAP, &[&group.0.to_le_bytes(), &[u8::from(*is_dry_run)]])
            }
            Request::Member { group, change } => {
                let change = postcard::to_vec(change).ok()?;
                frame(out, id, MEMBER, &[&group.0.to_le_bytes(), &change])
            }
            Request::Transfer { group, to } => {
                let to = to.map_or(0, |to| to.0);
                frame(out, id, TRANSFER, &[&group.0.to_le_bytes(), &to.to_le_bytes()])
            }
        }
    }
}

impl Response {
    /// Appends the response as a frame.
    pub fn encode_to(&self, id: u64, out: &mut BytesMut) {
        let (kind, text) = match self {
            Response::Done(body) => return encode_done(id, body, out),
            Response::NotLeader { hint } => return encode_parts(id, NOT_LEADER, hint, out),
            Response::Refused { later, why } => return encode_parts(id, REFUSED, &(later, why), out),
            Response::Busy { retry_after } => return encode_busy(id, *retry_after, out),
            Response::TooLarge { size, limit } => return encode_parts(id, TOO_LARGE, &(size, limit), out),
            Response::BadRequest(why) => (BAD_REQUEST, why.as_str()),
            Response::Unknown => (UNKNOWN, ""),
            Response::ShuttingDown => (SHUTTING_DOWN, ""),
            Response::NoGroup => (NO_GROUP, ""),
        };
        // A short text fits into a frame.
        let _ = frame(out, id, kind, &[text.as_bytes()]);
    }

    /// The response to a request that failed. `address` tells where a node can be reached.
    pub fn from_error(error: &RequestError, address: impl Fn(NodeId) -> Option<String>) -> Self {
        match *error {
            RequestError::NotLeader { hint } => {
                Response::NotLeader { hint: hint.and_then(|id| Some((id, address(id)?))) }
            }
            RequestError::Busy { retry_after } => Response::Busy { retry_after },
            RequestError::TooLarge { size, limit } => Response::TooLarge { size: size as u64, limit: limit as u64 },
            RequestError::ShuttingDown => Response::ShuttingDown,
            RequestError::Change(error) => Response::Refused { later: may_pass(&error), why: error.to_string() },
            // `OutcomeUnknown`, and whatever this protocol cannot tell more exactly.
            _ => Response::Unknown,
        }
    }
}

/// Whether what stands in the way of a change may go away by itself.
pub fn may_pass(error: &ChangeError) -> bool {
    matches!(
        error,
        ChangeError::TooEarly
            | ChangeError::InProgress { .. }
            | ChangeError::Transferring { .. }
            | ChangeError::Silent(_)
            | ChangeError::NotCaughtUp { .. }
            | ChangeError::NeedsSnapshot(_)
            | ChangeError::CatchingUp(_)
            | ChangeError::LacksBytes { .. }
            | ChangeError::QuorumAtRisk { .. }
            | ChangeError::NoWayBack { .. }
    )
}

/// Appends a [`Response::Done`], without the detour over owned bytes.
pub fn encode_done(id: u64, body: &[u8], out: &mut BytesMut) {
    if frame(out, id, DONE, &[body]).is_none() {
        // No state machine should answer with 4 GiB, but the client must not wait for ever.
        Response::BadRequest("the answer is longer than a frame can be".into()).encode_to(id, out);
    }
}

/// Rounds up to whole milliseconds, so that no client comes back before `retry_after`.
fn encode_busy(id: u64, retry_after: Duration, out: &mut BytesMut) {
    let millis = u32::try_from(retry_after.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX);
    // Four bytes fit into a frame.
    let _ = frame(out, id, BUSY, &[&millis.to_le_bytes()]);
}

fn encode_parts<T: Serialize>(id: u64, kind: u8, parts: &T, out: &mut BytesMut) {
    // Writing plain numbers and a short text to memory does not fail; an empty body would only be refused by the client.
    let body = postcard::to_vec(parts).unwrap_or_default();
    let _ = frame(out, id, kind, &[&body]);
}

#[inline]
fn frame(out: &mut BytesMut, id: u64, kind: u8, parts: &[&[u8]]) -> Option<()> {
    let length = ID_AND_KIND + parts.iter().map(|part| part.len()).sum::<usize>();
    let mut header = [kind; FRAME_HEADER];
    header[..4].copy_from_slice(&u32::try_from(length).ok()?.to_le_bytes());
    header[4..12].copy_from_slice(&id.to_le_bytes());
    out.reserve(4 + length);
    out.extend_from_slice(&header);
    parts.iter().for_each(|part| out.extend_from_slice(part));
    Some(())
}

#[cfg(test)]
mod tests;
