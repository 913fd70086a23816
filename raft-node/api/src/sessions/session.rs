//! The client's side: a session, and the ways to the leader that its commands can take.

use bytes::Bytes;

use super::envelope::{Envelope, SessionAnswer};
use super::{Refused, Ticket, first_serial};

/// A way to the state machine, for a command that may arrive more than once.
pub trait Route: Sync {
    /// Why there is no reply.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Proposes a command to the leader, if need be several times, and returns the state machine's reply.
    fn send(&self, command: Bytes) -> impl Future<Output = Result<Bytes, Self::Error>> + Send;
}

/// Whether this is the reply to a command whose session is not known any more. If the command was repeated on its way, nobody can tell what came of the first copy.
pub fn has_expired(reply: &[u8]) -> bool {
    matches!(SessionAnswer::decode(reply), Some(SessionAnswer::Refused(Refused::SessionExpired)))
}

/// Why a [`Session`] has no reply for its caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError<E: std::error::Error + 'static> {
    /// The command did not get through, or its reply did not get back. [`Session::retry`] finds out, there or elsewhere. Do not [propose](Session::propose) it anew, whatever the error says:
    /// that is another command, and a copy of this one may have been carried out, or may be yet.
    #[error(transparent)]
    NoReply(E),
    /// The command is not carried out. It may have been before, if it was sent before; with [`Refused::ReplyTooLong`] it was.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The state machine has no sessions: see [`Once`](super::Once).
    #[error("the state machine does not know sessions")]
    Unknown,
}

/// Proposes commands that take effect once, one after the other. For several commands in flight at a time, open several
/// sessions.
///
/// A session belongs to the replicated state, and to no node: the next command, or a retry, may go to another node.
///
/// This value does not survive its process. If the session expires before a retry, the outcome stays unknown.
#[derive(Debug)]
pub struct Session {
    id: u64,
    serial: u64,
    /// The newest command, as it is sent.
    newest: Bytes,
}

impl Session {
    /// Opens a session. It ends by itself when there are [too many](super::SessionLimits) that were used since.
    ///
    /// # Errors
    /// See [`SessionError`]. If one was opened all the same, it is never used, and gives way to others one day.
    pub async fn open<R: Route>(route: &R) -> Result<Self, SessionError<R::Error>> {
        let reply = route.send(Envelope::Open.encode()).await.map_err(SessionError::NoReply)?;
        match SessionAnswer::decode(&reply) {
            // Serial numbers begin at 1, so this command is refused if `retry` is called before anything was proposed.
            Some(SessionAnswer::Opened { session }) => {
                Ok(Session { id: session, serial: first_serial(), newest: stamp(session, 0, &[]) })
            }
            _ => Err(SessionError::Unknown),
        }
    }

    /// Has a command carried out, once, and returns the state machine's reply. From this call on it is the session's
    /// newest command, but it is sent only when the future is polled.
    ///
    /// # Errors
    /// See [`SessionError`]. After [`NoReply`](SessionError::NoReply), or when this future is dropped,
    /// [`retry`](Self::retry) goes on with the same command. If another one is proposed instead, nobody will know what
    /// came of this one.
    pub fn propose<'a, R: Route>(
        &'a mut self,
        route: &'a R,
        command: &[u8],
    ) -> impl Future<Output = Result<Bytes, SessionError<R::Error>>> + Send + use<'a, R> {
        // Done before the future is made: if that is dropped unpolled, `retry` has to send this command, and not the
        // one before.
        self.serial += 1;
        self.newest = stamp(self.id, self.serial, command);
        self.retry(route)
    }

    /// Sends the newest command once more, and returns the reply that the state machine gave when it was carried out: now, or before.
    ///
    /// # Errors
    /// See [`SessionError`].
    pub async fn retry<R: Route>(&self, route: &R) -> Result<Bytes, SessionError<R::Error>> {
        let reply = route.send(self.newest.clone()).await.map_err(SessionError::NoReply)?;
        match SessionAnswer::decode(&reply) {
            Some(SessionAnswer::Reply(machines)) => Ok(reply.slice_ref(machines)),
            Some(SessionAnswer::Refused(refused)) => Err(refused.into()),
            _ => Err(SessionError::Unknown),
        }
    }

    /// Ends the session. A courtesy: the state machine has less to remember.
    ///
    /// # Errors
    /// [`SessionError::NoReply`]: it ends by itself one day.
    pub async fn end<R: Route>(self, route: &R) -> Result<(), SessionError<R::Error>> {
        let end = Envelope::End { session: self.id }.encode();
        route.send(end).await.map(drop).map_err(SessionError::NoReply)
    }
}

fn stamp(session: u64, serial: u64, command: &[u8]) -> Bytes {
    let ticket = Ticket { session, serial, first_unanswered: serial };
    Envelope::Command { ticket, command }.encode()
}
