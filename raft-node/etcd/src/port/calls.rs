//! The calls in progress on one connection, and which of them were woken.
//!
//! `FuturesUnordered` would stop after two calls that wake themselves, and the library for HTTP/2 has a stream wake itself
//! with each frame. So the events of a thousand streams would leave in hundreds of writes.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::AcqRel;
use std::task::{Context, Wake, Waker};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

/// Most slots that a connection without calls keeps.
const KEPT_SLOTS: usize = 64;

pub(super) type Call = BoxFuture<'static, ()>;

pub(super) struct Calls {
    slots: Vec<Slot>,
    /// The positions of the slots without a call.
    free: Vec<usize>,
    woken: Arc<Woken>,
    /// Swaps its memory with the list in `woken`. It is empty between two polls.
    due: Vec<usize>,
}

/// The calls in one slot share its waker. So a call may be woken for an earlier one, which does no harm.
struct Slot {
    call: Option<Call>,
    signal: Arc<Signal>,
    /// Wakes the `signal`.
    waker: Waker,
}

struct Woken {
    /// Of the slots that must be polled, in the order in which they were woken.
    positions: Mutex<Vec<usize>>,
    task: Waker,
}

struct Signal {
    position: usize,
    /// Whether the position is listed already.
    is_woken: AtomicBool,
    woken: Arc<Woken>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, AcqRel) {
            self.woken.positions.lock().push(self.position);
            self.woken.task.wake_by_ref();
        }
    }
}

impl Calls {
    /// The `task` is woken whenever a call must be polled.
    pub(super) fn new(task: Waker) -> Self {
        let woken = Arc::new(Woken { positions: Mutex::default(), task });
        Calls { slots: Vec::new(), free: Vec::new(), woken, due: Vec::new() }
    }

    pub(super) fn push(&mut self, call: Call) {
        let position = self.free.pop().unwrap_or_else(|| self.add_slot());
        let slot = &mut self.slots[position];
        slot.call = Some(call);
        slot.waker.wake_by_ref();
    }

    fn add_slot(&mut self) -> usize {
        let position = self.slots.len();
        let signal = Arc::new(Signal { position, is_woken: false.into(), woken: self.woken.clone() });
        self.slots.push(Slot { call: None, waker: signal.clone().into(), signal });
        position
    }

    /// Polls each call once that has been woken so far.
    pub(super) fn poll_woken(&mut self) {
        std::mem::swap(&mut self.due, &mut self.woken.positions.lock());
        for position in self.due.drain(..) {
            let Slot { call, signal, waker } = &mut self.slots[position];
            // A swap, so that the call sees all that was done before the wake-ups so far.
            signal.is_woken.swap(false, AcqRel);
            if call.take_if(|call| call.as_mut().poll(&mut Context::from_waker(waker)).is_ready()).is_some() {
                self.free.push(position);
            }
        }
        if self.slots.len() > KEPT_SLOTS && self.free.len() == self.slots.len() {
            // With a new list, which the wakers of the old slots do not reach.
            *self = Calls::new(self.woken.task.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    /// A call that notes the waker of each poll, and ends with the second.
    fn call(polls: &Arc<Mutex<Vec<Waker>>>) -> Call {
        let polls = polls.clone();
        let mut has_begun = false;
        Box::pin(poll_fn(move |context| {
            polls.lock().push(context.waker().clone());
            if std::mem::replace(&mut has_begun, true) { Poll::Ready(()) } else { Poll::Pending }
        }))
    }

    #[test]
    fn only_woken_calls_are_polled_and_the_wakers_of_ended_ones_do_no_harm() {
        for count in [KEPT_SLOTS, KEPT_SLOTS + 1] {
            let polls = Arc::default();
            let mut calls = Calls::new(Waker::noop().clone());
            (0..count).for_each(|_| calls.push(call(&polls)));
            calls.poll_woken();
            calls.poll_woken();
            let wakers = std::mem::take(&mut *polls.lock());
            assert_eq!(wakers.len(), count);

            wakers.iter().chain(&wakers).for_each(Waker::wake_by_ref);
            calls.poll_woken();
            assert_eq!(polls.lock().len(), count);
            assert!(calls.slots.len() <= KEPT_SLOTS);

            wakers.iter().for_each(Waker::wake_by_ref);
            calls.push(call(&polls));
            calls.poll_woken();
            assert_eq!(polls.lock().len(), count + 1);
        }
    }
}
