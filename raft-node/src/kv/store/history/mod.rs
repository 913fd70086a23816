//! The store's [history](crate::kv::history): its state, and what its commands and queries do.
//!
//! A change stores the record that it has replaced. So a key at revision R is what its first change after R has replaced,
//! or else its present record, and reading the present costs what it does without history.
//!
//! What a command does depends only on the compaction mark, never on what this node has removed.

mod changes;
mod cost;
mod gaps;
mod leases;
mod range;
mod txn;
mod work;

use std::ops::ControlFlow;
use std::time::Instant;

use bytes::BytesMut;
use raft_core::LogId;
use serde::Serialize;

use super::KvStore;
use super::lookup::Reach;
use crate::kv::base::error::KvError;
use crate::kv::db::layout::{BY_KEY, CHANGE, LEASE_KEY, LEASED, META, STATE_KEY};
use crate::kv::db::open;
use crate::kv::db::record::{ChangeId, Record, Undo, by_key};
use crate::kv::history::{self, Command, Failure, MAX_LEASES, MIN_TTL, Op, Phase, Progress, Query, Response, State};
use crate::kv::history::{BRIEF_WORK, Leases, MAX_WORK, change_bytes};
use crate::kv::{MAX_KEY_BYTES, Reply};
use crate::{Replies, kv};
pub(crate) use leases::encode_lease;
use leases::load_lease;
use work::Work;

/// What a store has in memory of its history.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) state: State,
    /// Changes in the revision that is being made.
    changes: u32,
    /// From this revision on, this node has removed nothing. At most the compaction mark.
    whole_from: i64,
    /// Before this change, it has removed everything.
    swept_to: Option<ChangeId>,
    /// Bytes of changes that were removed since the files were last rewritten.
    removed: u64,
    /// See [`Progress::written`].
    pub(super) written: u64,
    /// Later revisions are only in the buffers; and the same once `flushing` is written.
    stored_revision: i64,
    flushing_revision: i64,
    pub(super) is_untouched: bool,
    /// Bytes of the replies in the batch that is being applied.
    pub(super) reply_bytes: usize,
}

impl History {
    pub(super) fn is_on(&self) -> bool {
        self.state.phase == Phase::On
    }

    /// Whether the leader has found that the disks are full.
    fn is_full(&self) -> bool {
        self.state.alarms.values().any(|alarm| *alarm == history::Alarm::Automatic)
    }

    /// Takes in a key under [`META`]. Returns `false` if it cannot be decoded.
    fn load(&mut self, leases: &mut Leases, key: &[u8], value: &[u8]) -> bool {
        if let Some(id) = key.strip_prefix(&[LEASE_KEY]) {
            return load_lease(leases, id, value);
        }
        let state = history::decode::<State>(value).ok().filter(|_| key == STATE_KEY);
        // Far from an overflow.
        let is_sane = |state: &State| (-1..=state.revision).contains(&state.compacted) && state.revision < 1 << 62;
        state.filter(is_sane).map(|state| self.state = state).is_some()
    }

    pub(super) fn flush_done(&mut self) {
        self.stored_revision = self.flushing_revision;
    }
}

/// Whether a snapshot's item under one of history's tags can be decoded.
pub(super) fn is_valid(tag: u8, key: &[u8], value: &[u8]) -> bool {
    let is_undo =
        |undo: Undo<'_>| undo.key.len() <= MAX_KEY_BYTES && undo.replaced.is_none_or(|it| Record::decode(it).is_some());
    match tag {
        CHANGE => ChangeId::decode(key).is_some() && Undo::decode(value).is_some_and(is_undo),
        BY_KEY => by_key::key(key).is_some() && value.len() == size_of::<u32>(),
        LEASED => (9..=8 + MAX_KEY_BYTES).contains(&key.len()),
        _ => History::default().load(&mut Leases::default(), key, value),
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

impl KvStore {
    /// Reads the state and the leases of a store that was opened or restored. Each lease gets its whole time to live.
    pub(super) fn load_history(&mut self) -> Result<(), KvError> {
        let mut history = History { is_untouched: self.applied == LogId::ZERO, ..History::default() };
        history.written = self.history.written;
        let mut leases = Leases::default();
        let load = |key: &[u8], value: &[u8]| {
            let loaded = history.load(&mut leases, key, value).then_some(ControlFlow::<()>::Continue(()));
            loaded.ok_or_else(|| self.damaged("the state of its history cannot be decoded"))
        };
        self.walk_tag(META, (&[], None), Reach::Disk, load)?;
        self.load_lease_sizes(&mut leases)?;
        std::mem::swap(&mut *self.monitor.leases(), &mut leases);
        if history.state.phase == Phase::Off
            && open::allows_history(&self.db).map_err(|e| self.database("reading its format", e))?
        {
            history.state.phase = Phase::Prepared;
        }
        let State { revision, compacted, .. } = history.state;
        self.history =
            History { whole_from: compacted, stored_revision: revision, flushing_revision: revision, ..history };
        self.publish_progress();
        Ok(())
    }

    /// Adds the state to the active buffer, which is about to be written.
    pub(super) fn save_history(&mut self) {
        if self.history.state.phase != Phase::Off {
            self.active.tagged.set(META, STATE_KEY, Some(history::encode(&self.history.state).into()));
            self.history.flushing_revision = self.history.state.revision;
        }
    }

    pub(super) fn publish_progress(&self) {
        let History { state, is_untouched, written, .. } = &self.history;
        let mut leases = self.monitor.leases();
        leases.enter_term(self.applied.term.0, Instant::now);
        let (count, largest_lease, lease_reserve) = (leases.count(), leases.largest(), leases.reserve());
        drop(leases);
        self.monitor.set_progress(Progress {
            phase: state.phase,
            index: self.applied.index.0,
            term: self.applied.term.0,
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
    pub(super) fn apply_to_history(&mut self, at: LogId, command: &[u8], replies: &mut Replies) -> Result<(), KvError> {
        let is_wanted = replies.wanted();
        macro_rules! reply {
            ($result:expr) => {{
                let result = $result;
                let response = self.response(at, result)?;
                replies.push_with(|bytes| history::encode_to(&response, bytes));
            }};
        }
        self.history.changes = 0;
        match history::decode(command).and_then(|command: Command| command.check().map(|()| command)) {
            Err(failure) => reply!(Err::<(), _>(failure.into())),
            Ok(Command::Prepare) => reply!(self.prepare()),
            Ok(Command::Enable { is_new }) => reply!(self.enable(at, is_new)),
            Ok(_) if !self.history.is_on() => reply!(Err::<(), _>(Failure::Off.into())),
            Ok(Command::Put(put)) => reply!(self.lone_put(put, is_wanted)),
            Ok(Command::Txn(txn)) => reply!(self.txn(&txn, is_wanted, Work::unlimited())),
            Ok(Command::Compact { revision }) => reply!(self.compact(revision)),
            Ok(Command::Bump { by }) => reply!(self.bump(by)),
            Ok(Command::Grant { lease, ttl }) => reply!(self.grant(lease, ttl, at)),
            Ok(Command::Revoke { lease }) => reply!(self.revoke(lease)),
            Ok(Command::Renew { leases }) => {
                reply!(Ok(leases.into_iter().map(|id| self.renew(id, at)).collect::<Vec<_>>()));
            }
            Ok(Command::Expire { leases }) => reply!(self.expire(&leases)),
            Ok(Command::Publish { node, url }) => {
                self.history.state.urls.insert(node, url);
                self.history.state.urls.retain(|_, url| !url.is_empty());
                reply!(Ok(()));
            }
            Ok(Command::Alarm { node, alarm }) => {
                let alarms = &mut self.history.state.alarms;
                let before = if let Some(alarm) = alarm { alarms.insert(node, alarm) } else { alarms.remove(&node) };
                reply!(Ok(before.is_some()));
            }
        }
        Ok(())
    }

    /// Answers a query of history. Returns `false`, without an answer, if that is beyond `reach`.
    pub(super) fn query_history(&mut self, query: &[u8], reach: Reach, answer: &mut BytesMut) -> Result<bool, KvError> {
        macro_rules! answer {
            ($result:expr) => {{
                let result = $result;
                history::encode_to(&self.response(self.applied, result)?, answer);
            }};
        }
        match history::decode(query) {
            Err(failure) => answer!(Err::<(), _>(failure.into())),
            Ok(Query::State) => answer!(Ok(&self.history.state)),
            Ok(_) if !self.history.is_on() => answer!(Err::<(), _>(Failure::Off.into())),
            Ok(Query::Slice { range, .. }) if range.keys.is_one() && range.revision <= 0 => {
                let Some(slice) = self.present_key(&range, reach)? else { return Ok(false) };
                answer!(Ok(slice));
            }
            Ok(Query::Changes { keys, from }) if reach == Reach::Disk || self.is_recent(from) => {
                answer!(self.changes(&keys, from));
            }
            Ok(_) if reach == Reach::Memory => return Ok(false),
            Ok(Query::Slice { range, continues }) => answer!(self.checked_slice(&range, continues)),
            Ok(Query::Txn(txn)) => answer!(self.read_txn(&txn, BRIEF_WORK)),
            Ok(Query::LongTxn(txn)) => answer!(self.read_txn(&txn, MAX_WORK)),
            Ok(Query::Cost { txn, is_brief }) => answer!(self.cost(&txn, if is_brief { BRIEF_WORK } else { MAX_WORK })),
            Ok(Query::Changes { .. }) => answer!(Err::<(), _>(Failure::Malformed.into())),
            Ok(Query::Lease { lease, with_keys }) => answer!(self.lease(lease, with_keys)),
            Ok(Query::Leases) => answer!(Ok(self.monitor.leases().ids())),
            Ok(Query::Sweep { below, frees_space }) => answer!(self.sweep(below, frees_space)),
        }
        Ok(true)
    }

    fn response<T: Serialize>(&self, at: LogId, result: Result<T, Stop>) -> Result<Response<T>, KvError> {
        let result = match result {
            Ok(result) => Ok(result),
            Err(Stop::Refused(failure)) => Err(failure),
            Err(Stop::Failed(error)) => return Err(error),
        };
        Ok(Response { index: at.index.0, term: at.term.0, revision: self.history.state.revision, result })
    }

    /// Whether a command of history can be carried out in microseconds.
    pub(super) fn is_history_at_hand(&self, command: &[u8]) -> bool {
        match history::decode(command) {
            Ok(Command::Put(put)) => self.is_short_and_cached(&put.key),
            Ok(Command::Txn(txn)) => {
                txn.is_short()
                    && txn.compare.iter().all(|compare| self.is_short_and_cached(&compare.keys.start))
                    && txn.ops().all(|op| match op {
                        Op::Range(range) => range.revision == 0 && self.is_short_and_cached(&range.keys.start),
                        Op::Put(put) => self.is_short_and_cached(&put.key),
                        Op::Delete { .. } | Op::Txn(_) => false,
                    })
            }
            _ => false,
        }
    }

    fn prepare(&mut self) -> Result<(), Stop> {
        if self.history.state.phase == Phase::Off {
            open::allow_history(&self.db, &self.identity).map_err(|e| self.database("raising its format", e))?;
            self.history.state.phase = Phase::Prepared;
        }
        Ok(())
    }

    /// Does not depend on [`prepare`](Self::prepare), which a node may have passed over while it ran an older version.
    fn enable(&mut self, at: LogId, is_new: bool) -> Result<(), Stop> {
        self.prepare()?;
        if !self.history.is_on() {
            let is_empty =
                || self.walk_keys((&[], None), &[], |_, _| Ok(ControlFlow::Break(()))).map(|found| found.is_none());
            let index = at.index.0.cast_signed();
            let (revision, compacted) = if is_new && is_empty()? { (1, -1) } else { (index, index) };
            self.history.state = State { phase: Phase::On, revision, compacted, ..State::default() };
            self.history.whole_from = compacted;
        }
        Ok(())
    }

    fn compact(&mut self, revision: i64) -> Result<(), Stop> {
        let (is_full, state) = (self.history.is_full(), &mut self.history.state);
        if revision <= state.compacted {
            return Err(Failure::Compacted.into());
        }
        if revision > state.revision {
            return Err(Failure::FutureRevision.into());
        }
        state.compacted = revision;
        // The changes at the mark stay, and no put could follow. So an empty revision frees what the last delete has kept.
        if is_full && revision == state.revision {
            (state.revision, state.compacted) = (revision + 1, revision + 1);
        }
        Ok(())
    }

    fn bump(&mut self, by: u32) -> Result<(), Stop> {
        // Two at least: a watch that has seen everything must be below the mark, too.
        let revision = self.history.state.revision + i64::from(by.max(2));
        if revision >= 1 << 61 {
            return Err(Failure::TooLarge.into());
        }
        (self.history.state.revision, self.history.whole_from) = (revision, revision);
        self.compact(revision)
    }

    fn grant(&mut self, lease: i64, ttl: i64, at: LogId) -> Result<i64, Stop> {
        if self.monitor.leases().ttl(lease).is_some() {
            return Err(Failure::LeaseExists.into());
        }
        if self.monitor.leases().count() >= MAX_LEASES {
            return Err(Failure::TooManyLeases.into());
        }
        Ok(self.set_lease(lease, ttl.max(MIN_TTL), at))
    }

    /// A native put, delete or compare-and-swap, while history is on. A put ends the key's lease.
    pub(super) fn apply_native(&mut self, command: kv::Command<'_>) -> Result<Reply, KvError> {
        let Some((key, value)) = command.key_and_value() else { return Ok(Reply::Refused(kv::Refusal::Malformed)) };
        let stored = self.stored(key)?;
        let current = self.decode(stored.as_deref())?.map_or(0, |record| record.mod_revision.cast_unsigned());
        self.history.changes = 0;
        Ok(match command {
            kv::Command::Cas { expected, .. } if expected != current => Reply::Mismatch { current },
            kv::Command::Delete { .. } if stored.is_none() => Reply::Deleted { existed: false },
            kv::Command::Delete { .. } => {
                self.change(key, stored.as_deref(), None)?;
                Reply::Deleted { existed: true }
            }
            _ => {
                self.change(key, stored.as_deref(), Some((value, 0)))?;
                Reply::Written { revision: self.history.state.revision.cast_unsigned() }
            }
        })
    }

    /// Gives a key a value and a lease, or deletes it. `replaced` is its present record. The first change of a command
    /// begins a revision, and no key may change twice in one.
    fn change(&mut self, key: &[u8], replaced: Option<&[u8]>, put: Option<(&[u8], i64)>) -> Result<(), KvError> {
        let old = self.decode(replaced)?;
        let old_length = old.map_or(0, |old| old.value.len());
        let length = put.map_or(0, |(value, _)| value.len());
        let History { state, changes, written, .. } = &mut self.history;
        *written += change_bytes(key.len(), old_length + length);
        state.revision += i64::from(*changes == 0);
        let id = ChangeId { revision: state.revision, number: *changes };
        *changes += 1;
        let tagged = &mut self.active.tagged;
        tagged.set(CHANGE, &id.encode(), Some(Undo { is_delete: put.is_none(), key, replaced }.encode()));
        tagged.set(BY_KEY, &by_key::at(key, id.revision), Some(id.number.to_be_bytes().into()));
        let (before, after) = (old.map_or(0, |old| old.lease), put.map_or(0, |(_, lease)| lease));
        for (lease, entry) in [(before, None), (after, Some(Vec::new()))] {
            if lease != 0 && before != after {
                tagged.set(LEASED, &[&lease.to_be_bytes(), key].concat(), entry);
            }
        }
        if before != 0 {
            self.monitor.leases().detach(before, change_bytes(key.len(), old_length));
        }
        if after != 0 {
            self.monitor.leases().attach(after, change_bytes(key.len(), length));
        }
        match put {
            Some((value, lease)) => {
                let (create_revision, version) = old.map_or((id.revision, 0), |old| (old.create_revision, old.version));
                let version = version.saturating_add(1);
                let record = Record { mod_revision: id.revision, create_revision, version, lease, value };
                let first = record.to_parts(&mut self.key);
                self.active.put(key, first, &self.key);
            }
            None => self.active.delete(key),
        }
        Ok(())
    }

    /// A copy of a key's present record.
    fn stored(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        let copy = |found: Option<(u64, &[u8])>| found.map(|(first, rest)| [&first.to_be_bytes(), rest].concat());
        Ok(self.look_up(key, Reach::Disk, false, copy)?.flatten())
    }

    fn decode<'a>(&self, stored: Option<&'a [u8]>) -> Result<Option<Record<'a>>, KvError> {
        stored.map(|stored| self.record(stored)).transpose()
    }
}
