//! Checks the frames of RocksDB's write-ahead log and MANIFEST before RocksDB reads them.
//!
//! RocksDB takes a frame that reaches beyond the end of the file for one that a power failure tore, and silently stops
//! reading there. So a single flipped bit in a frame's length drops synced data, from this frame to the end of the
//! file. A flipped bit in a frame's kind makes RocksDB take what follows for the remains of an older file in the same
//! place, with the same result, or sends it into an endless loop. Everything else that can be wrong with a frame
//! RocksDB detects by the frame's checksum, and refuses.
//!
//! A file consists of blocks of 32 KiB, a block of frames: `checksum u32 | length u16 | kind u8 | payload`, little-endian, with fewer than 7 bytes
//! left over at the end of a block. The checksum is a masked CRC32C of kind and payload. (RocksDB, `db/log_format.h`.)

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};

use crate::background::file_number;
use crate::rot::wrong_bit;

pub(super) const BLOCK: usize = 32 << 10;
pub(super) const HEADER: usize = 7;
/// Valid kinds of frames: a whole record, or the first, a middle or the last part of one. RocksDB writes no others with
/// our options.
const KINDS: RangeInclusive<u8> = 1..=4;

/// Why [`check_framing`] refuses a RocksDB database. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FramingError {
    /// A frame is damaged: opening the database would lose what comes after it, or never come to an end.
    #[error("{}: {what}", file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong, and at which byte.
        what: String,
    },
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Unreadable {
        /// The file, or the directory.
        path: PathBuf,
        /// What the operating system says.
        source: io::Error,
    },
}

/// The file that names the MANIFEST that counts.
pub(super) const CURRENT: &str = "CURRENT";

/// Path of the MANIFEST that counts.
pub(super) fn current_manifest(dir: &Path) -> io::Result<PathBuf> {
    Ok(dir.join(String::from_utf8_lossy(&fs::read(dir.join(CURRENT))?).trim_end()))
}

/// Paths of the files of the write-ahead log, the oldest first.
pub(super) fn write_ahead_logs(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        logs.extend(file_number(&path, &["log"]).map(|number| (number, path)));
    }
    logs.sort_unstable();
    Ok(logs.into_iter().map(|(_, path)| path).collect())
}

/// Checks the files of a RocksDB database for damage that RocksDB would not notice.
///
/// Looks at every write-ahead log of the database in `dir`, and at its current MANIFEST. Call this before RocksDB opens
/// them. `dir` must hold a database already (a file `CURRENT`).
///
/// RocksDB takes a frame that reaches beyond the end of the file for one that a power failure tore, and silently drops
/// it and all that follows. A frame of an unexpected kind can make it read on for ever. One flipped bit is enough for
/// either.
///
/// Each file is read once, in blocks of 32 KiB. Frames must have been written with RocksDB's option
/// `recycle_log_file_num` at 0, which is the default.
///
/// # Errors
/// A frame is damaged; or a file cannot be read.
pub fn check_framing(dir: &Path) -> Result<(), FramingError> {
    let unreadable = |path: &Path| {
        let path = path.to_owned();
        move |source| FramingError::Unreadable { path, source }
    };
    let manifest = current_manifest(dir).map_err(unreadable(&dir.join(CURRENT)))?;
    for entry in fs::read_dir(dir).map_err(unreadable(dir))? {
        let path = entry.map_err(unreadable(dir))?.path();
        if path != manifest && file_number(&path, &["log"]).is_none() {
            continue;
        }
        match File::open(&path).and_then(check_file) {
            Ok(None) => {}
            Ok(Some(what)) => return Err(FramingError::Damaged { file: path, what }),
            // The file has just been deleted, so another process has the database open. RocksDB will report that, as it
            // locks the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(unreadable(&path)(error)),
        }
    }
    Ok(())
}

/// What is wrong with a file, if anything is.
pub(super) fn check_file(mut file: impl io::Read) -> io::Result<Option<String>> {
    let mut block = Vec::with_capacity(BLOCK);
    let (mut start, mut ended) = (0, false);
    loop {
        block.clear();
        file.by_ref().take(BLOCK as u64).read_to_end(&mut block)?;
        if ended && block.iter().any(|byte| *byte != 0) {
            return Ok(Some(format!("the block at byte {start}: nothing before it, but data in it")));
        }
        match check_block(&block) {
            Ok(Next::Block) => {}
            Ok(Next::Nothing) => ended = true,
            Err(Bad { at, what }) => return Ok(Some(format!("the frame at byte {}: {what}", start + at))),
        }
        if block.len() < BLOCK {
            return Ok(None);
        }
        start += BLOCK;
    }
}

/// What may follow on a block.
enum Next {
    Block,
    /// Only zeros may follow: this block ends in zeros, which a power failure may leave in a file that had become
    /// longer. RocksDB skips them.
    Nothing,
}

struct Bad {
    /// Offset in the block.
    at: usize,
    what: String,
}

fn check_block(block: &[u8]) -> Result<Next, Bad> {
    let mut rest = block;
    while let Some((header, payload)) = rest.split_first_chunk() {
        let at = block.len() - rest.len();
        let bad = |what: String| Err(Bad { at, what });
        let FramingHeader { checksum, length, kind } = FramingHeader::read(*header);
        if kind == 0 && length == 0 {
            let zeros = payload.iter().all(|byte| *byte == 0);
            return if zeros { Ok(Next::Nothing) } else { bad("no header, but data behind it".to_owned()) };
        }
        if !KINDS.contains(&kind) {
            return bad(format!("its kind is {kind}, which is never written"));
        }
        match payload.get(length..) {
            Some(behind) => rest = behind,
            None if block.len() == BLOCK => return bad(format!("its length {length} goes beyond its block")),
            // A torn frame does not match its checksum. If the payload matches with another length, it is the stored
            // length that is wrong.
            None => match whole(kind, payload, checksum).find(|&length| may_follow(&payload[length..])) {
                Some(found) => return bad(format!("it has {found} bytes and says {length}")),
                None => return Ok(Next::Nothing),
            },
        }
    }
    Ok(Next::Block)
}

/// The header of a frame.
struct FramingHeader {
    /// Of kind and payload.
    checksum: u32,
    length: usize,
    kind: u8,
}

impl FramingHeader {
    fn read([c0, c1, c2, c3, l0, l1, kind]: [u8; HEADER]) -> Self {
        let checksum = unmask(u32::from_le_bytes([c0, c1, c2, c3]));
        FramingHeader { checksum, length: usize::from(u16::from_le_bytes([l0, l1])), kind }
    }

    /// Whether the header is valid, given `payload`: the bytes behind it, with the frame's payload first.
    fn belongs_to(&self, payload: &[u8]) -> bool {
        KINDS.contains(&self.kind) && payload.get(..self.length).is_some_and(|own| self.off_by(own) == 0)
    }

    /// XOR of the stored checksum and that of `payload`; zero if they match.
    fn off_by(&self, payload: &[u8]) -> u32 {
        self.checksum ^ crc32c::crc32c_append(crc32c::crc32c(&[self.kind]), payload)
    }
}

/// What a file holds at an offset.
pub(super) enum FrameAt {
    /// A frame with the right checksum, up to offset `end`.
    Whole { begins_record: bool, ends_record: bool, end: usize },
    /// The end of the file, only zeros, or a frame that was cut short.
    End,
    /// A frame of a kind that RocksDB does not write with our options.
    Foreign,
    /// A damaged frame.
    Bad,
}

/// Examines the frame at offset `at`. If the rest of that block is too short for a header, the frame begins with the
/// next block.
pub(super) fn frame_at(file: &[u8], at: usize) -> FrameAt {
    let at = begin_of(at);
    let Some((header, payload)) = file.get(at..).and_then(|rest| rest.split_first_chunk()) else { return FrameAt::End };
    let header = FramingHeader::read(*header);
    let FramingHeader { length, kind, .. } = header;
    if kind == 0 && length == 0 && file[at..].iter().all(|byte| *byte == 0) {
        return FrameAt::End;
    }
    if kind > *KINDS.end() {
        return FrameAt::Foreign;
    }
    if kind == 0 || HEADER + length > BLOCK - at % BLOCK {
        return FrameAt::Bad;
    }
    if payload.len() < length {
        return FrameAt::End;
    }
    if !header.belongs_to(payload) {
        return FrameAt::Bad;
    }
    FrameAt::Whole { begins_record: kind <= 2, ends_record: matches!(kind, 1 | 4), end: at + HEADER + length }
}

/// The records from offset `at` on, each with the offset behind it, up to the first one that is incomplete or damaged.
pub(super) fn records(file: &[u8], mut at: usize) -> impl Iterator<Item = (Vec<u8>, usize)> {
    std::iter::from_fn(move || {
        let mut record = Vec::new();
        while let FrameAt::Whole { begins_record, ends_record, end } = frame_at(file, at) {
            if begins_record {
                record.clear();
            }
            record.extend_from_slice(&file[begin_of(at) + HEADER..end]);
            at = end;
            if ends_record {
                return Some((record, end));
            }
        }
        None
    })
}

/// Offset at which the frame at `at` really begins: with the next block, if the rest of this one is too short for a
/// header.
fn begin_of(at: usize) -> usize {
    let room = BLOCK - at % BLOCK;
    if room < HEADER { at + room } else { at }
}

/// The bytes of a file that belong to a [`FrameAt::Bad`]: as many as its header says, within its block and the file.
pub(super) fn extent_of(file: &[u8], at: usize) -> Range<usize> {
    let begin = begin_of(at);
    let length =
        file.get(begin..).and_then(|rest| rest.split_first_chunk()).map_or(0, |(h, _)| FramingHeader::read(*h).length);
    begin..(begin + HEADER + length).min((begin / BLOCK + 1) * BLOCK).min(file.len())
}

/// Whether flipping a single bit of a [`FrameAt::Bad`] would make it valid.
pub(super) fn is_one_bit_off(file: &[u8], at: usize) -> bool {
    let begin = begin_of(at);
    let block = &file[begin.min(file.len())..file.len().min((begin / BLOCK + 1) * BLOCK)];
    let Some((&header, payload)) = block.split_first_chunk::<HEADER>() else { return false };
    let flipped = |bit: usize| {
        let mut header = header;
        header[bit / 8] ^= 1 << (bit % 8);
        FramingHeader::read(header)
    };
    if (0..HEADER * 8).any(|bit| flipped(bit).belongs_to(payload)) {
        return true;
    }
    let header = FramingHeader::read(header);
    let Some(payload) = payload.get(..header.length) else { return false };
    KINDS.contains(&header.kind) && wrong_bit(header.off_by(payload), payload.len()).is_some()
}

/// The lengths for which the first bytes of `payload` match the checksum. More than one only by chance, which is rare.
fn whole(kind: u8, payload: &[u8], checksum: u32) -> impl Iterator<Item = usize> {
    let mut crc = crc32c::crc32c(&[kind]);
    (0..=payload.len()).filter(move |&length| {
        if let Some(last) = length.checked_sub(1) {
            crc = crc32c::crc32c_append(crc, &payload[last..length]);
        }
        crc == checksum
    })
}

/// Whether `bytes`, up to the end of the file, can be what follows on a frame: another frame, whole or torn, zeros, or
/// nothing.
///
/// The first bytes of a long torn frame match its checksum by chance once in some hundred thousand times. But then the
/// rest of its payload follows, which hardly ever looks like this.
fn may_follow(bytes: &[u8]) -> bool {
    let Some((header, payload)) = bytes.split_first_chunk() else { return true };
    let header = FramingHeader::read(*header);
    if !KINDS.contains(&header.kind) {
        return bytes.iter().all(|byte| *byte == 0);
    }
    payload.len() < header.length || header.belongs_to(payload)
}

/// Restores a checksum that RocksDB has masked: rotated, with a number added. RocksDB does that because a checksum may
/// be part of data that get a checksum themselves.
fn unmask(stored: u32) -> u32 {
    stored.wrapping_sub(0xa282_ead8).rotate_left(15)
}

/// A frame of at most 32 KiB, as RocksDB would write it.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload);
    let stored = crc.rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes();
    let length = (payload.len() as u16).to_le_bytes();
    [&stored[..], &length, &[kind], payload].concat()
}

/// Bytes from `offset` to the end of its block.
#[cfg(feature = "fuzzing")]
pub(super) fn room_after(offset: usize) -> usize {
    BLOCK - offset % BLOCK
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(file: &[u8]) -> Option<String> {
        check_file(file).unwrap()
    }

    #[test]
    fn whole_files_and_torn_ones_pass() {
        let (small, first) = (frame(1, b"a small batch"), frame(2, &vec![7; BLOCK - 100]));
        let mut file = [&small[..], &first].concat();
        // Leaves 4 bytes of the block, too few for another header.
        file.extend(frame(3, &vec![8; BLOCK - file.len() - HEADER - 4]));
        file.extend([0; 4]);
        assert_eq!(file.len(), BLOCK);
        file.extend(frame(4, b"the end"));
        for cut in (0..file.len()).step_by(97).chain(BLOCK - 5..=file.len()) {
            assert_eq!(look(&file[..cut]), None, "cut at {cut}");
        }
        file.extend([0; 5000]);
        assert_eq!(look(&file), None, "zeros");
    }

    /// Found by fuzzing: the first 445 bytes of a torn frame of 6300 had the checksum of the whole frame.
    #[test]
    fn a_torn_frame_whose_first_bytes_have_its_checksum_is_torn() {
        let payload = b"the first bytes, and the rest of it, which is lost but for these";
        let mut torn = frame(1, &payload[..15]);
        torn[4] = 200;
        torn.extend(&payload[15..]);
        assert_eq!(look(&torn), None);
        // The same is damage where a frame follows, whole or torn, or nothing.
        let behind = frame(2, b"the next one");
        for rest in [&behind[..], &behind[..12], &behind[..3], &[0; 30], &[]] {
            let damaged = [&torn[..HEADER + 15], rest].concat();
            assert!(look(&damaged).is_some_and(|what| what.contains("it has 15 bytes and says 200")), "{rest:?}");
        }
    }

    #[test]
    fn a_wrong_length_or_kind_is_noticed_wherever_rocksdb_would_not() {
        let file = [frame(1, b"one"), frame(2, b""), frame(4, &[9; 300]), frame(1, b"three")].concat();
        assert_eq!(look(&file), None);
        for at in [0, 10, 17, 324] {
            for bit in 32..56 {
                let mut bad = file.clone();
                bad[at + bit / 8] ^= 1 << (bit % 8);
                let length = usize::from(u16::from_le_bytes([bad[at + 4], bad[at + 5]]));
                // Otherwise RocksDB notices it by the checksum.
                let silent = !KINDS.contains(&bad[at + 6]) || at + HEADER + length > bad.len();
                assert!(look(&bad).is_some() || !silent, "frame at {at}, bit {bit}");
            }
        }
        assert_eq!(
            look(&[&file[..10], &[0; 40], &file[10..]].concat()).unwrap(),
            "the frame at byte 10: no header, but data behind it"
        );
        let gap = [&vec![0; BLOCK][..], &frame(1, b"x")].concat();
        assert!(look(&gap).unwrap().contains("nothing before it"));
        let mut long = frame(1, &vec![1; BLOCK - HEADER]);
        long[4] = 0xff;
        assert!(look(&[long, frame(1, b"x")].concat()).unwrap().contains("beyond its block"));
    }
}
