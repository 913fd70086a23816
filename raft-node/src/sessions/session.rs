//! The client's side: a session, and the ways to the leader that its commands can take.

use std::time::Duration;

use bytes::Bytes;

use super::envelope::{Answer, Envelope};
use super::{Refused, Ticket, first_serial};
use crate::client::patience::Patience;
use crate::handle::Raft;
use crate::reply::RequestError;

/// A way to the state machine, for a command that may arrive more than once.
pub trait Route: Sync {
    /// Why there is no reply.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Proposes a command to the leader, if need be several times, and returns the state machine's reply.
    fn send(&self, command: Bytes) -> impl Future<Output = Result<Bytes, Self::Error>> + Send;
}

/// Proposes to this node, which must lead. Waits while it is [`Busy`](RequestError::Busy), which needs a Tokio runtime
/// with a timer.
///
/// If the node ceases to lead after a copy of the command has got into its log, the error is
/// [`OutcomeUnknown`](RequestError::OutcomeUnknown). The error of the next attempt says who leads.
impl Route for Raft {
    type Error = RequestError;

    async fn send(&self, command: Bytes) -> Result<Bytes, RequestError> {
        /// The time that is left, for the backoff: in practice no limit. A caller with less time drops the future.
        const LONG: Duration = Duration::from_hours(24);
        let (mut patience, mut maybe_done) = (Patience::new(), false);
        loop {
            match self.propose(command.clone()).await {
                // The session has expired, so nobody knows whether the first copy was carried out.
                Ok(applied) if maybe_done && has_expired(&applied.reply) => return Err(RequestError::OutcomeUnknown),
                Ok(applied) => return Ok(applied.reply),
                // Proposes a second copy: if the node no longer leads, the next error says so. If its outcome is
                // unknown, too, an election does not explain that, and the caller is told.
                Err(RequestError::OutcomeUnknown) if !maybe_done => maybe_done = true,
                Err(RequestError::Busy { retry_after }) => {
                    let wait = patience.after_busy(retry_after, LONG, rand::random());
                    tokio::time::sleep(wait.unwrap_or(retry_after)).await;
                }
                // Nothing came of this copy; but an earlier one may be committed yet.
                Err(_) if maybe_done => return Err(RequestError::OutcomeUnknown),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Whether this is the reply to a command whose session is not known any more. If the command was repeated on its way, nobody can tell what came of the first copy.
pub(crate) fn has_expired(reply: &[u8]) -> bool {
    matches!(Answer::decode(reply), Some(Answer::Refused(Refused::SessionExpired)))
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
        match Answer::decode(&reply) {
            // Serial numbers begin at 1, so this command is refused if `retry` is called before anything was proposed.
            Some(Answer::Opened { session }) => {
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
        match Answer::decode(&reply) {
            Some(Answer::Reply(machines)) => Ok(reply.slice_ref(machines)),
            Some(Answer::Refused(refused)) => Err(refused.into()),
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft_core::{GroupId, LogIndex, NodeId, Term};
    use tokio::sync::{mpsc, watch};

    use super::*;
    use crate::handle::{Asked, Links, Proposal, Request, Stopped};
    use crate::inbox::Life;
    use crate::node::Metrics;
    use crate::reply::Outcome;
    use crate::standing::Standing;

    /// The handle of a node that fails what is proposed, in this order.
    fn failing(errors: Vec<RequestError>) -> Raft {
        let (requests, mut asked) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            for error in errors {
                let Some(Asked::Group(_, Request::Propose { proposals, .. })) = asked.recv().await else { return };
                proposals.into_iter().for_each(|proposal| proposal.responder.fail(error.clone()));
            }
        });
        raft(requests)
    }

    /// The handle of a node that does nothing.
    fn raft(requests: mpsc::UnboundedSender<Asked>) -> Raft {
        let links = Links {
            requests,
            leader: watch::channel(None).1,
            addresses: watch::channel(BTreeMap::new()).1,
            standing: watch::channel(Standing::default()).1,
            stopped: watch::channel(Stopped::default()).1,
            reports: None,
            lost_entries: std::sync::Arc::default(),
        };
        let life = Life { group: GroupId::FIRST, number: 1 };
        Raft::new(NodeId(1), life, None, Metrics::default(), links)
    }

    #[tokio::test]
    async fn nobody_is_told_that_nothing_happened_when_a_copy_may_be_in_the_log() {
        let elsewhere = || RequestError::NotLeader { hint: Some(NodeId(2)) };
        let busy = || RequestError::Busy { retry_after: Duration::from_millis(1) };
        let raft = failing(vec![busy(), RequestError::OutcomeUnknown, busy(), elsewhere(), elsewhere()]);
        let mut session = Session { id: 7, serial: 0, newest: Bytes::new() };
        let outcome = session.propose(&raft, b"add").await;
        assert_eq!(outcome, Err(SessionError::NoReply(RequestError::OutcomeUnknown)));
        assert_eq!(session.retry(&raft).await, Err(SessionError::NoReply(elsewhere())), "and then who leads");
    }

    /// A state machine that pushes too few replies leaves all outcomes unknown, and each copy would take room in the log.
    #[tokio::test]
    async fn a_command_is_not_proposed_again_for_ever() {
        let elsewhere = || RequestError::NotLeader { hint: Some(NodeId(2)) };
        let raft = failing(vec![RequestError::OutcomeUnknown, RequestError::OutcomeUnknown, elsewhere()]);
        let mut session = Session { id: 7, serial: 0, newest: Bytes::new() };
        assert_eq!(session.propose(&raft, b"add").await, Err(SessionError::NoReply(RequestError::OutcomeUnknown)));
        assert_eq!(session.retry(&raft).await, Err(SessionError::NoReply(elsewhere())), "there was no third copy");
    }

    /// The first copy may have been carried out, before the session gave way to others.
    #[tokio::test]
    async fn a_session_that_expires_between_two_copies_leaves_the_outcome_unknown() {
        let (requests, mut asked) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            for copy in 0..2 {
                let Some(Asked::Group(_, Request::Propose { proposals, .. })) = asked.recv().await else { return };
                for Proposal { responder, .. } in proposals {
                    // As the state machine encodes it.
                    let reply = [1, 0];
                    assert!(has_expired(&reply));
                    if copy == 0 {
                        responder.fail(RequestError::OutcomeUnknown);
                    } else {
                        responder.reply(Outcome::Applied { term: Term(2), index: LogIndex(9), reply: &reply });
                    }
                }
            }
        });
        let raft = raft(requests);
        let mut session = Session { id: 7, serial: 0, newest: Bytes::new() };
        let outcome = session.propose(&raft, b"add").await;
        assert_eq!(outcome, Err(SessionError::NoReply(RequestError::OutcomeUnknown)), "it was proposed once");
    }
}
