//! The format of snapshot files. Checksums cover every byte, and the footer shows that the end is there.
//!
//! ```text
//! header   "raftsnap" | format u32 | group u64 | id u64 | last term u64 | last index u64 | membership length u32 | membership | crc32c u32
//! chunk    length u32 > 0 | crc32c u32 of the chunk's number (u64) and the data | data
//! footer   0 u32 | crc32c u32 of what follows | number of chunks u64 | bytes of data u64
//! ```
//!
//! Numbers are big-endian. What the data mean is the state machine's business. The header must stay like this in later
//! formats: its checksum tells a newer format from a damaged one.
//!
//! Format 2 has a [`Provenance`] between the header and the first chunk. Only backup files use it. A node's own snapshots,
//! and all that a node sends, have format 1.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::{GroupId, LogId, LogIndex, Membership, SnapshotMeta, Term};

use super::provenance::{self, Provenance};
use super::rate_limiter::{RateLimiter, Traffic};
use super::source::Growth;
use crate::base::error::{FORMAT, SnapshotFileError};
use crate::base::files::reserve::Reserve;
use crate::base::threads::cancel::{CallOff, Watched};

const MAGIC: &[u8; 8] = b"raftsnap";
/// The format without a [`Provenance`].
const PLAIN: u32 = 1;
/// Most bytes of data in a chunk.
pub(crate) const CHUNK: usize = 256 << 10;
/// Bytes of a chunk before its data.
const HEAD: usize = 8;
/// Longest encoded membership that is accepted, in bytes.
const MAX_MEMBERSHIP: u32 = 1 << 20;
/// Bytes of the header before the membership.
const FIXED: usize = 48;

/// Bytes of the blocks of a [padded](FileReader::open_backup) backup, and of the hash behind them.
const BLOCK: usize = 512;
const HASH: usize = 32;

/// The header of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub(crate) group: GroupId,
    /// Random number that tells this file from all others.
    pub(crate) id: u64,
    pub(crate) meta: SnapshotMeta,
}

impl FileHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_as(PLAIN)
    }

    /// The beginning of a backup, up to its first chunk.
    pub(crate) fn encode_with(&self, provenance: Option<&Provenance>) -> Vec<u8> {
        provenance.map_or_else(|| self.encode(), |provenance| [self.encode_as(FORMAT), provenance.encode()].concat())
    }

    fn encode_as(&self, format: u32) -> Vec<u8> {
        let membership = self.meta.membership.encode();
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&format.to_be_bytes());
        for number in [self.group.0, self.id, self.meta.last.term.0, self.meta.last.index.0] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        bytes.extend_from_slice(&(membership.len() as u32).to_be_bytes());
        bytes.extend_from_slice(&membership);
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        bytes
    }
}

/// Reads a whole file to check it. Returns its header and its size.
pub(crate) fn check(path: &Path) -> Result<(FileHeader, u64), SnapshotFileError> {
    let header = FileReader::check(path)?;
    let size = std::fs::metadata(path).map_err(|source| SnapshotFileError::Io { path: path.to_owned(), source })?.len();
    Ok((header, size))
}

/// Writes a file, chunk by chunk.
///
/// Each chunk is one write, and all but the last end at a multiple of a [piece](RateLimiter::piece) or of [`CHUNK`]. So no
/// page goes to the disk twice, and the kernel can keep a chunk in one large page.
pub(crate) struct FileWriter {
    file: File,
    /// Tells readers how much of the file is there while it is being written.
    pub(super) growth: Arc<Growth>,
    /// Room for the head of the next chunk, and its data so far.
    chunk: Vec<u8>,
    /// Length of `chunk` when it is complete.
    full: usize,
    /// Bytes in the file.
    size: u64,
    chunks: u64,
    data: u64,
    limiter: Arc<RateLimiter>,
    reserve: Reserve,
    /// The first error. Kept here because the code that writes may swallow it, as a `BufWriter` does when it is
    /// dropped.
    failure: Option<io::ErrorKind>,
}

impl FileWriter {
    /// The first error while the data were written.
    pub(super) fn failure(&self) -> Option<io::ErrorKind> {
        self.failure
    }

    #[cfg(test)]
    pub(super) fn fail(&mut self, kind: io::ErrorKind) {
        self.failure = Some(kind);
    }

    pub(super) fn create(growth: Arc<Growth>, limiter: Arc<RateLimiter>) -> Result<Self, SnapshotFileError> {
        let path = &growth.path;
        let io = |source| SnapshotFileError::Io { path: path.to_owned(), source };
        let encoded = growth.header.encode();
        if encoded.len() > FIXED + MAX_MEMBERSHIP as usize {
            // `read_header` would reject the file.
            return Err(io(io::Error::new(io::ErrorKind::InvalidInput, "the membership is too long for a snapshot")));
        }
        let mut file = File::create(path).map_err(io)?;
        file.write_all(&encoded).map_err(io)?;
        let reserve = Reserve::fair(path).map_err(io)?;
        let size = encoded.len() as u64;
        growth.grows(size);
        let (chunk, full) = (vec![0; HEAD], chunk_length(size, limiter.piece()));
        Ok(FileWriter { file, growth, chunk, full, size, chunks: 0, data: 0, limiter, reserve, failure: None })
    }

    /// Writes the rest of the data and the footer, and syncs the file. Returns its size.
    pub(crate) fn finish(mut self) -> Result<u64, SnapshotFileError> {
        let growth = self.growth.clone();
        let io = |source| SnapshotFileError::Io { path: growth.path.clone(), source };
        if let Some(kind) = self.failure {
            return Err(io(kind.into()));
        }
        self.write_chunk().map_err(io)?;
        self.file.write_all(&footer(self.chunks, self.data)).map_err(io)?;
        self.file.sync_all().map_err(io)?;
        Ok(self.file.metadata().map_err(io)?.len())
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let (head, data) = self.chunk.split_at_mut(HEAD);
        if data.is_empty() {
            return Ok(());
        }
        head.copy_from_slice(&chunk_head(self.chunks, data));
        let length = self.chunk.len() as u64;
        self.reserve.check(&self.growth.path, length)?;
        self.file.write_all(&self.chunk)?;
        self.size += length;
        let piece = self.limiter.piece();
        if self.size.is_multiple_of(piece as u64) {
            self.file.sync_data()?;
        }
        self.growth.grows(length);
        self.limiter.wait(Traffic::Disk, self.chunk.len());
        self.chunks += 1;
        self.data += length - HEAD as u64;
        self.chunk.truncate(HEAD);
        self.full = chunk_length(self.size, piece);
        Ok(())
    }
}

/// Bytes of the chunk that begins at `offset`, with its head. It has at least one byte of data, and at most [`CHUNK`].
fn chunk_length(offset: u64, piece: usize) -> usize {
    ((offset + HEAD as u64 + 1).next_multiple_of(piece.min(CHUNK) as u64) - offset) as usize
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = bytes.len().min(self.full - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..room]);
        if self.chunk.len() == self.full {
            self.write_chunk().inspect_err(|error| {
                self.failure.get_or_insert(error.kind());
            })?;
        }
        Ok(room)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What precedes the `data` of the chunk with this `number`.
pub(crate) fn chunk_head(number: u64, data: &[u8]) -> [u8; HEAD] {
    ((data.len() as u64) << 32 | u64::from(checksum(number, data))).to_be_bytes()
}

/// The end of a file with so many `chunks`, and bytes of `data` in them.
pub(crate) fn footer(chunks: u64, data: u64) -> Vec<u8> {
    let counts = [chunks.to_be_bytes(), data.to_be_bytes()].concat();
    [&[0; 4][..], &crc32c::crc32c(&counts).to_be_bytes(), &counts].concat()
}

fn checksum(number: u64, data: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_be_bytes()), data)
}

/// Reads a snapshot file, and returns only data that have passed their checksum. At the end it checks the footer, and
/// that nothing follows it.
#[derive(Debug)]
pub(crate) struct FileReader<R = File> {
    /// The limit only counts the bytes that have been read.
    file: io::Take<R>,
    path: PathBuf,
    pub(crate) header: FileHeader,
    pub(crate) provenance: Option<Provenance>,
    chunk: Vec<u8>,
    at: usize,
    chunks: u64,
    data: u64,
    ended: bool,
    /// The first error. Kept here because the code that reads may swallow it.
    failure: Option<SnapshotFileError>,
    /// Limits a reader in the background.
    limit: Option<Arc<RateLimiter>>,
    /// Whether the file is a backup, which may be [padded](Self::open_backup).
    may_be_padded: bool,
}

impl FileReader {
    /// Reads the header.
    pub(crate) fn open(path: &Path) -> Result<Self, SnapshotFileError> {
        let file = File::open(path).map_err(|source| SnapshotFileError::Io { path: path.to_owned(), source })?;
        FileReader::read(file, path)
    }

    /// Like [`open`](Self::open), for a backup. One that a client has downloaded may be filled up with zeros to a
    /// multiple of [`BLOCK`] bytes, and end with a hash for that client. Our own checksums cover all that counts.
    pub(crate) fn open_backup(path: &Path) -> Result<Self, SnapshotFileError> {
        // Before it is opened, which waits for the writer of a named pipe.
        if path.metadata().is_ok_and(|file| !file.is_file()) {
            let why = "a backup is read twice, so it must be a regular file: save what comes from a pipe in one";
            let source = io::Error::new(io::ErrorKind::InvalidInput, why);
            return Err(SnapshotFileError::Io { path: path.to_owned(), source });
        }
        FileReader::open(path).map(FileReader::allowing_padding)
    }

    /// Reads a whole file to check it.
    pub(crate) fn check(path: &Path) -> Result<FileHeader, SnapshotFileError> {
        FileReader::check_unless(&CallOff::default(), path)
    }

    /// Like [`check`](Self::check), but fails once `call_off` is called.
    pub(crate) fn check_unless(call_off: &CallOff, path: &Path) -> Result<FileHeader, SnapshotFileError> {
        let mut reader = FileReader::watched(call_off, path)?;
        reader.check_rest()?;
        Ok(reader.header)
    }

    /// Opens a file for reads that fail once `call_off` is called.
    pub(super) fn watched(call_off: &CallOff, path: &Path) -> Result<FileReader<Watched<File>>, SnapshotFileError> {
        let file = File::open(path).map_err(|source| SnapshotFileError::Io { path: path.to_owned(), source })?;
        FileReader::read(call_off.watch(file), path)
    }
}

impl<R: Read> FileReader<R> {
    /// Reads the header from `file`. `path` is only for error messages.
    pub(crate) fn read(file: R, path: &Path) -> Result<Self, SnapshotFileError> {
        let mut file = file.take(u64::MAX);
        let (header, provenance) = read_header(&mut file, path)?;
        Ok(FileReader {
            file,
            path: path.to_owned(),
            header,
            provenance,
            chunk: Vec::new(),
            at: 0,
            chunks: 0,
            data: 0,
            ended: false,
            failure: None,
            limit: None,
            may_be_padded: false,
        })
    }

    /// Accepts the end of a backup that was [padded](FileReader::open_backup).
    pub(crate) fn allowing_padding(self) -> Self {
        FileReader { may_be_padded: true, ..self }
    }

    /// Keeps the reader to the rate for the disk.
    pub(super) fn in_background(mut self, limiter: Arc<RateLimiter>) -> Self {
        self.limit = Some(limiter);
        self
    }

    /// Reads the rest of the file to see that it is whole.
    pub(crate) fn check_rest(&mut self) -> Result<(), SnapshotFileError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        while !self.ended {
            self.next_chunk()?;
        }
        Ok(())
    }

    fn damaged(&self, what: impl Into<String>) -> SnapshotFileError {
        SnapshotFileError::Damaged { path: self.path.clone(), what: what.into() }
    }

    fn next_chunk(&mut self) -> Result<(), SnapshotFileError> {
        let mut head = [0; HEAD];
        fill(&mut self.file, &mut head, &self.path)?;
        let (length, crc) = (be_u32(&head[..4]) as usize, be_u32(&head[4..]));
        self.chunk.clear();
        self.at = 0;
        if length == 0 {
            return self.footer(crc);
        }
        if length > CHUNK {
            return Err(self.damaged(format!("chunk {} claims {length} bytes", self.chunks)));
        }
        self.chunk.resize(length, 0);
        fill(&mut self.file, &mut self.chunk, &self.path)?;
        if checksum(self.chunks, &self.chunk) != crc {
            return Err(self.damaged(format!("chunk {} fails its checksum", self.chunks)));
        }
        self.chunks += 1;
        self.data += length as u64;
        if let Some(limiter) = &self.limit {
            limiter.wait(Traffic::Disk, HEAD + length);
        }
        Ok(())
    }

    fn footer(&mut self, crc: u32) -> Result<(), SnapshotFileError> {
        let mut counts = [0; 16];
        fill(&mut self.file, &mut counts, &self.path)?;
        if crc32c::crc32c(&counts) != crc || counts != *[self.chunks.to_be_bytes(), self.data.to_be_bytes()].concat() {
            return Err(self.damaged("the footer does not fit"));
        }
        let mut more = Vec::new();
        let size = u64::MAX - self.file.limit();
        let padding = (size.next_multiple_of(BLOCK as u64) - size) as usize;
        let is_padding = |more: &[u8]| {
            more.split_last_chunk::<HASH>()
                .is_some_and(|(zeros, _)| zeros.len() == padding && zeros.iter().all(|it| *it == 0))
        };
        match (&mut self.file).take((BLOCK + HASH) as u64).read_to_end(&mut more) {
            Ok(length) if length == 0 || self.may_be_padded && is_padding(&more) => {
                self.ended = true;
                Ok(())
            }
            Ok(_) => Err(self.damaged("there is something behind the footer")),
            Err(source) => Err(SnapshotFileError::Io { path: self.path.clone(), source }),
        }
    }
}

impl<R: Read> Read for FileReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.at == self.chunk.len() && !self.ended && self.failure.is_none() {
            self.failure = self.next_chunk().err();
        }
        match &self.failure {
            Some(SnapshotFileError::Io { source, .. }) => {
                return Err(io::Error::new(source.kind(), source.to_string()));
            }
            Some(other) => return Err(io::Error::new(io::ErrorKind::InvalidData, other.to_string())),
            None => {}
        }
        let n = buf.len().min(self.chunk.len() - self.at);
        buf[..n].copy_from_slice(&self.chunk[self.at..self.at + n]);
        self.at += n;
        Ok(n)
    }
}

fn read_header(file: &mut impl Read, path: &Path) -> Result<(FileHeader, Option<Provenance>), SnapshotFileError> {
    let damaged = |what: &str| SnapshotFileError::Damaged { path: path.to_owned(), what: what.to_owned() };
    let mut bytes = vec![0; FIXED];
    fill(file, &mut bytes, path)?;
    if !bytes.starts_with(MAGIC) {
        return Err(damaged("it does not begin like one"));
    }
    let length = be_u32(&bytes[44..48]);
    if length > MAX_MEMBERSHIP {
        return Err(damaged("its membership is too long"));
    }
    bytes.resize(FIXED + length as usize, 0);
    fill(file, &mut bytes[FIXED..], path)?;
    let mut crc = [0; 4];
    fill(file, &mut crc, path)?;
    if crc32c::crc32c(&bytes) != u32::from_be_bytes(crc) {
        return Err(damaged("the header fails its checksum"));
    }
    let provenance = match be_u32(&bytes[8..12]) {
        PLAIN => None,
        FORMAT => Some(read_provenance(file, path)?),
        found => return Err(SnapshotFileError::NewerFormat { path: path.to_owned(), found }),
    };
    let number = |at: usize| bytes[at..at + 8].iter().fold(0, |n, &byte| n << 8 | u64::from(byte));
    let membership = Membership::decode(&bytes[FIXED..]).map_err(|error| damaged(&error.to_string()))?;
    let meta = SnapshotMeta { last: LogId::new(Term(number(28)), LogIndex(number(36))), membership };
    Ok((FileHeader { group: GroupId(number(12)), id: number(20), meta }, provenance))
}

fn read_provenance(file: &mut impl Read, path: &Path) -> Result<Provenance, SnapshotFileError> {
    let mut fixed = [0; provenance::FIXED];
    fill(file, &mut fixed, path)?;
    let mut rest = vec![0; Provenance::length_after(&fixed)];
    fill(file, &mut rest, path)?;
    Provenance::decode(&fixed, &rest).ok_or_else(|| SnapshotFileError::Damaged {
        path: path.to_owned(),
        what: "its date and cluster cannot be read".into(),
    })
}

/// Like `read_exact`, but an end that comes too early is damage.
fn fill(file: &mut impl Read, buf: &mut [u8], path: &Path) -> Result<(), SnapshotFileError> {
    file.read_exact(buf).map_err(|source| match source.kind() {
        io::ErrorKind::UnexpectedEof => {
            SnapshotFileError::Damaged { path: path.to_owned(), what: "it ends too early".into() }
        }
        _ => SnapshotFileError::Io { path: path.to_owned(), source },
    })
}

fn be_u32(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |n, &byte| n << 8 | u32::from(byte))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use raft_core::NodeId;

    use super::*;
    use crate::base::threads::background::PIECE;

    fn header() -> FileHeader {
        let membership = Membership::of_voters([1, 2].map(NodeId));
        let meta = SnapshotMeta { last: LogId::new(Term(3), LogIndex(77)), membership };
        FileHeader { group: GroupId(1), id: 0xFEED, meta }
    }

    fn writer(path: &Path) -> FileWriter {
        FileWriter::create(Growth::begin(path.to_owned(), header()), RateLimiter::busy()).unwrap()
    }

    fn write(path: &Path, data: &[u8]) -> u64 {
        let mut writer = writer(path);
        writer.write_all(data).unwrap();
        writer.finish().unwrap()
    }

    #[test]
    fn what_was_written_comes_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let first = PIECE - header().encode().len() - HEAD;
        for size in [0, 1, first - 1, first, first + 1, 3 * CHUNK + 5] {
            let data: Vec<u8> = (0..size).map(|n| (n ^ n >> 9) as u8).collect();
            assert_eq!(write(&path, &data), std::fs::metadata(&path).unwrap().len());
            assert_eq!(FileReader::check(&path).unwrap(), header());
            let (mut reader, mut found) = (FileReader::open(&path).unwrap(), Vec::new());
            reader.read_to_end(&mut found).unwrap();
            assert_eq!((reader.header, found == data), (header(), true), "{size}");
        }
    }

    #[test]
    fn a_file_grows_by_whole_pieces() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = writer(&dir.path().join("file"));
        for pieces in 1..=3 {
            writer.write_all(&vec![7; PIECE]).unwrap();
            let size = writer.file.metadata().unwrap().len();
            assert_eq!((size, writer.growth.reached()), (pieces * PIECE as u64, Some(size)));
        }
    }

    #[test]
    fn a_file_is_whole_although_the_size_of_its_pieces_changes() {
        let (file, mut written) = (tempfile::NamedTempFile::new().unwrap(), 0);
        let (mut writer, begun) = (writer(file.path()), Instant::now());
        for (served_at, full) in [(raft_core::Instant(0), CHUNK), (raft_core::Instant::NEVER, PIECE)] {
            writer.limiter.serves(served_at);
            while writer.full != full {
                written += writer.write(&[7; 10_000]).unwrap() as u64;
                assert!(written < 1 << 30 && begun.elapsed().as_secs() < 300, "no chunk has {full} bytes");
            }
        }
        writer.finish().unwrap();
        assert_eq!(io::copy(&mut FileReader::open(file.path()).unwrap(), &mut io::sink()).unwrap(), written);
    }

    #[test]
    fn files_are_written_and_read_in_the_background_no_faster_than_the_rate() {
        // 16 MB/s, of which the first piece need not wait.
        let (file, least) = (tempfile::NamedTempFile::new().unwrap(), Duration::from_millis(95));
        let begun = Instant::now();
        write(file.path(), &vec![7; 1_600_000]);
        assert!(begun.elapsed() >= least);
        let begun = Instant::now();
        FileReader::open(file.path()).unwrap().in_background(RateLimiter::busy()).check_rest().unwrap();
        assert!(begun.elapsed() >= least);
    }

    /// The header may have any length. A chunk without data would be taken for the footer, and a longer one for damage.
    #[test]
    fn a_chunk_is_neither_empty_nor_too_long_wherever_it_begins() {
        for piece in [PIECE, CHUNK, 4 * CHUNK] {
            for offset in 0..=CHUNK {
                let length = chunk_length(offset as u64, piece);
                assert!((1..=piece.min(CHUNK)).contains(&(length - HEAD)), "{length} bytes at {offset}");
                assert_eq!((offset + length) % piece.min(CHUNK), 0);
            }
        }
    }

    /// Header, two chunks and footer.
    fn parts_with_longest_chunks() -> [Vec<u8>; 4] {
        let chunk = |number: u8| {
            let data = vec![number; CHUNK];
            [&chunk_head(number.into(), &data)[..], &data].concat()
        };
        [header().encode(), chunk(0), chunk(1), footer(2, 2 * CHUNK as u64)]
    }

    #[test]
    fn the_longer_chunks_of_earlier_versions_are_read() {
        let (file, mut found) = (tempfile::NamedTempFile::new().unwrap(), Vec::new());
        std::fs::write(&file, parts_with_longest_chunks().concat()).unwrap();
        FileReader::open(file.path()).unwrap().read_to_end(&mut found).unwrap();
        assert!(found == [vec![0; CHUNK], vec![1; CHUNK]].concat());
    }

    #[test]
    fn a_newer_format_is_not_taken_for_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let mut bytes = header().encode();
        bytes.truncate(bytes.len() - 4);
        bytes[8..12].copy_from_slice(&(FORMAT + 1).to_be_bytes());
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        std::fs::write(&path, &bytes).unwrap();
        assert!(matches!(FileReader::check(&path), Err(SnapshotFileError::NewerFormat { found: 3, .. })));
    }

    #[test]
    fn only_a_file_with_a_provenance_has_format_2_and_every_byte_of_it_is_checked() {
        let read = |bytes: &[u8]| {
            let mut reader = FileReader::read(bytes, Path::new("backup"))?;
            reader.check_rest().map(|()| (reader.header, reader.provenance))
        };
        for (provenance, format) in [(None, 1), (Some(Provenance::now("prod", true)), 2)] {
            let head = header().encode_with(provenance.as_ref());
            let good = [&head[..], &chunk_head(0, b"data"), b"data", &footer(1, 4)].concat();
            assert_eq!(be_u32(&good[8..12]), format);
            assert_eq!(read(&good).unwrap(), (header(), provenance));
            for at in 0..good.len() {
                let mut bad = good.clone();
                bad[at] ^= 1;
                assert!(matches!(read(&bad), Err(SnapshotFileError::Damaged { .. })), "byte {at}");
                assert!(matches!(read(&good[..at]), Err(SnapshotFileError::Damaged { .. })), "cut at {at}");
            }
        }
    }

    #[test]
    fn every_flipped_bit_every_cut_and_every_addition_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, b"some data");
        let good = std::fs::read(&path).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, &bad).unwrap();
            let error = FileReader::check(&path).unwrap_err();
            // Not a newer format, either: such a file would not be put aside at the next start.
            assert!(matches!(error, SnapshotFileError::Damaged { .. }), "bit {bit}: {error}");
        }
        for cut in 0..good.len() {
            std::fs::write(&path, &good[..cut]).unwrap();
            assert!(FileReader::check(&path).unwrap_err().to_string().contains("too early"), "{cut}");
        }
        std::fs::write(&path, [&good[..], b"x"].concat()).unwrap();
        assert!(FileReader::check(&path).unwrap_err().to_string().contains("behind the footer"));
        // Chunks that change places, each of them whole.
        let mut parts = parts_with_longest_chunks();
        parts.swap(1, 2);
        std::fs::write(&path, parts.concat()).unwrap();
        assert!(FileReader::check(&path).unwrap_err().to_string().contains("chunk 0 fails"));
        let mut reader = FileReader::open(&path).unwrap();
        for _ in 0..2 {
            let error = reader.read(&mut [0; 10]).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "nothing of it is handed out");
        }
        assert!(reader.check_rest().unwrap_err().to_string().contains("chunk 0 fails"));
    }
}
