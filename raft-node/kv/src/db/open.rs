//! Opening the store's directory, and refusing the wrong one.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use raft_core::{GroupId, NodeId};
use raft_node_runtime::Damage;
use raft_storage::background::{file_number, is_left_by_creation};
use raft_storage::{FramingError, check_framing, cut_unfinished_write};
use rocksdb::{DB, DEFAULT_COLUMN_FAMILY_NAME, IteratorMode, WriteBatch};

use super::collector::Usage;
use super::files;
use super::layout::{PREFIX, group_key, write_options};
use super::tuning::database_options;
use crate::base::error::KvError;
use crate::base::identity::{FORMAT, KvIdentity, NEW};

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
    /// it can be twice as much. Values that are only written are not in it. With format 4, the caches have six times this
    /// size together. The keys that were read take at most one part, those that were written four, and values the rest.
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

/// Opens the database in `dir`, creates it if there is none, and checks its identity.
pub(crate) fn open(dir: &Path, identity: &KvIdentity, options: &KvOptions) -> Result<DB, KvError> {
    let directory = |source| KvError::Directory { dir: dir.to_owned(), source };
    Damage::check(dir).map_err(|damage| KvError::Damaged { dir: dir.to_owned(), what: damage.to_string() })?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(directory)?;
    let db = match open_database(dir, options) {
        Err(error) if error.is_damage() && cut_unfinished_write(dir).map_err(directory)? => open_database(dir, options),
        opened => opened,
    }?;
    check_table_files(&db, dir)?;
    check_identity(&db, dir, identity)?;
    check_blob_files(&db, dir)?;
    Ok(db)
}

fn open_database(dir: &Path, options: &KvOptions) -> Result<DB, KvError> {
    let directory = |source| KvError::Directory { dir: dir.to_owned(), source };
    if dir.join("CURRENT").try_exists().map_err(directory)? {
        check_frames(dir)?;
        files::put_back(dir).map_err(directory)?;
    } else {
        refuse_foreign_files(dir)?;
    }
    let doing = "setting RocksDB's options";
    let options =
        database_options(options).map_err(|source| KvError::Database { dir: dir.to_owned(), doing, source })?;
    // Only a column family that is named gets a handle, which reads in batches need.
    let families = [(DEFAULT_COLUMN_FAMILY_NAME, options.clone())];
    DB::open_cf_with_opts(&options, dir, families).map_err(|source| {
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

/// Refuses a database with a table file that is missing or has another size. With a limit of open files, RocksDB opens
/// and checks only a few.
pub(super) fn check_table_files(db: &DB, dir: &Path) -> Result<(), KvError> {
    let doing = "listing its files";
    let live = || db.live_files().map_err(|source| KvError::Database { dir: dir.to_owned(), doing, source });
    for file in live()? {
        let name = file.name.trim_start_matches('/');
        let what = match fs::metadata(dir.join(name)) {
            Ok(found) if found.len() == file.size as u64 => continue,
            Ok(found) => format!("the file {name} has {} bytes, but must have {}", found.len(), file.size),
            Err(error) if error.kind() == io::ErrorKind::NotFound => format!("the file {name} is missing"),
            Err(source) => return Err(KvError::Directory { dir: dir.join(name), source }),
        };
        // Otherwise a compaction has removed it meanwhile.
        if live()?.iter().any(|other| other.name == file.name) {
            return Err(KvError::Damaged { dir: dir.to_owned(), what });
        }
    }
    Ok(())
}

/// Refuses a database with a blob file that is missing or too short. RocksDB would only notice when a value is read.
pub(super) fn check_blob_files(db: &DB, dir: &Path) -> Result<(), KvError> {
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
        if file_number(&path, &["blob"]).is_some() {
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
        // `raft-node import` marks the folder in which it verifies its result.
        let ours =
            is_left_by_creation(&name) || file_number(Path::new(&*name), &["log"]).is_some() || name == "LOG.import";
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
        batch.put(key, encode_identity(expected, NEW));
        db.write_opt(batch, &write_options()).map_err(database("writing the identity"))?;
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

pub(crate) fn identity_key() -> [u8; PREFIX] {
    group_key(GroupId(0), b'i')
}

/// The format of the directory.
pub(crate) fn format(db: &DB) -> Result<u32, rocksdb::Error> {
    let identity = db.get_pinned(identity_key())?;
    Ok(identity.as_deref().and_then(<[u8]>::first_chunk).map_or(NEW, |format| u32::from_be_bytes(*format)))
}

/// Gives the directory at least this format, durably.
pub(crate) fn raise_format(db: &DB, identity: &KvIdentity, least: u32) -> Result<(), rocksdb::Error> {
    if format(db)? < least {
        db.put_opt(identity_key(), encode_identity(identity, least), &write_options())?;
        db.flush()?;
    }
    Ok(())
}

pub(crate) fn encode_identity(identity: &KvIdentity, format: u32) -> Vec<u8> {
    [&format.to_be_bytes()[..], &identity.node.0.to_be_bytes(), identity.cluster.as_bytes()].concat()
}
