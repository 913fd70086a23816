//! Keeps nodes of different [foundings](crate::wire::founding) apart.
//!
//! A node that dials another node opens a stream with what it [states](Stated), before any stream of the protocol.
//! Between peers both ends do that, and state it again when it changes. An end that finds two different ids closes the
//! connection. It has read no message by then, unless one of the two nodes was bound while they were connected.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream};
use raft_core::NodeId;
use tokio::sync::{oneshot, watch};

use crate::quic::endpoint::{Shared, origin, protocol};
use crate::quic::inquiry;
use crate::quic::metrics::Reject;
use crate::tls::identity::{is_between_peers, states_founding};
use crate::wire::close::CloseCode;
use crate::wire::founding::{Answer, FoundingId, Question, Stated};

/// How long a node of another founding is reported after its last call. It calls again every few seconds.
const REPORTED_FOR: Duration = Duration::from_secs(10);
/// Most such nodes that are remembered.
const MOST_REPORTED: usize = 64;

/// The decisions that need a node's log. The methods must not block.
pub trait Rules: Send + Sync + std::fmt::Debug {
    /// Whether a node whose id does not conflict with this node's may become a peer.
    ///
    /// # Errors
    /// The explanation for the refused node.
    fn admit(&self, peer: NodeId, stated: Stated) -> Result<(), String>;

    /// Answers an inquiry through `reply`, now or later. If that is dropped, the asking node gets no answer.
    fn answer(&self, asker: Asker, question: Question, reply: oneshot::Sender<Answer>);
}

/// The node that makes an inquiry.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Asker {
    /// Its id in its own cluster.
    pub node: NodeId,
    /// Whether its cluster has the name of this node's.
    pub has_same_name: bool,
    /// Whether a client could take its cluster for this node's: it has the same name, or no certificate names a cluster.
    pub looks_alike: bool,
}

/// What an endpoint knows of foundings.
#[derive(Debug, Default)]
pub(crate) struct FoundingState {
    pub(crate) own: watch::Sender<Stated>,
    pub(crate) rules: OnceLock<Arc<dyn Rules>>,
    /// The nodes of other foundings that were refused, each with the explanation and the time.
    refused: Mutex<BTreeMap<NodeId, (String, Instant)>>,
}

/// Tells a [`QuicTransport`](crate::QuicTransport) of its node's founding, and asks it about those of other nodes. Does
/// not keep the transport alive.
#[derive(Clone, Debug, Default)]
pub struct Foundings(pub(crate) Weak<Shared>);

impl Foundings {
    /// Sets the rules, once. Without rules a node answers no inquiry.
    pub fn judge_by(&self, rules: Arc<dyn Rules>) {
        if let Some(shared) = self.0.upgrade() {
            shared.founding.rules.get_or_init(|| rules);
        }
    }

    /// Sets what this node states, also on the connections that it has.
    pub fn state(&self, own: Stated) {
        if let Some(shared) = self.0.upgrade() {
            shared.founding.own.send_replace(own);
        }
    }

    /// What this node states, as it changes.
    pub fn own(&self) -> watch::Receiver<Stated> {
        self.0.upgrade().map_or_default(|shared| shared.founding.own.clone()).subscribe()
    }

    /// What a peer states; `None` if it is not connected.
    pub fn stated_by(&self, peer: NodeId) -> Option<Stated> {
        self.0.upgrade()?.links.lock().get(&peer)?.stated()
    }

    /// The nodes of other foundings that have called lately, each with an explanation.
    pub fn refused(&self) -> BTreeMap<NodeId, String> {
        let refused = self.0.upgrade().map_or_default(|shared| shared.founding.refused.lock().clone());
        let recent = refused.into_iter().filter(|(_, (_, at))| at.elapsed() < REPORTED_FOR);
        recent.map(|(node, (why, _))| (node, why)).collect()
    }

    /// Asks whichever node is at `address`, where `peer` should be. `None` if no node with a certificate of this
    /// node's authority answers.
    pub async fn ask(&self, peer: NodeId, address: &str, question: Question) -> Option<Answer> {
        let dial = inquiry::dial(&*self.0.upgrade()?, peer, address)?;
        inquiry::ask(dial, question).await
    }
}

/// The first statement of the other end, and the stream on which later ones arrive.
#[derive(Debug)]
pub(crate) struct Heard {
    pub(crate) stated: Stated,
    stream: RecvStream,
}

impl Heard {
    /// Passes the later statements on, until their stream ends.
    pub(crate) async fn follow(mut self, latest: watch::Sender<Stated>) {
        while let Some(stated) = read(&mut self.stream).await {
            latest.send_replace(stated);
        }
    }
}

async fn read(stream: &mut RecvStream) -> Option<Stated> {
    let mut bytes = [0; Stated::BYTES];
    stream.read_exact(&mut bytes).await.ok()?;
    Stated::decode(bytes)
}

/// Opens the stream of statements, and sends the first. `None` if the protocol has none, or the connection is lost.
pub(crate) async fn state(connection: &Connection, own: Stated, timeout: Duration) -> Option<SendStream> {
    if !states_founding(&protocol(connection)) {
        return None;
    }
    let send = async {
        let mut stream = connection.open_uni().await.ok()?;
        // Ahead of the control stream, which the other end reads only afterwards.
        stream.set_priority(20).ok()?;
        stream.write_all(&own.encode()).await.ok()?;
        Some(stream)
    };
    tokio::time::timeout(timeout, send).await.ok()?
}

/// Sends each change of what this node states, until the connection ends.
pub(crate) async fn state_changes(mut stream: SendStream, mut own: watch::Receiver<Stated>) {
    while own.changed().await.is_ok() {
        let bytes = own.borrow_and_update().encode();
        if stream.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

/// The connection is closed, by either end.
#[derive(Debug)]
pub(crate) struct Closed;

/// Waits for the first statement of `node`, and judges it. `None` if the protocol has none.
pub(crate) async fn hear(shared: &Shared, connection: &Connection, node: NodeId) -> Result<Option<Heard>, Closed> {
    let alpn = protocol(connection);
    if !states_founding(&alpn) {
        return Ok(None);
    }
    let receive = async {
        let mut stream = connection.accept_uni().await.ok()?;
        Some(Heard { stated: read(&mut stream).await?, stream })
    };
    let Ok(Some(heard)) = tokio::time::timeout(shared.limits.handshake_timeout, receive).await else {
        // The reason for which the other end has closed the connection must not be overwritten.
        if connection.close_reason().is_none() {
            CloseCode::Malformed.close(connection, "it does not send its cluster UUID");
        }
        return Err(Closed);
    };
    let own = *shared.founding.own.borrow();
    if let Some(ids) = own.conflict(heard.stated) {
        refuse(shared, connection, node, ids);
        return Err(Closed);
    }
    let rules = shared.founding.rules.get().filter(|_| is_between_peers(&alpn));
    if let Some(Err(why)) = rules.map(|rules| rules.admit(node, heard.stated)) {
        shared.reject_node(connection, (&shared.cluster, node), Reject::WrongNode, CloseCode::WrongNode, &why);
        return Err(Closed);
    }
    Ok(Some(heard))
}

/// Closes the connection, and returns, once this node and `node` are bound to different ids. `other` has the statements
/// of `node`.
pub(crate) async fn end_on_conflict(
    shared: &Shared,
    connection: &Connection,
    node: NodeId,
    mut other: watch::Receiver<Stated>,
) {
    let mut own = shared.founding.own.subscribe();
    loop {
        let conflict = own.borrow_and_update().conflict(*other.borrow_and_update());
        if let Some(ids) = conflict {
            return refuse(shared, connection, node, ids);
        }
        tokio::select! {
            // The sender lives as long as `shared`.
            _ = own.changed() => {}
            Ok(()) = other.changed() => {}
        }
    }
}

/// Both ends show the explanation, so it names both nodes.
fn refuse(shared: &Shared, connection: &Connection, node: NodeId, (own, other): (FoundingId, FoundingId)) {
    let why = format!(
        "node {node} at {} and node {} belong to separate clusters with the same name: their cluster UUIDs are \
         {other} and {own}",
        origin(connection),
        shared.node
    );
    shared.reject_node(connection, (&shared.cluster, node), Reject::WrongCluster, CloseCode::WrongCluster, &why);
    let mut refused = shared.founding.refused.lock();
    refused.retain(|other, (_, at)| *other != node && at.elapsed() < REPORTED_FOR);
    if refused.len() < MOST_REPORTED {
        refused.insert(node, (why, Instant::now()));
    }
}
