//! The node's side of the client protocol: reads requests, hands them to the raft handle in batches, writes the
//! replies that come back.

mod administer;
mod audited;
mod taken;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use raft_core::{GroupId, Status};
use raft_net::ClientConnection;
use raft_node_api::facts::names::{CRL_VERSION, FOUNDING_ID, LAST_TERM, SHARED_PROBLEM};
use raft_node_api::protocol::{
    CLOSE_TOO_MANY, FRAME_HEADER, Frame, FrameError, FrameReader, Member, NodeStatus, Request, Response,
};
use tokio::sync::{Semaphore, mpsc};

use self::administer::administer;
use self::taken::{Origin, hand_over};
pub use self::taken::{Taker, Ticket};
use super::checker::{Checker, Unchecked};
use super::quota::Clients;
use super::readiness;
use super::served::Served;
use super::sink::{Addresses, Closing, ConnectionSink, SHARE, Summarize, Tracker};
use crate::base::logging::request_log::{Requester, Summary};
use crate::base::requests::reply::{ReplySink as _, Responder};
use crate::base::requests::request::{Proposal, ReadRequest};
use crate::handle::Raft;
use crate::node_handle::Node;

/// How long a connection may wait for its turn to send a large request, before that request is refused. A client that
/// hears nothing for half a second gives up the connection, with all other requests on it.
const TURN_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a new connection waits for a place. A connection that it has displaced may not have left yet.
const PLACE_TIMEOUT: Duration = Duration::from_millis(100);

const CLOSE_DONE: VarInt = VarInt::from_u32(0);
const CLOSE_PROTOCOL: VarInt = VarInt::from_u32(1);

/// Limits of the client service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceLimits {
    /// Connections of clients at a time; more are closed. Those of other nodes do not count.
    pub connections: usize,
    /// Requests in progress of one client, on all its connections. Certificates with the same name belong to the same
    /// client. More requests are refused as [`Response::Busy`], with the time after which there will probably be room.
    /// Requests for a [status](Request::Status) do not count.
    pub in_flight: usize,
    /// Longest command, in bytes.
    pub request_bytes: usize,
    /// Longest query, in bytes. All queries in progress are kept in memory: the core limits only the bytes of commands.
    pub query_bytes: usize,
    /// Bytes of replies on one connection that the client has not taken yet. Beyond that the node reads no more of its
    /// requests, and the transport makes the client wait. All connections of one client together may have 16 times as
    /// much; beyond that, each may still have 64 KiB.
    pub reply_bytes: usize,
}

impl Default for ServiceLimits {
    fn default() -> Self {
        ServiceLimits {
            connections: 1024,
            in_flight: 16_384,
            request_bytes: 8 << 20,
            query_bytes: 64 << 10,
            reply_bytes: 16 << 20,
        }
    }
}

/// Decides whether a client may make a request, before anything else is done with it.
///
/// The first argument is the name in the client's certificate. An error is what the client gets as the response.
pub type Admission = Arc<dyn Fn(&str, &Request) -> Result<(), Response> + Send + Sync>;
/// Counters to show in the node's status.
pub type Counters = Arc<dyn Fn() -> BTreeMap<String, u64> + Send + Sync>;
/// The response to a request that a program carries out by itself.
type Handled = Pin<Box<dyn Future<Output = Response> + Send>>;
type Rewrite = Box<dyn Fn(&mut Bytes) -> Result<(), Response> + Send + Sync>;
type Handler = Arc<dyn Fn(&str, &Request) -> Result<Option<Handled>, Response> + Send + Sync>;
type OtherGroups = Box<dyn Fn(&str, &Request) -> Result<(GroupId, Arc<Service>), Response> + Send + Sync>;

/// Serves clients; see [`run`](Self::run).
pub struct Service {
    served: Arc<Served>,
    cluster: String,
    limits: ServiceLimits,
    admission: Admission,
    rewrite: Rewrite,
    handler: Handler,
    taker: Option<Arc<dyn Taker>>,
    summarize: Summarize,
    checker: Option<Checker>,
    metrics: Counters,
    not_ready: Box<dyn Fn() -> Option<String> + Send + Sync>,
    other_groups: Option<OtherGroups>,
    connections: Semaphore,
    clients: Clients,
}

impl Service {
    /// A service for the clients of `raft`, a group of `cluster`, which admits every request.
    pub fn new(raft: Raft, cluster: impl Into<String>, limits: ServiceLimits) -> Self {
        Self::of(Served::one(raft), cluster.into(), limits)
    }

    /// The same for the clients of all groups that are open on `node`, also of those that are opened later. A client says which one it means:
    /// `Client::group`.
    pub fn all_groups(node: Node, cluster: impl Into<String>, limits: ServiceLimits) -> Self {
        Self::of(Served::all(node), cluster.into(), limits)
    }

    fn of(served: Served, cluster: String, limits: ServiceLimits) -> Self {
        Service {
            served: Arc::new(served),
            cluster,
            limits,
            admission: Arc::new(|_, _| Ok(())),
            rewrite: Box::new(|_| Ok(())),
            handler: Arc::new(|_, _| Ok(None)),
            taker: None,
            summarize: |_| None,
            checker: None,
            metrics: Arc::new(BTreeMap::new),
            not_ready: Box::new(|| None),
            other_groups: None,
            connections: Semaphore::new(limits.connections.min(Semaphore::MAX_PERMITS)),
            clients: Clients::default(),
        }
    }

    /// Sets what decides about each request. By default all are admitted.
    #[must_use]
    pub fn admission(mut self, admission: Admission) -> Self {
        self.admission = admission;
        self
    }

    /// Sets what may change a command that was admitted, before it is proposed. An error is the client's response.
    #[doc(hidden)]
    #[must_use]
    pub fn rewrite(mut self, rewrite: impl Fn(&mut Bytes) -> Result<(), Response> + Send + Sync + 'static) -> Self {
        self.rewrite = Box::new(rewrite);
        self
    }

    /// Sets what may carry out a request that was admitted, in the node's place. It is told the client's name.
    /// Each such request gets a task. An error is the client's response.
    #[doc(hidden)]
    #[must_use]
    pub fn handler(
        mut self,
        handler: impl Fn(&str, &Request) -> Result<Option<Handled>, Response> + Send + Sync + 'static,
    ) -> Self {
        self.handler = Arc::new(handler);
        self
    }

    /// Sets what may take over requests that were admitted, a batch at a time. These are neither rewritten nor checked.
    #[doc(hidden)]
    #[must_use]
    pub fn taker(mut self, taker: Option<Arc<dyn Taker>>) -> Self {
        self.taker = taker;
        self
    }

    /// Sets what tells the method and the keys of a slow or large request, for the log.
    #[doc(hidden)]
    #[must_use]
    pub fn summarize(mut self, summarize: fn(&Request) -> Option<Summary>) -> Self {
        self.summarize = summarize;
        self
    }

    /// Has each command that was admitted pass the `checker` before it is proposed.
    #[doc(hidden)]
    #[must_use]
    pub fn checker(mut self, checker: Checker) -> Self {
        self.checker = Some(checker);
        self
    }

    /// Has the requests for all groups but [`GroupId::FIRST`] answered by the rules of other services, which need not
    /// [run](Self::run). `find` names the group that is to answer, and its service. An error is the client's response.
    #[doc(hidden)]
    #[must_use]
    pub fn other_groups(
        mut self,
        find: impl Fn(&str, &Request) -> Result<(GroupId, Arc<Service>), Response> + Send + Sync + 'static,
    ) -> Self {
        self.other_groups = Some(Box::new(find));
        self
    }

    /// Sets where the counters in [`NodeStatus::metrics`] come from.
    #[must_use]
    pub fn metrics(mut self, metrics: Counters) -> Self {
        self.metrics = metrics;
        self
    }

    /// Sets where reasons for [`NodeStatus::not_ready`] come from that the node does not know itself, such as a full
    /// disk. They come before its own.
    #[must_use]
    pub fn not_ready(mut self, why: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        self.not_ready = Box::new(why);
        self
    }

    /// Serves the connections that arrive on `clients`, until that channel closes. To be spawned on the node's runtime.
    pub async fn run(self, mut clients: mpsc::Receiver<ClientConnection>) {
        let service = Arc::new(self);
        while let Some(client) = clients.recv().await {
            let service = service.clone();
            tokio::spawn(async move { service.serve_within_limit(client).await });
        }
    }

    async fn serve_within_limit(&self, client: ClientConnection) {
        if ClientConnection::node_named(&client.name).is_some() {
            return self.serve(client).await;
        }
        let Ok(_permit) = tokio::time::timeout(PLACE_TIMEOUT, self.connections.acquire()).await else {
            tracing::warn!(client = client.name, limit = self.limits.connections, "too many client connections");
            return client.connection.close(CLOSE_TOO_MANY.into(), b"too many connections");
        };
        self.serve(client).await;
    }

    async fn serve(&self, mut client: ClientConnection) {
        let activity = client.report_activity();
        let ClientConnection { connection, name, stream, .. } = client;
        // A peer's connection also carries Raft's messages, so there only the stream ends.
        let is_own_connection = stream.is_none();
        let close = |code, reason: &[u8]| {
            if is_own_connection {
                connection.close(code, reason);
            }
        };
        let stream = if is_own_connection { only_stream(&connection).await } else { stream };
        let Some((send, recv)) = stream else { return };
        let allowance = self.clients.allowance(&name, self.limits.in_flight);
        let sink = ConnectionSink::new(allowance, self.limits.reply_bytes, self.addresses(), activity);
        let sink = Arc::new(sink.with_tracker(Tracker::new(&name, connection.remote_address(), self.summarize)));
        let _closing = Closing(sink.clone());
        let mut writer = tokio::spawn(write_replies(sink.clone(), send));
        match self.read_requests(&connection, recv, &name, &sink).await {
            Ok(()) => {
                // The client has sent all it wants: it gets its replies, unless it goes away.
                tokio::select! {
                    () = sink.idle() => sink.finish(),
                    _ = connection.closed() => sink.close(),
                }
                // An error would be the writer's panic. The connection is closed in any case.
                let _ = (&mut writer).await;
                close(CLOSE_DONE, b"done");
            }
            Err(ReadFailure::Protocol(error)) => {
                tracing::warn!(client = name, %error, "closing a client connection");
                close(CLOSE_PROTOCOL, error.to_string().as_bytes());
            }
            Err(ReadFailure::Lost(error)) => {
                tracing::debug!(client = name, %error, "client connection lost");
                // When only the stream is gone, the connection is of no use.
                close(CLOSE_PROTOCOL, error.as_bytes());
            }
        }
        writer.abort();
    }

    fn addresses(&self) -> Addresses {
        let served = self.served.clone();
        Arc::new(move |id| served.address(id))
    }

    async fn read_requests(
        &self,
        connection: &Connection,
        mut recv: RecvStream,
        client: &str,
        sink: &Arc<ConnectionSink>,
    ) -> Result<(), ReadFailure> {
        // The longest command, with its group (8 bytes) or, for a query, the consistency as well (1 byte).
        let mut reader = FrameReader::new(self.limits.request_bytes.saturating_add(FRAME_HEADER + 9));
        let mut chunks = [const { Bytes::new() }; 32];
        let mut batch = Batch::default();
        let mut turn = None;
        let address = connection.remote_address();
        loop {
            let takes_replies = tokio::select! {
                biased;
                takes_replies = sink.room() => takes_replies,
                // While there is no room nothing is read, which would notice that the connection is gone.
                reason = connection.closed() => return Err(ReadFailure::Lost(reason.to_string())),
            };
            if !takes_replies {
                return Err(ReadFailure::Lost("the client takes no replies".into()));
            }
            if !batch.fill(&mut reader)? {
                if reader.part_len() > SHARE && turn.is_none() {
                    turn = tokio::select! {
                        turn = tokio::time::timeout(TURN_TIMEOUT, sink.turn()) => turn.ok(),
                        reason = connection.closed() => return Err(ReadFailure::Lost(reason.to_string())),
                    };
                    if turn.is_none()
                        && let Some(id) = reader.skip_frame()
                    {
                        sink.refuse(&[id]);
                        sink.flush();
                    }
                }
                sink.activity().set_unfinished(reader.has_part());
                let read = recv.read_chunks(&mut chunks).await.map_err(|e| ReadFailure::Lost(e.to_string()))?;
                let Some(count) = read else { return Ok(()) };
                sink.activity().count_bytes(chunks[..count].iter().map(Bytes::len).sum());
                chunks[..count].iter_mut().for_each(|c| reader.push(&std::mem::take(c)));
                batch.fill(&mut reader)?;
            }
            // The turn ends with the large request: what follows may wait until the client has taken replies.
            turn = turn.filter(|_| reader.part_len() > SHARE);
            self.submit(&mut batch, client, address, sink).await;
        }
    }

    /// Hands everything that was read to the node: one message to its loop for all commands of a group, one for all its queries.
    async fn submit(&self, batch: &mut Batch, client: &str, address: SocketAddr, sink: &Arc<ConnectionSink>) {
        // A client gets the status even when it has as many requests in progress as it may.
        let is_free = |(_, request): &mut (u64, Request)| matches!(request, Request::Status { .. });
        let asked: Vec<_> = batch.requests.extract_if(.., is_free).map(|(id, request)| (id, request.group())).collect();
        let mut room = sink.expect(batch.requests.len());
        sink.track(&batch.requests[..room]);
        let (mut orders, mut refused, mut answered) = (BTreeMap::<_, Orders>::new(), Vec::new(), false);
        for (id, size, limit) in batch.too_long.drain(..) {
            let limit = limit.unwrap_or(self.limits.request_bytes);
            sink.decline(&[id], &Response::TooLarge { size: size as u64, limit: limit as u64 });
            answered = true;
        }
        for (id, mut request) in batch.requests.drain(..) {
            if room == 0 {
                refused.push(id);
                continue;
            }
            room -= 1;
            let other = self.other_service(client, &mut request);
            let service = other.as_ref().ok().and_then(Option::as_deref).unwrap_or(self);
            let is_taken = service.taker.as_ref().is_some_and(|taker| taker.takes(client, &request));
            let handled = match &other {
                Err(response) => Err(response.clone()),
                Ok(_) if is_taken => service.admit(client, &request).map(|()| None),
                Ok(_) => service.handle(client, &mut request),
            };
            match handled {
                Ok(None) => {}
                Ok(Some(response)) => {
                    tokio::spawn(respond_later(response, id, sink.clone()));
                    continue;
                }
                Err(response) => {
                    sink.respond(id, &response);
                    answered = true;
                    continue;
                }
            }
            // As a rule all requests are for one group, and of one kind.
            let likely = if orders.is_empty() { room + 1 } else { 0 };
            let orders = match orders.entry(request.group()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => match service.served.find(request.group()).await {
                    Some(raft) => new.insert(Orders::to(raft, service)),
                    None => {
                        sink.respond(id, &service.served.refusal(request.group()).await);
                        answered = true;
                        continue;
                    }
                },
            };
            match request {
                request if is_taken => orders.taken.push((id, request)),
                Request::Write { command, .. } if orders.checker.is_some() => orders.unchecked.push((id, command)),
                Request::Write { command, .. } => {
                    orders.proposals.reserve(likely);
                    orders.proposals.push(Proposal { command, responder: Responder::new(sink.clone(), id) });
                }
                Request::Read { consistency, query, .. } => {
                    orders.reads.reserve(likely);
                    orders.reads.push(ReadRequest { query, consistency, responder: Responder::new(sink.clone(), id) });
                }
                request => {
                    let requester = Requester { user: Some(client), address: Some(address) };
                    administer(&orders.raft, request, requester, id, sink);
                }
            }
        }
        orders.into_values().for_each(|orders| orders.give(client, address, sink));
        if !refused.is_empty() {
            sink.refuse(&refused);
            answered = true;
        }
        if answered {
            sink.flush();
        }
        self.tell_status(asked, client, sink).await;
    }

    /// Answers requests for the status, one by one. A status is a hundred times as long as its request, so each is made
    /// only when the client has taken enough of its replies.
    async fn tell_status(&self, asked: Vec<(u64, GroupId)>, client: &str, sink: &ConnectionSink) {
        for (id, group) in asked {
            if !sink.room().await {
                return;
            }
            let mut request = Request::Status { group };
            let response = match self.other_service(client, &mut request) {
                Ok(other) => other.as_deref().unwrap_or(self).status(client, &request).await,
                Err(response) => response,
            };
            sink.decline(&[id], &response);
            sink.flush();
        }
    }

    /// The service that answers the request, unless that is this one. The request then names the group of that service.
    fn other_service(&self, client: &str, request: &mut Request) -> Result<Option<Arc<Service>>, Response> {
        let Some(find) = self.other_groups.as_ref().filter(|_| request.group() != GroupId::FIRST) else {
            return Ok(None);
        };
        let (group, service) = find(client, request)?;
        request.set_group(group);
        Ok(Some(service))
    }

    /// Passes a request through the admission, the rewriting and the handler. `None` leaves it to the node.
    fn handle(&self, client: &str, request: &mut Request) -> Result<Option<Handled>, Response> {
        self.admit(client, request)?;
        if let Request::Write { command, .. } = request {
            (self.rewrite)(command)?;
        }
        (self.handler)(client, request)
    }

    fn admit(&self, client: &str, request: &Request) -> Result<(), Response> {
        match request {
            Request::Read { query, .. } if query.len() > self.limits.query_bytes => {
                Err(Response::TooLarge { size: query.len() as u64, limit: self.limits.query_bytes as u64 })
            }
            _ => (self.admission)(client, request),
        }
    }

    async fn status(&self, client: &str, request: &Request) -> Response {
        if let Err(refusal) = self.admit(client, request) {
            return refusal;
        }
        let Some(raft) = self.served.find(request.group()).await else { return Response::NoGroup };
        let Ok(status) = raft.status().await else { return Response::ShuttingDown };
        let status = self.describe(&raft, &status);
        match postcard::to_vec(&status) {
            Ok(body) => Response::Done(body.into()),
            Err(error) => Response::BadRequest(format!("the status cannot be encoded: {error}")),
        }
    }

    /// What a client gets that asks for the status. For the program's status page.
    #[doc(hidden)]
    pub fn describe(&self, raft: &Raft, status: &Status) -> NodeStatus {
        let mut metrics = (self.metrics)();
        metrics.insert("log.start".to_owned(), status.log_start.index.0);
        metrics.insert(LAST_TERM.to_owned(), status.last_log.term.0);
        if let Some(reports) = raft.reports() {
            let crl = reports.tls().borrow().crl_version();
            metrics.extend(CRL_VERSION.map(str::to_owned).into_iter().zip([crl.issued_at, crl.number, crl.entries]));
        }
        let transfers = raft.metrics().snapshots.snapshot();
        let standing = readiness::standing(raft);
        let not_ready = readiness::not_ready(status, &transfers, &standing, raft.advice());
        let lost_entries = readiness::lost_entries(raft);
        if lost_entries.is_some() || not_ready.is_some() {
            metrics.remove(SHARED_PROBLEM);
        }
        let reasons = [(self.not_ready)(), lost_entries, not_ready];
        let foundings = raft.foundings();
        if let Some(id) = foundings.own().borrow().id() {
            metrics.insert(FOUNDING_ID.to_owned(), id.0.get());
        }
        // Nodes of different foundings refuse each other, whichever of them has called.
        let mut refusals = foundings.refused();
        refusals.extend(standing.refusals.into_iter().map(|(id, refusal)| (id, refusal.reason)));
        NodeStatus {
            node: raft.id(),
            cluster: self.cluster.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: status.role.to_string(),
            term: status.current_term.0,
            leader: status.leader,
            commit_index: status.commit_index.0,
            applied_index: status.applied_index.0,
            last_index: status.last_log.index.0,
            durable_index: status.durable_index.0,
            members: Member::all_of(&status.membership),
            membership_index: status.membership_index.0,
            identity: status.identity,
            followers: status.followers.iter().map(|f| (f.id, f.match_index.0)).collect(),
            lags: readiness::lags(status),
            transferring_to: status.transferring_to,
            not_ready: reasons.into_iter().flatten().collect::<Vec<_>>().join("; "),
            snapshots: readiness::transfers(&transfers),
            unsent_snapshots: readiness::unsent(status, &transfers),
            refusals,
            metrics,
        }
    }
}

/// The first stream of a client's own connection. A second one ends the connection.
async fn only_stream(connection: &Connection) -> Option<(SendStream, RecvStream)> {
    // QUIC announces a stream with its first data: here, with the first request. A client may connect long before
    // it has any, and its connection counts like all others.
    let first = connection.accept_bi().await.ok()?;
    let another = connection.clone();
    tokio::spawn(async move {
        // A second stream would not be read, and what comes on it would stay in memory.
        if another.accept_bi().await.is_ok() {
            another.close(CLOSE_PROTOCOL, b"one stream is enough");
        }
    });
    Some(first)
}

/// The requests of one batch for one group.
struct Orders {
    raft: Arc<Raft>,
    checker: Option<Checker>,
    proposals: Vec<Proposal>,
    /// Commands for the checker, each with the id of its request.
    unchecked: Vec<(u64, Bytes)>,
    reads: Vec<ReadRequest>,
    taker: Option<Arc<dyn Taker>>,
    handler: Handler,
    /// Requests for the taker, each with its id.
    taken: Vec<(u64, Request)>,
}

impl Orders {
    fn to(raft: Arc<Raft>, service: &Service) -> Self {
        Orders {
            raft,
            checker: service.checker.clone(),
            proposals: Vec::new(),
            unchecked: Vec::new(),
            reads: Vec::new(),
            taker: service.taker.clone(),
            handler: service.handler.clone(),
            taken: Vec::new(),
        }
    }

    fn give(self, client: &str, address: SocketAddr, sink: &Arc<ConnectionSink>) {
        if let Some(taker) = self.taker.filter(|_| !self.taken.is_empty()) {
            let raft = self.raft.clone();
            let origin = Origin { caller: client.to_owned(), address, raft, sink: sink.clone(), handler: self.handler };
            hand_over(taker, origin, self.taken);
        }
        if !self.proposals.is_empty() {
            self.raft.propose_batch(self.proposals);
        }
        if !self.reads.is_empty() {
            self.raft.read_batch(self.reads);
        }
        if let Some(checker) = self.checker.filter(|_| !self.unchecked.is_empty()) {
            checker.submit(Unchecked { raft: self.raft, sink: sink.clone(), commands: self.unchecked });
        }
    }
}

async fn respond_later(response: Handled, id: u64, sink: Arc<ConnectionSink>) {
    sink.respond(id, &response.await);
    sink.flush();
}

/// Why reading from a client ended before the client wanted it to.
enum ReadFailure {
    Protocol(FrameError),
    Lost(String),
}

impl From<FrameError> for ReadFailure {
    fn from(error: FrameError) -> Self {
        ReadFailure::Protocol(error)
    }
}

/// Longest request that is skipped and refused, in bytes. A frame that claims to be longer is taken for nonsense, and
/// ends the connection.
const MAX_SKIPPED: usize = 1 << 30;

/// Requests that are handed over together.
#[derive(Default)]
struct Batch {
    requests: Vec<(u64, Request)>,
    /// Ids of requests that are too long, their sizes in bytes, and the limit if their kind has its own.
    too_long: Vec<(u64, usize, Option<usize>)>,
}

impl Batch {
    /// Takes all complete requests, and skips those that are too long. Returns whether the batch contains any.
    fn fill(&mut self, reader: &mut FrameReader) -> Result<bool, FrameError> {
        loop {
            match reader.next_frame() {
                Ok(Some(frame)) => {
                    let Frame { id, .. } = frame;
                    match frame.into_request() {
                        Err(FrameError::TooLong { length, limit }) => self.too_long.push((id, length, Some(limit))),
                        request => self.requests.push((id, request?)),
                    }
                }
                Ok(None) => break,
                // The connection goes on: there are other requests on it.
                Err(FrameError::TooLong { length, .. }) if length <= MAX_SKIPPED => match reader.skip_frame() {
                    Some(id) => self.too_long.push((id, length, None)),
                    None => break,
                },
                Err(error) => return Err(error),
            }
        }
        Ok(!self.requests.is_empty() || !self.too_long.is_empty())
    }
}

async fn write_replies(sink: Arc<ConnectionSink>, mut send: SendStream) {
    while let Some(bytes) = sink.take().await {
        let unread = sink.activity().awaiting();
        let mut rest = [bytes];
        while !rest[0].is_empty() {
            // The reader notices that the connection is gone.
            let Ok(written) = send.write_chunks(&mut rest).await else { return sink.close() };
            unread.activity().count_bytes(written.bytes);
        }
    }
    let _unread = sink.activity().awaiting();
    if send.finish().is_ok() {
        // Until the client has it all, or is gone; either way there is nothing left to do.
        let _ = send.stopped().await;
    }
}
