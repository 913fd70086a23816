//! A point in the code of a mock at which a test can count, block or fail the calls.

use std::io;
use std::sync::Arc;
use std::thread::{self, ThreadId};

use parking_lot::{Condvar, Mutex};

use crate::{TIMEOUT, eventually};

/// Blocks the threads that [`pass`](Self::pass) it while it is closed. It is open at first. Clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct Gate(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    opened: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_closed: bool,
    fails: bool,
    blocked: usize,
    callers: Vec<ThreadId>,
}

impl Gate {
    /// Waits until the gate is open. Returns an error with the text "as asked" after [`fail`](Self::fail).
    pub fn pass(&self) -> io::Result<()> {
        let mut state = self.0.state.lock();
        state.callers.push(thread::current().id());
        state.blocked += 1;
        self.0.opened.wait_while_for(&mut state, |state| state.is_closed, TIMEOUT);
        state.blocked -= 1;
        assert!(!state.is_closed, "the gate was not opened within {TIMEOUT:?}");
        if state.fails { Err(io::Error::other("as asked")) } else { Ok(()) }
    }

    /// Blocks all later calls.
    pub fn close(&self) {
        self.0.state.lock().is_closed = true;
    }

    /// Closes the gate until the guard is dropped, which a failing test does too.
    pub fn closed(&self) -> impl Drop + use<> {
        self.close();
        std::mem::DropGuard::new(self.clone(), |gate| gate.open())
    }

    /// Lets the blocked calls continue, and all later ones.
    pub fn open(&self) {
        self.0.state.lock().is_closed = false;
        self.0.opened.notify_all();
    }

    /// Fails each call that passes from now on, including those that are blocked.
    pub fn fail(&self) {
        self.0.state.lock().fails = true;
    }

    /// Waits until a call is blocked here.
    pub async fn reached(&self) {
        eventually("a call is blocked at the gate", async || self.0.state.lock().blocked > 0).await;
    }

    /// Waits until so many calls are blocked here.
    pub async fn holds(&self, calls: usize) {
        eventually("the calls are blocked at the gate", async || self.0.state.lock().blocked >= calls).await;
    }

    /// How many calls have arrived so far.
    pub fn calls(&self) -> usize {
        self.0.state.lock().callers.len()
    }

    /// The thread of each call so far.
    pub fn callers(&self) -> Vec<ThreadId> {
        self.0.state.lock().callers.clone()
    }
}
