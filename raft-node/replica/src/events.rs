//! Brings the [`View`] to its receivers, none of which can hold the node up.
//!
//! A receiver that borrows the value blocks whoever sends the next one. So a thread of its own does the sending.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use raft_node_runtime::Raft;
use tokio::sync::watch;

use super::view::View;

/// How long a change waits until the receivers can see it. Later ones do not wait until that has happened.
const SEND_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct Events {
    /// Always up to date. Only the library borrows it, and never for long.
    view: watch::Sender<View>,
    relay: Mutex<Relay>,
    relay_changed: Condvar,
}

/// The state of the thread.
#[derive(Default)]
struct Relay {
    /// Whether there has ever been a receiver.
    is_wanted: bool,
    is_due: bool,
    is_sending: bool,
    /// Whether the present sending has taken longer than [`SEND_TIMEOUT`].
    is_blocked: bool,
    is_closed: bool,
}

impl Events {
    pub(super) fn new() -> Self {
        Events { view: watch::Sender::new(View::blank()), relay: Mutex::default(), relay_changed: Condvar::new() }
    }

    /// For the library's own use: it does not close.
    pub(super) fn watch(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    pub(super) fn required_version(&self) -> u32 {
        self.view.borrow().required_version
    }

    /// `change` returns whether it has changed anything.
    pub(super) fn update(&self, change: impl FnOnce(&mut View) -> bool) {
        if self.view.send_if_modified(change) {
            self.send(&mut self.relay.lock());
        }
    }

    /// Keeps the receivers of [`start`](Self::start) up to date from now on.
    pub(super) fn want(&self) {
        let mut relay = self.relay.lock();
        relay.is_wanted = true;
        self.send(&mut relay);
    }

    /// Closes the receivers' channel, after a last value.
    pub(super) fn close(&self) {
        let mut relay = self.relay.lock();
        (relay.is_due, relay.is_closed) = (true, true);
        self.relay_changed.notify_all();
    }

    fn send(&self, relay: &mut MutexGuard<'_, Relay>) {
        if !relay.is_wanted || relay.is_closed {
            return;
        }
        relay.is_due = true;
        self.relay_changed.notify_all();
        if !relay.is_blocked {
            let is_unsent = |relay: &mut Relay| relay.is_due || relay.is_sending;
            self.relay_changed.wait_while_for(relay, is_unsent, SEND_TIMEOUT);
            relay.is_blocked = is_unsent(relay);
        }
    }

    /// Starts the thread, which runs until [`close`](Self::close). Returns the receiver for users.
    pub(super) fn start(self: Arc<Self>) -> io::Result<watch::Receiver<View>> {
        let (sender, receiver) = watch::channel(View::blank());
        std::thread::Builder::new().name("raft-events".into()).spawn(move || self.run(&sender))?;
        Ok(receiver)
    }

    fn run(&self, sender: &watch::Sender<View>) {
        let mut relay = self.relay.lock();
        loop {
            self.relay_changed.wait_while(&mut relay, |relay| !relay.is_due && !relay.is_closed);
            if !std::mem::take(&mut relay.is_due) {
                return;
            }
            relay.is_sending = true;
            MutexGuard::unlocked(&mut relay, || {
                let view = self.view.borrow().clone();
                sender.send_if_modified(|sent| std::mem::replace(sent, view) != *sent);
            });
            (relay.is_sending, relay.is_blocked) = (false, false);
            self.relay_changed.notify_all();
        }
    }

    /// Takes over the role and the members until the node stops.
    pub(super) async fn follow(self: Arc<Self>, raft: Raft) {
        let mut watched = raft.watch();
        loop {
            let state = watched.borrow_and_update().clone();
            self.update(|view| view.update(&state));
            if watched.changed().await.is_err() {
                return;
            }
        }
    }
}
