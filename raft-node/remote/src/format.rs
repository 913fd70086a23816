//! The bytes of commands and replies. They lie on disks, so a change needs a new tag.
//!
//! ```text
//! command   COMMAND | value
//! reply     index of the command, u64 LE | value, or nothing if it cannot be encoded
//!           index of the command, u64 LE | REJECTED | the reason, as UTF-8
//! ```
//!
//! A value is `MessagePack` with the names of fields and variants. Errors are texts that are safe to print.

use std::fmt::Display;
use std::io::Read;

use raft_core::LogIndex;
use raft_net::harmless;
use rmp_serde::decode::{Deserializer, Error, ReadSlice};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::ReplicaError;

/// 0xf5 is never part of UTF-8, so no text is taken for a command.
pub const COMMAND: [u8; 4] = *b"\xf5ac1";

/// No value of `MessagePack` begins with this byte.
const REJECTED: u8 = 0xc1;
/// Most characters of a rejection's reason. With these, a session can always keep the reply.
const REASON_CHARS: usize = 1000;

const LEFT_OVER: &str = "bytes are left over";

fn text(error: impl Display) -> String {
    harmless(&error.to_string())
}

/// `head`, and then the value.
///
/// # Errors
/// The value cannot be encoded.
pub fn encode<T: Serialize, const N: usize>(head: [u8; N], value: &T) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(128);
    bytes.extend_from_slice(&head);
    rmp_serde::encode::write_named(&mut bytes, value).map_err(text)?;
    Ok(bytes)
}

/// Decodes all of `bytes`. An unknown field is an error: the nodes that know it would come to another state.
///
/// # Errors
/// The tag is missing, or the rest is no `T`.
pub fn decode<T: DeserializeOwned>(tag: [u8; 4], mut bytes: &[u8]) -> Result<T, String> {
    read_tag(tag, &mut bytes)?;
    let mut decoder = Deserializer::from_read_ref(bytes);
    let value = read_value(&mut decoder)?;
    // The decoder does not tell its position. At the end of the bytes, it finds no marker of a further value.
    match bool::deserialize(&mut decoder) {
        Err(Error::InvalidMarkerRead(_)) => Ok(value),
        _ => Err(LEFT_OVER.to_owned()),
    }
}

/// Like [`decode`], for data that is not in memory. It copies each text and byte string once more.
///
/// # Errors
/// As for `decode`, or `data` cannot be read.
pub fn decode_from<T: DeserializeOwned>(tag: [u8; 4], mut data: impl Read) -> Result<T, String> {
    read_tag(tag, &mut data)?;
    let value = read_value(&mut Deserializer::new(&mut data))?;
    if data.read(&mut [0]).map_err(text)? == 0 { Ok(value) } else { Err(LEFT_OVER.to_owned()) }
}

fn read_tag(tag: [u8; 4], data: &mut impl Read) -> Result<(), String> {
    let mut found = [0; 4];
    data.read_exact(&mut found).map_err(text)?;
    if found == tag { Ok(()) } else { Err("it was not written by a `Replica`".to_owned()) }
}

fn read_value<'de, T: DeserializeOwned>(decoder: &mut Deserializer<impl ReadSlice<'de>>) -> Result<T, String> {
    let mut unknown = None;
    let value = serde_ignored::deserialize(decoder, |path| unknown = Some(text(path))).map_err(text)?;
    unknown.map_or(Ok(value), |path| Err(format!("unknown field `{path}`")))
}

/// The reply to the command at `index`.
pub fn encode_reply<T: Serialize>(index: LogIndex, reply: &T) -> Vec<u8> {
    encode(index.0.to_le_bytes(), reply).unwrap_or_else(|why| {
        tracing::error!(%index, why, "the reply to a command cannot be encoded");
        index.0.to_le_bytes().to_vec()
    })
}

/// The reply to the command at `index`, which the application has rolled back.
pub fn encode_rejection(index: LogIndex, reason: &str) -> Vec<u8> {
    let reason: String = reason.chars().take(REASON_CHARS).collect();
    [&index.0.to_le_bytes()[..], &[REJECTED], reason.as_bytes()].concat()
}

/// The reason, if `reply` is from [`encode_rejection`].
pub fn rejection(reply: &[u8]) -> Option<String> {
    let reason = reply.get(size_of::<u64>()..)?.strip_prefix(&[REJECTED])?;
    Some(text(String::from_utf8_lossy(reason)))
}

/// What the caller of a command gets for its `reply`.
///
/// # Errors
/// The command was rejected, or its reply is lost.
pub fn decode_outcome<T: DeserializeOwned>(reply: &[u8]) -> Result<(LogIndex, T), ReplicaError> {
    match rejection(reply) {
        Some(reason) => Err(ReplicaError::Refused(format!("the command was rolled back: {reason}"))),
        None => decode_reply(reply).map_err(ReplicaError::ReplyLost),
    }
}

/// Skips unknown fields, which the leader may have during an upgrade.
///
/// # Errors
/// There is no reply, or it is no `T`.
pub fn decode_reply<T: DeserializeOwned>(bytes: &[u8]) -> Result<(LogIndex, T), String> {
    match bytes.split_first_chunk() {
        Some((index, value)) if !value.is_empty() => {
            Ok((LogIndex(u64::from_le_bytes(*index)), rmp_serde::from_slice(value).map_err(text)?))
        }
        _ => Err("it cannot be encoded".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Old {
        Add { n: u8 },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum New {
        Clear,
        Add {
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<u8>,
            n: u8,
        },
    }

    #[test]
    fn the_stored_bytes_stay_as_they_are() {
        assert_eq!(encode(COMMAND, &Old::Add { n: 7 }).unwrap(), b"\xf5ac1\x81\xa3Add\x81\xa1n\x07");
        assert_eq!(encode_reply(LogIndex(3), &()), b"\x03\0\0\0\0\0\0\0\xc0");
        assert_eq!(encode_rejection(LogIndex(3), "no"), b"\x03\0\0\0\0\0\0\0\xc1no");
    }

    #[test]
    fn a_rejection_is_a_refusal_with_a_short_and_harmless_reason() {
        let reply = encode_rejection(LogIndex(0xc1), &"\n".repeat(100_000));
        assert_eq!(rejection(&reply), Some("\\n".repeat(REASON_CHARS)));
        std::assert_matches!(decode_outcome::<()>(&reply), Err(ReplicaError::Refused(_)));
        assert_eq!(decode_outcome(&encode_reply(LogIndex(0xc1), &0xc1)), Ok((LogIndex(0xc1), 0xc1)));
    }

    #[test]
    fn a_newer_program_reads_old_commands_and_an_older_one_refuses_what_it_does_not_know() {
        let old = encode(COMMAND, &Old::Add { n: 7 }).unwrap();
        assert_eq!(decode(COMMAND, &old[..]), Ok(New::Add { note: None, n: 7 }));
        let as_old = |new| decode::<Old>(COMMAND, &encode(COMMAND, &new).unwrap()[..]);
        assert_eq!(as_old(New::Add { note: None, n: 7 }), Ok(Old::Add { n: 7 }));
        assert_eq!(as_old(New::Add { note: Some(1), n: 7 }), Err("unknown field `note`".to_owned()));
        assert!(as_old(New::Clear).unwrap_err().contains("unknown variant `Clear`"));
    }

    #[test]
    fn a_slice_and_a_stream_get_the_same_verdict() {
        let values = [None, Some(New::Clear), Some(New::Add { note: Some(1), n: 7 })];
        for whole in values.map(|value| encode(COMMAND, &value).unwrap()) {
            let shorter = (0..=whole.len()).map(|end| whole[..end].to_vec());
            let longer = (0..=u8::MAX).map(|byte| [&whole[..], &[byte]].concat());
            for bytes in shorter.chain(longer) {
                let value = decode::<Option<New>>(COMMAND, &bytes).ok();
                assert_eq!(value.is_some(), bytes == whole, "{bytes:?}");
                assert_eq!(value, decode_from(COMMAND, &bytes[..]).ok(), "{bytes:?}");
            }
        }
    }

    #[test]
    fn damaged_bytes_are_an_error() {
        let whole = encode(COMMAND, &Old::Add { n: 7 }).unwrap();
        assert!((0..whole.len()).all(|end| decode::<Old>(COMMAND, &whole[..end]).is_err()));
        assert!(decode::<Old>(COMMAND, &[&whole[..], b"x"].concat()[..]).is_err());
        assert!(decode::<Old>(*b"\xf5as1", &whole[..]).is_err());
        // A list and a text that claim 4 GiB.
        assert!(decode::<Vec<u64>>(COMMAND, &b"\xf5ac1\xdd\xff\xff\xff\xff"[..]).is_err());
        assert!(decode::<String>(COMMAND, &b"\xf5ac1\xdb\xff\xff\xff\xff"[..]).is_err());
    }
}
