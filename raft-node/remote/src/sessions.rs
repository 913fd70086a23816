//! The sessions in which the commands of a `Remote` or a `Replica` take effect at most once (thesis, section 6.3).

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_node_api::sessions::{Refused, SessionAnswer, first_serial};
use raft_node_client::retry::{Failure, Repeat, Retry, Rules, WaitsOut, next};
use raft_node_client::{Client, Error};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::ReplicaError;
use crate::wire::{Place, Submission, with_shard_count};

/// Most commands in progress of one pool, and so most sessions. The state machine keeps 10 000.
const IN_PROGRESS: usize = 1024;
/// Pause after the leader has refused to open a session for now.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Takes a [`Pool`]'s requests for one command to the leader, and repeats them as the [rule](next) says.
pub trait Courier: Send + Sync {
    /// When the command runs out of time.
    fn deadline(&self) -> Instant;

    /// Asks for a session in which to send `command`. If that is repeated, the surplus session is never used.
    fn open(&self, command: &[u8]) -> impl Future<Output = Result<Opening, ReplicaError>> + Send;

    /// Sends `command` until it is answered. Beside the answer, returns why an earlier copy may have been applied, if one may.
    fn send(
        &mut self,
        place: Place,
        command: &[u8],
    ) -> impl Future<Output = Result<(Bytes, Option<String>), ReplicaError>> + Send;
}

/// What the leader has said to the request for a session.
#[derive(Debug)]
pub enum Opening {
    /// The answer of the state machine.
    Answered(Bytes),
    /// It opens none at present, for this reason.
    RefusedForNow(String),
}

/// A session for each command in progress. They are opened when needed, and used again.
///
/// Sessions are never closed: the state machine drops the least recently used.
#[derive(Debug)]
pub struct Pool {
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

impl Default for Pool {
    fn default() -> Self {
        Pool { idle: Mutex::default(), room: Semaphore::new(IN_PROGRESS) }
    }
}

impl Pool {
    /// Has `command` applied at most once, and returns the state machine's reply.
    ///
    /// # Errors
    /// See [`ReplicaError`], which says whether the command may have an effect.
    pub async fn submit(&self, mut courier: impl Courier, command: &[u8]) -> Result<Bytes, ReplicaError> {
        let full = |_| ReplicaError::Unavailable(format!("{IN_PROGRESS} commands of this caller are in progress"));
        let _room = timeout_at(courier.deadline(), self.room.acquire()).await.map_err(full)?;
        loop {
            let idle = self.idle.lock().pop();
            let last = match idle {
                Some(last) => last,
                // Boxed: the future is large and rarely needed.
                None => Box::pin(self.open(&courier, command)).await?,
            };
            let place = Place { serial: last.serial + 1, ..last };
            let mut lease = Lease { pool: self, place: Some(place) };
            let (answer, doubt) = courier.send(place, command).await?;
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
    async fn open(&self, courier: &impl Courier, command: &[u8]) -> Result<Place, ReplicaError> {
        let answer = loop {
            let refusal = match courier.open(command).await? {
                Opening::Answered(answer) => break answer,
                Opening::RefusedForNow(why) => Failure::RefusedForNow(why),
            };
            let spare = courier.deadline().saturating_duration_since(Instant::now() + 2 * RETRY_AFTER);
            match next(Rules::new(Repeat::Harmless, WaitsOut::Refusals), &refusal, 0, spare) {
                Retry::After(wait) => sleep(wait.max(RETRY_AFTER)).await,
                _ => return Err(ReplicaError::Unavailable(refusal.to_string())),
            }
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

/// The courier of a `Remote`, for one command.
pub(crate) struct ByClient<'a> {
    pub(crate) client: &'a Client,
    pub(crate) deadline: Instant,
    pub(crate) shard_count: Option<u32>,
}

impl Courier for ByClient<'_> {
    fn deadline(&self) -> Instant {
        self.deadline
    }

    async fn open(&self, command: &[u8]) -> Result<Opening, ReplicaError> {
        let body = with_shard_count(self.shard_count, Submission { place: None, command }.encode());
        match self.client.write_until(body, Repeat::Harmless, self.deadline).await {
            Ok((answer, _)) => Ok(Opening::Answered(answer)),
            Err(Error::ChangeRefused { later: true, why }) => Ok(Opening::RefusedForNow(why)),
            Err(error) => Err(ReplicaError::of_read(error)),
        }
    }

    async fn send(&mut self, place: Place, command: &[u8]) -> Result<(Bytes, Option<String>), ReplicaError> {
        let body = with_shard_count(self.shard_count, Submission { place: Some(place), command }.encode());
        self.client.write_until(body, Repeat::Recognised, self.deadline).await.map_err(ReplicaError::of_write)
    }
}
