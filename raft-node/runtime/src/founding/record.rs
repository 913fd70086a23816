//! The file in which a node keeps its founding id. It lies beside the log, so that it outlasts a repair.

use std::path::Path;
use std::{fs, io};

use raft_net::durable;
use raft_net::founding::{FoundingId, Stated};
use serde::{Deserialize, Deserializer, Serialize};

use crate::base::disk_id::DiskId;
use crate::base::files::layout::FOUNDING;
use crate::base::files::small_file;
use crate::peers::roster::Addresses;

const FORMAT: u8 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The log beside which the record was written.
    pub(crate) disk: DiskId,
    pub(crate) id: Option<FoundingId>,
    /// The id that a recovery is about to write into the log. It replaces `id` once it is there.
    pub(crate) next: Option<FoundingId>,
    /// The foundings from which this very node was recovered, the oldest first.
    pub(crate) recovered_from: Vec<FoundingId>,
    /// The addresses at which the cluster has admitted its members, as far as this node has seen that. `None` until the
    /// node has run with this log.
    #[serde(deserialize_with = "appended")]
    pub(crate) admitted: Option<Addresses>,
}

/// Decodes the last field, which is missing in a file of version 0.3.0.
#[expect(clippy::unnecessary_wraps, reason = "serde demands this signature")]
fn appended<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Addresses>, D::Error> {
    Ok(Option::deserialize(deserializer).ok().flatten())
}

impl Record {
    /// An empty record if the file is missing or damaged. The node then finds its id in its log again.
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        let bytes = match fs::read(dir.join(FOUNDING)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Record::default()),
            bytes => bytes?,
        };
        Ok(small_file::decode(FORMAT, &bytes).unwrap_or_else(|| {
            tracing::warn!(dir = %dir.display(), "the file `{FOUNDING}` is corrupt; the node takes the cluster UUID from its log");
            Record::default()
        }))
    }

    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        durable::write(&dir.join(FOUNDING), small_file::encode(FORMAT, self), durable::ORDINARY)
    }
}

/// What the node with this data directory states to other nodes while its log is not open.
///
/// # Errors
/// The file cannot be read.
pub fn stored(dir: &Path) -> io::Result<Stated> {
    Ok(Record::read(dir)?.id.into())
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;

    #[test]
    fn the_file_has_a_fixed_format_and_a_damaged_one_gives_no_id() {
        let dir = tempfile::tempdir().unwrap();
        let id = |number| FoundingId(NonZeroU64::new(number).unwrap());
        let record =
            Record { disk: DiskId(9), id: Some(id(7)), next: None, recovered_from: vec![id(5)], admitted: None };
        let without_addresses = small_file::encode(FORMAT, &(9_u128, Some(id(7)), None::<u64>, vec![id(5)]));
        fs::write(dir.path().join(FOUNDING), without_addresses).unwrap();
        assert_eq!(Record::read(dir.path()).unwrap(), record);
        let record = Record { admitted: Some([(raft_core::NodeId(2), "a".to_owned())].into()), ..record };
        record.write(dir.path()).unwrap();
        let path = dir.path().join(FOUNDING);
        let bytes = fs::read(&path).unwrap();
        assert_eq!(bytes[..bytes.len() - 4], [1, 9, 1, 7, 0, 1, 5, 1, 1, 2, 1, b'a']);
        assert_eq!(Record::read(dir.path()).unwrap(), record);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 2;
            for damaged in [&flipped[..], &bytes[..at]] {
                fs::write(&path, damaged).unwrap();
                assert_eq!(stored(dir.path()).unwrap(), Stated::Nothing);
            }
        }
    }
}
