//! Remembers that a node's history differs from that of the others, until a person has chosen between them.

use std::path::{Path, PathBuf};

use super::damage::{read_record, write_record};

/// Name of the file that says what was found.
const FILE: &str = "DIVERGED";

/// The node was found to have other committed entries than its cluster. Its directory is refused as long as
/// [`file`](Self::file) exists.
///
/// Unlike [`Damage`](crate::Damage) this must not be repaired from the other nodes without a thought: the directory may
/// hold the only copy of acknowledged writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("found earlier: {cause} ({} says so)", file.display())]
#[non_exhaustive]
pub struct Divergence {
    /// The record.
    pub file: PathBuf,
    /// What was found.
    pub cause: String,
}

impl Divergence {
    pub(crate) fn record(dir: &Path, cause: &str) {
        write_record(dir, FILE, cause);
    }

    /// Checks that no divergence is on record in `dir`, which need not exist.
    ///
    /// # Errors
    /// The record, even if it cannot be read.
    pub fn check(dir: &Path) -> Result<(), Divergence> {
        let file = dir.join(FILE);
        read_record(&file).map_or(Ok(()), |cause| Err(Divergence { file, cause }))
    }
}
