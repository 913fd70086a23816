//! The [history](crate::kv::history) of a running node: requests that any node takes, and the [`Duties`] beside them.
//!
//! It serves the program, uses only the node's public handle, and is no part of the library's interface.
#![allow(missing_docs, clippy::missing_errors_doc, reason = "hidden; what a name does not say is documented")]

mod duties;
mod leader;
mod leases;
mod peers;
pub mod queue;
mod space;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, NodeId};
use raft_net::TlsIdentity;
use raft_node_api::protocol::{self, Request};
use raft_node_client::{Forwarder, NoResponse};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::kv::KvMonitor;
use crate::kv::history::{self, BRIEF_WORK, Command, Failure, Phase, Progress, Query, State};
use crate::replica::route::Router;
use crate::{Consistency, Raft, RequestError};
pub use duties::Duties;
use leader::Leader;
use peers::Peers;
pub use peers::Room;
pub use space::FreeSpace;

/// How long a request may take, besides two election timeouts. It waits out an election, because some clients repeat a
/// write that has failed.
const TIMEOUT: Duration = Duration::from_secs(5);
/// etcd's election timeout. Its clients are made for the timeouts that follow from it, so a shorter one does not count.
const LEAST_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stale read at a node without a leader waits for the writes that were answered through that node.
const OWN_WRITES_WITHIN: Duration = Duration::from_secs(3);
/// The first pause between two attempts. It doubles up to the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// How long a node that has ceased to lead may take to say what became of a request.
const LAST_ANSWER: Duration = Duration::from_secs(1);

/// Why a request has failed. Only after [`TimedOut`](Self::TimedOut) may it still take effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Refused(#[from] Failure),
    #[error("no leader")]
    NoLeader,
    #[error("request timed out")]
    TimedOut,
    #[error("too many requests")]
    Busy,
    #[error("mvcc: database space exceeded")]
    NoSpace,
    #[error("server stopped")]
    Stopped,
    /// By the leader, for this reason.
    #[error("{0}")]
    Rejected(String),
}

impl Error {
    /// Whether the same request may succeed later at this node.
    pub fn is_passing(&self) -> bool {
        matches!(self, Error::NoLeader | Error::TimedOut | Error::Busy)
    }
}

/// Repeats a read for as long as its failures are [passing](Error::is_passing). For watches, which outlast any outage.
pub async fn until_answered<T, F: Future<Output = Result<T, Error>>>(mut read: impl FnMut() -> F) -> Result<T, Error> {
    loop {
        match read().await {
            Err(error) if error.is_passing() => sleep(LONGEST_PAUSE).await,
            outcome => return outcome,
        }
    }
}

/// The result of a request, and the revision and term that the store had then.
#[derive(Debug)]
pub struct Done<T> {
    pub revision: i64,
    pub term: u64,
    pub value: T,
}

pub struct History {
    router: Router,
    leader: Leader,
    peers: Peers,
    progress: watch::Receiver<Progress>,
    room: Arc<dyn Room>,
    timeout: Duration,
    /// Index of the last write that was answered through this node. A follower may not have applied it yet.
    answered: AtomicU64,
    /// Whether this node has been up to date once. After a crash its store begins far behind.
    has_caught_up: AtomicBool,
    /// Whether this node would switch history on by itself.
    is_switching: watch::Sender<bool>,
}

/// How one attempt has ended, unless it has succeeded.
enum Miss {
    /// It had no effect, and is repeated after so much more than the usual pause. The error is for when time is up.
    Again(Error, Duration),
    Final(Error),
}

impl Miss {
    /// The same miss, of a request that may be carried out twice.
    fn harmless(self) -> Self {
        if let Miss::Final(Error::TimedOut) = self { Miss::Again(Error::TimedOut, Duration::ZERO) } else { self }
    }
}

impl History {
    /// Needs a Tokio runtime that lives as long as the node.
    pub fn start(
        raft: Raft,
        store: KvMonitor,
        tls: watch::Receiver<TlsIdentity>,
        room: Arc<dyn Room>,
        duties: Duties,
    ) -> Result<Arc<History>, raft_node_client::Error> {
        let (identity, timeout) =
            (tls.borrow().clone(), TIMEOUT + 2 * duties.election_timeout.max(LEAST_ELECTION_TIMEOUT));
        let router = Router::new(raft.clone(), timeout, Forwarder::new(&identity)?, identity);
        let (progress, answered) = (store.progress(), AtomicU64::new(0));
        let is_switching = watch::Sender::new(duties.url.is_some());
        let history = Arc::new(History {
            router,
            leader: Leader::new(raft, store),
            peers: Peers::default(),
            progress,
            room,
            timeout,
            answered,
            has_caught_up: false.into(),
            is_switching,
        });
        let own = history.clone();
        // The first two end with the node.
        tokio::spawn(async move {
            tokio::select! {
                () = own.router.maintain(tls) => {}
                () = own.peers.run(&own.leader, &own.room) => {}
                () = duties.run(&own) => {}
            }
        });
        Ok(history)
    }

    pub fn raft(&self) -> &Raft {
        &self.router.raft
    }

    /// The connections on which this node asks the others.
    pub fn forwarder(&self) -> Forwarder {
        self.router.forwarder()
    }

    pub fn store(&self) -> &KvMonitor {
        &self.leader.store
    }

    /// What this node has applied.
    pub fn progress(&self) -> Progress {
        *self.progress.borrow()
    }

    /// Has the leader carry out a command. It is repeated only where that cannot make it count twice.
    pub async fn write<T: DeserializeOwned>(&self, command: &Command) -> Result<Done<T>, Error> {
        command.check()?;
        let end = Instant::now() + self.timeout;
        if self.wait_until_on(end).await?.has_alarm && command.longest_value().is_some() {
            return Err(Error::NoSpace);
        }
        let request = Request::Write { group: GroupId::FIRST, command: history::encode(command) };
        let is_repeatable = matches!(command, Command::Renew { .. });
        let reply = attempts(end, || async {
            self.ask_leader(&request, end).await.map_err(|miss| if is_repeatable { miss.harmless() } else { miss })
        });
        let response: history::Response<T> = history::decode(&reply.await?)?;
        self.answered.fetch_max(response.index, Relaxed);
        done(response)
    }

    /// Answers a query at this node. Even a stale read sees the writes that were answered through it.
    pub async fn read<T: DeserializeOwned>(&self, query: &Query, consistency: Consistency) -> Result<Done<T>, Error> {
        let end = Instant::now() + self.timeout;
        if consistency == Consistency::Stale {
            self.catch_up().await?;
        } else {
            self.wait_until_on(end).await?;
        }
        let brief_turn = match query {
            Query::Txn(_) | Query::Leases => Some(self.leader.brief_turn().await.ok_or(Error::Busy)?),
            _ => None,
        };
        let outcome = self.ask_here(query, consistency, end).await;
        drop(brief_turn);
        match (outcome, query) {
            (Err(Error::Refused(Failure::TooMuchWork)), Query::Txn(txn)) => {
                let _turn = self.leader.turn().await.ok_or(Error::Busy)?;
                // The first attempt has brought this node up to date.
                self.ask_here(&Query::LongTxn(txn.clone()), Consistency::Stale, end).await
            }
            (outcome, _) => outcome,
        }
    }

    /// A linearizable read at the leader, for an answer that depends on its clock.
    pub async fn read_at_leader<T: DeserializeOwned>(&self, query: &Query) -> Result<Done<T>, Error> {
        let (end, consistency) = (Instant::now() + self.timeout, Consistency::Linearizable);
        self.wait_until_on(end).await?;
        let is_long = |lease| self.store().leases().bytes(lease) > Some(BRIEF_WORK);
        let _turn = match *query {
            Query::Lease { lease, with_keys: true } if is_long(lease) => {
                Some(self.leader.turn().await.ok_or(Error::Busy)?)
            }
            Query::Lease { with_keys: true, .. } => Some(self.leader.brief_turn().await.ok_or(Error::Busy)?),
            _ => None,
        };
        let request = Request::Read { group: GroupId::FIRST, consistency, query: history::encode(query) };
        let answer = attempts(end, || async { self.ask_leader(&request, end).await.map_err(Miss::harmless) });
        done(history::decode(&answer.await?)?)
    }

    /// Like a stale [`read`](Self::read), but whatever this node has applied will do, and history may be off.
    pub async fn peek<T: DeserializeOwned>(&self, query: &Query) -> Result<Done<T>, Error> {
        self.ask_here(query, Consistency::Stale, Instant::now() + self.timeout).await
    }

    /// The state as of now, also while history is off.
    pub async fn state(&self) -> Result<Done<State>, Error> {
        self.ask_here(&Query::State, Consistency::Linearizable, Instant::now() + self.timeout).await
    }

    /// Waits until this node has applied the writes that were answered through it, unless it has no leader to tell it of
    /// them.
    pub async fn catch_up(&self) -> Result<Progress, Error> {
        let end = Instant::now() + self.timeout;
        if !self.has_caught_up.load(Relaxed) {
            Box::pin(self.state()).await?;
        }
        let (progress, answered) = (self.wait_until_on(end).await?, self.answered.load(Relaxed));
        if progress.index >= answered {
            return Ok(progress);
        }
        let mut progress = self.progress.clone();
        let leaderless = async {
            sleep(OWN_WRITES_WITHIN).await;
            self.raft().leader().wait_for(Option::is_none).await.map(drop)
        };
        tokio::select! {
            reached = timeout_at(end, progress.wait_for(|progress| progress.index >= answered)) => {
                reached.map_err(|_| Error::TimedOut)?.map(|progress| *progress).map_err(|_| Error::Stopped)
            }
            Ok(()) = leaderless => {
                let _ = self.answered.compare_exchange(answered, 0, Relaxed, Relaxed);
                Ok(self.progress())
            }
        }
    }

    /// Carries out a write as the leader. It has been [admitted](Room::admit).
    pub async fn carry_out(&self, encoded: Bytes) -> protocol::Response {
        let outcome = match leader::decode(&encoded) {
            // Boxed, since puts are more frequent and need less.
            Some(Command::Renew { leases }) => {
                Box::pin(leases::renew(&self.leader, &leases, encoded, !self.peers.all_report())).await
            }
            Some(Command::Revoke { lease }) => Box::pin(leases::revoke(&self.leader, lease, encoded)).await,
            Some(command) => self.leader.write(command, encoded).await,
            None => Ok(self.leader.propose(encoded, None).await),
        };
        outcome.unwrap_or_else(|refusal| refusal)
    }

    /// Has the leader change the membership.
    pub async fn change_members(&self, change: protocol::MemberChange) -> Result<(), Error> {
        let request = Request::Member { group: GroupId::FIRST, change: Box::new(change) };
        let end = Instant::now() + self.timeout;
        attempts(end, || self.ask_leader(&request, end)).await.map(drop)
    }

    /// Has this node remove what is compacted, and returns when it has.
    pub async fn sweep(&self, below: i64, frees_space: bool) -> Result<(), Error> {
        while self.peek::<bool>(&Query::Sweep { below, frees_space }).await?.value {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    async fn wait_until_on(&self, end: Instant) -> Result<Progress, Error> {
        let progress = self.progress();
        if progress.phase == Phase::On {
            return Ok(progress);
        }
        // This node may be behind, or the switch under way.
        let switched = || async {
            let phase = self
                .ask_here::<State>(&Query::State, Consistency::Linearizable, end)
                .await
                .map_err(Miss::Final)?
                .value
                .phase;
            match phase {
                Phase::On => Ok(self.progress()),
                Phase::Off if !*self.is_switching.borrow() => Err(Miss::Final(Failure::Off.into())),
                Phase::Off | Phase::Prepared => Err(Miss::Again(Failure::Off.into(), Duration::ZERO)),
            }
        };
        // Seldom needed, and so kept out of the future of every request.
        Box::pin(attempts(end, switched)).await
    }

    async fn ask_here<T: DeserializeOwned>(
        &self,
        query: &Query,
        consistency: Consistency,
        end: Instant,
    ) -> Result<Done<T>, Error> {
        let query = history::encode(query);
        let answer = attempts(end, || async {
            match timeout_at(end, self.raft().read(query.clone(), consistency)).await {
                Ok(Ok(answer)) => Ok(answer),
                Ok(Err(RequestError::ShuttingDown)) => Err(Miss::Final(Error::Stopped)),
                Ok(Err(RequestError::Busy { retry_after })) => Err(Miss::Again(Error::Busy, retry_after)),
                Ok(Err(_)) => Err(Miss::Again(Error::NoLeader, Duration::ZERO)),
                Err(_) => Err(Miss::Final(Error::TimedOut)),
            }
        });
        let answer = answer.await?;
        if consistency == Consistency::Linearizable && !self.has_caught_up.load(Relaxed) {
            self.has_caught_up.store(true, Relaxed);
        }
        done(history::decode(&answer)?)
    }

    async fn ask_leader(&self, request: &Request, end: Instant) -> Result<Bytes, Miss> {
        let no_leader = Miss::Again(Error::NoLeader, Duration::ZERO);
        let mut leaders = self.raft().leader();
        if leaders.has_changed().is_err() {
            return Err(Miss::Final(Error::Stopped));
        }
        let Some(leader) = *leaders.borrow_and_update() else { return Err(no_leader) };
        let response = if leader == self.raft().id() {
            timeout_at(end, self.lead(request)).await.unwrap_or(protocol::Response::Unknown)
        } else {
            // Boxed, since it is larger than all the rest.
            let Some(response) = Box::pin(self.forward(leader, request, leaders, end)).await else {
                return Err(no_leader);
            };
            response
        };
        Err(match response {
            protocol::Response::Done(reply) => return Ok(reply),
            protocol::Response::NotLeader { .. } | protocol::Response::ShuttingDown | protocol::Response::NoGroup => {
                no_leader
            }
            protocol::Response::Busy { retry_after } => Miss::Again(Error::Busy, retry_after),
            protocol::Response::TooLarge { .. } => Miss::Final(Failure::TooLarge.into()),
            protocol::Response::Unknown => Miss::Final(Error::TimedOut),
            protocol::Response::Refused { .. } if matches!(request, Request::Write { .. }) => {
                Miss::Final(Error::NoSpace)
            }
            // This node was removed. With this error, clients try another.
            protocol::Response::BadRequest(_) if !matches!(request, Request::Member { .. }) => {
                Miss::Final(Error::NoLeader)
            }
            protocol::Response::Refused { why, .. } | protocol::Response::BadRequest(why) => {
                Miss::Final(Error::Rejected(why))
            }
        })
    }

    async fn lead(&self, request: &Request) -> protocol::Response {
        let outcome = match request {
            Request::Write { command, .. } => match self.room.admit(command) {
                Ok(()) => return self.carry_out(command.clone()).await,
                Err(refusal) => return refusal,
            },
            Request::Read { query, consistency, .. } => self.raft().read(query.clone(), *consistency).await,
            Request::Member { change, .. } => {
                self.raft().change_membership((**change).clone().into()).await.map(|_| Bytes::new())
            }
            _ => unreachable!("only commands, queries and changes go to the leader"),
        };
        outcome.map_or_else(|error| protocol::Response::from_error(&error, |_| None), protocol::Response::Done)
    }

    /// `None`: nothing was sent.
    async fn forward(
        &self,
        leader: NodeId,
        request: &Request,
        mut leaders: watch::Receiver<Option<NodeId>>,
        end: Instant,
    ) -> Option<protocol::Response> {
        let forwarder = self.router.forwarder();
        let deposed = async {
            let _ = leaders.changed().await;
            sleep(LAST_ANSWER).await;
        };
        tokio::select! {
            biased;
            response = forwarder.ask(leader, request, end) => match response {
                Ok(response) => Some(response),
                Err(NoResponse::Unsupported | NoResponse::NotSent(_)) => None,
                Err(NoResponse::MaybeSent(_)) => Some(protocol::Response::Unknown),
            },
            () = deposed => Some(protocol::Response::Unknown),
        }
    }
}

fn done<T>(response: history::Response<T>) -> Result<Done<T>, Error> {
    Ok(Done { revision: response.revision, term: response.term, value: response.result? })
}

/// Makes attempts until one succeeds or is final, or the time is up.
async fn attempts<T, F: Future<Output = Result<T, Miss>>>(
    end: Instant,
    mut attempt: impl FnMut() -> F,
) -> Result<T, Error> {
    let mut pause = FIRST_PAUSE;
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            // The last attempt needs time for an answer, or it would only add doubt.
            Err(Miss::Again(_, more)) if 2 * (pause + more) < end.saturating_duration_since(Instant::now()) => {
                sleep(pause + more).await;
            }
            Err(Miss::Again(error, _) | Miss::Final(error)) => return Err(error),
        }
        pause = (2 * pause).min(LONGEST_PAUSE);
    }
}
