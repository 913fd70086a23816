//! The sessions in which a replica's commands take effect at most once (thesis, section 6.3).

use bytes::Bytes;
use parking_lot::Mutex;
use raft_node_api::sessions::{Refused, Session, SessionError};
use raft_node_runtime::cluster::route::Attempts;
use tokio::sync::Semaphore;
use tokio::time::timeout_at;

use crate::error::ReplicaError;
use crate::state::clock::{Clock, Stamping};

/// Most commands in progress on one node, and so most sessions. The state machine keeps 10 000.
const IN_PROGRESS: usize = 1024;
/// Longest command whose memory an idle session may keep, in bytes.
const KEPT_BYTES: usize = 1024;

/// A session for each command in progress. They are opened when needed, and used again.
///
/// Those of a process that has ended are never closed: the state machine drops the least recently used.
pub(crate) struct Pool {
    idle: Mutex<Vec<Session>>,
    room: Semaphore,
}

/// A session in use. It returns to the pool also when the caller stops waiting: the session's next command has a higher
/// serial number, after which a late copy of this one is refused.
struct Lease<'a> {
    pool: &'a Pool,
    session: Option<Session>,
    is_large: bool,
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        if let Some(mut session) = self.session.take() {
            if self.is_large {
                session.forget();
            }
            self.pool.idle.lock().push(session);
        }
    }
}

impl Pool {
    pub(crate) fn new() -> Self {
        Pool { idle: Mutex::default(), room: Semaphore::new(IN_PROGRESS) }
    }

    /// Has `command` applied at most once, and returns the state machine's reply.
    pub(crate) async fn submit(
        &self,
        mut attempts: Attempts<'_>,
        clock: &Clock,
        command: &[u8],
    ) -> Result<Bytes, ReplicaError> {
        let full = |_| ReplicaError::Unavailable(format!("{IN_PROGRESS} commands are in progress on this node"));
        let _place = timeout_at(attempts.end, self.room.acquire()).await.map_err(full)?;
        loop {
            let idle = self.idle.lock().pop();
            let mut lease = Lease { pool: self, session: idle, is_large: command.len() > KEPT_BYTES };
            let session = match &mut lease.session {
                Some(session) => session,
                // Boxed: the future is large and rarely needed.
                none => none.insert(Box::pin(open(attempts.aside())).await?),
            };
            let mut outcome = session.propose(&Stamping(&attempts, clock), command).await;
            let refusal = loop {
                match outcome {
                    Ok(reply) => return Ok(reply),
                    Err(SessionError::NoReply(miss)) => attempts.after(miss).await?,
                    Err(SessionError::Refused(Refused::ReplyTooLong)) => {
                        return Err(ReplicaError::ReplyLost("it was too long to be kept for a retry".to_owned()));
                    }
                    Err(SessionError::Refused(refusal)) => break refusal,
                    Err(error @ SessionError::Unknown) => return Err(ReplicaError::OutcomeUnknown(error.to_string())),
                }
                outcome = session.retry(&Stamping(&attempts, clock)).await;
            };
            // The session has expired, and the idle ones probably have, too.
            lease.session = None;
            self.idle.lock().clear();
            // Another session would not recognise a copy that was applied in this one.
            if attempts.doubt().is_some() {
                return Err(ReplicaError::Refused(refusal.to_string()).after(attempts.doubt()));
            }
        }
    }
}

/// Opens a session. If that is repeated, the surplus one is never used.
async fn open(mut attempts: Attempts<'_>) -> Result<Session, ReplicaError> {
    loop {
        match Session::open(&attempts).await {
            Ok(session) => return Ok(session),
            Err(SessionError::NoReply(miss)) => attempts.after(miss).await?,
            Err(error) => return Err(ReplicaError::Refused(error.to_string())),
        }
    }
}
