//! The client of a cluster. It needs no RocksDB.
//!
//! A [`Client`] keeps one connection to each node that it has needed so far, and sends any number of requests over it without
//! waiting for replies in between; clones share the connections, so that many tasks can use one client at a time. It finds
//! the leader by itself. Share one client among the tasks of a program: requests on one connection share packets, so a
//! cluster serves more of them than if each had its own.
//!
//! ```no_run
//! use raft_core::NodeId;
//! use raft_net::TlsIdentity;
//! use raft_node_client::{CasOutcome, Client, ClientConfig, Consistency};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // `raft-node cert client` makes the certificate. One address is enough: the client learns the others.
//! let tls = TlsIdentity::load("ca.pem".as_ref(), "client-admin.pem".as_ref(), "client-admin.key".as_ref())?;
//! let client = Client::new(ClientConfig::new([(NodeId(1), "127.0.0.1:7401".to_owned())].into(), tls))?;
//!
//! client.put(b"colour", b"red").await?;
//! let revision = client.get(b"colour", Consistency::Linearizable).await?.map_or(0, |read| read.revision);
//! if let CasOutcome::Mismatch { current } = client.cas(b"colour", revision, b"blue").await? {
//!     println!("somebody was faster, with revision {current}");
//! }
//! client.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! # What it repeats
//!
//! | what happened | reads | writes |
//! |---|---|---|
//! | the request never left, or the node says that it did nothing (not leader, busy, shutting down) | repeated | repeated |
//! | sent, and the connection was lost, or leadership was lost | repeated | [`Error::OutcomeUnknown`] |
//! | no reply from a node that is alive | repeated elsewhere after [`ClientConfig::attempt_timeout`] | waits until [`ClientConfig::timeout`], then [`Error::OutcomeUnknown`] |
//!
//! A busy node says when there will probably be room. The client asks it again after that time, and waits longer after
//! each further refusal. If there is no time for that and an answer, the request ends at once ([`Missing::Room`]).
//!
//! Outside a session, a write that may have taken effect is never sent again, not even a put: the first copy may take
//! effect now, then another client's put, and then the second copy, which undoes that put. The methods of the key-value
//! store therefore write within a *session* (unless [`ClientConfig::sessions`] is off), which the first write opens.
//! There, a second copy of a write has no effect of its own, so everything is repeated until [`ClientConfig::timeout`].
//! For your own state machine see [`sessions`](raft_node_api::sessions).
//!
//! # Which cluster it talks to
//!
//! A client stays with the founding id of the cluster that has served it first, and skips nodes with another id. It
//! follows a cluster that was recovered or restored later, once its own cluster has neither a leader nor a majority. Otherwise requests
//! fail with an error that names both ids. Only [`Client::status`] is answered by a node of any cluster.
//!
//! Texts that come from a node, in errors and in a status, have been made [`harmless`], so they can be printed. Keys,
//! values and the replies of state machines are bytes, and are handed on as they are.
#![forbid(unsafe_code)]

mod backup;
mod bootstrap;
mod conditions;
mod config;
mod delivery;
mod discovery;
mod error;
mod failure;
mod forward;
mod founding;
mod kv;
mod link;
mod lookups;
#[doc(hidden)]
pub mod miss;
mod nodes;
mod patient;
mod peer_links;
mod pending;
mod probe;
mod reach;
mod readers;
mod search;
mod session;
mod shards;
mod shared_task;
mod span;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, NodeId};
use raft_net::harmless;
use raft_node_api::kv::Command;
use raft_node_api::sessions::{Route, has_expired};
use tokio::time::Instant;

pub use config::ClientConfig;
#[doc(hidden)]
pub use discovery::NotFound;
pub use error::{Complaints, Error, Missing};
#[doc(hidden)]
pub use forward::{Dialler, Forwarder, NoResponse, Probed};
pub use kv::{CasOutcome, KeyValue, Page, Versioned};
pub use raft_node_api::{Consistency, MemberInfo, protocol};

use conditions::Conditions;
use link::Link;
use nodes::Nodes;
use protocol::{MemberChange, NodeStatus, Request, Response};
use readers::Reader;
use search::{Attempt, Copies, Purpose, Search, Verdict};
use session::Session;
use span::Span;

/// How long [`Client::close`] waits for the end of the session.
const FAREWELL: Duration = Duration::from_millis(200);
/// Pause before a request to one particular node is repeated: because its host name is still being looked up, or
/// because the connection was lost.
const AGAIN: Duration = Duration::from_millis(50);

/// How often a [`Client::snapshot`] request is sent at most. Making a snapshot may outlast the connection, so the
/// request is repeated; but each copy may start another snapshot.
const SNAPSHOT_ATTEMPTS: usize = 5;

/// Interval at which the task that opens a session checks whether its client has been dropped.
const ORPHANED_WITHIN: Duration = Duration::from_millis(200);

/// A client of a cluster. Clones share its connections.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    /// The group that all requests are for.
    group: GroupId,
    /// Shared with the clients of other groups.
    nodes: Arc<Nodes>,
    /// The leader, as far as the last answers tell.
    leader: Choice,
    /// The node to ask while no leader is known: the first that was reached, or the last that answered.
    contact: Choice,
    /// The nodes to ask first for a read, in the order of preference.
    readers: Vec<Arc<Reader>>,
    /// Whether a background task is connecting to further nodes.
    is_searching: AtomicBool,
    timeout: Duration,
    attempt_timeout: Duration,
    /// See [`Client::patient`].
    is_patient: bool,
    session: Option<Session>,
    /// See [`Client::repeated`].
    repeated: AtomicU64,
    conditions: Conditions,
}

impl Inner {
    fn new(
        group: GroupId,
        nodes: Arc<Nodes>,
        timeout: Duration,
        attempt_timeout: Duration,
        session: Option<Session>,
        read_from: impl IntoIterator<Item = NodeId>,
    ) -> Self {
        let (leader, contact, repeated) = (Choice::default(), Choice::default(), AtomicU64::new(0));
        let (readers, is_searching) = (Reader::all(read_from), AtomicBool::new(false));
        let conditions = Conditions::default();
        Inner {
            group,
            nodes,
            leader,
            contact,
            readers,
            is_searching,
            timeout,
            attempt_timeout,
            is_patient: false,
            session,
            repeated,
            conditions,
        }
    }
}

/// The id of a node to prefer, 0 for none.
#[derive(Default)]
struct Choice(AtomicU64);

impl Choice {
    fn get(&self) -> Option<NodeId> {
        Some(NodeId(self.0.load(Ordering::Relaxed))).filter(|id| id.0 != 0)
    }

    fn set(&self, node: NodeId) {
        // Each answer sets it, and a store would take the cache line from all other threads.
        if self.0.load(Ordering::Relaxed) != node.0 {
            self.0.store(node.0, Ordering::Relaxed);
        }
    }

    /// Sets this node, if none is set.
    fn begin(&self, node: NodeId) {
        let _ = self.0.compare_exchange(0, node.0, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Clears this node, but not another one that a different task may have set meanwhile.
    fn unset(&self, node: NodeId) {
        let _ = self.0.compare_exchange(node.0, 0, Ordering::Relaxed, Ordering::Relaxed);
    }
}

impl Client {
    /// A client of the cluster. Must be called within a tokio runtime; connections are made when they are needed.
    ///
    /// # Errors
    /// [`Error::Config`]: no nodes, an unknown one to read from, not a client's certificate, or no socket to be had.
    pub fn new(config: ClientConfig) -> Result<Self, Error> {
        config.validate()?;
        Self::of(config)
    }

    fn of(config: ClientConfig) -> Result<Self, Error> {
        let ClientConfig { nodes, tls, timeout, attempt_timeout, silence_timeout, sessions, read_from, .. } = config;
        let mut nodes = Nodes::new(nodes, &tls, attempt_timeout, silence_timeout)?;
        nodes.accept_responses_up_to(config.max_answer_bytes);
        if config.tcp_at_once {
            nodes.use_tcp_at_once();
        }
        let nodes = Arc::new(nodes);
        let session = sessions.then(Session::default);
        Ok(Client { inner: Arc::new(Inner::new(GroupId::FIRST, nodes, timeout, attempt_timeout, session, read_from)) })
    }

    /// Like [`new`](Self::new), with [`ClientConfig::tcp_at_once`].
    ///
    /// # Errors
    /// As for [`new`](Self::new).
    pub fn over_tcp(config: ClientConfig) -> Result<Self, Error> {
        Self::new(ClientConfig { tcp_at_once: true, ..config })
    }

    /// A client of another group on the same nodes, over the same connections.
    ///
    /// It finds that group's leader by itself, and writes in a session of its own. Make one for each group, and keep
    /// it: what it has learned is lost with it.
    ///
    /// A client from [`Client::new`] asks [`GroupId::FIRST`], the only group of a cluster of `raft-node` processes. A
    /// node with several groups serves them with `Service::all_groups`.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Client {
        let Inner { nodes, timeout, attempt_timeout, session, readers, .. } = &*self.inner;
        let read_from = readers.iter().map(|reader| reader.node);
        let session = session.as_ref().map(|_| Session::default());
        Client { inner: Arc::new(Inner::new(group, nodes.clone(), *timeout, *attempt_timeout, session, read_from)) }
    }

    /// A client over the same connections, without a session, that gives a node so long to answer.
    #[doc(hidden)]
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        let Inner { group, nodes, readers, .. } = &*self.inner;
        let read_from = readers.iter().map(|reader| reader.node);
        let inner = Inner::new(*group, nodes.clone(), timeout, timeout, None, read_from);
        if let Some(node) = self.preferred() {
            inner.contact.set(node);
        }
        Client { inner: Arc::new(inner) }
    }

    /// The group that its requests are for.
    pub fn group_id(&self) -> GroupId {
        self.inner.group
    }

    /// Has a command replicated and applied; returns the state machine's reply. For state machines of your own; with a
    /// [`Session`](raft_node_api::sessions::Session) it is repeated when the outcome is unknown, and takes effect once.
    ///
    /// # Errors
    /// See [`Error`]; only [`Error::OutcomeUnknown`] and [`Error::BadAnswer`] leave open what happened.
    pub async fn write(&self, command: Bytes) -> Result<Bytes, Error> {
        Ok(self.run_write(command, Copies::Count, self.span()).await?.0)
    }

    /// Like [`write`](Self::write). If `copies` is [`Copies::AreRecognised`] and an earlier copy may have been applied,
    /// the second value says why.
    async fn run_write(&self, command: Bytes, copies: Copies, span: Span) -> Result<(Bytes, Option<String>), Error> {
        self.run(&Request::Write { group: self.inner.group, command }, copies, span).await
    }

    /// Has a query answered by the state machine. [`ClientConfig::read_from`] says on which node.
    ///
    /// # Errors
    /// See [`Error`]; a read has no effect.
    pub async fn read(&self, query: Bytes, consistency: Consistency) -> Result<Bytes, Error> {
        if !self.inner.readers.is_empty() {
            return self.read_at_reader(query, consistency).await;
        }
        let request = Request::Read { group: self.inner.group, consistency, query };
        Ok(self.run(&request, Copies::AreHarmless, self.span()).await?.0)
    }

    /// Changes the membership, and waits until the change is complete. Returns the index of the entry that completed
    /// it.
    ///
    /// Not repeated when the outcome is unknown: look at the [`status`](Self::status).
    ///
    /// # Errors
    /// [`Error::ChangeRefused`] says why it cannot be done, or not yet; otherwise see [`Error`].
    pub async fn change_membership(&self, change: MemberChange) -> Result<u64, Error> {
        if let Some((id, _)) = change
            .info
            .iter()
            .find(|(_, info)| [&info.address, &info.name].into_iter().any(|text| harmless(text) != *text))
        {
            let why = format!("the address or name of node {id} contains a control character");
            return Err(Error::ChangeRefused { later: false, why });
        }
        let request = Request::Member { group: self.inner.group, change: Box::new(change) };
        let (body, _) = self.run(&request, Copies::Count, self.span()).await?;
        postcard::from_bytes(&body).map_err(|e| Error::BadAnswer(format!("{e:?}")))
    }

    /// Transfers leadership to `to`, or to the node that can take over soonest. Returns the new leader.
    ///
    /// # Errors
    /// [`Error::BadRequest`] says why it was refused, or that it did not succeed in time. [`Error::OutcomeUnknown`]
    /// when there was no answer: the transfer may yet happen. With a node named, the request was repeated until the
    /// time was over; without one it was not, since the new leader would hand over again.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, Error> {
        let copies = if to.is_some() { Copies::AreRecognised } else { Copies::Count };
        let (body, _) = self.run(&Request::Transfer { group: self.inner.group, to }, copies, self.span()).await?;
        match <[u8; 8]>::try_from(&body[..]) {
            Ok(leader) => {
                let leader = NodeId(u64::from_le_bytes(leader));
                self.inner.leader.set(leader);
                Ok(leader)
            }
            Err(_) => Err(Error::BadAnswer("no node is named as the leader".into())),
        }
    }

    /// Asks one node for its status.
    ///
    /// # Errors
    /// [`Error::Timeout`] when it cannot be reached.
    pub async fn status(&self, node: NodeId) -> Result<NodeStatus, Error> {
        let body = self.ask(node, &Request::Status { group: self.inner.group }, self.span()).await?;
        postcard::from_bytes(&body).map(printable).map_err(|e| Error::BadAnswer(format!("{e:?}")))
    }

    /// The status of a member that has applied all that was committed before the call. So its members are the present ones.
    ///
    /// # Errors
    /// As for a linearizable [`read`](Self::read).
    pub async fn current_status(&self) -> Result<NodeStatus, Error> {
        let span = self.span();
        let read =
            Request::Read { group: self.inner.group, consistency: Consistency::Linearizable, query: Bytes::new() };
        loop {
            self.run(&read, Copies::AreHarmless, span).await?;
            // The node that has answered, unless another request has turned from it since.
            let Some(node) = self.inner.contact.get() else { continue };
            match self.status(node).await {
                Err(_) if !span.is_over() => tokio::time::sleep(AGAIN).await,
                outcome => return outcome,
            }
        }
    }

    /// Has one node make a snapshot of what it has applied, and compact its log. Returns the index of the last entry in
    /// it.
    ///
    /// `wait` takes the place of [`ClientConfig::timeout`], since writing all of the state takes longer than other
    /// requests.
    ///
    /// # Errors
    /// [`Error::BadRequest`] says why there is no snapshot; [`Error::Timeout`] when the node cannot be reached;
    /// [`Error::OutcomeUnknown`] when it takes longer than `wait`: the node goes on all the same.
    pub async fn snapshot(&self, node: NodeId, wait: Duration) -> Result<u64, Error> {
        let body = self.ask(node, &Request::Snapshot { group: self.inner.group }, Span::from_now(wait)).await?;
        let index = <[u8; 8]>::try_from(&body[..]).map_err(|_| Error::BadAnswer("no index".into()))?;
        Ok(u64::from_le_bytes(index))
    }

    /// Sends a request to this node until it answers, or until repeating it is pointless. Only for requests that do no
    /// harm when they are carried out several times.
    async fn repeat(&self, node: NodeId, request: &Request, span: Span) -> Attempt {
        let most_lost = if matches!(request, Request::Snapshot { .. }) { SNAPSHOT_ATTEMPTS } else { 2 };
        // `span` may be long. A node that cannot be reached, or a name server that does not answer, is waited for only
        // as long as by other requests.
        let mut outage = self.span();
        let (mut lost, mut times_lost): (Option<String>, usize) = (None, 0);
        loop {
            let attempt = self.attempt(node, request, span.end, span.end).await;
            let is_repeated = match &attempt {
                Attempt::MaybeSent(why) => {
                    outage = self.span();
                    // The node may have been restarted: then the connection was to its previous process, and a new one
                    // may succeed.
                    lost = Some(why.clone());
                    times_lost += 1;
                    times_lost < most_lost
                }
                Attempt::NotSent(_) => {
                    (most_lost > 2 && lost.is_some() || self.inner.nodes.is_looked_up(node)) && !outage.is_over()
                }
                _ => false,
            };
            if !is_repeated || span.is_over() {
                return match (attempt, lost) {
                    (Attempt::NotSent(why), Some(lost)) => Attempt::MaybeSent(format!("{lost}; then: {why}")),
                    (attempt, _) => attempt,
                };
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// The answer of this node; no other is asked.
    async fn ask(&self, node: NodeId, request: &Request, span: Span) -> Result<Bytes, Error> {
        let why = match self.repeat(node, request, span).await {
            Attempt::Response(Response::Done(body)) => return Ok(body),
            Attempt::Response(Response::BadRequest(why)) => return Err(Error::BadRequest(why)),
            Attempt::Response(Response::NoGroup) => format!("{:#} is not open there", self.inner.group.name()),
            Attempt::Response(other) => format!("{other:?}"),
            Attempt::MaybeSent(why) if matches!(request, Request::Snapshot { .. }) => {
                return Err(Error::OutcomeUnknown { why: format!("node {node}: {why}") });
            }
            Attempt::Unusable(why) => return Err(Error::BadAnswer(why)),
            Attempt::NotSent(why) | Attempt::MaybeSent(why) => why,
        };
        let nodes = Complaints([(node, why)].into());
        Err(Error::Timeout { waited: span.start.elapsed(), reason: Missing::Node, nodes })
    }

    /// Asks all nodes for their status, at the same time.
    ///
    /// Then it asks the members of which only these answers tell: those that were added since this client was
    /// configured, or that have another address now.
    pub async fn status_of_all(&self) -> BTreeMap<NodeId, Result<NodeStatus, Error>> {
        let (mut all, mut asked_again) = (BTreeMap::new(), BTreeSet::new());
        loop {
            let unasked = self.nodes().into_iter().filter(|node| !all.contains_key(node));
            let asked: Vec<_> = unasked
                .map(|node| {
                    let client = self.clone();
                    (node, tokio::spawn(async move { client.status(node).await }))
                })
                .collect();
            if asked.is_empty() {
                return all;
            }
            for (node, answer) in asked {
                all.insert(node, answer.await.unwrap_or_else(|e| Err(Error::BadAnswer(e.to_string()))));
            }
            for node in self.learn_members(&all) {
                if asked_again.insert(node) {
                    self.inner.nodes.doubt(node);
                    all.remove(&node);
                }
            }
        }
    }

    /// Learns the members' addresses from the status with the newest membership. Returns the members to ask again:
    /// those for which another node with the same id has answered, and those that did not answer but have a new
    /// address.
    fn learn_members(&self, answers: &BTreeMap<NodeId, Result<NodeStatus, Error>>) -> Vec<NodeId> {
        let newest = answers.values().flatten().max_by_key(|status| status.membership_index);
        let members = newest.into_iter().flat_map(|status| &status.members);
        let moved = members.filter(|(id, member)| {
            let is_news = !member.address.is_empty() && self.inner.nodes.learn(**id, member.address.clone());
            match answers.get(id) {
                Some(Ok(status)) => status.identity != member.identity,
                Some(Err(_)) => is_news,
                None => false,
            }
        });
        moved.map(|(&id, _)| id).collect()
    }

    /// Tells the client where a node is. This replaces an address that was learned from other nodes. A configured
    /// address stays, and both are tried.
    pub fn add_node(&self, node: NodeId, address: impl Into<String>) {
        self.inner.nodes.add(node, address.into());
    }

    /// How long a request may take in all: [`ClientConfig::timeout`].
    pub fn timeout(&self) -> Duration {
        self.inner.timeout
    }

    /// The nodes known so far.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.inner.nodes.ids()
    }

    /// The leader, as far as the last answers tell.
    pub fn leader(&self) -> Option<NodeId> {
        self.inner.leader.get()
    }

    /// How often all clones together had to send a request again although an earlier copy may have taken effect: writes
    /// in a session, and transfers of leadership to a named node. Requests whose time is over by then do not count.
    pub fn repeated(&self) -> u64 {
        self.inner.repeated.load(Ordering::Relaxed)
    }

    /// Ends the session, closes all connections, and waits until the nodes have been told. The connections are shared
    /// with every clone and with the clients of [other groups](Self::group).
    pub async fn close(&self) {
        if let Some(session) = self.inner.session.as_ref().and_then(Session::take) {
            // Only a courtesy: when there are too many sessions, the unused ones end by themselves.
            let end = self.run_write(Command::EndSession { session }.encode(), Copies::Count, self.span());
            let _ = tokio::time::timeout(FAREWELL, end).await;
        }
        self.inner.nodes.close().await;
    }

    /// Returns once all other clones of this client have been dropped.
    async fn is_orphaned(&self) {
        while Arc::strong_count(&self.inner) > 1 {
            tokio::time::sleep(ORPHANED_WITHIN).await;
        }
    }

    /// The time span of an operation that begins now.
    fn span(&self) -> Span {
        Span::from_now(self.inner.timeout)
    }

    /// Sends a request to one node after the other until it is done, has failed for good, or the time is over. If
    /// `copies` is [`Copies::AreRecognised`] and an earlier copy may have taken effect, the second value says why.
    async fn run(&self, request: &Request, copies: Copies, span: Span) -> Result<(Bytes, Option<String>), Error> {
        // Usually the first attempt is all there is to do.
        let mut first = None;
        if let Some(node) = self.preferred()
            && let Some(link) = self.inner.nodes.ready_link(node)
        {
            let own = Purpose::of(request).attempt_span(self, Instant::now(), span.end);
            match self.call((node, &link), request, own, span.end).await {
                Attempt::Response(Response::Done(body)) => {
                    Purpose::of(request).was_served(self, node);
                    return Ok((body, None));
                }
                attempt => first = Some((node, own.start, attempt)),
            }
        }
        // Boxed: the future is large and rarely needed.
        Box::pin(self.search(request, Search::new(request, copies, span), first)).await
    }

    /// The rest of [`run`](Self::run). `made` is an attempt that was made already: at which node, when, and what became
    /// of it.
    async fn search(
        &self,
        request: &Request,
        search: Search,
        made: Option<(NodeId, Instant, Attempt)>,
    ) -> Result<(Bytes, Option<String>), Error> {
        let due = conditions::due(search.span);
        let mut asking = pin!(self.ask_in_turn(request, search, made));
        if let Ok(outcome) = tokio::time::timeout_at(due, &mut asking).await {
            return outcome;
        }
        self.ask_for_conditions();
        asking.await.map_err(|error| self.inner.conditions.explain(error))
    }

    async fn ask_in_turn(
        &self,
        request: &Request,
        mut search: Search,
        mut made: Option<(NodeId, Instant, Attempt)>,
    ) -> Result<(Bytes, Option<String>), Error> {
        let span = search.span;
        if made.is_none() {
            self.keep_in_touch(span.end).await;
        }
        loop {
            let (node, attempt) = if let Some((node, at, attempt)) = made.take() {
                search.asks(node, at);
                (node, attempt)
            } else {
                let node = search.next_node(self);
                (node, self.attempt(node, request, search.attempt_deadline(self), span.end).await)
            };
            match search.judge(self, node, attempt) {
                Verdict::Done(body) => return Ok((body, search.maybe_done)),
                Verdict::Failed(error) => return Err(search.after_all(error)),
                Verdict::Declined(refusal) => {
                    return Ok((self.ask_others(request, node, span).await.unwrap_or(Err(refusal))?, None));
                }
                Verdict::Again => {
                    let next = tokio::time::timeout_at(span.end, self.next_contact(&search)).await;
                    if next == Ok(false) {
                        search.pause().await;
                        self.next_contact(&search).await;
                    }
                }
                Verdict::AgainLater => {
                    search.pause().await;
                    self.next_contact(&search).await;
                }
                Verdict::AgainAfter(wait) => {
                    tokio::time::sleep(wait).await;
                    self.keep_in_touch(span.end).await;
                }
                Verdict::GiveUp => return Err(search.give_up()),
            }
            if span.is_over() {
                return Err(search.give_up());
            }
        }
    }

    /// Like [`call`](Self::call), on the link to this node, which is made if need be, until `deadline`.
    async fn attempt(&self, node: NodeId, request: &Request, deadline: Instant, end: Instant) -> Attempt {
        let link = match self.inner.nodes.ready_link(node) {
            Some(link) => link,
            None => match self.wait_for_link(node, deadline).await {
                Ok(link) => link,
                Err(why) => return Attempt::NotSent(why),
            },
        };
        self.call((node, &link), request, Span { start: Instant::now(), end: deadline }, end).await
    }

    /// Sends a request once, and waits for the response during `span`, which begins now. While a response is arriving,
    /// perhaps a large one over a slow link, the span is extended, up to `end`.
    async fn call(&self, (node, link): (NodeId, &Arc<Link>), request: &Request, span: Span, end: Instant) -> Attempt {
        match self.inner.nodes.founding() {
            Some(founding) if !founding.has_checked(link) && !matches!(request, Request::Status { .. }) => {
                // Boxed: the future is large and rarely needed.
                Box::pin(self.call_unchecked(founding, (node, link), request, span, end)).await
            }
            _ => self.exchange(link, request, span, end).await,
        }
    }

    /// [`call`](Self::call), whichever cluster the node belongs to.
    async fn exchange(&self, link: &Link, request: &Request, mut span: Span, end: Instant) -> Attempt {
        if span.start >= end {
            // Its outcome would be unknown.
            return Attempt::NotSent("there was no time left to ask it".into());
        }
        let mut call = match link.call(request) {
            Ok(call) => call,
            Err(error) => return error.into(),
        };
        loop {
            match call.outcome(span).await {
                Some(outcome) => return outcome.map_or_else(Attempt::from, Attempt::Response),
                None if span.end < end && link.is_receiving() => {
                    span = Span::from_now(self.inner.attempt_timeout);
                    span.end = span.end.min(end);
                }
                None => return Attempt::MaybeSent("no reply in time".into()),
            }
        }
    }

    /// Waits until there is a link to the node, with room for a request.
    async fn wait_for_link(&self, node: NodeId, deadline: Instant) -> Result<Arc<Link>, String> {
        let link = tokio::time::timeout_at(deadline, self.inner.nodes.link(node)).await;
        let link = link.map_err(|_| "cannot be reached in time")??;
        tokio::time::timeout_at(deadline, link.room()).await.map_err(|_| "takes what is sent too slowly")?;
        Ok(link)
    }

    /// Stops preferring `node`, which was asked in vain.
    fn turn_from(&self, node: NodeId) {
        self.inner.leader.unset(node);
        self.inner.contact.unset(node);
    }
}

/// The status with all its texts made [`harmless`].
fn printable(mut status: NodeStatus) -> NodeStatus {
    let NodeStatus { cluster, version, role, not_ready, members, unsent_snapshots, refusals, metrics, .. } =
        &mut status;
    let members = members.values_mut().flat_map(|member| [&mut member.role, &mut member.address, &mut member.name]);
    let reasons = unsent_snapshots.values_mut().chain(refusals.values_mut());
    for text in [cluster, version, role, not_ready].into_iter().chain(members).chain(reasons) {
        *text = harmless(text);
    }
    *metrics = metrics.iter().map(|(name, count)| (harmless(name), *count)).collect();
    status
}

/// Finds the leader, and repeats the command there, until [`ClientConfig::timeout`].
impl Route for Client {
    type Error = Error;

    async fn send(&self, command: Bytes) -> Result<Bytes, Error> {
        match self.run_write(command, Copies::AreRecognised, self.span()).await? {
            (reply, Some(why)) if has_expired(&reply) => {
                Err(Error::OutcomeUnknown { why: format!("{why}; the session has expired since") })
            }
            (reply, _) => Ok(reply),
        }
    }
}
