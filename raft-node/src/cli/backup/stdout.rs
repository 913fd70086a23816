//! Standard output as the target of a backup.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufWriter, Write};

use anyhow::Result;

use crate::cli::backup_file;

/// Bytes of the buffer.
const BUFFER: usize = 256 << 10;

/// What is written here cannot be taken back. Both formats end with a checksum, which is written only after the whole
/// state has been read and verified. So no reader accepts what a failed command leaves.
pub(super) struct Stdout {
    file: File,
    written: Cell<u64>,
}

impl Stdout {
    pub(super) fn open() -> Result<Self> {
        Ok(Stdout { file: backup_file::stdout()?, written: Cell::new(0) })
    }

    /// The number of bytes that have been written.
    pub(super) fn written(&self) -> u64 {
        self.written.get()
    }

    /// Has `write` write the whole backup. A reader that has gone away is an error, unlike for other output.
    pub(super) fn fill(&self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        if self.written() > 0 {
            return Err(io::Error::other("part of another backup has been written there"));
        }
        let mut out = BufWriter::with_capacity(BUFFER, self);
        write(&mut out)?;
        out.flush()?;
        // A file system may report a full disk only now.
        if self.file.metadata()?.is_file() { self.file.sync_all() } else { Ok(()) }
    }
}

impl Write for &Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = (&self.file).write(bytes)?;
        self.written.update(|written| written + length as u64);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
