//! Shows tests what is in the kernel's page cache. Not a stable part of this crate's interface.

use std::fs;
use std::path::Path;

/// Bytes that disks have delivered for `work`, if the kernel counts them.
pub fn read_from_disks(work: impl FnOnce()) -> Option<u64> {
    let so_far = || {
        let counters = fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<u64>().ok())
    };
    let before = so_far();
    work();
    Some(so_far()? - before?)
}

/// Bytes of a file that were not in the cache. Now they are.
pub fn uncached(path: &Path) -> u64 {
    read_from_disks(|| drop(fs::read(path).unwrap())).unwrap_or(0)
}

/// Whether [`read_from_disks`] shows that a temporary file is not in the page cache.
pub fn cache_can_be_watched() -> bool {
    const BYTES: usize = 1 << 20;
    let probe = tempfile::NamedTempFile::new().unwrap();
    fs::write(probe.path(), vec![0; BYTES]).unwrap();
    probe.as_file().sync_all().unwrap();
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(&probe, 0, None, rustix::fs::Advice::DontNeed);
    let is_counted = uncached(probe.path()) >= BYTES as u64;
    if !is_counted {
        eprintln!("reads of temporary files are not counted: set `TMPDIR` to a directory on a disk");
    }
    is_counted
}
