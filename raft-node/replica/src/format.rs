//! The bytes of commands, replies and snapshots. They lie on disks, so a change needs a new tag.
//!
//! ```text
//! command   COMMAND | value
//! entry     REQUIRE_VERSION | version, u32 LE
//!           CHECKSUM | id of the request, u32 LE
//!           TICK
//! snapshot  VERSION_HEAD | version, u32 LE (both only from version 1 on) | the sessions, as `Once` has them | state
//! state     STATE | value, unless the application has a format of its own
//! reply     index of the command, u64 LE | value, or nothing if it cannot be encoded
//! ```
//!
//! A value is `MessagePack` with the names of fields and variants. Errors are texts that are safe to print.
//! The module `stamp` puts the agreed time in front of entries and snapshots.

use std::fmt::Display;
use std::io::{self, Read, Write};

use bytes::Bytes;
use raft_core::LogIndex;
use raft_net::harmless;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// 0xf5 is never part of UTF-8, so no text is taken for a command.
pub(crate) const COMMAND: [u8; 4] = *b"\xf5ac1";
pub(super) const STATE: [u8; 4] = *b"\xf5as1";
const REQUIRE_VERSION: [u8; 4] = *b"\xf5av1";
const CHECKSUM: [u8; 4] = *b"\xf5ak1";
pub(super) const TICK: [u8; 4] = *b"\xf5at1";
const VERSION_HEAD: [u8; 8] = *b"\xf5aversn1";

/// What a command in the log is for. A library that knows only [`COMMAND`] passes over the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// It is the application's.
    Command,
    /// Later commands may need this version of the application. It is proposed only when all members have that, and so
    /// know this entry.
    RequireVersion(u32),
    /// Each node computes a checksum of its state. That changes nothing.
    Checksum(u32),
    /// Only the agreed time advances, to the stamp that the entry comes with.
    Tick,
    Other,
}

impl Entry {
    pub(super) fn of(payload: &[u8]) -> Self {
        let Some((tag, rest)) = payload.split_first_chunk() else { return Entry::Other };
        match (*tag, rest.try_into().map(u32::from_le_bytes)) {
            (COMMAND, _) => Entry::Command,
            (REQUIRE_VERSION, Ok(version)) => Entry::RequireVersion(version),
            (CHECKSUM, Ok(id)) => Entry::Checksum(id),
            (TICK, _) if rest.is_empty() => Entry::Tick,
            _ => Entry::Other,
        }
    }

    pub(super) fn require_version(version: u32) -> Bytes {
        [REQUIRE_VERSION, version.to_le_bytes()].concat().into()
    }

    pub(crate) fn checksum(id: u32) -> Bytes {
        [CHECKSUM, id.to_le_bytes()].concat().into()
    }
}

/// What a snapshot begins with. For version 0 that is nothing, so that libraries without versions read it.
pub(super) fn version_head(version: u32) -> Vec<u8> {
    if version == 0 { Vec::new() } else { [&VERSION_HEAD[..], &version.to_le_bytes()].concat() }
}

/// The version that a snapshot requires, and the rest of it.
pub(super) fn read_version_head(data: &mut dyn Read) -> io::Result<(u32, impl Read)> {
    let (mut head, mut version) = (Vec::new(), [0; 4]);
    data.take(VERSION_HEAD.len() as u64).read_to_end(&mut head)?;
    if head == VERSION_HEAD {
        data.read_exact(&mut version)?;
        head.clear();
    }
    Ok((u32::from_le_bytes(version), io::Cursor::new(head).chain(data)))
}

/// A checksum of `value` for [`App::checksum`](crate::App::checksum), the same in every process and every version of this
/// library. `None` if the value cannot be serialized.
///
/// It covers the names and the order of fields and items. So it does not suit a `HashMap` or a `HashSet`, whose order is
/// random: sort their items first.
pub fn checksum(value: &impl Serialize) -> Option<u64> {
    let mut hasher = io::BufWriter::new(Hasher::default());
    rmp_serde::encode::write_named(&mut hasher, value).ok()?;
    let Hasher { crc, bytes } = hasher.into_inner().ok()?;
    Some(bytes << 32 | u64::from(crc))
}

#[derive(Default)]
struct Hasher {
    crc: u32,
    bytes: u64,
}

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn text(error: impl Display) -> String {
    harmless(&error.to_string())
}

pub(crate) fn encode<T: Serialize, const N: usize>(head: [u8; N], value: &T) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(128);
    bytes.extend_from_slice(&head);
    rmp_serde::encode::write_named(&mut bytes, value).map_err(text)?;
    Ok(bytes)
}

/// Decodes all of `data`. An unknown field is an error: the nodes that know it would come to another state.
pub(super) fn decode<T: DeserializeOwned>(tag: [u8; 4], mut data: impl Read) -> Result<T, String> {
    let mut found = [0; 4];
    data.read_exact(&mut found).map_err(text)?;
    if found != tag {
        return Err("it was not written by a `Replica`".to_owned());
    }
    let (mut decoder, mut unknown) = (rmp_serde::Deserializer::new(&mut data), None);
    let value = serde_ignored::deserialize(&mut decoder, |path| unknown = Some(text(path))).map_err(text)?;
    if let Some(path) = unknown {
        return Err(format!("unknown field `{path}`"));
    }
    if data.read(&mut [0]).map_err(text)? == 0 { Ok(value) } else { Err("bytes are left over".to_owned()) }
}

pub(super) fn encode_reply<T: Serialize>(index: LogIndex, reply: &T) -> Vec<u8> {
    encode(index.0.to_le_bytes(), reply).unwrap_or_else(|why| {
        tracing::error!(%index, why, "the reply to a command cannot be encoded");
        index.0.to_le_bytes().to_vec()
    })
}

/// Skips unknown fields, which the leader may have during an upgrade.
pub(super) fn decode_reply<T: DeserializeOwned>(bytes: &[u8]) -> Result<(LogIndex, T), String> {
    match bytes.split_first_chunk() {
        Some((index, value)) if !value.is_empty() => {
            Ok((LogIndex(u64::from_le_bytes(*index)), rmp_serde::from_slice(value).map_err(text)?))
        }
        _ => Err("it cannot be encoded".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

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
        assert_eq!(encode(STATE, &[1, 2]).unwrap(), b"\xf5as1\x92\x01\x02");
        assert_eq!(encode_reply(LogIndex(3), &()), b"\x03\0\0\0\0\0\0\0\xc0");
        assert_eq!(Entry::require_version(2), &b"\xf5av1\x02\0\0\0"[..]);
        assert_eq!(Entry::checksum(7), &b"\xf5ak1\x07\0\0\0"[..]);
        assert_eq!((version_head(0), version_head(2)), (Vec::new(), b"\xf5aversn1\x02\0\0\0".to_vec()));
        assert_eq!(checksum(&[1, 2]), Some(3 << 32 | u64::from(crc32c::crc32c(b"\x92\x01\x02"))));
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
    fn damaged_bytes_are_an_error() {
        let whole = encode(COMMAND, &Old::Add { n: 7 }).unwrap();
        assert!((0..whole.len()).all(|end| decode::<Old>(COMMAND, &whole[..end]).is_err()));
        assert!(decode::<Old>(COMMAND, &[&whole[..], b"x"].concat()[..]).is_err());
        assert!(decode::<Old>(STATE, &whole[..]).is_err());
        // A list and a text that claim 4 GiB.
        assert!(decode::<Vec<u64>>(COMMAND, &b"\xf5ac1\xdd\xff\xff\xff\xff"[..]).is_err());
        assert!(decode::<String>(COMMAND, &b"\xf5ac1\xdb\xff\xff\xff\xff"[..]).is_err());
    }
}
