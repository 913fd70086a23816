//! The folder of a backup, which is a stored format.
//!
//! It has a file `shard-ID` for each shard, in the format of a snapshot, and the file `map` with the [`Manifest`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc32c::Crc32cReader;
use raft_net::durable;
use raft_node_api::ShardId;
use raft_node_client::files::{NewFile, small_file};
use serde::{Deserialize, Serialize};

use super::copy::{Copied, CopyError, fill};
use crate::error::{ReplicaError, blocking};

const MANIFEST: &str = "map";
const SHARD: &str = "shard-";
const FORMAT: u8 = 1;
/// Format 1, and then the number of shards. Only a cluster that has stored that number writes it.
const FORMAT_WITH_COUNT: u8 = 2;
/// The manifest of a full map is smaller.
pub const LARGEST_MANIFEST: usize = 16 << 20;

/// What a backup keeps of the map. Written by [`small_file::encode`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// A random number that tells this backup from others.
    pub id: u64,
    /// The shards that have a file.
    pub shards: BTreeMap<ShardId, Listed>,
    /// The ids that no shard may get again.
    pub deleted: BTreeSet<ShardId>,
    /// The number of shards that the cluster had stored.
    #[serde(skip)]
    pub shard_count: Option<u32>,
}

/// A shard in a [`Manifest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// How many copies it should have.
    pub copies: usize,
    /// The CRC-32C of the shard's file. The file's own checksums do not show whose state it has.
    pub checksum: u32,
}

impl Manifest {
    /// The bytes of its file.
    pub fn encode(&self) -> Vec<u8> {
        match self.shard_count {
            Some(count) => small_file::encode(FORMAT_WITH_COUNT, &(self, count)),
            None => small_file::encode(FORMAT, self),
        }
    }

    /// Reads the `bytes` of a file.
    ///
    /// # Errors
    /// They are damaged, or of a newer format. The error calls the file by this `name`.
    pub fn decode(bytes: &[u8], name: impl Display) -> Result<Self, String> {
        let decoded = small_file::decode(FORMAT, bytes).or_else(|| {
            let (manifest, count) = small_file::decode(FORMAT_WITH_COUNT, bytes)?;
            Some(Manifest { shard_count: Some(count), ..manifest })
        });
        decoded.ok_or_else(|| format!("{name} is corrupt, or was written by a newer version"))
    }

    /// The entry of a `shard`.
    ///
    /// # Errors
    /// There is none.
    pub fn listed(&self, shard: ShardId) -> Result<Listed, String> {
        self.shards.get(&shard).copied().ok_or_else(|| format!("the backup does not have shard {shard}"))
    }
}

/// The file of a `shard` in a backup's `folder`.
pub fn file_of(folder: &Path, shard: ShardId) -> PathBuf {
    folder.join(format!("{SHARD}{shard}"))
}

/// The [checksum](Listed::checksum) of a `file`.
///
/// # Errors
/// It cannot be read.
pub fn checksum(file: &Path) -> io::Result<u32> {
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

pub(super) fn unwritten(path: &Path, error: &dyn Display) -> ReplicaError {
    ReplicaError::Refused(format!("cannot write the backup {}: {error}", path.display()))
}

/// Reads up to `length` bytes from `offset` on, in the file of a `shard` or else in the manifest. Also returns the file's size.
pub(crate) fn read_piece(
    folder: &Path,
    shard: Option<ShardId>,
    offset: u64,
    length: usize,
) -> Result<(Vec<u8>, u64), String> {
    let file = shard.map_or_else(|| folder.join(MANIFEST), |shard| file_of(folder, shard));
    let read = open_regular(&file).and_then(|mut opened| {
        let mut piece = Vec::new();
        opened.seek(SeekFrom::Start(offset))?;
        (&opened).take(length as u64).read_to_end(&mut piece)?;
        Ok((piece, opened.metadata()?.len()))
    });
    read.map_err(|error| unreadable(&file, &error))
}

/// Reads the manifest of the backup in `folder`.
///
/// # Errors
/// It cannot be read or decoded.
pub fn read_manifest(folder: &Path) -> Result<Manifest, String> {
    let (bytes, _) = read_piece(folder, None, 0, LARGEST_MANIFEST)?;
    Manifest::decode(&bytes, folder.join(MANIFEST).display())
}

/// [Checks](check) the file of each shard in a `manifest`, or `only` that of one.
pub(crate) fn check_all(folder: &Path, manifest: &Manifest, only: Option<ShardId>) -> Result<(), String> {
    let shards = only.map_or_else(|| manifest.shards.keys().copied().collect(), |shard| vec![shard]);
    shards.into_iter().try_for_each(|shard| check(&file_of(folder, shard), manifest.listed(shard)?))
}

/// Checks that the `file` of a shard is the one that the manifest has `listed`.
///
/// # Errors
/// It is another, or cannot be read.
pub fn check(file: &Path, listed: Listed) -> Result<(), String> {
    if checksum(file).map_err(|error| unreadable(file, &error))? != listed.checksum {
        return Err(format!("{} is corrupt, or does not belong to this backup", file.display()));
    }
    Ok(())
}

/// A backup while it is written, in the folder `<to>.part`. That is removed when this is dropped.
#[derive(Debug)]
pub struct NewFolder {
    to: PathBuf,
    part: PathBuf,
    /// Holds the lock.
    locked: File,
}

impl NewFolder {
    /// Begins the new folder `to`. This replaces what an interrupted backup has left.
    ///
    /// # Errors
    /// The folder exists, or cannot be written.
    pub async fn begin(to: &Path) -> Result<Arc<Self>, ReplicaError> {
        let path = to.to_owned();
        blocking(move || Self::create(&path)).await?.map(Arc::new).map_err(|error| unwritten(to, &error))
    }

    /// Where the file of a `shard` goes.
    pub fn file_of(&self, shard: ShardId) -> PathBuf {
        file_of(&self.part, shard)
    }

    /// Has `source` write the file of a `shard`, in place of an earlier one, and makes it durable. Blocks the thread.
    ///
    /// # Errors
    /// That of `source` or of the disk. The shard has no file then.
    pub fn write<T>(
        &self,
        shard: ShardId,
        source: impl FnOnce(&mut dyn Write) -> io::Result<T>,
    ) -> Result<Copied<T>, CopyError> {
        let path = self.file_of(shard);
        // As a rule there is none. One that stays makes the next call fail.
        let _ = fs::remove_file(&path);
        let file = NewFile::create(&path).map_err(CopyError::Target)?;
        let copied = fill(&file, source)?;
        file.finish().map(|_| copied).map_err(CopyError::Target)
    }

    /// Reads all files back, compares them with the encoded `manifest`, adds that, and gives the folder its name, durably.
    ///
    /// # Errors
    /// A file differs, or the disk fails.
    pub async fn end(self: Arc<Self>, manifest: Vec<u8>) -> Result<(), ReplicaError> {
        blocking(move || self.finish(&manifest).map_err(|error| self.unwritten(&error))).await?
    }

    /// The error of a call that cannot write this backup.
    pub fn unwritten(&self, error: &dyn Display) -> ReplicaError {
        unwritten(&self.to, error)
    }

    pub(crate) fn clear(&self) -> io::Result<()> {
        clear(&self.part)
    }

    fn create(to: &Path) -> io::Result<Self> {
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

    fn finish(&self, manifest: &[u8]) -> io::Result<()> {
        let decoded = Manifest::decode(manifest, "the manifest");
        decoded.and_then(|decoded| check_all(&self.part, &decoded, None)).map_err(io::Error::other)?;
        durable::write(&self.part.join(MANIFEST), manifest, 0o600)?;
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
        assert_eq!(Manifest::decode(&bytes, "map"), Ok(manifest));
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
        folder.write(ShardId(7), |out| out.write_all(b"sta")).unwrap();
        assert!(folder.finish(&manifest().encode()).is_err() && !to.exists(), "the file is not whole");
        folder.write(ShardId(7), |out| out.write_all(b"state")).unwrap();
        assert!(NewFolder::create(&to).is_err(), "it is locked");
        folder.finish(&manifest().encode()).unwrap();
        assert_eq!(read_manifest(&to), Ok(manifest()));
        assert_eq!(check(&file_of(&to, ShardId(7)), manifest().shards[&ShardId(7)]), Ok(()));
        assert!(NewFolder::create(&to).is_err(), "it exists");
        assert_eq!(fs::read(to.join("map")).unwrap(), [1, 1, 1, 7, 3, 223, 209, 237, 182, 6, 1, 2, 214, 29, 140, 243]);
    }
}
