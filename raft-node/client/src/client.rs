//! The client, its state, and its writes and reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, NodeId};
use raft_net::TlsIdentity;
use raft_node_api::Consistency;
use raft_node_api::kv::Command;
use raft_node_api::protocol::Request;
use raft_node_api::sessions::{Route, has_expired};
use tokio::time::Instant;

use crate::conditions::Conditions;
use crate::nodes::Nodes;
use crate::readers::Reader;
use crate::retry::Repeat;
use crate::session::Session;
use crate::span::Span;
use crate::{ClientConfig, Error};

/// How long [`Client::close`] waits for the end of the session.
const FAREWELL: Duration = Duration::from_millis(200);

/// Interval at which the task that opens a session checks whether its client has been dropped.
const ORPHANED_WITHIN: Duration = Duration::from_millis(200);

/// A client of a cluster. Clones share its connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    /// The group that all requests are for.
    pub(crate) group: GroupId,
    /// Shared with the clients of other groups.
    pub(crate) nodes: Arc<Nodes>,
    /// The leader, as far as the last answers tell.
    pub(crate) leader: Choice,
    /// The node to ask while no leader is known: the first that was reached, or the last that answered.
    pub(crate) contact: Choice,
    /// The nodes to ask first for a read, in the order of preference.
    pub(crate) readers: Vec<Arc<Reader>>,
    /// Whether a background task is connecting to further nodes.
    pub(crate) is_searching: AtomicBool,
    timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    /// See [`Client::patient`].
    pub(crate) is_patient: bool,
    pub(crate) session: Option<Session>,
    /// See [`Client::repeated`].
    pub(crate) repeated: AtomicU64,
    pub(crate) conditions: Conditions,
}

impl Inner {
    pub(crate) fn new(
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
pub(crate) struct Choice(AtomicU64);

impl Choice {
    pub(crate) fn get(&self) -> Option<NodeId> {
        Some(NodeId(self.0.load(Ordering::Relaxed))).filter(|id| id.0 != 0)
    }

    pub(crate) fn set(&self, node: NodeId) {
        // Each answer sets it, and a store would take the cache line from all other threads.
        if self.0.load(Ordering::Relaxed) != node.0 {
            self.0.store(node.0, Ordering::Relaxed);
        }
    }

    /// Sets this node, if none is set.
    pub(crate) fn begin(&self, node: NodeId) {
        let _ = self.0.compare_exchange(0, node.0, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Clears this node, but not another one that a different task may have set meanwhile.
    pub(crate) fn unset(&self, node: NodeId) {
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

    pub(crate) fn of(config: ClientConfig) -> Result<Self, Error> {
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

    /// A client of `group` over the same connections, for a caller with its own sessions, such as a `Remote`.
    ///
    /// Its reads wait for a node as long as the node is alive, and go to the other nodes if one refuses them. Its writes
    /// with [`Repeat::Recognised`] wait out refusals that may pass.
    #[must_use]
    pub fn patient(&self, group: GroupId, timeout: Duration) -> Client {
        let plain = Inner::new(group, self.inner.nodes.clone(), timeout, self.inner.attempt_timeout, None, []);
        if let Some(node) = self.preferred() {
            plain.contact.set(node);
        }
        Client { inner: Arc::new(Inner { is_patient: true, ..plain }) }
    }

    /// When a request that begins now runs out of time.
    pub fn deadline(&self) -> Instant {
        self.span().end
    }

    /// Makes new connections with this certificate, for all clients that share the connections.
    ///
    /// # Errors
    /// [`Error::Config`]: the certificate is not usable.
    pub fn renew_tls(&self, tls: &TlsIdentity) -> Result<(), Error> {
        let nodes = &self.inner.nodes;
        nodes.dial_through(nodes.endpoint().renewed(tls).map_err(|error| Error::Config(error.to_string()))?);
        Ok(())
    }

    /// The UDP port from which nodes are dialled.
    pub fn port(&self) -> Option<u16> {
        self.inner.nodes.endpoint().local_addr().ok().map(|address| address.port())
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
        Ok(self.run_write(command, Repeat::Never, self.span()).await?.0)
    }

    /// Like [`write`](Self::write), with a deadline, for a caller that knows what a second copy of the command would do.
    /// With [`Repeat::Recognised`], the second value says why an earlier copy may have been applied, if one may.
    ///
    /// # Errors
    /// As for `write`.
    pub async fn write_until(
        &self,
        command: Bytes,
        repeat: Repeat,
        end: Instant,
    ) -> Result<(Bytes, Option<String>), Error> {
        self.run_write(command, repeat, Span { start: Instant::now().min(end), end }).await
    }

    pub(crate) async fn run_write(
        &self,
        command: Bytes,
        repeat: Repeat,
        span: Span,
    ) -> Result<(Bytes, Option<String>), Error> {
        self.run(&Request::Write { group: self.inner.group, command }, repeat, span).await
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
        Ok(self.run(&request, Repeat::Harmless, self.span()).await?.0)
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
            let end = self.run_write(Command::EndSession { session }.encode(), Repeat::Never, self.span());
            let _ = tokio::time::timeout(FAREWELL, end).await;
        }
        self.inner.nodes.close().await;
    }

    /// Returns once all other clones of this client have been dropped.
    pub(crate) async fn is_orphaned(&self) {
        while Arc::strong_count(&self.inner) > 1 {
            tokio::time::sleep(ORPHANED_WITHIN).await;
        }
    }

    /// The time span of an operation that begins now.
    pub(crate) fn span(&self) -> Span {
        Span::from_now(self.inner.timeout)
    }

    /// Stops preferring `node`, which was asked in vain.
    pub(crate) fn turn_from(&self, node: NodeId) {
        self.inner.leader.unset(node);
        self.inner.contact.unset(node);
    }
}

/// Finds the leader, and repeats the command there, until [`ClientConfig::timeout`].
impl Route for Client {
    type Error = Error;

    async fn send(&self, command: Bytes) -> Result<Bytes, Error> {
        match self.run_write(command, Repeat::Recognised, self.span()).await? {
            (reply, Some(why)) if has_expired(&reply) => {
                Err(Error::OutcomeUnknown { why: format!("{why}; the session has expired since") })
            }
            (reply, _) => Ok(reply),
        }
    }
}
