//! The store itself: the newest changes in memory, everything else in a RocksDB, where the mutations of many batches and the
//! applied index become visible together.

pub(super) mod bump;
mod checksum;
mod history;
pub(super) mod import;
mod lookup;
mod scan;
mod snapshot;
mod staging;
#[cfg(test)]
mod testing;

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, EntryRef, GroupId, LogId, LogIndex, SnapshotMeta, Term};
use raft_node_api::kv::check_key;
use raft_storage::{Pace, head_start};
use rocksdb::{DB, Direction, IteratorMode, Range, ReadOptions};

use crate::kv::base::error::KvError;
use crate::kv::base::identity::KvIdentity;
use crate::kv::base::monitor::KvMonitor;
use crate::kv::buffer::recent::Recent;
use crate::kv::buffer::{AT_ONCE, Buffer, OVERHEAD};
use crate::kv::db::backpressure::{Stall, Throttle, may_flush_early, stall, waiting};
use crate::kv::db::collector::{Collector, Usage};
use crate::kv::db::files;
use crate::kv::db::flush::{Flusher, Full};
use crate::kv::db::ingestion::URGENT_FROM;
use crate::kv::db::layout::{APPLIED, PREFIX, SESSION, group_key};
use crate::kv::db::open::{self, KvOptions};
use crate::kv::db::record::Record;
use crate::kv::db::scrub::scrub;
use crate::kv::history::{Phase, is_marked};
use crate::kv::{Answer, Command, MAX_SESSION_REPLIES, MAX_SESSIONS, MAX_VALUE_BYTES, Query, Refusal, Reply};
use crate::sessions::{SessionLimits, Sessions, Ticket};
use crate::{Cut, Replies, RestoreError, Staged, Stager, StateMachine, Work};
use history::History;
use lookup::Reach;
use snapshot::{KvCut, NoCut};
use staging::{Content, Staging};

/// The key-value store as a [`StateMachine`].
///
/// A key's newest change is in `active`, else in `flushing`, else in the database, some of which `recent` caches.
/// `applied` covers all three, the applied index in the database only what is in the database.
pub struct KvStore {
    pub(super) db: Arc<DB>,
    dir: PathBuf,
    identity: KvIdentity,
    /// The space that counts, and the snapshot that it was restored from, if any.
    space: GroupId,
    restored: Option<SnapshotMeta>,
    /// Makes files of the snapshots that arrive.
    staging: Arc<Staging>,
    applied: LogId,
    /// Index up to which the state is durable, and up to which it will be once `flushing` is written.
    flushed: LogIndex,
    flushing_to: LogIndex,
    /// Takes the changes.
    active: Buffer,
    /// Is being written to the database.
    pub(super) flushing: Option<Arc<Buffer>>,
    throttle: Throttle,
    monitor: KvMonitor,
    flusher: Flusher,
    /// Is dropped after `flusher`, which could not flush without it.
    pub(super) collector: Collector,
    recent: Recent,
    /// A snapshot is to be cut as soon as no buffer is being written: see `can_cut`.
    cut_is_wanted: bool,
    checksum: Option<checksum::Computation>,
    sessions: Sessions<Reply>,
    history: History,
    /// Bytes of log entries that a crash would have to replay, `flushing` not counted.
    replay_bytes: usize,
    /// Part of the limits by which the first buffer is written out before it is full, so that nodes take turns. Then
    /// zero.
    ahead: f64,
    /// `active` holds only a part of a batch. If applying the rest failed, nothing may be written any more.
    torn: bool,
    options: KvOptions,
    /// For reads of what RocksDB has in memory, and nothing else.
    at_hand: ReadOptions,
    /// A key or a record under construction; kept for its capacity.
    key: Vec<u8>,
}

impl KvStore {
    /// Opens the store in `dir`, which is created if it does not exist.
    ///
    /// # Errors
    /// When the directory is another node's, in use, damaged, or from a newer version; see [`KvError`].
    pub fn open(dir: impl AsRef<Path>, identity: &KvIdentity, options: &KvOptions) -> Result<Self, KvError> {
        let dir = dir.as_ref();
        let db = Arc::new(open::open(dir, identity, options)?);
        // Only now: the open database locks the directory.
        files::clear_away(dir);
        let no_thread = |source| KvError::Directory { dir: dir.to_owned(), source };
        let monitor = KvMonitor::new(dir);
        let flusher = Flusher::start(db.clone(), dir.to_owned(), options, monitor.clone()).map_err(no_thread)?;
        let collector = Collector::start(db.clone(), options, monitor.clone()).map_err(no_thread)?;
        let mut store = KvStore {
            db,
            dir: dir.to_owned(),
            identity: identity.clone(),
            space: GroupId::FIRST,
            restored: None,
            staging: Arc::new(Staging::new(dir, options)),
            applied: LogId::ZERO,
            flushed: LogIndex::ZERO,
            flushing_to: LogIndex::ZERO,
            active: Buffer::default(),
            flushing: None,
            throttle: Throttle::default(),
            monitor,
            flusher,
            collector,
            recent: Recent::new(options.value_cache_bytes),
            cut_is_wanted: false,
            checksum: None,
            sessions: Sessions::new(SessionLimits {
                sessions: MAX_SESSIONS,
                replies: MAX_SESSION_REPLIES,
                ..SessionLimits::default()
            }),
            history: History::default(),
            replay_bytes: 0,
            ahead: head_start(identity.node, GroupId::FIRST),
            torn: false,
            options: options.clone(),
            at_hand: lookup::at_hand(),
            key: Vec::new(),
        };
        (store.space, store.restored) = store.read_space()?;
        store.staging.begin_behind(store.space);
        store.applied = store.read_applied()?;
        store.flushed = store.applied.index;
        store.read_sessions()?;
        store.load_history()?;
        // In this order: dropping a file may remove a tombstone, but not the data that it deletes. Clearing deletes
        // such data again.
        snapshot::drop_files_of_other_spaces(&store.db, store.space)
            .and_then(|()| snapshot::clear_other_spaces(&store.db, store.space))
            .map_err(|e| store.database("clearing away", e))?;
        if store.restored.is_some() {
            // The node may have stopped before that was done.
            store.collector.sweep_before(store.space);
        }
        Ok(store)
    }

    /// A handle with which to watch the store after it has been given to a node.
    pub fn monitor(&self) -> KvMonitor {
        self.monitor.clone()
    }

    /// One pass over the store's files, for [`Builder::scrub_also`](crate::Builder::scrub_also).
    #[doc(hidden)]
    pub fn scrub(&self) -> impl FnMut(Pace<'_>) -> bool + Send + use<> {
        let (db, monitor) = (Arc::downgrade(&self.db), self.monitor());
        move |pace| scrub(&db, &monitor, pace)
    }

    /// Term and index of the last entry that the state contains.
    pub fn applied_id(&self) -> LogId {
        self.applied
    }

    /// Makes everything durable that was applied so far.
    ///
    /// # Errors
    /// When RocksDB fails: the node must stop.
    pub fn flush(&mut self) -> Result<(), KvError> {
        self.finish_flush()?;
        self.begin_flush();
        self.finish_flush()
    }

    /// Begins to write out the active buffer, unless there is nothing to write, or only a part of a batch. No other may
    /// be under way.
    fn begin_flush(&mut self) {
        if self.torn || (self.replay_bytes == 0 && self.active.is_empty()) {
            return;
        }
        self.ahead = 0.0;
        self.active.set_sessions(self.sessions.take_changed());
        self.save_history();
        let next = self.active.next();
        let buffer = Arc::new(std::mem::replace(&mut self.active, next));
        self.replay_bytes = 0;
        self.flushing_to = self.applied.index;
        self.throttle.adjust(waiting(&self.db));
        self.flusher.begin(Full { space: self.space, buffer: buffer.clone(), applied: self.applied });
        self.flushing = Some(buffer);
    }

    fn finish_flush(&mut self) -> Result<(), KvError> {
        if self.flushing.is_some() {
            self.flusher.wait()?;
            self.flush_done();
        }
        Ok(())
    }

    fn flush_done(&mut self) {
        self.flusher.forget(self.flushing.take());
        self.recent.expire();
        self.history.flush_done();
        self.flushed = self.flushing_to;
        self.note_buffered();
    }

    fn note_buffered(&self) {
        self.monitor.set_buffered(self.active.bytes() + self.flushing.as_ref().map_or(0, |buffer| buffer.bytes()));
    }

    /// Takes note of a flush that is done.
    fn poll_flush(&mut self) -> Result<(), KvError> {
        if self.flushing.is_some()
            && let Some(result) = self.flusher.poll()
        {
            result?;
            self.flush_done();
        }
        Ok(())
    }

    /// How full the active buffer is: 1 at the first of its limits.
    fn fill(&self) -> f64 {
        let share = |bytes: usize, limit: usize| bytes as f64 / limit.max(1) as f64;
        let KvOptions { write_buffer_bytes, max_replay_bytes, .. } = self.options;
        share(self.active.bytes(), write_buffer_bytes).max(share(self.replay_bytes, max_replay_bytes))
    }

    /// Slows writes down if compactions are behind. The next batch has so many `bytes`.
    fn wait_for_turn(&mut self, bytes: usize) {
        if self.throttle.is_on() {
            self.throttle.adjust(waiting(&self.db));
            std::thread::sleep(self.throttle.admit(bytes, Instant::now()));
        }
    }

    /// Slows writes down if the active buffer is full while the one before is still being written. `before` is the
    /// [`fill`](Self::fill) before the last batch.
    fn keep_step(&mut self, before: f64) -> Result<(), KvError> {
        if self.flushing.is_none() {
            return self.flusher.check().and_then(|()| self.monitor.check());
        }
        let after = self.fill();
        if after >= URGENT_FROM {
            self.flusher.hurry();
        }
        let outcome = match stall(before, after) {
            Stall::Off => self.flusher.poll(),
            Stall::Share(share) => self.flusher.wait_a_while(share),
            Stall::Full => Some(self.flusher.wait()),
        };
        outcome.map_or(Ok(()), |result| result.map(|()| self.flush_done()))
    }

    /// Whether the active buffer is large, or a crash would cost a long replay, once both have grown by `bytes`.
    fn is_due(&self, bytes: usize) -> bool {
        let reaches = |used: usize, limit: usize| used + bytes >= limit - (limit as f64 * self.ahead) as usize;
        reaches(self.active.bytes(), self.options.write_buffer_bytes)
            || reaches(self.replay_bytes, self.options.max_replay_bytes)
    }

    /// Begins to write out the active buffer when that [is due](Self::is_due).
    fn flush_if_due(&mut self) {
        let (buffer, replay) = (self.options.write_buffer_bytes, self.options.max_replay_bytes);
        // The buffer is held back for `cut`, which writes it out. If `cut` is not called, the buffer is written out
        // here once it has reached four times its limits.
        let is_spoken_for = self.cut_is_wanted
            && self.active.bytes() < buffer.saturating_mul(4)
            && self.replay_bytes < replay.saturating_mul(4);
        if self.flushing.is_none() && !is_spoken_for && self.is_due(0) {
            self.begin_flush();
        }
    }

    fn cut_with(&mut self, with_history: bool) -> Result<Box<dyn Cut>, KvError> {
        self.cut_is_wanted = false;
        self.finish_flush()?;
        self.begin_flush();
        let (buffer, compacted) = (self.flushing.clone(), with_history.then_some(self.history.state.compacted));
        Ok(match KvCut::begin(self.db.clone(), self.space, buffer, compacted, self.collector.hold(), self.monitor()) {
            Ok(cut) => Box::new(cut),
            Err(error) => Box::new(NoCut(error)),
        })
    }

    /// Replaces the state by a snapshot that was made into files.
    fn take_over(&mut self, meta: &SnapshotMeta, (space, files): Content) -> Result<(), KvError> {
        self.finish_flush()?;
        files.ingest_anywhere(&self.db).map_err(|error| error.of_store(&self.dir, "restoring"))?;
        snapshot::switch(self, &self.identity, space, meta)?;
        // From here on the new state counts, and nothing of the old one must be written any more.
        self.active = Buffer::default();
        self.note_buffered();
        self.recent.expire();
        (self.replay_bytes, self.torn, self.cut_is_wanted) = (0, false, false);
        (self.space, self.restored) = (space, Some(meta.clone()));
        (self.applied, self.flushed) = (meta.last, meta.last.index);
        self.sessions.clear();
        self.read_sessions()?;
        self.load_history()?;
        // Only when the tombstones are in a file does RocksDB give back the room of the old state, which the next
        // snapshot may need.
        let cleared = snapshot::clear_other_spaces(&self.db, space).and_then(|()| self.db.flush());
        self.collector.sweep_before(space);
        cleared.map_err(|e| self.database("clearing away", e))
    }

    fn read_space(&self) -> Result<(GroupId, Option<SnapshotMeta>), KvError> {
        match self.db.get_pinned(snapshot::RESTORED_KEY).map_err(|e| self.database("reading where it came from", e))? {
            None => Ok((GroupId::FIRST, None)),
            Some(value) => match snapshot::decode_restored(&value) {
                Some((space, meta)) => Ok((space, Some(meta))),
                None => Err(self.damaged("where it came from cannot be decoded")),
            },
        }
    }

    fn read_applied(&self) -> Result<LogId, KvError> {
        let key = group_key(self.space, APPLIED);
        let value = self.db.get_pinned(key).map_err(|e| self.database("reading the applied index", e))?;
        let Some(value) = value else { return Ok(LogId::ZERO) };
        let Ok(bytes) = <[u8; 16]>::try_from(&value[..]) else {
            return Err(self.damaged("the applied index has the wrong length"));
        };
        let (term, index) = (u128::from_be_bytes(bytes) >> 64, u128::from_be_bytes(bytes));
        Ok(LogId::new(Term(term as u64), LogIndex(index as u64)))
    }

    fn read_sessions(&mut self) -> Result<(), KvError> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(group_key(self.space, SESSION + 1));
        let from = group_key(self.space, SESSION);
        let stored = self.db.iterator_opt(IteratorMode::From(&from, Direction::Forward), options);
        for item in stored {
            let (key, value) = item.map_err(|e| self.database("reading sessions", e))?;
            if !load_session(&mut self.sessions, &key, &value) {
                return Err(self.damaged("a session cannot be decoded"));
            }
        }
        Ok(())
    }

    fn apply_command(&mut self, entry: &EntryRef<'_>) -> Result<Reply, KvError> {
        let Ok(command) = Command::decode(entry.payload) else {
            return Ok(Reply::Refused(Refusal::Malformed));
        };
        match command {
            Command::Register => Ok(Reply::Registered { session: self.sessions.register(entry.id()) }),
            Command::EndSession { session } => {
                self.sessions.end(session);
                Ok(Reply::Ended)
            }
            Command::InSession { session, serial, first_unanswered, command } => {
                self.apply_once(Ticket { session, serial, first_unanswered }, entry.id(), command)
            }
            data => match data.check(MAX_VALUE_BYTES) {
                Ok(()) => self.apply_data(data, entry.index.0),
                Err(refusal) => Ok(Reply::Refused(refusal)),
            },
        }
    }

    fn apply_once(&mut self, ticket: Ticket, at: LogId, command: &[u8]) -> Result<Reply, KvError> {
        // A command that is refused for itself leaves its session as it was.
        let command = match Command::decode_inner(command).and_then(|it| it.check(MAX_VALUE_BYTES).map(|()| it)) {
            Ok(command) => command,
            Err(refusal) => return Ok(Reply::Refused(refusal)),
        };
        let reply = match self.sessions.admit(ticket, at) {
            Ok(Some(reply)) => return Ok(*reply),
            Ok(None) => self.apply_data(command, at.index.0)?,
            Err(refused) => return Ok(Reply::Refused(refused.into())),
        };
        self.sessions.record(ticket, reply);
        Ok(reply)
    }

    /// A put, a delete or a compare-and-swap; nothing else comes here.
    fn apply_data(&mut self, command: Command<'_>, revision: u64) -> Result<Reply, KvError> {
        if self.history.is_on() {
            return self.apply_native(command);
        }
        if std::mem::take(&mut self.history.is_untouched) {
            self.publish_progress();
        }
        match command {
            Command::Put { key, value } => {
                self.active.put(key, revision, value);
                Ok(Reply::Written { revision })
            }
            Command::Delete { key } => {
                let existed = self.revision(key)? != 0;
                if existed {
                    self.active.delete(key);
                }
                Ok(Reply::Deleted { existed })
            }
            Command::Cas { key, expected, value } => {
                let current = self.revision(key)?;
                if current != expected {
                    return Ok(Reply::Mismatch { current });
                }
                self.active.put(key, revision, value);
                Ok(Reply::Written { revision })
            }
            Command::Register | Command::InSession { .. } | Command::EndSession { .. } => {
                Ok(Reply::Refused(Refusal::Malformed))
            }
        }
    }

    /// The revision of a key; 0: absent.
    fn revision(&mut self, key: &[u8]) -> Result<u64, KvError> {
        let revision = self.look_up_record(key, Reach::Disk, false, |found| found.map(|record| record.mod_revision))?;
        Ok(revision.flatten().unwrap_or_default().cast_unsigned())
    }

    /// Answers with the value of a key. Returns `false`, without an answer, if that is beyond `reach`.
    fn get(&mut self, key: &[u8], reach: Reach, answer: &mut BytesMut) -> Result<bool, KvError> {
        let answered = self.look_up_record(key, reach, true, |found| match found {
            None => Answer::Absent.encode_to(answer),
            Some(Record { mod_revision, value, .. }) => {
                Answer::Value { revision: mod_revision.cast_unsigned(), value }.encode_to(answer);
            }
        });
        Ok(answered?.is_some())
    }

    fn split<'v>(&self, stored: &'v [u8]) -> Result<(u64, &'v [u8]), KvError> {
        let (revision, value) = stored.split_first_chunk().ok_or_else(|| self.damaged("a value without a revision"))?;
        Ok((u64::from_be_bytes(*revision), value))
    }

    fn record<'v>(&self, stored: &'v [u8]) -> Result<Record<'v>, KvError> {
        Record::decode(stored).ok_or_else(|| self.damaged("a value without a revision"))
    }

    fn damaged(&self, what: &str) -> KvError {
        self.monitor.fail(KvError::Damaged { dir: self.dir.clone(), what: what.to_owned() })
    }

    fn database(&self, doing: &'static str, source: rocksdb::Error) -> KvError {
        self.monitor.database(doing, source)
    }
}

impl StateMachine for KvStore {
    type Error = KvError;

    fn applied(&self) -> LogIndex {
        self.applied.index
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), KvError> {
        let (Some(first), Some(index), Some(term)) = (entries.first_index(), entries.last_index(), entries.last_term())
        else {
            return Ok(());
        };
        if first != self.applied.index.next() {
            return Err(KvError::Gap { first, applied: self.applied.index });
        }
        self.wait_for_turn(entries.byte_len());
        let mut before = self.fill();
        self.torn = true;
        let commands = || entries.iter().filter(|entry| entry.kind == EntryKind::Command);
        let mut ahead = commands();
        for (number, entry) in commands().enumerate() {
            if number % AT_ONCE == 0 && entry.index < index {
                let next = ahead.by_ref().take(AT_ONCE);
                self.active.prefetch(next.filter_map(|entry| lookup::key_of_command(entry.payload)));
            }
            if is_marked(entry.payload) {
                self.apply_to_history(entry.id(), entry.payload, replies)?;
            } else {
                let reply = self.apply_command(&entry)?;
                replies.push_with(|buf| reply.encode_to(buf));
                if matches!(reply, Reply::Ended)
                    && let Some(id) = Command::decode(entry.payload).ok().and_then(checksum::requested)
                {
                    self.begin_checksum(id, entry.id())?;
                    before = self.fill();
                }
            }
            // A change keeps the value that it replaces, so a short batch can fill many buffers.
            if self.history.is_on() && self.active.bytes() / 4 >= self.options.write_buffer_bytes {
                self.finish_flush()?;
                (self.applied, self.torn) = (entry.id(), false);
                self.begin_flush();
                (self.torn, before) = (true, 0.0);
            }
        }
        self.applied = LogId::new(term, index);
        self.torn = false;
        if self.history.state.phase != Phase::Off {
            self.history.reply_bytes = 0;
            self.publish_progress();
        }
        self.replay_bytes += entries.byte_len();
        self.note_buffered();
        self.keep_step(before)?;
        self.flush_if_due();
        Ok(())
    }

    /// A put only touches memory, unless it fills the buffer: then it waits for the one that is being written out, or
    /// encodes all sessions that have changed. A delete, a compare-and-swap, and with history a put may have to look at the disk, and a new
    /// session may take a look at all others. Any write may wait while compactions are behind. For queries only
    /// the attempt tells: see [`query_promptly`](Self::query_promptly).
    fn is_prompt(&self, work: Work<'_>) -> bool {
        match work {
            Work::Apply(_) if self.throttle.is_on() => false,
            Work::Apply(entries) => {
                // Not for certain: a value that has grown gets room to spare.
                let fills = self.is_due(entries.byte_len() + entries.len() * OVERHEAD);
                let mut commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command);
                !fills && commands.all(|entry| self.is_at_hand(entry.payload))
            }
            Work::Query(_) => false,
        }
    }

    fn query_promptly(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<bool, KvError> {
        match lookup::key_of_query(query) {
            Some(key) => self.get(key, Reach::Memory, answer),
            None if is_marked(query) => self.query_history(query, Reach::Memory, answer),
            None if matches!(Query::decode(query), Ok(Query::Scan { .. })) => Ok(false),
            None => self.query(query, answer).map(|()| true),
        }
    }

    fn prefetch(&self, queries: &[&[u8]]) {
        let keys = || queries.iter().filter_map(|query| lookup::key_of_query(query));
        let changed = if self.active.is_empty() { 0 } else { self.active.prefetch(keys()) };
        // Which of the keys have changed is not kept: for the few, the cache is asked in vain.
        if changed * 2 < queries.len() {
            self.recent.prefetch(keys());
        }
    }

    fn durable(&mut self) -> Option<LogIndex> {
        if let Err(error) = self.poll_flush() {
            // The flusher's thread has ended, so the next `apply` fails as well.
            tracing::error!(%error, "a flush failed");
        }
        Some(self.flushed)
    }

    /// While compactions are far behind, this does nothing for some seconds after each flush.
    fn persist(&mut self) -> Result<(), KvError> {
        self.poll_flush()?;
        if self.flushing.is_none() {
            self.flusher.check()?;
            self.monitor.check()?;
            if may_flush_early(waiting(&self.db), self.flusher.began().elapsed()) {
                self.begin_flush();
            }
        }
        Ok(())
    }

    /// The size of the state's files: compressed, and with some garbage.
    fn approximate_size(&self) -> Option<u64> {
        let (from, to) = (group_key(self.space, 0), group_key(self.space, u8::MAX));
        let tables = *self.db.get_approximate_sizes(&[Range::new(&from, &to)]).first()?;
        Some(tables + Usage::of(&self.db).ok()?.large_values())
    }

    /// Not while a buffer is being written: the changes since then could not be put aside without a copy.
    fn can_cut(&mut self) -> Result<bool, KvError> {
        self.poll_flush()?;
        // Holds back the next buffer. Otherwise, under load, one might be under way whenever this is called.
        self.cut_is_wanted = self.flushing.is_some();
        self.flusher.hurry();
        Ok(!self.cut_is_wanted)
    }

    /// Begins to write out the active buffer, which belongs to the cut whether it is in the database yet or not.
    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, KvError> {
        self.cut_with(true).map(Some)
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<KvError>> {
        let content = self.staging.read(data)?;
        self.take_over(meta, content).map_err(RestoreError::Machine)
    }

    fn restore_staged(&mut self, meta: &SnapshotMeta, staged: Staged) -> Result<(), RestoreError<KvError>> {
        let foreign = |_| io::Error::new(io::ErrorKind::InvalidInput, "it was staged for another state machine");
        let content = staged.downcast::<Content>().map_err(foreign)?;
        self.take_over(meta, *content).map_err(RestoreError::Machine)
    }

    fn stager(&self) -> Option<Arc<dyn Stager>> {
        Some(self.staging.clone())
    }

    fn restored(&self) -> Option<SnapshotMeta> {
        self.restored.clone()
    }

    fn query(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<(), KvError> {
        match Query::decode(query) {
            Ok(Query::Get { key }) => match check_key(key) {
                Ok(()) => drop(self.get(key, Reach::Disk, answer)?),
                Err(refusal) => Answer::Refused(refusal).encode_to(answer),
            },
            Ok(Query::Scan { start, end, limit }) => self.scan(start, end.map(|end| &**end), limit, answer)?,
            Err(_) if is_marked(query) => drop(self.query_history(query, Reach::Disk, answer)?),
            Err(_) => Answer::Refused(Refusal::Malformed).encode_to(answer),
        }
        Ok(())
    }
}

/// Loads a session from its key and value in the database. Returns `false` if it cannot be decoded.
fn load_session(sessions: &mut Sessions<Reply>, key: &[u8], value: &[u8]) -> bool {
    let id = key.get(PREFIX..).and_then(|id| <[u8; 8]>::try_from(id).ok()).map(u64::from_be_bytes);
    id.is_some_and(|id| sessions.load(id, value))
}

/// For simulations.
#[cfg(test)]
impl KvStore {
    /// Lowers the number of sessions, so that some end within seconds. It must be the same on all servers.
    pub(super) fn limit_sessions(&mut self, most: usize) {
        self.sessions.limits.sessions = most;
    }

    /// What is in memory will not be written, as if the process were killed.
    pub(super) fn forget_buffer(&mut self) {
        self.torn = true;
    }
}

/// An orderly end spares the next start the replay.
impl Drop for KvStore {
    fn drop(&mut self) {
        if let Err(error) = self.flush() {
            // Nothing is lost: the log has it.
            tracing::warn!(%error, "not flushed");
        }
    }
}

#[cfg(test)]
mod tests;
