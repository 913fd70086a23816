//! New clusters that start from a backup, or from a state that comes from elsewhere.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use raft_core::{Entries, GroupId, HardState, LogId, LogIndex, Membership, SnapshotMeta, Write, WriteSeq};
use raft_node_api::StateMachine;
use raft_storage::{Identity, RecoveredLog, Storage, Store};

use super::backup::{Backup, FIRST_ENTRY, newest};
use super::builder::{Builder, blocking};
use super::recover::StoppedNode;
use super::renumber::{self, start_after};
use super::settings::NodeSettings;
use crate::base::disk_id::DiskId;
use crate::base::error::{SnapshotFileError, StartError};
use crate::base::raise::{self, Raise};
use crate::base::threads::pipe::pipe;
use crate::event_loop::open;
use crate::founding::record::Record;
use crate::peers::member;
use crate::snapshot::directory::Directory;
use crate::snapshot::file::FileReader;
use crate::workers::{data_dir, new_cluster};

/// Restores the state machine straight from what `state` writes, so that the data reach the disk only once.
fn load(
    machine: &mut impl StateMachine,
    meta: &SnapshotMeta,
    state: impl FnOnce(&mut dyn io::Write) -> io::Result<()> + Send,
) -> Result<(), StartError> {
    if machine.durable().is_none() {
        return Err(StartError::Restore("it has no disk of its own, and so would lose the state".into()));
    }
    let restored =
        pipe(state, |data| machine.restore(meta, data)).map_err(|error| StartError::Restore(error.into()))?;
    restored.map_err(|error| StartError::Restore(Box::new(error)))
}

/// The members that the cluster had when this native backup was made.
///
/// # Errors
/// The file's header cannot be read.
pub fn members_in_backup(backup: &Path) -> Result<Membership, SnapshotFileError> {
    Ok(FileReader::open_backup(backup)?.header.meta.membership.clone())
}

impl<M: StateMachine> Builder<M> {
    /// Prepares this node to start a new cluster with the state in a [backup](crate::Raft::back_up).
    ///
    /// The node becomes the only voter, and leads when it is started the next time. Others can be added then. The
    /// builder needs the same settings as for [`survivor`](Self::survivor), but the data directory must never have been
    /// used by a node, and the state machine must be empty. The new cluster may have another name than the one that the
    /// backup is from. The backup is read twice, so it must be a regular file.
    ///
    /// First the builder's peers and the backup's members are asked, as before a [recovery](crate::Survivor::recover).
    ///
    /// The new cluster has a founding id of its own, so it exchanges nothing with nodes of the former cluster. If those
    /// find it at a member's address, the side that was serving first goes on, and the other side ends with
    /// [`Fatal::RecoveredElsewhere`](crate::Fatal::RecoveredElsewhere) or [`Fatal::OriginalGoesOn`](crate::Fatal::OriginalGoesOn).
    ///
    /// Its term and its index come from the clock, and are above those of the former cluster and of earlier restores. Only
    /// if the state machine takes its index from the data, and not from the `meta` of [`restore`](StateMachine::restore),
    /// does the log continue after the backup's last index, with a warning.
    ///
    /// # Errors
    /// [`StartError::Conflict`] if a cluster has a leader, and has or had a member at this node's address. After that and
    /// [`StartError::NotEmpty`] no state was changed. After any other error move the data directory aside, and begin anew.
    pub fn restore(self, backup: &Path) -> Result<Backup, StartError> {
        let node = EmptyNode::new(self.node, self.machine);
        node.restore_backup(backup, Raise::as_of_now(), |data, out| io::copy(data, out).map(drop))
    }

    /// Like [`restore`](Self::restore), on a thread for blocking work. The restore goes on if the future is dropped.
    ///
    /// # Errors
    /// As there.
    pub async fn restore_async(self, backup: impl AsRef<Path>) -> Result<Backup, StartError> {
        let backup = backup.as_ref().to_owned();
        blocking(move || self.restore(&backup)).await
    }
}

/// A node whose data directory is unused, and whose state machine is empty. This is the restore behind
/// [`Builder::restore`], for those who convert the state on its way.
#[derive(Debug)]
pub struct EmptyNode<M> {
    node: NodeSettings,
    machine: M,
}

impl<M: StateMachine> EmptyNode<M> {
    /// Nothing is checked or opened yet.
    pub fn new(node: NodeSettings, machine: M) -> Self {
        EmptyNode { node, machine }
    }

    /// Like [`Builder::restore`], with the state that `convert` makes of the backup's. It is called repeatedly, and if
    /// it fails the first time, nothing was changed. The log goes on after the index that `raise` gives.
    ///
    /// # Errors
    /// Also those of `convert`.
    pub fn restore_backup(
        mut self,
        backup: &Path,
        raise: Raise,
        convert: impl Fn(&mut dyn io::Read, &mut dyn io::Write) -> io::Result<()>,
    ) -> Result<Backup, StartError> {
        self.owner()?;
        // Check the backup before anything is created.
        let mut checked = FileReader::open_backup(backup)?;
        let converted = convert(&mut checked, &mut io::sink());
        checked.check_rest()?;
        converted.map_err(|source| SnapshotFileError::Io { path: backup.to_owned(), source })?;
        if let Some(surveyor) = self.node.surveyor()? {
            surveyor.check_restore(&checked.header.meta.membership)?;
        }
        let (last, bytes) = (checked.header.meta.last, std::fs::metadata(backup).map_or(0, |file| file.len()));
        let membership = self.prepare_alone()?;
        let (_, data_dir) = self.owner()?;
        let snapshots = Directory::open(&open::folder(&data_dir, GroupId::FIRST), GroupId::FIRST, Arc::default())?;
        let store = |start: &SnapshotMeta| -> Result<PathBuf, SnapshotFileError> {
            let mut data = FileReader::open_backup(backup)?;
            Ok(snapshots.make(start.clone(), |file| convert(&mut data, file))?.path)
        };
        // The state is stored with these numbers, because a node that is started after a crash leads with it.
        let mut start = start_after(backup, last, raise, membership)?;
        let snapshot = store(&start)?;
        if !renumber::takes_index(&mut self.machine, &start, &snapshot)? {
            snapshots.discard(&snapshot);
            start = start_after(backup, last, Raise::Keep, start.membership)?;
            let restored = renumber::restore(&mut self.machine, &start, &store(&start)?)?;
            restored.map_err(|error| StartError::Restore(Box::new(error)))?;
            renumber::warn_of_kept_index();
        }
        drop(snapshots);
        self.begin_alone(&start)?;
        Ok(Backup { last, bytes, may_be_stale: false })
    }

    /// Like [`Builder::restore`], with a `state` that comes from elsewhere. Returns the entry that stands for it.
    /// The caller asks the other nodes.
    ///
    /// The state machine must have a disk of its own, because no snapshot file is made.
    ///
    /// # Errors
    /// Also those of `state`.
    pub fn restore_state(
        mut self,
        raise: Raise,
        state: impl FnOnce(&mut dyn io::Write) -> io::Result<()> + Send,
    ) -> Result<LogId, StartError> {
        let start = start_after(self.node.data_dir()?, FIRST_ENTRY, raise, self.prepare_alone()?)?;
        load(&mut self.machine, &start, state)?;
        self.begin_alone(&start).map(|()| FIRST_ENTRY)
    }

    /// Prepares this node to bootstrap a cluster with its peers, which begins with a `state` that comes from
    /// elsewhere. All initial members must have the same, and nothing here checks that. The state machine must have a disk of
    /// its own.
    ///
    /// If it `is_restore`, the term is raised. Each member takes that from its own clock, and the highest prevails.
    ///
    /// # Errors
    /// As for [`restore_state`](Self::restore_state).
    pub fn bootstrap_with(
        mut self,
        is_restore: bool,
        state: impl FnOnce(&mut dyn io::Write) -> io::Result<()> + Send,
    ) -> Result<(), StartError> {
        let (Identity { node, .. }, _) = self.owner()?;
        let founders = Vec::from_iter(self.node.peers.keys().copied().chain([node]).collect::<BTreeSet<_>>());
        let mut storage = self.open_unused_log()?;
        storage.pin_founders(GroupId::FIRST, &founders)?;
        let meta = SnapshotMeta { last: FIRST_ENTRY, membership: member::founders(&founders, &self.node.peers) };
        load(&mut self.machine, &meta, state)?;
        let current_term = if is_restore { raise::term(FIRST_ENTRY.term, SystemTime::now()) } else { FIRST_ENTRY.term };
        let hard_state = Some(HardState { current_term, voted_for: None });
        let (seq, entries) = (WriteSeq(1), Entries::new());
        let write = Write { seq, hard_state, log_start: Some(meta), truncate_from: None, entries };
        Ok(storage.write(&[(GroupId::FIRST, write)])?)
    }

    fn owner(&self) -> Result<(Identity, PathBuf), StartError> {
        Ok((self.node.identity()?.clone(), self.node.data_dir()?.to_owned()))
    }

    fn open_unused_log(&self) -> Result<Store, StartError> {
        let (owner, data_dir) = self.owner()?;
        // Not after the log has been opened: that creates one in an unused directory.
        if self.machine.applied() > LogIndex::ZERO || newest(&open::folder(&data_dir, GroupId::FIRST))?.is_some() {
            return Err(StartError::NotEmpty(data_dir));
        }
        let mut storage = data_dir::open_log(&data_dir, &owner, &self.node.storage)?;
        new_cluster::stop_joining(&mut storage)?;
        let is_new =
            storage.recover(GroupId::FIRST)? == RecoveredLog::default() && storage.founders(GroupId::FIRST)?.is_none();
        if !is_new {
            return Err(StartError::NotEmpty(data_dir));
        }
        Ok(storage)
    }

    /// Creates the log of a node that is to be the only voter, and returns that membership.
    fn prepare_alone(&self) -> Result<Membership, StartError> {
        let (Identity { node, .. }, data_dir) = self.owner()?;
        let mut storage = self.open_unused_log()?;
        // No founders: the node is identified by its data directory, unlike the founders of the former cluster.
        storage.pin_founders(GroupId::FIRST, &[])?;
        let identity = open::identity(&[], DiskId(storage.incarnation()));
        drop(storage);
        // A file that was left in the directory must not make the node say that it was recovered from that cluster.
        Record::default().write(&data_dir).map_err(|error| StartError::data_dir(&data_dir, error))?;
        // Nodes that join may be sent this snapshot, so it must not name members of the former cluster.
        Ok(member::founders(&[node], &self.node.peers).with_identity(node, identity))
    }

    /// Makes this node the only voter, once its state machine has been restored as of `start`.
    fn begin_alone(mut self, start: &SnapshotMeta) -> Result<(), StartError> {
        if self.machine.applied() != start.last.index {
            return Err(StartError::Restore("it has not taken over the state with its index".into()));
        }
        StoppedNode::end_restore(&mut self.node, self.machine, start)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::num::NonZeroU64;

    use bytes::BytesMut;
    use raft_core::NodeId;
    use raft_net::founding::FoundingId;
    use raft_node_api::{Replies, RestoreError};

    use super::*;
    use crate::node::backup::tests::snapshot;
    use crate::node::recover::tests::{Applied, Restorable};
    use crate::{Raft, back_up};

    #[test]
    fn a_backup_that_has_not_reached_the_machine_is_no_success() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
        let builder = || Raft::builder(Applied(0)).identity(NodeId(1), "test").data_dir(&to);
        let outcome = builder().restore(&snapshot(&from, b"state"));
        assert!(matches!(outcome, Err(StartError::Restore(_))), "{outcome:?}");
        assert!(!builder().survivor().unwrap().is_alone(), "it would serve an empty state");
    }

    /// Says that it has been restored, and stays empty.
    struct Deaf;

    impl StateMachine for Deaf {
        type Error = Infallible;

        fn applied(&self) -> LogIndex {
            LogIndex::ZERO
        }

        fn apply(&mut self, _: &Entries, _: &mut Replies) -> Result<(), Infallible> {
            Ok(())
        }

        fn restore(&mut self, _: &SnapshotMeta, _: &mut dyn io::Read) -> Result<(), RestoreError<Infallible>> {
            Ok(())
        }

        fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Infallible> {
            Ok(())
        }
    }

    #[test]
    fn a_backup_that_the_machine_has_ignored_is_no_success() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
        let outcome = Raft::builder(Deaf).identity(NodeId(1), "test").data_dir(&to).restore(&snapshot(&from, b"state"));
        assert!(matches!(outcome, Err(StartError::Restore(_))), "{outcome:?}");
    }

    /// A node that is started after a crash within the restore leads with what its snapshot says.
    #[test]
    fn the_restored_snapshot_has_the_raised_term_and_index() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
        let builder = Raft::builder(Restorable(Applied(0), None)).identity(NodeId(1), "test").data_dir(&to);
        let copy = |data: &mut dyn io::Read, out: &mut dyn io::Write| io::copy(data, out).map(drop);
        let node = EmptyNode::new(builder.node, builder.machine);
        let backup = node.restore_backup(&snapshot(&from, b"state"), Raise::By(100), copy).unwrap();
        let made = newest(&open::folder(&to, GroupId::FIRST)).unwrap().unwrap();
        let last = FileReader::open(&made).unwrap().header.meta.last;
        assert_eq!((backup.last.index, last.index), (LogIndex(7), LogIndex(107)));
        assert!(last.term.is_after_recovery());
    }

    #[test]
    fn a_restore_forgets_the_cluster_of_a_record_that_was_left_in_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
        let former = FoundingId(NonZeroU64::MIN);
        std::fs::create_dir(&to).unwrap();
        Record { id: Some(former), recovered_from: vec![former], ..Record::default() }.write(&to).unwrap();
        let builder = Raft::builder(Restorable(Applied(0), None)).identity(NodeId(1), "test").data_dir(&to);
        builder.restore(&snapshot(&from, b"state")).unwrap();
        let record = Record::read(&to).unwrap();
        assert!(record.id != Some(former) && record.recovered_from.is_empty(), "{record:?}");
    }

    /// An unused data directory was left with the log of this node in it.
    #[test]
    fn a_machine_that_is_not_empty_is_refused_before_a_log_is_made() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to, file] = ["from", "to", "backup"].map(|name| dir.path().join(name));
        snapshot(&from, b"state");
        assert!(back_up(&from, &file).unwrap().is_some());
        let refused = Raft::builder(Applied(4)).identity(NodeId(1), "test").data_dir(&to).restore(&file).unwrap_err();
        assert!(matches!(refused, StartError::NotEmpty(_)), "{refused}");
        assert!(!to.exists());
    }
}
