//! Disaster recovery: a stopped node becomes the only voter, after its quorum is lost for good.
//!
//! Once the [survey](crate::startup::survey) has allowed it, a recovery takes these durable steps:
//!
//! 1. `RECOVERING` is written.
//! 2. One write of the log makes the node the only voter, with a raised term and a new cluster UUID.
//! 3. The state machine gets the rest of the log. Not earlier, because those entries may not have been committed.
//! 4. The state machine, and then the log, [skip to a raised index](super::renumber).
//! 5. `RECOVERING` is deleted.
//!
//! A crash before step 2 leaves the node a member as before. After a later one, the next start repeats all steps.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use raft_core::{
    Entries, EntryKind, GroupId, HardState, Instant, LogId, LogIndex, Membership, Raft as Core, Segment, SnapshotMeta,
    Status, Write, WriteSeq,
};
use raft_net::founding::FoundingId;
use raft_node_api::StateMachine;
use raft_storage::{Identity, Storage, StorageError, StorageReader as _, Store};

use super::renumber::{self, Renumbering, machine_failed};
use super::settings::NodeSettings;
use super::shortfall::{self, Files, IfGap, Shortfall};
use crate::base::disk_id::DiskId;
use crate::base::error::StartError;
use crate::base::raise::Raise;
use crate::base::threads::cancel::CallOff;
use crate::event_loop::open::{self, Wanted};
use crate::founding::record::Record;
use crate::founding::recovery::{NextCluster, Occasion, Remains};
use crate::peers::member;
use crate::repair::Repair;
use crate::snapshot::directory::Directory;
use crate::startup::{Interrupted, LogState, Marker, Mode, Outcome, Request, Stored, plan};
use crate::workers::{data_dir, digest_file};

/// Bytes of the log that are read at a time.
const PIECE: usize = 1 << 20;

/// A node that does not run, with its log and its state machine open. Its data directory is locked meanwhile.
///
/// This is the recovery behind a [`Survivor`](crate::Survivor), for the server, which logs commands with it.
pub struct StoppedNode<M: StateMachine> {
    /// The state machine. It has taken over a snapshot if it needs one.
    pub machine: M,
    renumbering: Renumbering<M>,
    owner: Identity,
    data_dir: PathBuf,
    storage: Store,
    snapshots: Option<Arc<Directory>>,
    status: Status,
    shortfall: Option<Shortfall>,
    /// The end of the log, if the state machine has to skip there before it applies anything.
    skips_to: Option<SnapshotMeta>,
    next: NextCluster,
}

impl<M: StateMachine> StoppedNode<M> {
    /// Opens the node that has these `settings`.
    ///
    /// # Errors
    /// As for [`Builder::survivor`](crate::Builder::survivor).
    pub fn open(settings: &mut NodeSettings, machine: M, renumbering: Renumbering<M>) -> Result<Self, StartError> {
        Self::open_as(settings, machine, renumbering, None)
    }

    /// Makes a node the only voter whose `machine` has just been restored as of `start`. Its numbers are raised already.
    pub(super) fn end_restore(settings: &mut NodeSettings, machine: M, start: &SnapshotMeta) -> Result<(), StartError> {
        Ok(Self::open_as(settings, machine, Renumbering::BySnapshot, Some(start))?.make_only_voter()?)
    }

    fn open_as(
        settings: &mut NodeSettings,
        mut machine: M,
        renumbering: Renumbering<M>,
        backup: Option<&SnapshotMeta>,
    ) -> Result<Self, StartError> {
        let mut config = settings.home_config()?;
        let owner = settings.identity()?.clone();
        let data_dir = settings.data_dir()?.to_owned();
        let mut storage = data_dir::open_copied_log(&data_dir, &owner, &settings.storage)?;
        let log = storage.recover(GroupId::FIRST)?;
        let founders = storage.founders(GroupId::FIRST)?.unwrap_or_default();
        config.identity = open::identity(&founders, DiskId(storage.incarnation()));
        let founders = member::founders(&founders, &settings.peers);
        let snapshots = open::open_directory(Some(&data_dir), GroupId::FIRST, Arc::default())?;
        let restored =
            open::restore(&mut machine, &log, snapshots.as_deref(), Wanted::AllThereIs, &CallOff::default())?;
        let files = Files {
            log: &log,
            is_log_short: storage.is_short(),
            founders: &founders,
            snapshots: snapshots.as_deref(),
            applied: machine.applied(),
            restored: backup.cloned().or(restored),
            noted: digest_file::stored_applied(&data_dir, DiskId(storage.incarnation())),
        };
        let if_gap = if matches!(renumbering, Renumbering::InPlace(_)) { IfGap::Skip } else { IfGap::Refuse };
        let shortfall::RecoveryStart { applied, restored, skips_to, shortfall } = files.beginning(if_gap);
        let recovered = log.into_recovered(founders, applied, restored);
        let status = Core::new(config.clone(), recovered.clone(), Instant(0))?.status();
        let record = Record::read(&data_dir).map_err(|error| StartError::data_dir(&data_dir, error))?;
        let address = settings.peers.get(&config.id).map(String::as_str);
        let remains = Remains { config, recovered, disk: DiskId(storage.incarnation()), record, address };
        let occasion = if backup.is_some() { Occasion::Restore } else { Occasion::Recovery(SystemTime::now()) };
        let next = remains.next_cluster(FoundingId::random(), occasion)?;
        Ok(StoppedNode { machine, renumbering, owner, data_dir, storage, snapshots, status, shortfall, skips_to, next })
    }

    /// Repeats a recovery that was interrupted after it had made the node the only voter. Returns the `machine`, which is
    /// untouched if there was none.
    ///
    /// # Errors
    /// As for [`open`](Self::open) and [`recover`](Self::recover).
    pub fn finish_interrupted(
        settings: &mut NodeSettings,
        machine: M,
        renumbering: Renumbering<M>,
    ) -> Result<M, StartError> {
        let (dir, owner) = (settings.data_dir()?, settings.identity()?);
        let mut storage = data_dir::open_copied_log(dir, owner, &settings.storage)?;
        let mut stored = Stored::read(dir);
        stored.log = LogState::read(&mut storage, owner.node)?;
        drop(storage);
        if !is_unfinished(&stored) {
            return Ok(machine);
        }
        let machine = Self::open(settings, machine, renumbering)?.recover(&[], Raise::as_of_now())?;
        tracing::warn!("a recovery was interrupted, and is finished now");
        Ok(machine)
    }

    /// See [`Survivor::status`](crate::Survivor::status).
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// See [`Survivor::is_alone`](crate::Survivor::is_alone).
    pub fn is_alone(&self) -> bool {
        let Status { id, identity, membership, .. } = &self.status;
        let is_only_voter =
            membership.voters() == [*id] && !membership.is_joint() && membership.identity(*id) == *identity;
        is_only_voter && self.shortfall.is_none()
    }

    /// See [`Survivor::shortfall`](crate::Survivor::shortfall).
    pub fn shortfall(&self) -> Option<Shortfall> {
        self.shortfall
    }

    /// The UUID of the cluster that the node belongs to until it is recovered.
    pub fn cluster_id(&self) -> Option<FoundingId> {
        self.next.record_before.id
    }

    /// The entries that the state machine has not applied.
    pub fn unapplied(&self) -> impl Iterator<Item = Result<Entries, StartError>> + use<M> {
        self.unapplied_up_to(self.status.last_log.index)
    }

    fn unapplied_up_to(&self, last: LogIndex) -> impl Iterator<Item = Result<Entries, StartError>> + use<M> {
        let reader = self.storage.reader();
        let read = move |first| Ok(reader.entries(GroupId::FIRST, first, last, PIECE)?);
        renumber::entries_between(GroupId::FIRST, self.status.applied_index, last, read)
    }

    /// Takes all steps of a recovery, and returns the state machine. The write that makes the node the only voter also logs
    /// the `commands`. The caller has asked the other nodes.
    ///
    /// # Errors
    /// As for [`Survivor::recover`](crate::Survivor::recover).
    pub fn recover(mut self, commands: &[Bytes], raise: Raise) -> Result<M, StartError> {
        self.next.write.hard_state = self.leapt_term(raise).or(self.next.write.hard_state);
        let end = self.append(commands)?;
        if raise != Raise::Keep {
            let text = "A recovery is under way. The node does not serve until that is finished.";
            Marker::Recovering.write(&self.data_dir, text).map_err(|error| self.unwritable(error))?;
        }
        self.make_only_voter()?;
        self.renumber(&end, raise).map_err(|cause| StartError::RecoveryFailed(Box::new(cause)))?;
        Ok(self.machine)
    }

    /// Adds the `commands` to the write. Returns the entry with which the log will end, and the new membership.
    fn append(&mut self, commands: &[Bytes]) -> Result<SnapshotMeta, StorageError> {
        let failed = |why| StorageError::engine("recover", io::Error::other(why));
        let entries = &mut self.next.write.entries;
        let membership = entries.iter().next().and_then(|entry| Membership::decode(entry.payload).ok());
        let (Some(membership), Some(term), Some(index)) = (membership, entries.last_term(), entries.last_index())
        else {
            return Err(failed("the write has no membership"));
        };
        if !commands.is_empty() {
            let segment = Segment::pack(index.next(), term, EntryKind::Command, commands);
            segment.and_then(|segment| entries.push(segment).ok()).ok_or_else(|| failed("a command is too large"))?;
        }
        Ok(SnapshotMeta { last: LogId::new(term, entries.last_index().unwrap_or(index)), membership })
    }

    /// The state with the [least term](Raise::least_term) for new entries, if the recovery's own term is lower.
    fn leapt_term(&self, raise: Raise) -> Option<HardState> {
        let current_term = raise.least_term(self.status.current_term);
        let is_lower = self.next.write.hard_state.is_some_and(|written| written.current_term < current_term);
        is_lower.then_some(HardState { current_term, voted_for: None })
    }

    /// Step 2.
    fn make_only_voter(&mut self) -> Result<(), StorageError> {
        // The next start would set the files aside that the cluster continues from.
        Repair::forget(&self.data_dir, &self.owner.cluster, self.owner.node)
            .map_err(|error| StorageError::engine("give up the repair that was under way", error))?;
        // Received snapshots that were not restored belong to the history of the lost cluster, and must not be sent to
        // anybody.
        if let Some(snapshots) = &self.snapshots {
            let forgotten = snapshots.forget_after(self.status.applied_index);
            forgotten.map_err(|error| StorageError::engine("forget the snapshots of the lost cluster", error))?;
        }
        let unstored = |error| StorageError::engine("store the cluster UUID", error);
        self.next.record_before.write(&self.data_dir).map_err(unstored)?;
        self.storage.write(&[(GroupId::FIRST, self.next.write.clone())])?;
        self.next.record_after.write(&self.data_dir).map_err(unstored)
    }

    /// The steps 3 to 5, for a log that ends at `end`.
    fn renumber(&mut self, end: &SnapshotMeta, raise: Raise) -> Result<(), StartError> {
        let start = renumber::with_raised_index(&self.data_dir, end.clone(), raise)?;
        let rest = self.unapplied_up_to(end.last.index);
        let machine = &mut self.machine;
        let is_raised = match (&self.renumbering, &self.snapshots) {
            (Renumbering::InPlace(skip_to), _) => {
                if let Some(end_of_gap) = &self.skips_to {
                    skip_to(machine, end_of_gap, Raise::Keep).map_err(machine_failed)?;
                }
                renumber::apply_all(machine, rest)?;
                if raise != Raise::Keep {
                    skip_to(machine, &start, raise).map_err(machine_failed)?;
                }
                raise != Raise::Keep
            }
            (Renumbering::BySnapshot, Some(snapshots)) => renumber::by_snapshot(machine, rest, snapshots, end, &start)?,
            (Renumbering::BySnapshot, None) => false,
        };
        if !is_raised && raise != Raise::Keep {
            renumber::warn_of_kept_index();
        }
        let log_start = is_raised.then_some(start);
        let hard_state = self.leapt_term(Raise::Keep).filter(|_| !is_raised);
        if log_start.is_some() || hard_state.is_some() {
            let seq = WriteSeq(self.next.write.seq.0 + 1);
            let write = Write { seq, hard_state, log_start, truncate_from: None, entries: Entries::new() };
            self.storage.write(&[(GroupId::FIRST, write)])?;
        }
        Marker::Recovering.delete(&self.data_dir).map_err(|error| self.unwritable(error))
    }

    fn unwritable(&self, error: io::Error) -> StartError {
        StartError::data_dir(&self.data_dir, error)
    }
}

/// Whether a start in `dir` has to call [`StoppedNode::finish_interrupted`].
pub(super) fn may_be_interrupted(dir: &Path) -> bool {
    is_unfinished(&Stored::read(dir))
}

fn is_unfinished(stored: &Stored) -> bool {
    plan(stored, &Request::new(Mode::Node, false)).outcome == Outcome::Finish(Interrupted::Recovery)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::convert::Infallible;
    use std::fs;
    use std::io::{self, Write as _};
    use std::path::Path;

    use bytes::BytesMut;
    use raft_core::{
        Entries, EntryKind, HardState, LogId, LogIndex, Membership, MembershipChange, NodeId, Segment, SnapshotMeta,
        Term, WriteSeq,
    };
    use raft_net::founding::Stated;
    use raft_storage::{Engine, StoreOptions};

    use super::*;
    use crate::{Raft, Survivor};
    use raft_node_api::sessions::{SessionLimits, Sessions};
    use raft_node_api::{MemberInfo, Replies, RestoreError};

    /// A state machine with durable state, which has applied the log up to this index.
    pub(crate) struct Applied(pub(crate) u64);

    impl StateMachine for Applied {
        type Error = Infallible;

        fn applied(&self) -> LogIndex {
            LogIndex(self.0)
        }

        fn durable(&mut self) -> Option<LogIndex> {
            Some(self.applied())
        }

        fn apply(&mut self, _: &Entries, _: &mut Replies) -> Result<(), Infallible> {
            Ok(())
        }

        fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Infallible> {
            Ok(())
        }
    }

    fn options(engine: Engine) -> StoreOptions {
        let mut options = StoreOptions::default();
        options.engine = Some(engine);
        options.journal.segment_bytes = 8192;
        options
    }

    fn open(dir: &Path, engine: Engine) -> Store {
        let owner = raft_storage::Identity { cluster: "test".into(), node: NodeId(3) };
        Store::open(dir.join("log"), &owner, &options(engine)).unwrap()
    }

    fn survivor(dir: &Path, engine: Engine) -> Result<Survivor, StartError> {
        let builder = Raft::builder(Applied(4)).identity(NodeId(3), "test").data_dir(dir).force(true);
        builder.peers([(NodeId(3), "host-3:7000".to_owned())]).storage_options(options(engine)).survivor()
    }

    /// Writes six entries, and compacts the log up to the third. The fifth is the joint membership of a change that
    /// replaces node 1 by node 4.
    fn fill(storage: &mut Store, founders: &[NodeId], before: &Membership) {
        storage.pin_founders(GroupId::FIRST, founders).unwrap();
        let change = MembershipChange::new().remove(NodeId(1)).voter(NodeId(4)).identity(NodeId(4), 44);
        let joint = before.changed(&change).unwrap().encode();
        let mut entries = Entries::new();
        for (index, kind, payload) in [
            (1, EntryKind::Command, &b"x"[..]),
            (2, EntryKind::Command, b"x"),
            (3, EntryKind::Command, b"x"),
            (4, EntryKind::Command, b"x"),
            (5, EntryKind::Membership, &joint),
            (6, EntryKind::Command, b"x"),
        ] {
            entries.push(Segment::pack(LogIndex(index), Term(7), kind, &[payload]).unwrap()).unwrap();
        }
        let hard_state = Some(HardState { current_term: Term(8), voted_for: Some(NodeId(2)) });
        let write = Write { seq: WriteSeq(1), hard_state, log_start: None, truncate_from: None, entries };
        let start = SnapshotMeta { last: LogId::new(Term(7), LogIndex(3)), membership: before.clone() };
        let (hard_state, entries) = (None, Entries::new());
        let purge = Write { seq: WriteSeq(2), hard_state, log_start: Some(start), truncate_from: None, entries };
        storage.write(&[(GroupId::FIRST, write), (GroupId::FIRST, purge)]).unwrap();
    }

    #[test]
    fn the_last_one_becomes_the_only_voter_whatever_was_under_way_and_remains_who_it_is() {
        for (engine, joined) in [(Engine::RocksDb, false), (Engine::Journal, false), (Engine::Journal, true)] {
            let dir = tempfile::tempdir().unwrap();
            let ids = [1, 2, 3].map(NodeId);
            let mut storage = open(dir.path(), engine);
            let identity = if joined { DiskId(storage.incarnation()).identity() } else { 0 };
            let before = Membership::of_voters(ids).with_identity(NodeId(3), identity);
            fill(&mut storage, if joined { &[] } else { &ids }, &before);
            let found = storage.recover(GroupId::FIRST).unwrap();
            let refused = survivor(dir.path(), engine).unwrap_err();
            assert!(matches!(refused, StartError::Storage(StorageError::InUse { .. })), "it runs: {refused}");
            drop(storage);

            let last = survivor(dir.path(), engine).unwrap();
            let status = last.status();
            assert_eq!((status.current_term, status.last_log, status.applied_index.0), (Term(8), found.last(), 4));
            assert!(status.membership.is_joint() && !last.is_alone());
            drop(last);
            assert_eq!(open(dir.path(), engine).recover(GroupId::FIRST).unwrap(), found, "it only looked");

            let snapshots = || open::open_directory(Some(dir.path()), GroupId::FIRST, Arc::default()).unwrap().unwrap();
            for index in [4, 50] {
                let meta = SnapshotMeta { last: LogId::new(Term(8), LogIndex(index)), membership: before.clone() };
                snapshots().make(meta, |file| file.write_all(b"state")).unwrap();
            }
            survivor(dir.path(), engine).unwrap().recover().unwrap();
            let left: Vec<u64> = snapshots().all().iter().map(|stored| stored.index().0).collect();
            assert_eq!(left, [4], "nobody is sent what only the others had");
            let next = survivor(dir.path(), engine).unwrap();
            assert!(next.is_alone() && next.status().current_term > Term(8));
            // A lost entry may have opened a session that clients still use. No new session may have the same id.
            let opened = |term| Sessions::<u64>::new(SessionLimits::default()).register(LogId::new(term, LogIndex(8)));
            assert_ne!(opened(next.status().current_term), opened(Term(8)));
            let (membership, own) = (&next.status().membership, NodeId(3));
            let alone = Membership::of_voters([own]).with_identity(own, identity);
            assert_eq!(**membership, alone.with_info(own, membership.info(own)));
            assert_eq!(MemberInfo::decode(&membership.info(own)), Some(MemberInfo::at("host-3:7000")));
            let founding = member::founding(membership).expect("the recovery has drawn an id");
            assert_eq!(crate::founding::stored(dir.path()).unwrap(), Stated::Bound(founding));
            assert_eq!((next.status().membership_index.0, next.status().last_log.index.0), (7, 7));
        }
    }

    #[test]
    fn a_builder_that_cannot_ask_the_other_members_recovers_only_if_it_is_forced() {
        let (dir, ids) = (tempfile::tempdir().unwrap(), [1, 2, 3].map(NodeId));
        fill(&mut open(dir.path(), Engine::Journal), &ids, &Membership::of_voters(ids));
        let builder = || Raft::builder(Applied(4)).identity(NodeId(3), "test").data_dir(dir.path());
        let refused = builder().survivor().unwrap().recover();
        std::assert_matches!(refused, Err(StartError::Conflict(it)) if it.kind() == crate::ConflictKind::CannotAsk);
        assert!(!builder().survivor().unwrap().is_alone());
    }

    /// A state machine with durable state, which can be restored from a snapshot.
    pub(crate) struct Restorable(pub(crate) Applied, pub(crate) Option<SnapshotMeta>);

    impl StateMachine for Restorable {
        type Error = Infallible;

        fn applied(&self) -> LogIndex {
            self.0.applied()
        }

        fn durable(&mut self) -> Option<LogIndex> {
            self.0.durable()
        }

        fn apply(&mut self, _: &Entries, _: &mut Replies) -> Result<(), Infallible> {
            Ok(())
        }

        fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn io::Read) -> Result<(), RestoreError<Infallible>> {
            assert_eq!(io::read_to_string(data)?, "state");
            *self = Restorable(Applied(meta.last.index.0), Some(meta.clone()));
            Ok(())
        }

        fn restored(&self) -> Option<SnapshotMeta> {
            self.1.clone()
        }

        fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Infallible> {
            Ok(())
        }
    }

    /// The node was stopped before it had restored a received snapshot. Only the lost nodes had the entries before it.
    #[test]
    fn a_snapshot_that_has_arrived_is_where_it_goes_on() {
        let dir = tempfile::tempdir().unwrap();
        let before = Membership::of_voters([1, 2, 3].map(NodeId));
        fill(&mut open(dir.path(), Engine::Journal), &[1, 2, 3].map(NodeId), &before);
        let snapshots = || open::open_directory(Some(dir.path()), GroupId::FIRST, Arc::default()).unwrap().unwrap();
        let meta = SnapshotMeta { last: LogId::new(Term(8), LogIndex(50)), membership: before };
        snapshots().make(meta.clone(), |file| file.write_all(b"state")).unwrap();
        let survivor = |machine: Restorable| {
            let builder = Raft::builder(machine).identity(NodeId(3), "test").data_dir(dir.path());
            builder.storage_options(options(Engine::Journal)).force(true).survivor().unwrap()
        };
        let last = survivor(Restorable(Applied(4), None));
        assert_eq!((last.status().applied_index, last.status().last_log), (LogIndex(50), meta.last));
        last.recover().unwrap();
        assert_eq!(snapshots().all().len(), 1);
        let next = survivor(Restorable(Applied(50), Some(meta)));
        assert!(next.is_alone());
        assert_eq!((next.status().applied_index, next.status().last_log.index), (LogIndex(50), LogIndex(51)));
    }

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Flaw {
        UnreadableHeader,
        UnreadableBody,
        DamagedBody,
    }

    /// Opens a machine beside the log of [`fill`] and a snapshot with a `flaw`. Returns whether that fails, whether the file
    /// stays, and whether the snapshot still counts.
    fn beside(flaw: Flaw, wanted: Wanted, applied: u64, (index, term): (u64, u64)) -> [bool; 3] {
        let dir = tempfile::tempdir().unwrap();
        let (mut storage, membership) = (open(dir.path(), Engine::Journal), Membership::of_voters([1, 3].map(NodeId)));
        fill(&mut storage, &[NodeId(3)], &membership);
        let snapshots = || open::open_directory(Some(dir.path()), GroupId::FIRST, Arc::default()).unwrap().unwrap();
        let (before, meta) = (snapshots(), SnapshotMeta { last: LogId::new(Term(term), LogIndex(index)), membership });
        let path = before.make(meta, |file| file.write_all(b"state")).unwrap().path;
        if flaw == Flaw::DamagedBody {
            fs::read(&path).and_then(|bytes| fs::write(&path, &bytes[..bytes.len() - 1])).unwrap();
        } else {
            fs::remove_file(&path).and_then(|()| std::os::unix::fs::symlink(dir.path(), &path)).unwrap();
        }
        let directory = if flaw == Flaw::UnreadableBody { before } else { snapshots() };
        let (mut machine, log) = (Restorable(Applied(applied), None), storage.recover(GroupId::FIRST).unwrap());
        let outcome = open::restore(&mut machine, &log, Some(&directory), wanted, &CallOff::default());
        [matches!(outcome, Err(StartError::Snapshot(_))), path.exists(), directory.newest().is_some()]
    }

    /// A recovery would remove it.
    #[test]
    fn a_snapshot_that_cannot_be_used_is_an_error_if_it_is_missed() {
        let cases = [
            (4, (50, 8), [false, true]),
            (4, (6, 8), [false, true]),
            (4, (6, 7), [false, false]),
            (50, (50, 8), [false, false]),
            (2, (3, 7), [true, true]),
            (1, (2, 7), [false, false]),
        ];
        for flaw in [Flaw::UnreadableHeader, Flaw::UnreadableBody, Flaw::DamagedBody] {
            for (applied, last, expected) in cases {
                for (wanted, expected) in [Wanted::WhatItNeeds, Wanted::AllThereIs].into_iter().zip(expected) {
                    let [fails, stays, counts] = beside(flaw, wanted, applied, last);
                    assert!(fails == expected && stays, "{flaw:?}, {applied}, {last:?}: {fails}, {stays}");
                    assert!(!(fails && counts), "{flaw:?}: nothing may rely on one that was found to be unusable");
                }
            }
        }
    }

    #[test]
    fn what_the_state_machine_lacks_and_no_snapshot_has_cannot_be_begun_with() {
        let dir = tempfile::tempdir().unwrap();
        fill(&mut open(dir.path(), Engine::Journal), &[NodeId(3)], &Membership::of_voters([1, 3].map(NodeId)));
        let builder = Raft::builder(Applied(2)).identity(NodeId(3), "test").data_dir(dir.path());
        let refused = builder.survivor().unwrap_err();
        assert!(refused.to_string().contains("lacks entries that are no longer in the log"), "{refused}");
    }
}
