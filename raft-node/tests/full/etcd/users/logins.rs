//! Passwords and tokens.

use std::time::Duration;

use futures_util::future::join_all;
use raft_core::NodeId;
use serde_json::json;
use testkit::Cluster;
use testkit::etcd::{User, key, password};

use super::{BAD_TOKEN, NO_USER, serves};

/// etcd's CVE-2021-28235, #11943 and #20942.
#[tokio::test]
async fn no_password_or_token_is_in_a_file_a_log_line_or_an_error() {
    let (mut cluster, root) = Cluster::start_with_users(1, "[log]\nlevel = \"trace\"\n").await;
    let mut told = Vec::new();
    for request in [
        json!({ "name": "app", "password": password("wrong") }),
        json!({ "name": "app", "password": 271_828_182_845u64 }),
    ] {
        told.push(root.call("auth/authenticate", request).await.unwrap_err());
    }
    let long = json!({ "name": "long", "password": password(&"x".repeat(72)) });
    told.push(root.call("auth/user/add", long).await.unwrap_err());
    assert!(told[2].contains("72 bytes"));
    let etcdctl = format!("etcdctl --endpoints {} --user app:{}", root.address, password("app"));
    cluster.run(&format!("{etcdctl} put app/a 1")).assert_says(0, "OK");
    let token = root.token.as_deref().unwrap();
    cluster.api(NodeId(1)).raw_with("/etcdserverpb.Auth/UserList", &[("token", token)], vec![0; 5]).await.unwrap();
    cluster.kill(NodeId(1));

    let (said, secret) = (told.concat() + &cluster.log(NodeId(1)), token.split_once('.').unwrap().0);
    let stored = String::from_utf8_lossy(
        &testkit::files::contents(&cluster.file(NodeId(1), "data")).into_values().collect::<Vec<_>>().concat(),
    )
    .into_owned();
    assert!(stored.contains("$2a$10$"), "the files are searched");
    for text in ["-passphrase", "271828182845", secret] {
        assert!(!said.contains(text) && !stored.contains(text), "{text}");
    }
    assert!(!said.contains("$2a$"));
}

#[tokio::test]
async fn a_token_works_at_once_at_every_node_and_ends_without_use_but_not_its_stream() {
    let (cluster, _) = Cluster::start_with_users(3, "token_ttl_ms = \"4s\"\n").await;
    let app = User::log_in(cluster.etcd_address(NodeId(1)), "app").await;
    for id in cluster.others(NodeId(1)) {
        let bearer =
            User { address: cluster.etcd_address(id), token: Some(format!("Bearer {}", app.token.as_ref().unwrap())) };
        bearer.put("app/a").await.unwrap();
    }
    let mut stream = app.open("watch", &json!({ "create_request": { "key": key("app/b") } })).await;
    assert_eq!(stream.json().await["result"]["created"], true);
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(app.put("app/b").await.unwrap_err(), BAD_TOKEN);
    User::log_in(cluster.etcd_address(NodeId(2)), "app").await.put("app/b").await.unwrap();
    assert!(stream.json().await["result"]["events"].is_array());
}

#[tokio::test]
async fn a_burst_of_logins_waits_and_wrong_passwords_take_no_entries() {
    let (_cluster, root) = Cluster::start_with_users(1, "").await;
    let index =
        async || root.ok("maintenance/status", json!({})).await["raftIndex"].as_str().unwrap().parse::<u64>().unwrap();
    let before = index().await;
    let guesses = (0..70).map(|_| root.call("auth/authenticate", json!({ "name": "nobody", "password": "guess" })));
    let (refusals, served) = tokio::join!(join_all(guesses), root.put("a"));
    let refusals: Vec<_> = refusals.into_iter().map(Result::unwrap_err).collect();
    served.unwrap();
    assert_eq!(refusals, ["etcdserver: authentication failed, invalid user ID or password"; 70]);
    let long = root.call("auth/authenticate", json!({ "name": "app", "password": "x".repeat(9000) })).await;
    assert!(long.unwrap_err().contains("too large"));
    assert_eq!(index().await, before + 1);
}

#[tokio::test]
async fn a_lost_password_of_root_is_replaced_after_a_recovery() {
    let (mut cluster, root) = Cluster::start_with_users(1, "").await;
    root.put("kept").await.unwrap();
    cluster.spawn_with_etcd(NodeId(1), "");
    serves(&cluster, NodeId(1)).await;
    cluster.kill(NodeId(1));
    let said = cluster
        .run("recover --config node-1.toml --force --disable-auth --bump-revision 100")
        .assert_says(0, "Authentication is off")
        .text();
    assert!(said.contains("audit: change made") && said.contains("authentication is disabled"), "{said}");
    cluster.spawn_with_etcd(NodeId(1), "");
    let (revision, keys) = cluster.api(NodeId(1)).ready().await.contents().await;
    assert_eq!((revision, keys.len()), (102, 1));
    // An old token is ignored now.
    assert_eq!(root.ok("auth/user/list", json!({})).await["users"], json!(["admin", "app", "guest", "root"]));
}

#[tokio::test]
async fn a_public_list_of_members_needs_no_login_and_opens_nothing_else() {
    let (_cluster, root) = Cluster::start_with_users(1, "public_member_list = true\n").await;
    let expired = User { address: root.address, token: Some("1.1".to_owned()) };
    let anybody = User::anonymous(root.address);
    for (client, request) in [(&anybody, json!({})), (&anybody, json!({ "linearizable": true })), (&expired, json!({}))]
    {
        assert!(client.ok("cluster/member/list", request).await["members"][0]["peerURLs"].is_array());
    }
    for path in ["maintenance/status", "cluster/member/remove", "lease/leases"] {
        assert_eq!(anybody.call(path, json!({})).await.unwrap_err(), NO_USER);
    }
}
