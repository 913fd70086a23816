//! The memory of a snapshot that has found no space beyond the [`Reserve`].

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

pub use raft_node_client::files::Reserve;

/// A snapshot has failed for lack of space. Without a memory of that, every attempt would fill the disk again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shortage {
    /// Bytes that the next one needs at least.
    pub(crate) bytes: u64,
    lapses_at: Instant,
}

impl Shortage {
    /// Room that is asked for beyond what had been written, in bytes.
    pub(crate) const MARGIN: u64 = 16 << 20;
    /// The state may shrink, and that frees no space if it is in memory.
    const LAPSES_AFTER: Duration = Duration::from_mins(10);

    /// The snapshot has failed just now, after so many bytes.
    pub(crate) fn after(written: u64) -> Self {
        Shortage { bytes: written + Self::MARGIN, lapses_at: Instant::now() + Self::LAPSES_AFTER }
    }

    /// Checks that another attempt on the disk of `path` may be of use. Errors are those of [`Reserve::check`].
    pub(crate) fn check(self, path: &Path, now: Instant) -> io::Result<()> {
        if now >= self.lapses_at { Ok(()) } else { Reserve::fair(path)?.check(path, self.bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_lapses() {
        let (dir, shortage) = (tempfile::tempdir().unwrap(), Shortage::after(u64::MAX / 2));
        assert!(shortage.check(dir.path(), Instant::now()).is_err());
        shortage.check(dir.path(), Instant::now() + Shortage::LAPSES_AFTER).unwrap();
    }
}
