//! The store's [history](commands): its state, and what its commands and queries do.
//!
//! A change stores the record that it has replaced. So a key at revision R is what its first change after R has replaced,
//! or else its present record. In format 4 a new record only points to its value, so a change reads and copies no value.
//!
//! What a command does depends only on the compaction mark, never on what this node has removed.

mod changes;
mod cost;
mod counts;
mod format_5;
mod layout;
mod leases;
mod long_read;
mod past;
mod prompt;
mod range;
mod scan;
mod sweep;
mod targets;
mod txn;
mod work;

use std::ops::ControlFlow;
use std::time::Instant;

use bytes::BytesMut;
use counts::Counts;
pub(super) use layout::{Undo, by_key};
use leases::{LEASE_KEY, load_lease, load_lease_sizes};
pub(super) use leases::{decode_lease, encode_lease};
use prompt::Answerer;
pub(super) use prompt::Probe;
use raft_core::LogId;
use raft_node_api::Replies;
use serde::Serialize;
use sweep::Sweeping;
pub(super) use sweep::compacted_filter;
use work::Work;

use crate::backend::snapshot::Filter;
use crate::backend::{Backend, CLUSTER_ID_KEY, MARKS_KEY, MEMBERS_KEY, Reach, Record, STATE_KEY, Tag, Value};
use crate::base::error::KvError;
use crate::base::feed::{Batch, Detail};
use crate::base::identity::{HISTORY, SEPARATE_VALUES};
use crate::base::monitor::KvMonitor;
use crate::commands::{
    BRIEF_WORK, ChangeId, Command, Failure, Leases, MAX_LEASES, MAX_OPERATIONS, MAX_TOTAL, MAX_WORK, MIN_TTL, Marks,
    MemberEdit, Members, Phase, Progress, Query, Response, State, change_bytes,
};
use crate::{Command as NativeCommand, MAX_KEY_BYTES, Refusal, Reply, commands};

/// The first revision that no raise or bump may reach.
pub(super) const TOO_HIGH: i64 = 1 << 61;

/// What a store has in memory of its history. All else is in the [`Backend`] that the methods are given.
#[derive(Debug)]
pub(super) struct Mvcc {
    state: State,
    /// Of the switch to format 4. Only whether that is on is replicated.
    upgrade: Phase,
    /// 0: it follows from the cluster's name.
    cluster_id: u64,
    members: Members,
    /// `None` before format 5.
    marks: Option<Marks>,
    /// Holds the leases, which the program reads too, and is told the progress.
    monitor: KvMonitor,
    /// Changes in the revision that is being made.
    changes: u32,
    /// From this revision on, this node has removed nothing. At most the compaction mark.
    whole_from: i64,
    sweeping: Sweeping,
    counts: Counts,
    /// The changes of the entries that are being applied, while somebody watches and they are not too many.
    batch: Option<Batch>,
    /// See [`Progress::written`].
    written: u64,
    /// The revision when the last flush began, and when the one before it did.
    saved_revision: i64,
    saved_before: i64,
    is_untouched: bool,
    /// Bytes of the replies in the batch that is being applied.
    reply_bytes: usize,
    /// A key of the index under construction; kept for its capacity.
    index_key: Vec<u8>,
}

/// What is stored under [`Tag::Meta`].
#[derive(Default)]
struct Meta {
    state: State,
    leases: Leases,
    /// There with format 4.
    cluster_id: Option<u64>,
    members: Members,
    marks: Option<Marks>,
}

impl Meta {
    /// Takes in a key. Returns `false` if it cannot be decoded.
    fn load(&mut self, key: &[u8], value: &[u8]) -> bool {
        if let Some(id) = key.strip_prefix(&[LEASE_KEY]) {
            return load_lease(&mut self.leases, id, value);
        }
        if key == CLUSTER_ID_KEY {
            self.cluster_id = value.try_into().ok().map(u64::from_be_bytes);
            return self.cluster_id.is_some();
        }
        if key == MEMBERS_KEY {
            return commands::decode(value).map(|members| self.members = members).is_ok();
        }
        if key == MARKS_KEY {
            return commands::decode(value).map(|marks| self.marks = Some(marks)).is_ok();
        }
        let loaded = commands::decode::<State>(value).ok().filter(|_| key == STATE_KEY);
        // Far from an overflow, and from the flags of a record.
        let is_sane = |state: &State| (-1..=state.revision).contains(&state.compacted) && state.revision < 3 << 60;
        loaded.filter(is_sane).map(|loaded| self.state = loaded).is_some()
    }
}

/// Whether a snapshot's item under one of history's tags can be decoded.
pub(super) fn is_valid(tag: Tag, key: &[u8], value: &[u8]) -> bool {
    let is_undo =
        |undo: Undo<'_>| undo.key.len() <= MAX_KEY_BYTES && undo.replaced.is_none_or(|it| Record::decode(it).is_some());
    match tag {
        Tag::Change => ChangeId::decode(key).is_some() && Undo::decode(value).is_some_and(is_undo),
        Tag::ByKey => by_key::key(key).is_some() && value.len() == size_of::<u32>(),
        Tag::Leased => (9..=8 + MAX_KEY_BYTES).contains(&key.len()),
        Tag::Meta => Meta::default().load(key, value),
        Tag::Value => {
            ChangeId::decode(key).is_some() && Record::decode(value).is_some_and(|it| it.value_id().is_none())
        }
    }
}

/// Why a request has no result.
enum Stop {
    Refused(Failure),
    Failed(KvError),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Stop::Refused(failure)
    }
}

impl From<KvError> for Stop {
    fn from(error: KvError) -> Self {
        Stop::Failed(error)
    }
}

impl Mvcc {
    /// History is off until it is [loaded](Self::load).
    pub(super) fn new(monitor: KvMonitor) -> Self {
        Mvcc {
            state: State::default(),
            upgrade: Phase::Off,
            cluster_id: 0,
            members: Members::new(),
            marks: None,
            monitor,
            changes: 0,
            whole_from: 0,
            sweeping: Sweeping::default(),
            counts: Counts::new(0),
            batch: None,
            written: 0,
            saved_revision: 0,
            saved_before: 0,
            is_untouched: false,
            reply_bytes: 0,
            index_key: Vec::new(),
        }
    }

    /// Reads the state and the leases of a store that was opened or restored. Each lease gets its whole time to live. Of
    /// the keys under [`Tag::Meta`] it leaves out those that are `foreign`.
    pub(super) fn load(
        &mut self,
        backend: &Backend,
        applied: LogId,
        foreign: fn(&[u8]) -> bool,
    ) -> Result<(), KvError> {
        let mut meta = Meta::default();
        backend.walk_tag::<()>(Tag::Meta, (&[], None), Reach::Disk, |key, value| {
            if !foreign(key) && !meta.load(key, value) {
                return Err(backend.damaged("the state of its history cannot be decoded"));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let Meta { mut state, mut leases, cluster_id, members, marks } = meta;
        load_lease_sizes(backend, &mut leases)?;
        std::mem::swap(&mut *self.monitor.leases(), &mut leases);
        let format = backend.format()?;
        if state.phase == Phase::Off && format == HISTORY {
            state.phase = Phase::Prepared;
        }
        *self = Mvcc {
            upgrade: match cluster_id {
                Some(_) => Phase::On,
                None if format >= SEPARATE_VALUES => Phase::Prepared,
                None => Phase::Off,
            },
            cluster_id: cluster_id.unwrap_or(0),
            members,
            marks,
            whole_from: state.compacted,
            counts: Counts::new(state.revision),
            written: self.written,
            saved_revision: state.revision,
            saved_before: state.revision,
            is_untouched: applied == LogId::ZERO,
            state,
            ..Mvcc::new(self.monitor.clone())
        };
        self.publish_progress(applied);
        Ok(())
    }

    /// Adds the state to the active buffer, which is about to be written. No other flush may be under way.
    pub(super) fn save(&mut self, backend: &mut Backend) {
        if self.state.phase != Phase::Off {
            backend.set_tagged(Tag::Meta, STATE_KEY, Some(commands::encode(&self.state).into()));
            self.saved_before = self.saved_revision;
            self.saved_revision = self.state.revision;
        }
    }

    pub(super) fn state(&self) -> &State {
        &self.state
    }

    /// Later revisions are only in the buffers.
    fn flushed_revision(&self, backend: &Backend) -> i64 {
        if backend.is_flushing() { self.saved_before } else { self.saved_revision }
    }

    /// Leaves the changes below the present compaction mark out of a snapshot.
    pub(super) fn snapshot_filter(&self) -> Filter {
        compacted_filter(self.state.compacted)
    }

    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.state.phase == Phase::On
    }

    /// Whether the store has switched to format 4.
    #[inline]
    pub(super) fn is_upgraded(&self) -> bool {
        self.upgrade == Phase::On
    }

    pub(super) fn revision(&self) -> i64 {
        self.state.revision
    }

    /// For a transaction. The nodes have lower limits for what they propose.
    fn max_operations(&self) -> usize {
        if self.is_upgraded() { MAX_TOTAL } else { MAX_OPERATIONS }
    }

    /// Whether each change reads the value that it replaces, for a watcher.
    pub(super) fn feeds_previous(&self) -> bool {
        self.monitor.feed().wanted() == Some(Detail::WithPrevious)
    }

    /// The nodes that have found, as leaders, that the disks are full or the quota is reached.
    fn automatic_alarms(&self) -> impl Iterator<Item = u64> {
        self.state.alarms.iter().filter(|(_, alarm)| **alarm == commands::Alarm::Automatic).map(|(node, _)| *node)
    }

    /// Whether the leader has found that the disks are full.
    fn is_full(&self) -> bool {
        let of_quota = self.marks.and_then(|marks| marks.quota_alarm);
        self.automatic_alarms().any(|node| Some(node) != of_quota)
    }

    /// Takes note of a put, a delete or a compare-and-swap while history is off.
    #[inline]
    pub(super) fn note_native_write(&mut self, applied: LogId) {
        if std::mem::take(&mut self.is_untouched) {
            self.publish_progress(applied);
        }
    }

    /// Takes note that a batch has ended with the entry `applied`.
    pub(super) fn end_batch(&mut self, applied: LogId) {
        if self.state.phase != Phase::Off {
            self.reply_bytes = 0;
            self.feed_batch();
            self.publish_progress(applied);
        }
    }

    fn publish_progress(&self, applied: LogId) {
        let Mvcc { state, is_untouched, written, .. } = self;
        let mut leases = self.monitor.leases();
        leases.enter_term(applied.term.0, Instant::now);
        let (count, largest_lease, lease_reserve) = (leases.count(), leases.largest(), leases.reserve());
        drop(leases);
        self.monitor.set_progress(Progress {
            phase: state.phase,
            upgrade: self.upgrade,
            cluster_id: Some(self.cluster_id).filter(|id| *id != 0),
            marks: self.marks,
            index: applied.index.0,
            term: applied.term.0,
            revision: state.revision,
            compacted: state.compacted,
            leases: count,
            largest_lease,
            lease_reserve,
            written: *written,
            has_alarm: !state.alarms.is_empty(),
            is_untouched: *is_untouched,
        });
    }

    /// Carries out a command of history, and pushes its reply.
    pub(super) fn apply(
        &mut self,
        backend: &mut Backend,
        at: LogId,
        command: &[u8],
        replies: &mut Replies,
    ) -> Result<(), KvError> {
        let is_wanted = replies.wanted();
        macro_rules! reply {
            ($result:expr) => {{
                let result = $result;
                let response = self.response(at, result)?;
                replies.push_with(|bytes| commands::encode_to(&response, bytes));
            }};
        }
        self.changes = 0;
        match commands::decode(command)
            .and_then(|command: Command| command.check(self.max_operations()).map(|()| command))
        {
            Err(failure) => reply!(Err::<(), _>(failure.into())),
            Ok(Command::Prepare) => reply!(self.prepare(backend)),
            Ok(Command::Enable { is_new }) => reply!(self.enable(backend, at, is_new)),
            Ok(Command::PrepareUpgrade) => reply!(self.prepare_upgrade(backend, at)),
            Ok(Command::Upgrade { cluster_id }) => reply!(self.upgrade(backend, at, cluster_id)),
            Ok(Command::SetClusterId { cluster_id }) => {
                self.set_cluster_id(backend, at, cluster_id);
                reply!(Ok(()));
            }
            Ok(Command::Member { node, edit }) => reply!(self.edit_member(backend, at, node, edit)),
            Ok(_) if !self.is_on() => reply!(Err::<(), _>(Failure::Off.into())),
            Ok(Command::Put(put)) => reply!(self.lone_put(backend, put, is_wanted)),
            Ok(Command::Txn(txn)) => reply!(self.txn(backend, &txn, is_wanted, Work::unlimited())),
            Ok(Command::Compact { revision }) => reply!(self.compact(revision)),
            Ok(Command::Bump { by }) => reply!(self.bump(by)),
            Ok(Command::Grant { lease, ttl }) => reply!(self.grant(backend, lease, ttl, at)),
            Ok(Command::Revoke { lease }) => reply!(self.revoke(backend, lease)),
            Ok(Command::Renew { leases }) => {
                reply!(Ok(leases.into_iter().map(|id| self.renew(backend, id, at)).collect::<Vec<_>>()));
            }
            Ok(Command::Expire { leases }) => reply!(self.expire(backend, &leases)),
            Ok(Command::Publish { node, url }) => {
                self.state.urls.insert(node, url);
                self.state.urls.retain(|_, url| !url.is_empty());
                reply!(Ok(()));
            }
            Ok(Command::Alarm { node, alarm }) => reply!(Ok(self.set_alarm(backend, node, alarm))),
            Ok(Command::EnterFormat5) => reply!(self.enter_format_5(backend).map(drop)),
            Ok(Command::Raise { revision }) => reply!(self.raise(backend, revision)),
            Ok(Command::QuotaAlarm { node }) => reply!(self.raise_quota_alarm(backend, node)),
            Ok(Command::CompactAll) => reply!(self.compact_all(backend)),
        }
        Ok(())
    }

    /// Answers a query of history. The store has applied the entries up to `applied`. Returns `false`, without an
    /// answer, if the query is beyond `reach`.
    pub(super) fn query(
        &mut self,
        backend: &mut Backend,
        applied: LogId,
        query: &[u8],
        reach: Reach,
        answer: &mut BytesMut,
    ) -> Result<bool, KvError> {
        macro_rules! answer {
            ($result:expr) => {{
                let result = $result;
                commands::encode_to(&self.response(applied, result)?, answer);
            }};
        }
        match commands::decode(query) {
            Err(failure) => answer!(Err::<(), _>(failure.into())),
            Ok(Query::State) => answer!(Ok(&self.state)),
            Ok(Query::Upgrade) => answer!(Ok(self.upgrade)),
            Ok(Query::Members) => answer!(Ok(&self.members)),
            Ok(_) if !self.is_on() => answer!(Err::<(), _>(Failure::Off.into())),
            Ok(Query::Slice { range, .. }) if range.keys.is_one() && range.revision <= 0 => {
                let Some(slice) = self.present_key(backend, &range, reach)? else { return Ok(false) };
                answer!(Ok(slice));
            }
            Ok(Query::ShortTxn(txn)) if !txn.may_be_short(self.state.revision) => {
                answer!(Err::<(), _>(Failure::TooMuchWork.into()));
            }
            Ok(query)
                if reach == Reach::Memory
                    && let answerer @ (Answerer::Applier | Answerer::Pool) = self.answerer(backend, &query) =>
            {
                if answerer == Answerer::Applier {
                    return Ok(false);
                }
                answer!(Err::<(), _>(Failure::TooMuchWork.into()));
            }
            Ok(Query::Slice { range, continues }) => answer!(self.checked_slice(backend, &range, continues)),
            Ok(Query::Txn(txn)) => answer!(self.read_txn(backend, &txn, BRIEF_WORK)),
            Ok(Query::ShortTxn(txn)) => answer!(self.read_txn(backend, &txn, txn.short_work())),
            Ok(Query::View { txn, wants_counts, ticket }) => {
                let Some(outcome) = self.hand_over(backend, txn, wants_counts, ticket, reach).transpose() else {
                    return Ok(false);
                };
                answer!(outcome);
            }
            Ok(Query::Cost { txn, is_brief }) => {
                answer!(self.cost(backend, &txn, if is_brief { BRIEF_WORK } else { MAX_WORK }));
            }
            Ok(Query::Changes { keys, from }) => answer!(self.changes(backend, &keys, from)),
            Ok(Query::ChangeSlice { ranges, from, with_previous }) => {
                answer!(self.change_slice(backend, &ranges.iter().collect(), from, with_previous));
            }
            Ok(Query::Lease { lease, with_keys }) => answer!(self.lease(backend, lease, with_keys)),
            Ok(Query::Leases) => answer!(Ok(self.monitor.leases().ids())),
        }
        Ok(true)
    }

    fn response<T: Serialize>(&self, at: LogId, result: Result<T, Stop>) -> Result<Response<T>, KvError> {
        let result = match result {
            Ok(result) => Ok(result),
            Err(Stop::Refused(failure)) => Err(failure),
            Err(Stop::Failed(error)) => return Err(error),
        };
        Ok(Response { index: at.index.0, term: at.term.0, revision: self.state.revision, result })
    }

    fn prepare(&mut self, backend: &Backend) -> Result<(), Stop> {
        if self.state.phase == Phase::Off {
            backend.raise_format(HISTORY)?;
            self.state.phase = Phase::Prepared;
        }
        Ok(())
    }

    /// Does not depend on [`prepare`](Self::prepare), which a node may have passed over while it ran an older version.
    fn enable(&mut self, backend: &Backend, at: LogId, is_new: bool) -> Result<(), Stop> {
        self.prepare(backend)?;
        if !self.is_on() {
            let is_empty =
                || backend.walk_keys((&[], None), &[], |_, _| Ok(ControlFlow::Break(()))).map(|found| found.is_none());
            let index = at.index.0.cast_signed();
            let (revision, compacted) = if is_new && is_empty()? { (1, -1) } else { (index, index) };
            self.state = State { phase: Phase::On, revision, compacted, ..State::default() };
            self.whole_from = compacted;
        }
        Ok(())
    }

    fn prepare_upgrade(&mut self, backend: &Backend, at: LogId) -> Result<(), Stop> {
        if self.upgrade == Phase::Off {
            backend.raise_format(SEPARATE_VALUES)?;
            self.upgrade = Phase::Prepared;
            self.publish_without_history(at);
        }
        Ok(())
    }

    /// Does not depend on [`prepare_upgrade`](Self::prepare_upgrade), for the same reason as [`enable`](Self::enable).
    fn upgrade(&mut self, backend: &mut Backend, at: LogId, cluster_id: u64) -> Result<(), Stop> {
        self.prepare_upgrade(backend, at)?;
        if !self.is_upgraded() {
            self.upgrade = Phase::On;
            self.set_cluster_id(backend, at, if self.is_on() { 0 } else { cluster_id });
        }
        Ok(())
    }

    fn set_cluster_id(&mut self, backend: &mut Backend, at: LogId, cluster_id: u64) {
        if self.is_upgraded() {
            self.cluster_id = cluster_id;
            backend.set_tagged(Tag::Meta, CLUSTER_ID_KEY, Some(cluster_id.to_be_bytes().into()));
            self.publish_without_history(at);
        }
    }

    fn edit_member(&mut self, backend: &mut Backend, at: LogId, node: u64, edit: MemberEdit) -> Result<(), Stop> {
        if !self.is_upgraded() {
            return Err(Failure::Malformed.into());
        }
        edit.apply(node, &mut self.members);
        backend.set_tagged(Tag::Meta, MEMBERS_KEY, Some(commands::encode(&self.members).into()));
        self.publish_without_history(at);
        Ok(())
    }

    /// With history, the end of the batch publishes the progress.
    fn publish_without_history(&self, at: LogId) {
        if self.state.phase == Phase::Off {
            self.publish_progress(at);
        }
    }

    fn compact(&mut self, revision: i64) -> Result<(), Stop> {
        let lacks_space = self.automatic_alarms().next().is_some();
        let state = &mut self.state;
        if revision <= state.compacted {
            return Err(Failure::Compacted.into());
        }
        if revision > state.revision {
            return Err(Failure::FutureRevision.into());
        }
        state.compacted = revision;
        // The changes at the mark stay, and no put could follow. So an empty revision frees what the last delete has kept.
        if lacks_space && revision == state.revision {
            (state.revision, state.compacted) = (revision + 1, revision + 1);
        }
        Ok(())
    }

    fn bump(&mut self, by: u32) -> Result<(), Stop> {
        // Two at least: a watch that has seen everything must be below the mark, too.
        let revision = self.state.revision + i64::from(by.max(2));
        if revision >= TOO_HIGH {
            return Err(Failure::TooLarge.into());
        }
        (self.state.revision, self.whole_from) = (revision, revision);
        // A gap in the feed, so that the watchers notice.
        self.batch = None;
        self.compact(revision)
    }

    fn grant(&self, backend: &mut Backend, lease: i64, ttl: i64, at: LogId) -> Result<i64, Stop> {
        if self.monitor.leases().ttl(lease).is_some() {
            return Err(Failure::LeaseExists.into());
        }
        if self.monitor.leases().count() >= MAX_LEASES {
            return Err(Failure::TooManyLeases.into());
        }
        Ok(self.set_lease(backend, lease, ttl.max(MIN_TTL), at))
    }

    /// A native put, delete or compare-and-swap, while history is on. A put ends the key's lease.
    pub(super) fn apply_native(&mut self, backend: &mut Backend, command: NativeCommand<'_>) -> Result<Reply, KvError> {
        let Some((key, value)) = command.key_and_value() else { return Ok(Reply::Refused(Refusal::Malformed)) };
        let stored = backend.stored(key)?;
        let current = backend.decode(stored.as_deref())?.map_or(0, |record| record.mod_revision.cast_unsigned());
        self.changes = 0;
        Ok(match command {
            NativeCommand::Cas { expected, .. } if expected != current => Reply::Mismatch { current },
            NativeCommand::Delete { .. } if stored.is_none() => Reply::Deleted { existed: false },
            NativeCommand::Delete { .. } => {
                self.change(backend, key, stored.as_deref(), None)?;
                self.monitor.count_delete();
                Reply::Deleted { existed: true }
            }
            _ => {
                self.change(backend, key, stored.as_deref(), Some((value, 0)))?;
                self.monitor.count_put();
                Reply::Written { revision: self.state.revision.cast_unsigned() }
            }
        })
    }

    /// Gives a key a value and a lease, or deletes it. `replaced` is its present record. The first change of a command
    /// begins a revision, and no key may change twice in one.
    fn change(
        &mut self,
        backend: &mut Backend,
        key: &[u8],
        replaced: Option<&[u8]>,
        put: Option<(&[u8], i64)>,
    ) -> Result<(), KvError> {
        let old = backend.decode(replaced)?;
        // Inline values are copied into history now, or when their key changes next.
        let copied = old.map_or(0, |old| old.inline_value().len());
        let length = put.map_or(0, |(value, _)| value.len());
        self.written += change_bytes(key.len(), copied + length);
        self.state.revision += i64::from(self.changes == 0);
        let id = ChangeId { revision: self.state.revision, number: self.changes };
        self.changes += 1;
        if old.is_some() != put.is_some() {
            self.counts.add(key, id.revision, if put.is_some() { 1 } else { -1 });
        }
        let header = Undo { is_delete: put.is_none(), key, replaced }.header();
        backend.append_tagged(Tag::Change, &id.encode(), &[&header, key, replaced.unwrap_or_default()]);
        by_key::write_at(key, id.revision, &mut self.index_key);
        backend.append_tagged(Tag::ByKey, &self.index_key, &[&id.number.to_be_bytes()]);
        let (before, after) = (old.map_or(0, |old| old.lease), put.map_or(0, |(_, lease)| lease));
        for (lease, entry) in [(before, None), (after, Some(Vec::new()))] {
            if lease != 0 && before != after {
                backend.set_tagged(Tag::Leased, &[&lease.to_be_bytes(), key].concat(), entry);
            }
        }
        if before != 0 {
            self.monitor.leases().detach(before, change_bytes(key.len(), copied));
        }
        if after != 0 {
            self.monitor.leases().attach(after, self.bytes_in_lease(key, length));
        }
        let new = put.map(|(value, lease)| {
            let (create_revision, version) = old.map_or((id.revision, 0), |old| (old.create_revision, old.version));
            let version = version.saturating_add(1);
            Record { mod_revision: id.revision, create_revision, version, lease, value: Value::Inline(value) }
        });
        self.collect(backend, key, old, new)?;
        match new {
            Some(record) if self.is_upgraded() => backend.put_separately(key, record, id.number),
            Some(record) => backend.put_record(key, record),
            None => backend.delete(key),
        }
        Ok(())
    }

    /// What the end of a lease will write for a key that now gets a value of this length.
    fn bytes_in_lease(&self, key: &[u8], length: usize) -> u64 {
        change_bytes(key.len(), if self.is_upgraded() { 0 } else { length })
    }
}
