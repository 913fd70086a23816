//! RocksDB's options for the store, and the reason for each.

use raft_net::ports::OpenFiles;
use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, LogLevel, Options};

use super::backpressure::MOST_BUFFERS;
use super::layout::PREFIX;
use super::open::KvOptions;
use crate::buffer::LARGE_VALUE_BYTES;

/// Most files that RocksDB may keep open; -1: no limit. Without one it could not even open a store of more files than
/// the process may have.
fn max_open_files() -> i32 {
    OpenFiles::of_process().store.map_or(-1, |files| i32::try_from(files).unwrap_or(i32::MAX))
}

/// Number of flushed buffers (files of level 0) that RocksDB compacts together, unless fewer have [`level_bytes`].
/// Of a buffer with a [tail](super::ingestion), two small files count instead.
///
/// Together they are then about as large as the level that they are compacted into, which is written anew each time.
///
/// RocksDB's rate limiter is not used, although it would spread a compaction over more time. A thread that waits in it
/// waits by the wall clock: when that is set back meanwhile, writes stand still until it has caught up.
pub(super) const BUFFERS_AT_ONCE: i32 = 12;

/// Bytes in level 0 from which it is compacted, and the least that each other level may hold.
///
/// RocksDB's default is eight of our default buffers. If it stayed at that, larger buffers would be compacted as often.
/// It has a limit, since a compaction needs room for twice as much, and then removes as much.
pub(super) fn level_bytes(options: &KvOptions) -> u64 {
    (options.write_buffer_bytes as u64).saturating_mul(8).clamp(256 << 20, 1 << 30)
}

/// The size of the first level below level 0, for buffers of which this share (0 to 1) goes into level 0.
///
/// Values that get files of their own leave few keys in a buffer. With [`level_bytes`], each few MiB of keys would then be
/// merged with up to 256 MiB, and the cost of a put would grow with the store. The size changes in steps, and so seldom.
/// Below an eighth, more levels would cost lookups more than they save compactions.
pub(super) fn first_level_bytes(options: &KvOptions, share: f64) -> u64 {
    let divisor = [8u32, 4, 2].into_iter().find(|divisor| share * f64::from(*divisor) <= 1.0).unwrap_or(1);
    level_bytes(options) / u64::from(divisor)
}

/// Size of the files that compactions make, in bytes. (In level 0, each file is a flushed buffer.)
///
/// RocksDB writes the last MiB of each at once, and syncs of the log wait for that. Larger files have fewer ends.
///
/// The price: with the mount option `discard` syncs wait while a file is removed, the longer the larger it is.
const COMPACTED_FILE_BYTES: u64 = 32 << 20;
/// Bytes that a compaction below level 0 is to take; RocksDB may go to twice as many. It needs room for these, and flushed
/// buffers wait for it. By default this would grow with the files.
const COMPACTION_BYTES: u64 = 200 << 20;

/// Bytes that a flush or a compaction hands to the disk at a time.
const PIECE_BYTES: u64 = 256 << 10;

/// RocksDB's defaults, changed by the options that have no setters.
fn named_options() -> Result<Options, rocksdb::Error> {
    let named = [
        // Flushes and compactions write a piece only when the one before is on the disk. Otherwise they fill the disk's
        // queue, and a sync of the log waits behind all of that. (The last MiB of a file is still written at once.)
        "strict_bytes_per_sync=true",
        // What a file does not use of the room reserved for it is freed at its end, and with the mount option `discard`
        // syncs wait for that.
        "allow_fallocate=false",
        // Compactions put the applied index, the user's keys and the sessions into different files. A file that reached
        // from the last key to a session would be in the way of each tail that is ingested.
        &format!("sst_partitioner_factory={{id=SstPartitionerFixedPrefixFactory;length={PREFIX}}}"),
        // Even a flush with nothing to write waits for a compaction, if these are far behind. The store has flushed
        // whatever must last.
        "avoid_flush_during_shutdown=true",
        #[cfg(test)]
        tests::FURTHER.get(),
    ];
    Options::default().get_options_from_string(named.join(";"))
}

/// Size at which a blob file is complete, in bytes.
pub(super) const BLOB_FILE_BYTES: u64 = 16 << 20;

/// Makes compactions leave large values where they are. The [`Collector`](super::collector::Collector) removes the
/// obsolete ones.
fn separate_large_values(db: &mut Options, cache: &Cache) {
    db.set_enable_blob_files(true);
    db.set_min_blob_size(LARGE_VALUE_BYTES as u64);
    db.set_blob_file_size(BLOB_FILE_BYTES);
    db.set_blob_compression_type(DBCompressionType::Lz4);
    db.set_blob_cache(cache);
    // RocksDB reads each value by itself, so only the kernel can read ahead for a snapshot, a scan or a relocation. It
    // does that where reads follow each other, unless it is told that they are random.
    db.set_advise_random_on_open(false);
}

/// How a file holds its index and its filter. The database reads files of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexLayout {
    /// One block each, which is the quickest to search. For most [ingested](super::ingestion) buffers: in level 0 they are
    /// kept in memory.
    Whole,
    /// In parts of a few KiB, so that a lookup reads only one of each. Those of a large state do not fit into the
    /// cache, and no block of more than a sixty-fourth of the default cache does: whole, they would be read for each key.
    Partitioned,
    /// Partitioned, and without a filter. For history's values, which are looked for only where they are.
    Unfiltered,
}

fn table_options(cache: &Cache, index: IndexLayout) -> BlockBasedOptions {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    if index != IndexLayout::Unfiltered {
        // Compare-and-swap and get of absent keys need not touch the files.
        blocks.set_bloom_filter(10.0, false);
    }
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    if index != IndexLayout::Whole {
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_partition_filters(true);
        // Or memory would grow with the state, whatever the size of the cache.
        blocks.set_pin_top_level_index_and_filter(false);
    }
    blocks
}

pub(crate) fn database_options(options: &KvOptions) -> Result<Options, rocksdb::Error> {
    file_options(options, IndexLayout::Partitioned)
}

/// The options of the database, for files with this kind of `index`.
pub(crate) fn file_options(options: &KvOptions, index: IndexLayout) -> Result<Options, rocksdb::Error> {
    let cache = Cache::new_lru_cache(options.block_cache_bytes);
    let mut db = named_options()?;
    db.set_bytes_per_sync(PIECE_BYTES);
    db.set_writable_file_max_buffer_size(PIECE_BYTES);
    db.create_if_missing(true);
    db.set_block_based_table_factory(&table_options(&cache, index));
    db.set_max_open_files(max_open_files());
    // A buffer that arrives as a batch is flushed at once. RocksDB's own limit is higher, so that it does not flush by
    // itself.
    db.set_write_buffer_size(options.write_buffer_bytes.saturating_mul(4));
    db.set_max_write_buffer_number(2);
    db.set_level_zero_file_num_compaction_trigger(BUFFERS_AT_ONCE);
    db.set_level_zero_slowdown_writes_trigger(MOST_BUFFERS.into());
    db.set_level_zero_stop_writes_trigger(i32::from(MOST_BUFFERS) + BUFFERS_AT_ONCE);
    db.set_max_bytes_for_level_base(level_bytes(options));
    db.set_target_file_size_base(COMPACTED_FILE_BYTES);
    db.set_max_compaction_bytes(COMPACTION_BYTES);
    db.set_compression_type(DBCompressionType::Lz4);
    separate_large_values(&mut db, &cache);
    db.set_max_background_jobs(2);
    // One thread writes, so concurrent inserts would cost and bring nothing.
    db.set_allow_concurrent_memtable_write(false);
    db.set_enable_write_thread_adaptive_yield(false);
    db.set_log_level(LogLevel::Warn);
    // Each ingested file adds a line.
    db.set_max_log_file_size(8 << 20);
    db.set_keep_log_file_num(3);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    Ok(db)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;

    use raft_core::NodeId;
    use rocksdb::DB;

    use super::*;
    use crate::base::identity::KvIdentity;
    use crate::db::open::open;

    thread_local! {
        /// An option that RocksDB gets besides the others, on this thread.
        pub(crate) static FURTHER: Cell<&'static str> = const { Cell::new("") };
    }

    #[test]
    fn an_option_that_rocksdb_refuses_fails_the_open() {
        let dir = tempfile::tempdir().unwrap();
        let identity = KvIdentity { cluster: "test".into(), node: NodeId(1) };
        let try_open = || open(dir.path(), &identity, &KvOptions::default());
        FURTHER.set("no_such_option=true");
        let error = try_open().expect_err("it is refused");
        assert!(error.to_string().contains("no_such_option") && !error.is_damage(), "{error}");
        FURTHER.set("");
        try_open().unwrap();
    }

    /// The options that RocksDB has understood, as it saves them. What they bring, only benchmarks show.
    fn saved_options() -> String {
        saved_with(&KvOptions::default())
    }

    fn saved_with(options: &KvOptions) -> String {
        let dir = tempfile::tempdir().unwrap();
        let _db = DB::open(&database_options(options).unwrap(), dir.path()).unwrap();
        let mut paths = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
        let saved = paths.find(|path| path.to_string_lossy().contains("/OPTIONS-")).unwrap();
        fs::read_to_string(saved).unwrap()
    }

    #[test]
    fn background_work_waits_for_each_piece() {
        assert!(saved_options().contains("strict_bytes_per_sync=true"));
    }

    #[test]
    fn levels_grow_with_the_buffer() {
        for (write_buffer_bytes, mib) in [(1, 256u64), (32 << 20, 256), (64 << 20, 512), (1 << 31, 1024)] {
            let saved = saved_with(&KvOptions { write_buffer_bytes, ..KvOptions::default() });
            assert!(saved.contains(&format!("max_bytes_for_level_base={}\n", mib << 20)), "{write_buffer_bytes}");
        }
    }

    #[test]
    fn rocksdbs_own_log_is_bounded() {
        assert!(["max_log_file_size=8388608\n", "keep_log_file_num=3\n"].iter().all(|it| saved_options().contains(it)));
    }

    #[test]
    fn closing_does_not_flush() {
        let dir = tempfile::tempdir().unwrap();
        let open = || DB::open(&database_options(&KvOptions::default()).unwrap(), dir.path()).unwrap();
        open().put_opt(b"k", b"v", &super::super::layout::write_options()).unwrap();
        assert_eq!(open().get(b"k").unwrap(), None);
    }

    #[test]
    fn rocksdb_leaves_a_backlog_to_the_throttle() {
        assert!(saved_options().contains(&format!("level0_slowdown_writes_trigger={MOST_BUFFERS}")));
    }

    /// From format 6 on, checksums cover the footer and notice misplaced blocks.
    #[test]
    fn table_files_have_a_format_with_all_checksums() {
        let saved = saved_options();
        let format = saved.lines().find_map(|line| line.trim().strip_prefix("format_version=")?.parse::<u32>().ok());
        assert!(format >= Some(6), "{format:?}");
    }

    #[test]
    fn no_room_is_reserved_for_a_file() {
        assert!(saved_options().contains("allow_fallocate=false"));
    }

    #[test]
    fn neither_pinned_memory_nor_a_compaction_grows_with_the_files() {
        assert!(saved_options().contains("pin_top_level_index_and_filter=false"));
        assert!(saved_options().contains(&format!("max_compaction_bytes={COMPACTION_BYTES}")));
    }

    #[test]
    fn the_kernel_may_read_ahead() {
        assert!(saved_options().contains("advise_random_on_open=false"));
    }
}
