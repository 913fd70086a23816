//! The folder of a backup, which is a stored format.
//!
//! It has a file `shard-ID` for each shard, in the format of a snapshot, and the file `map` with the [`Manifest`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crc32c::Crc32cReader;
use raft_net::durable;
use raft_node_api::ShardId;
use raft_node_runtime::small_file;
use serde::{Deserialize, Serialize};

const MANIFEST: &str = "map";
const SHARD: &str = "shard-";
const FORMAT: u8 = 1;
/// Format 1, and then the number of shards. Only a cluster that has stored that number writes it.
const FORMAT_WITH_COUNT: u8 = 2;
/// The manifest of a full map is smaller.
const LARGEST_MANIFEST: u64 = 16 << 20;

/// What a backup keeps of the map. Written by [`small_file::encode`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// A random number that tells this backup from others.
    pub(super) id: u64,
    pub(super) shards: BTreeMap<ShardId, Listed>,
    pub(super) deleted: BTreeSet<ShardId>,
    #[serde(skip)]
    pub(super) shard_count: Option<u32>,
}

impl Manifest {
    fn encode(&self) -> Vec<u8> {
        match self.shard_count {
            Some(count) => small_file::encode(FORMAT_WITH_COUNT, &(self, count)),
            None => small_file::encode(FORMAT, self),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        small_file::decode(FORMAT, bytes).or_else(|| {
            let (manifest, count) = small_file::decode(FORMAT_WITH_COUNT, bytes)?;
            Some(Manifest { shard_count: Some(count), ..manifest })
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Listed {
    pub(super) copies: usize,
    /// The CRC-32C of the shard's file. The file's own checksums do not show whose state it has.
    pub(super) checksum: u32,
}

pub(super) fn file_of(folder: &Path, shard: ShardId) -> PathBuf {
    folder.join(format!("{SHARD}{shard}"))
}

pub(super) fn checksum(file: &Path) -> io::Result<u32> {
    let mut reader = Crc32cReader::new(open_regular(file)?);
    io::copy(&mut reader, &mut io::sink())?;
    Ok(reader.crc32c())
}

/// To open a pipe would block, and a device may have no end.
fn open_regular(file: &Path) -> io::Result<File> {
    if file.metadata()?.is_file() { File::open(file) } else { Err(io::Error::other("it is no regular file")) }
}

fn unreadable(file: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}", file.display())
}

pub(super) fn read_manifest(folder: &Path) -> Result<Manifest, String> {
    let (file, mut bytes) = (folder.join(MANIFEST), Vec::new());
    let read = open_regular(&file).and_then(|opened| opened.take(LARGEST_MANIFEST).read_to_end(&mut bytes));
    read.map_err(|error| unreadable(&file, &error))?;
    Manifest::decode(&bytes).ok_or_else(|| format!("{} is damaged, or was written by a newer version", file.display()))
}

/// Checks that the `file` of a shard is the one that the manifest has `listed`.
pub(super) fn check(file: &Path, listed: Listed) -> Result<(), String> {
    if checksum(file).map_err(|error| unreadable(file, &error))? != listed.checksum {
        return Err(format!("{} is damaged, or does not belong to this backup", file.display()));
    }
    Ok(())
}

/// A backup while it is written, in the folder `<to>.part`. That is removed when this is dropped.
pub(super) struct NewFolder {
    to: PathBuf,
    pub(super) part: PathBuf,
    /// Holds the lock.
    locked: File,
}

impl NewFolder {
    /// Replaces what an interrupted backup has left.
    pub(super) fn create(to: &Path) -> io::Result<Self> {
        check_unused(to)?;
        let part = to.with_added_extension("part");
        match DirBuilder::new().mode(0o700).create(&part) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && part.symlink_metadata()?.is_dir() => {}
            created => created?,
        }
        let locked = File::open(&part)?;
        if let Err(fs::TryLockError::WouldBlock) = locked.try_lock() {
            return Err(io::Error::other("another backup is being written to it"));
        }
        clear(&part)?;
        Ok(NewFolder { to: to.to_owned(), part, locked })
    }

    /// Gives the folder its name, durably. The files of the shards must be durable.
    pub(super) fn finish(&self, manifest: &Manifest) -> io::Result<()> {
        durable::write(&self.part.join(MANIFEST), manifest.encode(), 0o600)?;
        self.locked.sync_all()?;
        check_unused(&self.to)?;
        fs::rename(&self.part, &self.to)?;
        File::open(self.to.join(".."))?.sync_all()
    }
}

impl Drop for NewFolder {
    fn drop(&mut self) {
        // After `finish` there is no such folder. What stays otherwise is replaced by the next backup.
        let _ = clear(&self.part).and_then(|()| fs::remove_dir(&self.part));
    }
}

fn check_unused(to: &Path) -> io::Result<()> {
    if to.symlink_metadata().is_ok() { Err(io::Error::other("it exists already")) } else { Ok(()) }
}

/// Removes the files of an unfinished backup. A folder that has others is left as it is.
fn clear(part: &Path) -> io::Result<()> {
    let files = fs::read_dir(part)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    let is_own = |file: &PathBuf| {
        let stem = file.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let is_shard = stem.strip_prefix(SHARD).is_some_and(|id| id.parse::<u32>().is_ok());
        (is_shard || stem == MANIFEST) && file.extension().is_none_or(|ending| ending == "part" || ending == "tmp")
    };
    if !files.iter().all(is_own) {
        return Err(io::Error::other(format!("{} has files that are not from a backup", part.display())));
    }
    files.iter().try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest() -> Manifest {
        let listed = Listed { copies: 3, checksum: crc32c::crc32c(b"state") };
        Manifest { id: 1, shards: [(ShardId(7), listed)].into(), deleted: [ShardId(2)].into(), shard_count: None }
    }

    #[test]
    fn a_manifest_with_the_number_of_shards_has_format_2() {
        let manifest = Manifest { shard_count: Some(300), ..manifest() };
        let bytes = manifest.encode();
        assert_eq!(bytes[..bytes.len() - 4], [2, 1, 1, 7, 3, 223, 209, 237, 182, 6, 1, 2, 172, 2]);
        assert_eq!(Manifest::decode(&bytes), Some(manifest));
    }

    #[test]
    fn a_folder_has_its_name_only_when_it_is_whole_and_keeps_its_format() {
        let dir = tempfile::tempdir().unwrap();
        let [to, part] = ["backup", "backup.part"].map(|name| dir.path().join(name));
        fs::create_dir(&part).and_then(|()| fs::write(part.join("shard-1.part"), "interrupted")).unwrap();
        fs::write(part.join("notes"), "").unwrap();
        assert!(NewFolder::create(&to).is_err() && part.join("shard-1.part").exists());
        fs::remove_file(part.join("notes")).unwrap();
        drop(NewFolder::create(&to).unwrap());
        assert!(!part.exists() && !to.exists());

        let folder = NewFolder::create(&to).unwrap();
        fs::write(file_of(&part, ShardId(7)), "state").unwrap();
        assert!(NewFolder::create(&to).is_err(), "it is locked");
        folder.finish(&manifest()).unwrap();
        assert_eq!(read_manifest(&to), Ok(manifest()));
        assert_eq!(check(&file_of(&to, ShardId(7)), manifest().shards[&ShardId(7)]), Ok(()));
        assert!(NewFolder::create(&to).is_err(), "it exists");
        assert_eq!(fs::read(to.join("map")).unwrap(), [1, 1, 1, 7, 3, 223, 209, 237, 182, 6, 1, 2, 214, 29, 140, 243]);
    }
}
