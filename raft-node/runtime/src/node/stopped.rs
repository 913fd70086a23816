//! Reads a group that is on a running node's disk, and is not open.

use std::path::Path;

use raft_core::{Config, GroupId, LogId, LogIndex, Raft as Core, SnapshotMeta, Status};
use raft_node_api::{Cut, StateMachine};

use super::backup::{Backup, save_view};
use super::renumber;
use crate::base::error::{GroupError, StartError};
use crate::base::requests::view::View;
use crate::base::threads::pipe::pipe;
use crate::event_loop::open::{self, Tools, Wanted};
use crate::node_handle::Node;
use crate::peers::member;
use crate::workers::chores::{Chore, Found};

/// What the log of a stopped group has. See [`Node::stored_log`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredLog {
    /// Its last entry, committed or not. The index is 0 if the log is empty.
    pub last: LogId,
    /// Whether this node has founded the group [from a state](Node::restore_group), and the group has not run since.
    pub is_unused: bool,
}

impl Node {
    /// Tells where the log of a group ends that is not open.
    ///
    /// # Errors
    /// [`GroupError::Exists`] if the group is open. [`GroupError::Start`] if its log cannot be read.
    pub async fn stored_log(&self, group: GroupId) -> Result<StoredLog, GroupError> {
        self.with_closed(vec![group], move |tools| {
            let Found { log, .. } = tools.chore(group, Chore::Inspect)?;
            // The only voter votes for itself before it does anything else.
            let is_alone = log.membership.as_ref().is_some_and(|members| members.members() == [tools.id]);
            let is_unused = is_alone && log.hard_state.voted_for.is_none() && log.last_index == log.log_start.index;
            Ok(StoredLog { last: log.last(), is_unused })
        })
        .await
    }

    /// Writes all that this node has of a group that is not open into the new file `to`, as a backup. No other node is
    /// asked, so **the backup may lack acknowledged commands, and have some that were never committed**.
    ///
    /// `machine` is the state machine with which the group would be opened. If that has a disk of its own, its state is
    /// copied into `scratch`, an empty one, and the rest of the log is applied there. So the group can be opened again.
    ///
    /// # Errors
    /// [`GroupError::Exists`] if the group is open. [`GroupError::Unknown`] if this node has no entry of it.
    /// [`GroupError::Start`] if it could not be opened either, a machine fails, or the file cannot be written.
    pub async fn back_up_stopped_group<M: StateMachine>(
        &self,
        group: GroupId,
        mut machine: M,
        mut scratch: M,
        to: &Path,
    ) -> Result<Backup, GroupError> {
        let to = to.to_owned();
        self.with_closed(vec![group], move |tools| {
            let StoppedGroup { status, applied } = prepare(tools, group, &mut machine)?;
            let last = status.last_log;
            let whole = if machine.durable().is_some() && applied.last.index < last.index {
                copy_state(tools, &mut machine, &applied, &mut scratch)?;
                &mut scratch
            } else {
                &mut machine
            };
            apply_up_to(tools, group, whole, last.index)?;
            let mut view = View::of(cut(whole)?, SnapshotMeta { last, membership: (*status.membership).clone() });
            view.call_off = tools.call_off.clone();
            let backup = save_view(view, None, &to).map_err(StartError::from)?;
            Ok(Backup { may_be_stale: true, ..backup })
        })
        .await
    }
}

/// A stopped group whose state machine can go on with the log.
pub(super) struct StoppedGroup {
    pub(super) status: Status,
    /// The last entry that the machine has, and the members at that entry.
    applied: SnapshotMeta,
}

/// Restores the `machine` from the snapshot of the `group`, if it needs that. It gets only committed entries.
pub(super) fn prepare(
    tools: &Tools,
    group: GroupId,
    machine: &mut impl StateMachine,
) -> Result<StoppedGroup, GroupError> {
    let Found { log, founders, .. } = tools.chore(group, Chore::Inspect)?;
    if log.last_index == LogIndex::ZERO {
        return Err(GroupError::Unknown { group });
    }
    let directory = open::open_settled(tools, group, &log)?;
    let restored = open::restore(machine, &log, directory.as_deref(), Wanted::AllThereIs, &tools.call_off)?;
    let founders = member::founders(&founders, &tools.configured);
    let applied = open::state_of(machine.applied(), &log, restored.as_ref(), &founders);
    let recovered = log.into_recovered(founders, machine.applied(), restored);
    // The core checks the state against the log, and finds where both together end.
    let status = Core::new(Config::new(tools.id, 0), recovered, tools.now()).map_err(StartError::from)?.status();
    Ok(StoppedGroup { status, applied })
}

pub(super) fn cut(machine: &mut impl StateMachine) -> Result<Box<dyn Cut>, StartError> {
    let cut = machine.cut().map_err(renumber::machine_failed)?;
    cut.ok_or_else(|| StartError::Restore("it takes no snapshots".into()))
}

fn copy_state<M: StateMachine>(tools: &Tools, from: &mut M, meta: &SnapshotMeta, to: &mut M) -> Result<(), StartError> {
    let state = cut(from)?;
    let copied = pipe(|out| state.write_to(&mut tools.call_off.watch(out)), |data| to.restore(meta, data));
    copied.map_err(|error| StartError::Restore(error.into()))?.map_err(|error| StartError::Restore(error.into()))
}

pub(super) fn apply_up_to(
    tools: &Tools,
    group: GroupId,
    machine: &mut impl StateMachine,
    last: LogIndex,
) -> Result<(), StartError> {
    let read = |first| {
        if tools.call_off.is_called() {
            return Err(StartError::Died);
        }
        tools.chore(group, |answer| Chore::Read(first, answer))
    };
    let rest = renumber::entries_between(group, machine.applied(), last, read);
    renumber::apply_all(machine, rest)
}
