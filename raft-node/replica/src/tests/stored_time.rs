//! The agreed time in snapshots and in the records of a database, without a cluster.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raft_core::{EntryKind, LogId, LogIndex, Membership, Segment, SnapshotMeta, Term};
use raft_node_api::{Replies, StateMachine};
use raft_node_remote::reader::Reader;
use raft_node_runtime::StartError;

use super::{Alarms, Command, HOUR};
use crate::application::app::App;
use crate::application::disk::{AppError, DiskApp, OnDisk, Record, SnapshotWriter};
use crate::application::{format, stamp};
use crate::machine::{Failure, Machine};
use crate::state::shared::Shared;
use crate::testing::check_disk_app;

/// While this is the last note, the next deadline cannot be read.
const UNREADABLE: u64 = u64::MAX;

/// Alarms and records in one file, which each commit replaces.
struct AlarmFile<const USES_TIME: bool> {
    path: PathBuf,
    alarms: Alarms,
    records: BTreeMap<u32, Vec<u8>>,
}

impl<const USES_TIME: bool> AlarmFile<USES_TIME> {
    fn open(dir: &Path) -> Result<Self, AppError> {
        let path = dir.join("alarms");
        let (alarms, records) =
            if path.exists() { rmp_serde::from_slice(&std::fs::read(&path)?)? } else { Default::default() };
        Ok(AlarmFile { path, alarms, records })
    }

    fn machine(dir: &Path) -> Result<Machine<OnDisk<Self>>, StartError> {
        Machine::alone(OnDisk::new(Self::open(dir).unwrap(), None))
    }
}

impl<const USES_TIME: bool> DiskApp for AlarmFile<USES_TIME> {
    type Command = Command;
    type Reply = Duration;
    const USES_TIME: bool = USES_TIME;

    fn begin(&mut self) -> Result<(), AppError> {
        Ok(())
    }

    fn apply(&mut self, _: LogIndex, command: Command) -> Result<Duration, AppError> {
        assert_eq!(self.alarms.times.is_empty(), !USES_TIME, "the time is told if it is used");
        Ok(self.alarms.apply(command))
    }

    fn advance_time(&mut self, now: Duration) -> Result<(), AppError> {
        self.alarms.advance_time(now);
        Ok(())
    }

    fn next_deadline(&self) -> Result<Option<Duration>, AppError> {
        if self.alarms.notes.last() == Some(&UNREADABLE) {
            return Err("there is no table of deadlines".into());
        }
        Ok(self.alarms.next_deadline())
    }

    fn deadline_events(&self, now: Duration) -> Result<Vec<impl serde::Serialize>, AppError> {
        Ok(self.alarms.deadline_events(now))
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        self.records.extend(records.iter().cloned());
        Ok(std::fs::write(&self.path, rmp_serde::to_vec(&(&self.alarms, &self.records))?)?)
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        Ok(self.records.clone().into_iter().collect())
    }

    fn sync(&mut self) -> Result<(), AppError> {
        Ok(())
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        let bytes = rmp_serde::to_vec(&self.alarms)?;
        Ok(Box::new(move |out| Ok(out.write_all(&bytes)?)))
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        self.alarms = rmp_serde::from_read(data)?;
        Ok(())
    }

    fn checksum(&self) -> Result<Option<u64>, AppError> {
        Ok(format::checksum(&self.alarms))
    }
}

/// Applies a command with this stamp, and returns the time that the application has seen.
fn apply_at(machine: &mut impl StateMachine<Error = Failure>, time: Duration) -> Result<Duration, Failure> {
    let entry = stamp::stamped(time, &format::encode(format::COMMAND, &Command::Note(0)).unwrap());
    let entries = Segment::pack(machine.applied().next(), Term(1), EntryKind::Command, &[entry]).unwrap();
    let mut replies = Replies::new(true);
    machine.apply(&entries.into(), &mut replies)?;
    Ok(format::decode_outcome(replies.get(0).unwrap()).unwrap().1)
}

/// Restores one machine from a snapshot of another.
fn copy(from: &mut impl StateMachine, to: &mut impl StateMachine) -> Result<(), String> {
    let mut snapshot = Vec::new();
    from.cut().unwrap().unwrap().write_to(&mut snapshot).unwrap();
    let meta = SnapshotMeta { last: LogId::new(Term(1), from.applied()), membership: Membership::default() };
    to.restore(&meta, &mut &snapshot[..]).map_err(|error| error.to_string())
}

#[test]
fn the_time_never_goes_back_after_an_entry_a_restart_or_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = AlarmFile::<true>::machine(dir.path()).unwrap();
    assert_eq!(apply_at(&mut machine, 2 * HOUR).unwrap(), 2 * HOUR);
    assert_eq!(apply_at(&mut machine, HOUR).unwrap(), 2 * HOUR);

    let mut restarted = AlarmFile::<true>::machine(dir.path()).unwrap();
    assert_eq!(apply_at(&mut restarted, HOUR).unwrap(), 2 * HOUR);

    let other_dir = tempfile::tempdir().unwrap();
    let mut restored = AlarmFile::<true>::machine(other_dir.path()).unwrap();
    copy(&mut restarted, &mut restored).unwrap();
    assert_eq!(apply_at(&mut restored, HOUR).unwrap(), 2 * HOUR);
    assert_eq!(apply_at(&mut restored, 3 * HOUR).unwrap(), 3 * HOUR);
}

#[test]
fn an_application_without_the_time_stops_at_it_and_changes_nothing() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let says_why = |why: String| why.contains("the cluster uses the agreed time, but this program does not");
    let mut with_time = AlarmFile::<true>::machine(dir.path()).unwrap();
    apply_at(&mut with_time, HOUR).unwrap();
    assert!(AlarmFile::<false>::machine(dir.path()).is_err_and(|error| says_why(error.to_string())));

    let without_time = || AlarmFile::<false>::machine(other_dir.path()).unwrap();
    assert!(says_why(apply_at(&mut without_time(), HOUR).unwrap_err().to_string()));
    assert!(says_why(copy(&mut with_time, &mut without_time()).unwrap_err()));
    assert_eq!(without_time().applied(), LogIndex::ZERO);
}

#[test]
fn a_command_carries_the_events_of_its_time_and_recording_them_changes_no_snapshot() {
    let run = |kept_bytes| {
        let dir = tempfile::tempdir().unwrap();
        let mut app = AlarmFile::<true>::open(dir.path()).unwrap();
        app.alarms.pending.extend([(HOUR, 7), (3 * HOUR, 8)]);
        let shared = Arc::new(Shared::new(0, true));
        shared.feed.keep(kept_bytes);
        let mut machine = Machine::new(Arc::default(), shared.clone());
        machine.open(OnDisk::new(app, None), None).unwrap();
        apply_at(&mut machine, 2 * HOUR).unwrap();
        let mut snapshot = Vec::new();
        machine.cut().unwrap().unwrap().write_to(&mut snapshot).unwrap();
        (snapshot, shared)
    };
    let (snapshot, shared) = run(1000);
    let mut reader = Reader::after(LogIndex::ZERO, None);
    reader.accept(shared.feed.deliver(reader.position(), usize::MAX).unwrap().unwrap()).unwrap();
    let change = reader.pop::<Command, Duration>().unwrap().unwrap();
    assert_eq!((change.events(), change.command), (Ok(vec![7]), Some(Command::Note(0))));
    assert_eq!(snapshot, run(0).0);
}

#[test]
fn the_conformance_test_tells_the_time() {
    check_disk_app(AlarmFile::<true>::open, &[Command::Set { id: 1, after: HOUR }, Command::Note(1), Command::Note(2)]);
}

fn apply_unstamped(machine: &mut impl StateMachine<Error = Failure>, command: &Command) {
    let entry = format::encode(format::COMMAND, command).unwrap();
    let entries = Segment::pack(machine.applied().next(), Term(1), EntryKind::Command, &[entry]).unwrap();
    machine.apply(&entries.into(), &mut Replies::new(true)).unwrap();
}

#[test]
fn a_deadline_without_the_time_is_noticed_after_a_command_a_start_and_a_restore() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let has_noticed = |machine: &Machine<_>| machine.shared().ignored_deadline.problem().is_some();
    let mut machine = AlarmFile::<false>::machine(dir.path()).unwrap();
    apply_unstamped(&mut machine, &Command::Note(1));
    assert!(!has_noticed(&machine));
    apply_unstamped(&mut machine, &Command::Set { id: 1, after: HOUR });
    assert!(has_noticed(&machine));
    assert!(has_noticed(&AlarmFile::<false>::machine(dir.path()).unwrap()));

    let mut restored = AlarmFile::<false>::machine(other_dir.path()).unwrap();
    assert!(!has_noticed(&restored));
    copy(&mut machine, &mut restored).unwrap();
    assert!(has_noticed(&restored));
}

#[test]
fn a_deadline_before_the_time_is_on_and_an_unreadable_one_without_the_time_are_no_problem() {
    let mut upgraded = Machine::alone(Alarms::<true>::default()).unwrap();
    apply_unstamped(&mut upgraded, &Command::Set { id: 1, after: HOUR });
    assert_eq!(upgraded.shared().ignored_deadline.problem(), None);

    let dir = tempfile::tempdir().unwrap();
    let mut older = AlarmFile::<false>::machine(dir.path()).unwrap();
    apply_unstamped(&mut older, &Command::Note(UNREADABLE));
    apply_unstamped(&mut older, &Command::Set { id: 1, after: HOUR });
    assert_eq!(older.shared().ignored_deadline.problem(), None);
    apply_unstamped(&mut older, &Command::Note(1));
    assert!(older.shared().ignored_deadline.problem().is_some(), "it is readable now");
}

#[test]
#[should_panic(expected = "does not set `USES_TIME`")]
fn the_conformance_test_fails_at_a_deadline_without_the_time() {
    check_disk_app(AlarmFile::<false>::open, &[Command::Note(1), Command::Set { id: 1, after: HOUR }]);
}
