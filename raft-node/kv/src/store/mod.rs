//! The store as a state machine: it decodes commands and queries, keeps the sessions, and passes the rest on to the
//! [`Backend`], or with history to [`Mvcc`].

mod census;
mod checksum;
pub(super) mod convert;
#[doc(hidden)]
pub mod export;
#[doc(hidden)]
pub mod foreign;
pub(super) mod import;
mod lookup;
mod scan;
#[cfg(test)]
mod testing;
mod users;

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, EntryRef, LogId, LogIndex, SnapshotMeta};
use raft_node_api::kv::check_key;
use raft_node_api::sessions::{SessionLimits, Sessions, Ticket};
use raft_node_api::{Cut, Replies, RestoreError, Staged, Stager, StateMachine, Work};
use raft_node_runtime::Raise;
use raft_storage::Pace;
use users::{Users, Verdict};

use crate::auth::Caller;
use crate::backend::{Backend, Reach, STATE_KEY, StagedFiles, Staging, Tag, Validators};
use crate::base::error::KvError;
use crate::base::identity::KvIdentity;
use crate::base::monitor::KvMonitor;
use crate::buffer::AT_ONCE;
use crate::commands::{self, is_marked};
use crate::db::open::KvOptions;
use crate::mvcc::Mvcc;
use crate::{Answer, Command, MAX_SESSION_REPLIES, MAX_SESSIONS, MAX_VALUE_BYTES, Query, Refusal, Reply, auth, mvcc};

/// Most entries of a batch that is applied on the node's loop while history is on. To find out whether they can be, each key
/// is looked up once more.
const PROMPT_WITH_HISTORY: usize = 16;

/// The key-value store as a [`StateMachine`].
///
/// The newest changes are in memory, and everything else is in a RocksDB.
pub struct KvStore {
    backend: Backend,
    mvcc: Mvcc,
    sessions: Sessions<Reply>,
    users: Users,
    /// Covers the backend's buffers, too. The applied index in the database covers only what is in the database.
    applied: LogId,
    /// The backend holds only a part of a batch. If applying the rest failed, nothing may be written any more.
    torn: bool,
    /// Makes files of the snapshots that arrive.
    staging: Arc<Staging>,
    checksum: Option<checksum::Computation>,
}

impl KvStore {
    /// Opens the store in `dir`, which is created if it does not exist.
    ///
    /// # Errors
    /// When the directory is another node's, in use, damaged, or from a newer version; see [`KvError`].
    pub fn open(dir: impl AsRef<Path>, identity: &KvIdentity, options: &KvOptions) -> Result<Self, KvError> {
        let (backend, applied) = Backend::open(dir.as_ref(), identity, options)?;
        let mut store = KvStore {
            staging: Arc::new(backend.staging(Validators { session: is_valid_session, tagged: is_valid_tagged })),
            mvcc: Mvcc::new(backend.monitor().clone()),
            backend,
            applied,
            checksum: None,
            users: Users::default(),
            sessions: Sessions::new(SessionLimits {
                sessions: MAX_SESSIONS,
                replies: MAX_SESSION_REPLIES,
                ..SessionLimits::default()
            }),
            torn: false,
        };
        store.load()?;
        store.backend.clear_after_open()?;
        Ok(store)
    }

    /// A handle with which to watch the store after it has been given to a node.
    pub fn monitor(&self) -> KvMonitor {
        self.backend.monitor().clone()
    }

    /// One pass over the store's files, for [`NodeSettings::scrub_also`](raft_node_runtime::NodeSettings::scrub_also).
    #[doc(hidden)]
    pub fn scrub(&self) -> impl FnMut(Pace<'_>) -> bool + Send + use<> {
        self.backend.scrub()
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
        self.backend.finish_flush()?;
        self.begin_flush();
        self.backend.finish_flush()
    }

    /// For the recovery of a stopped node: durably raises the revision of history, and then skips to the entry of `meta`
    /// as if the store had been restored from a snapshot of itself. No data are copied.
    ///
    /// # Errors
    /// When RocksDB fails, or the revision would be too high.
    #[doc(hidden)]
    pub fn skip_to(&mut self, meta: &SnapshotMeta, raise: Raise) -> Result<(), KvError> {
        self.flush()?;
        if self.mvcc.is_on() {
            let state = convert::raised(self.mvcc.state().clone(), raise)?;
            self.backend.set_tagged(Tag::Meta, STATE_KEY, Some(commands::encode(&state).into()));
            if raise != Raise::Keep {
                self.mvcc.note_raised(&mut self.backend);
            }
            self.backend.begin_flush(self.applied, Vec::new());
            self.backend.finish_flush()?;
        }
        self.backend.skip_to(meta)?;
        self.applied = meta.last;
        self.mvcc.load(&self.backend, self.applied, Users::has_key)
    }

    /// The revision of history. Without history, the index of the last entry: no key has a higher revision.
    pub fn last_revision(&self) -> i64 {
        if self.mvcc.is_on() { self.mvcc.revision() } else { self.applied.index.0.cast_signed() }
    }

    /// Begins to write out the active buffer, unless there is nothing to write, or only a part of a batch. No other may
    /// be under way.
    ///
    /// Every flush begins here, because the sessions, the users, history's state and the applied index must enter one
    /// buffer together.
    fn begin_flush(&mut self) {
        if self.torn || !self.backend.is_dirty() {
            return;
        }
        self.mvcc.save(&mut self.backend);
        self.save_auth();
        self.backend.begin_flush(self.applied, self.sessions.take_changed());
    }

    fn cut_with(&mut self, with_history: bool) -> Result<Box<dyn Cut>, KvError> {
        self.backend.prepare_cut()?;
        self.begin_flush();
        Ok(self.backend.cut(with_history.then(|| self.mvcc.snapshot_filter())))
    }

    /// Replaces the state by a snapshot that was made into files.
    fn take_over(&mut self, meta: &SnapshotMeta, content: StagedFiles) -> Result<(), KvError> {
        self.backend.restore(meta, content)?;
        self.applied = meta.last;
        self.torn = false;
        self.sessions.clear();
        self.load()?;
        self.backend.clear_after_restore()
    }

    /// Reads the sessions, the users and history's state from a backend that was opened or restored.
    fn load(&mut self) -> Result<(), KvError> {
        self.backend.read_sessions(|id, value| load_session(&mut self.sessions, id, value))?;
        self.load_users()?;
        self.mvcc.load(&self.backend, self.applied, Users::has_key)
    }

    /// Removes some of the history `below` a revision, as far as it is compacted. Returns whether there is more. With
    /// `frees_space`, the store then rewrites its files.
    pub(crate) fn sweep(&mut self, below: i64, frees_space: bool) -> Result<bool, KvError> {
        if !self.mvcc.is_on() {
            return Ok(false);
        }
        let swept = self.mvcc.sweep(&mut self.backend, below, frees_space)?;
        if swept.wants_flush {
            self.begin_flush();
        }
        Ok(swept.has_more)
    }

    /// Counts one more block of keys, which speeds up later counts. Returns whether there was one.
    pub(crate) fn count_block(&mut self) -> Result<bool, KvError> {
        Ok(self.mvcc.is_on() && self.mvcc.count_block(&self.backend)?)
    }

    /// Answers any query that its caller may ask. Returns `false`, without an answer, if that is beyond `reach`.
    fn answer(&mut self, query: &[u8], reach: Reach, answer: &mut BytesMut) -> Result<bool, KvError> {
        let dry_run = auth::in_dry_run(query);
        let (caller, query) = self.unwrap(dry_run.unwrap_or(query));
        let needs = || if dry_run.is_some() { auth::needs_of_command(query) } else { auth::needs_of_query(query) };
        match self.check(caller.as_ref(), needs, reach)? {
            Verdict::OutOfReach => return Ok(false),
            Verdict::Refused(failure) => self.respond(self.applied, Err::<(), _>(failure), answer),
            Verdict::Allowed if dry_run.is_some() => self.respond(self.applied, Ok(()), answer),
            Verdict::Allowed => return self.answer_allowed(query, reach, answer),
        }
        Ok(true)
    }

    fn answer_allowed(&mut self, query: &[u8], reach: Reach, answer: &mut BytesMut) -> Result<bool, KvError> {
        if let Some(key) = lookup::key_of_query(query) {
            return self.get(key, reach, answer);
        }
        match Query::decode(query) {
            Ok(Query::Get { key }) => match check_key(key) {
                Ok(()) => return self.get(key, reach, answer),
                Err(refusal) => Answer::Refused(refusal).encode_to(answer),
            },
            Ok(Query::Scan { .. }) if reach == Reach::Memory => return Ok(false),
            Ok(Query::Scan { start, end, limit }) => self.scan(start, end.map(|end| &**end), limit, answer)?,
            Err(_) if is_marked(query) => {
                return self.mvcc.query(&mut self.backend, self.applied, query, reach, answer);
            }
            Err(_) => Answer::Refused(Refusal::Malformed).encode_to(answer),
        }
        Ok(true)
    }

    /// Carries out an entry if its caller may, and pushes its reply. Returns the id of the checksum that it requests.
    #[inline]
    fn apply_entry(&mut self, entry: &EntryRef<'_>, replies: &mut Replies) -> Result<Option<u32>, KvError> {
        let (at, (caller, command)) = (entry.id(), self.unwrap(entry.payload));
        if let Verdict::Refused(failure) =
            self.check(caller.as_ref(), || auth::needs_of_command(command), Reach::Disk)?
        {
            replies.push_with(|buf| self.respond(at, Err::<(), _>(failure), buf));
        } else if is_marked(command) {
            self.mvcc.apply(&mut self.backend, at, command, replies)?;
        } else if auth::is_marked(command) {
            self.apply_auth(at, command, replies);
        } else {
            let reply = self.apply_command(at, caller.as_ref(), command)?;
            replies.push_with(|buf| reply.encode_to(buf));
            if matches!(reply, Reply::Ended) {
                return Ok(Command::decode(command).ok().and_then(checksum::requested));
            }
        }
        Ok(None)
    }

    fn apply_command(&mut self, at: LogId, caller: Option<&Caller>, command: &[u8]) -> Result<Reply, KvError> {
        let Ok(command) = Command::decode(command) else {
            return Ok(Reply::Refused(Refusal::Malformed));
        };
        match command {
            Command::Register => {
                let session = self.sessions.register(at);
                self.set_owner(session, caller);
                Ok(Reply::Registered { session })
            }
            Command::EndSession { session } => {
                self.sessions.end(session);
                Ok(Reply::Ended)
            }
            Command::InSession { session, serial, first_unanswered, command } => {
                self.set_owner(session, caller);
                self.apply_once(Ticket { session, serial, first_unanswered }, at, command)
            }
            data => match data.check(MAX_VALUE_BYTES) {
                Ok(()) => self.apply_data(data, at.index.0),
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
        if self.mvcc.is_on() {
            return self.mvcc.apply_native(&mut self.backend, command);
        }
        self.mvcc.note_native_write(self.applied);
        match command {
            Command::Put { key, value } => {
                self.backend.put(key, revision, value);
                Ok(Reply::Written { revision })
            }
            Command::Delete { key } => {
                let existed = self.revision(key)? != 0;
                if existed {
                    self.backend.delete(key);
                }
                Ok(Reply::Deleted { existed })
            }
            Command::Cas { key, expected, value } => {
                let current = self.revision(key)?;
                if current != expected {
                    return Ok(Reply::Mismatch { current });
                }
                self.backend.put(key, revision, value);
                Ok(Reply::Written { revision })
            }
            Command::Register | Command::InSession { .. } | Command::EndSession { .. } => {
                Ok(Reply::Refused(Refusal::Malformed))
            }
        }
    }

    /// The revision of a key; 0: absent.
    fn revision(&mut self, key: &[u8]) -> Result<u64, KvError> {
        let revision =
            self.backend.look_up_record(key, Reach::Disk, false, |found| found.map(|record| record.mod_revision))?;
        Ok(revision.flatten().unwrap_or_default().cast_unsigned())
    }

    /// Answers with the value of a key. Returns `false`, without an answer, if that is beyond `reach`.
    fn get(&mut self, key: &[u8], reach: Reach, answer: &mut BytesMut) -> Result<bool, KvError> {
        let answered = self.backend.read(key, reach, |found| match found {
            None => Answer::Absent.encode_to(answer),
            Some(record) => {
                let revision = record.mod_revision.cast_unsigned();
                Answer::Value { revision, value: record.inline_value() }.encode_to(answer);
            }
        });
        Ok(answered?.is_some())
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
        let began = Instant::now();
        self.backend.wait_for_turn(entries.byte_len());
        let mut before = self.backend.fill();
        self.torn = true;
        self.mvcc.begin_batch();
        let commands = || entries.iter().filter(|entry| entry.kind == EntryKind::Command);
        let mut ahead = commands();
        for (number, entry) in commands().enumerate() {
            if number % AT_ONCE == 0 && entry.index < index {
                self.prepare_for(ahead.by_ref().take(AT_ONCE).map(|entry| entry.payload));
            }
            if let Some(id) = sharing(entries, &entry, || self.apply_entry(&entry, replies))? {
                self.begin_checksum(id, entry.id())?;
                before = self.backend.fill();
            }
            // A change may copy a value, so a short batch can fill many buffers.
            if self.mvcc.is_on() && self.backend.is_overfull() {
                self.backend.finish_flush()?;
                (self.applied, self.torn) = (entry.id(), false);
                self.begin_flush();
                (self.torn, before) = (true, 0.0);
            }
        }
        self.applied = LogId::new(term, index);
        self.torn = false;
        self.mvcc.end_batch(self.applied);
        self.backend.add_replay_bytes(entries.byte_len());
        self.backend.note_buffered();
        self.backend.keep_step(before)?;
        if self.backend.wants_flush() {
            self.begin_flush();
        }
        self.backend.monitor().batches().add(began.elapsed());
        Ok(())
    }

    /// A put only touches memory, unless it fills the buffer: then it waits for the one that is being written out, or
    /// encodes all sessions that have changed. A delete, a compare-and-swap, and with history a put may have to look at the disk, and a new
    /// session may take a look at all others. Any write may wait while compactions are behind. For queries only
    /// the attempt tells: see [`query_promptly`](Self::query_promptly).
    fn is_prompt(&self, work: Work<'_>) -> bool {
        match work {
            Work::Apply(entries) => {
                let mut commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command);
                let mut probe = self.mvcc.probe(&self.backend, self.users.are_checked());
                (entries.len() <= PROMPT_WITH_HISTORY || !self.mvcc.is_on())
                    && !self.backend.may_delay(entries.len(), entries.byte_len())
                    && commands.all(|entry| sharing(entries, &entry, || self.is_at_hand(entry.payload, &mut probe)))
            }
            Work::Query(_) => false,
        }
    }

    fn query_promptly(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<bool, KvError> {
        self.answer(query, Reach::Memory, answer)
    }

    fn prefetch(&self, queries: &[&[u8]]) {
        let keys = || queries.iter().filter_map(|query| lookup::key_of_query(query));
        self.backend.prefetch_for_reads(queries.len(), keys);
    }

    fn durable(&mut self) -> Option<LogIndex> {
        if let Err(error) = self.backend.poll_flush() {
            // The flusher's thread has ended, so the next `apply` fails as well.
            tracing::error!(%error, "a flush failed");
        }
        Some(self.backend.flushed())
    }

    /// While compactions are far behind, this does nothing for some seconds after each flush.
    fn persist(&mut self) -> Result<(), KvError> {
        if self.backend.may_flush_early()? {
            self.begin_flush();
        }
        Ok(())
    }

    /// The size of the state's files: compressed, and with some garbage.
    fn approximate_size(&self) -> Option<u64> {
        self.backend.approximate_size()
    }

    /// Not while a buffer is being written: the changes since then could not be put aside without a copy.
    fn can_cut(&mut self) -> Result<bool, KvError> {
        self.backend.can_cut()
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
        let content = staged.downcast::<StagedFiles>().map_err(foreign)?;
        self.take_over(meta, *content).map_err(RestoreError::Machine)
    }

    fn stager(&self) -> Option<Arc<dyn Stager>> {
        Some(self.staging.clone())
    }

    fn restored(&self) -> Option<SnapshotMeta> {
        self.backend.restored().cloned()
    }

    fn query(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<(), KvError> {
        self.answer(query, Reach::Disk, answer).map(drop)
    }
}

/// Runs `work`, which decodes one of these entries without a copy of its keys and values.
#[inline]
fn sharing<T>(entries: &Entries, entry: &EntryRef<'_>, work: impl FnOnce() -> T) -> T {
    let owned = || entries.segments().iter().find_map(|segment| segment.payload(entry.index));
    commands::sharing(entry.payload, owned, work)
}

/// Whether a snapshot's item under a tag can be decoded.
fn is_valid_tagged(tag: Tag, key: &[u8], value: &[u8]) -> bool {
    if tag == Tag::Meta && Users::has_key(key) {
        Users::default().load(key, value)
    } else {
        mvcc::is_valid(tag, key, value)
    }
}

/// Loads a session from its id and value as they are stored. Returns `false` if it cannot be decoded.
fn load_session(sessions: &mut Sessions<Reply>, id: &[u8], value: &[u8]) -> bool {
    <[u8; 8]>::try_from(id).is_ok_and(|id| sessions.load(u64::from_be_bytes(id), value))
}

fn is_valid_session(id: &[u8], value: &[u8]) -> bool {
    load_session(&mut Sessions::new(SessionLimits::default()), id, value)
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
