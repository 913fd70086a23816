//! An application whose calls a test can hold. A held call stands for one that takes long.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::{Condvar, Mutex};
use raft_node_replica::{App, Queries};
use serde::{Deserialize, Serialize};

use crate::{TIMEOUT, eventually};

/// Counts calls, and blocks their threads while it is closed.
#[derive(Debug, Default)]
pub struct Gate {
    is_closed: Mutex<bool>,
    opened: Condvar,
    calls: AtomicUsize,
}

/// Opens its [`Gate`] when it is dropped, also by a test that fails.
#[must_use]
pub struct Closed<'a>(&'a Gate);

impl Gate {
    /// Closes the gate, and resets its count of calls.
    pub fn close(&self) -> Closed<'_> {
        let mut is_closed = self.is_closed.lock();
        *is_closed = true;
        self.calls.store(0, SeqCst);
        Closed(self)
    }

    /// Counts a call, and blocks until the gate is open.
    pub fn pass(&self) {
        let mut is_closed = self.is_closed.lock();
        self.calls.fetch_add(1, SeqCst);
        let waited = self.opened.wait_while_for(&mut is_closed, |is_closed| *is_closed, TIMEOUT);
        assert!(!waited.timed_out(), "the test has not opened the gate: is its thread blocked?");
    }

    /// How many calls have reached the gate since it was last closed.
    pub fn calls(&self) -> usize {
        self.calls.load(SeqCst)
    }

    /// Waits until so many calls have reached the gate.
    pub async fn holds(&self, calls: usize) {
        eventually("the calls reach the gate", async || self.calls() >= calls).await;
    }
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        *self.0.is_closed.lock() = false;
        self.0.opened.notify_all();
    }
}

/// A gate for each kind of call of a [`Gated`] or a [`DiskCounter`](super::DiskCounter).
#[derive(Debug, Default)]
pub struct Gates {
    /// Passed by each command, after it has changed the sum.
    pub apply: Gate,
    /// Passed by each checksum.
    pub checksum: Gate,
    /// Passed by each [`GatedQuery::BehindGate`].
    pub query: Gate,
    /// Passed by each restore of a `DiskCounter`.
    pub restore: Gate,
}

/// A counter whose calls pass gates. A state that is restored from a snapshot has new gates, which are open.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Gated {
    /// The sum of the commands.
    pub sum: u64,
    /// Shared by all clones.
    #[serde(skip)]
    pub gates: Arc<Gates>,
}

/// How a [`Gated`] answers with its sum.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum GatedQuery {
    /// While commands wait.
    AtOnce,
    /// In the background, after [`Gates::query`].
    BehindGate,
    /// Not at all: it panics in the background.
    Panic,
}

impl App for Gated {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, add: u64) -> u64 {
        self.sum += add;
        self.gates.apply.pass();
        self.sum
    }

    fn checksum(&self) -> Option<u64> {
        self.gates.checksum.pass();
        Some(self.sum)
    }
}

impl Queries for Gated {
    type Query = GatedQuery;
    type Answer = u64;

    fn query(&self, _: GatedQuery) -> u64 {
        self.sum
    }

    fn background_query(&self, query: &GatedQuery) -> Option<Box<dyn FnOnce() -> u64 + Send>> {
        let view = self.clone();
        match query {
            GatedQuery::AtOnce => None,
            GatedQuery::BehindGate => Some(Box::new(move || {
                view.gates.query.pass();
                view.sum
            })),
            GatedQuery::Panic => Some(Box::new(|| panic!("on purpose"))),
        }
    }
}
