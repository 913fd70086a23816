//! The SHA-256 that ends a snapshot of etcd.

use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use super::error::{Error, damaged};

/// Hashes what is written through it.
pub struct Hashed<W> {
    out: W,
    hash: Context,
    written: u64,
}

impl Hashed<()> {
    /// etcd's tools tell by a file's size whether it has a hash: what comes before that is a multiple of this.
    const BLOCK: u64 = 512;

    /// The size of a finished file with so many bytes of content.
    pub fn size(content: u64) -> u64 {
        content.next_multiple_of(Self::BLOCK) + SHA256_OUTPUT_LEN as u64
    }
}

impl<W: Write> Hashed<W> {
    pub fn new(out: W) -> Self {
        Hashed { out, hash: Context::new(&SHA256), written: 0 }
    }

    /// Fills the last block with zeros, and adds the hash.
    pub fn finish(mut self) -> io::Result<()> {
        self.write_all(&vec![0; (self.written.next_multiple_of(Hashed::BLOCK) - self.written) as usize])?;
        self.out.write_all(self.hash.finish().as_ref())?;
        self.out.flush()
    }
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.hash.update(&bytes[..written]);
        self.written += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Checks a whole snapshot against its hash.
pub(super) fn check(file: &mut (impl Read + Seek)) -> Result<(), Error> {
    let size = file.seek(SeekFrom::End(0))?;
    if size % Hashed::BLOCK != SHA256_OUTPUT_LEN as u64 {
        return Err(Error::NoHash);
    }
    file.rewind()?;
    let mut hashed = Hashed::new(io::sink());
    io::copy(&mut BufReader::with_capacity(256 << 10, file.take(size - SHA256_OUTPUT_LEN as u64)), &mut hashed)?;
    let mut stored = [0; SHA256_OUTPUT_LEN];
    file.read_exact(&mut stored)?;
    if hashed.hash.finish().as_ref() == stored { Ok(()) } else { Err(damaged("its SHA-256 does not match")) }
}
