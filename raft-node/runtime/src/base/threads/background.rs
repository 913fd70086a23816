//! What keeps background work, such as snapshots, from delaying writes: low priority, small syncs, little page cache.

use std::fs::File;
use std::ops::Range;

pub(crate) use raft_storage::background::yield_to_others;

/// Drops `bytes` of a file from the kernel's page cache, as far as they are on the disk. Only on Linux.
///
/// For gigabytes that pass once. Called often, it lets them use the same memory again and again. Otherwise they push
/// everything else out of the cache; and a virtual machine that gives memory back to its host stands still whenever the
/// cache is trimmed.
pub(crate) fn leave_cache(file: &File, bytes: Range<u64>) {
    #[cfg(target_os = "linux")]
    if let Some(length) = std::num::NonZero::new(bytes.end.saturating_sub(bytes.start)) {
        // It is only advice.
        let _ = rustix::fs::fadvise(file, bytes.start, Some(length), rustix::fs::Advice::DontNeed);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (file, bytes);
}

/// Bytes of background work between two syncs of a file, beside clients. Small, because a sync of the log may have to
/// wait until one piece is on the disk.
pub(crate) const PIECE: usize = 64 << 10;
