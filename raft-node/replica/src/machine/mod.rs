//! An application with sessions, as a [`StateMachine`].

pub(crate) mod backup;
pub(crate) mod opener;
mod quick;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::RwLockWriteGuard;
use raft_core::{ConfigError, Entries, EntryKind, EntryRef, LogId, LogIndex, SnapshotMeta};
use raft_net::harmless;
use raft_node_api::sessions::{SessionLimits, Sessions, command_of};
use raft_node_api::{Cut, Replies, RestoreError, StateMachine};
use raft_node_remote::change::Item;
use raft_node_remote::lineage::History;
use raft_node_remote::poll::Logged;
use raft_node_runtime::StartError;

use super::error::caught;
use crate::application::disk::{AppError, Rejected};
use crate::application::format::{self, Descent, Entry};
use crate::application::marker::Marker;
use crate::application::records::{self, Keys, Progress, Unusable};
use crate::application::replicated::{Application, State};
use crate::application::{owners, stamp};
use crate::state::long_work::Work;
use crate::state::quick::Thread;
use crate::state::shared::Shared;

/// Reads the number of shards that the state of a home group has stored.
pub(crate) type ShardCountOf<A> = fn(&A) -> Option<u32>;

pub(crate) struct Machine<A: Application> {
    state: State<A>,
    sessions: Sessions<Vec<u8>>,
    progress: Progress,
    /// For state on a disk: where its sessions are stored, and the last entry that survives a power failure.
    keys: Keys,
    durable: LogIndex,
    shared: Arc<Shared>,
    marker: Option<Arc<Marker>>,
    /// The changes of the present batch, if the feed wants them.
    recorded: Option<Vec<Logged>>,
    /// What the last snapshot has called the present history. A temporary copy has no other name for it.
    restored_history: Option<History>,
    /// The first commands of the next batch, if the loop has decoded them to see whether they are quick.
    decoded: VecDeque<(LogIndex, A::Command)>,
    /// Each snapshot holds a clone until it is written.
    snapshots: Arc<()>,
    /// The application after a failure on the loop. To free it may take long, so it goes with the machine.
    failed: Option<A>,
    /// Whether an application without `USES_TIME` is still asked for its next deadline.
    probes_deadline: bool,
    shard_count_of: ShardCountOf<A>,
}

/// An entry that is to be carried out, without its stamp and its session.
struct Step<'a, A: Application> {
    id: LogId,
    payload: &'a [u8],
    /// The command in `payload`, if it was decoded already.
    decoded: Option<A::Command>,
}

/// Why the node cannot go on. To skip an entry would make the nodes differ.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(
        "the command at index {0} cannot be decoded: {1}. Nothing is lost: start this node with a version of the \
         program that knows the command"
    )]
    Unknown(LogIndex, String),
    #[error(
        "the command at index {0} has panicked: {1}. Nothing is lost, but each start applies it again: run a version \
         whose `apply` handles it"
    )]
    Panic(LogIndex, String),
    #[error(
        "the cluster requires version {required} of the application, but this program has version {own}. Nothing is \
         lost: start this node with a newer program"
    )]
    TooOld { required: u32, own: u32 },
    #[error(
        "the cluster uses the agreed time, but this program does not. Nothing is lost: start this node with a program \
         whose application sets `USES_TIME`"
    )]
    WithoutTime,
    #[error(
        "the cluster has {0} shards, but this program sets another number, or none. Nothing is lost: start this node with \
         `shard_count({0})`"
    )]
    OtherShardCount(u32),
    #[error(transparent)]
    Setting(AppError),
    #[error("the application has failed to {action}: {why}. Nothing is lost: fix the cause and restart the node")]
    Application { action: String, why: String },
    #[error("the application's `records` does not return what its `commit` was given")]
    RecordsLost,
    #[error("the records in the application's database are of a newer version of the library")]
    NewerRecords,
    #[error("the application has failed before")]
    Gone,
}

impl Failure {
    pub(super) fn of(action: impl Into<String>, error: &AppError) -> Self {
        Failure::Application { action: action.into(), why: harmless(&error.to_string()) }
    }
}

impl From<Failure> for StartError {
    fn from(failure: Failure) -> Self {
        StartError::StateMachine(Box::new(failure))
    }
}

/// Refuses what needs a later version of the application.
pub(super) fn check_version<A: Application>(required: u32) -> Result<(), Failure> {
    if required > A::VERSION { Err(Failure::TooOld { required, own: A::VERSION }) } else { Ok(()) }
}

/// Refuses what has the agreed time in it, unless the application uses that.
pub(super) fn check_time<A: Application>(has_time: bool) -> Result<(), Failure> {
    if has_time && !A::USES_TIME { Err(Failure::WithoutTime) } else { Ok(()) }
}

/// Calls the application, which is to do `action`.
fn attempt<T>(action: &str, call: impl FnOnce() -> Result<T, AppError>) -> Result<T, Failure> {
    let outcome = caught(call).unwrap_or_else(|text| Err(format!("it has panicked: {text}").into()));
    outcome.map_err(|error| Failure::of(action, &error))
}

impl<A: Application> Machine<A> {
    /// A machine that has yet to be [opened](Self::open).
    pub(super) fn new(state: State<A>, shared: Arc<Shared>) -> Self {
        Machine {
            state,
            sessions: Sessions::new(SessionLimits::default()),
            progress: Progress::default(),
            keys: Keys::default(),
            durable: LogIndex::ZERO,
            shared,
            marker: None,
            recorded: None,
            restored_history: None,
            decoded: VecDeque::new(),
            snapshots: Arc::default(),
            failed: None,
            probes_deadline: true,
            shard_count_of: |_| None,
        }
    }

    /// A machine that belongs to no node, for tests.
    pub(crate) fn alone(app: A) -> Result<Self, StartError> {
        let mut machine = Machine::new(Arc::default(), Arc::new(Shared::new(A::VERSION, A::USES_TIME)));
        machine.open(app, None).map(|()| machine)
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(super) fn open(&mut self, mut app: A, marker: Option<Arc<Marker>>) -> Result<(), StartError> {
        if A::IS_ON_DISK {
            self.load(&mut app)?;
        }
        self.marker = marker;
        self.inspect(Some(&app))?;
        *self.state.write() = Some(app);
        self.shared.feed.skip_to(self.progress.applied, &self.progress.lineage);
        self.publish_time()?;
        self.publish(0);
        Ok(())
    }

    fn load(&mut self, app: &mut A) -> Result<(), StartError> {
        let mut found = attempt("read its records", || app.records())?;
        if found.is_empty() {
            // An application that loses its records would apply the whole log again at each start.
            let first = self.keys.records(&self.progress, Vec::new());
            attempt("commit", || app.begin().and_then(|()| app.commit(&first)))?;
            found = attempt("read its records", || app.records())?;
            if found != first {
                return Err(Failure::RecordsLost.into());
            }
        }
        (self.progress, self.sessions, self.keys) = records::load(found).map_err(|unusable| match unusable {
            Unusable::NewerFormat => StartError::from(Failure::NewerRecords),
            Unusable::Damaged => StartError::from(ConfigError::Recovered(
                "the library's records in the application's database are corrupt or incomplete. Replace this node as \
                 after a lost disk",
            )),
        })?;
        check_version::<A>(self.progress.required_version)?;
        // After a crash of the process alone, the last commits can be read, but may not be on the disk yet.
        attempt("sync", || app.sync())?;
        self.durable = self.progress.applied;
        Ok(())
    }

    /// Advances the agreed time to the entry's stamp, if it has one. Returns the entry without the stamp.
    fn take_stamp<'a>(&mut self, entry: EntryRef<'a>) -> Result<EntryRef<'a>, Failure> {
        let (stamp, payload) = stamp::split(entry.payload);
        check_time::<A>(stamp.is_some())?;
        self.progress.time = self.progress.time.max(stamp);
        Ok(EntryRef { payload, ..entry })
    }

    /// Applies a batch to the locked `state`, and tells the rest of the replica.
    fn apply_batch(
        &mut self,
        mut state: RwLockWriteGuard<'_, Option<A>>,
        entries: &Entries,
        replies: &mut Replies,
        thread: Thread,
    ) -> Result<(), Failure> {
        self.recorded = self.shared.feed.begin(entries.last_index().unwrap_or_default());
        let applied = self.apply_to(&mut state, entries, replies, thread);
        if let Err(failure) = applied.and_then(|()| self.inspect(state.as_ref())) {
            self.failed = state.take().filter(|_| thread == Thread::Loop);
            return Err(failure);
        }
        // Otherwise the next transaction would take the lock again before a waiting reader has woken up.
        RwLockWriteGuard::unlock_fair(state);
        self.shared.feed.end(self.recorded.take());
        self.publish_time()?;
        self.publish(0);
        Ok(())
    }

    /// One transaction, or one between each two checksums. After a failure the caller must drop the application.
    fn apply_to(
        &mut self,
        state: &mut RwLockWriteGuard<'_, Option<A>>,
        entries: &Entries,
        replies: &mut Replies,
        thread: Thread,
    ) -> Result<(), Failure> {
        begin(state)?;
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                let entry = self.take_stamp(entry)?;
                // A checksum may fail without stopping the node. A database might undo the whole transaction with it.
                let is_apart =
                    A::IS_ON_DISK && matches!(command_of(entry.payload).map(Entry::of), Some(Entry::Checksum(_)));
                if is_apart {
                    self.commit(state)?;
                }
                let app = state.as_mut().ok_or(Failure::Gone)?;
                let decoded = self.decoded.pop_front_if(|(index, _)| *index == entry.index).map(|(_, command)| command);
                let Machine { sessions, progress, shared, recorded, .. } = self;
                sessions.apply(&entry, replies, |payload| {
                    let step = Step { id: LogId::new(entry.term, entry.index), payload, decoded };
                    match recorded {
                        Some(recorded) => carry_out_and_record(app, step, progress, shared, recorded),
                        None => carry_out(app, step, progress, shared),
                    }
                })?;
                if is_apart {
                    begin(state)?;
                }
            }
            self.progress.applied = entry.index;
            self.shared.feed.set_state(entry.index, self.progress.lineage.last);
            // Readers of a database must not see what is not committed, and the loop must not wait for a reader.
            if !A::IS_ON_DISK && thread != Thread::Loop {
                RwLockWriteGuard::bump(state);
            }
        }
        self.commit(state)
    }

    fn commit(&mut self, state: &mut Option<A>) -> Result<(), Failure> {
        if !A::IS_ON_DISK {
            self.sessions.forget_changes();
            return Ok(());
        }
        let records = self.keys.records(&self.progress, self.sessions.take_changed());
        let app = state.as_mut().ok_or(Failure::Gone)?;
        attempt("commit", || app.commit(&records))?;
        // The marker keeps older programs out from now on. A power failure must not leave it with the old tables, on which
        // the trial of a migration might fail.
        let has_migrated = A::MIGRATES && self.progress.required_version > self.shared.events.required_version();
        if has_migrated { attempt("sync", || app.sync()) } else { Ok(()) }
    }

    /// Looks for a mismatch between a new state and this node's program.
    fn inspect(&mut self, app: Option<&A>) -> Result<(), Failure> {
        let app = app.ok_or(Failure::Gone)?;
        if !A::USES_TIME && self.probes_deadline {
            match caught(|| app.next_deadline()) {
                // Without `USES_TIME` the call need not work, so a failure must not stop the node. It may work after a migration.
                Ok(Ok(None) | Err(_)) => {}
                Ok(Ok(Some(_))) => {
                    self.shared.ignored_deadline.note();
                    self.probes_deadline = false;
                }
                // Each further panic would be printed.
                Err(_) => self.probes_deadline = false,
            }
        }
        (self.shard_count_of)(app).map_or(Ok(()), |stored| self.require_shard_count(stored))
    }

    /// Refuses a program that does not set the `stored` number of shards, now and at later starts.
    fn require_shard_count(&self, stored: u32) -> Result<(), Failure> {
        if let Some(marker) = &self.marker {
            marker.require_shard_count(stored);
        }
        (self.shared.shard_count == Some(stored)).ok_or(Failure::OtherShardCount(stored))?;
        self.shared.stored_shard_count.get_or_init(|| stored);
        Ok(())
    }

    /// Tells the agreed time and the next deadline to the rest of the replica, once the time is on.
    fn publish_time(&self) -> Result<(), Failure> {
        let Some(time) = self.progress.time else { return Ok(()) };
        check_time::<A>(true)?;
        let state = self.state.read();
        let app = state.as_ref().ok_or(Failure::Gone)?;
        let deadline = attempt("tell its next deadline", || app.next_deadline())?;
        drop(state);
        if let Some(marker) = &self.marker
            && !self.shared.clock.is_on()
        {
            marker.require_time();
        }
        self.shared.clock.applied(time, deadline);
        Ok(())
    }

    fn publish(&self, restores: u64) {
        let Progress { applied, required_version, .. } = self.progress;
        if let Some(marker) = &self.marker
            && required_version > self.shared.events.required_version()
        {
            marker.raise(required_version);
            if let Some(of_node) = self.shared.required_on_node.as_ref() {
                of_node.raise(required_version);
            }
        }
        self.shared.events.update(|view| {
            (view.applied, view.required_version) = (applied, required_version);
            view.restores += restores;
            true
        });
    }
}

fn begin<A: Application>(state: &mut Option<A>) -> Result<(), Failure> {
    let app = state.as_mut().ok_or(Failure::Gone)?;
    attempt("begin a transaction", || app.begin())
}

fn advance_time<A: Application>(app: &mut A, index: LogIndex, time: Option<Duration>) -> Result<(), Failure> {
    let Some(time) = time else { return Ok(()) };
    let outcome = caught(|| app.advance_time(time))
        .map_err(|text| Failure::Panic(index, format!("in `advance_time`: {text}")))?;
    outcome.map_err(|error| Failure::of(format!("advance its time at index {index}"), &error))
}

/// Returns the events, encoded.
fn deadline_events<A: Application>(app: &A, index: LogIndex, time: Option<Duration>) -> Result<Vec<u8>, Failure> {
    let Some(time) = time else { return Ok(Vec::new()) };
    let outcome = caught(|| app.deadline_events(time))
        .map_err(|text| Failure::Panic(index, format!("in `deadline_events`: {text}")))?;
    outcome.map_err(|error| Failure::of(format!("tell the events at index {index}"), &error))
}

/// Like [`carry_out`]. An entry that concerns the application is added to the `recorded` changes.
fn carry_out_and_record<A: Application>(
    app: &mut A,
    step: Step<'_, A>,
    progress: &mut Progress,
    shared: &Shared,
    recorded: &mut Vec<Logged>,
) -> Result<Vec<u8>, Failure> {
    let Step { id, payload, .. } = step;
    let index = id.index;
    let command = match Entry::of(payload) {
        Entry::Command => payload.to_vec(),
        Entry::Tick => Vec::new(),
        _ => return carry_out(app, step, progress, shared),
    };
    let events = deadline_events(app, index, progress.time)?;
    let reply = carry_out(app, step, progress, shared)?;
    if progress.lineage.last == id {
        let mut item = Item { index, time: progress.time, events, ..Item::default() };
        // After a rejection only the time has advanced, as at a tick.
        if format::rejection(&reply).is_none() {
            item.command = command;
            item.reply.clone_from(&reply);
        }
        recorded.push(Logged { term: id.term, item });
    }
    Ok(reply)
}

/// Returns the reply.
fn carry_out<A: Application>(
    app: &mut A,
    step: Step<'_, A>,
    progress: &mut Progress,
    shared: &Shared,
) -> Result<Vec<u8>, Failure> {
    let Step { id, payload, decoded } = step;
    let index = id.index;
    match Entry::of(payload) {
        Entry::Command => {
            let command = match decoded {
                Some(command) => command,
                None => format::decode(format::COMMAND, payload).map_err(|why| Failure::Unknown(index, why))?,
            };
            shared.quick_commands.note::<A>(&command);
            advance_time(app, index, progress.time)?;
            let outcome = caught(|| app.apply(index, command)).map_err(|text| Failure::Panic(index, text))?;
            // A rejected command is no change, but the time that comes with it is.
            if outcome.is_ok() || progress.time.is_some() {
                progress.lineage.last = id;
            }
            match outcome {
                Ok(reply) => Ok(format::encode_reply(index, &reply)),
                Err(error) if error.is::<Rejected>() => Ok(format::encode_rejection(index, &error.to_string())),
                Err(error) => Err(Failure::of(format!("apply the command at index {index}"), &error)),
            }
        }
        Entry::RequireVersion(version) => {
            check_version::<A>(version)?;
            if version > progress.required_version {
                attempt(&format!("migrate to version {version}"), || app.migrate(version))?;
                progress.required_version = version;
            }
            Ok(Vec::new())
        }
        Entry::Checksum(id) => {
            let value = shared.checksums.request(app, id, index, &shared.work);
            Ok(value.map_or_default(|value| value.to_le_bytes().to_vec()))
        }
        Entry::Tick => {
            progress.lineage.last = id;
            advance_time(app, index, progress.time).map(|()| Vec::new())
        }
        // The claim of a session, or bytes from the `Raft` handle. No version of the program takes them for a command.
        Entry::Other => Ok(b"ignored: this is no command of a `Replica`".to_vec()),
    }
}

impl<A: Application> StateMachine for Machine<A> {
    type Error = Failure;

    fn applied(&self) -> LogIndex {
        self.progress.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Failure> {
        let shared = self.shared.clone();
        let _in_call = shared.work.begin_call();
        let lock = self.state.clone();
        self.apply_batch(lock.write(), entries, replies, Thread::Other)
    }

    fn is_prompt(&self, work: raft_node_api::Work<'_>) -> bool {
        matches!(work, raft_node_api::Work::Apply(entries) if self.may_be_quick(entries))
    }

    fn apply_promptly(&mut self, entries: &Entries, replies: &mut Replies) -> Result<bool, Failure> {
        if !self.decode_while_quick(entries) {
            return Ok(false);
        }
        let lock = self.state.clone();
        let Some(state) = lock.try_write() else { return Ok(false) };
        // Under the lock, so that no query takes a copy meanwhile.
        if self.has_copies() {
            return Ok(false);
        }
        self.apply_batch(state, entries, replies, Thread::Loop).map(|()| true)
    }

    /// An empty query only waits for its turn, and the reader then looks at the state itself. The only other query asks for
    /// the owner of a session.
    fn query(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<(), Failure> {
        owners::answer(&self.sessions, query, answer);
        Ok(())
    }

    fn query_promptly(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<bool, Failure> {
        self.query(query, answer).map(|()| true)
    }

    fn durable(&mut self) -> Option<LogIndex> {
        A::IS_ON_DISK.then_some(self.durable)
    }

    fn persist(&mut self) -> Result<(), Failure> {
        if self.durable < self.progress.applied {
            let _in_call = self.shared.work.begin_call();
            let mut state = self.state.write();
            let app = state.as_mut().ok_or(Failure::Gone)?;
            attempt("sync", || app.sync())?;
            RwLockWriteGuard::unlock_fair(state);
            self.durable = self.progress.applied;
        }
        Ok(())
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Failure> {
        let _in_call = self.shared.work.begin_call();
        let history = self.shared.feed.history().or(self.restored_history);
        let descent = Descent { applied: self.progress.applied, history, lineage: self.progress.lineage.clone() };
        let sessions = self.sessions.encode_table(&descent.encode());
        let head = [format::version_head(self.progress.required_version), sessions].concat();
        let state = self.state.read().as_ref().ok_or(Failure::Gone)?.snapshot();
        let head = [stamp::snapshot_head(self.progress.time), head].concat();
        Ok(Some(Box::new(Snapshot { head, state, _in_progress: self.snapshots.clone() })))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<Failure>> {
        let shared = self.shared.clone();
        let _under_way = shared.work.begin(Work::Restore);
        let (time, mut data) = stamp::read_snapshot_head(data)?;
        check_time::<A>(time.is_some()).map_err(RestoreError::Machine)?;
        let (required_version, mut data) = format::read_version_head(&mut data)?;
        check_version::<A>(required_version).map_err(RestoreError::Machine)?;
        let (mut sessions, appendix, mut data) = Sessions::read_table(SessionLimits::default(), &mut data)?;
        let Descent { applied, history, lineage } = Descent::after_restore(&appendix, meta.last.index)?;
        let progress = Progress { applied, required_version, restored: Some(meta.clone()), time, lineage };
        let mut keys = Keys::default();
        let records = if A::IS_ON_DISK { keys.records(&progress, sessions.take_changed()) } else { Vec::new() };
        // A reader that saw the new state with the old index would get changes that the state contains already.
        let replaced = || shared.feed.skip_to(applied, &progress.lineage);
        A::restore(&self.state, &mut data, &records, replaced).map_err(|error| {
            match error.downcast::<io::Error>() {
                Ok(error) => RestoreError::Data(*error),
                Err(error) => RestoreError::Machine(Failure::of("restore a snapshot", &error)),
            }
        })?;
        (self.sessions, self.keys, self.durable, self.progress) = (sessions, keys, progress.applied, progress);
        self.restored_history = history;
        self.shared.readers.renew();
        self.inspect(self.state.clone().read().as_ref()).map_err(RestoreError::Machine)?;
        self.publish_time().map_err(RestoreError::Machine)?;
        self.publish(1);
        Ok(())
    }

    fn restored(&self) -> Option<SnapshotMeta> {
        self.progress.restored.clone().filter(|_| A::IS_ON_DISK)
    }
}

/// Closes a database although handles to the node are left, so that another node can open it.
impl<A: Application> Drop for Machine<A> {
    fn drop(&mut self) {
        let _app = self.state.write().take();
        self.shared.events.close();
        self.shared.readers.close();
        self.shared.checksums.close();
    }
}

struct Snapshot {
    head: Vec<u8>,
    state: Box<dyn Cut>,
    /// See [`Machine::snapshots`].
    _in_progress: Arc<()>,
}

impl Cut for Snapshot {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.head)?;
        self.state.write_to(out)
    }
}

#[cfg(test)]
mod tests;
