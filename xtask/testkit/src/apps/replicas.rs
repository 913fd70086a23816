//! Starting and observing replicas that a `TestCluster` cannot start.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use raft_core::{Config, NodeId};
use raft_node_replica::{App, Replica, ReplicaBuilder, ReplicaError, Replicated, View};
use raft_node_runtime::SnapshotPolicy;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::{Site, eventually};

impl Site {
    /// A site whose node 1 bootstraps at once as the only initial member, instead of waiting 5 s for a running cluster.
    pub fn for_one() -> Site {
        let site = Site::new();
        let dir = site.data_dir(NodeId(1));
        std::fs::create_dir(&dir).and_then(|()| std::fs::write(dir.join("NEW_CLUSTER"), "")).expect("writable");
        site
    }

    /// [`place`](Self::place) for an application in memory.
    pub fn builder<A: App>(&self, app: A, id: u64, voters: &[u64]) -> ReplicaBuilder<A> {
        self.place(Replica::builder(app), id, voters)
    }

    /// Gives a replica the certificate, directory and address of node `id`. It is one of the initial `voters`, or joins if
    /// there are none.
    pub fn place<A: Replicated>(&self, builder: ReplicaBuilder<A>, id: u64, voters: &[u64]) -> ReplicaBuilder<A> {
        let id = NodeId(id);
        builder
            .tls(self.node_tls(id))
            .data_dir(self.data_dir(id))
            .listen(self.address(id))
            .peers(self.peers(voters.iter().copied().map(NodeId)))
            .join(voters.is_empty())
    }
}

/// Keeps a node from campaigning: `builder.tune(never_leads)`.
pub fn never_leads(config: &mut Config) {
    config.election_timeout = Duration::from_mins(10);
}

/// A policy that keeps no entries behind a snapshot, so that a node which is behind is sent the snapshot.
pub fn keep_no_entries() -> SnapshotPolicy {
    SnapshotPolicy { keep_entries: 0, lag_bytes: 0, ..SnapshotPolicy::default() }
}

/// Fails the test unless the call was refused, for a cause that contains `part`.
#[track_caller]
pub fn assert_refused<T: Debug>(outcome: Result<T, ReplicaError>, part: &str) {
    std::assert_matches!(outcome, Err(ReplicaError::Refused(why)) if why.contains(part));
}

/// Waits until the view of a node is as `wanted`.
pub async fn sees<A: Replicated>(node: &Replica<A>, mut wanted: impl FnMut(&View) -> bool) {
    let events = node.events();
    eventually("the node has the view", async || {
        let view = events.borrow().clone();
        wanted(&view).ok_or(view)
    })
    .await;
}

/// The whole response of a monitoring port to a `GET`, with its status line.
pub async fn http_get(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("the port is open");
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("a response");
    response
}
