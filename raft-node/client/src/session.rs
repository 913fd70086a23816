//! The client's side of a session: which serial numbers are given out, and which replies are still waited for.
//!
//! What a session promises is described at [`Command::InSession`]. One session serves a client and all its clones, with any number of requests
//! under way, as long as their serial numbers are not too far apart for the nodes to remember all replies.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use raft_node_api::kv::{Command, MAX_SESSION_REPLIES, Reply};
use raft_node_api::sessions::{self, first_serial};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::retry::Repeat;
use crate::shared_task::Errand;
use crate::span::Span;
use crate::{Client, Complaints, Error, Missing};

/// How much longer than its own time a request waits for a session: to hear why there is none.
const GRACE: Duration = Duration::from_millis(100);

/// A session, opened when it is first needed, and again when it has expired.
pub(crate) struct Session {
    state: Mutex<State>,
    /// A permit for each serial number that [`State::window`] has room for. Requests get them in the order in which
    /// they asked: otherwise a task that has just got its reply would take the room again, and others would starve.
    room: Semaphore,
    /// The task that opens a session. Locked by the request that waits for it; the other requests wait for the lock.
    opening: tokio::sync::Mutex<Errand<Result<u64, Error>>>,
}

/// Invariant: `window` begins with `true`, unless it is empty, and stands for as many permits of [`Session::room`] as
/// it is long: at most [`MAX_SESSION_REPLIES`].
#[derive(Default)]
struct State {
    id: Option<u64>,
    /// Lowest serial number whose reply is still waited for; the next one, if there is none.
    first_unanswered: u64,
    /// For each serial number from there on that was given out: whether its reply is still waited for.
    window: VecDeque<bool>,
    /// Why the last attempt to open a session failed, if it did.
    failure: Option<Error>,
}

/// A serial number for one command, which may be sent many times. Dropping it says that nobody waits for the reply any
/// more.
pub(crate) struct Ticket<'a> {
    session: &'a Session,
    stamp: sessions::Ticket,
}

impl Default for Session {
    fn default() -> Self {
        let room = Semaphore::new(MAX_SESSION_REPLIES);
        Session { state: Mutex::default(), room, opening: tokio::sync::Mutex::default() }
    }
}

impl Session {
    /// The next serial number, in a session that is opened if there is none. If this fails, no command has been sent.
    pub(crate) async fn ticket(&self, client: &Client, span: Span) -> Result<Ticket<'_>, Error> {
        loop {
            let room = match self.room.try_acquire() {
                Ok(room) => room,
                Err(_) => self.wait_for_room(span).await?,
            };
            match self.next(room) {
                Some(ticket) => return Ok(ticket),
                // Boxed: the future is large and rarely needed.
                None => Box::pin(self.open(client, span)).await?,
            }
        }
    }

    async fn wait_for_room(&self, span: Span) -> Result<SemaphorePermit<'_>, Error> {
        // Nobody closes the semaphore.
        let room = tokio::time::timeout_at(span.end, self.room.acquire()).await;
        room.ok().and_then(Result::ok).ok_or_else(|| no_answer(span))
    }

    /// `None` if there is no session.
    fn next(&self, room: SemaphorePermit<'_>) -> Option<Ticket<'_>> {
        let mut state = self.lock();
        let (session, first_unanswered) = (state.id?, state.first_unanswered);
        let serial = first_unanswered + state.window.len() as u64;
        state.window.push_back(true);
        room.forget();
        Some(Ticket { session: self, stamp: sessions::Ticket { session, serial, first_unanswered } })
    }

    async fn open(&self, client: &Client, span: Span) -> Result<(), Error> {
        match tokio::time::timeout_at(span.end + GRACE, self.opened(client, span)).await {
            Ok(outcome) => outcome,
            // Another request may have heard why there is no session.
            Err(_) => Err(self.lock().failure.clone().unwrap_or_else(|| no_answer(span))),
        }
    }

    async fn opened(&self, client: &Client, span: Span) -> Result<(), Error> {
        let mut opening = self.opening.lock().await;
        while self.lock().id.is_none() {
            let register = || {
                let client = client.clone();
                async move {
                    tokio::select! {
                        outcome = register(&client, client.span()) => outcome,
                        () = client.is_orphaned() => Err(Error::Config("the client is gone".into())),
                    }
                }
            };
            let (begun, outcome) = opening.run(register).await;
            match outcome.unwrap_or_else(|| Err(Error::BadAnswer("no session: the task that opens it is gone".into())))
            {
                Ok(id) => *self.lock() = State { id: Some(id), first_unanswered: first_serial(), ..State::default() },
                Err(error) => {
                    self.lock().failure = Some(error.clone());
                    // An attempt that began before this request says nothing about now: try again.
                    if begun >= span.start || span.is_over() {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }

    /// The session of this id has expired.
    pub(crate) fn expired(&self, id: u64) {
        let state = self.lock();
        if state.id == Some(id) {
            self.end(state);
        }
    }

    /// Returns the present session's id, and does not use it any more.
    pub(crate) fn take(&self) -> Option<u64> {
        self.end(self.lock())
    }

    fn end(&self, mut state: MutexGuard<'_, State>) -> Option<u64> {
        let State { id, window, .. } = std::mem::take(&mut *state);
        drop(state);
        self.room.add_permits(window.len());
        id
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

async fn register(client: &Client, span: Span) -> Result<u64, Error> {
    // If a copy that is thought lost arrives all the same, the session that it opens is never used, and gives way to
    // others one day.
    let (reply, _) = client.run_write(Command::Register.encode(), Repeat::Harmless, span).await?;
    match Reply::decode(&reply)? {
        Reply::Registered { session } => Ok(session),
        other => Err(Error::BadAnswer(format!("an unexpected reply: {other:?}"))),
    }
}

fn no_answer(span: Span) -> Error {
    Error::Timeout { waited: span.start.elapsed(), reason: Missing::Answer, nodes: Complaints::default() }
}

impl State {
    /// Nobody waits for this reply any more. Returns how many serial numbers have left the window.
    fn answered(&mut self, serial: u64) -> usize {
        let at = serial.checked_sub(self.first_unanswered).and_then(|at| usize::try_from(at).ok());
        if let Some(is_awaited) = at.and_then(|at| self.window.get_mut(at)) {
            *is_awaited = false;
        }
        let left = self.window.iter().take_while(|is_awaited| !**is_awaited).count();
        self.window.drain(..left);
        self.first_unanswered += left as u64;
        left
    }
}

impl Ticket<'_> {
    /// The session that it belongs to.
    pub(crate) fn session(&self) -> u64 {
        self.stamp.session
    }

    /// The bytes to send: `command`, with the session and this serial number.
    pub(crate) fn stamp(&self, command: &Command<'_>) -> Bytes {
        command.encode_in_session(self.stamp)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut state = self.session.lock();
        let left = if state.id == Some(self.stamp.session) { state.answered(self.stamp.serial) } else { 0 };
        drop(state);
        self.session.room.add_permits(left);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Waker};

    use super::*;
    use crate::search::tests::client;

    fn open(session: &Session, id: u64) {
        *session.lock() = State { id: Some(id), first_unanswered: 1, ..State::default() };
    }

    fn opened() -> Session {
        let session = Session::default();
        open(&session, 7);
        session
    }

    fn ticket(session: &Session) -> Option<Ticket<'_>> {
        session.next(session.room.try_acquire().ok()?)
    }

    #[test]
    fn nodes_are_told_what_is_still_waited_for() {
        let session = opened();
        let (first, second) = (ticket(&session).unwrap(), ticket(&session).unwrap());
        drop(second);
        let third = ticket(&session).unwrap();
        drop(first);
        assert_eq!(ticket(&session).unwrap().stamp.first_unanswered, 3);
        let sent = third.stamp(&Command::Delete { key: b"k" });
        let sent = Command::decode(&sent).unwrap();
        assert!(matches!(sent, Command::InSession { session: 7, serial: 3, first_unanswered: 1, .. }), "{sent:?}");
    }

    #[test]
    fn nobody_is_so_far_ahead_that_a_reply_would_be_forgotten() {
        let session = opened();
        let first = ticket(&session).unwrap();
        for _ in 1..MAX_SESSION_REPLIES {
            drop(ticket(&session).unwrap());
        }
        assert!(ticket(&session).is_none());
        drop(first);
        assert_eq!(session.room.available_permits(), MAX_SESSION_REPLIES);
    }

    /// With 4096 tasks, those that had a reply took the room again, and the others ran out of time.
    #[tokio::test]
    async fn who_has_waited_for_room_goes_first() {
        fn has_ended(future: Pin<&mut impl Future>) -> bool {
            future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
        }
        let (session, client, span) = (opened(), client(Duration::MAX), Span::from_now(Duration::MAX));
        let mut all: Vec<_> = std::iter::from_fn(|| ticket(&session)).collect();
        let (mut early, mut late) = (pin!(session.ticket(&client, span)), pin!(session.ticket(&client, span)));
        assert!(!has_ended(early.as_mut()));
        all.remove(0);
        assert!(!has_ended(late.as_mut()));
        assert!(has_ended(early));
        all.remove(0);
        assert!(has_ended(late));
    }

    #[test]
    fn tickets_of_an_expired_session_do_not_count_in_the_next() {
        let session = opened();
        let old = ticket(&session).unwrap();
        session.expired(7);
        assert!(ticket(&session).is_none());
        open(&session, 9);
        let new = ticket(&session).unwrap();
        drop(old);
        assert_eq!((new.session(), ticket(&session).unwrap().stamp.first_unanswered), (9, 1));
        session.expired(7);
        assert!(ticket(&session).is_some(), "another one has expired");
        assert_eq!(session.take(), Some(9));
        drop(new);
        assert_eq!(session.room.available_permits(), MAX_SESSION_REPLIES, "none is lost, and none is given twice");
    }
}
