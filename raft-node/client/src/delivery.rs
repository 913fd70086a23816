//! Keeps requests and responses in batches between a link and callers on another thread.
//!
//! A link to a peer runs on the node's thread. To wake a task of a runtime with a single thread costs a system call each time,
//! unless that thread does it itself. So one task on the callers' runtime hands out all responses that have arrived together.
//!
//! The node's thread would send each request as it comes, and the leader would then write many small batches. So a task on the
//! callers' runtime wakes the link's writer, after the other callers that are ready there have added their requests.

use std::sync::Arc;

use raft_node_api::protocol::Response;
use tokio::runtime::{self, Handle, RuntimeFlavor};
use tokio::sync::Notify;

use crate::pending::Waiter;

/// Fewer callers than this are woken directly.
const MANY: usize = 8;

/// What a link knows of the runtimes of its callers.
#[derive(Default)]
pub(crate) struct Callers {
    /// The runtime with a single thread from which the link was last called, unless that is the link's own.
    last: Option<Handle>,
    /// The runtime that is to wake the writer for the requests that wait.
    wakes_writer: Option<runtime::Id>,
}

/// When the link's writer is woken for a request.
pub(crate) enum Wake {
    /// The writer is woken for an earlier request, and sends this one too.
    Never,
    Now,
    /// When the tasks that are ready on this runtime have run.
    After(Handle),
}

impl Wake {
    pub(crate) fn carry_out(self, writer: &Arc<Notify>) {
        match self {
            Wake::Never => {}
            Wake::Now => writer.notify_one(),
            Wake::After(runtime) => {
                let wake = NotifyOnDrop(writer.clone());
                runtime.spawn(async move { drop(wake) });
            }
        }
    }
}

struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl Callers {
    /// Notes a call from the present runtime, at a link that runs on `own`. Returns the runtime's id if a [`Delivery`] serves it.
    pub(crate) fn note(&mut self, own: runtime::Id) -> Option<runtime::Id> {
        let current = Handle::try_current().ok()?;
        let id = current.id();
        if id == own || current.runtime_flavor() != RuntimeFlavor::CurrentThread {
            return None;
        }
        self.last = Some(current);
        Some(id)
    }

    /// For a request whose `caller` was just [noted](Self::note). `is_first` is whether no other waits for the writer.
    pub(crate) fn wake_writer(&mut self, caller: Option<runtime::Id>, is_first: bool) -> Wake {
        if is_first {
            self.wakes_writer = caller;
            return caller.and_then(|_| self.last.clone()).map_or(Wake::Now, Wake::After);
        }
        // The runtime that is to wake the writer may stand still, so a caller elsewhere does not wait for it.
        if self.wakes_writer.take_if(|runtime| caller != Some(*runtime)).is_some() { Wake::Now } else { Wake::Never }
    }

    pub(crate) fn delivery(&self) -> Delivery {
        Delivery { runtime: self.last.clone(), responses: Responses(Vec::new()) }
    }
}

/// The responses that have arrived together. Each reaches its caller, also if this is dropped.
pub(crate) struct Delivery {
    runtime: Option<Handle>,
    responses: Responses,
}

impl Delivery {
    /// A caller on any other runtime gets its response at once, so it never waits for a runtime that stands still.
    pub(crate) fn add(&mut self, waiter: Waiter, response: Response) {
        if self.runtime.as_ref().is_some_and(|runtime| waiter.runtime == Some(runtime.id())) {
            self.responses.0.push((waiter, response));
        } else {
            waiter.end(Ok(response));
        }
    }

    pub(crate) fn finish(self) {
        let Delivery { runtime, responses } = self;
        if let Some(runtime) = runtime.filter(|_| responses.0.len() >= MANY) {
            runtime.spawn(async move { drop(responses) });
        }
    }
}

/// Hands the responses out when it is dropped, which a runtime that has ended does too.
struct Responses(Vec<(Waiter, Response)>);

impl Drop for Responses {
    fn drop(&mut self) {
        for (waiter, response) in self.0.drain(..) {
            waiter.end(Ok(response));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use tokio::runtime::{Builder, Runtime};
    use tokio::time::Instant;

    use super::*;
    use crate::pending::Pending;

    fn runtime() -> Runtime {
        Builder::new_current_thread().enable_time().build().unwrap()
    }

    fn call(callers: &mut Callers, from: &Runtime, link: &Runtime) -> (Waiter, Pending) {
        let _entered = from.enter();
        let (mut waiter, pending) = Waiter::new(raft_core::NodeId(1));
        waiter.runtime = callers.note(link.handle().id());
        (waiter, pending)
    }

    fn is_answered(pending: &mut Pending, on: &Runtime, within: Duration) -> bool {
        matches!(on.block_on(pending.until(Instant::now() + within, false)), Some(Ok(Response::Done(_))))
    }

    /// Answers one call from `first`, and then many from `second`.
    fn answer(link: &Runtime, first: &Runtime, second: &Runtime) -> Vec<Pending> {
        let mut callers = Callers::default();
        let mut calls = vec![call(&mut callers, first, link)];
        calls.extend((0..MANY).map(|_| call(&mut callers, second, link)));
        let (waiters, pending): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
        let mut delivery = callers.delivery();
        for waiter in waiters {
            delivery.add(waiter, Response::Done(Bytes::new()));
        }
        delivery.finish();
        pending
    }

    #[test]
    fn many_callers_are_woken_by_their_own_runtime_and_nobody_else_waits_for_it() {
        let [link, first, second] = std::array::from_fn(|_| runtime());
        let mut pending = answer(&link, &first, &second);
        assert!(is_answered(&mut pending[0], &first, Duration::ZERO));
        assert!(!is_answered(&mut pending[1], &first, Duration::ZERO), "the second runtime has not run");
        assert!(pending[1..].iter_mut().all(|pending| is_answered(pending, &second, Duration::from_secs(30))));
    }

    #[test]
    fn the_writer_waits_for_the_callers_of_one_runtime_but_no_other_caller_does() {
        let [link, first, second] = std::array::from_fn(|_| runtime());
        let mut callers = Callers::default();
        let mut wake = |from, is_first| {
            let caller = call(&mut callers, from, &link).0.runtime;
            callers.wake_writer(caller, is_first)
        };
        assert!(matches!(wake(&first, true), Wake::After(runtime) if runtime.id() == first.handle().id()));
        assert!(matches!(wake(&first, false), Wake::Never));
        assert!(matches!(wake(&second, false), Wake::Now));
        assert!(matches!(wake(&link, true), Wake::Now));
        assert!(matches!(wake(&first, false), Wake::Never));
    }

    #[test]
    fn responses_outlast_the_runtime_of_their_callers() {
        let [link, first, second] = std::array::from_fn(|_| runtime());
        let mut pending = answer(&link, &first, &second);
        drop(second);
        assert!(pending.iter_mut().all(|pending| is_answered(pending, &first, Duration::ZERO)));
    }
}
