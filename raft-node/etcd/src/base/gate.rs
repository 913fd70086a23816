//! Polls a part of a task only if that part has been woken.
//!
//! A task does not know what has woken it, so it polls all that it waits for. A stream waits for many things that seldom
//! happen, and polling them takes locks that all streams share.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;

/// The part is pending. The next wake-up is passed on to the task.
const WAITING: u8 = 0;
/// The part is being polled. A wake-up is only noted, and is looked at afterwards.
const RUNNING: u8 = 1;
/// The part must be polled. The task has been woken for that, or has just got a result and comes back by itself.
const WOKEN: u8 = 2;

/// Stands between a task and one part of it, which gets a waker of its own.
pub(crate) struct Gate {
    signal: Arc<Signal>,
    /// Wakes the `signal`.
    waker: Waker,
    /// A copy of the signal's `task`, to compare without the lock.
    task: Waker,
}

struct Signal {
    state: AtomicU8,
    task: Mutex<Waker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, AcqRel) == WAITING {
            self.task.lock().wake_by_ref();
        }
    }
}

impl Gate {
    pub(crate) fn new() -> Self {
        let signal = Arc::new(Signal { state: WOKEN.into(), task: Waker::noop().clone().into() });
        Gate { waker: signal.clone().into(), signal, task: Waker::noop().clone() }
    }

    /// The waker that the part gets.
    pub(crate) fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// Lets the next poll through, after a change to what the part waits for. The task is not woken.
    pub(crate) fn open(&self) {
        self.signal.state.swap(WOKEN, AcqRel);
    }

    /// Polls the `part`, unless it was pending and has not been woken since.
    pub(crate) fn poll<T>(&mut self, context: &Context<'_>, part: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        self.poll_up_to(1, context, part)
    }

    /// Like [`poll`](Self::poll), but a part that is woken while it runs is polled again at once, up to so many `times` in
    /// all. Only then is the task woken.
    pub(crate) fn poll_up_to<T>(
        &mut self,
        times: usize,
        context: &Context<'_>,
        mut part: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if !self.task.will_wake(context.waker()) {
            self.task.clone_from(context.waker());
            self.signal.task.lock().clone_from(&self.task);
        }
        let state = &self.signal.state;
        if state.load(Acquire) == WAITING {
            return Poll::Pending;
        }
        for _ in 0..times {
            // A swap, so that the part sees all that was done before the wake-ups so far.
            state.swap(RUNNING, AcqRel);
            let outcome = part(&mut Context::from_waker(&self.waker));
            if outcome.is_ready() {
                self.open();
                return outcome;
            }
            if state.compare_exchange(RUNNING, WAITING, AcqRel, Acquire).is_ok() {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Runs a `future` behind a [`Gate`].
pub(crate) async fn gated<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut gate = Gate::new();
    std::future::poll_fn(|context| gate.poll(context, |context| future.as_mut().poll(context))).await
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    /// A task that counts how often it is woken.
    #[derive(Default)]
    pub(crate) struct Task(AtomicUsize);

    impl Task {
        pub(crate) fn with_waker() -> (Arc<Task>, Waker) {
            let task = Arc::new(Task::default());
            (task.clone(), task.into())
        }

        pub(crate) fn wake_ups(&self) -> usize {
            self.0.load(Relaxed)
        }
    }

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    /// The waker that a pending part gets, if it is polled.
    fn poll_pending(gate: &mut Gate, task: &Waker) -> Option<Waker> {
        let mut waker = None;
        let _ = gate.poll(&Context::from_waker(task), |context| {
            waker = Some(context.waker().clone());
            Poll::<()>::Pending
        });
        waker
    }

    #[test]
    fn a_pending_part_is_polled_only_after_a_wake_up_which_reaches_the_latest_task() {
        let [(first, first_waker), (second, second_waker)] = [(); 2].map(|()| Task::with_waker());
        let mut gate = Gate::new();
        let part = poll_pending(&mut gate, &first_waker).unwrap();
        assert!(poll_pending(&mut gate, &second_waker).is_none());
        part.wake_by_ref();
        part.wake_by_ref();
        assert_eq!([first.wake_ups(), second.wake_ups()], [0, 1]);
        assert!(poll_pending(&mut gate, &second_waker).is_some());
        gate.open();
        assert!(poll_pending(&mut gate, &second_waker).is_some());
    }

    #[test]
    fn a_part_that_was_ready_is_polled_again() {
        let mut gate = Gate::new();
        assert!(gate.poll(&Context::from_waker(Waker::noop()), |_| Poll::Ready(())).is_ready());
        assert!(poll_pending(&mut gate, Waker::noop()).is_some());
    }

    #[test]
    fn a_part_that_wakes_itself_wakes_the_task_only_after_its_last_poll() {
        for (own_wake_ups, expected) in [(2, 0), (3, 1)] {
            let (task, waker) = Task::with_waker();
            let mut polls = 0;
            let _ = Gate::new().poll_up_to(3, &Context::from_waker(&waker), |context| {
                polls += 1;
                if polls <= own_wake_ups {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            });
            assert_eq!((polls, task.wake_ups()), (3, expected));
        }
    }
}
