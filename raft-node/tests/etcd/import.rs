//! `raft-node import` from a real etcd.

use std::net::SocketAddr;

use raft_node_etcd_proto::etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest};
use raft_node_etcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use tokio::io::{AsyncReadExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tonic::Code;

use crate::client::{assert_fails, one, put};
use crate::cluster::{Folder, Nodes, Oracle, PATIENCE, Running};

/// An etcd with more keys than the first page has, and a lease with a key.
async fn filled() -> Oracle {
    let oracle = Oracle::start();
    let api = oracle.api();
    for number in 0..300 {
        api.put(&format!("key/{}", number % 200), vec![number as u8; number * 20]).await.unwrap();
    }
    api.kv().delete_range(DeleteRangeRequest { key: "key/5".into(), ..Default::default() }).await.unwrap();
    api.grant(7, 1000).await;
    api.kv().put(PutRequest { key: b"\0\xff"[..].into(), lease: 7, ..put("", "leased") }).await.unwrap();
    oracle
}

/// Starts an import through a proxy, and returns in the middle of the keys. The proxy goes on when it is called.
async fn halfway(folder: &Folder, etcd: SocketAddr, flags: &str) -> (Running, impl FnOnce() -> JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let import =
        folder.start(&format!("import --endpoints http://{} {flags} new.backup", listener.local_addr().unwrap()));
    let client = tokio::time::timeout(PATIENCE, listener.accept()).await.unwrap().unwrap().0;
    let (mut requests, mut to_client) = client.into_split();
    let (mut replies, mut to_etcd) = TcpStream::connect(etcd).await.unwrap().into_split();
    tokio::spawn(async move { copy(&mut requests, &mut to_etcd).await });
    assert_eq!(copy(&mut (&mut replies).take(400_000), &mut to_client).await.unwrap(), 400_000);
    (import, move || tokio::spawn(async move { drop(copy(&mut replies, &mut to_client).await) }))
}

#[tokio::test]
async fn keys_keep_their_revisions_and_leases() {
    let (oracle, mut nodes) = (filled().await, Nodes::new(1));
    let import = format!("import --endpoints http://{} new.backup", oracle.address());
    nodes.folder.says(&import, 0, "200 keys and 1 leases, verified");
    nodes.folder.says(&import, 1, "new.backup");
    nodes.cluster.configure(1, &nodes.cluster.addresses, "").unwrap();
    nodes.folder.says("restore --config node-1.toml new.backup", 0, "");
    nodes.serve(1, "");

    let (api, (revision, keys)) = (nodes.api(1).ready().await, oracle.api().contents().await);
    assert!(api.contents().await == (revision + 1, keys));
    let old = api.range(RangeRequest { revision, ..one("key/1") }).await;
    assert_fails(old, Code::OutOfRange, "mvcc: required revision has been compacted");
    assert_eq!(api.put("key/1", "").await.unwrap(), revision + 2);
    assert_eq!(api.get("key/1").await.unwrap().version, 3);
    let lease = api.lease().lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: false }).await.unwrap();
    assert_eq!(lease.get_ref().granted_ttl, 1000);
    api.lease().lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    assert_eq!(api.contents().await.1.len(), 199);
}

#[tokio::test]
async fn an_import_that_is_interrupted_or_overtaken_leaves_no_backup() {
    let (oracle, folder) = (filled().await, Folder::new());
    let backup = folder.path("new.backup");
    drop(halfway(&folder, oracle.address(), "").await);
    assert!(!backup.exists(), "after a kill");

    let (mut import, proxy) = halfway(&folder, oracle.address(), "").await;
    drop(proxy);
    assert_eq!((import.exit_code().await, backup.exists()), (Some(1), false), "after the connection is lost");

    for (flags, code, expected) in [("", 1, "stop its writers"), ("--allow-writes", 0, "201 keys")] {
        let (mut import, proxy) = halfway(&folder, oracle.address(), flags).await;
        oracle.api().put(&format!("late/{code}"), "").await.unwrap();
        proxy();
        assert_eq!((import.exit_code().await, backup.exists()), (Some(code), code == 0));
        assert!(import.output().contains(expected));
    }

    oracle.api().put(&"k".repeat(5000), "").await.unwrap();
    folder.says(
        &format!("import --endpoints http://{} other.backup", oracle.address()),
        1,
        "a key may have 4096 bytes",
    );
    assert!(!folder.path("other.backup").exists());
}
