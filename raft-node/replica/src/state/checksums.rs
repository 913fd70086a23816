//! Computes the checksums that entries of the log ask for, and keeps the last one for the node's status.

use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use raft_core::LogIndex;
use raft_net::harmless;
use raft_node_api::facts::names::{CHECKSUM_ID, CHECKSUM_INDEX, CHECKSUM_MISSING, CHECKSUM_REPLAYING, CHECKSUM_VALUE};

use super::long_work::{LongWork, Work};
use crate::application::disk::{AppError, BackgroundChecksum};
use crate::application::replicated::Application;
use crate::error::caught;

/// What becomes of a request for a checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The machine belongs to no node. Each checksum is computed at once, and is the reply to its request.
    #[default]
    Alone,
    /// The node has not caught up since its start. Nobody waits for the checksums that it meets, so it computes none.
    Replaying,
    Live,
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Pending,
    Value(u64),
    /// The application gives no checksum, or has failed to.
    Missing,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    id: u32,
    index: LogIndex,
    outcome: Outcome,
}

#[derive(Default)]
pub(crate) struct Checksums(Arc<Mutex<ChecksumState>>);

/// One checksum is computed in the background at a time, and only the newest request waits for its turn.
#[derive(Default)]
struct ChecksumState {
    mode: Mode,
    /// The last request that the node has applied.
    last: Option<Request>,
    waiting: Option<(LogIndex, BackgroundChecksum)>,
    /// There as long as the thread will look at `waiting` again.
    thread: Option<JoinHandle<()>>,
}

impl Checksums {
    pub(crate) fn set_mode(&self, mode: Mode) {
        self.0.lock().mode = mode;
    }

    /// Carries out the request at `index`. Returns the checksum if it is known already.
    pub(crate) fn request(&self, app: &impl Application, id: u32, index: LogIndex, work: &LongWork) -> Option<u64> {
        let mode = self.0.lock().mode;
        if mode == Mode::Replaying {
            return None;
        }
        self.0.lock().last = Some(Request { id, index, outcome: Outcome::Pending });
        let _under_way = work.begin(Work::Checksum);
        let value = match logged(index, || app.background_checksum()) {
            Some(Some(compute)) if mode == Mode::Live => {
                self.queue(index, compute);
                return None;
            }
            Some(Some(compute)) => logged(index, compute).flatten(),
            Some(None) => logged(index, || app.checksum()).flatten(),
            None => None,
        };
        self.0.lock().finish(index, value);
        value
    }

    fn queue(&self, index: LogIndex, compute: BackgroundChecksum) {
        let mut inner = self.0.lock();
        let outdated = inner.waiting.replace((index, compute));
        if inner.thread.is_none() {
            let shared = self.0.clone();
            match std::thread::Builder::new().name("raft-checksum".into()).spawn(move || run(&shared)) {
                Ok(thread) => inner.thread = Some(thread),
                Err(error) => {
                    tracing::error!(%index, %error, "there is no thread for the checksum");
                    inner.waiting = None;
                    inner.finish(index, None);
                }
            }
        }
        // To free a view may take long, and the node's status needs the lock.
        drop(inner);
        drop(outdated);
    }

    /// Whether a checksum is being computed in the background.
    pub(crate) fn is_computing(&self) -> bool {
        self.0.lock().thread.is_some()
    }

    /// Waits for the checksum that is being computed, since its view may keep the database open.
    pub(crate) fn close(&self) {
        let waiting = self.0.lock().waiting.take();
        drop(waiting);
        let thread = self.0.lock().thread.take();
        if let Some(thread) = thread {
            // The thread catches the application's panics.
            let _ = thread.join();
        }
    }

    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        let (inner, mut counters) = (self.0.lock(), Vec::new());
        if inner.mode == Mode::Replaying {
            counters.push((CHECKSUM_REPLAYING, 1));
        }
        if let Some(Request { id, index, outcome }) = inner.last {
            counters.extend([(CHECKSUM_ID, id.into()), (CHECKSUM_INDEX, index.0)]);
            counters.extend(match outcome {
                Outcome::Pending => None,
                Outcome::Value(value) => Some((CHECKSUM_VALUE, value)),
                Outcome::Missing => Some((CHECKSUM_MISSING, 1)),
            });
        }
        counters
    }
}

impl ChecksumState {
    /// Notes the checksum at `index`, unless a later request has come meanwhile.
    fn finish(&mut self, index: LogIndex, value: Option<u64>) {
        if let Some(last) = self.last.as_mut().filter(|last| last.index == index) {
            last.outcome = value.map_or(Outcome::Missing, Outcome::Value);
        }
    }
}

fn run(shared: &Mutex<ChecksumState>) {
    raft_storage::background::yield_to_others();
    loop {
        let mut inner = shared.lock();
        let Some((index, compute)) = inner.waiting.take() else {
            inner.thread = None;
            return;
        };
        drop(inner);
        let value = logged(index, compute).flatten();
        shared.lock().finish(index, value);
    }
}

/// A checksum changes nothing, so its failure is no reason to stop the node.
fn logged<T>(index: LogIndex, call: impl FnOnce() -> Result<T, AppError>) -> Option<T> {
    let outcome = caught(|| call().map_err(|error| harmless(&error.to_string()))).flatten();
    outcome.inspect_err(|why| tracing::error!(%index, why, "the state has no checksum")).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::mpsc;

    use super::*;

    fn begin(checksums: &Checksums, index: u64, compute: BackgroundChecksum) {
        checksums.0.lock().last = Some(Request { id: 7, index: LogIndex(index), outcome: Outcome::Pending });
        checksums.queue(LogIndex(index), compute);
    }

    /// Begins a checksum that has the value `index`. The first channel says that it runs, and the second lets it end.
    fn begin_held(checksums: &Checksums, index: u64) -> (mpsc::Receiver<()>, mpsc::Sender<()>) {
        let ((tell, runs), (end, may_end)) = (mpsc::channel(), mpsc::channel());
        let compute = move || {
            tell.send(())?;
            may_end.recv()?;
            Ok(Some(index))
        };
        begin(checksums, index, Box::new(compute));
        (runs, end)
    }

    fn counter(checksums: &Checksums, name: &str) -> Option<u64> {
        BTreeMap::from_iter(checksums.counters()).get(name).copied()
    }

    #[test]
    fn a_late_checksum_is_not_taken_for_that_of_a_newer_request() {
        let checksums = Checksums::default();
        let (first_runs, end_first) = begin_held(&checksums, 1);
        first_runs.recv().unwrap();
        let (second_runs, _end_second) = begin_held(&checksums, 2);
        let (third_runs, end_third) = begin_held(&checksums, 3);
        assert!(second_runs.recv().is_err(), "only the newest request waits");
        end_first.send(()).unwrap();
        third_runs.recv().unwrap();
        assert_eq!(counter(&checksums, CHECKSUM_VALUE), None);
        end_third.send(()).unwrap();
        checksums.close();
        assert_eq!(counter(&checksums, CHECKSUM_VALUE), Some(3));
    }

    #[test]
    fn a_checksum_that_panics_in_the_background_is_missing() {
        let (checksums, (tell, runs)) = (Checksums::default(), mpsc::channel());
        let compute = move || {
            tell.send(())?;
            panic!("on purpose")
        };
        begin(&checksums, 1, Box::new(compute));
        runs.recv().unwrap();
        checksums.close();
        assert_eq!(counter(&checksums, CHECKSUM_MISSING), Some(1));
    }
}
