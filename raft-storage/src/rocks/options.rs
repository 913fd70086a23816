//! Settings of the RocksDB store, and how they become RocksDB's.

use std::ffi::c_int;

use rocksdb::{BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel};
use rustix::process::{Resource, getrlimit};

use crate::error::StorageError;

/// Settings of a [`RocksStorage`](crate::RocksStorage). The defaults suit a log on an SSD.
///
/// Some things are not settings, because anything else would be wrong:
///
/// - Every write is synced.
/// - A write-ahead log with a damaged record in the middle is refused, while a torn record at its very end (an ordinary
///   power failure) is not.
/// - There is no compression, since a log is written once and hardly ever read.
/// - Files of the write-ahead log are not recycled (RocksDB's `recycle_log_file_num`, a third faster for small writes):
///   that forces a recovery mode which silently drops everything behind a damaged record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// Largest record, in bytes of packed entries; an entry that is larger gets a record of its own. At most 1 GiB. Larger records cost less
    /// CPU per entry, but a reader always reads whole records. Default: 1 MiB.
    pub max_record_bytes: usize,
    /// Bytes collected in memory before they go to a sorted file, from 64 KiB to 1 GiB, and at most a 64th of the disk. Default: 16 MiB.
    pub write_buffer_bytes: usize,
    /// Write buffers, the present one included, and at least 3; when all are full, writes stall. Default: 4.
    pub max_write_buffers: u32,
    /// Size of the write-ahead log, in bytes, at which the oldest data are flushed so that it can shrink. Bounds the time to replay it
    /// at open. At most a 16th of the disk. Default: 256 MiB.
    pub max_wal_bytes: u64,
    /// Largest size of a sorted file that a compaction makes, in bytes. Default: 64 MiB.
    pub file_bytes: u64,
    /// Background flushes and compactions hand this many bytes to the disk at a time, each piece when the one before is
    /// written. So a sync does not have to wait behind much. With direct I/O a piece has from 64 KiB to 1 MiB. Without it, zero
    /// means each file at once. Default: 256 KiB.
    pub bytes_per_sync: u64,
    /// Threads in the background, half of them for flushes and the rest for compactions. All databases of a process share
    /// them: with fewer than 4, the log waits while a single state machine's database flushes or compacts.
    /// Default: 4.
    pub background_jobs: u32,
    /// Files at level 0 from which on writes stop. Default: 60.
    pub level0_stop_files: u32,
    /// Memory for blocks of sorted files that were read, in bytes. Reads of entries bypass it; it holds indexes. Default: 8 MiB.
    pub block_cache_bytes: usize,
    /// Bytes that the verification at open reads ahead. Default: 4 MiB.
    pub scan_readahead_bytes: usize,
    /// Whether sorted files are written past the kernel's page cache, where the file system allows it. They are hardly ever
    /// read. Default: true.
    pub direct_io: bool,
    /// Whether a file of the write-ahead log may be shorter than the MANIFEST says, or missing. Only for a log that is
    /// known to be short.
    pub(crate) accepts_short_wal: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            max_record_bytes: 1 << 20,
            write_buffer_bytes: 16 << 20,
            max_write_buffers: 4,
            max_wal_bytes: 256 << 20,
            file_bytes: 64 << 20,
            bytes_per_sync: 256 << 10,
            background_jobs: 4,
            level0_stop_files: 60,
            block_cache_bytes: 8 << 20,
            scan_readahead_bytes: 4 << 20,
            direct_io: true,
            accepts_short_wal: false,
        }
    }
}

impl Options {
    /// For a disk of so many bytes. The write-ahead log holds entries a second time, and RocksDB allocates 1.65 write
    /// buffers for each of its files in advance.
    pub(super) fn for_disk(&self, bytes: u64) -> Options {
        let write_buffer_bytes = self.write_buffer_bytes.min(usize::try_from(bytes / 64).unwrap_or(usize::MAX));
        Options { write_buffer_bytes, max_wal_bytes: self.max_wal_bytes.min(bytes / 16), ..self.clone() }
    }

    /// Largest record, in bytes of packed entries, limited so that its length always fits into 32 bits.
    pub(crate) fn record_limit(&self) -> usize {
        self.max_record_bytes.clamp(1, 1 << 30)
    }

    pub(crate) fn buffer_limit(&self) -> usize {
        self.write_buffer_bytes.clamp(64 << 10, 1 << 30)
    }

    pub(crate) fn database(&self) -> Result<rocksdb::Options, StorageError> {
        let flushes = (int(self.background_jobs) / 2).max(1);
        let compactions = (int(self.background_jobs) - flushes).max(1);
        let mut db = from_string(&format!(
            "strict_bytes_per_sync=true;max_background_flushes={flushes};max_background_compactions={compactions}"
        ))?;
        db.create_if_missing(true);
        db.create_missing_column_families(true);
        db.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        // Notices at open that a file of the write-ahead log has vanished, unless it is the newest.
        db.set_track_and_verify_wals_in_manifest(!self.accepts_short_wal);
        db.set_max_total_wal_size(self.max_wal_bytes);
        // The default of 4 MiB is much on a small disk.
        db.set_manifest_preallocation_size(64 << 10);
        db.set_bytes_per_sync(self.bytes_per_sync);
        if self.bytes_per_sync > 0 {
            // No piece is smaller than the buffer.
            db.set_writable_file_max_buffer_size(self.bytes_per_sync.clamp(64 << 10, 1 << 20));
        }
        // There is a file for each write buffer. A node keeps an eighth of its descriptors for the log.
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        db.set_max_open_files((descriptors / 8).min(1 << 16) as c_int);
        // Nearly all writes come from one thread: support for several at once would only cost time.
        db.set_allow_concurrent_memtable_write(false);
        db.set_enable_write_thread_adaptive_yield(false);
        // Old files are deleted in the background, not by the thread that writes.
        db.set_avoid_unnecessary_blocking_io(true);
        db.set_stats_dump_period_sec(0);
        db.set_stats_persist_period_sec(0);
        db.set_log_level(LogLevel::Warn);
        db.set_max_log_file_size(8 << 20);
        db.set_keep_log_file_num(4);
        Ok(db)
    }

    pub(crate) fn records_family(&self) -> Result<rocksdb::Options, StorageError> {
        // The memtable remembers where the last record of each generation and group went, which are the first 16 bytes of
        // a key: the next one belongs right behind it.
        let hint = "memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.16";
        let mut cf = self.column_family(from_string(hint)?);
        // The store flushes before that: see `Buffer`.
        cf.set_write_buffer_size(self.buffer_limit() / 2 * 3);
        // RocksDB makes such a flush wait while one buffer is still free.
        cf.set_max_write_buffer_number(int(self.max_write_buffers.max(3).saturating_add(1)));
        // Otherwise all files would be rewritten once a month.
        cf.set_periodic_compaction_seconds(0);
        cf.set_ttl(0);
        // Each file moves to the last level at once, without being copied. Files at level 0 cannot be deleted, and one at
        // a level in between would be rewritten once for each level below it.
        cf.set_level_zero_file_num_compaction_trigger(1);
        cf.set_level_compaction_dynamic_level_bytes(true);
        cf.set_max_bytes_for_level_base(1 << 50);
        Ok(cf)
    }

    pub(crate) fn meta_family(&self) -> rocksdb::Options {
        self.column_family(rocksdb::Options::default())
    }

    fn column_family(&self, mut cf: rocksdb::Options) -> rocksdb::Options {
        cf.set_compression_type(DBCompressionType::None);
        cf.set_write_buffer_size(self.buffer_limit());
        cf.set_max_write_buffer_number(int(self.max_write_buffers.max(2)));
        cf.set_target_file_size_base(self.file_bytes);
        // Writes are never slowed down: a flush that would lead to that waits. Below 4 it might wait for ever.
        cf.set_level_zero_slowdown_writes_trigger(int(self.level0_stop_files.max(4)));
        cf.set_level_zero_stop_writes_trigger(int(self.level0_stop_files.max(4)));
        let mut blocks = BlockBasedOptions::default();
        // What one of a thousand groups has in a file. A reader of its log would read the rest of a larger block in vain.
        blocks.set_block_size(16 << 10);
        blocks.set_block_cache(&Cache::new_lru_cache(self.block_cache_bytes));
        cf.set_block_based_table_factory(&blocks);
        cf
    }
}

/// RocksDB's defaults, changed by `named`. For options that have no setter, or a deprecated one.
fn from_string(named: &str) -> Result<rocksdb::Options, StorageError> {
    #[cfg(test)]
    let named = tests::tampered(named);
    rocksdb::Options::default()
        .get_options_from_string(named)
        .map_err(|error| StorageError::engine("set the options of RocksDB", error))
}

fn int(n: u32) -> c_int {
    c_int::try_from(n).unwrap_or(c_int::MAX)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;

    use super::*;

    thread_local! {
        /// On this thread, the option with this name is passed under one that RocksDB does not know.
        static MISSPELT: Cell<Option<&'static str>> = const { Cell::new(None) };
    }

    pub(super) fn tampered(named: &str) -> String {
        MISSPELT.get().map_or_else(|| named.to_owned(), |name| named.replace(name, "no_such_option"))
    }

    #[test]
    fn an_option_that_rocksdb_refuses_fails_the_open() {
        let (dir, identity) = (tempfile::tempdir().unwrap(), crate::Identity::new("test", raft_core::NodeId(1)));
        let open = || crate::RocksStorage::open(dir.path(), &identity, &Options::default());
        for name in ["strict_bytes_per_sync", "memtable_insert_with_hint_prefix_extractor"] {
            MISSPELT.set(Some(name));
            let error = open().unwrap_err();
            assert!(error.to_string().contains("no_such_option") && !error.is_damage(), "{error}");
            MISSPELT.set(None);
            open().unwrap();
        }
    }

    #[test]
    fn a_log_takes_little_more_of_a_small_disk_than_its_entries() {
        use std::os::unix::fs::MetadataExt as _;

        use crate::Storage as _;

        assert_eq!(Options::default().for_disk(4 << 30), Options::default());
        let (dir, options) = (tempfile::tempdir().unwrap(), Options::default().for_disk(48 << 20));
        let identity = crate::Identity::new("test", raft_core::NodeId(1));
        let mut storage = crate::RocksStorage::open(dir.path(), &identity, &options).unwrap();
        storage.write(&[(raft_core::GroupId::FIRST, crate::testing::append(1, 100))]).unwrap();
        let files = fs::read_dir(dir.path()).unwrap().filter_map(|file| file.unwrap().metadata().ok());
        let taken: u64 = files.map(|file| file.blocks() * 512).sum();
        assert!(taken < 2 << 20, "{taken}");
    }

    #[test]
    fn rocksdb_knows_the_options_that_have_no_setter() {
        let dir = tempfile::tempdir().unwrap();
        let identity = crate::Identity::new("test", raft_core::NodeId(1));
        drop(crate::RocksStorage::open(dir.path(), &identity, &Options::default()).unwrap());
        let files = fs::read_dir(dir.path()).unwrap().map(Result::unwrap);
        let saved = files.filter(|file| file.file_name().to_string_lossy().starts_with("OPTIONS-"));
        let saved = fs::read_to_string(saved.map(|file| file.path()).max().unwrap()).unwrap();
        assert!(saved.contains("strict_bytes_per_sync=true") && saved.contains("max_background_flushes=2"));
        let log = saved.split("[CFOptions").find(|family| family.starts_with(" \"default\"")).unwrap();
        assert!(log.contains("memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.16"), "{log}");
    }
}
