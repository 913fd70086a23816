//! The store of a running node: [`KvService`] takes [commands and queries](crate::commands) at any node, admits and
//! handles the requests at the native port, and runs the [`Duties`] beside them.
//!
//! It serves the program, uses only the node's public handle, and is no part of the library's interface.

mod admission;
mod alarm;
mod auth;
mod budget;
mod changes;
mod decoded;
mod disks;
mod duties;
mod format_5;
mod key_count;
mod leader;
mod leading;
mod leases;
mod members;
pub mod queue;
mod raise;
mod reads;
mod space;
mod summary;
mod switch;
mod users;
mod writes;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, SystemTime};

pub use admission::{ALARM, Rules};
use budget::Budget;
use bytes::Bytes;
pub use changes::ServiceChanges;
pub use duties::Duties;
use leader::Leader;
pub use members::Announcement;
use parking_lot::Mutex;
use raft_core::NodeId;
use raft_node_api::{Consistency, protocol};
use raft_node_client::Forwarder;
use raft_node_client::retry::{self, WaitsOut};
use raft_node_runtime::Raft;
use raft_node_runtime::backups::Backups;
use raft_node_runtime::cluster::route::{Attempts, LONGEST_PAUSE, Policy, Proposer, Repeat, Router};
use raft_node_runtime::disk::Disk;
use raft_node_runtime::server::Bootstrap;
pub use reads::{Hashed, ListRequest, Listed, Memory};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::auth::Caller;
pub use crate::base::readers::{Sink, Size};
use crate::commands::{
    self, AuthFailure, BRIEF_WORK, Command, Failure, MAX_TOTAL, Phase, Progress, Query, Request, State,
};
use crate::{KvMonitor, KvStore};

/// How long a request may take, besides two election timeouts. It waits out an election, because some clients repeat a
/// write that has failed.
const TIMEOUT: Duration = Duration::from_secs(5);
/// etcd's election timeout. Its clients are made for the timeouts that follow from it, so a shorter one does not count.
const LEAST_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stale read at a node without a leader waits for the writes that were answered through that node.
const OWN_WRITES_WITHIN: Duration = Duration::from_secs(3);
/// How long a node that has ceased to lead may take to say what became of a request.
const LAST_ANSWER: Duration = Duration::from_secs(1);
/// How long a change of the membership is tried that the leader refuses for now.
const CHANGE_WITHIN: Duration = Duration::from_secs(2);

/// Why a request has failed. Only after [`TimedOut`](Self::TimedOut) may it still take effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Refused(#[from] Failure),
    #[error("no leader")]
    NoLeader,
    /// There is a leader, but the request could not be sent to it, for this reason.
    #[error("cannot forward to the leader: {0}")]
    Unreachable(String),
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
    /// Likewise, but the same change of the membership may be made later.
    #[error("{0}")]
    NotYet(String),
}

impl From<AuthFailure> for Error {
    fn from(failure: AuthFailure) -> Self {
        Error::Refused(failure.into())
    }
}

impl Error {
    /// For a request whose last attempt has ended with `failure`.
    fn of(failure: retry::Failure) -> Self {
        match failure {
            retry::Failure::NotSent(..) | retry::Failure::Unsupported(_) => Error::Unreachable(failure.to_string()),
            retry::Failure::Unanswered | retry::Failure::InDoubt(..) | retry::Failure::ReplyTooLong(..) => {
                Error::TimedOut
            }
            retry::Failure::Busy(_) => Error::Busy,
            retry::Failure::RefusedForNow(_) => Error::NoSpace,
            retry::Failure::Refused(why) => Error::Rejected(why),
            retry::Failure::TooLarge { .. } => Failure::TooLarge.into(),
            retry::Failure::Stopped => Error::Stopped,
            // Also for a bad request, which means that this node was removed. With this error, clients try another.
            _ => Error::NoLeader,
        }
    }

    /// Whether the same request may succeed later at this node.
    pub fn is_passing(&self) -> bool {
        matches!(self, Error::NoLeader | Error::Unreachable(_) | Error::TimedOut | Error::Busy)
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

/// Brings commands to the leader and queries to this node's store, and waits for their replies.
pub struct KvService {
    router: Arc<Router>,
    leader: Leader,
    progress: watch::Receiver<Progress>,
    leaders: watch::Receiver<Option<NodeId>>,
    rules: Rules,
    duties: Duties,
    bootstrap: Bootstrap,
    budget: Budget,
    /// As it was measured last.
    disk: Mutex<Disk>,
    /// The bytes that had to stay free on it then.
    reserve: AtomicU64,
    backups: Arc<Backups>,
    /// Index of the last write that was answered through this node. A follower may not have applied it yet.
    answered: AtomicU64,
    /// Whether this node has been up to date once. After a crash its store begins far behind.
    has_caught_up: AtomicBool,
    /// Whether this node would switch history on by itself.
    is_switching: watch::Sender<bool>,
    /// Whether the list of members has had this node's [`Announcement`].
    is_announced: AtomicBool,
    key_count: parking_lot::Mutex<Option<u64>>,
    pub proposals: Proposals,
}

/// Counts the writes through this node.
#[derive(Debug, Default)]
pub struct Proposals {
    /// Those that wait for the leader's answer.
    pub pending: AtomicU64,
    /// Those that have got none. A refusal by the store is an answer.
    pub failed: AtomicU64,
}

/// A write counts as pending until this is dropped.
struct Pending<'a>(&'a AtomicU64);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl KvService {
    /// How the requests of a node with this election timeout are treated on their way to the leader.
    pub fn policy(election_timeout: Duration) -> Policy {
        let timeout = TIMEOUT + 2 * election_timeout.max(LEAST_ELECTION_TIMEOUT);
        // etcd's clients expect a full disk to fail at once.
        Policy { timeout, last_answer: LAST_ANSWER, waits_out_refusals: false }
    }

    /// For [`LaunchedNode::serve`](raft_node_runtime::LaunchedNode::serve).
    pub fn new(
        router: Arc<Router>,
        store: KvMonitor,
        rules: Rules,
        duties: Duties,
        bootstrap: Bootstrap,
    ) -> Arc<KvService> {
        let raft = router.raft.clone();
        let progress = store.progress();
        let is_switching = watch::Sender::new(duties.url.is_some());
        Arc::new(KvService {
            router,
            leaders: raft.leader(),
            leader: Leader::new(raft, store),
            progress,
            rules,
            duties,
            bootstrap,
            budget: Budget::default(),
            disk: Mutex::default(),
            reserve: AtomicU64::new(0),
            backups: Arc::default(),
            answered: AtomicU64::new(0),
            has_caught_up: false.into(),
            is_switching,
            is_announced: false.into(),
            key_count: None.into(),
            proposals: Proposals::default(),
        })
    }

    /// Gives up the backups in progress, for which a node that stops would wait.
    pub fn stop(&self) {
        self.backups.stop();
    }

    /// When this node last sent a whole backup, if it has since its start.
    pub fn last_backup(&self) -> Option<SystemTime> {
        *self.backups.last_sent.lock()
    }

    /// For a backup that was sent at another port.
    pub fn note_backup(&self) {
        *self.backups.last_sent.lock() = Some(SystemTime::now());
    }

    pub fn raft(&self) -> &Raft {
        &self.router.raft
    }

    /// The connections on which this node asks the others.
    pub fn forwarder(&self) -> Forwarder {
        self.router.forwarder.clone()
    }

    pub fn store(&self) -> &KvMonitor {
        &self.leader.store
    }

    /// Whether this node has been listed with its name and URLs.
    pub fn is_announced(&self) -> bool {
        self.is_announced.load(Relaxed)
    }

    /// What this node has applied.
    pub fn progress(&self) -> Progress {
        *self.progress.borrow()
    }

    /// Has the leader carry out a command. It is repeated only where that cannot make it count twice.
    pub async fn write<R: Request<Message = Command>>(
        &self,
        caller: Option<&Caller>,
        command: R,
    ) -> Result<Done<R::Reply>, Error> {
        let command = &command.into_message();
        command.check(MAX_TOTAL)?;
        let repeat = if matches!(command, Command::Renew { .. }) { Repeat::Harmless } else { Repeat::Never };
        let attempts = self.router.begin(repeat);
        if self.wait_until_on(&attempts).await?.has_alarm && command.longest_value().is_some() {
            return Err(Error::NoSpace);
        }
        self.submit(attempts, Some(command), self.wrap(caller, commands::encode(command))).await
    }

    /// The `encoded` command comes decoded too, unless it is one for users and roles.
    async fn submit<T: DeserializeOwned>(
        &self,
        mut attempts: Attempts<'_>,
        command: Option<&Command>,
        encoded: Bytes,
    ) -> Result<Done<T>, Error> {
        let request = protocol::Request::Write { group: self.raft().group(), command: encoded };
        let here = OwnWrite { service: self, command };
        self.proposals.pending.fetch_add(1, Relaxed);
        let _pending = Pending(&self.proposals.pending);
        let reply = attempts.at_leader(&request, &here).await.map_err(|given_up| {
            self.proposals.failed.fetch_add(1, Relaxed);
            Error::of(given_up.failure)
        })?;
        let response: commands::Response<T> = commands::decode(&reply)?;
        self.answered.fetch_max(response.index, Relaxed);
        done(response)
    }

    /// Answers a query at this node. Even a stale read sees the writes that were answered through it.
    pub async fn read<R: Request<Message = Query>>(
        &self,
        caller: Option<&Caller>,
        query: R,
        consistency: Consistency,
    ) -> Result<Done<R::Reply>, Error> {
        let query = &query.into_message();
        let attempts = self.begin_read();
        if consistency == Consistency::Stale {
            self.catch_up().await?;
        } else {
            self.wait_until_on(&attempts).await?;
        }
        let _brief_turn = match query {
            Query::Txn(_) | Query::Leases => Some(self.leader.brief_turn().await.ok_or(Error::Busy)?),
            _ => None,
        };
        self.ask_here(caller, query, consistency, &attempts).await
    }

    /// A linearizable read at the leader, for an answer that depends on its clock.
    pub async fn read_at_leader<R: Request<Message = Query>>(
        &self,
        caller: Option<&Caller>,
        query: R,
    ) -> Result<Done<R::Reply>, Error> {
        let query = &query.into_message();
        let mut attempts = self.begin_read();
        self.wait_until_on(&attempts).await?;
        let is_long = |lease| self.store().leases().bytes(lease) > Some(BRIEF_WORK);
        let _turn = match *query {
            Query::Lease { lease, with_keys: true } if is_long(lease) => {
                Some(self.leader.turn().await.ok_or(Error::Busy)?)
            }
            Query::Lease { with_keys: true, .. } => Some(self.leader.brief_turn().await.ok_or(Error::Busy)?),
            _ => None,
        };
        let consistency = Consistency::Linearizable;
        let request = protocol::Request::Read {
            group: self.raft().group(),
            consistency,
            query: self.wrap(caller, commands::encode(query)),
        };
        let answer = attempts.at_leader(&request, self.raft()).await.map_err(|given_up| Error::of(given_up.failure))?;
        done(commands::decode(&answer)?)
    }

    /// Like a stale [`read`](Self::read), but whatever this node has applied will do, and history may be off.
    pub async fn peek<R: Request<Message = Query>>(
        &self,
        caller: Option<&Caller>,
        query: R,
    ) -> Result<Done<R::Reply>, Error> {
        let query = &query.into_message();
        self.ask_here(caller, query, Consistency::Stale, &self.begin_read()).await
    }

    /// The state as of now, also while history is off.
    pub async fn state(&self) -> Result<Done<State>, Error> {
        self.ask_here(None, &Query::State, Consistency::Linearizable, &self.begin_read()).await
    }

    /// Waits until this node has applied the writes that were answered through it, unless it has no leader to tell it of
    /// them.
    pub async fn catch_up(&self) -> Result<Progress, Error> {
        let attempts = self.begin_read();
        if !self.has_caught_up.load(Relaxed) {
            Box::pin(self.state()).await?;
        }
        let progress = self.wait_until_on(&attempts).await?;
        let answered = self.answered.load(Relaxed);
        if progress.index >= answered {
            return Ok(progress);
        }
        let mut progress = self.progress.clone();
        let leaderless = async {
            sleep(OWN_WRITES_WITHIN).await;
            self.raft().leader().wait_for(Option::is_none).await.map(drop)
        };
        tokio::select! {
            reached = timeout_at(attempts.end, progress.wait_for(|progress| progress.index >= answered)) => {
                reached.map_err(|_| Error::TimedOut)?.map(|progress| *progress).map_err(|_| Error::Stopped)
            }
            Ok(()) = leaderless => {
                let _ = self.answered.compare_exchange(answered, 0, Relaxed, Relaxed);
                Ok(self.progress())
            }
        }
    }

    /// Carries out a write as the leader, after the budget has counted it. `command` is what the `encoded` write does
    /// in history, if anything.
    async fn carry_out(&self, command: Option<&Command>, encoded: Bytes) -> protocol::Response {
        if self.auth().is_enabled()
            && let Err(refusal) = Box::pin(self.refuse_early(&encoded, command)).await
        {
            return refusal;
        }
        let outcome = match command {
            // Boxed, since puts are more frequent and need less.
            Some(Command::Renew { leases }) => Box::pin(leases::renew(&self.leader, leases, encoded)).await,
            Some(&Command::Revoke { lease }) => Box::pin(leases::revoke(&self.leader, lease, encoded)).await,
            Some(command) => self.leader.write(command, encoded).await,
            None => Ok(self.leader.propose(encoded, None).await),
        };
        outcome.unwrap_or_else(|refusal| refusal)
    }

    /// Has the leader change the membership. Nodes make changes of their own, so one that is under way is waited for.
    pub async fn change_members(&self, change: protocol::MemberChange) -> Result<(), Error> {
        let request = protocol::Request::Member { group: self.raft().group(), change: Box::new(change) };
        let end = Instant::now() + CHANGE_WITHIN;
        let mut attempts = self.router.begin(Repeat::Never);
        while let Err(failure) = attempts.ask_leader(&request, self.raft()).await {
            attempts.retries.rules.waits_out =
                if Instant::now() < end { WaitsOut::Refusals } else { WaitsOut::Elections };
            attempts.after(failure).await.map_err(|given_up| match given_up.failure {
                retry::Failure::RefusedForNow(why) => Error::NotYet(why),
                retry::Failure::BadRequest(why) => Error::Rejected(why),
                other => Error::of(other),
            })?;
        }
        Ok(())
    }

    /// Has this node remove what is compacted, and returns when it has.
    pub async fn sweep(&self, below: i64, frees_space: bool) -> Result<(), Error> {
        // The deletions would have to be written to new files.
        if self.disk.lock().is_out_of_inodes() {
            return Err(Error::NoSpace);
        }
        let some = move |store: &mut KvStore| store.sweep(below, frees_space);
        while self.raft().upkeep(some).await.map_err(|_| Error::Stopped)? {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    fn begin_read(&self) -> Attempts<'_> {
        self.router.begin(Repeat::Harmless)
    }

    async fn wait_until_on(&self, attempts: &Attempts<'_>) -> Result<Progress, Error> {
        let progress = self.progress();
        if progress.phase == Phase::On {
            return Ok(progress);
        }
        // Seldom needed, and so kept out of the future of every request.
        Box::pin(self.wait_for_switch(attempts.aside())).await
    }

    /// This node may be behind, or the switch under way.
    async fn wait_for_switch(&self, mut attempts: Attempts<'_>) -> Result<Progress, Error> {
        loop {
            let phase =
                self.ask_here::<State>(None, &Query::State, Consistency::Linearizable, &attempts).await?.value.phase;
            if phase == Phase::On {
                return Ok(self.progress());
            }
            let is_coming = phase == Phase::Prepared || *self.is_switching.borrow();
            if !is_coming || attempts.after(retry::Failure::Unconfirmed).await.is_err() {
                return Err(Failure::Off.into());
            }
        }
    }

    async fn ask_here<T: DeserializeOwned>(
        &self,
        caller: Option<&Caller>,
        query: &Query,
        consistency: Consistency,
        attempts: &Attempts<'_>,
    ) -> Result<Done<T>, Error> {
        let answer = attempts.aside().read(self.wrap(caller, commands::encode(query)), consistency).await;
        let answer = answer.map_err(|given_up| Error::of(given_up.failure))?;
        if consistency == Consistency::Linearizable && !self.has_caught_up.load(Relaxed) {
            self.has_caught_up.store(true, Relaxed);
        }
        // These values are sent on together. A change is kept by itself, and would keep the whole answer in memory.
        let owned = || matches!(query, Query::Slice { .. } | Query::ShortTxn(_)).then(|| answer.clone());
        done(commands::sharing(&answer, owned, || commands::decode(&answer))?)
    }
}

/// A write that has come through this node, in case this node leads.
struct OwnWrite<'a> {
    service: &'a KvService,
    command: Option<&'a Command>,
}

impl Proposer for OwnWrite<'_> {
    async fn propose_here(&self, encoded: Bytes) -> protocol::Response {
        let stores_a_value = || self.command.and_then(Command::longest_value).is_some();
        match self.service.budget.spend(encoded.len(), stores_a_value) {
            Ok(()) => self.service.carry_out(self.command, encoded).await,
            Err(refusal) => refusal,
        }
    }
}

fn done<T>(response: commands::Response<T>) -> Result<Done<T>, Error> {
    Ok(Done { revision: response.revision, term: response.term, value: response.result? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_cannot_be_reached_is_named_with_the_cause() {
        let error = Error::of(retry::Failure::NotSent(NodeId(2), "its name is not known".to_owned()));
        assert_eq!(error.to_string(), "cannot forward to the leader: node 2: its name is not known");
        assert!(error.is_passing());
    }
}
