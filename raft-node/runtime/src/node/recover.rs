//! Beginning again from one node when a majority of the others is lost for good: what is on its disk, and the write that makes it the only voter.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_core::{
    Entries, EntryKind, GroupId, HardState, Instant, LogId, LogIndex, Membership, Raft as Core, Segment, SnapshotMeta,
    Status, Term, Write, WriteSeq,
};
use raft_net::founding::{FoundingId, Stated};
use raft_node_api::{MemberInfo, StateMachine};
use raft_storage::{Storage, StorageError, StorageReader as _, Store};

use super::builder::{Builder, blocking};
use super::renumber;
use super::shortfall::{self, Files, IfGap, Shortfall};
use super::survey::Surveyor;
use crate::base::error::StartError;
use crate::base::files::recovery_mark;
use crate::base::raise::{self, Raise};
use crate::base::threads::cancel::CallOff;
use crate::event_loop::open::{self, Wanted};
use crate::founding::record::Record;
use crate::founding::rules::{self, Log};
use crate::peers::beginning::Beginning;
use crate::peers::member;
use crate::snapshot::directory::Directory;
use crate::workers::{data_dir, digest_file};

/// Bytes of the log that are read at a time.
const PIECE: usize = 1 << 20;

/// Why a node is made the only voter.
#[derive(Clone, Copy)]
pub(super) enum Occasion<'a> {
    Recovery(IfGap),
    /// The state machine has just been restored as of this entry, whose numbers are raised already.
    Restore(&'a SnapshotMeta),
}

/// A stopped node that can go on alone. Its data directory is locked, and its state machine is kept, meanwhile. Made by [`Builder::survivor`].
#[derive(Debug)]
pub struct Survivor {
    storage: Store,
    status: Status,
    write: Write,
    pub(super) snapshots: Option<Arc<Directory>>,
    data_dir: PathBuf,
    /// With the present founding id, and the one that `write` has.
    founding: Record,
    shortfall: Option<Shortfall>,
    /// See [`Alone::skipped_log`].
    skips_to: Option<SnapshotMeta>,
    /// `None` if the recovery is forced.
    surveyor: Option<Surveyor>,
    preparation: Option<Preparation>,
    finish: Option<Finish>,
}

/// What [`Survivor::recover`] does with the state machine after its write. The node does not start until that has
/// succeeded. The lock only makes the survivor `Sync`.
struct Finish(Mutex<Box<FinishFn>>);

type FinishFn = dyn FnOnce(Alone) -> Result<(), StartError> + Send;

impl std::fmt::Debug for Finish {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Finish")
    }
}

/// See [`Survivor::prepared_by`].
struct Preparation(Box<dyn FnOnce() -> Result<(), StartError> + Send + Sync>);

impl std::fmt::Debug for Preparation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Preparation")
    }
}

impl Survivor {
    /// The status that the node would have if it were started now. Entries after the applied index may have been
    /// committed or not: nobody can tell.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Whether the node is the only voter already, and has no [`shortfall`](Self::shortfall). Then it can simply be started.
    pub fn is_alone(&self) -> bool {
        let Status { id, identity, membership, .. } = &self.status;
        let is_only_voter =
            membership.voters() == [*id] && !membership.is_joint() && membership.identity(*id) == *identity;
        is_only_voter && self.shortfall.is_none()
    }

    /// What the files lack, if they show that the node had written more than its log has. A copy that was taken while
    /// the node ran is like that. A recovery goes on with what is there.
    pub fn shortfall(&self) -> Option<Shortfall> {
        self.shortfall
    }

    /// What the node states of its founding until it is recovered.
    #[doc(hidden)]
    pub fn founding(&self) -> Stated {
        self.founding.id.into()
    }

    /// Has [`recover`](Self::recover) call `prepare` before its write, unless the recovery is refused.
    #[doc(hidden)]
    #[must_use]
    pub fn prepared_by(mut self, prepare: impl FnOnce() -> Result<(), StartError> + Send + Sync + 'static) -> Self {
        self.preparation = Some(Preparation(Box::new(prepare)));
        self
    }

    /// Makes this node the only voter. This cannot be undone.
    ///
    /// First the builder's peers and the members are asked, with its certificate and network settings, unless the
    /// recovery is [forced](Builder::force). That blocks the calling thread: for 2 s if a node does not answer, and up to
    /// ten election timeouts more while the others may elect a leader. A node that is silent counts as lost, and
    /// one that refuses the handshake does not.
    ///
    /// When the node is started the next time, it leads, and its whole log counts as committed. Then others can be
    /// added. Its term and its index come from the clock, and are above those of the others and of earlier recoveries.
    ///
    /// To raise the index, the state machine is given the whole log, and is then restored from a snapshot of itself. So
    /// the index stays, with a warning, if the machine has no snapshots, or takes its index from their data and not from
    /// the `meta` of [`restore`](StateMachine::restore).
    ///
    /// **What only the others had is lost**, acknowledged or not: see [`raft_core::Raft::recover_alone`]. The node gets a
    /// new founding id, so it takes nothing from the others any more. Those that find it at a member's address end with
    /// [`Fatal::RecoveredElsewhere`](crate::Fatal::RecoveredElsewhere), even if they are a majority.
    ///
    /// # Errors
    /// [`StartError::Conflict`] if the cluster has a leader, another member has been recovered, a node's log is
    /// more up to date than this one's, or a node cannot be asked: nothing was changed.
    /// After [`StartError::Storage`] it is not known whether the write has taken effect: make another [`Survivor`], and
    /// look. After [`StartError::RecoveryFailed`] or a crash, a start fails with [`StartError::RecoveryUnfinished`] until
    /// the recovery has been repeated.
    pub fn recover(mut self) -> Result<(), StartError> {
        if let Some(surveyor) = &self.surveyor {
            surveyor.check_recovery(&self.status, self.founding.id)?;
        }
        if let Some(Preparation(prepare)) = self.preparation.take() {
            prepare()?;
        }
        let Some(Finish(finish)) = self.finish.take() else { return Ok(self.write()?) };
        let dir = self.data_dir.clone();
        let unwritable = |error| StartError::data_dir(&dir, error);
        recovery_mark::mark(&dir).map_err(unwritable)?;
        let finished = finish.into_inner()(self.recover_with(&[], Raise::as_of_now())?);
        let unmarked = finished.and_then(|()| recovery_mark::unmark(&dir).map_err(unwritable));
        unmarked.map_err(|cause| StartError::RecoveryFailed(Box::new(cause)))
    }

    /// Like [`recover`](Self::recover), on a thread for blocking work. The recovery goes on if the future is dropped.
    ///
    /// # Errors
    /// As there.
    pub async fn recover_async(self) -> Result<(), StartError> {
        blocking(|| self.recover()).await
    }

    /// The write of [`recover`](Self::recover), which also appends `commands` to the log. The caller asks the other nodes,
    /// and is about to `raise` the index.
    ///
    /// # Errors
    /// It is not known whether the write has taken effect.
    #[doc(hidden)]
    pub fn recover_with(mut self, commands: &[Bytes], raise: Raise) -> Result<Alone, StorageError> {
        self.write.hard_state = self.leapt_term(raise).or(self.write.hard_state);
        let entries = &mut self.write.entries;
        if let Some((index, term)) = entries.last_index().zip(entries.last_term()).filter(|_| !commands.is_empty()) {
            let appended = Segment::pack(index.next(), term, EntryKind::Command, commands)
                .is_some_and(|segment| entries.push(segment).is_ok());
            if !appended {
                return Err(StorageError::engine("append commands", io::Error::other("they do not fit into the log")));
            }
        }
        let membership = entries.iter().next().and_then(|entry| Membership::decode(entry.payload).ok());
        let (Some(membership), Some(term), Some(index)) = (membership, entries.last_term(), entries.last_index())
        else {
            return Err(StorageError::engine("recover", io::Error::other("the write has no membership")));
        };
        self.write()?;
        Ok(Alone { survivor: self, end: SnapshotMeta { last: LogId::new(term, index), membership } })
    }

    /// The state with the [least term](Raise::least_term) for new entries, if the recovery's own term is lower.
    fn leapt_term(&self, raise: Raise) -> Option<HardState> {
        let current_term = raise.least_term(self.status.current_term);
        let is_lower = self.write.hard_state.is_some_and(|written| written.current_term < current_term);
        is_lower.then_some(HardState { current_term, voted_for: None })
    }

    /// The entries that the state machine has not applied.
    #[doc(hidden)]
    pub fn unapplied(&self) -> impl Iterator<Item = Result<Entries, StorageError>> {
        let mut applied = self.status.applied_index;
        std::iter::from_fn(move || self.read(&mut applied, self.status.last_log.index))
    }

    /// Reads some of the entries after `done` and up to `last`, and moves `done` behind them.
    fn read(&self, done: &mut LogIndex, last: LogIndex) -> Option<Result<Entries, StorageError>> {
        if *done >= last {
            return None;
        }
        let entries = self.storage.reader().entries(GroupId::FIRST, done.next(), last, PIECE);
        *done = entries.as_ref().ok().and_then(Entries::last_index).unwrap_or(last);
        Some(entries)
    }

    fn write(&mut self) -> Result<(), StorageError> {
        // Received snapshots that were not restored belong to the history of the lost cluster, and must not be sent to
        // anybody.
        if let Some(snapshots) = &self.snapshots {
            let forgotten = snapshots.forget_after(self.status.applied_index);
            forgotten.map_err(|error| StorageError::engine("forget the snapshots of the lost cluster", error))?;
        }
        // After a crash, the next start takes the new id if the log has it.
        let unstored = |error| StorageError::engine("store the founding id", error);
        self.founding.write(&self.data_dir).map_err(unstored)?;
        self.storage.write(&[(GroupId::FIRST, self.write.clone())])?;
        let log =
            Log { data_dir: self.founding.data_dir, is_founder: false, id: self.founding.next, names_this_node: true };
        rules::at_start(self.founding.clone(), log).write(&self.data_dir).map_err(unstored)
    }
}

/// A stopped node that has been made the only voter. Its data directory is still locked.
#[derive(Debug)]
pub struct Alone {
    pub(super) survivor: Survivor,
    /// The last entry of the log, and the new membership.
    pub(super) end: SnapshotMeta,
}

impl Alone {
    /// After [`Builder::survivor_despite_gap`]: where the state machine has to skip to, before it applies anything.
    pub fn skipped_log(&self) -> Option<&SnapshotMeta> {
        self.survivor.skips_to.as_ref()
    }

    /// The entries that the state machine has not applied, all of which count as committed now.
    pub fn unapplied(&self) -> impl Iterator<Item = Result<Entries, StorageError>> {
        let mut applied = self.survivor.status.applied_index;
        std::iter::from_fn(move || self.survivor.read(&mut applied, self.end.last.index))
    }

    /// The end of the log, with a raised index.
    ///
    /// # Errors
    /// No such index is left.
    pub fn raised_end(&self, raise: Raise) -> Result<SnapshotMeta, StorageError> {
        let last = LogId::new(self.end.last.term, raise.index(self.end.last.index));
        if last.index >= LogIndex::MAX {
            return Err(StorageError::engine("raise the log's index", io::Error::other("it is too high")));
        }
        Ok(SnapshotMeta { last, membership: self.end.membership.clone() })
    }

    /// Makes the log begin after `start`, as after a snapshot. The state machine or a snapshot must be there already, durably.
    ///
    /// # Errors
    /// Those of the disk. The next start makes up for the write.
    pub fn skip_to(self, start: SnapshotMeta) -> Result<(), StorageError> {
        self.write(None, Some(start))
    }

    /// For when the index turns out to stay.
    pub(super) fn leap_term(self) -> Result<(), StorageError> {
        let Some(hard_state) = self.survivor.leapt_term(Raise::Keep) else { return Ok(()) };
        self.write(Some(hard_state), None)
    }

    fn write(mut self, hard_state: Option<HardState>, log_start: Option<SnapshotMeta>) -> Result<(), StorageError> {
        let seq = WriteSeq(self.survivor.write.seq.0 + 1);
        let write = Write { seq, hard_state, log_start, truncate_from: None, entries: Entries::new() };
        self.survivor.storage.write(&[(GroupId::FIRST, write)])
    }
}

impl<M: StateMachine> Builder<M> {
    /// Looks at what the node has on its disk, instead of starting it, to make it the only voter of its cluster.
    ///
    /// This is for when a majority of the voters is lost for good. Needs the identity, the data directory, and all
    /// other settings with which the node is started. Without a certificate, the [recovery](Survivor::recover) cannot ask
    /// the other nodes, and must be [forced](Self::force).
    ///
    /// The state machine is restored from a snapshot if a start would do that. It is also restored from a snapshot that
    /// was received completely and ends beyond the log, since there is no leader to send it again. As at a start,
    /// damaged snapshots are removed if they are not needed. One whose header is damaged is renamed, logged, and done
    /// without. Nothing else changes.
    ///
    /// # Errors
    /// The node runs ([`StorageError::InUse`]), or could not be started with what is there, for another reason than
    /// a [`Shortfall`].
    /// [`StartError::Snapshot`] if a snapshot with entries that the node lacks cannot be read to its end: mend that, or
    /// move it away to do without it.
    pub fn survivor(self) -> Result<Survivor, StartError> {
        let (survivor, machine) = self.survivor_in(Occasion::Recovery(IfGap::Refuse))?;
        let finish = Finish(Mutex::new(Box::new(move |alone| renumber::raise_index(alone, machine))));
        Ok(Survivor { finish: Some(finish), ..survivor })
    }

    /// Like [`survivor`](Self::survivor), on a thread for blocking work.
    ///
    /// # Errors
    /// As there.
    pub async fn survivor_async(self) -> Result<Survivor, StartError> {
        blocking(|| self.survivor()).await
    }

    /// Like [`survivor`](Self::survivor), and the log may begin later than the state machine ends. The machine is dropped.
    /// The caller must use [`Survivor::recover_with`], make the machine skip the log, and raise the index.
    #[doc(hidden)]
    pub fn survivor_despite_gap(self) -> Result<Survivor, StartError> {
        Ok(self.survivor_in(Occasion::Recovery(IfGap::Skip))?.0)
    }

    /// A survivor whose recovery is only its write, and the state machine.
    pub(super) fn survivor_in(mut self, occasion: Occasion<'_>) -> Result<(Survivor, M), StartError> {
        let mut config = self.node.home_config()?;
        let surveyor = self.surveyor()?;
        let Builder { mut machine, node, .. } = self;
        let data_dir = node.data_dir()?.to_owned();
        let mut storage = data_dir::open_copied_log(&data_dir, node.identity()?, &node.storage)?;
        let log = storage.recover(GroupId::FIRST)?;
        let founders = storage.founders(GroupId::FIRST)?.unwrap_or_default();
        config.identity = open::identity(&founders, storage.incarnation());
        let founders = member::founders(&founders, &node.peers);
        let directory = open::open_directory(Some(&data_dir), GroupId::FIRST, Arc::default())?;
        let restored =
            open::restore(&mut machine, &log, directory.as_deref(), Wanted::AllThereIs, &CallOff::default())?;
        let (beginning, if_gap, restored) = match occasion {
            Occasion::Recovery(if_gap) => (Beginning::now(false), if_gap, restored),
            Occasion::Restore(meta) => (Beginning::RESTORE, IfGap::Refuse, Some(meta.clone())),
        };
        let files = Files {
            log: &log,
            is_log_short: storage.is_short(),
            founders: &founders,
            snapshots: directory.as_deref(),
            applied: machine.applied(),
            restored,
            noted: digest_file::stored_applied(&data_dir, storage.incarnation()),
        };
        let shortfall::RecoveryStart { applied, restored, skips_to, shortfall } = files.beginning(if_gap);
        let recovered = log.into_recovered(founders, applied, restored);
        let status = Core::new(config.clone(), recovered.clone(), Instant(0))?.status();
        let known = status.membership.info(config.id);
        let configured = || node.peers.get(&config.id).map(|address| MemberInfo::at(address.clone()).encode());
        let info = if known.is_empty() { configured().unwrap_or_default() } else { known };

        let is_founder = config.identity == 0;
        let log = Log::new(config.id, storage.incarnation(), is_founder, &status.membership);
        let stored = Record::read(&data_dir).map_err(|error| StartError::data_dir(&data_dir, error))?;
        let mut founding = rules::at_start(stored, log);
        // Other members may be bound to an id that this node does not yet know to be committed.
        founding.id = founding.id.or(log.id);
        let next = *founding.next.insert(FoundingId::random());
        let founder = if is_founder { member::identity_of(log.data_dir) } else { 0 };
        let term = match occasion {
            Occasion::Recovery(_) => raise::term(status.current_term, SystemTime::now()),
            Occasion::Restore(_) => Term(status.current_term.0 + 1),
        };
        let write =
            Core::recover_alone(config.clone(), recovered, term, member::recovered(&info, founder, next, beginning))?;
        let survivor = Survivor {
            storage,
            status,
            write,
            snapshots: directory,
            data_dir,
            founding,
            shortfall,
            skips_to,
            surveyor,
            preparation: None,
            finish: None,
        };
        Ok((survivor, machine))
    }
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
    use raft_storage::{Engine, StoreOptions};

    use super::*;
    use crate::Raft;
    use crate::peers::member::identity_of;
    use raft_node_api::sessions::{SessionLimits, Sessions};
    use raft_node_api::{Replies, RestoreError};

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
            let identity = if joined { identity_of(storage.incarnation()) } else { 0 };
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
