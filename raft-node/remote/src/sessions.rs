//! The sessions in which a client's commands take effect at most once (thesis, section 6.3).

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_node_api::sessions::{Refused, SessionAnswer, first_serial};
use raft_node_client::retry::Repeat;
use raft_node_client::{Client, Error};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::ReplicaError;
use crate::wire::{Place, Submission};

/// Most commands in progress of one client, and so most sessions.
const IN_PROGRESS: usize = 1024;
/// Pause after the leader has refused to open a session for now.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A session for each command in progress. They are opened when needed, and used again.
///
/// Sessions are never closed: the state machine drops the least recently used.
pub(crate) struct Pool {
    /// The last place that was used in each idle session.
    idle: Mutex<Vec<Place>>,
    room: Semaphore,
}

/// A session in use. It returns to the pool also when the caller stops waiting: the session's next command has a higher
/// serial number, after which a late copy of this command is refused.
struct Lease<'a> {
    pool: &'a Pool,
    place: Option<Place>,
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        self.pool.idle.lock().extend(self.place);
    }
}

impl Pool {
    pub(crate) fn new() -> Self {
        Pool { idle: Mutex::default(), room: Semaphore::new(IN_PROGRESS) }
    }

    /// Has `command` applied at most once, and returns the state machine's reply.
    pub(crate) async fn submit(&self, client: &Client, command: &[u8]) -> Result<Bytes, ReplicaError> {
        let end = client.deadline();
        let full = |_| ReplicaError::Unavailable(format!("{IN_PROGRESS} commands of this client are in progress"));
        let _room = timeout_at(end, self.room.acquire()).await.map_err(full)?;
        loop {
            let idle = self.idle.lock().pop();
            let last = match idle {
                Some(last) => last,
                // Boxed: the future is large and rarely needed.
                None => Box::pin(self.open(client, command, end)).await?,
            };
            let mut lease = Lease { pool: self, place: Some(Place { serial: last.serial + 1, ..last }) };
            let body = Submission { place: lease.place, command }.encode();
            let (answer, doubt) =
                client.write_until(body, Repeat::Recognised, end).await.map_err(ReplicaError::of_write)?;
            let refusal = match SessionAnswer::decode(&answer) {
                Some(SessionAnswer::Reply(reply)) => return Ok(answer.slice_ref(reply)),
                Some(SessionAnswer::Refused(Refused::ReplyTooLong)) => {
                    return Err(ReplicaError::ReplyLost("it was too long to be kept for a retry".to_owned()));
                }
                Some(SessionAnswer::Refused(refusal)) => refusal,
                _ => return Err(ReplicaError::OutcomeUnknown(NO_REPLICA.to_owned())),
            };
            // The session has expired, and the idle ones probably have, too.
            lease.place = None;
            self.idle.lock().clear();
            // Another session would not recognise a copy that was applied in this one.
            if doubt.is_some() {
                return Err(ReplicaError::Refused(refusal.to_string()).after(doubt.as_deref()));
            }
        }
    }

    /// Opens a session. While the leader opens none, takes a session that becomes idle.
    async fn open(&self, client: &Client, command: &[u8], end: Instant) -> Result<Place, ReplicaError> {
        let body = Submission { place: None, command }.encode();
        let mut refusal = None;
        let answer = loop {
            match client.write_until(body.clone(), Repeat::Harmless, end).await {
                Ok((answer, _)) => break answer,
                Err(Error::ChangeRefused { later: true, why }) => refusal = Some(why),
                Err(error @ Error::Timeout { .. }) => {
                    return Err(ReplicaError::Unavailable(refusal.unwrap_or_else(|| error.to_string())));
                }
                Err(error) => return Err(ReplicaError::of_read(error)),
            }
            sleep(RETRY_AFTER).await;
            if let Some(last) = self.idle.lock().pop() {
                return Ok(last);
            }
        };
        match SessionAnswer::decode(&answer) {
            Some(SessionAnswer::Opened { session }) => Ok(Place { session, serial: first_serial() }),
            _ => Err(ReplicaError::Refused(NO_REPLICA.to_owned())),
        }
    }
}

const NO_REPLICA: &str = "the node does not answer as a `Replica` does";
