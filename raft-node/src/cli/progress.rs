//! Progress bars on standard error. They are drawn only on a terminal, and never beside JSON.

use std::fs;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// How the names of a node's snapshots begin.
pub(super) const SNAPSHOT: &[u8] = b"snapshot-";
/// Time between two looks at the open files.
const INTERVAL: Duration = Duration::from_millis(100);

/// How far one step of a command has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Amount {
    Bytes {
        done: u64,
        total: u64,
    },
    /// Of a total that is not known.
    BytesSoFar(u64),
    Entries {
        done: u64,
        total: u64,
    },
    Keys {
        done: u64,
        total: u64,
    },
    /// Only the time is shown.
    Unknown,
}

/// A bar, which is erased when it is dropped.
pub(super) struct Progress(ProgressBar);

impl Progress {
    pub(super) fn new(json: bool) -> Self {
        let bar = if json { ProgressBar::hidden() } else { ProgressBar::no_length() };
        Progress(bar.with_finish(ProgressFinish::AndClear))
    }

    pub(super) fn show(&self, step: &str, amount: Amount) {
        let (done, total, template) = match amount {
            Amount::Bytes { done, total } => (done, total, "{msg} {wide_bar} {bytes}/{total_bytes} {elapsed}"),
            Amount::BytesSoFar(done) => (done, done, "{msg} {bytes} {elapsed}"),
            Amount::Entries { done, total } => (done, total, "{msg} {wide_bar} {pos}/{len} entries {elapsed}"),
            Amount::Keys { done, total } => (done, total, "{msg} {wide_bar} {pos}/{len} keys {elapsed}"),
            Amount::Unknown => (0, 0, "{msg} {elapsed}"),
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.0.set_style(style);
        }
        self.0.update(|state| {
            state.set_len(total);
            state.set_pos(done.min(total));
        });
        self.0.set_message(step.to_owned());
    }

    pub(super) fn is_hidden(&self) -> bool {
        self.0.is_hidden()
    }

    /// Runs `print` while the bar is out of the way.
    pub(super) fn above(&self, print: impl FnOnce()) {
        self.0.suspend(print);
    }

    /// Runs `work`, which reads large files from beginning to end, and shows how far it has read. `steps` has the
    /// beginning of each file's name, and what to call the step that reads it.
    ///
    /// The kernel tells the positions, so the library and the state machine need not report them.
    pub(super) fn of_reading<T>(self, steps: &[(&[u8], &str)], work: impl FnOnce() -> T) -> T {
        if self.0.is_hidden() {
            return work();
        }
        if let Some((_, first)) = steps.first() {
            self.show(first, Amount::Bytes { done: 0, total: 0 });
        }
        let ((working, ended), progress) = (channel::<()>(), &self);
        thread::scope(|scope| {
            // Without this thread the work is done all the same.
            let _ = thread::Builder::new().spawn_scoped(scope, move || {
                while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    match reading(steps) {
                        Some((step, amount)) => progress.show(step, amount),
                        None => progress.0.tick(),
                    }
                }
            });
            let _working = working;
            work()
        })
    }
}

/// A reader that counts its bytes, and shows the count as the progress of a step.
pub(super) struct Counted<R> {
    reader: R,
    step: &'static str,
    bytes: u64,
    progress: Progress,
}

impl<R> Counted<R> {
    pub(super) fn new(reader: R, step: &'static str, json: bool) -> Self {
        Counted { reader, step, bytes: 0, progress: Progress::new(json) }
    }

    pub(super) fn count(&self) -> u64 {
        self.bytes
    }
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        /// Bytes between two updates.
        const STEP: u64 = 256 << 10;
        let before = self.bytes;
        let length = self.reader.read(buffer)?;
        self.bytes += length as u64;
        if before == 0 || before / STEP != self.bytes / STEP {
            self.progress.show(self.step, Amount::BytesSoFar(self.bytes));
        }
        Ok(length)
    }
}

/// The step whose file this process has open and has not read to its end.
fn reading<'a>(steps: &[(&[u8], &'a str)]) -> Option<(&'a str, Amount)> {
    fs::read_dir("/proc/self/fd").ok()?.flatten().find_map(|open| {
        let path = fs::read_link(open.path()).ok()?;
        let name = path.file_name()?.as_bytes();
        let (_, step) = steps.iter().find(|(start, _)| name.starts_with(start))?;
        let total = fs::metadata(open.path()).ok().filter(fs::Metadata::is_file)?.len();
        let info = fs::read_to_string(Path::new("/proc/self/fdinfo").join(open.file_name())).ok()?;
        let done = info.lines().find_map(|line| line.strip_prefix("pos:")?.trim().parse().ok())?;
        (done < total).then_some((*step, Amount::Bytes { done, total }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_position_in_a_file_is_found_until_its_end() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("progress-1");
        fs::write(&path, [0; 10]).unwrap();
        let steps = [(&b"no such file"[..], "other"), (b"progress-", "reading")];
        let mut file = fs::File::open(path).unwrap();
        file.read_exact(&mut [0; 3]).unwrap();
        assert_eq!(reading(&steps), Some(("reading", Amount::Bytes { done: 3, total: 10 })));
        file.read_exact(&mut [0; 7]).unwrap();
        assert_eq!(reading(&steps), None);
    }
}
