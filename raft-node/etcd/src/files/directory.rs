//! The folder `member` in a data directory of etcd. Nothing here changes it.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{BufReader, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::bolt::Reader;
use super::database::Database;
use super::error::{Error, damaged};
use super::members::Members;
use super::schema::{CONSISTENT_INDEX, MEMBERS, META};
use super::snap::{self, Position};
use super::v2;
use super::wal::Summary;

/// Its name.
pub const FOLDER: &str = "member";
/// The folders in it, of the database with the snapshots and of the log.
pub const SNAP: &str = "snap";
pub const WAL: &str = "wal";
/// The database in it.
pub const DATABASE: &str = "snap/db";

/// What becomes of a folder that has keys of the API v2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum V2Keys {
    Refuse,
    LeaveOut,
}

/// The folder of an etcd that has stopped with all its writes in its database.
pub struct Directory {
    file: Reader<File>,
    /// Keeps etcd from starting as long as it is open.
    lock: File,
    pub cluster_id: u64,
    /// The peer URLs of this member, if it is one still.
    pub own_urls: Vec<String>,
    /// The first peer URL of each other member.
    pub other_urls: Vec<String>,
    /// Whether it has never seen an election, like one that `etcdutl snapshot restore` has just made.
    pub is_fresh: bool,
}

/// What [`Directory::inspect`] finds.
pub struct Inspection {
    pub directory: Directory,
    pub is_running: bool,
    /// What [`V2Keys::Refuse`] would fail with.
    pub v2_keys: Option<Error>,
}

impl Directory {
    /// Whether the folder has a file of etcd's log, or a snapshot of that log.
    pub fn has_log(folder: &Path) -> Result<bool, Error> {
        Ok(!files(&folder.join(WAL), ".wal")?.is_empty() || !files(&folder.join(SNAP), ".snap")?.is_empty())
    }

    pub fn open(folder: &Path, v2_keys: V2Keys) -> Result<Self, Error> {
        let (lock, is_running) = lock(folder)?;
        if is_running {
            return Err(Error::Locked);
        }
        let log = read_log(&folder.join(WAL), false)?;
        let directory = Self::with_log(folder, lock, &log, false)?;
        if v2_keys == V2Keys::Refuse {
            refuse_v2_keys(&folder.join(SNAP), &log)?;
        }
        Ok(directory)
    }

    /// Like [`open`](Self::open), but etcd may be running, and is not kept from starting. Its log is in the folder `wal`.
    pub fn inspect(folder: &Path, wal: &Path) -> Result<Inspection, Error> {
        let (file, is_running) = lock(folder)?;
        // This fails only on a file system without locks.
        let _ = file.unlock();
        let log = read_log(wal, is_running)?;
        let directory = Self::with_log(folder, file, &log, is_running)?;
        Ok(Inspection { directory, is_running, v2_keys: refuse_v2_keys(&folder.join(SNAP), &log).err() })
    }

    fn with_log(folder: &Path, lock: File, log: &Summary, is_running: bool) -> Result<Self, Error> {
        let mut file = Reader::open(lock.try_clone()?)?;
        let metadata = log.metadata.as_ref().ok_or_else(|| damaged("it lacks its log, in the directory wal"))?;
        if !is_running {
            check_applied(consistent_index(&mut file)?, log)?;
        }
        // The database has applied every change of the members that the log has, so all of them are committed.
        let mut members = members(&folder.join(SNAP), log, &ids_in_bucket(&mut file)?)?;
        let own_urls = members.present.remove(&metadata.member).map_or_default(|own| own.urls().to_vec());
        let other_urls = members.into_first_urls().into_values().collect();
        Ok(Directory { file, lock, cluster_id: metadata.cluster, own_urls, other_urls, is_fresh: log.term <= 1 })
    }

    /// Whether this member is the only one. A directory that lists nobody belongs to a member that was added to a
    /// cluster, and has not heard from it yet.
    pub fn is_alone(&self) -> bool {
        !self.own_urls.is_empty() && self.other_urls.is_empty()
    }

    /// Reads the whole database. The file that is returned holds the lock.
    pub fn read(self) -> Result<(Database, File), Error> {
        Ok((Database::read(self.file)?, self.lock))
    }
}

/// Opens the database, and locks it if that is possible. Also returns whether an etcd has the lock.
fn lock(folder: &Path) -> Result<(File, bool), Error> {
    let path = folder.join(DATABASE);
    if !path.try_exists()? {
        return Err(damaged("it lacks the file snap/db; to start empty, move the directory `member` away"));
    }
    let file = File::open(path)?;
    // On a file system without locks, etcd does not run either.
    let is_running = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    Ok((file, is_running))
}

/// Fails unless a database that has `applied` this entry has all writes of the log.
fn check_applied(applied: u64, log: &Summary) -> Result<(), Error> {
    if applied < log.last_write {
        return Err(Error::Unfinished { log: log.last_write, database: applied });
    }
    if applied > log.last_index {
        return Err(damaged(format!("its database has entry {applied}, but its log ends with {}", log.last_index)));
    }
    Ok(())
}

/// Reads all files of the log, as etcd does at its start. While etcd `is_running`, the last file grows as it is read.
fn read_log(folder: &Path, is_running: bool) -> Result<Summary, Error> {
    let mut summary = Summary::default();
    let paths = files(folder, ".wal")?;
    for path in &paths {
        let read = summary.read(BufReader::with_capacity(256 << 10, File::open(path)?));
        let is_growing = is_running && paths.last() == Some(path);
        if !(is_growing && matches!(read, Err(Error::Damaged(_) | Error::Cut))) {
            read?;
        }
    }
    Ok(summary)
}

/// etcd's files with this `ending`, in order. The folder need not exist.
fn files(folder: &Path, ending: &str) -> Result<Vec<PathBuf>, Error> {
    if !folder.try_exists()? {
        return Ok(Vec::new());
    }
    let mut paths = fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, Error>>()?;
    paths.retain(|path| has_name_of_etcd(path, ending));
    paths.sort();
    Ok(paths)
}

/// Whether the file's name is two numbers of 16 hexadecimal digits and this `ending`. etcd passes over other files.
fn has_name_of_etcd(path: &Path, ending: &str) -> bool {
    let numbers = path.file_name().and_then(|name| name.to_str()?.strip_suffix(ending)?.split_once('-'));
    let is_number = |digits: &str| digits.len() == 16 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    numbers.is_some_and(|(first, second)| is_number(first) && is_number(second))
}

fn consistent_index(file: &mut Reader<File>) -> Result<u64, Error> {
    let mut index = 0;
    file.walk(META, |key, value| {
        if key == CONSISTENT_INDEX {
            index = u64::from_be_bytes(value[..].try_into().map_err(|_| damaged("its last index is malformed"))?);
        }
        Ok(())
    })?;
    Ok(index)
}

/// The members as etcd finds them: those of the newest snapshot in `folder`, with the changes in the log after it.
///
/// The database lists members too, but cannot be trusted: `etcdctl snapshot restore` of etcd 3.4 leaves the members of
/// the former cluster there, and they stay for good.
fn members(folder: &Path, log: &Summary, in_bucket: &BTreeSet<u64>) -> Result<Members, Error> {
    let (index, mut members) = match newest_snapshot(folder, log)? {
        Some((position, file)) => {
            let flawed = |flaw| Error::UnknownMembers(format!("the file snap/{} {flaw}", position.file_name()));
            (position.index, snap::members(file, position).map_err(flawed)?)
        }
        None => (0, Members::default()),
    };
    if index < log.complete_after {
        let first = log.complete_after;
        return Err(Error::UnknownMembers(format!("neither its log nor a file snap/*.snap has entry {first}")));
    }
    log.changes_after(index).try_for_each(|change| members.apply(change, in_bucket))?;
    Ok(members)
}

/// Fails if the newest snapshot in `folder`, with the log after it, leaves a key of the API v2.
fn refuse_v2_keys(folder: &Path, log: &Summary) -> Result<(), Error> {
    let (index, mut keys) = match newest_snapshot(folder, log)? {
        Some((position, file)) => {
            let keys = snap::tree(file).and_then(|tree| v2::Keys::of_tree(&tree));
            (position.index, keys.ok_or_else(|| damaged("its keys of the API v2 cannot be decoded"))?)
        }
        None => (0, v2::Keys::default()),
    };
    log.v2_requests_after(index).for_each(|request| keys.apply(request));
    keys.example().map_or(Ok(()), |key| Err(Error::V2Keys(key)))
}

/// The newest snapshot that has both a record in the log and a file, with the bytes of that file. Without such a
/// snapshot, the log is replayed from its beginning.
fn newest_snapshot(folder: &Path, log: &Summary) -> Result<Option<(Position, Bytes)>, Error> {
    for &position in log.snapshots.iter().rev() {
        match fs::read(folder.join(position.file_name())) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            bytes => return Ok(Some((position, bytes?.into()))),
        }
    }
    Ok(None)
}

fn ids_in_bucket(file: &mut Reader<File>) -> Result<BTreeSet<u64>, Error> {
    let mut ids = BTreeSet::new();
    file.walk(MEMBERS, |key, _| {
        let id = str::from_utf8(&key).ok().and_then(|id| u64::from_str_radix(id, 16).ok());
        ids.insert(id.ok_or_else(|| damaged("the id of a member is malformed"))?);
        Ok(())
    })?;
    Ok(ids)
}

#[cfg(test)]
mod tests;
