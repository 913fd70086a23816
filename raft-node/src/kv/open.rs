//! Opening the store's directory, and refusing the wrong one.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use raft_core::{GroupId, LogIndex, NodeId};
use raft_storage::{FramingError, check_framing, cut_unfinished_write};
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, ErrorKind, IteratorMode, LogLevel, Options, WriteBatch,
};

use super::collector::Usage;
use super::files;
use super::layout::{PREFIX, group_key, write_options};
use super::spread::{self, Spread};

/// The newest format of the directory that this version reads. A new directory has format 1; one that was restored from a snapshot has 2.
const FORMAT: u32 = 2;
const NEW: u32 = 1;

/// The cluster and the node that a store's directory belongs to. Written when the directory is created, and compared at
/// every later opening.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvIdentity {
    /// Name of the cluster.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
}

/// Settings of the store's RocksDB.
#[derive(Clone, Debug)]
pub struct KvOptions {
    /// Bytes of changed keys and values that are kept in memory before they are written out. Room that values had
    /// before may count until then, up to a few KiB for each key.
    ///
    /// At most twice as much accumulates while a write is under way, and four times as much while a snapshot is about
    /// to be cut. Larger buffers need fewer compactions, each of which also rewrites data that has not changed.
    pub write_buffer_bytes: usize,
    /// Bytes of log entries after which changes are written out even if they are few.
    ///
    /// After a crash, usually at most about three times this much is replayed from the log. With much less than
    /// `write_buffer_bytes`, the buffer is written out before it is full.
    pub max_replay_bytes: usize,
    /// Size of the cache of uncompressed blocks, in bytes.
    pub block_cache_bytes: usize,
    /// Size of the cache of single values that were read lately, in bytes, roughly: with values of very different sizes
    /// it can be twice as much. Values that are only written are not in it.
    pub value_cache_bytes: usize,
}

impl Default for KvOptions {
    fn default() -> Self {
        KvOptions {
            write_buffer_bytes: 32 << 20,
            max_replay_bytes: 64 << 20,
            block_cache_bytes: 32 << 20,
            value_cache_bytes: 8 << 20,
        }
    }
}

/// Why the store cannot be opened, or cannot go on. Trying again does not help until the cause is removed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// Another process (or another store of this one) has it open.
    #[error("{}: the state machine's directory is in use by another process", dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory holds something else.
    #[error("{}: not a directory of this state machine: {why}", dir.display())]
    NotOurs {
        /// The directory.
        dir: PathBuf,
        /// What was found.
        why: String,
    },
    /// The directory belongs to another node or cluster.
    #[error(
        "{}: this state machine belongs to node {} of cluster `{}`, not to node {} of cluster `{}`",
        dir.display(), found.node, found.cluster, expected.node, expected.cluster
    )]
    WrongIdentity {
        /// The directory.
        dir: PathBuf,
        /// The identity that the store was opened with.
        expected: KvIdentity,
        /// The directory's identity.
        found: KvIdentity,
    },
    /// A newer version wrote it.
    #[error("{}: format {found} is newer than {FORMAT}, the newest that this version knows", dir.display())]
    NewerFormat {
        /// The directory.
        dir: PathBuf,
        /// Its format.
        found: u32,
    },
    /// Its content contradicts itself.
    #[error("{}: damaged: {what}", dir.display())]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// What is wrong, and where.
        what: String,
    },
    /// The first entry to be applied does not follow on the applied index.
    #[error("entries from {first} on do not follow on the applied index {applied}")]
    Gap {
        /// First index of the entries.
        first: LogIndex,
        /// Index of the last entry that the store contains.
        applied: LogIndex,
    },
    /// The directory, or a file in it, cannot be read or written.
    #[error("{}: {source}", dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// What the operating system says.
        source: io::Error,
    },
    /// An earlier flush or compaction failed: what was applied since then can never be written out.
    #[error("{}: an earlier flush or compaction failed: {why}", dir.display())]
    FlushFailed {
        /// The directory.
        dir: PathBuf,
        /// What RocksDB or the operating system said then.
        why: String,
    },
    /// RocksDB failed.
    #[error("{}: {doing}: {source}", dir.display())]
    Database {
        /// The directory.
        dir: PathBuf,
        /// What was being done.
        doing: &'static str,
        /// What RocksDB says.
        source: rocksdb::Error,
    },
}

/// Opens the database in `dir`, creates it if there is none, and checks its identity.
pub(super) fn open(dir: &Path, identity: &KvIdentity, options: &KvOptions) -> Result<DB, KvError> {
    let directory = |source| KvError::Directory { dir: dir.to_owned(), source };
    fs::create_dir_all(dir).map_err(directory)?;
    let db = match open_database(dir, options) {
        Err(error) if is_damage(&error) && cut_unfinished_write(dir).map_err(directory)? => open_database(dir, options),
        opened => opened,
    }?;
    check_identity(&db, dir, identity)?;
    check_blob_files(&db, dir)?;
    Ok(db)
}

fn is_damage(error: &KvError) -> bool {
    match error {
        KvError::Damaged { .. } => true,
        KvError::Database { source, .. } => source.kind() == ErrorKind::Corruption,
        _ => false,
    }
}

fn open_database(dir: &Path, options: &KvOptions) -> Result<DB, KvError> {
    let directory = |source| KvError::Directory { dir: dir.to_owned(), source };
    if dir.join("CURRENT").try_exists().map_err(directory)? {
        check_frames(dir)?;
        files::put_back(dir).map_err(directory)?;
    } else {
        refuse_foreign_files(dir)?;
    }
    DB::open(&database_options(options), dir).map_err(|source| {
        // RocksDB has no kind for this; both of its messages (same process, another process) name the lock file.
        if source.as_ref().contains("/LOCK: ") && source.as_ref().contains("lock ") {
            KvError::InUse { dir: dir.to_owned() }
        } else {
            KvError::Database { dir: dir.to_owned(), doing: "opening", source }
        }
    })
}

/// Checks the frames of the MANIFEST. A flipped bit there may make RocksDB forget files, and with them applied entries
/// that the log does not hold any more.
fn check_frames(dir: &Path) -> Result<(), KvError> {
    check_framing(dir).map_err(|error| match error {
        FramingError::Unreadable { path, source } => KvError::Directory { dir: path, source },
        damaged => KvError::Damaged { dir: dir.to_owned(), what: damaged.to_string() },
    })
}

/// Refuses a database with a blob file that is missing or too short. RocksDB would only notice when a value is read.
fn check_blob_files(db: &DB, dir: &Path) -> Result<(), KvError> {
    let doing = "counting its files";
    let usage = || Usage::of(db).map_err(|source| KvError::Database { dir: dir.to_owned(), doing, source });
    loop {
        let expected = usage()?;
        let (files, bytes) = blob_files(dir).map_err(|source| KvError::Directory { dir: dir.to_owned(), source })?;
        if files >= expected.blob_files && bytes >= expected.blobs {
            return Ok(());
        }
        // Otherwise a compaction has removed files meanwhile.
        if usage()? == expected {
            let Usage { blob_files, blobs, .. } = expected;
            let what =
                format!("{files} files `*.blob` have {bytes} bytes, but there must be {blob_files} with {blobs}");
            return Err(KvError::Damaged { dir: dir.to_owned(), what });
        }
    }
}

/// Number and bytes of the blob files in `dir`.
fn blob_files(dir: &Path) -> io::Result<(u64, u64)> {
    let (mut files, mut bytes) = (0, 0);
    for file in fs::read_dir(dir)? {
        let path = file?.path();
        if path.extension().is_some_and(|ext| ext == "blob") {
            match fs::metadata(path) {
                Ok(file) => (files, bytes) = (files + 1, bytes + file.len()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok((files, bytes))
}

/// Refuses a directory without a database that contains files of others. A crash while RocksDB makes a new database
/// leaves files of its own; anything else is somebody's data.
fn refuse_foreign_files(dir: &Path) -> Result<(), KvError> {
    let directory = |source| KvError::Directory { dir: dir.to_owned(), source };
    for file in fs::read_dir(dir).map_err(directory)? {
        let name = file.map_err(directory)?.file_name();
        let name = name.to_string_lossy();
        let ours = ["LOCK", "LOG", "MANIFEST-", "IDENTITY", "OPTIONS-", "lost+found"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
            || Path::new(&*name).extension().is_some_and(|ext| ext == "dbtmp" || ext == "log");
        if !ours {
            return Err(KvError::NotOurs { dir: dir.to_owned(), why: format!("it contains `{name}`") });
        }
    }
    Ok(())
}

fn check_identity(db: &DB, dir: &Path, expected: &KvIdentity) -> Result<(), KvError> {
    let database = |doing| move |source| KvError::Database { dir: dir.to_owned(), doing, source };
    // Group 0 is no group: its keys are about the store as a whole.
    let key = identity_key();
    let Some(value) = db.get_pinned(key).map_err(database("reading the identity"))? else {
        if db.iterator(IteratorMode::Start).next().is_some() {
            return Err(KvError::NotOurs {
                dir: dir.to_owned(),
                why: "it holds a RocksDB database without this state machine's identity".into(),
            });
        }
        let mut batch = WriteBatch::default();
        batch.put(key, encode(NEW, expected));
        db.write_opt(batch, &write_options()).map_err(database("writing the identity"))?;
        let _at_once = Spread::none();
        // Without a write-ahead log, only a flush makes it durable.
        return db.flush().map_err(database("flushing the identity"));
    };
    let damaged = || KvError::Damaged { dir: dir.to_owned(), what: "the identity cannot be decoded".into() };
    let (format, rest) = value.split_first_chunk().ok_or_else(damaged)?;
    let format = u32::from_be_bytes(*format);
    if format > FORMAT {
        return Err(KvError::NewerFormat { dir: dir.to_owned(), found: format });
    }
    let (node, cluster) = rest.split_first_chunk().ok_or_else(damaged)?;
    let cluster = std::str::from_utf8(cluster).map_err(|_| damaged())?;
    let found = KvIdentity { cluster: cluster.to_owned(), node: NodeId(u64::from_be_bytes(*node)) };
    if found != *expected {
        return Err(KvError::WrongIdentity { dir: dir.to_owned(), expected: expected.clone(), found });
    }
    Ok(())
}

pub(super) fn identity_key() -> [u8; PREFIX] {
    group_key(GroupId(0), b'i')
}

/// The identity of a store of the newest format.
pub(super) fn encode_identity(identity: &KvIdentity) -> Vec<u8> {
    encode(FORMAT, identity)
}

fn encode(format: u32, identity: &KvIdentity) -> Vec<u8> {
    [&format.to_be_bytes()[..], &identity.node.0.to_be_bytes(), identity.cluster.as_bytes()].concat()
}

/// Most files that RocksDB may keep open; -1: no limit. Without one it could not even open a store of more files than
/// the process may have.
fn max_open_files() -> i32 {
    /// A process that may open so many files needs no limit for RocksDB: they hold hundreds of gigabytes even if
    /// most are tiny blob files.
    const PLENTY: u64 = 1 << 19;
    match rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        // The rest is for connections and the log.
        Some(limit) if limit < PLENTY => i32::try_from(limit / 2).unwrap_or(i32::MAX),
        _ => -1,
    }
}

/// Number of flushed buffers (files of level 0) that RocksDB compacts together. Of a buffer with a
/// [tail](super::ingestion), two small files count instead.
///
/// Together they are then about as large as the level that they are compacted into, which is written anew each time.
/// Measured with buffers of 16 MiB, while a follower got 16 MB of log in a second: other writes on its disk took 34 to
/// 39 ms (p99) with 4, RocksDB's default, 17 to 21 ms with 12, and 15 ms without that follower.
///
/// RocksDB's rate limiter is not used, although it would spread a compaction over more time. A thread that waits in it
/// waits by the wall clock: when that is set back meanwhile, writes stand still until it has caught up. And on a slow
/// machine it cost a tenth of the throughput.
pub(super) const BUFFERS_AT_ONCE: i32 = 12;

/// Size of the files in the first two levels below level 0, in bytes; it doubles with each further level. (In level 0,
/// each file is a flushed buffer.)
///
/// With the mount option `discard` the disk takes back a removed file at once, and all syncs wait meanwhile: 45 ms for
/// files of 64 MiB, RocksDB's default, and 10 ms for 16 MiB, as measured.
const FIRST_LEVEL_FILE_BYTES: u64 = 8 << 20;

/// Bytes that a flush or a compaction hands to the disk at a time.
const PIECE_BYTES: u64 = 256 << 10;

/// Options with which flushes and compactions write a piece only when the one before is on the disk.
///
/// Otherwise they fill the disk's queue, and a sync of the log waits behind all of that. (The last MiB of a file is
/// still written at once.)
fn writing_in_pieces() -> Options {
    // These options have no setters. Tests check that RocksDB knows them. The second one keeps iterators as they are
    // without the prefix extractor that spreads flushes.
    let options = "strict_bytes_per_sync=true;prefix_seek_opt_in_only=true";
    let mut db = Options::default().get_options_from_string(options).unwrap_or_default();
    db.set_bytes_per_sync(PIECE_BYTES);
    db.set_writable_file_max_buffer_size(PIECE_BYTES);
    db
}

/// Makes compactions put the applied index, the user's keys and the sessions into different files. A file that reached
/// from the last key to a session would be in the way of each [tail](super::ingestion).
fn with_kinds_apart(mut db: Options) -> Options {
    let option = format!("sst_partitioner_factory={{id=SstPartitionerFixedPrefixFactory;length={PREFIX}}}");
    db.get_options_from_string(option).unwrap_or(db)
}

/// Size from which a value is stored in a blob file, apart from its key, in bytes. It would have a block to itself
/// anyway.
pub(super) const LARGE_VALUE_BYTES: usize = 4 << 10;
/// Size at which a blob file is complete, in bytes.
pub(super) const BLOB_FILE_BYTES: u64 = 2 * FIRST_LEVEL_FILE_BYTES;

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

pub(super) fn database_options(options: &KvOptions) -> Options {
    let cache = Cache::new_lru_cache(options.block_cache_bytes);
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&cache);
    // Compare-and-swap and get of absent keys need not touch the files.
    blocks.set_bloom_filter(10.0, false);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    blocks.set_format_version(5);
    let mut db = with_kinds_apart(writing_in_pieces());
    db.create_if_missing(true);
    db.set_block_based_table_factory(&blocks);
    db.set_max_open_files(max_open_files());
    // A buffer that arrives as a batch is flushed at once. RocksDB's own limit is higher, so that it does not flush by
    // itself.
    db.set_write_buffer_size(options.write_buffer_bytes.saturating_mul(4));
    db.set_max_write_buffer_number(2);
    db.set_level_zero_file_num_compaction_trigger(BUFFERS_AT_ONCE);
    db.set_level_zero_slowdown_writes_trigger(BUFFERS_AT_ONCE * 3);
    db.set_level_zero_stop_writes_trigger(BUFFERS_AT_ONCE * 5);
    db.set_target_file_size_base(FIRST_LEVEL_FILE_BYTES);
    db.set_target_file_size_multiplier(2);
    db.set_compression_type(DBCompressionType::Lz4);
    separate_large_values(&mut db, &cache);
    spread::enable(&mut db);
    db.set_max_background_jobs(2);
    // One thread writes, so concurrent inserts would cost and bring nothing.
    db.set_allow_concurrent_memtable_write(false);
    db.set_enable_write_thread_adaptive_yield(false);
    db.set_log_level(LogLevel::Warn);
    db.set_keep_log_file_num(3);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    db
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The options that RocksDB has understood, as it saves them. What they bring, only benchmarks show.
    fn saved_options() -> String {
        let dir = tempfile::tempdir().unwrap();
        let _db = open_database(dir.path(), &KvOptions::default()).unwrap();
        let mut paths = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
        let saved = paths.find(|path| path.to_string_lossy().contains("/OPTIONS-")).unwrap();
        fs::read_to_string(saved).unwrap()
    }

    #[test]
    fn background_work_waits_for_each_piece() {
        assert!(saved_options().contains("strict_bytes_per_sync=true"));
    }

    #[test]
    fn iterators_ignore_the_prefix_extractor() {
        assert!(saved_options().contains("prefix_seek_opt_in_only=true"));
    }

    #[test]
    fn the_kernel_may_read_ahead() {
        assert!(saved_options().contains("advise_random_on_open=false"));
    }
}
