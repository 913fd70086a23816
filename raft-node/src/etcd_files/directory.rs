//! The folder `member` in a data directory of etcd. Nothing here changes it.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::BufReader;
use std::path::Path;

use serde::Deserialize;

use super::bolt::Reader;
use super::database::Database;
use super::error::{Error, damaged};
use super::schema::{CONSISTENT_INDEX, MEMBERS, META};
use super::wal::Summary;

/// Its name. A node has a file of that name, and so etcd does not start in a node's directory.
pub const FOLDER: &str = "member";

#[derive(Deserialize)]
struct Member {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

/// The folder of an etcd that has stopped with all its writes in its database.
pub struct Directory {
    file: Reader<File>,
    /// Keeps etcd from starting as long as it is open.
    lock: File,
    pub cluster_id: u64,
    /// The first peer URL of this member, if it is one still, and those of the others.
    pub own_url: Option<String>,
    pub other_urls: Vec<String>,
    /// Whether it has never seen an election, like one that `etcdutl snapshot restore` has just made.
    pub is_fresh: bool,
}

impl Directory {
    pub fn open(folder: &Path) -> Result<Self, Error> {
        let path = folder.join("snap/db");
        if !path.try_exists()? {
            return Err(damaged("it lacks the file snap/db; to begin empty, move the folder `member` away"));
        }
        let lock = File::open(path)?;
        match lock.try_lock_shared() {
            Err(TryLockError::WouldBlock) => return Err(Error::Locked),
            // On a file system without locks, etcd does not run either.
            Ok(()) | Err(TryLockError::Error(_)) => {}
        }
        let mut file = Reader::open(lock.try_clone()?)?;
        let log = read_log(&folder.join("wal"))?;
        let metadata = log.metadata.ok_or_else(|| damaged("it lacks its log, in the folder wal"))?;
        let applied = consistent_index(&mut file)?;
        if applied < log.last_write {
            return Err(Error::Unfinished { log: log.last_write, database: applied });
        }
        if applied > log.last_index {
            return Err(damaged(format!("its database has entry {applied}, but its log ends with {}", log.last_index)));
        }
        let mut urls = first_urls(&mut file)?;
        let (own_url, other_urls) = (urls.remove(&metadata.member), urls.into_values().collect());
        Ok(Directory { file, lock, cluster_id: metadata.cluster, own_url, other_urls, is_fresh: log.term <= 1 })
    }

    /// Reads the whole database. The file that is returned holds the lock.
    pub fn read(self) -> Result<(Database, File), Error> {
        Ok((Database::read(self.file)?, self.lock))
    }
}

/// Reads the last two files. The last may have just been begun.
fn read_log(folder: &Path) -> Result<Summary, Error> {
    let mut summary = Summary::default();
    if !folder.try_exists()? {
        return Ok(summary);
    }
    let mut paths = fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, Error>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    paths.sort();
    for path in &paths[paths.len().saturating_sub(2)..] {
        summary.read(BufReader::with_capacity(256 << 10, File::open(path)?))?;
    }
    Ok(summary)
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

/// By the ids of the members.
fn first_urls(file: &mut Reader<File>) -> Result<BTreeMap<u64, String>, Error> {
    let mut urls = BTreeMap::new();
    file.walk(MEMBERS, |_, value| {
        let member = serde_json::from_slice::<Member>(&value).ok();
        let first = member.and_then(|member| Some((member.id, member.peer_urls.into_iter().next()?)));
        urls.extend([first.ok_or_else(|| damaged("a member is malformed"))?]);
        Ok(())
    })?;
    Ok(urls)
}
