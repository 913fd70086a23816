//! Brings the [`View`] to its receivers, none of which can hold the node up.
//!
//! A receiver that borrows the value blocks whoever sends the next one. So the state machine updates only the library's own
//! channel, and a task relays the view to the users' channels. That task exists only while users have receivers.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_node_runtime::Raft;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::view::View;

/// Least time between two values for the users. Changes within it wake nobody, and are sent together at its end.
const RELAY_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct Events {
    /// Always up to date. Only the library borrows it, and never for long.
    view: watch::Sender<View>,
    users: Mutex<Users>,
}

/// The users' channels. Each subscription has its own, so that it begins with the present view without a send.
///
/// Invariant: the relay runs if there are `senders`. Only the relay empties the list.
#[derive(Default)]
struct Users {
    senders: Vec<watch::Sender<View>>,
    /// Whether the state machine has ended.
    is_closed: bool,
}

impl Users {
    fn remove_unused(&mut self) {
        self.senders.retain(|sender| !sender.is_closed());
    }
}

impl Events {
    pub(crate) fn new() -> Self {
        Events { view: watch::Sender::new(View::blank()), users: Mutex::default() }
    }

    /// For the library's own use: it does not close.
    pub(crate) fn watch(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    pub(crate) fn required_version(&self) -> u32 {
        self.view.borrow().required_version
    }

    /// `change` returns whether it has changed anything.
    pub(crate) fn update(&self, change: impl FnOnce(&mut View) -> bool) {
        self.view.send_if_modified(change);
    }

    /// A receiver for users, with the present view as unseen. A task on `runtime` keeps it up to date until
    /// [`close`](Self::close).
    pub(crate) fn subscribe(self: &Arc<Self>, runtime: &Handle) -> watch::Receiver<View> {
        let mut users = self.users.lock();
        let mut view = self.watch();
        let (sender, mut receiver) = watch::channel(view.borrow_and_update().clone());
        receiver.mark_changed();
        if users.is_closed {
            return receiver;
        }
        if users.senders.is_empty() {
            runtime.spawn(self.clone().relay(view));
        }
        // The relay does this only at a change, which an idle replica does not have.
        if users.senders.len() == users.senders.capacity() {
            users.remove_unused();
        }
        users.senders.push(sender);
        receiver
    }

    /// Closes the receivers' channels, after a last value.
    pub(crate) fn close(&self) {
        self.users.lock().is_closed = true;
        self.update(|_| true);
    }

    /// Sends the `view` to the users as it changes, until none is left or the state machine has ended.
    async fn relay(self: Arc<Self>, mut view: watch::Receiver<View>) {
        while view.changed().await.is_ok() {
            let (newest, senders, is_last) = {
                // Under the lock, so that a new subscriber neither misses this view nor has a newer one.
                let mut users = self.users.lock();
                users.remove_unused();
                let senders = if users.is_closed { std::mem::take(&mut users.senders) } else { users.senders.clone() };
                (view.borrow_and_update().clone(), senders, users.senders.is_empty())
            };
            if senders.is_empty() {
                return;
            }
            // A send blocks while a user borrows the value, perhaps on the only thread of this runtime.
            let sent = tokio::task::spawn_blocking(move || {
                for sender in senders {
                    sender.send_if_modified(|sent| std::mem::replace(sent, newest.clone()) != *sent);
                }
            });
            if sent.await.is_err() || is_last {
                return;
            }
            tokio::time::sleep(RELAY_INTERVAL).await;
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

#[cfg(test)]
mod tests {
    use raft_core::LogIndex;
    use testkit::{eventually, soon};

    use super::*;

    fn apply(events: &Events, index: u64) {
        events.update(|view| {
            view.applied = LogIndex(index);
            true
        });
    }

    #[tokio::test]
    async fn a_receiver_begins_with_the_present_view_and_ends_with_the_last() {
        let events = Arc::new(Events::new());
        let mut early = events.subscribe(&Handle::current());
        apply(&events, 1);
        let mut late = events.subscribe(&Handle::current());
        assert!(late.has_changed().unwrap());
        assert_eq!(late.borrow().applied, LogIndex(1));
        soon("the change", early.wait_for(|view| view.applied == LogIndex(1))).await.unwrap();
        apply(&events, 2);
        events.close();
        for receiver in [&mut early, &mut late, &mut events.subscribe(&Handle::current())] {
            assert!(soon("the end", receiver.wait_for(|_| false)).await.is_err());
            assert_eq!(receiver.borrow().applied, LogIndex(2));
        }
    }

    #[tokio::test]
    async fn receivers_that_are_dropped_leave_no_task_and_do_not_pile_up() {
        let events = Arc::new(Events::new());
        (0..1000).for_each(|_| drop(events.subscribe(&Handle::current())));
        assert!(events.users.lock().senders.len() < 10);
        apply(&events, 1);
        eventually("the relay ends", async || Arc::strong_count(&events) == 1).await;

        let mut receiver = events.subscribe(&Handle::current());
        apply(&events, 2);
        soon("the change", receiver.wait_for(|view| view.applied == LogIndex(2))).await.unwrap();
    }
}
