//! Threads that work now and then, for as long as their node runs.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

pub(crate) struct Periodic {
    /// Dropping it wakes the thread.
    _stop: Sender<()>,
    thread: JoinHandle<()>,
}

/// How such a thread waits.
pub(crate) struct Timer(Receiver<()>);

impl Timer {
    /// Returns `false`, at once, when the thread has to end.
    pub(crate) fn sleep(&self, time: Duration) -> bool {
        self.0.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
    }
}

impl Periodic {
    pub(crate) fn spawn(name: &str, work: impl FnOnce(&Timer) + Send + 'static) -> io::Result<Self> {
        let (stop, stopped) = channel();
        Ok(Periodic { _stop: stop, thread: Builder::new().name(name.into()).spawn(move || work(&Timer(stopped)))? })
    }

    /// Returns the thread, which is about to end.
    pub(crate) fn end(self) -> JoinHandle<()> {
        self.thread
    }
}
