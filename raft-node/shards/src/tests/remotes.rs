//! Callers that keep running while the cluster is restored, or a shard gets a new generation.

use std::assert_matches;
use std::net::UdpSocket;
use std::path::Path;

use futures_util::future::join_all;
use raft_node_replica::{Remote, RemoteOptions};

use super::*;

/// The certificates and the addresses that one cluster after the other has.
struct Site {
    authority: CertificateAuthority,
    addresses: [String; 2],
}

impl Site {
    fn new() -> Self {
        let sockets = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let addresses = sockets.each_ref().map(|socket| socket.local_addr().unwrap().to_string());
        Site { authority: CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap(), addresses }
    }

    fn tls(&self, own: &raft_net::pki::Credentials) -> TlsIdentity {
        TlsIdentity::from_pem(&self.authority.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap()
    }

    /// Starts the nodes with these `ids`, with their directories in `dir`.
    async fn start(&self, dir: &Path, ids: [u64; 2]) -> Vec<Shards<Counter>> {
        let ids = ids.map(NodeId);
        let start = async |id| {
            let tls = self.tls(&self.authority.issue_node("test", id, DEFAULT_VALIDITY).unwrap());
            let peers = ids.into_iter().zip(self.addresses.clone());
            builder()
                .keep_changes(1 << 20)
                .tls(tls)
                .data_dir(dir.join(id.to_string()))
                .peers(peers)
                .start()
                .await
                .unwrap()
        };
        let nodes = join_all(ids.map(start)).await;
        until(async || nodes[0].placement().await.unwrap().nodes.len() == ids.len()).await;
        nodes
    }

    async fn remote(&self, timeout: Duration) -> Remote<u64, u64, (), u64> {
        let tls = self.tls(&self.authority.issue_client("test", "web", DEFAULT_VALIDITY).unwrap());
        loop {
            match Remote::connect_with(&self.addresses, tls.clone(), RemoteOptions::default().timeout(timeout)).await {
                Err(ReplicaError::Unavailable(_)) => {}
                connected => return connected.unwrap().shard(SHARD),
            }
        }
    }
}

async fn stop(nodes: Vec<Shards<Counter>>) {
    for stopped in join_all(nodes.iter().map(Shards::shutdown)).await {
        stopped.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_remote_follows_each_restore() {
    let (site, dir) = (Site::new(), tempfile::tempdir().unwrap());
    let backup = dir.path().join("backup");
    let mut nodes = site.start(&dir.path().join("original"), [1, 2]).await;
    nodes[0].create(SHARD, 1).await.unwrap();
    let remote = site.remote(TIMEOUT).await;
    assert_eq!(remote.submit(5).await, Ok(5));
    nodes[0].back_up(&backup).await.unwrap();

    for (name, ids) in [("same ids", [1, 2]), ("other ids", [3, 4])] {
        // The backup lacks this command.
        let (lost, _) = remote.submit_with_index(100).await.unwrap();
        let mut changes = remote.changes_after(lost);
        stop(nodes).await;
        nodes = site.start(&dir.path().join(name), ids).await;
        nodes[1].restore(&backup).await.unwrap();

        assert_eq!(remote.query(()).await, Ok(5), "{name}");
        assert_matches!(changes.next().await, Err(ReplicaError::Missed { .. }));
        assert_eq!(remote.submit(1).await, Ok(6));
        assert_eq!(changes.next().await.unwrap().reply, Some(6));
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_remote_does_not_follow_a_cluster_that_was_begun_empty() {
    let (site, dir) = (Site::new(), tempfile::tempdir().unwrap());
    let nodes = site.start(&dir.path().join("original"), [1, 2]).await;
    nodes[0].create(SHARD, 1).await.unwrap();
    let remote = site.remote(Duration::from_secs(2)).await;
    // The client learns the id of its cluster beside its first calls.
    for _ in 0..10 {
        until(async || remote.query(()).await.is_ok()).await;
        sleep(POLL_INTERVAL).await;
    }
    stop(nodes).await;

    let nodes = site.start(&dir.path().join("empty"), [1, 2]).await;
    nodes[0].create(SHARD, 1).await.unwrap();
    let names_the_cause = async || match remote.query(()).await {
        Err(ReplicaError::Unavailable(why)) => why.contains("separate cluster"),
        other => panic!("{other:?}"),
    };
    until(names_the_cause).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_waits_for_a_shard_that_is_yet_to_be_restored() {
    let cluster = start(2).await;
    let restore = crate::map::Command::Restore { backup: 1, shards: [SHARD].into(), deleted: [].into() };
    node(&cluster, NodeId(1)).host.submit(restore).await.unwrap();
    let remote = cluster.remote_with("web", RemoteOptions::default().timeout(Duration::from_secs(5))).await.unwrap();
    assert_matches!(remote.shard(SHARD).submit(1).await, Err(ReplicaError::Unavailable(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_streams_go_on_in_a_new_generation() {
    let mut cluster = start_with(3, |_| builder().keep_changes(1 << 20)).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 2).await;
    let [survivor, elsewhere] = [holders[0], others[0]].map(|id| node(&cluster, id));
    let (with_copy, without_copy) = (survivor.shard(SHARD), elsewhere.shard(SHARD));
    let remote = cluster.remote_with("web", RemoteOptions::default().timeout(TIMEOUT)).await.unwrap().shard(SHARD);
    let submit_everywhere = async || {
        let sums = tokio::join!(with_copy.submit(1), without_copy.submit(1), remote.submit(1));
        BTreeSet::from(<[_; 3]>::from(sums).map(Result::unwrap))
    };
    assert_eq!(submit_everywhere().await, [1, 2, 3].into());
    let (index, _) = with_copy.query_with_index(()).await.unwrap();
    let mut changes = remote.changes_after(index);

    cluster.crash(holders[1]).await.unwrap();
    let copy = survivor.local(SHARD).unwrap();
    // A read wakes the copy if it sleeps, so that it notices the loss.
    until(async || {
        let _ = tokio::time::timeout(POLL_INTERVAL, copy.ready()).await;
        copy.raft().leader().borrow().is_none()
    })
    .await;
    // These calls begin in the old generation, with its sessions.
    let (sums, answer, recovered) = tokio::join!(submit_everywhere(), with_copy.query(()), survivor.recover(SHARD, 1));
    recovered.unwrap();
    assert_eq!(sums, [4, 5, 6].into());
    assert_matches!(answer, Ok(3..=6));
    assert_matches!(changes.next().await, Err(ReplicaError::Missed { .. }));
    for sum in 4..=6 {
        assert_eq!(changes.next().await.unwrap().reply, Some(sum));
    }
}
