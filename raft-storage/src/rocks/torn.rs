//! Repairs what a power failure may leave of the write that was under way: not only a shorter file, but also sectors
//! of zeros.
//!
//! A file system may record the new length of a file before the new bytes have arrived (ext4 does, with blocks that
//! were allocated before). If another sync makes that length durable, and then the power fails, the file is as long as
//! it should be, but some of its sectors were never written. RocksDB tolerates a last record that is cut short. One with
//! missing sectors it takes for damage, and would never open the database again.
//!
//! Such a write was never acknowledged. So it may be cut off, but only as a whole, and only if it is the last.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use super::framing::{FrameAt, HEADER, extent_of, frame_at, is_one_bit_off};

/// The most bytes that every disk writes as a whole.
const SECTOR: usize = 512;

/// Cuts off the last write to a RocksDB database if a power failure has left sectors of zeros in it.
///
/// Looks at the newest write-ahead log and the MANIFEST of the database in `dir`. For a database that cannot be opened,
/// or that [`check_framing`](crate::check_framing) refuses. Returns whether anything was cut off: then try again to
/// open it.
///
/// Any other damage is left as it is, also in the last write.
///
/// # Errors
/// A file cannot be read or cut.
pub fn cut_unfinished_write(dir: &Path) -> io::Result<bool> {
    let mut cut = false;
    for path in last_written(dir)? {
        let Some(length) = unfinished(&fs::read(&path)?) else { continue };
        tracing::warn!(path = %path.display(), length, "a power failure left part of the last write: it is cut off");
        let file = OpenOptions::new().write(true).open(&path)?;
        file.set_len(length as u64)?;
        file.sync_all()?;
        cut = true;
    }
    Ok(cut)
}

/// The files that a power failure may have caught during a write: the newest write-ahead log, and the MANIFEST.
fn last_written(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let manifest = super::framing::current_manifest(dir)?;
    let newest = super::framing::write_ahead_logs(dir)?.pop();
    Ok(newest.into_iter().chain(manifest.is_file().then_some(manifest)).collect())
}

/// Offset of the last record, if sectors of it are missing and nothing else is wrong.
fn unfinished(file: &[u8]) -> Option<usize> {
    let (mut at, mut record) = (0, 0);
    loop {
        match frame_at(file, at) {
            FrameAt::Whole { ends_record, end, .. } => {
                at = end;
                if ends_record {
                    record = end;
                }
            }
            // RocksDB copes with zeros behind a whole record, and with a frame that is cut short, but not with zeros
            // behind the first frames of a record.
            FrameAt::End => {
                let rest = &file[at..];
                return (at > record && rest.len() >= HEADER && is_zero(rest)).then_some(record);
            }
            // Written by another program, or damaged.
            FrameAt::Foreign => return None,
            FrameAt::Bad => break,
        }
    }
    // Whether all that the record has on this sector is zero, which may be a single byte. If it was written like that,
    // then the damage is elsewhere in the record; but it is still the last write before a crash.
    let is_missing = |sector: usize| {
        let bytes = &file[sector.max(record)..(sector + SECTOR).min(file.len())];
        !bytes.is_empty() && is_zero(bytes)
    };
    // Zeros outside of the bad frame are data. Those in it are data, too, if a single flipped bit explains why it is
    // bad.
    let bad = extent_of(file, at);
    let mut sectors = (bad.start / SECTOR * SECTOR..bad.end).step_by(SECTOR);
    (sectors.any(is_missing) && !is_one_bit_off(file, at) && !begins_a_record(file, bad.start)).then_some(record)
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Whether another record begins behind a bad frame. Then the bad frame was written, and synced, before that.
///
/// Behind a bad frame it is not known where frames begin, so every offset is tried. Other bytes have the right checksum
/// once in four thousand million times.
fn begins_a_record(file: &[u8], bad: usize) -> bool {
    let kind = |at: usize| file.get(at + HEADER - 1).copied().unwrap_or(0);
    let mut places = (bad + 1..file.len()).filter(|at| (1..=2).contains(&kind(*at)));
    places.any(|at| matches!(frame_at(file, at), FrameAt::Whole { begins_record: true, .. }))
}

#[cfg(test)]
mod tests {
    use super::super::framing::{BLOCK, frame};
    use super::*;

    /// Appends a record of `length` bytes, in frames as RocksDB writes them.
    fn with_record(file: &mut Vec<u8>, length: usize) {
        let (mut left, mut first) = (length, true);
        while left > 0 || first {
            let room = BLOCK - file.len() % BLOCK;
            if room < HEADER {
                file.extend(vec![0; room]);
                continue;
            }
            let size = left.min(room - HEADER);
            left -= size;
            let kind = match (first, left == 0) {
                (true, true) => 1,
                (true, false) => 2,
                (false, false) => 3,
                (false, true) => 4,
            };
            file.extend(frame(kind, &vec![7; size]));
            first = false;
        }
    }

    fn sectors(from: usize, to: usize) -> impl Iterator<Item = usize> {
        (from / SECTOR..to.div_ceil(SECTOR)).map(|sector| sector * SECTOR)
    }

    #[test]
    fn a_last_record_of_which_sectors_are_missing_is_cut_off_whole() {
        // One of them ends in the first sectors of a block.
        for length in [100, 5000, 40_000, 54_000, 100_000] {
            let mut file = Vec::new();
            for before in [300, 70_000, 9_000] {
                with_record(&mut file, before);
            }
            let begin = file.len();
            with_record(&mut file, length);
            assert_eq!(unfinished(&file), None, "nothing is wrong");
            for sector in sectors(begin, file.len()) {
                let mut torn = file.clone();
                let missing = sector.max(begin)..(sector + SECTOR).min(file.len());
                torn[missing.clone()].fill(0);
                let found = unfinished(&torn);
                // RocksDB copes with zeros between a whole record and the end of the file.
                let is_end = missing.start == begin && missing.end == file.len();
                assert_eq!(found, (!is_end).then_some(begin), "{length} bytes, {missing:?}");
                if let Some(cut) = found {
                    assert_eq!(unfinished(&torn[..cut]), None);
                }
            }
        }
    }

    #[test]
    fn what_was_written_before_others_is_damaged_and_stays() {
        let mut file = Vec::new();
        [300, 70_000, 9_000, 50, 50].into_iter().for_each(|length| with_record(&mut file, length));
        // Whole sectors, with something behind them.
        for sector in sectors(300, 77_000) {
            let mut bad = file.clone();
            bad[sector.max(400)..sector + SECTOR].fill(0);
            assert_eq!(unfinished(&bad), None, "the sector at {sector}");
        }
        for at in (0..file.len()).step_by(97) {
            let mut bad = file.clone();
            bad[at] ^= 0x10;
            assert_eq!(unfinished(&bad), None, "a bit in byte {at}");
        }
    }

    #[test]
    fn zeros_that_were_written_do_not_make_a_rotten_record_a_torn_one() {
        let mut file = frame(1, &[7; 300]);
        let begin = file.len();
        let mut payload = vec![7; 20_000];
        payload[5_000..14_000].fill(0);
        payload[15_000..].fill(0);
        file.extend(frame(1, &payload));
        assert_eq!(unfinished(&file), None);
        let positions =
            (begin..begin + HEADER).chain((begin + HEADER..file.len()).step_by(1237)).chain([file.len() - 1]);
        for at in positions {
            for bit in 0..8 {
                let mut bad = file.clone();
                bad[at] ^= 1 << bit;
                assert_eq!(unfinished(&bad), None, "bit {bit} of byte {at}");
            }
        }
        // Recycled files have frames of other kinds. With our options RocksDB recycles none.
        file.truncate(begin);
        file.extend(frame(5, &payload));
        assert_eq!(unfinished(&file), None);
    }
}
