//! The files of backups. They have the format of a snapshot.

pub(crate) mod directory;
mod running;
pub mod serving;

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::ops::Deref;
use std::path::{Path, PathBuf};

use raft_core::{GroupId, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term};
pub use raft_node_api::Backup;
use raft_node_client::files::{NewFile, check_lock};

pub(super) use self::running::save_view;
use crate::base::error::SnapshotFileError;
use crate::base::requests::view::View;
use crate::event_loop::open;
use crate::snapshot::file::{self, FileHeader, FileReader};
use crate::snapshot::names::{Kind, kind_of};
pub use crate::snapshot::provenance::Provenance;

/// The entry that stands for a state which comes from elsewhere.
pub(super) const FIRST_ENTRY: LogId = LogId { term: Term(1), index: LogIndex(1) };

/// Opens the newest snapshot of a node, which may be running, to be sent as a backup. The file stays whole until it is
/// closed.
///
/// # Errors
/// It cannot be read, or is being removed. `None` if there is none.
pub fn open_newest_snapshot(data_dir: &Path) -> Result<Option<File>, SnapshotFileError> {
    let Some(path) = newest(&open::folder(data_dir, GroupId::FIRST))? else { return Ok(None) };
    let locked = |file: File| check_lock(&file.try_lock_shared(), "the node is removing it").map(|()| file);
    let file =
        File::open(&path).and_then(locked).map_err(|source| SnapshotFileError::Io { path: path.clone(), source })?;
    file::check(&path).map(|_| Some(file))
}

/// The state in a `snapshot` or a backup. It fails at the first damage, and ends only if all was whole. Errors call the
/// snapshot by this `name`.
///
/// # Errors
/// Its header cannot be read.
pub fn read_state<R: io::Read>(
    snapshot: R,
    name: &Path,
) -> Result<(SnapshotMeta, impl io::Read + use<R>), SnapshotFileError> {
    let state = FileReader::read(snapshot, name)?;
    Ok((state.header.meta.clone(), state))
}

/// Like [`read_state`], for the file of a backup.
///
/// # Errors
/// It is no regular file, or its header cannot be read.
pub fn open_backup(path: &Path) -> Result<(SnapshotMeta, impl io::Read + use<>), SnapshotFileError> {
    let state = FileReader::open_backup(path)?;
    Ok((state.header.meta.clone(), state))
}

/// Like [`open_backup`], for a backup that is read once. Also returns its provenance, if it has one.
///
/// # Errors
/// Its header cannot be read.
pub fn read_backup<R: io::Read>(
    backup: R,
    name: &Path,
) -> Result<(SnapshotMeta, Option<Provenance>, impl io::Read + use<R>), SnapshotFileError> {
    let state = FileReader::read(backup, name)?.allowing_padding();
    Ok((state.header.meta.clone(), state.provenance.clone(), state))
}

/// Writes the `view` to `out` as a backup without a provenance, as a node sends it.
///
/// # Errors
/// Those of `out` and of the state machine.
pub fn write_backup(view: View, out: &mut dyn io::Write) -> io::Result<()> {
    write_view(view, None, out)
}

fn write_view(view: View, provenance: Option<&Provenance>, out: &mut dyn io::Write) -> io::Result<()> {
    write_header(view.meta.clone(), provenance, out)?;
    write_body(out, |chunks| view.write_to(chunks))
}

/// Writes a `state` that is being read to `out` as a backup.
///
/// # Errors
/// Those of `state` and `out`.
pub fn write_state(
    meta: SnapshotMeta,
    provenance: Option<&Provenance>,
    state: &mut dyn io::Read,
    out: &mut dyn io::Write,
) -> io::Result<()> {
    write_header(meta, provenance, out)?;
    write_body(out, |chunks| io::copy(state, chunks).map(drop))
}

fn write_header(meta: SnapshotMeta, provenance: Option<&Provenance>, out: &mut dyn io::Write) -> io::Result<()> {
    out.write_all(&FileHeader { group: GroupId::FIRST, id: rand::random(), meta }.encode_with(provenance))
}

/// Writes what follows the header of a backup: the `state` in chunks, and the footer.
fn write_body(out: &mut dyn io::Write, state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>) -> io::Result<()> {
    let mut chunks = io::BufWriter::with_capacity(file::CHUNK, Chunks { out, count: 0, bytes: 0 });
    state(&mut chunks)?;
    let Chunks { out, count, bytes } = chunks.into_inner().map_err(io::IntoInnerError::into_error)?;
    out.write_all(&file::footer(count, bytes))
}

/// A backup while it is written.
pub struct NewBackup(NewFile);

impl NewBackup {
    /// Begins the new file `to`.
    ///
    /// # Errors
    /// It exists, or cannot be created.
    pub fn create(to: &Path) -> Result<Self, SnapshotFileError> {
        NewFile::create(to).map(NewBackup).map_err(|source| {
            let path = if to.symlink_metadata().is_ok() { to.to_owned() } else { NewFile::part_of(to) };
            SnapshotFileError::Io { path, source }
        })
    }

    /// Has `state` write what [`StateMachine::restore`](crate::StateMachine::restore) reads, and makes that durable. The file lacks its header, so
    /// nothing takes it for a backup before [`finish`](Self::finish).
    ///
    /// # Errors
    /// Those of `state` and of the disk.
    pub fn write(&self, state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>) -> io::Result<()> {
        let mut file = File::options().write(true).open(self.part())?;
        file.write_all(&vec![0; Self::header().encode().len()])?;
        write_body(&mut file, state)?;
        file.sync_all()
    }

    /// Reads back the state.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn read(&self) -> io::Result<(SnapshotMeta, impl io::Read + use<>)> {
        let (mut file, header) = (File::open(self.part())?, Self::header());
        file.read_exact(&mut header.encode())?;
        let whole = io::Cursor::new(header.encode()).chain(file);
        Ok((header.meta, FileReader::read(whole, self.part()).map_err(io::Error::other)?))
    }

    /// Makes the file a backup, and gives it its name. Returns its size.
    ///
    /// # Errors
    /// Those of the disk; or the name has been taken meanwhile.
    pub fn finish(self) -> io::Result<u64> {
        self.finish_with(|file| file.write_all(&Self::header().encode()))
    }

    /// Like [`finish`](Self::finish), for a file in another format. `write` writes it from its beginning.
    ///
    /// # Errors
    /// Also those of `write`.
    pub fn finish_with(self, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<u64> {
        write(&mut File::options().write(true).open(self.part())?)?;
        self.0.finish()
    }

    /// [`Builder::restore`](crate::Builder::restore) replaces the id and the membership.
    fn header() -> FileHeader {
        let (last, membership) = (FIRST_ENTRY, Membership::of_voters([NodeId(1)]));
        FileHeader { group: GroupId::FIRST, id: 1, meta: SnapshotMeta { last, membership } }
    }
}

impl Deref for NewBackup {
    type Target = NewFile;

    fn deref(&self) -> &NewFile {
        &self.0
    }
}

/// Makes a chunk of each write.
struct Chunks<'a> {
    out: &'a mut dyn io::Write,
    count: u64,
    bytes: u64,
}

impl io::Write for Chunks<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(file::CHUNK)];
        if !data.is_empty() {
            self.out.write_all(&[&file::chunk_head(self.count, data), data].concat())?;
            (self.count, self.bytes) = (self.count + 1, self.bytes + data.len() as u64);
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The newest complete snapshot in a directory. File names sort by log index.
pub(super) fn newest(dir: &Path) -> Result<Option<PathBuf>, SnapshotFileError> {
    let io = |source| SnapshotFileError::Io { path: dir.to_owned(), source };
    let files = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        files => files.map_err(io)?,
    };
    let files = files.map(|file| file.map(|file| file.path())).collect::<io::Result<Vec<_>>>().map_err(io)?;
    Ok(files.into_iter().filter(|path| kind_of(path) == Some(Kind::Snapshot)).max())
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;
    use std::sync::Arc;

    use raft_node_client::files::Pace;

    use super::directory::back_up;
    use super::*;

    /// Makes a snapshot of `state` in a data directory, and returns its path.
    pub(in crate::node) fn snapshot(data_dir: &Path, state: &[u8]) -> PathBuf {
        let snapshots = open::open_directory(Some(data_dir), GroupId::FIRST, Arc::default()).unwrap().unwrap();
        let membership = Membership::of_voters([NodeId(1)]);
        let meta = SnapshotMeta { last: LogId::new(Term(1), LogIndex(7)), membership };
        snapshots.make(meta, |file| file.write_all(state)).unwrap().path
    }

    #[test]
    fn a_file_of_somebody_else_is_never_the_newest_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let own = snapshot(dir.path(), b"state");
        fs::write(own.with_file_name("snapshot-2026-01-01.db"), "a backup").unwrap();
        fs::copy(&own, own.with_added_extension("bak")).unwrap();
        assert_eq!(newest(own.parent().unwrap()).unwrap(), Some(own));
    }

    #[test]
    fn a_directory_with_another_group_gives_no_backup() {
        let dir = tempfile::tempdir().unwrap();
        let [from, file] = ["from", "backup"].map(|name| dir.path().join(name));
        // The group has no snapshot yet.
        open::open_directory(Some(&from), GroupId(7), Arc::default()).unwrap();
        let is_refused =
            || matches!(back_up(&from, &file), Err(SnapshotFileError::OtherGroup { group: GroupId(7), .. }));
        assert!(is_refused());
        snapshot(&from, b"state");
        assert!(is_refused() && !file.exists());
    }

    /// What can be seen while a backup is made is what a kill would leave.
    #[test]
    fn a_backup_has_its_name_only_when_it_is_whole_and_pins_no_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let [from, file, part] = ["from", "backup", "backup.part"].map(|name| dir.path().join(name));
        let snapshot = snapshot(&from, &vec![7; 4 << 20]);
        let size = fs::metadata(&snapshot).unwrap().len();
        let other = dir.path().join("other");
        fs::write(&other, "stays").and_then(|()| std::os::unix::fs::symlink(&other, &part)).unwrap();
        std::thread::scope(|scope| {
            let copying = scope.spawn(|| back_up(&from, &file));
            while !copying.is_finished() {
                assert_eq!(fs::metadata(&file).map_or(size, |file| file.len()), size);
                assert_eq!(fs::read_dir(snapshot.parent().unwrap()).unwrap().count(), 1);
                std::thread::yield_now();
            }
            assert_eq!(copying.join().unwrap().unwrap().unwrap().bytes, size);
        });
        assert!(!part.exists(), "what an earlier attempt has left is replaced");
        assert!(fs::read(other).unwrap() == b"stays");
        assert!(back_up(&from, &file).is_err() && !part.exists());
        assert!(fs::read(file).unwrap() == fs::read(snapshot).unwrap());
    }

    #[test]
    fn a_new_backup_is_none_until_it_is_finished_and_may_be_padded() {
        let dir = tempfile::tempdir().unwrap();
        let [file, part] = ["backup", "backup.part"].map(|name| dir.path().join(name));
        let state = vec![7; 600_000];
        let begin = || {
            let backup = NewBackup::create(&file).unwrap();
            backup.write(|out| out.write_all(&state)).unwrap();
            backup
        };
        let backup = begin();
        let mut read = Vec::new();
        backup.read().unwrap().1.read_to_end(&mut read).unwrap();
        assert!(read == state);
        assert!(FileReader::open_backup(&part).is_err() && !file.exists());
        drop(backup);
        assert!(!part.exists());
        let size = begin().finish().unwrap() as usize;
        assert!(NewBackup::create(&file).is_err(), "it exists");

        let whole = fs::read(&file).unwrap();
        let is_taken = |behind: &[u8]| {
            fs::write(&file, [&whole, behind].concat()).unwrap();
            FileReader::open_backup(&file).unwrap().check_rest().is_ok()
        };
        let padding = [vec![0; size.next_multiple_of(512) - size], vec![9; 32]].concat();
        assert!(is_taken(&[]) && is_taken(&padding));
        assert!(file::check(&file).is_err(), "a node's own snapshots are never padded");
        assert!(!is_taken(&padding[1..]) && !is_taken(&[&[1], &padding[1..]].concat()));
        assert!(!is_taken(&[&[0; 512], &padding[..]].concat()));
    }

    /// The locks are all that keeps the node from truncating a snapshot that is copied, and two backups apart.
    #[test]
    fn a_backup_takes_no_file_that_somebody_else_has_locked() {
        let dir = tempfile::tempdir().unwrap();
        let [from, file, part] = ["from", "backup", "backup.part"].map(|name| dir.path().join(name));
        for taken in [snapshot(&from, b"state"), part] {
            let other = File::options().append(true).create(true).open(&taken).unwrap();
            other.lock().unwrap();
            let Err(SnapshotFileError::Io { path, source }) = back_up(&from, &file) else { panic!("{taken:?}") };
            assert_eq!((&path, source.kind()), (&taken, io::ErrorKind::ResourceBusy));
            assert!(taken.exists() && !file.exists());
            // Not by closing it: a process that another test is starting may have the descriptor, too.
            other.unlock().unwrap();
        }
        assert!(back_up(&from, &file).unwrap().is_some());
    }

    /// A node whose log finds no space stops.
    #[test]
    fn a_backup_on_the_disk_of_the_node_leaves_room_for_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let [from, file] = ["from", "backup"].map(|name| dir.path().join(name));
        let snapshot = File::options().write(true).open(snapshot(&from, b"state")).unwrap();
        // Sparse, and larger than the disk has room for, whatever other tests free meanwhile.
        snapshot.set_len(1 << 43).unwrap();
        let refused = back_up(&from, &file).unwrap_err();
        let SnapshotFileError::Io { source, .. } = refused else { panic!("{refused}") };
        let why = source.to_string();
        assert!(why.contains("MiB are kept for the log") && !why.contains(" 0 MiB are kept"), "{why}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_backup_beside_a_running_node_is_paced() {
        let dir = tempfile::tempdir().unwrap();
        let target = File::create(dir.path().join("backup")).unwrap();
        target.lock().unwrap();
        assert_eq!(Pace::of(&target, Some(dir.path())).unwrap(), Pace::Shared);
        let owner = raft_storage::Identity::new("test", raft_core::NodeId(1));
        let _log = raft_storage::Store::open(dir.path().join("log"), &owner, &raft_storage::StoreOptions::default());
        assert_eq!(Pace::of(&target, None).unwrap(), Pace::Shared);
    }
}
