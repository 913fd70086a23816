//! Wakes the callers of a batch, with the help of the first of them.
//!
//! To wake a task of a runtime with a single thread, and with I/O enabled, costs a system call each time, unless that thread
//! does it itself. So the thread that has the outcomes wakes one caller after the other, and the first caller, as soon as it
//! runs, takes over those that are left. Callers therefore need not run in the order of their requests.
//!
//! Nobody waits for that help to begin: the first caller may be on a blocked thread, or never be polled again.

use std::mem;
use std::sync::Arc;
use std::task::Waker;
use std::vec::IntoIter;

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::reply::contain;

/// Fewer callers than this are woken at once: that is done before a sleeping thread could help.
pub(crate) const MANY: usize = 8;

/// The callers of one batch. Each is woken once, at the latest when this is dropped.
pub(crate) struct Wakeups {
    /// Requests in the batch, whether or not a task waits for them; zero once it is decided whether to ask for help.
    requests: usize,
    wakers: Vec<Waker>,
    /// Exists from the first caller on, unless they are woken at once.
    sleepers: Option<Arc<Sleepers>>,
}

impl Wakeups {
    /// For a batch of so many `requests`.
    pub(crate) fn among(requests: usize) -> Self {
        Wakeups { requests, wakers: Vec::new(), sleepers: None }
    }

    /// For the batches of many groups.
    pub(crate) fn among_many() -> Self {
        Wakeups::among(MANY)
    }

    /// What the caller that is [added](Self::add) next is to [help](Sleepers::help) with, if it is the first of many.
    pub(crate) fn ask_for_help(&mut self) -> Option<Arc<Sleepers>> {
        let requests = mem::take(&mut self.requests);
        // A loop on a runtime with several threads has its callers there, too, as a rule, and these do not help.
        if requests < MANY || flavor() == Some(RuntimeFlavor::MultiThread) {
            return None;
        }
        self.wakers.reserve(requests);
        Some(self.sleepers.insert(Arc::default()).clone())
    }

    /// Adds a caller that has its outcome.
    pub(crate) fn add(&mut self, waker: Waker) {
        if self.sleepers.is_some() { self.wakers.push(waker) } else { wake(waker) }
    }
}

impl Drop for Wakeups {
    fn drop(&mut self) {
        let Some(sleepers) = &self.sleepers else { return };
        *sleepers.lock() = mem::take(&mut self.wakers).into_iter();
        // A waker may poll its future right away, so none is called under the lock.
        std::iter::from_fn(|| sleepers.lock().next()).for_each(wake);
    }
}

/// The callers of a batch that have their outcomes, and that nobody has woken yet.
#[derive(Default)]
pub(crate) struct Sleepers(Mutex<IntoIter<Waker>>);

impl Sleepers {
    /// Wakes all of them, if this thread is within a runtime that has a single one. For those that are elsewhere, it makes
    /// the system calls that the other thread would have made.
    ///
    /// Other runtimes make a system call only for a thread that sleeps. And they would keep a task that is woken here for
    /// this thread, however long the helper goes on.
    pub(crate) fn help(&self) {
        if flavor() == Some(RuntimeFlavor::CurrentThread) {
            let left = mem::take(&mut *self.lock());
            left.for_each(wake);
        }
    }

    fn lock(&self) -> MutexGuard<'_, IntoIter<Waker>> {
        self.0.lock()
    }
}

/// That of the runtime within which this thread is, if any.
fn flavor() -> Option<RuntimeFlavor> {
    Handle::try_current().ok().map(|runtime| runtime.runtime_flavor())
}

fn wake(waker: Waker) {
    contain(|| waker.wake());
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use tokio::runtime::Builder;

    use super::*;

    /// A waker may poll its future right away, and that may want to help.
    #[test]
    fn no_waker_is_called_under_the_lock_and_each_may_panic() {
        struct Looks(Arc<Sleepers>, Arc<AtomicUsize>);
        impl Wake for Looks {
            fn wake(self: Arc<Self>) {
                self.1.fetch_add(self.0.0.try_lock().is_some().into(), Ordering::Relaxed);
                panic!("this must not keep the next one asleep");
            }
        }
        let (mut wakeups, found_it_free) = (Wakeups::among(MANY), Arc::<AtomicUsize>::default());
        let sleepers = wakeups.ask_for_help().unwrap();
        let two = || vec![Waker::from(Arc::new(Looks(sleepers.clone(), found_it_free.clone()))); 2];
        two().into_iter().for_each(|waker| wakeups.add(waker));
        drop(wakeups);
        *sleepers.lock() = two().into_iter();
        Builder::new_current_thread().build().unwrap().block_on(async { sleepers.help() });
        assert_eq!(found_it_free.load(Ordering::Relaxed), 4);
    }
}
