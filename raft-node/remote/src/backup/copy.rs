//! Copies a backup from its source to its target, and tells which of the two has failed.

use std::io::{self, Write};

use raft_node_client::files::NewFile;

/// What a source has written.
#[derive(Clone, Copy, Debug)]
pub struct Copied<T> {
    /// What the source has returned.
    pub value: T,
    /// The number of bytes.
    pub bytes: u64,
    /// Their CRC-32C.
    pub checksum: u32,
}

/// Why a backup was not copied.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// Another source, or a later attempt, may do.
    #[error(transparent)]
    Source(io::Error),
    /// The target takes no more.
    #[error(transparent)]
    Target(io::Error),
}

/// Lets `source` write to `out`.
///
/// # Errors
/// That of `out`, even if `source` has ignored it, or else that of `source`.
pub fn copy<T>(
    out: &mut dyn Write,
    source: impl FnOnce(&mut dyn Write) -> io::Result<T>,
) -> Result<Copied<T>, CopyError> {
    let mut counting = Counting { out, bytes: 0, checksum: 0, error: None };
    let value = source(&mut counting);
    match counting {
        Counting { error: Some(error), .. } => Err(CopyError::Target(error)),
        Counting { bytes, checksum, .. } => Ok(Copied { value: value.map_err(CopyError::Source)?, bytes, checksum }),
    }
}

/// Lets `source` write the whole `file`.
///
/// # Errors
/// As for [`copy`].
pub fn fill<T>(file: &NewFile, source: impl FnOnce(&mut dyn Write) -> io::Result<T>) -> Result<Copied<T>, CopyError> {
    let mut copied = Err(CopyError::Target(io::ErrorKind::WriteZero.into()));
    let filled = file.fill(None, |out| {
        copied = copy(out, source);
        Ok(())
    });
    filled.map_err(CopyError::Target).and(copied)
}

struct Counting<'a> {
    out: &'a mut dyn Write,
    bytes: u64,
    checksum: u32,
    error: Option<io::Error>,
}

impl Write for Counting<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write_all(bytes).map_err(|error| self.error.insert(error).kind())?;
        self.bytes += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
