//! The bytes of commands and replies. They lie on disks, so a change needs a new tag.
//!
//! ```text
//! command   COMMAND | value
//! reply     index of the command, u64 LE | value, or nothing if it cannot be encoded
//! ```
//!
//! A value is `MessagePack` with the names of fields and variants. Errors are texts that are safe to print.

use std::fmt::Display;
use std::io::Read;

use raft_core::LogIndex;
use raft_net::harmless;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// 0xf5 is never part of UTF-8, so no text is taken for a command.
pub const COMMAND: [u8; 4] = *b"\xf5ac1";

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

/// Decodes all of `data`. An unknown field is an error: the nodes that know it would come to another state.
///
/// # Errors
/// The tag is missing, or the rest is no `T`.
pub fn decode<T: DeserializeOwned>(tag: [u8; 4], mut data: impl Read) -> Result<T, String> {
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

/// The reply to the command at `index`.
pub fn encode_reply<T: Serialize>(index: LogIndex, reply: &T) -> Vec<u8> {
    encode(index.0.to_le_bytes(), reply).unwrap_or_else(|why| {
        tracing::error!(%index, why, "the reply to a command cannot be encoded");
        index.0.to_le_bytes().to_vec()
    })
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
        assert_eq!(encode_reply(LogIndex(3), &()), b"\x03\0\0\0\0\0\0\0\xc0");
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
        assert!(decode::<Old>(*b"\xf5as1", &whole[..]).is_err());
        // A list and a text that claim 4 GiB.
        assert!(decode::<Vec<u64>>(COMMAND, &b"\xf5ac1\xdd\xff\xff\xff\xff"[..]).is_err());
        assert!(decode::<String>(COMMAND, &b"\xf5ac1\xdb\xff\xff\xff\xff"[..]).is_err());
    }
}
