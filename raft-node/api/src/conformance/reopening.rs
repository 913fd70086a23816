//! The checks that close a machine with a disk, and open it again.

use std::cell::Cell;
use std::path::Path;

use raft_core::{LogId, LogIndex, Membership, NodeId, SnapshotMeta};

use super::{Suite, TERM, done, make_durable, run, wait};
use crate::state_machine::StateMachine;

/// Like [`run`], for a machine that keeps its state on a disk. It is also dropped and opened again, after each entry and
/// after a restore, and must then go on as one that has kept running.
///
/// `open` gets a directory that is empty, or that an earlier machine has left. The test cannot see whether the machine
/// syncs its files.
///
/// # Panics
/// A check failed; the message says which.
pub fn run_durable<M: StateMachine>(
    open: impl Fn(&Path) -> M,
    commands: &[impl AsRef<[u8]>],
    queries: &[impl AsRef<[u8]>],
) {
    let root = tempfile::tempdir().expect("a temporary directory");
    let count = Cell::new(0);
    let newest = || root.path().join(count.get().to_string());
    let create = || {
        count.set(count.get() + 1);
        std::fs::create_dir(newest()).expect("a new directory");
        open(&newest())
    };
    run(create, commands, queries);
    let mut suite = Suite::new(create, commands, queries);
    for is_persisted in [true, false] {
        suite.it_goes_on_after_each_entry(|| open(&newest()), is_persisted);
    }
    suite.it_goes_on_after_a_restore(|| open(&newest()));
}

/// `reopen` opens the machine that was created last.
impl<M: StateMachine, F: FnMut() -> M> Suite<F> {
    fn it_goes_on_after_each_entry(&mut self, reopen: impl Fn() -> M, is_persisted: bool) {
        let mut steady = self.create();
        let mut machine = self.create();
        for end in 1..=self.log.len() {
            let expected = self.feed(&mut steady, end, true);
            assert_eq!(self.feed(&mut machine, end, true), expected, "entry {end} gets another reply after a restart");
            if is_persisted && machine.durable().is_some() {
                make_durable(&mut machine);
            }
            let durable = machine.durable().expect("`durable` must not be `None` for a machine with a disk");
            drop(machine);
            machine = reopen();
            let applied = machine.applied().0 as usize;
            assert!(
                (durable.0 as usize..=end).contains(&applied),
                "`applied` is {applied} after a restart, but {durable} was durable and {end} applied: is it stored?"
            );
            if applied < end {
                self.feed(&mut machine, end, false);
            }
            let what = "other answers after a restart: is `applied` stored together with the state?";
            assert_eq!(self.ask(&mut machine), self.ask(&mut steady), "after entry {end}: {what}");
        }
    }

    fn it_goes_on_after_a_restore(&mut self, reopen: impl Fn() -> M) {
        let (half, mut bytes) = (self.log.len().div_ceil(2), Vec::new());
        let mut source = self.used(half);
        wait("`can_cut` is never true", || done(source.can_cut(), "be asked for a cut").then_some(()));
        let Some(cut) = done(source.cut(), "be cut") else { return };
        done(cut.write_to(&mut bytes), "write its snapshot");
        let then = self.ask(&mut source);
        let later = (self.feed(&mut source, self.log.len(), true), self.ask(&mut source));

        let membership = Membership::of_voters([NodeId(1)]);
        let meta = SnapshotMeta { last: LogId::new(TERM, LogIndex(half as u64)), membership };
        let mut machine = self.used(half - 1);
        done(machine.restore(&meta, &mut &bytes[..]), "be restored");
        drop(machine);
        self.compare(&mut reopen(), &meta, &then, &later, "a machine that was restarted");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{self, Read, Write};
    use std::panic::catch_unwind;
    use std::path::PathBuf;

    use bytes::BytesMut;
    use raft_core::{Entries, EntryKind};

    use super::*;
    use crate::state_machine::{Cut, Replies, RestoreError};

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Forgets {
        Nothing,
        Index,
        State,
        Restore,
    }

    /// Counts commands, in a file.
    #[derive(Clone)]
    struct Count {
        forgets: Forgets,
        file: PathBuf,
        applied: u64,
        commands: u64,
        restored: Option<u64>,
    }

    impl Count {
        fn open(dir: &Path, forgets: Forgets) -> Self {
            let file = dir.join("count");
            let (applied, count, restored) =
                fs::read(&file).map_or_default(|bytes| postcard::from_bytes(&bytes).unwrap());
            Count { forgets, file, applied, commands: count, restored }
        }

        fn save(&self) -> io::Result<()> {
            let applied = if self.forgets == Forgets::Index { 0 } else { self.applied };
            let count = if self.forgets == Forgets::State { 0 } else { self.commands };
            let restored = self.restored.filter(|_| self.forgets != Forgets::Restore);
            fs::write(&self.file, postcard::to_vec(&(applied, count, restored)).unwrap())
        }
    }

    impl StateMachine for Count {
        type Error = io::Error;

        fn applied(&self) -> LogIndex {
            LogIndex(self.applied)
        }

        fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> io::Result<()> {
            for entry in entries.iter() {
                if entry.kind == EntryKind::Command {
                    self.commands += 1;
                    replies.push(b"");
                }
                self.applied = entry.index.0;
            }
            self.save()
        }

        fn durable(&mut self) -> Option<LogIndex> {
            Some(self.applied())
        }

        fn cut(&mut self) -> io::Result<Option<Box<dyn Cut>>> {
            Ok(Some(Box::new(self.clone())))
        }

        fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<io::Error>> {
            self.commands = io::read_to_string(data)?.parse().unwrap();
            (self.applied, self.restored) = (meta.last.index.0, Some(meta.last.index.0));
            Ok(self.save()?)
        }

        fn restored(&self) -> Option<SnapshotMeta> {
            let membership = Membership::of_voters([NodeId(1)]);
            Some(SnapshotMeta { last: LogId::new(TERM, LogIndex(self.restored?)), membership })
        }

        fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> io::Result<()> {
            answer.extend_from_slice(&self.commands.to_le_bytes());
            Ok(())
        }
    }

    impl Cut for Count {
        fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
            write!(out, "{}", self.commands)
        }
    }

    #[test]
    fn what_a_restart_forgets_is_found() {
        let check = |forgets| catch_unwind(|| run_durable(|dir| Count::open(dir, forgets), &["a", "b", "c"], &["?"]));
        assert!(check(Forgets::Nothing).is_ok());
        for (forgets, complaint) in [
            (Forgets::Index, "is it stored?"),
            (Forgets::State, "other answers after a restart"),
            (Forgets::Restore, "restarted: `restored`"),
        ] {
            let panic = check(forgets).expect_err("it is not right");
            let message = panic.downcast_ref::<String>().cloned().unwrap_or_default();
            assert!(message.contains(complaint), "{forgets:?}: {message}");
        }
    }
}
