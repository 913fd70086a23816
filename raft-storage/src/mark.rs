//! The high-water mark: how far a log is known to have been written, kept in a file apart from it.
//!
//! A log that has lost its end looks like one whose last write was interrupted. Its mark tells the two apart.
//!
//! ```text
//! magic 8 bytes | format u32 | incarnation u128 | sequence u64 | segment u64 | offset u64 | MANIFEST u64 | offset u64
//!   | checksum u32 | zeros up to 4096
//! ```
//!
//! The file has two such pages. They are overwritten in turn and in place: that needs no new space, and a write that is
//! torn leaves the other page.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use bytes::{Buf, BufMut};

use crate::error::StorageError;
use crate::rocks::{Poison, create_dir, sync_parent};

/// Name of the file by default. It lies among those of RocksDB, where version 0.1.0 ignores it.
pub(crate) const NAME: &str = "MARK";
const MAGIC: [u8; 8] = *b"raftmark";
const FORMAT: u32 = 1;
const PAGE: usize = 4096;
/// Bytes of a page that its checksum covers.
const COVERED: usize = 8 + 4 + 16 + 5 * 8;
/// Time between two updates. So either page is a second behind the log at most, plus the time that syncs take.
const INTERVAL: Duration = Duration::from_millis(500);

/// A place in a row of numbered files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) file: u64,
    pub(crate) offset: u64,
}

/// What was durable at some time. Later marks of a log are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    pub(crate) incarnation: u128,
    /// RocksDB's sequence number, which counts the keys that were ever written.
    pub(crate) sequence: u64,
    /// The end of the journal's last frame; zero without a journal.
    pub(crate) journal: Position,
    /// The end of the last record of RocksDB's MANIFEST. If that loses a flush, the writes in it are gone, although
    /// later ones in the write-ahead log keep the sequence number up.
    pub(crate) manifest: Position,
}

impl Mark {
    fn encode(&self) -> Vec<u8> {
        let Mark { incarnation, sequence, journal, manifest } = *self;
        let mut page = MAGIC.to_vec();
        page.put_u32(FORMAT);
        page.put_u128(incarnation);
        [sequence, journal.file, journal.offset, manifest.file, manifest.offset]
            .into_iter()
            .for_each(|n| page.put_u64(n));
        page.put_u32(crc32c::crc32c(&page));
        page.resize(PAGE, 0);
        page
    }

    /// The format and the mark. `None` if the page is not valid.
    fn decode(page: &[u8]) -> Option<(u32, Mark)> {
        let (covered, mut rest) = page.split_at_checked(COVERED)?;
        if rest.try_get_u32().ok()? != crc32c::crc32c(covered) {
            return None;
        }
        let mut rest = covered.strip_prefix(&MAGIC)?;
        let (format, incarnation, sequence) = (rest.get_u32(), rest.get_u128(), rest.get_u64());
        let [journal, manifest] = [(); 2].map(|()| Position { file: rest.get_u64(), offset: rest.get_u64() });
        Some((format, Mark { incarnation, sequence, journal, manifest }))
    }
}

/// What opening does with a log that ends below its mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfShort {
    Refuse,
    /// See [`Store::open_copy`](crate::Store::open_copy).
    Accept,
}

/// The file of a mark, which need not exist yet.
#[derive(Debug)]
pub(crate) struct MarkFile {
    path: PathBuf,
    pages: [Option<Mark>; 2],
}

impl MarkFile {
    /// Changes nothing.
    pub(crate) fn read(path: PathBuf) -> Result<MarkFile, StorageError> {
        let mut bytes = Vec::new();
        match File::open(&path).and_then(|file| file.take(2 * PAGE as u64).read_to_end(&mut bytes)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(MarkFile { path, pages: [None; 2] }),
            read => read.map_err(|error| failed("read the log's high-water mark", &path, &error))?,
        };
        let (place, pages) = (path.display().to_string(), [0, PAGE].map(|at| Mark::decode(bytes.get(at..)?)));
        match pages.iter().flatten().map(|(format, _)| *format).max() {
            Some(FORMAT) => Ok(MarkFile { path, pages: pages.map(|page| page.map(|(_, mark)| mark)) }),
            Some(found) => Err(StorageError::NewerFormat { place, found, supported: FORMAT }),
            None => {
                let what =
                    "it holds no valid high-water mark, so it is not known whether the log is complete".to_owned();
                Err(StorageError::Damaged { place, what })
            }
        }
    }

    /// `None` if there is no file.
    pub(crate) fn mark(&self) -> Option<Mark> {
        self.pages.into_iter().flatten().max()
    }

    /// A mark that says whose log it is, but not how far that reaches. Only for checks: it must not be written.
    pub(crate) fn without_end(&self) -> MarkFile {
        let mark = self.mark().map(|mark| Mark { incarnation: mark.incarnation, ..Mark::default() });
        MarkFile { path: self.path.clone(), pages: [mark; 2] }
    }

    /// Durably changes the mark, if there is one. A log that is cut back stays refused that way.
    pub(crate) fn raise(&mut self, change: impl FnOnce(&mut Mark)) -> Result<(), StorageError> {
        let Some(mut mark) = self.mark() else { return Ok(()) };
        change(&mut mark);
        self.open(mark).map(drop).map_err(|error| failed("raise the log's high-water mark", &self.path, &error))
    }

    /// Whether this path is that of the file, now or while it is created.
    pub(crate) fn is_at(&self, path: &Path) -> bool {
        path == self.path || path == self.unfinished()
    }

    /// The error for the log in `dir`, of which `what` contradicts the mark.
    pub(crate) fn refuse(&self, dir: &Path, what: &str) -> StorageError {
        let what =
            format!("{what}. Acknowledged entries or votes may be lost (high-water mark: {})", self.path.display());
        StorageError::Damaged { place: dir.display().to_string(), what }
    }

    /// Refuses the log in `dir` if it is not the one that the mark was made for.
    pub(crate) fn check_incarnation(&self, dir: &Path, found: Option<u128>) -> Result<(), StorageError> {
        match self.mark() {
            Some(mark) if Some(mark.incarnation) != found => Err(self.refuse(dir, "another log was in its place")),
            _ => Ok(()),
        }
    }

    fn unfinished(&self) -> PathBuf {
        OsString::from_iter([self.path.as_os_str(), ".tmp".as_ref()]).into()
    }

    /// Makes both pages say `mark`, and creates the file if need be.
    fn open(&mut self, mark: Mark) -> io::Result<File> {
        if self.mark().is_none() {
            self.create(mark)?;
        }
        let file = OpenOptions::new().write(true).open(&self.path)?;
        // The better page is overwritten only when the other one is valid.
        let worse = usize::from(self.pages[1] < self.pages[0]);
        self.write(&file, worse, mark)?;
        self.write(&file, 1 - worse, mark)?;
        Ok(file)
    }

    fn create(&mut self, mark: Mark) -> io::Result<()> {
        self.path.parent().filter(|dir| !dir.as_os_str().is_empty() && !dir.exists()).map_or(Ok(()), create_dir)?;
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(self.unfinished())?;
        file.write_all_at(&mark.encode().repeat(2), 0)?;
        file.sync_all()?;
        fs::rename(self.unfinished(), &self.path)?;
        self.pages = [Some(mark); 2];
        sync_parent(&self.path)
    }

    fn write(&mut self, file: &File, page: usize, mark: Mark) -> io::Result<()> {
        if self.pages[page] != Some(mark) {
            file.write_all_at(&mark.encode(), (page * PAGE) as u64)?;
            file.sync_data()?;
            self.pages[page] = Some(mark);
        }
        Ok(())
    }
}

/// Keeps only the error's text: a log is not damaged if the place for its mark is missing.
fn failed(action: &'static str, path: &Path, error: &io::Error) -> StorageError {
    StorageError::engine(action, format!("{}: {error}", path.display()))
}

/// The thread that keeps a mark up to date. When this is dropped, it does so a last time.
#[derive(Debug)]
pub(crate) struct Marker {
    /// `None` once it is being stopped.
    running: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Marker {
    /// Writes the mark now, and then whenever it has changed. `durable` must return only what no crash can undo.
    ///
    /// A later error is final for the whole store, as that of any other write.
    pub(crate) fn start(
        mut marks: MarkFile,
        poison: Poison,
        mut durable: impl FnMut() -> Result<Mark, StorageError> + Send + 'static,
    ) -> Result<Marker, StorageError> {
        const ACTION: &str = "write the log's high-water mark";
        let file = marks.open(durable()?).map_err(|error| failed(ACTION, &marks.path, &error))?;
        let (running, stopped) = channel();
        let mut update =
            move |page| marks.write(&file, page, durable()?).map_err(|error| failed(ACTION, &marks.path, &error));
        let mut run = move || {
            let mut page = 0;
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                update(page)?;
                page = 1 - page;
            }
            update(page).and_then(|()| update(1 - page))
        };
        let thread = Builder::new().name("raft-mark".into()).spawn(move || {
            if let Err(error) = run() {
                tracing::error!(%error, "the log cannot be written any more");
                poison.by(&error);
            }
        });
        let thread =
            thread.map_err(|error| StorageError::engine("start the thread that keeps the high-water mark", error))?;
        Ok(Marker { running: Some(running), thread: Some(thread) })
    }
}

impl Drop for Marker {
    fn drop(&mut self) {
        self.running = None;
        // If it has panicked, that has been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_comes_back_and_damage_is_noticed() {
        let [journal, manifest] = [(3, 4), (5, 6)].map(|(file, offset)| Position { file, offset });
        let mark = Mark { incarnation: 1 << 100, sequence: 2, journal, manifest };
        let page = mark.encode();
        assert_eq!(Mark::decode(&page), Some((FORMAT, mark)));
        for bit in 0..(COVERED + 4) * 8 {
            let mut bad = page.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((Mark::decode(&bad), Mark::decode(&page[..bit / 8])), (None, None), "bit {bit}");
        }
    }

    #[test]
    fn a_newer_format_is_not_taken_for_damage() {
        let (dir, mut page) = (tempfile::tempdir().unwrap(), Mark::default().encode());
        page.truncate(COVERED);
        page[11] = 2;
        page.put_u32(crc32c::crc32c(&page));
        fs::write(dir.path().join(NAME), page).unwrap();
        assert!(matches!(MarkFile::read(dir.path().join(NAME)), Err(StorageError::NewerFormat { found: 2, .. })));
    }
}
