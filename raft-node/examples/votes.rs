//! Three nodes with a state machine of your own, and a client that goes on when their leader goes away.
//!
//! ```text
//! cargo run -p raft-node --example votes
//! ```
//!
//! Here all of them are in one process. Usually each program starts one, with a fixed address, a directory that stays, and certificates of `raft-node cert`.
#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::io::{self, Read, Write};
use std::net::UdpSocket;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use raft_core::{Entries, EntryKind, LogIndex, NodeId, SnapshotMeta};
use raft_net::TlsIdentity;
use raft_net::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY};
use raft_node::client::{self, Client, ClientConfig, Service, ServiceLimits};
use raft_node::sessions::{Once, Session, SessionError};
use raft_node::{Consistency, Cut, Raft, Replies, RestoreError, StateMachine};

const CLUSTER: &str = "votes";

/// How many votes each candidate has. A command names a candidate, and the reply is its new number of votes.
#[derive(Clone, Default)]
struct Votes {
    applied: LogIndex,
    counts: BTreeMap<Vec<u8>, u64>,
}

impl StateMachine for Votes {
    type Error = Infallible;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Infallible> {
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                let count = self.counts.entry(entry.payload.to_vec()).or_default();
                *count += 1;
                replies.push(count.to_string().as_bytes());
            }
            self.applied = entry.index;
        }
        Ok(())
    }

    fn query(&mut self, candidate: &[u8], answer: &mut BytesMut) -> Result<(), Infallible> {
        let count = self.counts.get(candidate).copied().unwrap_or_default();
        answer.extend_from_slice(count.to_string().as_bytes());
        Ok(())
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Infallible> {
        Ok(Some(Box::new(self.clone())))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<Infallible>> {
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes)?;
        let counts = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        *self = Votes { applied: meta.last.index, counts };
        Ok(())
    }
}

impl Cut for Votes {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&postcard::to_vec(&self.counts).map_err(io::Error::other)?)
    }
}

/// What the nodes and clients of the cluster share.
struct Cluster<'a> {
    dir: &'a Path,
    authority: CertificateAuthority,
    addresses: BTreeMap<NodeId, String>,
}

impl Cluster<'_> {
    fn tls(&self, own: &Credentials) -> Result<TlsIdentity, Box<dyn Error>> {
        Ok(TlsIdentity::from_pem(&self.authority.credentials().cert_pem, &own.cert_pem, &own.key_pem)?)
    }

    async fn start(&self, id: NodeId) -> Result<Raft, Box<dyn Error>> {
        let own = self.authority.issue_node(CLUSTER, id, DEFAULT_VALIDITY)?;
        let raft = Raft::builder(Once::new(Votes::default()))
            .identity(id, CLUSTER)
            .data_dir(self.dir.join(id.to_string()))
            .listen(self.addresses[&id].parse()?)
            .peers(self.addresses.clone())
            .tls(self.tls(&own)?)
            .serve_clients(|raft, clients| Service::new(raft, CLUSTER, ServiceLimits::default()).run(clients))
            .start()
            .await?;
        Ok(raft)
    }

    fn client(&self) -> Result<Client, Box<dyn Error>> {
        let own = self.authority.issue_client(CLUSTER, "voter", DEFAULT_VALIDITY)?;
        Ok(Client::new(ClientConfig::new(self.addresses.clone(), self.tls(&own)?))?)
    }
}

/// Votes for a candidate exactly once: as long as the outcome is unknown, the session repeats the command.
async fn vote(client: &Client, session: &mut Session, candidate: &str) -> Result<Bytes, SessionError<client::Error>> {
    let mut reply = session.propose(client, candidate.as_bytes()).await;
    while let Err(SessionError::NoReply(client::Error::Timeout { .. } | client::Error::OutcomeUnknown { .. })) = reply {
        reply = session.retry(client).await;
    }
    reply
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let mut addresses = BTreeMap::new();
    for id in [1, 2, 3].map(NodeId) {
        addresses.insert(id, UdpSocket::bind("127.0.0.1:0")?.local_addr()?.to_string());
    }
    let authority = CertificateAuthority::generate(DEFAULT_VALIDITY)?;
    let cluster = Cluster { dir: dir.path(), authority, addresses };
    let mut nodes = BTreeMap::new();
    for id in [1, 2, 3].map(NodeId) {
        nodes.insert(id, cluster.start(id).await?);
    }

    let client = cluster.client()?;
    let mut session = Session::open(&client).await?;
    for candidate in ["tea", "coffee", "tea"] {
        println!("{candidate} has {:?}", vote(&client, &mut session, candidate).await?);
    }

    let leader = (*nodes[&NodeId(1)].leader().wait_for(Option::is_some).await?).ok_or("there is one")?;
    println!("node {leader} leads, and goes away");
    let gone = nodes.remove(&leader).ok_or("it runs")?;
    gone.shutdown();
    gone.stopped().await?;
    let count = vote(&client, &mut session, "tea").await?;
    println!("tea has {count:?}");
    assert_eq!(count, "3");

    let back = cluster.start(leader).await?;
    // It can confirm a read only once it has heard of the new leader.
    back.leader().wait_for(Option::is_some).await?;
    println!("node {leader} is back, and knows of {:?} for tea", back.read("tea", Consistency::Linearizable).await?);
    nodes.insert(leader, back);

    client.close().await;
    for raft in nodes.values() {
        raft.shutdown();
        raft.stopped().await?;
    }
    Ok(())
}

#[test]
fn the_state_machine_keeps_its_contract() {
    raft_node::conformance::run(Votes::default, &["tea", "coffee", "tea", ""], &["tea", "cocoa"]);
}

/// The tests of this crate run it, too.
#[test]
fn no_vote_is_lost_or_counted_twice() {
    main().unwrap();
}
