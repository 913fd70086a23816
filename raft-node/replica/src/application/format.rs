//! The bytes of entries and snapshots. They lie on disks, so a change needs a new tag.
//!
//! ```text
//! entry     a command
//!           REQUIRE_VERSION | version, u32 LE
//!           CHECKSUM | id of the request, u32 LE
//!           TICK
//! snapshot  VERSION_HEAD | version, u32 LE (both only from version 1 on) | the sessions, as `Once` has them | state
//!           The table of sessions has the appendix postcard: `Descent`. Releases up to 0.4.0 skip it, and write none.
//! state     STATE | value, unless the application has a format of its own
//! ```
//!
//! Commands, replies and values are described in `raft_node_remote::format`.
//! The module `stamp` puts the agreed time in front of entries and snapshots.

use std::io::{self, Read, Write};

use bytes::Bytes;
use raft_core::LogIndex;
pub(crate) use raft_node_remote::format::{
    COMMAND, decode, decode_from, decode_outcome, encode, encode_rejection, encode_reply, rejection,
};
use raft_node_remote::lineage::{History, Lineage};
use serde::{Deserialize, Serialize};

use super::disk::{BackgroundChecksum, SnapshotWriter};

pub(crate) const STATE: [u8; 4] = *b"\xf5as1";
const REQUIRE_VERSION: [u8; 4] = *b"\xf5av1";
const CHECKSUM: [u8; 4] = *b"\xf5ak1";
pub(crate) const TICK: [u8; 4] = *b"\xf5at1";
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
    pub(crate) fn of(payload: &[u8]) -> Self {
        let Some((tag, rest)) = payload.split_first_chunk() else { return Entry::Other };
        match (*tag, rest.try_into().map(u32::from_le_bytes)) {
            (COMMAND, _) => Entry::Command,
            (REQUIRE_VERSION, Ok(version)) => Entry::RequireVersion(version),
            (CHECKSUM, Ok(id)) => Entry::Checksum(id),
            (TICK, _) if rest.is_empty() => Entry::Tick,
            _ => Entry::Other,
        }
    }

    pub(crate) fn require_version(version: u32) -> Bytes {
        [REQUIRE_VERSION, version.to_le_bytes()].concat().into()
    }

    pub(crate) fn checksum(id: u32) -> Bytes {
        [CHECKSUM, id.to_le_bytes()].concat().into()
    }
}

/// What a snapshot begins with. For version 0 that is nothing, so that libraries without versions read it.
pub(crate) fn version_head(version: u32) -> Vec<u8> {
    if version == 0 { Vec::new() } else { [&VERSION_HEAD[..], &version.to_le_bytes()].concat() }
}

/// The version that a snapshot requires, and the rest of it.
pub(crate) fn read_version_head(data: &mut dyn Read) -> io::Result<(u32, impl Read)> {
    let (mut head, mut version) = (Vec::new(), [0; 4]);
    data.take(VERSION_HEAD.len() as u64).read_to_end(&mut head)?;
    if head == VERSION_HEAD {
        data.read_exact(&mut version)?;
        head.clear();
    }
    Ok((u32::from_le_bytes(version), io::Cursor::new(head).chain(data)))
}

/// What a snapshot says of the changes in its state. Fields may be appended.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Descent {
    /// The last entry of the state.
    pub(crate) applied: LogIndex,
    /// The history that the entry belongs to, if the node knew its name.
    pub(crate) history: Option<History>,
    pub(crate) lineage: Lineage,
}

impl Descent {
    pub(crate) fn encode(&self) -> Vec<u8> {
        // Numbers can always be encoded.
        postcard::to_vec(self).unwrap_or_default()
    }

    /// The descent of a state that is restored at the index `applied`, from a snapshot with this `appendix`. Only a restore
    /// from a backup or a recovery gives a state another index than it had, and so begins a new history.
    pub(crate) fn after_restore(appendix: &[u8], applied: LogIndex) -> io::Result<Self> {
        if appendix.is_empty() {
            return Ok(Descent { applied, history: None, lineage: Lineage::unknown(applied) });
        }
        let stored: Descent = postcard::from_bytes(appendix).map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidData, format!("the lineage cannot be decoded: {error:?}"))
        })?;
        if stored.applied == applied {
            return Ok(stored);
        }
        Ok(Descent { applied, history: None, lineage: stored.lineage.restored(stored.history, applied) })
    }
}

/// A checksum of `value` for [`App::checksum`](crate::App::checksum), the same in every process and every version of this
/// library. `None` if the value cannot be serialized.
///
/// It covers the names and the order of fields and items. So it does not suit a `HashMap` or a `HashSet`, whose order is
/// random: sort their items first.
pub fn checksum(value: &impl Serialize) -> Option<u64> {
    let mut hasher = io::BufWriter::new(Hasher::default());
    rmp_serde::encode::write_named(&mut hasher, value).ok()?;
    Some(hasher.into_inner().ok()?.value())
}

/// A [background checksum](crate::DiskApp::background_checksum) of the bytes that a [snapshot](crate::DiskApp::snapshot)
/// writes, so that the application need not go through its state in a second way.
///
/// Equal states must then be written as equal bytes: in a fixed order, and without the library's records.
pub fn snapshot_checksum(write: SnapshotWriter) -> BackgroundChecksum {
    Box::new(|| {
        let mut hasher = Hasher::default();
        write(&mut hasher)?;
        Ok(Some(hasher.value()))
    })
}

#[derive(Default)]
struct Hasher {
    crc: u32,
    bytes: u64,
}

impl Hasher {
    fn value(&self) -> u64 {
        self.bytes << 32 | u64::from(self.crc)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_of_a_snapshot_covers_its_bytes_and_fails_with_it() {
        let of_bytes = snapshot_checksum(Box::new(|out| Ok(out.write_all(b"\x92\x01\x02")?)));
        assert_eq!(of_bytes().unwrap(), checksum(&[1, 2]));
        assert!(snapshot_checksum(Box::new(|_| Err("unreadable".into())))().is_err());
    }

    #[test]
    fn the_descent_has_a_fixed_format_and_another_index_begins_a_new_history() {
        let mut lineage = Lineage::default();
        lineage.last = raft_core::LogId::new(raft_core::Term(2), LogIndex(8));
        let history = Some(History { cluster: 3, shard: Some(raft_node_api::ShardId(7)), id: 4 });
        let descent = Descent { applied: LogIndex(9), history, lineage };
        let bytes = [9, 1, 3, 1, 7, 4, 2, 8, 0, 0, 0, 0];
        assert_eq!(descent.encode(), bytes);
        assert_eq!(Descent::after_restore(&bytes, LogIndex(9)).unwrap(), descent);
        let restored = Descent::after_restore(&bytes, LogIndex(100)).unwrap();
        assert_eq!(restored.encode(), [100, 0, 0, 100, 100, 1, 3, 1, 4, 2, 8, 0]);
        assert_eq!(Descent::after_restore(&[], LogIndex(9)).unwrap().lineage, Lineage::unknown(LogIndex(9)));
        assert!(Descent::after_restore(&bytes[..5], LogIndex(9)).is_err());
    }

    #[test]
    fn the_stored_bytes_stay_as_they_are() {
        assert_eq!(encode(STATE, &[1, 2]).unwrap(), b"\xf5as1\x92\x01\x02");
        assert_eq!(Entry::require_version(2), &b"\xf5av1\x02\0\0\0"[..]);
        assert_eq!(Entry::checksum(7), &b"\xf5ak1\x07\0\0\0"[..]);
        assert_eq!((version_head(0), version_head(2)), (Vec::new(), b"\xf5aversn1\x02\0\0\0".to_vec()));
        assert_eq!(checksum(&[1, 2]), Some(3 << 32 | u64::from(crc32c::crc32c(b"\x92\x01\x02"))));
    }
}
