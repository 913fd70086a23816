//! New groups on a running node that begin with a state: that of a backup, or of another group's stopped copy.

use std::io;
use std::path::Path;

use raft_core::{GroupId, LogId};
use raft_node_api::StateMachine;

use super::backup::Backup;
use super::renumber;
use super::stopped::{StoppedGroup, apply_up_to, cut, prepare};
use crate::base::error::{GroupError, StartError};
use crate::base::raise::Raise;
use crate::event_loop::open::{self, Tools};
use crate::event_loop::seed;
use crate::node_handle::Node;
use crate::peers::member;
use crate::snapshot::directory::Directory;
use crate::snapshot::file::FileReader;
use crate::workers::chores::Chore;

impl Node {
    /// Founds the group `new` on this node's disk, with the state in a [backup](crate::Raft::back_up) of any group.
    ///
    /// This node becomes the only voter. Open the group with an empty state machine and
    /// [`join(true)`](crate::GroupOptions::join): the machine is restored, the node leads, and others can be added.
    /// **No other node may found a group with this id.**
    ///
    /// The group's term and index come from the clock, and are above those of the backup and of earlier restores. So the
    /// state machine must take its index from the `meta` of [`restore`](StateMachine::restore), and not from the data.
    ///
    /// The group is founded wholly or not at all. After a crash or an error, call this again.
    ///
    /// # Errors
    /// [`GroupError::Exists`] if `new` is open or on the disk, as after an earlier call. [`StartError::Snapshot`] if the
    /// backup is damaged, or cannot be read or copied.
    pub async fn restore_group(&self, new: GroupId, backup: &Path) -> Result<Backup, GroupError> {
        let backup = backup.to_owned();
        self.with_closed(vec![new], move |tools| {
            check_new(tools, new)?;
            Ok(restore(tools, new, &backup)?)
        })
        .await
    }

    /// Founds the group `new` on this node's disk, with all that its stopped copy of the group `old` has. This is for
    /// when a majority of the voters of `old` is lost for good.
    ///
    /// `machine` is the state machine with which `old` would be opened. It is given the whole log, committed or not, and
    /// must have [snapshots](StateMachine::cut). Then go on as after [`restore_group`](Self::restore_group), with another,
    /// empty machine. The result names the last entry of `old`.
    ///
    /// **What only the other members had is lost**, acknowledged or not, and they are not asked. Choose the copy with
    /// the newest log, and stop all others. The log of `old` stays on the disk, but do not open `old` again: a machine
    /// with a disk of its own may keep entries that were never committed there.
    ///
    /// # Errors
    /// [`GroupError::Exists`] names `new` if that is open or on the disk, as after an earlier call, and `old` if that is
    /// open. [`GroupError::Unknown`] if this node has no entry of `old`. [`GroupError::Start`] if `old` could not be
    /// opened either, or the machine fails.
    pub async fn recover_group<M: StateMachine>(
        &self,
        old: GroupId,
        machine: M,
        new: GroupId,
    ) -> Result<Backup, GroupError> {
        if old == new {
            return Err(StartError::Setting(format!("{:#} must be recovered under another id", old.name())).into());
        }
        self.with_closed(vec![new, old], move |tools| {
            check_new(tools, new)?;
            recover(tools, old, machine, new)
        })
        .await
    }
}

fn check_new(tools: &Tools, group: GroupId) -> Result<(), GroupError> {
    if tools.chore(group, Chore::Inspect)?.is_blank() { Ok(()) } else { Err(GroupError::Exists { group }) }
}

fn restore(tools: &Tools, new: GroupId, backup: &Path) -> Result<Backup, StartError> {
    // The copy would notice damage, too, but its error would name the new file.
    FileReader::open_backup(backup)?.check_rest()?;
    let data = FileReader::open_backup(backup)?;
    let last = data.header.meta.last;
    let mut data = tools.call_off.watch(data);
    let bytes = found(tools, new, last, |out| io::copy(&mut data, out).map(drop))?;
    Ok(Backup { last, bytes, may_be_stale: false })
}

fn recover<M: StateMachine>(tools: &Tools, old: GroupId, mut machine: M, new: GroupId) -> Result<Backup, GroupError> {
    let StoppedGroup { status, .. } = prepare(tools, old, &mut machine)?;
    let last = status.last_log;
    apply_up_to(tools, old, &mut machine, last.index)?;
    let cut = cut(&mut machine)?;
    let state = |out: &mut dyn io::Write| cut.write_to(&mut tools.call_off.watch(out));
    let bytes = found(tools, new, LogId::new(status.current_term, last.index), state)?;
    Ok(Backup { last, bytes, may_be_stale: false })
}

/// Makes this node the only voter of a `group` that begins with the `state` of a group which had `reached` this term and
/// index. Returns the size of the snapshot.
fn found(
    tools: &Tools,
    group: GroupId,
    reached: LogId,
    state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
) -> Result<u64, StartError> {
    let data_dir = tools.data_dir.as_deref().ok_or(StartError::Missing("data_dir"))?;
    let own = open::folder(data_dir, group);
    let identity = open::identity(&[], tools.disk);
    let membership = member::founders(&[tools.id], &tools.configured).with_identity(tools.id, identity);
    let start = renumber::start_after(&own, reached, Raise::as_of_now(), membership)?;
    let last = start.last;

    // This creates the group's folder durably.
    drop(open::open_directory(Some(data_dir), group, tools.limiter.clone())?);
    seed::settle(&own, false)?;
    let seeds = Directory::open(&seed::folder(&own), group, tools.limiter.clone())?;
    let bytes = seeds.make(start.clone(), |file| state(file))?.size;
    drop(seeds);
    tools.chore(group, |answer| Chore::BeginAfter(start, answer))?;
    seed::settle(&own, true)?;
    tracing::info!(group = %group.name(), %last, "group bootstrapped from a state, with this node as its only voter");
    Ok(bytes)
}
