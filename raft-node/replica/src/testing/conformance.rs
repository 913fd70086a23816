//! The conformance test for a [`DiskApp`].

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use raft_core::{EntryKind, LogIndex, Segment, Term};
use raft_node_api::sessions::{Route, Session, SessionLimits, Sessions};
use raft_node_api::{Replies, conformance};

use crate::application::format::{self, Entry};
use crate::application::stamp;
use crate::machine::Machine;
use crate::state::ignored_deadline::IgnoredDeadline;
use crate::{AppError, DiskApp, OnDisk, Rejected};

/// Checks that a [`DiskApp`] keeps its contract, without a cluster.
///
/// The commands must get the same replies, and lead to the same [checksum](DiskApp::checksum), however they are split into
/// transactions, after a snapshot is restored, and when the database is closed and opened again. Without a checksum only
/// the replies are compared. The test cannot see whether `sync` reaches the disk. If the application uses the time, an hour
/// passes from each command to the next. Otherwise it must have no deadline.
/// A [background checksum](DiskApp::background_checksum) must not see later commands.
/// An application that [migrates](DiskApp::MIGRATES) does so only when a command [needs](DiskApp::needs) it, and at the end.
/// So list the oldest commands first, and they are tested on the oldest state that they may meet.
///
/// `open` is what [`Replica::on_disk`](crate::Replica::on_disk) gets. Use commands of all kinds, also ones that are rejected.
///
/// # Panics
/// A check failed; the message says which.
pub fn check_disk_app<D: DiskApp>(open: impl Fn(&Path) -> Result<D, AppError>, commands: &[D::Command]) {
    let recorder = Recorder::default();
    let mut session = at_once(Session::open(&recorder));
    let require = |version| recorder.log.lock().extend(D::MIGRATES.then(|| Entry::require_version(version)));
    for (hour, command) in (1..).zip(commands) {
        require(D::needs(command));
        let command = format::encode(format::COMMAND, command).expect("the command can be encoded");
        at_once(session.propose(&recorder, &command));
        if D::USES_TIME
            && let Some(entry) = recorder.log.lock().last_mut()
        {
            *entry = stamp::stamped(Duration::from_hours(hour), entry);
        }
        // Its reply is the checksum.
        recorder.log.lock().push(Entry::checksum(0));
        at_once(session.retry(&recorder));
    }
    require(D::VERSION);
    let open_app = |dir: &Path| open(dir).unwrap_or_else(|error| panic!("the database cannot be opened: {error}"));
    let ignored_deadlines = Mutex::new(Vec::new());
    let open = |dir: &Path| {
        let app = OnDisk::new(open_app(dir), None);
        let machine = Machine::alone(app).unwrap_or_else(|error| panic!("a node would not start: {error}"));
        ignored_deadlines.lock().push(machine.shared().ignored_deadline.clone());
        machine
    };
    conformance::run_durable(open, &recorder.log.into_inner(), &[""]);
    if let Some(problem) = ignored_deadlines.into_inner().iter().find_map(IgnoredDeadline::problem) {
        panic!("{problem}");
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    check_views(open_app(dir.path()), commands).unwrap_or_else(|error| panic!("the application has failed: {error}"));
}

/// Checks that a background checksum is that of the state at its beginning.
fn check_views<D: DiskApp>(mut app: D, commands: &[D::Command]) -> Result<(), AppError> {
    if D::MIGRATES {
        app.begin()?;
        app.migrate(D::VERSION)?;
        app.commit(&[])?;
    }
    for (index, command) in (1..).map(LogIndex).zip(commands) {
        let Some(at_once) = app.background_checksum()? else { continue };
        let expected = at_once()?;
        let Some(later) = app.background_checksum()? else { continue };
        let command = format::decode(format::COMMAND, &format::encode(format::COMMAND, command)?[..])?;
        app.begin()?;
        if D::USES_TIME {
            app.advance_time(Duration::from_hours(index.0))?;
        }
        if let Err(error) = app.apply(index, command) {
            error.downcast::<Rejected>()?;
        }
        app.commit(&[])?;
        assert_eq!(
            later()?,
            expected,
            "a background checksum sees a later command: fix the state before the closure runs"
        );
    }
    Ok(())
}

fn at_once<T, E: std::fmt::Debug>(call: impl Future<Output = Result<T, E>>) -> T {
    call.now_or_never().expect("the recorder never waits").expect("the recorder never fails")
}

/// Collects what one session proposes.
struct Recorder {
    log: Mutex<Vec<Bytes>>,
    sessions: Mutex<Sessions<Vec<u8>>>,
}

impl Default for Recorder {
    fn default() -> Self {
        Recorder { log: Mutex::default(), sessions: Mutex::new(Sessions::new(SessionLimits::default())) }
    }
}

impl Route for Recorder {
    type Error = Infallible;

    #[expect(clippy::unused_async_trait_impl, reason = "the command takes effect only when the future is polled")]
    async fn send(&self, command: Bytes) -> Result<Bytes, Infallible> {
        // A session is named after the entry that opens it, and the first command of the conformance test is this one.
        let segment = Segment::pack(LogIndex(2), Term(1), EntryKind::Command, &[&command]).expect("less than 4 GiB");
        let mut replies = Replies::new(true);
        for entry in segment.iter() {
            self.sessions.lock().apply(&entry, &mut replies, |_| Ok::<_, Infallible>(Vec::new()))?;
        }
        self.log.lock().push(command);
        Ok(Bytes::copy_from_slice(replies.get(0).unwrap_or_default()))
    }
}
