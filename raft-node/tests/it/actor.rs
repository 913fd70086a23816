//! Nodes that answer clients as a test tells them to.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_core::NodeId;
use raft_net::{ClientConnection, NetConfig, QuicTransport, TlsIdentity};
use raft_node::client::Client;
use raft_node::client::protocol::{FrameReader, NodeStatus, Request, Response};
use tokio::sync::mpsc;

use crate::cluster::{Cluster, free_port};

/// What a node does with a request.
pub(crate) enum Deed {
    Say(Response),
    SayLater(Duration, Response),
    /// Sends the response in this many pieces, with a pause after each.
    SayInPieces(usize, Duration, Response),
    Ignore,
    HangUp,
    SayAndHangUp(Response),
}

use Deed::{HangUp, Ignore, Say, SayAndHangUp, SayInPieces, SayLater};

pub(crate) fn done(body: &'static [u8]) -> Deed {
    Say(Response::Done(Bytes::from_static(body)))
}

pub(crate) fn refers_to(node: u64, address: &str) -> Deed {
    Say(Response::NotLeader { hint: Some((NodeId(node), address.to_owned())) })
}

pub(crate) fn status(status: &NodeStatus) -> Deed {
    Say(Response::Done(postcard::to_vec(status).expect("it can be encoded").into()))
}

/// Answers of a node that has this status and does not lead.
pub(crate) fn follower(known: NodeStatus) -> impl Fn(&Request) -> Deed + Send + Sync + 'static {
    move |request| match request {
        Request::Status { .. } => status(&known),
        _ => Say(Response::NotLeader { hint: None }),
    }
}

type Script = dyn Fn(&Request) -> Deed + Send + Sync;

/// Plays a node of a cluster that was only prepared. When it is dropped, nobody answers at its address any more.
pub(crate) struct Actor {
    pub(crate) address: String,
    pub(crate) asked: Arc<Mutex<Vec<Request>>>,
    /// Connections that clients have made.
    pub(crate) connections: Arc<AtomicUsize>,
    _transport: QuicTransport,
}

impl Actor {
    /// Starts it at the address where the cluster's clients expect the node.
    pub(crate) fn start(
        cluster: &Cluster,
        id: u64,
        script: impl Fn(&Request) -> Deed + Send + Sync + 'static,
    ) -> Actor {
        Actor::start_at(cluster, id, cluster.address(NodeId(id)), script)
    }

    /// Starts it at another address.
    pub(crate) fn start_elsewhere(
        cluster: &Cluster,
        id: u64,
        script: impl Fn(&Request) -> Deed + Send + Sync + 'static,
    ) -> Actor {
        Actor::start_at(cluster, id, format!("127.0.0.1:{}", free_port()), script)
    }

    pub(crate) fn start_at(
        cluster: &Cluster,
        id: u64,
        address: String,
        script: impl Fn(&Request) -> Deed + Send + Sync + 'static,
    ) -> Actor {
        let file = |name: String| cluster.dir().join("certs").join(name);
        let (cert, key) = (file(format!("node-{id}.pem")), file(format!("node-{id}.key")));
        let tls = TlsIdentity::load(&file("ca.pem".into()), &cert, &key).expect("just issued");
        let (inbound, _) = mpsc::channel(1);
        let (clients, mut arrivals) = mpsc::channel(1);
        let config = NetConfig::new(NodeId(id), "test", address.parse().expect("an address"), tls);
        let transport = QuicTransport::bind(config, inbound, clients).expect("a free port");
        let asked: Arc<Mutex<Vec<Request>>> = Arc::default();
        let (notes, script): (_, Arc<Script>) = (asked.clone(), Arc::new(script));
        let connections = Arc::new(AtomicUsize::new(0));
        let count = connections.clone();
        tokio::spawn(async move {
            while let Some(client) = arrivals.recv().await {
                count.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(play(client, script.clone(), notes.clone()));
            }
        });
        Actor { address, asked, connections, _transport: transport }
    }

    pub(crate) fn asked(&self, what: impl Fn(&Request) -> bool) -> usize {
        self.asked.lock().expect("nobody panics with it").iter().filter(|request| what(request)).count()
    }
}

async fn play(client: ClientConnection, script: Arc<Script>, notes: Arc<Mutex<Vec<Request>>>) {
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
            notes.lock().expect("nobody panics with it").push(request.clone());
            let at_once = |response| (id, response, 1, Duration::ZERO);
            match script(&request) {
                Say(response) => say.send(at_once(response)).expect("somebody writes"),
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
                // Requests for the status are answered all the same, so that the node counts as alive.
                Ignore if matches!(request, Request::Status { .. }) => {
                    say.send(at_once(Response::Done(Bytes::new()))).expect("somebody writes");
                }
                Ignore => {}
                HangUp => return client.connection.close(0u32.into(), b"gone"),
                SayAndHangUp(response) => {
                    say.send(at_once(response)).expect("somebody writes");
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    return client.connection.close(0u32.into(), b"gone");
                }
            }
        }
    }
}

pub(crate) fn is_write(request: &Request) -> bool {
    matches!(request, Request::Write { .. })
}

pub(crate) fn without_sessions(cluster: &Cluster, nodes: &[u64]) -> Client {
    cluster.client_with(|config| {
        config.nodes.retain(|id, _| nodes.contains(&id.0));
        config.sessions = false;
    })
}
