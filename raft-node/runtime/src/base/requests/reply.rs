//! How the outcome of a request finds its way back, without an allocation for each request.

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
pub use raft_core::driver::RequestError;
use raft_core::{LogId, LogIndex, Term};
use smallvec::SmallVec;
use tokio::task::coop;

use super::wakeups::{Sleepers, Wakeups};

/// What became of a request.
#[derive(Clone, Debug)]
pub enum Outcome<'a> {
    /// A command was committed, and applied on this node.
    Applied {
        /// Term of its entry.
        term: Term,
        /// Index of its entry.
        index: LogIndex,
        /// The state machine's reply.
        reply: &'a [u8],
    },
    /// A query was answered.
    Answered {
        /// The state machine's answer.
        answer: &'a [u8],
    },
    /// The request failed. The error says whether it may still take effect.
    Failed(RequestError),
}

/// Receives the outcomes of requests. It must never block.
///
/// One sink serves many requests (all those of a connection, say), told apart by a token of the owner's choice. Called
/// from the node's loop and from the threads of the state machines.
pub trait ReplySink: Send + Sync + 'static {
    /// The outcome of the request `token`.
    fn reply(&self, token: u64, outcome: Outcome<'_>);
    /// The outcomes of several requests, in their order, each with its token.
    ///
    /// By default they go to [`reply`](Self::reply) one by one. Override this if that takes a lock: the node hands over
    /// the replies to commands in this way, and the answers that its loop gives, a few dozen at a time. A panic in an
    /// override may lose all of them.
    fn reply_all(&self, outcomes: &[(u64, Outcome<'_>)]) {
        for (token, outcome) in outcomes {
            contain(|| self.reply(*token, outcome.clone()));
        }
    }
    /// No more replies follow for now: send what was collected.
    fn flush(&self);
    /// Returns an error if an answer to a query would be of no use now. The query then fails with this error.
    ///
    /// That is so if nobody waits for the answer, or if too many answers have not been taken yet. Called before a query
    /// that may take long. By default every answer is welcome.
    fn refuses_answers(&self) -> Option<RequestError> {
        None
    }
}

/// Calls a sink or a waker and catches its panic: others get their answers on the same thread.
pub(crate) fn contain<T>(call: impl FnOnce() -> T) -> Option<T> {
    let outcome = catch_unwind(AssertUnwindSafe(call));
    if outcome.is_err() {
        tracing::error!("a reply sink or a waker panicked; what it was told is lost");
    }
    outcome.ok()
}

/// Where one request's outcome goes. Dropped without an answer, it answers
/// [`OutcomeUnknown`](RequestError::OutcomeUnknown): there is never silence.
pub struct Responder(Recipient);

#[derive(Default)]
enum Recipient {
    #[default]
    Nobody,
    /// A sink, and the request's token.
    Sink(Arc<dyn ReplySink>, u64),
    /// The caller of one of the handle's `async` methods.
    Caller(Arc<OneShot>),
}

impl Responder {
    /// The outcome goes to `sink` as `token`.
    pub fn new(sink: Arc<dyn ReplySink>, token: u64) -> Self {
        Responder(Recipient::Sink(sink, token))
    }

    /// The outcome is discarded.
    pub fn ignore() -> Self {
        Responder(Recipient::Nobody)
    }

    /// Hands over the outcome and returns the sink, if there is one, which is to be flushed when no more follow.
    pub fn reply(mut self, outcome: Outcome<'_>) -> Option<Arc<dyn ReplySink>> {
        match mem::take(&mut self.0) {
            Recipient::Nobody => None,
            Recipient::Sink(sink, token) => {
                contain(|| sink.reply(token, outcome));
                Some(sink)
            }
            Recipient::Caller(caller) => {
                caller.tell(outcome, &mut Wakeups::among(1));
                None
            }
        }
    }

    /// See [`ReplySink::refuses_answers`]. A sink that panics refuses nothing.
    pub(crate) fn refuses_answer(&self) -> Option<RequestError> {
        match &self.0 {
            Recipient::Nobody => None,
            Recipient::Sink(sink, _) => contain(|| sink.refuses_answers()).flatten(),
            // The caller has given up waiting, so the error itself does not matter.
            Recipient::Caller(caller) => matches!(*caller.fate(), Fate::Over).then_some(RequestError::ShuttingDown),
        }
    }

    /// Fails the request and flushes.
    pub fn fail(self, error: RequestError) {
        if let Some(sink) = self.reply(Outcome::Failed(error)) {
            contain(|| sink.flush());
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !matches!(self.0, Recipient::Nobody) {
            Responder(mem::take(&mut self.0)).fail(RequestError::OutcomeUnknown);
        }
    }
}

impl std::fmt::Debug for Responder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Recipient::Nobody => write!(f, "Responder(nobody)"),
            Recipient::Sink(_, token) => write!(f, "Responder({token})"),
            Recipient::Caller(_) => write!(f, "Responder(caller)"),
        }
    }
}

/// Flushes each sink once for all of its replies that came in a row.
#[derive(Default)]
pub(crate) struct Flusher {
    sinks: Vec<Arc<dyn ReplySink>>,
}

impl Flusher {
    pub(crate) fn add(&mut self, sink: Option<Arc<dyn ReplySink>>) {
        let Some(sink) = sink else { return };
        // Neighbours in a batch tend to have the same sink. To flush one twice does no harm, and to search thousands
        // would take long.
        if !self.sinks.iter().rev().take(8).any(|known| Arc::ptr_eq(known, &sink)) {
            self.sinks.push(sink);
        }
    }

    pub(crate) fn flush(&mut self) {
        for sink in self.sinks.drain(..) {
            contain(|| sink.flush());
        }
    }
}

/// Most outcomes that a sink gets in one call. Others may wait for its lock meanwhile.
const RUN: usize = 32;

/// Hands over the outcomes of a batch: neighbours that have the same sink [together](ReplySink::reply_all), the last ones
/// when this is dropped.
///
/// Invariant: all `outcomes` are for `sink`, in the order in which they were added.
pub(crate) struct Delivery<'a> {
    sink: Option<Arc<dyn ReplySink>>,
    outcomes: SmallVec<(u64, Outcome<'a>), RUN>,
    flusher: &'a mut Flusher,
    wakeups: &'a mut Wakeups,
}

impl<'a> Delivery<'a> {
    /// The sinks are left to `flusher`, and the callers to `wakeups`.
    pub(crate) fn new(flusher: &'a mut Flusher, wakeups: &'a mut Wakeups) -> Self {
        Delivery { sink: None, outcomes: SmallVec::new(), flusher, wakeups }
    }

    #[inline]
    pub(crate) fn add(&mut self, mut to: Responder, outcome: Outcome<'a>) {
        match mem::take(&mut to.0) {
            Recipient::Nobody => {}
            Recipient::Caller(caller) => caller.tell(outcome, self.wakeups),
            Recipient::Sink(sink, token) => {
                if self.outcomes.len() == RUN || !self.sink.as_ref().is_some_and(|last| Arc::ptr_eq(last, &sink)) {
                    self.hand_over();
                    self.sink = Some(sink);
                }
                self.outcomes.push((token, outcome));
            }
        }
    }

    fn hand_over(&mut self) {
        if let Some(sink) = &self.sink {
            contain(|| sink.reply_all(&self.outcomes));
            self.outcomes.clear();
        }
        self.flusher.add(self.sink.take());
    }
}

impl Drop for Delivery<'_> {
    fn drop(&mut self) {
        self.hand_over();
    }
}

/// A command that was applied: where, and what the state machine replied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Term of its entry.
    pub term: Term,
    /// Index of its entry.
    pub index: LogIndex,
    /// The state machine's reply; for a query, its answer.
    pub reply: Bytes,
}

/// Keeps the outcome of a single request until the caller of one of the handle's `async` methods takes it.
///
/// Memory that one thread allocates and another one frees misses the allocator's caches, which belong to
/// threads. So this is as a rule freed by the caller, who also allocates the memory for a short reply.
pub(crate) struct OneShot(Mutex<Fate>);

/// The state machine's reply or answer, on its way to the caller.
type Reply = SmallVec<u8, 64>;

/// State of a request.
enum Fate {
    /// There is no outcome yet. The waker belongs to the task that waits for it, if there is one.
    Open(Option<Waker>),
    /// The outcome; and for the first of many callers, the others that it may wake.
    Known(Result<(LogId, Reply), RequestError>, Option<Arc<Sleepers>>),
    /// The caller has the outcome, or has given up waiting.
    Over,
}

impl OneShot {
    pub(crate) fn responder() -> (Responder, Awaited) {
        let shared = Arc::new(OneShot(Mutex::new(Fate::Open(None))));
        (Responder(Recipient::Caller(shared.clone())), Awaited(shared))
    }

    fn fate(&self) -> MutexGuard<'_, Fate> {
        self.0.lock()
    }

    fn tell(self: Arc<Self>, outcome: Outcome<'_>, wakeups: &mut Wakeups) {
        let result = match outcome {
            Outcome::Applied { term, index, reply } => Ok((LogId::new(term, index), Reply::from(reply))),
            Outcome::Answered { answer } => Ok((LogId::ZERO, Reply::from(answer))),
            Outcome::Failed(error) => Err(error),
        };
        let mut fate = self.fate();
        let Fate::Open(waker) = &mut *fate else { return };
        let waker = waker.take();
        *fate = Fate::Known(result, waker.as_ref().and_then(|_| wakeups.ask_for_help()));
        drop(fate);
        // Before the caller wakes, so that its reference is the last one.
        drop(self);
        if let Some(waker) = waker {
            wakeups.add(waker);
        }
    }
}

/// The outcome of a request, once there is one: its [`Responder`] always gives one.
pub(crate) struct Awaited(Arc<OneShot>);

impl Future for Awaited {
    type Output = Result<Applied, RequestError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // Takes part in Tokio's cooperative scheduling: a task that asks a stopped node again and again is refused at
        // once each time, and would never let other tasks run.
        let coop = ready!(coop::poll_proceed(context));
        let mut fate = self.0.fate();
        if let Fate::Open(waker) = &mut *fate {
            if !waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                let before = waker.replace(context.waker().clone());
                // The old waker may own a task, which must not be dropped under the lock.
                drop(fate);
                drop(before);
            }
            return Poll::Pending;
        }
        match mem::replace(&mut *fate, Fate::Over) {
            Fate::Known(result, sleepers) => {
                drop(fate);
                sleepers.inspect(|sleepers| sleepers.help());
                coop.made_progress();
                Poll::Ready(result.map(|(LogId { term, index }, reply)| {
                    let reply = if reply.spilled() { reply.into_vec().into() } else { Bytes::copy_from_slice(&reply) };
                    Applied { term, index, reply }
                }))
            }
            Fate::Open(_) | Fate::Over => Poll::Pending,
        }
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        // As above: a waker is dropped after the lock is released.
        let _before = mem::replace(&mut *self.0.fate(), Fate::Over);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(reply: &[u8]) -> Outcome<'_> {
        Outcome::Applied { term: Term(2), index: LogIndex(3), reply }
    }

    #[tokio::test]
    async fn an_outcome_reaches_whoever_waits_and_whoever_comes_later() {
        let (responder, outcome) = OneShot::responder();
        assert!(responder.refuses_answer().is_none());
        let waiting = tokio::spawn(outcome);
        tokio::task::yield_now().await;
        responder.reply(applied(b"early"));
        assert_eq!(waiting.await.unwrap().unwrap().reply, "early");

        let (responder, outcome) = OneShot::responder();
        responder.reply(applied(b"late"));
        assert_eq!(outcome.await.unwrap().reply, "late");
    }

    #[tokio::test]
    async fn replies_of_any_length_arrive_with_their_entry() {
        for length in [0, 1, 64, 65, 100_000] {
            let reply: Bytes = (0..length).map(|at| at as u8).collect();
            let (responder, outcome) = OneShot::responder();
            assert!(responder.reply(applied(&reply)).is_none(), "there is nothing to flush");
            assert_eq!(outcome.await, Ok(Applied { term: Term(2), index: LogIndex(3), reply }));
        }
    }

    /// Like a sink that sends to a channel whose receiver is gone, and unwraps the error.
    struct Panicking;

    impl ReplySink for Panicking {
        fn reply(&self, _: u64, _: Outcome<'_>) {
            panic!("nobody is there any more");
        }

        fn flush(&self) {
            panic!("nobody is there any more");
        }

        fn refuses_answers(&self) -> Option<RequestError> {
            panic!("nobody is there any more");
        }
    }

    #[test]
    fn a_sink_that_panics_does_not_take_others_along() {
        let responder = || Responder::new(Arc::new(Panicking), 7);
        assert_eq!(responder().refuses_answer(), None);
        let mut flusher = Flusher::default();
        flusher.add(responder().reply(applied(b"x")));
        flusher.flush();
        responder().fail(RequestError::OutcomeUnknown);
        drop(responder());
    }

    /// Keeps the tokens of each call, and an empty list for a flush.
    #[derive(Default)]
    struct Calls(Mutex<Vec<Vec<u64>>>);

    impl ReplySink for Calls {
        fn reply(&self, _: u64, _: Outcome<'_>) {
            unreachable!("it takes them together");
        }

        fn reply_all(&self, outcomes: &[(u64, Outcome<'_>)]) {
            self.0.lock().push(outcomes.iter().map(|(token, _)| *token).collect());
        }

        fn flush(&self) {
            self.0.lock().push(Vec::new());
        }
    }

    #[tokio::test]
    async fn neighbours_with_the_same_sink_are_handed_over_together_and_to_no_other() {
        let [one, two] = [(); 2].map(|()| Arc::new(Calls::default()));
        let (mut flusher, mut wakeups) = (Flusher::default(), Wakeups::among(1));
        let mut delivery = Delivery::new(&mut flusher, &mut wakeups);
        let (caller, outcome) = OneShot::responder();
        let to = |sink: &Arc<Calls>, token| Responder::new(sink.clone(), token);
        let panicking = Responder::new(Arc::new(Panicking), 42);
        let rest = [caller, Responder::ignore(), to(&one, 40), to(&two, 41), panicking, to(&one, 43)];
        (0..40).map(|token| to(&one, token)).chain(rest).for_each(|to| delivery.add(to, applied(b"x")));
        drop(delivery);
        flusher.flush();
        assert_eq!(*one.0.lock(), [(0..32).collect(), (32..41).collect(), vec![43], vec![]]);
        assert_eq!(*two.0.lock(), [vec![41], vec![]]);
        assert_eq!(outcome.await.unwrap().reply, "x");
    }

    #[test]
    fn a_sink_that_panics_at_one_outcome_gets_the_next() {
        struct Picky(Mutex<Vec<u64>>);
        impl ReplySink for Picky {
            fn reply(&self, token: u64, _: Outcome<'_>) {
                assert_ne!(token, 1);
                self.0.lock().push(token);
            }
            fn flush(&self) {}
        }
        let sink = Picky(Mutex::default());
        sink.reply_all(&[0, 1, 2].map(|token| (token, applied(b"x"))));
        assert_eq!(*sink.0.lock(), [0, 2]);
    }

    /// A future may be polled by one task and then by another. The last one has to be woken.
    #[tokio::test]
    async fn who_waits_last_is_woken() {
        let (responder, mut outcome) = OneShot::responder();
        let mut elsewhere = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut outcome).poll(&mut elsewhere).is_pending());
        let waiting = tokio::spawn(outcome);
        tokio::task::yield_now().await;
        responder.fail(RequestError::ShuttingDown);
        assert_eq!(waiting.await.unwrap(), Err(RequestError::ShuttingDown));
    }

    #[tokio::test]
    async fn who_is_refused_at_once_again_and_again_lets_others_run() {
        let endless = async {
            loop {
                let (responder, outcome) = OneShot::responder();
                responder.fail(RequestError::ShuttingDown);
                assert_eq!(outcome.await, Err(RequestError::ShuttingDown));
            }
        };
        tokio::select! {
            biased;
            () = endless => {}
            () = tokio::task::yield_now() => {}
        }
    }

    #[tokio::test]
    async fn a_request_that_is_dropped_has_an_unknown_outcome() {
        let (responder, outcome) = OneShot::responder();
        drop(responder);
        assert_eq!(outcome.await, Err(RequestError::OutcomeUnknown));
    }

    #[test]
    fn nobody_answers_at_length_who_is_not_waited_for() {
        let (responder, outcome) = OneShot::responder();
        drop(outcome);
        assert_eq!(responder.refuses_answer(), Some(RequestError::ShuttingDown));
        responder.reply(applied(b"in vain"));
    }
}
