//! The free space of a data directory, and how much of it must stay free.

use std::io;
use std::path::Path;

use super::layout;

/// Bytes that always stay free for the log, which allocates its files in advance and keeps two copies of new entries
/// for a while. On a disk of less than 2 GiB, an eighth of its size.
const FOR_THE_LOG: u64 = 256 << 20;

/// Free inodes that do not count as space. To write out or compact what it has, a node creates files.
const RESERVED_INODES: u64 = 32;
/// Each further free inode counts as no more than so many bytes. Common file systems have far more inodes than that.
const BYTES_PER_INODE: u64 = 8 << 20;

/// What becomes of writes beyond what the disks were last found to have space for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum UsedUp {
    /// There will be another measurement, or another leader, in a moment.
    #[default]
    Wait,
    /// There is no space, for this reason.
    Refuse(String),
    /// The disks have space, but the state has reached its quota. With the reason, likewise.
    AtQuota(String),
}

/// A limit that the settings put on the size of the state, and that size, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// What an operator is told when the quota is reached, after the cause.
    pub advice: &'static str,
    /// The limit.
    pub limit: u64,
    /// The size of the state.
    pub used: u64,
}

impl Quota {
    /// The bytes by which the state may still grow.
    pub fn left(self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

/// A file system at one moment, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Its capacity.
    pub size: u64,
    /// No more than the free inodes can hold.
    pub free: u64,
    /// The number of free inodes, if they are what limits `free`.
    pub scarce_inodes: Option<u64>,
}

impl Disk {
    /// The file system of the data directory. If log and store have their own, the one with the least free space.
    ///
    /// # Errors
    /// The directory is gone, or its file system does not answer.
    pub fn of(data_dir: &Path) -> io::Result<Disk> {
        let disk = |path: &Path| -> io::Result<Disk> {
            let found = rustix::fs::statvfs(path)?;
            let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
            let disk = match found.f_blocks {
                // It does not tell, like a tmpfs without a limit.
                0 => Disk { size: u64::MAX, free: u64::MAX, scarce_inodes: None },
                _ => Disk { size: bytes(found.f_blocks), free: bytes(found.f_bavail), scarce_inodes: None },
            };
            // Btrfs, for example, has no fixed number of inodes.
            Ok(if found.f_files == 0 { disk } else { disk.with_free_inodes(found.f_favail) })
        };
        let parts = [layout::LOG, layout::KV].into_iter().filter_map(|part| disk(&data_dir.join(part)).ok());
        parts.min_by_key(|disk| disk.free).map_or_else(|| disk(data_dir), Ok)
    }

    fn with_free_inodes(self, inodes: u64) -> Disk {
        let free = inodes.saturating_sub(RESERVED_INODES).saturating_mul(BYTES_PER_INODE);
        if free < self.free || free == 0 { Disk { free, scarce_inodes: Some(inodes), ..self } } else { self }
    }

    /// Whether a node must create no file that it can do without. A node whose log or store fails to create one stops.
    pub fn is_out_of_inodes(self) -> bool {
        self.scarce_inodes.is_some_and(|inodes| inodes <= RESERVED_INODES)
    }

    /// Bytes that must stay free if the state machine needs `for_state`.
    pub fn reserve(self, for_state: u64) -> u64 {
        FOR_THE_LOG.min(self.size / 8).saturating_add(for_state)
    }

    /// The free bytes, split at the `reserve`. `None` while inodes are the limit: freed bytes would give no room, and to
    /// free them takes new files, for which the last inodes may be gone.
    pub fn space(self, reserve: u64) -> Option<Space> {
        self.scarce_inodes.is_none().then_some(Space { room: self.free.saturating_sub(reserve), reserve })
    }
}

/// The free bytes of a disk: those that must stay free, and the `room` beyond them.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    /// The free bytes beyond the reserve.
    pub room: u64,
    reserve: u64,
}

impl Space {
    /// Whether there is less room than the reserve.
    pub fn is_short(self) -> bool {
        self.room < self.reserve
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_inodes_are_little_space() {
        let disk = Disk { size: 1 << 40, free: 1 << 39, scarce_inodes: None };
        assert_eq!(disk.with_free_inodes(disk.free / (4 << 20)), disk, "as `mkfs.ext4 -T largefile4` makes them");
        let [none, few] = [0, 40].map(|inodes| disk.with_free_inodes(inodes));
        assert!(none.free == 0 && none.is_out_of_inodes());
        assert!(few.free < few.reserve(0) && !few.is_out_of_inodes());
    }

    #[test]
    fn the_reserve_is_small_on_a_small_disk() {
        let [small, large] = [64 << 20, 1 << 40].map(|size| Disk { size, free: size, scarce_inodes: None });
        assert_eq!([small, large].map(|disk| disk.reserve(7 << 20) >> 20), [15, 263]);
    }
}
