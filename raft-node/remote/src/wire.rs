//! What a [`Remote`](crate::Remote) puts into the writes and reads of the client protocol.
//!
//! ```text
//! write    SUBMIT | session, u64 LE | serial number, u64 LE | command
//!          OPEN | command             asks for a session; the command is only shown, for the client's rights
//!   done   the `Answer` of the sessions, which holds the reply
//! read     QUERY | value
//!   done   index of the state that was read, u64 LE | value
//! read     QUERY_CURSOR | value
//!   done   postcard: the cursor of the state that was read | the same as for QUERY
//! read     WATCH or WATCH_CURSOR | a poll for changes: see the module `poll`
//! either   COUNTED | number of shards, u32 LE | one of the above      from a client that sets that number
//! ```
//!
//! None of these bytes is stored. The serving node decodes the command, and writes the log entry itself.

use std::io::{self, Write};

use bytes::Bytes;
use raft_core::LogIndex;
use raft_net::harmless;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::cursor::Cursor;
use crate::error::ReplicaError;
use crate::format;

const SUBMIT: [u8; 4] = *b"\xf5rs1";
const OPEN: [u8; 4] = *b"\xf5ro1";
/// The tag of a query.
pub const QUERY: [u8; 4] = *b"\xf5rq1";
/// The tag of a query whose answer comes with a cursor.
pub const QUERY_CURSOR: [u8; 4] = *b"\xf5rq2";
/// The tags of a poll for changes.
pub(crate) const WATCH: [u8; 4] = *b"\xf5rw1";
pub(crate) const WATCH_CURSOR: [u8; 4] = *b"\xf5rw2";
const COUNTED: [u8; 4] = *b"\xf5rn1";
/// What all tags begin with.
const FAMILY: [u8; 2] = *b"\xf5r";

/// Most levels of lists, maps, structs and variants in a client's value. Each level takes stack on every node.
const DEEPEST: usize = 100;
/// Longest query, in bytes. A node's port refuses a longer one.
const QUERY_BYTES: usize = 64 << 10;
/// Longest reply to a command, in bytes. With its framing, it fits into the longest response that a client takes.
const REPLY_BYTES: usize = (64 << 20) - 64;
/// Longest answer to a query, in bytes.
pub const ANSWER_BYTES: usize = 32 << 20;

/// Whether a command or a query of the client protocol comes from a `Remote`.
pub fn is_remote(body: &[u8]) -> bool {
    body.starts_with(&FAMILY)
}

/// Puts the number of shards that a client sets, if it sets one, in front of the `body` of its call.
pub(crate) fn with_shard_count(count: Option<u32>, body: Bytes) -> Bytes {
    match count {
        Some(count) => [&COUNTED[..], &count.to_le_bytes(), &body].concat().into(),
        None => body,
    }
}

/// Takes the client's number of shards off the `body` of a call, if that has one. What remains [is remote](is_remote), too.
pub fn take_shard_count(body: &mut Bytes) -> Option<u32> {
    let (count, call) = body.strip_prefix(&COUNTED)?.split_first_chunk().filter(|(_, call)| is_remote(call))?;
    let count = u32::from_le_bytes(*count);
    *body = body.slice_ref(call);
    Some(count)
}

/// Whether only a node that can give out and check cursors can answer this read.
pub fn needs_cursor(body: &[u8]) -> bool {
    body.starts_with(&QUERY_CURSOR) || body.starts_with(&WATCH_CURSOR)
}

/// The place of a command in a client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The id of the session.
    pub session: u64,
    /// It rises with each command of the session.
    pub serial: u64,
}

/// The body of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Submission<'a> {
    /// `None` asks for a session, and nothing is applied.
    pub place: Option<Place>,
    /// From [`encode_command`].
    pub command: &'a [u8],
}

impl<'a> Submission<'a> {
    /// The bytes to send.
    pub fn encode(&self) -> Bytes {
        match self.place {
            Some(Place { session, serial }) => {
                [&SUBMIT[..], &session.to_le_bytes(), &serial.to_le_bytes(), self.command].concat().into()
            }
            None => [&OPEN, self.command].concat().into(),
        }
    }

    /// `None` if `body` is no submission.
    pub fn decode(body: &'a [u8]) -> Option<Self> {
        if let Some(command) = body.strip_prefix(&OPEN) {
            return Some(Submission { place: None, command });
        }
        let (session, rest) = body.strip_prefix(&SUBMIT)?.split_first_chunk()?;
        let (serial, command) = rest.split_first_chunk()?;
        let place = Place { session: u64::from_le_bytes(*session), serial: u64::from_le_bytes(*serial) };
        Some(Submission { place: Some(place), command })
    }
}

/// A caller's command, for a [`Submission`].
///
/// # Errors
/// The command cannot be encoded.
pub fn encode_command(command: &impl Serialize) -> Result<Vec<u8>, ReplicaError> {
    format::encode(format::COMMAND, command)
        .map_err(|why| ReplicaError::Refused(format!("the command cannot be encoded: {why}")))
}

/// The index and the reply of a command that was applied.
///
/// # Errors
/// The command was rejected, or the reply is too long, or no `R`.
pub fn decode_reply<R: DeserializeOwned>(reply: &[u8]) -> Result<(LogIndex, R), ReplicaError> {
    if reply.len() > REPLY_BYTES {
        return Err(ReplicaError::ReplyLost(format!("it has more than {REPLY_BYTES} bytes")));
    }
    format::decode_outcome(reply)
}

/// The body of a read with a caller's query. The `tag` is [`QUERY`] or [`QUERY_CURSOR`].
///
/// # Errors
/// The query is too long, or cannot be encoded.
pub fn encode_query(tag: [u8; 4], query: &impl Serialize) -> Result<Vec<u8>, ReplicaError> {
    encode_within(QUERY_BYTES, &tag, query)
        .map_err(|why| ReplicaError::Refused(format!("the query cannot be encoded: {why}")))
}

/// Reads what [`encode_answer`] has written.
///
/// # Errors
/// The answer is no `A`.
pub fn decode_answer<A: DeserializeOwned>(answer: &[u8]) -> Result<(LogIndex, A), ReplicaError> {
    format::decode_reply(answer).map_err(|why| ReplicaError::Refused(format!("the answer cannot be decoded: {why}")))
}

/// Like [`decode_answer`], for a query with the tag [`QUERY_CURSOR`].
///
/// # Errors
/// The answer is no `A`.
pub fn decode_answer_with_cursor<A: DeserializeOwned>(answer: &[u8]) -> Result<(Cursor, A), ReplicaError> {
    let (cursor, answer) = postcard::take_from_bytes(answer)
        .map_err(|error| ReplicaError::Refused(format!("the answer has no cursor: {error:?}")))?;
    Ok((cursor, decode_answer(answer)?.1))
}

/// Like [`format::decode`], for a client's bytes. A value that is nested too deeply would overflow the stack, which ends
/// the process. The decoder's own limit does not count the variants of enums.
///
/// # Errors
/// The value is nested too deeply, or no `T`.
pub fn decode_untrusted<T: DeserializeOwned>(tag: [u8; 4], bytes: &[u8]) -> Result<T, String> {
    let value = bytes.strip_prefix(&tag).ok_or("it was not written by a `Remote` of this version")?;
    let mut skimming = rmp_serde::Deserializer::from_read_ref(value);
    skimming.set_max_depth(DEEPEST + 1);
    match IgnoredAny::deserialize(&mut skimming) {
        Ok(IgnoredAny) => format::decode(tag, bytes),
        Err(rmp_serde::decode::Error::DepthLimitExceeded) => {
            Err(format!("it is nested more than {DEEPEST} levels deep"))
        }
        Err(error) => Err(harmless(&error.to_string())),
    }
}

/// The state that a query has read.
#[derive(Clone, Copy, Debug)]
pub struct ReadAt {
    /// Its last entry.
    pub index: LogIndex,
    /// Its cursor, if the query has the tag [`QUERY_CURSOR`].
    pub cursor: Option<Cursor>,
}

/// The answer to a query.
///
/// # Errors
/// The answer is too long, or cannot be encoded.
pub fn encode_answer<T: Serialize>(at: ReadAt, answer: &T) -> Result<Vec<u8>, String> {
    let index = at.index.0.to_le_bytes();
    let Some(cursor) = at.cursor else { return encode_within(ANSWER_BYTES, &index, answer) };
    let cursor = postcard::to_vec(&cursor).map_err(|error| format!("{error:?}"))?;
    encode_within(ANSWER_BYTES + cursor.len(), &[&cursor[..], &index].concat(), answer)
}

/// Like [`format::encode`], but gives up beyond `limit` bytes.
///
/// # Errors
/// The value is too long, or cannot be encoded.
pub fn encode_within<T: Serialize>(limit: usize, head: &[u8], value: &T) -> Result<Vec<u8>, String> {
    let mut out = Limited { bytes: Vec::with_capacity(128), limit, is_full: false };
    out.bytes.extend_from_slice(head);
    match rmp_serde::encode::write_named(&mut out, value) {
        Ok(()) => Ok(out.bytes),
        Err(_) if out.is_full => Err(format!("it has more than {limit} bytes")),
        Err(error) => Err(harmless(&error.to_string())),
    }
}

/// Takes `limit` bytes at most.
struct Limited {
    bytes: Vec<u8>,
    limit: usize,
    is_full: bool,
}

impl Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + bytes.len() > self.limit {
            self.is_full = true;
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: ReadAt = ReadAt { index: LogIndex(3), cursor: None };

    #[test]
    fn the_bytes_on_the_wire_stay_as_they_are() {
        let place = Some(Place { session: 7, serial: 258 });
        let cases: [(Submission, &[u8]); 2] = [
            (Submission { place, command: b"c" }, b"\xf5rs1\x07\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0c"),
            (Submission { place: None, command: b"c" }, b"\xf5ro1c"),
        ];
        for (submission, bytes) in cases {
            assert_eq!(submission.encode(), bytes);
            assert_eq!(Submission::decode(bytes), Some(submission));
            assert_eq!(Submission::decode(&bytes[..bytes.len() - 2]), None);
        }
        let plain = b"\x03\0\0\0\0\0\0\0\x07";
        assert_eq!(encode_answer(AT, &7).unwrap(), plain);
        let cursor = Cursor::unnamed(LogIndex(3));
        let answer = encode_answer(ReadAt { cursor: Some(cursor), ..AT }, &7).unwrap();
        assert_eq!(answer, [&postcard::to_vec(&cursor.to_string()).unwrap()[..], plain].concat());
        assert_eq!(decode_answer_with_cursor(&answer), Ok((cursor, 7)));
        assert_eq!(encode_query(QUERY_CURSOR, &7).unwrap(), b"\xf5rq2\x07");
    }

    #[test]
    fn the_number_of_shards_goes_in_front_of_a_call_and_uncovers_nothing_else() {
        let call = Bytes::from_static(b"\xf5rq1q");
        assert_eq!(with_shard_count(None, call.clone()), call);
        let mut body = with_shard_count(Some(258), call.clone());
        assert_eq!(body, &b"\xf5rn1\x02\x01\0\0\xf5rq1q"[..]);
        assert_eq!((take_shard_count(&mut body), &body), (Some(258), &call));
        for other in [&b"\xf5rq1q"[..], b"\xf5rn1\x02\x01", b"\xf5rn1\x02\x01\0\0\xf5ac1c"] {
            let mut body = Bytes::from_static(other);
            assert_eq!((take_shard_count(&mut body), &body[..]), (None, other));
        }
    }

    #[test]
    fn a_value_that_would_overflow_the_stack_is_refused() {
        #[derive(Debug, Deserialize)]
        enum Chain {
            E,
            L(#[expect(dead_code)] Box<Chain>),
        }
        let nested = |depth| [&QUERY[..], &b"\x81\xa1L".repeat(depth), b"\xa1E"].concat();
        assert!(decode_untrusted::<Chain>(QUERY, &nested(DEEPEST)).is_ok());
        for depth in [DEEPEST + 1, 1_000_000] {
            assert!(decode_untrusted::<Chain>(QUERY, &nested(depth)).unwrap_err().contains("nested"));
        }
    }

    #[test]
    fn an_answer_has_a_limit() {
        let megabyte = "x".repeat(1 << 20);
        assert!(encode_answer(AT, &[&megabyte; 31]).is_ok());
        assert!(encode_answer(AT, &[&megabyte; 32]).unwrap_err().contains("more than"));
    }
}
