//! A mock node, which answers the native protocol as a test's script says.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use raft_core::NodeId;
use raft_net::{ClientConnection, NetConfig, QuicTransport, TlsIdentity};
use raft_node_api::protocol::{FrameReader, NodeStatus, Request, Response};
use tokio::sync::mpsc;

use self::Action::{HangUp, Ignore, Say, SayAndHangUp, SayInPieces, SayLater};
use crate::{CLUSTER, Site, free_address};

/// What a node does with a request.
pub enum Action {
    /// Sends the response at once.
    Say(Response),
    /// Sends the response after this time.
    SayLater(Duration, Response),
    /// Sends the response in this many pieces, with a pause after each.
    SayInPieces(usize, Duration, Response),
    /// Sends nothing. A request for the status is still answered, so that the node counts as alive.
    Ignore,
    /// Closes the connection.
    HangUp,
    /// Sends the response, and closes the connection right after it.
    SayAndHangUp(Response),
}

/// Reports success, with this body.
pub fn done(body: &'static [u8]) -> Action {
    Say(Response::Done(Bytes::from_static(body)))
}

/// Names another node as the leader.
pub fn refers_to(node: u64, address: &str) -> Action {
    Say(Response::NotLeader { hint: Some((NodeId(node), address.to_owned())) })
}

/// Sends this status.
pub fn status(status: &NodeStatus) -> Action {
    Say(Response::Done(postcard::to_vec(status).expect("it can be encoded").into()))
}

/// The script of a node that has this status and does not lead.
pub fn follower(known: NodeStatus) -> impl Fn(&Request) -> Action + Send + Sync + 'static {
    move |request| match request {
        Request::Status { .. } => status(&known),
        _ => Say(Response::NotLeader { hint: None }),
    }
}

/// Whether a request is a write.
pub fn is_write(request: &Request) -> bool {
    matches!(request, Request::Write { .. })
}

/// Decides what to do with each request.
type Script = dyn Fn(&Request) -> Action + Send + Sync;

/// A fixture that has an address and a certificate for each node: a [`Site`], or a cluster that was only prepared.
pub trait Hosts {
    /// The address at which clients expect the node, and the node's identity.
    fn host(&self, id: NodeId) -> (SocketAddr, TlsIdentity);
}

impl Hosts for Site {
    fn host(&self, id: NodeId) -> (SocketAddr, TlsIdentity) {
        (self.address(id), self.node_tls(id))
    }
}

#[cfg(feature = "server")]
impl Hosts for crate::Cluster {
    fn host(&self, id: NodeId) -> (SocketAddr, TlsIdentity) {
        let file = |name: &str| self.dir().join("certs").join(name);
        let tls =
            TlsIdentity::load(&file("ca.pem"), &file(&format!("node-{id}.pem")), &file(&format!("node-{id}.key")));
        (self.address(id).parse().expect("an address"), tls.expect("a valid identity"))
    }
}

/// A node that follows a script. When it is dropped, nobody answers at its address any more.
pub struct ScriptedNode {
    /// Where it listens.
    pub address: String,
    seen: Arc<Seen>,
    _transport: QuicTransport,
}

#[derive(Default)]
struct Seen {
    requests: Mutex<Vec<Request>>,
    connections: AtomicUsize,
}

impl ScriptedNode {
    /// Starts it at the address where clients expect the node.
    pub fn start(
        hosts: &impl Hosts,
        id: u64,
        script: impl Fn(&Request) -> Action + Send + Sync + 'static,
    ) -> ScriptedNode {
        let (address, tls) = hosts.host(NodeId(id));
        ScriptedNode::bind(NetConfig::new(NodeId(id), CLUSTER, address, tls), Arc::new(script))
    }

    /// Starts it at another address.
    pub fn start_elsewhere(
        hosts: &impl Hosts,
        id: u64,
        script: impl Fn(&Request) -> Action + Send + Sync + 'static,
    ) -> ScriptedNode {
        let (_, tls) = hosts.host(NodeId(id));
        ScriptedNode::bind(NetConfig::new(NodeId(id), CLUSTER, free_address(), tls), Arc::new(script))
    }

    fn bind(config: NetConfig, script: Arc<Script>) -> ScriptedNode {
        let (clients, mut arrivals) = mpsc::channel(1);
        let transport = QuicTransport::bind(config, mpsc::channel(1).0, clients).expect("a free port");
        let seen = Arc::new(Seen::default());
        let address = transport.local_addr().expect("it is bound").to_string();
        let node = ScriptedNode { address, seen: seen.clone(), _transport: transport };
        tokio::spawn(async move {
            while let Some(client) = arrivals.recv().await {
                seen.connections.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(serve(client, script.clone(), seen.clone()));
            }
        });
        node
    }

    /// How many of the requests so far match.
    pub fn asked(&self, matches: impl Fn(&Request) -> bool) -> usize {
        self.seen.requests.lock().iter().filter(|request| matches(request)).count()
    }

    /// How many connections clients have made.
    pub fn connections(&self) -> usize {
        self.seen.connections.load(Ordering::Relaxed)
    }
}

async fn serve(client: ClientConnection, script: Arc<Script>, seen: Arc<Seen>) {
    let Ok((mut send, mut recv)) = client.connection.accept_bi().await else { return };
    let (say, mut said) = mpsc::unbounded_channel::<(u64, Response, usize, Duration)>();
    tokio::spawn(async move {
        while let Some((id, response, pieces, pause)) = said.recv().await {
            let mut out = BytesMut::new();
            response.encode_to(id, &mut out);
            for piece in out.chunks(out.len().div_ceil(pieces)) {
                // The client may be gone.
                let _ = send.write_all(piece).await;
                tokio::time::sleep(pause).await;
            }
        }
    });
    let mut reader = FrameReader::new(1 << 20);
    while let Ok(Some(chunk)) = recv.read_chunk(1 << 16, true).await {
        reader.push(&chunk.bytes);
        while let Some(frame) = reader.next_frame().expect("well-formed") {
            let (id, request) = (frame.id, frame.into_request().expect("well-formed"));
            seen.requests.lock().push(request.clone());
            let at_once = |response| say.send((id, response, 1, Duration::ZERO)).expect("somebody writes");
            match script(&request) {
                Say(response) => at_once(response),
                SayInPieces(pieces, pause, response) => {
                    say.send((id, response, pieces, pause)).expect("somebody writes");
                }
                SayLater(after, response) => {
                    let say = say.clone();
                    tokio::spawn(async move {
                        tokio::time::sleep(after).await;
                        let _ = say.send((id, response, 1, Duration::ZERO));
                    });
                }
                Ignore if matches!(request, Request::Status { .. }) => at_once(Response::Done(Bytes::new())),
                Ignore => {}
                HangUp => return client.connection.close(0u32.into(), b"gone"),
                SayAndHangUp(response) => {
                    at_once(response);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    return client.connection.close(0u32.into(), b"gone");
                }
            }
        }
    }
}
