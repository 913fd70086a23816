//! Changes of rights while nodes fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use raft_core::NodeId;
use raft_node::client::protocol::BackupPiece;
use raft_node_etcd_proto::etcdserverpb::AuthenticateRequest;
use raft_node_etcd_proto::etcdserverpb::auth_client::AuthClient;
use testkit::etcd::{Api, STEADY, User, one, password, put};
use testkit::{Cluster, eventually};

use tonic::Code;

use super::routes::native;
use super::{NO_USER, leader, revoke_app, serves, with_token};

/// So that a node which was down needs a snapshot.
const SHORT_LOG: &str = "[snapshot]\nentries = 20\nkeep_entries = 1\nlag_bytes = 1\n";

#[derive(Default)]
struct Counts {
    /// 1 once the revocation is acknowledged, and 2 at the end.
    phase: AtomicU64,
    allowed_before: AtomicU64,
    allowed_after: AtomicU64,
    /// For each node.
    denied: [AtomicU64; 3],
}

/// Writes and reads as `app` at one node, and logs in again whenever the node does not know the token.
async fn work(api: Api, node: usize, counts: Arc<Counts>) {
    let login = AuthenticateRequest { name: "app".into(), password: password("app") };
    let mut token = "none".to_owned();
    for writes in [true, false].into_iter().cycle() {
        tokio::time::sleep(Duration::from_millis(5)).await;
        let allowed = match counts.phase.load(SeqCst) {
            0 => &counts.allowed_before,
            1 => &counts.allowed_after,
            _ => return,
        };
        let outcome = if writes {
            api.kv().put(with_token(put("app/a", "v"), &token)).await.map(drop)
        } else {
            api.kv().range(with_token(one("app/a"), &token)).await.map(drop)
        };
        match outcome.map_err(|status| status.code()) {
            Ok(()) => drop(allowed.fetch_add(1, SeqCst)),
            Err(Code::PermissionDenied) => drop(counts.denied[node].fetch_add(1, SeqCst)),
            Err(Code::Unauthenticated) => {
                let reply = AuthClient::new(api.0.clone()).authenticate(login.clone()).await;
                token = reply.map_or(token, |reply| reply.into_inner().token);
            }
            Err(_) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_succeeds_that_began_after_a_revocation() {
    let (mut cluster, root) = Cluster::start_with_users(3, SHORT_LOG).await;
    let leader = leader(&root).await;
    let (root, behind) = (root.at(cluster.etcd_address(leader)), cluster.others(leader)[0]);
    let counts = Arc::new(Counts::default());
    let workers = [0, 1, 2].map(|node| tokio::spawn(work(cluster.api(NodeId(node as u64 + 1)), node, counts.clone())));
    let reaches = async |count: &AtomicU64, least| {
        eventually("enough requests", async || count.load(SeqCst) >= least).await;
    };
    reaches(&counts.allowed_before, 30).await;

    cluster.kill(behind);
    revoke_app(&root).await;
    counts.phase.store(1, SeqCst);
    for _ in 0..100 {
        root.put("filler").await.unwrap();
    }
    for id in cluster.others(behind) {
        cluster.run(&format!("snapshot --node {id} --timeout 60s")).assert_code(0);
    }
    cluster.kill(leader);
    for id in [behind, leader] {
        cluster.spawn_with_etcd(id, &format!("{SHORT_LOG}{STEADY}"));
        serves(&cluster, id).await;
    }
    for denied in &counts.denied {
        reaches(denied, denied.load(SeqCst) + 20).await;
    }
    counts.phase.store(2, SeqCst);
    for worker in workers {
        worker.await.unwrap();
    }
    assert_eq!(counts.allowed_after.load(SeqCst), 0);
    assert!(cluster.log(behind).contains("a snapshot has arrived"));
    User::log_in(cluster.etcd_address(behind), "root").await.put("a").await.unwrap();
    cluster.run("verify --timeout 60s").assert_code(0);
}

#[tokio::test]
async fn a_node_that_has_not_heard_of_users_gives_no_backup_once_it_has_caught_up() {
    let settings = format!("[access]\nadministrators = ['admin', 'guest']\n{STEADY}");
    let mut cluster = Cluster::start_with_etcd(3, &settings).await;
    let behind = cluster.others(cluster.leader().await)[0];
    let others = cluster.others(behind);
    cluster.run("upgrade finish --timeout 60s").assert_code(0);
    cluster.kill(behind);
    // So that the node takes a while to catch up, after it has heard of its leader.
    for number in 0..24 {
        let (api, value) = (cluster.api(others[0]), "v".repeat(512 << 10));
        eventually("it is written", async || api.put(&number.to_string(), value.clone()).await).await;
    }
    User::secure(cluster.etcd_address(others[0])).await;
    others.iter().for_each(|id| cluster.pause(*id));
    cluster.spawn_with_etcd(behind, &settings);
    let api = cluster.api(behind);
    eventually("the port is open", async || api.status().await).await;
    let guest = native(&cluster, "guest");
    let resume = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        others.iter().for_each(|id| cluster.resume(*id));
    };
    let refused = eventually("it is refused", async || {
        let refusal = api.raw("/etcdserverpb.Maintenance/Snapshot", vec![0; 5]).await.expect_err("no backup");
        refusal.message() == NO_USER
    });

    let refused_natively = eventually("it is refused at the native port", async || {
        let piece = guest.backup_piece(behind, BackupPiece::first(1, false), guest.timeout()).await;
        piece.map(drop).expect_err("no backup").to_string().contains("permission denied")
    });
    tokio::join!(refused, refused_natively, resume);
}
