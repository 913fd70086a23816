//! Wakes the callers of a batch, with the help of the first of them.
//!
//! To wake a task of a runtime with a single thread costs a system call each time, unless that thread does it itself. So
//! the thread that has the outcomes wakes one caller after the other, and the first caller, as soon as it runs, takes over
//! those that are left.
//!
//! Nobody depends on that help: the first caller may be on a blocked thread, or never be polled again.

use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::vec::IntoIter;

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::reply::contain;

/// Fewer callers than this are woken at once: that is done before a sleeping thread could help.
const MANY: usize = 8;

/// The callers of one batch. Each is woken once, at the latest when this is dropped.
pub(crate) struct Wakeups {
    /// Requests in the batch, whether or not a task waits for them.
    requests: usize,
    wakers: Vec<Waker>,
    /// Exists from the first caller on, unless there are few.
    sleepers: Option<Arc<Sleepers>>,
}

impl Wakeups {
    /// For a batch of so many `requests`.
    pub(crate) fn among(requests: usize) -> Self {
        Wakeups { requests, wakers: Vec::new(), sleepers: None }
    }

    /// What the caller that is [added](Self::add) next is to [help](Sleepers::help) with, if it is the first of many.
    pub(crate) fn ask_for_help(&mut self) -> Option<Arc<Sleepers>> {
        if self.requests < MANY || self.sleepers.is_some() {
            return None;
        }
        self.wakers.reserve(self.requests);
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
    /// Wakes all of them, if this thread is the only one of its runtime.
    ///
    /// Other runtimes make a system call only for a thread that sleeps. And they would keep a task that is woken here for
    /// this thread, however long the helper goes on.
    pub(crate) fn help(&self) {
        if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::CurrentThread) {
            let left = mem::take(&mut *self.lock());
            left.for_each(wake);
        }
    }

    fn lock(&self) -> MutexGuard<'_, IntoIter<Waker>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn wake(waker: Waker) {
    contain(|| waker.wake());
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Wake};
    use std::thread::{self, ThreadId};

    use tokio::runtime::Builder;

    use super::*;
    use crate::reply::{Awaited, OneShot, Outcome, Responder};

    /// Who was woken, and by which thread.
    type Woken = Arc<Mutex<Vec<(usize, ThreadId)>>>;
    /// What the first caller does with its future when it is woken. The thread that wakes it waits for that.
    type Reaction = Box<dyn FnOnce(Awaited) + Send>;

    struct Caller {
        number: usize,
        woken: Woken,
        reaction: Mutex<Option<(Reaction, Awaited)>>,
    }

    impl Wake for Caller {
        fn wake(self: Arc<Self>) {
            self.woken.lock().unwrap().push((self.number, thread::current().id()));
            let reaction = self.reaction.lock().unwrap().take();
            if let Some((react, outcome)) = reaction {
                react(outcome);
            }
        }
    }

    /// Answers so many callers in one batch. Returns how many this thread has woken, after a check that each was woken once,
    /// in order, and has its own answer.
    fn woken_here(callers: usize, first: impl FnOnce(Awaited) + Send + 'static) -> usize {
        let woken = Woken::default();
        let mut first = Some(Box::new(first) as Reaction);
        let (mut responders, mut others) = (Vec::<Responder>::new(), Vec::new());
        for number in 0..callers {
            let (responder, mut outcome) = OneShot::responder();
            let caller = Arc::new(Caller { number, woken: woken.clone(), reaction: Mutex::default() });
            let waker = Waker::from(caller.clone());
            assert!(Pin::new(&mut outcome).poll(&mut Context::from_waker(&waker)).is_pending());
            match first.take() {
                Some(react) => *caller.reaction.lock().unwrap() = Some((react, outcome)),
                None => others.push((number, outcome)),
            }
            responders.push(responder);
        }
        let mut wakeups = Wakeups::among(callers);
        for (number, responder) in responders.into_iter().enumerate() {
            responder.reply_among(Outcome::Answered { answer: &number.to_le_bytes() }, &mut wakeups);
        }
        drop(wakeups);
        let woken = woken.lock().unwrap().clone();
        assert!(woken.iter().map(|(number, _)| *number).eq(0..callers), "{woken:?}");
        let runtime = Builder::new_current_thread().build().unwrap();
        for (number, outcome) in others {
            assert_eq!(runtime.block_on(outcome).unwrap().reply, number.to_le_bytes()[..]);
        }
        woken.iter().filter(|(_, by)| *by == thread::current().id()).count()
    }

    /// Takes the outcome on another thread, within such a runtime.
    fn takes_it_on(mut runtime: Builder) -> impl FnOnce(Awaited) + Send {
        move |outcome| drop(thread::spawn(move || runtime.build().unwrap().block_on(outcome).unwrap()).join().unwrap())
    }

    #[test]
    fn the_first_of_many_callers_wakes_the_others_on_its_own_thread() {
        assert_eq!(woken_here(MANY, takes_it_on(Builder::new_current_thread())), 1);
        assert_eq!(woken_here(1000, takes_it_on(Builder::new_current_thread())), 1);
    }

    #[test]
    fn few_callers_and_runtimes_with_several_threads_do_not_help() {
        assert_eq!(woken_here(MANY - 1, takes_it_on(Builder::new_current_thread())), MANY - 1);
        assert_eq!(woken_here(100, takes_it_on(Builder::new_multi_thread())), 100);
    }

    #[test]
    fn all_are_woken_whatever_becomes_of_the_first() {
        assert_eq!(woken_here(100, drop), 100);
        assert_eq!(woken_here(100, mem::forget), 100);
        assert_eq!(woken_here(100, |_| panic!("a waker that panics")), 100);
    }

    #[test]
    fn a_waker_may_poll_its_future_right_away() {
        let polls = |outcome: Awaited| drop(Builder::new_current_thread().build().unwrap().block_on(outcome).unwrap());
        assert_eq!(woken_here(100, polls), 100);
    }
}
