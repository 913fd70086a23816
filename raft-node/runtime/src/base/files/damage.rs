//! Remembers that damage was found, so that a restart does not hide it.

use std::path::{Path, PathBuf};

use super::marker::Marker;
use super::stored::Stored;

/// Damage that was found in a directory at an earlier time. The directory is refused as long as [`file`](Self::file)
/// exists. Delete that file only if the cause is repaired.
///
/// Much damage shows only when the damaged bytes are read. Without this record a restarted node would look sound.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} records corruption: {cause}", file.display())]
#[non_exhaustive]
pub struct Damage {
    /// The record.
    pub file: PathBuf,
    /// What was found.
    pub cause: String,
}

impl Damage {
    /// Durably records damage in `dir`. An earlier record stays as it is. A failure is logged: the caller stops anyway.
    pub fn record(dir: &Path, cause: &str) {
        write_record(dir, Marker::Damaged, cause);
    }

    /// Checks that no damage is on record in `dir`, which need not exist.
    ///
    /// # Errors
    /// The record, even if it cannot be read.
    pub fn check(dir: &Path) -> Result<(), Damage> {
        read_record(dir, Marker::Damaged).map_or(Ok(()), |(file, cause)| Err(Damage { file, cause }))
    }
}

pub(super) fn write_record(dir: &Path, marker: Marker, cause: &str) {
    if let Err(error) = marker.write(dir, cause) {
        tracing::warn!("{error}");
    }
}

/// The file of a record and what it says, if it exists.
pub(super) fn read_record(dir: &Path, marker: Marker) -> Option<(PathBuf, String)> {
    let text = Stored::read(dir).markers.remove(&marker)?;
    let cause = if text.is_empty() { "the log of that time says what".to_owned() } else { text };
    Some((marker.path(dir), cause))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_first_cause_is_kept_and_an_empty_record_counts() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!((Damage::check(dir.path()), Damage::check(&dir.path().join("none"))), (Ok(()), Ok(())));
        for cause in ["a bad block", "what followed from it"] {
            Damage::record(dir.path(), cause);
        }
        let damage = Damage::check(dir.path()).unwrap_err();
        assert_eq!(damage.cause, "a bad block");
        fs::write(&damage.file, "").unwrap();
        assert!(Damage::check(dir.path()).is_err());
        fs::remove_file(&damage.file).unwrap();
        assert_eq!(Damage::check(dir.path()), Ok(()));
    }
}
