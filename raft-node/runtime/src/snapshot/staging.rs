//! A snapshot is checked and staged while it arrives: when its last byte is here, little is left to do.

use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread::{Builder, JoinHandle};

use raft_node_api::{Staged, Stager};

use super::file::{FileHeader, FileReader};
use super::source::{Growth, Reading};
use crate::base::error::SnapshotFileError;
use crate::base::threads::liveness::Presence;

/// The result of an intake: the snapshot is whole, with the staged state if the state machine has staged it.
type Checked = Result<Option<Staged>, SnapshotFileError>;

/// Checks and stages a snapshot file while it arrives, on a thread of its own. If the transfer breaks off, the intake
/// can wait for the next attempt.
#[derive(Debug)]
pub(super) struct Intake {
    handle: Handle,
    checked: Receiver<Checked>,
    /// `None` once `end` has handed it to its caller.
    thread: Option<JoinHandle<()>>,
}

/// A shared handle on an [`Intake`], to see its progress or to cancel it.
#[derive(Clone, Debug)]
pub(super) struct Handle {
    growth: Arc<Growth>,
    staged: Arc<AtomicU64>,
}

impl Handle {
    /// Bytes of the snapshot that have been staged. The disk space for them is taken already.
    pub(super) fn staged(&self) -> u64 {
        self.staged.load(Ordering::Relaxed)
    }

    pub(super) fn header(&self) -> &FileHeader {
        &self.growth.header
    }

    /// Cancels the intake: its thread ends soon, and drops what was staged.
    pub(super) fn call_off(&self) {
        self.growth.give_up("the snapshot is not waited for any more");
    }
}

impl Intake {
    /// Starts the thread. Without a `stager`, the file is only checked. The group does not count as stopped until the
    /// thread has dropped `presence`.
    pub(super) fn begin(growth: Arc<Growth>, stager: Option<Arc<dyn Stager>>, presence: Presence) -> io::Result<Self> {
        let handle = Handle { growth, staged: Arc::default() };
        let (done, checked) = channel();
        let Handle { growth, staged } = handle.clone();
        let thread = Builder::new().name("raft-intake".into()).spawn(move || {
            crate::base::threads::background::yield_to_others();
            // Fails if the intake was cancelled: then nobody wants the result.
            let _ = done.send(take_in(&growth, stager.as_deref(), &staged));
            // `presence` goes last: after that the group may be opened again.
            drop(stager);
            drop(presence);
        })?;
        Ok(Intake { handle, checked, thread: Some(thread) })
    }

    pub(super) fn handle(&self) -> Handle {
        self.handle.clone()
    }

    pub(super) fn path(&self) -> &Path {
        &self.handle.growth.path
    }

    /// Announces that `by` more bytes of the file are on the disk.
    pub(super) fn grows(&self, by: u64) {
        self.handle.growth.grows(by);
    }

    /// Whether the intake can wait for the next attempt after the transfer has broken off.
    pub(super) fn can_wait(&self) -> bool {
        self.goes_on() && self.handle.growth.reached().is_some() && self.path().exists()
    }

    /// Whether the intake can continue with the file that has this header, of which `here` bytes have arrived.
    pub(super) fn fits(&self, header: &FileHeader, here: u64) -> bool {
        self.goes_on() && self.handle.header() == header && self.handle.growth.reached() == Some(here)
    }

    /// Whether the thread still runs. Unless something fails, it ends only when the whole file has arrived.
    fn goes_on(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Announces that the whole file of `size` bytes is on the disk, and waits until it has been checked.
    pub(super) fn finish(self, size: u64) -> Checked {
        self.handle.growth.ends(size);
        let gone =
            |_| SnapshotFileError::Io { path: self.path().to_owned(), source: io::Error::other("it was not checked") };
        self.checked.recv().map_err(gone)?
    }

    /// Cancels the intake. Returns its thread, which still removes what was staged.
    pub(super) fn end(mut self) -> Option<JoinHandle<()>> {
        self.thread.take()
    }
}

impl Drop for Intake {
    fn drop(&mut self) {
        self.handle.call_off();
    }
}

fn take_in(growth: &Arc<Growth>, stager: Option<&dyn Stager>, counter: &AtomicU64) -> Checked {
    let path = &growth.path;
    // Without a stager, the state machine will be restored from the file.
    let mut file = FileReader::read(Reading::new(growth.clone(), stager.is_some()), path)?;
    if file.header != growth.header {
        return Err(SnapshotFileError::Damaged { path: path.clone(), what: "it is not what was announced".into() });
    }
    let staged = stager.and_then(|stager| stage(stager, &mut file, counter));
    file.check_rest()?;
    Ok(staged)
}

/// Has the state machine stage the snapshot. `None` if that fails: then [`restore`](raft_node_api::StateMachine::restore) does
/// all the work later.
fn stage(stager: &dyn Stager, file: &mut dyn Read, counter: &AtomicU64) -> Option<Staged> {
    let mut data = Counted { file, counter, ended_early: false };
    match catch_unwind(AssertUnwindSafe(|| stager.stage(&mut data))) {
        Ok(Ok(staged)) => return Some(staged),
        // The data ended with an error, which is reported elsewhere.
        Ok(Err(_)) if data.ended_early => {}
        Ok(Err(error)) => tracing::warn!(%error, "a snapshot is not staged as it arrives"),
        Err(_) => tracing::error!("the state machine panicked while it staged a snapshot"),
    }
    counter.store(0, Ordering::Relaxed);
    None
}

/// Counts the bytes that are read.
struct Counted<'a> {
    file: &'a mut dyn Read,
    counter: &'a AtomicU64,
    /// Whether a read has failed.
    ended_early: bool,
}

impl Read for Counted<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(buf).inspect_err(|_| self.ended_early = true)?;
        self.counter.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write as _;
    use std::os::unix::fs::FileExt as _;
    use std::sync::mpsc::Sender;
    use std::time::Duration;

    use parking_lot::Mutex;
    use raft_core::{GroupId, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term};
    use testkit::eventually_blocking;

    use super::super::directory::{Directory, Stored};
    use super::*;

    /// A stager that reads up to `reads` bytes, tells the test how many it got, and then returns or panics as `does`
    /// says.
    #[derive(Debug)]
    struct Machine {
        reads: u64,
        does: fn() -> io::Result<()>,
        read: Mutex<Sender<usize>>,
    }

    impl Stager for Machine {
        fn stage(&self, data: &mut dyn Read) -> io::Result<Staged> {
            let mut found = Vec::new();
            data.take(self.reads).read_to_end(&mut found)?;
            self.read.lock().send(found.len()).unwrap();
            (self.does)()?;
            Ok(Box::new(found))
        }
    }

    const DATA: usize = 600_000;

    /// A snapshot file, and a second file that grows until it has the same content.
    struct Bench {
        _dir: tempfile::TempDir,
        original: Stored,
        growth: Arc<Growth>,
        presence: Presence,
    }

    fn bench() -> Bench {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap();
        let membership = Membership::of_voters([NodeId(1)]);
        let meta = SnapshotMeta { last: LogId::new(Term(2), LogIndex(50)), membership };
        let original = directory.make(meta, |file| file.write_all(&vec![7; DATA])).unwrap();
        let growth = Growth::begin(dir.path().join("arriving"), original.header.clone());
        Bench { _dir: dir, original, growth, presence: Presence::default() }
    }

    impl Bench {
        fn begin(&self, reads: u64, does: fn() -> io::Result<()>) -> (Intake, Receiver<usize>) {
            let (read, seen) = channel();
            let machine = Arc::new(Machine { reads, does, read: Mutex::new(read) });
            (Intake::begin(self.growth.clone(), Some(machine), self.presence.clone()).unwrap(), seen)
        }

        /// Writes the first `bytes` of the snapshot to the growing file.
        fn write(&self, bytes: u64) {
            let all = std::fs::read(&self.original.path).unwrap();
            // Without truncating the file, since the intake reads it.
            let file = File::options().create(true).truncate(false).write(true).open(&self.growth.path).unwrap();
            file.write_all_at(&all[..bytes as usize], 0).unwrap();
        }
    }

    #[test]
    fn what_arrives_is_staged_while_it_does() {
        let bench = bench();
        let (intake, seen) = bench.begin(1 << 18, || Ok(()));
        bench.write(500_000);
        intake.grows(500_000);
        assert_eq!(seen.recv_timeout(Duration::from_mins(1)).unwrap(), 1 << 18, "the rest is not here yet");
        assert_eq!(intake.handle().staged(), 1 << 18);
        bench.write(bench.original.size);
        let staged = intake.finish(bench.original.size).unwrap().unwrap();
        assert_eq!(staged.downcast_ref::<Vec<u8>>().unwrap().len(), 1 << 18);
    }

    /// The check has to go on, because the state machine is then restored from the whole file.
    #[test]
    fn a_machine_that_cannot_stage_it_does_not_keep_it_from_being_checked() {
        for does in [|| Err(io::Error::other("no room")), || panic!("this machine is broken")] {
            let bench = bench();
            let (intake, seen) = bench.begin(1000, does);
            bench.write(bench.original.size);
            intake.grows(300_000);
            assert_eq!(seen.recv_timeout(Duration::from_mins(1)).unwrap(), 1000);
            eventually_blocking("unstaged", || intake.handle().staged() == 0);
            assert!(intake.finish(bench.original.size).unwrap().is_none());
        }
    }

    #[test]
    fn what_is_damaged_is_not_taken_over_whatever_the_machine_says() {
        let bench = bench();
        let (intake, _seen) = bench.begin(1000, || Ok(()));
        bench.write(bench.original.size - 1);
        let error = intake.finish(bench.original.size - 1).unwrap_err();
        assert!(matches!(error, SnapshotFileError::Damaged { .. }), "{error}");
    }

    #[test]
    fn who_waits_for_more_ends_when_nobody_wants_it_any_more() {
        let bench = bench();
        let (intake, seen) = bench.begin(u64::MAX, || Ok(()));
        bench.write(500_000);
        intake.grows(500_000);
        // It has read all that is there.
        eventually_blocking("staged", || intake.handle().staged() >= 1 << 18);
        assert!(intake.can_wait() && intake.fits(&bench.original.header, 500_000));
        assert!(!intake.fits(&bench.original.header, 400_000), "something was cut off");
        let guard = Arc::new(());
        bench.presence.leave(guard.clone());
        drop(bench.presence);
        assert_eq!(Arc::strong_count(&guard), 2, "somebody still works for the group");
        intake.end().unwrap().join().unwrap();
        assert_eq!(Arc::strong_count(&guard), 1);
        assert!(seen.try_recv().is_err(), "it has not seen the end");
    }
}
