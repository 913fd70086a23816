//! Moves a state machine to a raised index, at the end of a recovery or a restore.
//!
//! Otherwise new entries would get the indices of entries that were lost, and clients may know those. A machine learns of
//! the new index from a snapshot's `meta`. So the index stays if the machine has no snapshots, or keeps its index in the
//! snapshot's data.

use std::io;
use std::path::Path;

use raft_core::SnapshotMeta;
use raft_node_api::{Replies, RestoreError, StateMachine};

use super::recover::Alone;
use crate::base::error::StartError;
use crate::base::raise::Raise;
use crate::snapshot::file::{self, FileReader};

/// Applies the whole log, and lets the log and the `machine` continue at a raised index.
pub(super) fn raise_index<M: StateMachine>(alone: Alone, mut machine: M) -> Result<(), StartError> {
    let failed = |error: M::Error| StartError::StateMachine(Box::new(error));
    let has_snapshots = machine.cut().map_err(failed)?.is_some();
    let Some(snapshots) = alone.survivor.snapshots.clone().filter(|_| has_snapshots) else {
        return keep_index(alone);
    };
    for entries in alone.unapplied() {
        machine.apply(&entries?, &mut Replies::new(false)).map_err(failed)?;
    }
    let Some(cut) = machine.cut().map_err(failed)? else { return keep_index(alone) };
    // Any machine can start from this file, so the recovery can be repeated after a crash in the next steps.
    let unraised = snapshots.make(alone.end.clone(), |file| cut.write_to(file))?.path;
    let start = alone.raised_end(Raise::as_of_now())?;
    if !takes_index(&mut machine, &start, &unraised)? {
        match restore(&mut machine, &alone.end, &unraised)? {
            Err(RestoreError::Unsupported) => snapshots.discard(&unraised),
            restored => restored.map_err(|error| StartError::Restore(Box::new(error)))?,
        }
        return keep_index(alone);
    }
    if machine.durable() < Some(start.last.index) {
        let mut state = FileReader::open(&unraised)?;
        snapshots.make(start.clone(), |file| io::copy(&mut state, file).map(drop))?;
    }
    alone.skip_to(start)?;
    snapshots.discard(&unraised);
    Ok(())
}

fn keep_index(alone: Alone) -> Result<(), StartError> {
    warn_of_kept_index();
    Ok(alone.leap_term()?)
}

pub(in crate::node) fn warn_of_kept_index() {
    tracing::warn!(
        "the state machine does not take its index from a snapshot's `meta`, so new entries may get the indices of lost ones"
    );
}

/// Restores the `machine` from the state in the `snapshot` file, as of `meta`. Returns whether it has that index now.
///
/// After `false` it may have the state with another index, and must be restored again.
pub(in crate::node) fn takes_index<M: StateMachine>(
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
pub(in crate::node) fn restore<M: StateMachine>(
    machine: &mut M,
    meta: &SnapshotMeta,
    snapshot: &Path,
) -> Result<Result<(), RestoreError<M::Error>>, StartError> {
    file::check(snapshot)?;
    Ok(machine.restore(meta, &mut FileReader::open(snapshot)?))
}
