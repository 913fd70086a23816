//! A node's way to the leader, which may be the node itself.
//!
//! The node's copy of a group knows the leader. Without such a copy, the node asks the group's [`Holders`].

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::protocol::{Request, Response};
use raft_node_api::{Consistency, RequestError};
use raft_node_client::retry::{Failure, Retries, Retry, Rules, WaitsOut, judge};
pub use raft_node_client::retry::{GivenUp, Repeat};
use raft_node_client::{Candidates, Dialler, Forwarder, Holders};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::base::error::StartError;
use crate::handle::Raft;

/// The first pause between two attempts. It doubles up to the longest, which a failover may take in addition.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
pub const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// How the requests of one router are treated.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// How long a request is tried.
    pub timeout: Duration,
    /// How long a node that has ceased to lead may take to say what became of a request.
    pub last_answer: Duration,
    /// Whether a request is tried again after [`Failure::RefusedForNow`].
    pub waits_out_refusals: bool,
}

/// How the leader takes a command from its own node.
pub trait Proposer: Sync {
    fn propose_here(&self, command: Bytes) -> impl Future<Output = Response> + Send;
}

impl Proposer for Raft {
    async fn propose_here(&self, command: Bytes) -> Response {
        response(self.propose(command).await.map(|applied| applied.reply))
    }
}

/// This node, and its connections to the others.
pub struct Router {
    pub raft: Raft,
    pub policy: Policy,
    /// For calls to a node that is no member, or to another address than a member has.
    pub dialler: Dialler,
    /// For calls to the members.
    pub forwarder: Forwarder,
    holders: Option<Holders>,
}

impl Router {
    /// # Errors
    /// The node does not accept forwarding, or has a transport of the user's.
    pub fn new(raft: Raft, policy: Policy) -> Result<Self, StartError> {
        let dialler = raft.dialler().ok_or(StartError::NoClients)?;
        let forwarder = raft.forwarder().cloned().ok_or(StartError::Missing("accept_forwarding"))?;
        Ok(Router { raft, policy, dialler, forwarder, holders: None })
    }

    /// A router that turns to the `candidates` where its own group cannot help: with requests for one other group, or with
    /// commands after its group has removed this node, or has stopped here.
    #[must_use]
    pub fn with_holders(&self, candidates: Candidates) -> Self {
        let Router { raft, policy, dialler, forwarder, .. } = self;
        let holders = Some(Holders::new(candidates));
        Router { raft: raft.clone(), policy: *policy, dialler: dialler.clone(), forwarder: forwarder.clone(), holders }
    }

    fn is_member(&self) -> bool {
        self.raft.watch().borrow().membership.contains(self.raft.id())
    }

    /// Begins a request, whose timeout runs from now.
    pub fn begin(&self, repeat: Repeat) -> Attempts<'_> {
        let waits_out = if self.policy.waits_out_refusals { WaitsOut::Refusals } else { WaitsOut::Elections };
        let retries = Retries::new(Rules::new(repeat, waits_out));
        Attempts { router: self, end: Instant::now() + self.policy.timeout, retries, pause: FIRST_PAUSE }
    }

    /// Keeps the forwarder's addresses up to date until the node stops, and then closes the forwarder.
    pub async fn maintain(&self) {
        let own = self.raft.id();
        // The address at which the others reach this node may not work from here, as behind a NAT.
        if let Some(listen) = self.raft.address() {
            self.forwarder.prefer(own, from_this_host(listen).to_string());
        }
        let mut addresses = self.raft.addresses();
        loop {
            let mut known = addresses.borrow_and_update().clone();
            known.remove(&own);
            known.into_iter().for_each(|(node, address)| self.forwarder.locate(node, address));
            tokio::select! {
                _ = self.raft.stopped() => return self.forwarder.close().await,
                Ok(()) = addresses.changed() => {}
            }
        }
    }
}

/// Where a node reaches its own socket at `listen`. A socket at `[::]` takes IPv4 too, and the host may lack `::1`.
fn from_this_host(listen: SocketAddr) -> SocketAddr {
    if listen.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listen.port()).into() } else { listen }
}

/// The attempts of one request.
pub struct Attempts<'a> {
    pub router: &'a Router,
    pub end: Instant,
    pub retries: Retries,
    pause: Duration,
}

impl Attempts<'_> {
    /// Attempts with the same deadline, for a step whose effect does not concern the caller.
    #[must_use]
    pub fn aside(&self) -> Self {
        Attempts { end: self.end, ..self.router.begin(Repeat::Harmless) }
    }

    /// Why an earlier attempt may have an effect, if one may.
    pub fn doubt(&self) -> Option<&str> {
        self.retries.doubt()
    }

    /// Has the leader carry out a command, a query or a change of the membership.
    pub async fn at_leader(&mut self, request: &Request, here: &impl Proposer) -> Result<Bytes, GivenUp> {
        loop {
            match self.ask_leader(request, here).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => self.after(failure).await?,
            }
        }
    }

    /// Has this node answer a query.
    pub async fn read(&mut self, query: Bytes, consistency: Consistency) -> Result<Bytes, GivenUp> {
        loop {
            let failure = match timeout_at(self.end, self.router.raft.read(query.clone(), consistency)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(RequestError::ShuttingDown)) => Failure::Stopped,
                Ok(Err(RequestError::Busy { retry_after })) => Failure::Busy(retry_after),
                Ok(Err(_)) => Failure::Unconfirmed,
                Err(_) => Failure::Unanswered,
            };
            self.after(failure).await?;
        }
    }

    /// Waits until it is time for another attempt, or ends the request.
    pub async fn after(&mut self, failure: Failure) -> Result<(), GivenUp> {
        // The last attempt needs time for an answer, or it would only add doubt.
        let spare = (self.end.saturating_duration_since(Instant::now()) / 2).saturating_sub(self.pause);
        let wait = match self.retries.after(&failure, spare) {
            Retry::Reroute => self.pause,
            Retry::After(told) => self.pause + told,
            retry => {
                let mut given_up = self.retries.give_up(failure, retry);
                if given_up.is_out_of_time {
                    given_up.not_ready = Box::pin(self.not_ready()).await;
                }
                return Err(given_up);
            }
        };
        self.pause = (2 * self.pause).min(LONGEST_PAUSE);
        sleep(wait).await;
        Ok(())
    }

    async fn not_ready(&self) -> Option<String> {
        tokio::time::timeout(LONGEST_PAUSE, self.router.raft.not_ready()).await.ok()?.ok()?
    }

    /// One attempt of [`at_leader`](Self::at_leader).
    pub async fn ask_leader(&self, request: &Request, here: &impl Proposer) -> Result<Bytes, Failure> {
        let mut leaders = self.router.raft.leader();
        if request.group() != self.router.raft.group() || leaders.has_changed().is_err() {
            return Box::pin(self.ask_holders(request, Failure::Stopped)).await;
        }
        let leader = *leaders.borrow_and_update();
        let leader = match leader {
            Some(leader) => leader,
            None if self.router.is_member() => return Err(Failure::NoLeader),
            None => return Box::pin(self.ask_holders(request, Failure::NoLeader)).await,
        };
        if leader == self.router.raft.id() {
            return match timeout_at(self.end, self.lead(request, here)).await {
                Ok(response) => judge(leader, Ok(response)),
                Err(_) => Err(Failure::InDoubt(leader, "it was not committed in time".to_owned())),
            };
        }
        // Boxed, since it is larger than all the rest.
        Box::pin(async move {
            let asked = self.router.forwarder.ask(leader, request, self.end);
            match while_it_leads(asked, leaders, self.router.policy.last_answer).await {
                Some(response) => judge(leader, response),
                None => Err(Failure::InDoubt(leader, "it has not answered while it led".to_owned())),
            }
        })
        .await
    }

    /// One attempt at the group's [holders](Router::with_holders). If there are none, it ends with `failure`.
    async fn ask_holders(&self, request: &Request, failure: Failure) -> Result<Bytes, Failure> {
        let Router { raft, forwarder, holders, .. } = self.router;
        let goes_on = request.group() != raft.group() || matches!(request, Request::Write { .. });
        let Some(holders) = holders.as_ref().filter(|_| goes_on) else { return Err(failure) };
        holders.ask(forwarder, request, self.retries.rules, self.end).await.unwrap_or(Err(failure))
    }

    async fn lead(&self, request: &Request, here: &impl Proposer) -> Response {
        let raft = &self.router.raft;
        match request {
            Request::Write { command, .. } => here.propose_here(command.clone()).await,
            Request::Read { query, consistency, .. } => response(raft.read(query.clone(), *consistency).await),
            Request::Member { change, .. } => {
                response(raft.change_membership((**change).clone().into()).await.map(|_| Bytes::new()))
            }
            _ => unreachable!("only commands, queries and changes go to the leader"),
        }
    }
}

/// Waits for an `answer`, but for no more than `last_answer` once the leader has changed.
async fn while_it_leads<T>(
    answer: impl Future<Output = T>,
    mut leaders: watch::Receiver<Option<NodeId>>,
    last_answer: Duration,
) -> Option<T> {
    let deposed = async {
        let _ = leaders.changed().await;
        sleep(last_answer).await;
    };
    tokio::select! {
        biased;
        answer = answer => Some(answer),
        () = deposed => None,
    }
}

fn response(outcome: Result<Bytes, RequestError>) -> Response {
    outcome.map_or_else(|error| Response::from_error(&error, |_| None), Response::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_deposed_leader_has_the_time_of_the_policy_to_answer() {
        let (leader, leaders) = watch::channel(Some(NodeId(1)));
        leader.send_replace(Some(NodeId(2)));
        let late = sleep(Duration::from_millis(20));
        assert_eq!(while_it_leads(late, leaders.clone(), Duration::from_hours(1)).await, Some(()));
        assert_eq!(while_it_leads(std::future::pending::<()>(), leaders, Duration::ZERO).await, None);
    }
}
