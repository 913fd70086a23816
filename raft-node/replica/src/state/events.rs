//! Brings the [`View`] to its receivers, none of which can hold the node up.
//!
//! A receiver that borrows the value blocks whoever sends the next one. So a thread of its own does the sending. That
//! thread exists only while there are receivers and the view changes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use raft_node_runtime::Raft;
use tokio::sync::watch;

use super::view::View;

/// How long a change waits until the receivers can see it. Later ones do not wait until that has happened.
const SEND_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the thread waits for another change before it ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Events {
    /// Always up to date. Only the library borrows it, and never for long.
    view: watch::Sender<View>,
    /// The receiver of which users get clones.
    relayed: watch::Receiver<View>,
    relay: Mutex<Relay>,
    relay_changed: Condvar,
}

/// The state of the thread.
#[derive(Default)]
struct Relay {
    /// Leads to the users' receivers. `None` once their channel is to close.
    sender: Option<watch::Sender<View>>,
    has_thread: bool,
    /// Whether there has ever been a receiver.
    is_wanted: bool,
    is_due: bool,
    is_sending: bool,
    /// Whether the present sending has taken longer than [`SEND_TIMEOUT`].
    is_blocked: bool,
}

impl Events {
    pub(crate) fn new() -> Self {
        let (sender, relayed) = watch::channel(View::blank());
        let relay = Mutex::new(Relay { sender: Some(sender), ..Relay::default() });
        Events { view: watch::Sender::new(View::blank()), relayed, relay, relay_changed: Condvar::new() }
    }

    /// For the library's own use: it does not close.
    pub(crate) fn watch(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    pub(crate) fn required_version(&self) -> u32 {
        self.view.borrow().required_version
    }

    /// `change` returns whether it has changed anything.
    pub(crate) fn update(self: &Arc<Self>, change: impl FnOnce(&mut View) -> bool) {
        if self.view.send_if_modified(change) {
            self.send(&mut self.relay.lock());
        }
    }

    /// A receiver for users. It is kept up to date from now on, until [`close`](Self::close).
    pub(crate) fn subscribe(self: &Arc<Self>) -> watch::Receiver<View> {
        let mut relay = self.relay.lock();
        relay.is_wanted = true;
        self.send(&mut relay);
        self.relayed.clone()
    }

    /// Closes the receivers' channel, after a last value.
    pub(crate) fn close(self: &Arc<Self>) {
        let mut relay = self.relay.lock();
        if relay.is_wanted {
            self.wake_thread(&mut relay);
        } else if let Some(sender) = &relay.sender {
            // Nobody has a receiver, so this does not block.
            sender.send_replace(self.view.borrow().clone());
        }
        relay.sender = None;
    }

    fn send(self: &Arc<Self>, relay: &mut MutexGuard<'_, Relay>) {
        if relay.is_wanted && self.wake_thread(relay) && !relay.is_blocked {
            let is_unsent = |relay: &mut Relay| relay.is_due || relay.is_sending;
            self.relay_changed.wait_while_for(relay, is_unsent, SEND_TIMEOUT);
            relay.is_blocked = is_unsent(relay);
        }
    }

    /// Has the thread send the view, and starts it if necessary. Returns whether the view will be sent.
    fn wake_thread(self: &Arc<Self>, relay: &mut Relay) -> bool {
        let Some(sender) = &relay.sender else { return false };
        if !relay.has_thread {
            let (events, sender) = (self.clone(), sender.clone());
            if let Err(error) =
                std::thread::Builder::new().name("raft-events".into()).spawn(move || events.run(&sender))
            {
                tracing::warn!(%error, "there is no thread for the receivers of `events`, which miss a change");
                return false;
            }
            relay.has_thread = true;
        }
        relay.is_due = true;
        self.relay_changed.notify_all();
        true
    }

    fn run(&self, sender: &watch::Sender<View>) {
        let mut relay = self.relay.lock();
        loop {
            let is_idle = |relay: &mut Relay| !relay.is_due && relay.sender.is_some();
            self.relay_changed.wait_while_for(&mut relay, is_idle, IDLE_TIMEOUT);
            if !std::mem::take(&mut relay.is_due) {
                relay.has_thread = false;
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
    pub(crate) async fn follow(self: Arc<Self>, raft: Raft) {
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
