//! The free space of a data directory, and how much of it must stay free.

use std::io;
use std::path::Path;

use raft_node_runtime::layout;
use raft_storage::StoreOptions;

/// Bytes that always stay free for the log, which allocates its files in advance and keeps two copies of new entries
/// for a while. On a disk of less than 2 GiB, an eighth of its size.
const FOR_THE_LOG: u64 = 256 << 20;

/// What becomes of writes beyond what the disks were last found to have space for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum UsedUp {
    /// There will be another measurement, or another leader, in a moment.
    #[default]
    Wait,
    /// There is no space, for this reason.
    Refuse(String),
}

/// A file system at one moment, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub size: u64,
    pub free: u64,
}

impl Disk {
    /// The file system of the data directory. If log and store have their own, the one with the least free space.
    pub fn of(data_dir: &Path) -> io::Result<Disk> {
        let disk = |path: &Path| -> io::Result<Disk> {
            let found = rustix::fs::statvfs(path)?;
            let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
            Ok(match found.f_blocks {
                // It does not tell, like a tmpfs without a limit.
                0 => Disk { size: u64::MAX, free: u64::MAX },
                _ => Disk { size: bytes(found.f_blocks), free: bytes(found.f_bavail) },
            })
        };
        let parts = [layout::LOG, layout::KV].into_iter().filter_map(|part| disk(&data_dir.join(part)).ok());
        parts.min_by_key(|disk| disk.free).map_or_else(|| disk(data_dir), Ok)
    }

    /// Bytes that must stay free if the state machine needs `for_state`.
    pub fn reserve(self, for_state: u64) -> u64 {
        FOR_THE_LOG.min(self.size / 8).saturating_add(for_state)
    }

    /// Makes the segments of a journal small enough for what this disk keeps free for the log.
    pub fn fit(self, log: &mut StoreOptions) {
        log.journal.segment_bytes = log.journal.segment_bytes.min(self.size / 32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_and_the_files_of_the_log_are_small_on_a_small_disk() {
        let [small, large] = [64 << 20, 1 << 40].map(|size| Disk { size, free: size });
        assert_eq!([small, large].map(|disk| disk.reserve(7 << 20) >> 20), [15, 263]);
        let [mut on_small, mut on_large] = [(); 2].map(|()| StoreOptions::default());
        small.fit(&mut on_small);
        large.fit(&mut on_large);
        assert_eq!(on_large, StoreOptions::default());
        assert_eq!(on_small.journal.segment_bytes, 2 << 20);
    }
}
