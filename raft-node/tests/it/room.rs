//! Clients of a node that refuses requests because it has no room.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use raft_core::{Entries, EntryKind, LogIndex, NodeId};
use raft_net::TlsIdentity;
use raft_net::pki::{CertificateAuthority, Credentials};
use raft_node::client::protocol::{Request, Response};
use raft_node::client::{Client, ClientConfig, Error, Missing, Service, ServiceLimits};
use raft_node::{Raft, Replies, StateMachine};

use crate::cluster::{Cluster, free_port};
use crate::groups::sleep::eventually;

const DAY: Duration = Duration::from_hours(24);

/// Counts commands. The first one takes until the other end of `held` is dropped.
#[derive(Default)]
struct Count {
    commands: u64,
    applied: LogIndex,
    held: Option<Receiver<Infallible>>,
}

impl StateMachine for Count {
    type Error = Infallible;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Self::Error> {
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                if let Some(held) = self.held.take() {
                    let _ = held.recv();
                }
                self.commands += 1;
                replies.push(&self.commands.to_be_bytes());
            }
            self.applied = entry.index;
        }
        Ok(())
    }

    fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// A node that refuses one command for each hint in a list, with that hint, and records when each command came.
struct Node {
    raft: Raft,
    asked: Arc<Mutex<Vec<Instant>>>,
    config: ClientConfig,
    /// Another client's certificate.
    other: TlsIdentity,
    _dir: tempfile::TempDir,
}

async fn node(hints: &'static [u64]) -> Node {
    node_with(hints, Count::default(), ServiceLimits::default()).await
}

async fn node_with(hints: &'static [u64], machine: Count, limits: ServiceLimits) -> Node {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let ca = CertificateAuthority::generate(DAY).expect("an authority");
    let identity = |issued: Credentials| {
        TlsIdentity::from_pem(&ca.credentials().cert_pem, &issued.cert_pem, &issued.key_pem).expect("just issued")
    };
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let asked: Arc<Mutex<Vec<Instant>>> = Arc::default();
    let notes = asked.clone();
    let admission = move |_: &str, request: &Request| {
        if !matches!(request, Request::Write { .. }) {
            return Ok(());
        }
        let mut asked = notes.lock().expect("nobody panics with it");
        asked.push(Instant::now());
        match hints.get(asked.len() - 1) {
            Some(hint) => Err(Response::Busy { retry_after: Duration::from_millis(*hint) }),
            None => Ok(()),
        }
    };
    let raft = Raft::builder(machine)
        .identity(NodeId(1), "room")
        .data_dir(dir.path())
        .listen(address)
        .peers([(NodeId(1), address.to_string())])
        .tls(identity(ca.issue_node("room", NodeId(1), DAY).expect("a certificate")))
        .serve_clients(move |raft, clients| {
            Service::new(raft, "room", limits).admission(Arc::new(admission)).run(clients)
        })
        .start()
        .await
        .expect("it starts");
    let tls = identity(ca.issue_client("room", "test", DAY).expect("a certificate"));
    let other = identity(ca.issue_client("room", "other", DAY).expect("a certificate"));
    let timeout = Duration::from_mins(1);
    let mut config = ClientConfig::new([(NodeId(1), address.to_string())].into(), tls);
    config.timeout = timeout;
    Node { raft, asked, config, other, _dir: dir }
}

impl Node {
    /// The times between successive attempts.
    fn waits(&self) -> Vec<Duration> {
        let asked = self.asked.lock().expect("nobody panics with it");
        asked.windows(2).map(|two| two[1] - two[0]).collect()
    }

    /// Waits until the node leads. Before that it refuses every command.
    async fn leads(&self) {
        self.raft.leader().wait_for(|leader| *leader == Some(NodeId(1))).await.expect("it runs");
    }

    async fn stop(self) {
        self.raft.shutdown();
        self.raft.stopped().await.expect("it stops");
    }
}

#[tokio::test]
async fn a_client_does_not_come_back_before_it_was_told_to() {
    let node = node(&[60, 60, 150]).await;
    let client = Client::new(node.config.clone()).expect("a client");
    let reply = client.write(Bytes::from_static(b"a")).await.expect("there is room in the end");
    assert_eq!(reply, 1u64.to_be_bytes().as_slice());
    let waits = node.waits();
    // There may be more attempts, from before the node leads.
    assert!(waits.len() >= 3, "{waits:?}");
    // The second and the third refusal in a row make it wait twice, and four times as long.
    let least = [60, 120, 600].map(Duration::from_millis);
    assert!(waits.iter().zip(least).all(|(wait, least)| *wait >= least), "{waits:?}");
    client.close().await;
    node.stop().await;
}

#[tokio::test]
async fn a_client_that_cannot_wait_so_long_says_what_it_was_told() {
    let node = node(&[61_000]).await;
    let client = Client::new(node.config.clone()).expect("a client");
    let error = client.write(Bytes::from_static(b"a")).await.expect_err("there is no room");
    let retry_after = Duration::from_secs(61);
    assert!(
        matches!(&error, Error::Timeout { reason: Missing::Room { retry_after: hint }, waited, .. } if *hint == retry_after && *waited < node.config.timeout),
        "{error}"
    );
    assert!(error.to_string().contains("retry in 61000 ms"), "{error}");
    client.close().await;
    node.stop().await;
}

#[tokio::test]
async fn a_client_with_as_much_under_way_as_it_may_has_to_wait_and_others_need_not() {
    let (release, held) = channel();
    let machine = Count { held: Some(held), ..Count::default() };
    let limits = ServiceLimits { in_flight: 3, ..ServiceLimits::default() };
    let node = node_with(&[], machine, limits).await;
    let client = |config: ClientConfig| Client::new(config).expect("a client");
    let [first, second] = [(); 2].map(|()| client(node.config.clone()));
    let mut config = node.config.clone();
    config.tls = node.other.clone();
    let other = client(config);
    let write = |client: &Client| {
        let client = client.clone();
        tokio::spawn(async move { client.write(Bytes::from_static(b"a")).await })
    };
    let received = async |count: usize| {
        eventually("the writes arrive", async || {
            (node.asked.lock().expect("nobody panics with it").len() >= count).then_some(())
        })
        .await;
    };
    node.leads().await;
    let mut writes = vec![write(&first), write(&first), write(&second)];
    received(3).await;
    let mut config = node.config.clone();
    config.timeout = Duration::from_secs(2);
    let hasty = client(config);
    let error =
        hasty.write(Bytes::from_static(b"b")).await.expect_err("there is no room on a third connection, either");
    assert!(matches!(error, Error::Timeout { reason: Missing::Room { .. }, .. }), "{error}");
    assert_eq!(node.waits().len(), 2, "it was refused before anybody looked at it");
    hasty.status(NodeId(1)).await.expect("how the node is may be asked all the same");
    writes.push(write(&other));
    received(4).await;
    writes.push(write(&first));
    drop(release);
    for write in writes {
        write.await.expect("no panic").expect("it is done in the end");
    }
    for client in [first, second, other, hasty] {
        client.close().await;
    }
    node.stop().await;
}

#[tokio::test]
async fn a_command_over_the_limit_is_refused_and_disturbs_nobody_on_the_same_connection() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_with(|config| config.sessions = false);
    client.put(b"k", b"before").await.expect("written");
    let long = client.write(Bytes::from(vec![0; 9 << 20]));
    let (long, other) = tokio::join!(long, client.put(b"k", b"meanwhile"));
    assert!(matches!(long, Err(Error::TooLarge { .. })), "{long:?}");
    other.expect("the connection is as good as before");
}

#[tokio::test]
async fn clients_that_are_never_dropped_keep_nobody_out_and_come_back_by_themselves() {
    let cluster = Cluster::start_with(1, "[limits]\nmax_client_connections = 2").await;
    let leaked: Vec<_> = (0..5).map(|_| cluster.client()).collect();
    for client in leaked.iter().chain(&leaked) {
        client.put(b"k", b"v").await.expect("written");
    }
}
