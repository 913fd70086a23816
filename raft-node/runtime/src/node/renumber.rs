//! Beginning again from a state: the steps that a recovery and a restore share, for a node and for a group.
//!
//! The state gets the rest of its log, and then a [raised](crate::base::raise) term and index, after which the new log
//! begins. Otherwise new entries would get the indices of entries that were lost, and clients may know those.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use raft_core::{Entries, GroupId, LogId, LogIndex, Membership, SnapshotMeta, Term};
use raft_node_api::{Replies, RestoreError, StateMachine};
use raft_storage::StorageError;

use crate::base::error::{SnapshotFileError, StartError};
use crate::base::raise::{self, Raise};
use crate::snapshot::directory::Directory;
use crate::snapshot::file::{self, FileReader};

/// How a state machine gets to a higher index.
#[derive(Debug)]
#[non_exhaustive]
pub enum Renumbering<M: StateMachine> {
    /// It is restored from a snapshot of itself, whose `meta` has that index. The index stays if the machine has no
    /// snapshots, or keeps its index in their data.
    BySnapshot,
    /// This function durably moves it to the given entry, and raises the numbers in its state. No data are copied. Such a
    /// machine can also skip a gap between its state and the log.
    InPlace(fn(&mut M, &SnapshotMeta, Raise) -> Result<(), M::Error>),
}

pub(super) fn machine_failed(error: impl std::error::Error + Send + Sync + 'static) -> StartError {
    StartError::StateMachine(Box::new(error))
}

/// Where a log begins whose state has the entries up to `last`. `dir` is for the error.
pub(super) fn start_after(
    dir: &Path,
    last: LogId,
    raise: Raise,
    membership: Membership,
) -> Result<SnapshotMeta, SnapshotFileError> {
    let term = raise::term(last.term, SystemTime::now()).max(raise.least_term(last.term));
    with_raised_index(dir, SnapshotMeta { last: LogId::new(term, last.index), membership }, raise)
}

/// The same for a log that ends at `end`, in a term that is raised already.
pub(super) fn with_raised_index(
    dir: &Path,
    end: SnapshotMeta,
    raise: Raise,
) -> Result<SnapshotMeta, SnapshotFileError> {
    let last = LogId::new(end.last.term, raise.index(end.last.index));
    if last.term > Term::MAX || last.index >= LogIndex::MAX {
        let source = io::Error::new(io::ErrorKind::InvalidData, "no term or no index is left above those of the state");
        return Err(SnapshotFileError::Io { path: dir.to_owned(), source });
    }
    Ok(SnapshotMeta { last, ..end })
}

/// The entries of a `group` after `done` and up to `last`. `read` returns some entries from an index on.
pub(super) fn entries_between(
    group: GroupId,
    mut done: LogIndex,
    last: LogIndex,
    mut read: impl FnMut(LogIndex) -> Result<Entries, StartError>,
) -> impl Iterator<Item = Result<Entries, StartError>> {
    std::iter::from_fn(move || {
        let first = (done < last).then(|| done.next())?;
        // An error ends the iteration.
        done = last;
        Some(read(first).and_then(|entries| {
            done = entries.last_index().ok_or(StorageError::Gap { group, expected: first, found: LogIndex::ZERO })?;
            Ok(entries)
        }))
    })
}

pub(super) fn apply_all(
    machine: &mut impl StateMachine,
    mut entries: impl Iterator<Item = Result<Entries, StartError>>,
) -> Result<(), StartError> {
    entries.try_for_each(|entries| machine.apply(&entries?, &mut Replies::new(false)).map_err(machine_failed))
}

/// Gives the `machine` the `rest` of a log that ends at `end`, and moves it to `start`
/// [by a snapshot](Renumbering::BySnapshot). Returns whether it is there.
pub(super) fn by_snapshot(
    machine: &mut impl StateMachine,
    rest: impl Iterator<Item = Result<Entries, StartError>>,
    snapshots: &Directory,
    end: &SnapshotMeta,
    start: &SnapshotMeta,
) -> Result<bool, StartError> {
    if machine.cut().map_err(machine_failed)?.is_none() {
        return Ok(false);
    }
    apply_all(machine, rest)?;
    let Some(cut) = machine.cut().map_err(machine_failed)? else { return Ok(false) };
    // Any machine can start from this file, so the recovery can be repeated after a crash in the next steps.
    let unraised = snapshots.make(end.clone(), |file| cut.write_to(file))?.path;
    if !takes_index(machine, start, &unraised)? {
        match restore(machine, end, &unraised)? {
            Err(RestoreError::Unsupported) => snapshots.discard(&unraised),
            restored => restored.map_err(|error| StartError::Restore(Box::new(error)))?,
        }
        return Ok(false);
    }
    if machine.durable() < Some(start.last.index) {
        let mut state = FileReader::open(&unraised)?;
        snapshots.make(start.clone(), |file| io::copy(&mut state, file).map(drop))?;
    }
    snapshots.discard(&unraised);
    Ok(true)
}

pub(super) fn warn_of_kept_index() {
    tracing::warn!(
        "the state machine does not take its index from a snapshot's `meta`, so new entries may get the indices of lost ones"
    );
}

/// Restores the `machine` from the state in the `snapshot` file, as of `meta`. Returns whether it has that index now.
///
/// After `false` it may have the state with another index, and must be restored again.
pub(super) fn takes_index<M: StateMachine>(
    machine: &mut M,
    meta: &SnapshotMeta,
    snapshot: &Path,
) -> Result<bool, StartError> {
    use io::ErrorKind::{InvalidData, InvalidInput, Other};
    match restore(machine, meta, snapshot)? {
        Ok(()) => Ok(machine.applied() == meta.last.index),
        Err(RestoreError::Unsupported) => Ok(false),
        // It may compare the index in the data with that in `meta`. Errors of the disk have other kinds.
        Err(RestoreError::Data(error)) if matches!(error.kind(), InvalidData | InvalidInput | Other) => Ok(false),
        Err(error) => Err(StartError::Restore(Box::new(error))),
    }
}

/// The outer error is that of the file, and the inner one that of the machine.
pub(super) fn restore<M: StateMachine>(
    machine: &mut M,
    meta: &SnapshotMeta,
    snapshot: &Path,
) -> Result<Result<(), RestoreError<M::Error>>, StartError> {
    file::check(snapshot)?;
    Ok(machine.restore(meta, &mut FileReader::open(snapshot)?))
}
