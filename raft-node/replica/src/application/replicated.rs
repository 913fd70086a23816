//! An [`App`] and a [`DiskApp`] behind one interface.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MutexGuard, RwLock};
use raft_core::LogIndex;
use raft_node_api::Cut;
use raft_node_remote::change::encode_events;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::app::App;
use super::disk::{AppError, BackgroundChecksum, DiskApp, OnDisk, Record, SnapshotWriter};

/// The application, shared with readers. `None` before the start, after the end, and after a failure, which may have
/// left half a change.
pub(crate) type State<A> = Arc<RwLock<Option<A>>>;

/// What a [`Replica`](crate::Replica) replicates: an [`App`], or a [`DiskApp`] within [`OnDisk`].
///
/// `A::Command` and `A::Reply` are those of the application, and `A::State` is the application itself.
pub trait Replicated: Application {}

impl<A: Application> Replicated for A {}

/// Cannot be named outside the crate, so that its methods are never taken for those of an [`App`]. They mean what those
/// of a [`DiskApp`] do.
pub trait Application: Sized + Send + Sync + 'static {
    type State;
    type Command: Serialize + DeserializeOwned + Send;
    type Reply: Serialize + DeserializeOwned + Send;

    const VERSION: u32;
    const IS_ON_DISK: bool;
    const USES_TIME: bool;
    const MIGRATES: bool = false;
    const STARTS_WITHOUT_SCHEMA: bool = false;

    fn needs(command: &Self::Command) -> u32;
    fn needs_time(command: &Self::Command) -> bool;
    fn advance_time(&mut self, now: Duration) -> Result<(), AppError>;
    fn next_deadline(&self) -> Result<Option<Duration>, AppError>;
    /// Returns the events encoded.
    fn deadline_events(&self, now: Duration) -> Result<Vec<u8>, AppError>;
    fn read<T>(&self, query: impl FnOnce(&Self::State) -> T) -> T;
    fn apply(&mut self, index: LogIndex, command: Self::Command) -> Result<Self::Reply, AppError>;
    fn checksum(&self) -> Result<Option<u64>, AppError>;
    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError>;
    fn snapshot(&self) -> Box<dyn Cut>;
    /// Replaces the state and the records, durably. Readers see the old state, the new one or none. `replaced` is
    /// called before a reader can see the new state.
    fn restore(
        state: &RwLock<Option<Self>>,
        data: &mut dyn Read,
        records: &[Record],
        replaced: impl FnOnce(),
    ) -> Result<(), AppError>;

    /// See [`App::is_quick`]. No command of a [`DiskApp`] is quick, since the loop does no I/O.
    fn is_quick(_: &Self::Command) -> bool {
        false
    }

    fn migrate(&mut self, _: u32) -> Result<(), AppError> {
        Ok(())
    }

    fn begin(&mut self) -> Result<(), AppError> {
        Ok(())
    }

    fn commit(&mut self, _: &[Record]) -> Result<(), AppError> {
        Ok(())
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        Ok(Vec::new())
    }

    fn sync(&mut self) -> Result<(), AppError> {
        Ok(())
    }
}

impl<A: App> Application for A {
    type State = A;
    type Command = <A as App>::Command;
    type Reply = <A as App>::Reply;

    const VERSION: u32 = <A as App>::VERSION;
    const IS_ON_DISK: bool = false;
    const USES_TIME: bool = <A as App>::USES_TIME;

    fn needs(command: &Self::Command) -> u32 {
        <A as App>::needs(command)
    }

    fn needs_time(command: &Self::Command) -> bool {
        <A as App>::needs_time(command)
    }

    fn is_quick(command: &Self::Command) -> bool {
        <A as App>::is_quick(command)
    }

    fn advance_time(&mut self, now: Duration) -> Result<(), AppError> {
        App::advance_time(self, now);
        Ok(())
    }

    fn next_deadline(&self) -> Result<Option<Duration>, AppError> {
        Ok(App::next_deadline(self))
    }

    fn deadline_events(&self, now: Duration) -> Result<Vec<u8>, AppError> {
        Ok(encode_events(&App::deadline_events(self, now)))
    }

    fn read<T>(&self, query: impl FnOnce(&A) -> T) -> T {
        query(self)
    }

    fn apply(&mut self, _: LogIndex, command: Self::Command) -> Result<Self::Reply, AppError> {
        Ok(App::apply(self, command))
    }

    fn checksum(&self) -> Result<Option<u64>, AppError> {
        Ok(App::checksum(self))
    }

    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError> {
        Ok(App::background_checksum(self))
    }

    fn snapshot(&self) -> Box<dyn Cut> {
        App::snapshot(self)
    }

    fn restore(
        state: &RwLock<Option<A>>,
        data: &mut dyn Read,
        _: &[Record],
        replaced: impl FnOnce(),
    ) -> Result<(), AppError> {
        let new = <A as App>::restore(data)?;
        let mut state = state.write();
        let _old = state.replace(new);
        replaced();
        // The old state is freed after the lock is released.
        drop(state);
        Ok(())
    }
}

impl<D: DiskApp> Application for OnDisk<D> {
    type State = D;
    type Command = D::Command;
    type Reply = D::Reply;

    const VERSION: u32 = D::VERSION;
    const IS_ON_DISK: bool = true;
    const USES_TIME: bool = D::USES_TIME;
    const MIGRATES: bool = D::MIGRATES;
    const STARTS_WITHOUT_SCHEMA: bool = D::MIGRATES && D::STARTS_WITHOUT_SCHEMA;

    fn needs(command: &D::Command) -> u32 {
        D::needs(command)
    }

    fn needs_time(command: &D::Command) -> bool {
        D::needs_time(command)
    }

    fn advance_time(&mut self, now: Duration) -> Result<(), AppError> {
        self.app.get_mut().advance_time(now)
    }

    fn next_deadline(&self) -> Result<Option<Duration>, AppError> {
        self.app.lock().next_deadline()
    }

    fn deadline_events(&self, now: Duration) -> Result<Vec<u8>, AppError> {
        let app = self.app.lock();
        let events = app.deadline_events(now)?;
        Ok(encode_events(&events))
    }

    fn read<T>(&self, query: impl FnOnce(&D) -> T) -> T {
        let app = self.app.lock();
        let answer = query(&app);
        // Otherwise a thread that reads in a loop would keep other readers and the state machine waiting.
        MutexGuard::unlock_fair(app);
        answer
    }

    fn apply(&mut self, index: LogIndex, command: D::Command) -> Result<D::Reply, AppError> {
        self.app.get_mut().apply(index, command)
    }

    fn checksum(&self) -> Result<Option<u64>, AppError> {
        self.app.lock().checksum()
    }

    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError> {
        self.app.lock().background_checksum()
    }

    fn snapshot(&self) -> Box<dyn Cut> {
        Box::new(DiskCut(self.app.lock().snapshot()))
    }

    fn restore(
        state: &RwLock<Option<Self>>,
        data: &mut dyn Read,
        records: &[Record],
        replaced: impl FnOnce(),
    ) -> Result<(), AppError> {
        let mut state = state.write();
        // Taken out, so that a failure drops it.
        let mut taken = state.take().ok_or("it has failed before")?;
        let app = taken.app.get_mut();
        app.begin()?;
        app.restore(data)?;
        app.commit(records)?;
        // The log is emptied next.
        app.sync()?;
        *state = Some(taken);
        replaced();
        Ok(())
    }

    fn migrate(&mut self, version: u32) -> Result<(), AppError> {
        self.app.get_mut().migrate(version)
    }

    fn begin(&mut self) -> Result<(), AppError> {
        self.app.get_mut().begin()
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        self.app.get_mut().commit(records)
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        self.app.lock().records()
    }

    fn sync(&mut self) -> Result<(), AppError> {
        self.app.get_mut().sync()
    }
}

/// A state that cannot be read fails only the snapshot.
struct DiskCut(Result<SnapshotWriter, AppError>);

impl Cut for DiskCut {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        // The kind of an I/O error tells a full disk.
        let as_io = |error: AppError| error.downcast::<io::Error>().map_or_else(io::Error::other, |error| *error);
        self.0.and_then(|write| write(out)).map_err(as_io)
    }
}
