//! Corruption of each header.

use super::*;

/// With a wrong length or kind, RocksDB alone would take the rest of the file for torn off by a power failure, or read
/// on for ever.
#[test]
fn a_flipped_bit_in_the_header_of_a_frame_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    reopened(dir.path());
    for file in [wal(dir.path()), manifest(dir.path())] {
        let good = fs::read(&file).unwrap();
        let frames = frames(&good);
        assert!(frames.len() >= 3, "{}: {frames:?}", file.display());
        for at in frames {
            for bit in 32..HEADER * 8 {
                let copy = tempfile::tempdir().unwrap();
                copy_dir(dir.path(), copy.path());
                let mut bad = good.clone();
                bad[at + bit / 8] ^= 1 << (bit % 8);
                let name = file.file_name().unwrap();
                fs::write(copy.path().join(name), &bad).unwrap();
                let outcome = open(copy.path()).map(|storage| payloads(&storage).len());
                assert!(
                    matches!(outcome, Err(StorageError::Damaged { .. })),
                    "{}, frame at {at}, bit {bit}: {outcome:?}",
                    file.display()
                );
            }
        }
    }
}
