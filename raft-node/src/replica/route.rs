//! The way to the leader, which may be this node, and when a request that has failed is tried again.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_core::{GroupId, NodeId};
use raft_net::TlsIdentity;
use raft_node_api::protocol::{Request, Response};
use raft_node_api::sessions::Route;
use raft_node_api::{Consistency, RequestError};
use raft_node_client::{Forwarder, NoResponse};
use raft_node_runtime::Raft;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::error::ReplicaError;

/// The first pause between two attempts. It doubles up to the longest, which a failover may take in addition.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// Why one attempt has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Miss {
    /// It had no effect, and another one may succeed.
    #[error("{0}")]
    NotDone(String),
    /// It had no effect. The next one has to wait for this time.
    #[error("the leader has too much in progress")]
    Busy(Duration),
    /// It may have an effect.
    #[error("{0}")]
    InDoubt(String),
    /// It had no effect, and another one is of no use.
    #[error(transparent)]
    Final(ReplicaError),
}

impl Miss {
    /// The same miss, of a request whose effect does not matter.
    pub(super) fn harmless(self) -> Self {
        if let Miss::InDoubt(why) = self { Miss::NotDone(why) } else { self }
    }
}

/// This node, and its connections to the others.
pub(crate) struct Router {
    pub(crate) raft: Raft,
    timeout: Duration,
    /// Replaced together, when the certificate is renewed.
    forwarder: Mutex<(Forwarder, TlsIdentity)>,
}

impl Router {
    pub(crate) fn new(raft: Raft, timeout: Duration, forwarder: Forwarder, tls: TlsIdentity) -> Self {
        Router { raft, timeout, forwarder: Mutex::new((forwarder, tls)) }
    }

    pub(crate) fn forwarder(&self) -> Forwarder {
        self.forwarder.lock().0.clone()
    }

    pub(super) fn tls(&self) -> TlsIdentity {
        self.forwarder.lock().1.clone()
    }

    /// Begins a request, whose timeout runs from now.
    pub(super) fn begin(&self) -> Attempts<'_> {
        Attempts { router: self, end: Instant::now() + self.timeout, pause: FIRST_PAUSE, doubt: None }
    }

    /// Keeps the forwarder's addresses and certificate up to date until the node stops, and then closes it.
    pub(crate) async fn maintain(&self, mut renewed: watch::Receiver<TlsIdentity>) {
        let mut addresses = self.raft.addresses();
        loop {
            let (forwarder, known) = (self.forwarder(), addresses.borrow_and_update().clone());
            known.into_iter().for_each(|(node, address)| forwarder.locate(node, address));
            tokio::select! {
                _ = self.raft.stopped() => return forwarder.close().await,
                Ok(()) = addresses.changed() => {}
                Ok(()) = renewed.changed() => self.renew(renewed.borrow_and_update().clone()),
            }
        }
    }

    fn renew(&self, tls: TlsIdentity) {
        // The node warns of another one's certificate.
        if tls.name() == self.tls().name() {
            match Forwarder::new(&tls) {
                Ok(forwarder) => *self.forwarder.lock() = (forwarder, tls),
                Err(error) => tracing::warn!(%error, "requests are still forwarded with the old certificate"),
            }
        }
    }
}

/// The attempts of one request.
///
/// Invariant: once an attempt was in doubt, the request never ends with an error that rules out an effect.
pub(super) struct Attempts<'a> {
    router: &'a Router,
    pub(super) end: Instant,
    pause: Duration,
    /// Why an earlier attempt may have an effect, if one may.
    doubt: Option<String>,
}

impl Attempts<'_> {
    /// Attempts with the same deadline, for a step whose effect does not concern the caller.
    pub(super) fn aside(&self) -> Self {
        Attempts { pause: FIRST_PAUSE, doubt: None, ..*self }
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// The error with which the request ends, if its last attempt has ended with `error`.
    pub(super) fn fail(&self, error: ReplicaError) -> ReplicaError {
        match &self.doubt {
            Some(why) => ReplicaError::OutcomeUnknown(format!("{why}; then: {error}")),
            None => error,
        }
    }

    /// Waits until it is time for another attempt, or ends the request.
    pub(super) async fn after(&mut self, miss: Miss) -> Result<(), ReplicaError> {
        let mut pause = self.pause;
        self.pause = (pause * 2).min(LONGEST_PAUSE);
        match &miss {
            Miss::NotDone(_) => {}
            Miss::Busy(retry_after) => pause += *retry_after,
            Miss::InDoubt(why) => self.doubt = Some(why.clone()),
            Miss::Final(error) => return Err(self.fail(error.clone())),
        }
        // The last attempt needs time for an answer, or it would only add doubt.
        if pause * 2 < self.end.saturating_duration_since(Instant::now()) {
            tokio::time::sleep(pause).await;
            return Ok(());
        }
        let own = tokio::time::timeout(LONGEST_PAUSE, self.router.raft.not_ready()).await;
        let own = own.ok().and_then(Result::ok).flatten();
        let own = own.map(|why| format!("; this node is not ready: {why}")).unwrap_or_default();
        Err(self.fail(ReplicaError::Unavailable(format!("{miss}{own}"))))
    }

    /// Waits until this node has applied all that was committed before the call. Returns the leader.
    pub(super) async fn catch_up(&mut self) -> Result<NodeId, ReplicaError> {
        let raft = &self.router.raft;
        loop {
            let miss = match timeout_at(self.end, raft.read(Bytes::new(), Consistency::Linearizable)).await {
                Ok(Ok(_)) => match *raft.leader().borrow() {
                    Some(leader) => return Ok(leader),
                    None => Miss::NotDone("no leader is known".to_owned()),
                },
                Ok(Err(RequestError::ShuttingDown)) => Miss::Final(ReplicaError::Stopped),
                Ok(Err(RequestError::Busy { retry_after })) => Miss::Busy(retry_after),
                Ok(Err(_)) | Err(_) => Miss::NotDone("no leader has confirmed that this node is up to date".to_owned()),
            };
            self.after(miss).await?;
        }
    }

    /// One attempt to have the leader carry out a command or a change of the membership.
    pub(super) async fn ask_leader(&self, request: Request) -> Result<Bytes, Miss> {
        let mut leaders = self.router.raft.leader();
        if leaders.has_changed().is_err() {
            return Err(Miss::Final(ReplicaError::Stopped));
        }
        let leader = *leaders.borrow_and_update();
        let leader = leader.ok_or_else(|| Miss::NotDone("no leader is known".to_owned()))?;
        if leader == self.router.raft.id() {
            return self.ask_here(request).await;
        }
        let forwarder = self.router.forwarder();
        tokio::select! {
            biased;
            response = forwarder.ask(leader, &request, self.end) => judge(leader, response),
            _ = leaders.changed() => Err(Miss::InDoubt(format!("node {leader} has not answered while it led"))),
        }
    }

    async fn ask_here(&self, request: Request) -> Result<Bytes, Miss> {
        let raft = &self.router.raft;
        let outcome = async {
            match request {
                Request::Write { command, .. } => raft.propose(command).await.map(|applied| applied.reply),
                Request::Member { change, .. } => raft.change_membership((*change).into()).await.map(|_| Bytes::new()),
                _ => unreachable!("only commands and changes go to the leader"),
            }
        };
        match timeout_at(self.end, outcome).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(RequestError::ShuttingDown)) => Err(Miss::Final(ReplicaError::Stopped)),
            Ok(Err(error)) => judge(raft.id(), Ok(Response::from_error(&error, |_| None))),
            Err(_) => Err(Miss::InDoubt("it was not committed in time".to_owned())),
        }
    }
}

/// Makes one attempt. The session decides what is sent again.
impl Route for Attempts<'_> {
    type Error = Miss;

    fn send(&self, command: Bytes) -> impl Future<Output = Result<Bytes, Miss>> + Send {
        self.ask_leader(Request::Write { group: GroupId::FIRST, command })
    }
}

/// What the response of `node` means for the attempt.
pub(super) fn judge(node: NodeId, response: Result<Response, NoResponse>) -> Result<Bytes, Miss> {
    let refused = |why| Miss::Final(ReplicaError::Refused(why));
    Err(match response {
        Ok(Response::Done(reply)) => return Ok(reply),
        Ok(Response::NotLeader { .. }) => Miss::NotDone(format!("node {node} does not lead")),
        Ok(Response::ShuttingDown | Response::NoGroup) => Miss::NotDone(format!("node {node} is stopping")),
        Ok(Response::Busy { retry_after }) => Miss::Busy(retry_after),
        Ok(Response::Refused { later: true, why }) => Miss::NotDone(why),
        Ok(Response::Refused { later: false, why } | Response::BadRequest(why)) => refused(why),
        Ok(Response::TooLarge { size, limit }) => refused(format!("{size} bytes are over the limit of {limit}")),
        Ok(Response::Unknown) => Miss::InDoubt(format!("node {node} has ceased to lead")),
        Err(NoResponse::Unsupported) => refused(format!(
            "node {node} takes no requests from other nodes: it runs version 0.1.0, or was not started as a `Replica`"
        )),
        Err(NoResponse::NotSent(why)) => Miss::NotDone(format!("node {node}: {why}")),
        Err(NoResponse::MaybeSent(why)) => Miss::InDoubt(format!("node {node}: {why}")),
    })
}
