//! What the log tells of security events, and of who causes load.

use raft_core::NodeId;
use serde_json::json;
use testkit::etcd::{STEADY, User, key, password};
use testkit::{Cluster, eventually, free_address};

use super::{DENIED, serves};

/// Waits for a line of a node's log that has all these `words`.
async fn logs(cluster: &Cluster, id: NodeId, words: &[&str]) {
    let has_words = |line: &str| words.iter().all(|word| line.contains(word));
    eventually(&format!("{words:?}"), async || cluster.log(id).lines().any(has_words)).await;
}

fn both_logs(cluster: &Cluster) -> String {
    cluster.log(NodeId(1)) + &cluster.log(NodeId(2))
}

#[tokio::test]
async fn security_events_are_recorded_once_with_their_user_and_without_secrets() {
    let mut cluster = Cluster::start_with_etcd(2, STEADY).await;
    let follower = cluster.others(cluster.leader().await)[0];
    let root = User::secure(cluster.etcd_address(NodeId(1))).await;
    let address = cluster.etcd_address(follower);
    root.at(address).add("new\nline", Some("root")).await;
    logs(&cluster, follower, &["audit", r#"user="root""#, "127.0.0.1:", r"user `new\\nline` is granted role `root`"])
        .await;
    logs(&cluster, NodeId(1), &["audit", "authentication is enabled"]).await;
    logs(&cluster, NodeId(1), &["audit", "role `app` is granted ReadWrite for the keys from `app/` before `app0`"])
        .await;

    let anybody = User::anonymous(address);
    anybody.call("auth/authenticate", json!({ "name": "app", "password": "wrong-passphrase" })).await.unwrap_err();
    logs(&cluster, follower, &["audit", "login failed", r#"user="app""#]).await;
    let app = User::log_in(address, "app").await;
    assert_eq!(app.put("other").await.unwrap_err(), DENIED);
    logs(&cluster, follower, &["audit", "request denied", r#"user="app""#, r#"method="Put""#, r#"key="other""#]).await;
    app.call("watch", json!({ "create_request": { "key": key("other") } })).await.unwrap_err();
    logs(&cluster, follower, &["audit", "request denied", r#"method="Watch""#]).await;
    anybody.call("auth/user/list", json!({})).await.unwrap_err();
    logs(&cluster, follower, &["audit", "request denied", r#"method="UserList""#]).await;

    root.ok("auth/user/revoke", json!({ "name": "admin", "role": "root" })).await;
    cluster.run("get native --timeout 60s").assert_says(1, "permission denied");
    let denied = r#"user="admin" method="Get" key="native""#;
    eventually(denied, async || both_logs(&cluster).contains(denied)).await;

    cluster.spawn_with_etcd(follower, STEADY);
    serves(&cluster, follower).await;
    let all = both_logs(&cluster);
    assert_eq!(all.matches(r"line` is granted role `root`").count(), 1, "{all}");
    for secret in [password(""), "$2".to_owned(), root.token.unwrap(), app.token.unwrap()] {
        assert!(!all.contains(&secret), "{secret} is in {all}");
    }
}

#[tokio::test]
async fn changes_of_members_are_recorded_at_both_ports() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let anybody = User::anonymous(cluster.etcd_address(NodeId(1)));
    let url = format!("http://{}", free_address());
    let added = anybody.ok("cluster/member/add", json!({ "peerURLs": [url], "isLearner": true })).await;
    logs(&cluster, NodeId(1), &["audit", "change made", &format!("is added as a learner at `{url}`")]).await;
    let id = added["member"]["ID"].as_str().unwrap();
    cluster.run(&format!("member remove {id} --timeout 60s")).assert_code(0);
    let member = raft_node_runtime::audit::member(id.parse().unwrap());
    logs(&cluster, NodeId(1), &["audit", &format!("{member} is added")]).await;
    logs(&cluster, NodeId(1), &["audit", r#"user="admin""#, "127.0.0.1:", &format!("{member} is removed")]).await;
}

#[tokio::test]
async fn large_requests_are_logged_at_both_ports_without_their_values() {
    let (cluster, root) = Cluster::start_with_users(1, "").await;
    let value = key(&"secret".repeat(100_000));
    root.ok("kv/put", json!({ "key": key("big\n"), "value": value })).await;
    logs(&cluster, NodeId(1), &["large request", r#"user="root""#, "127.0.0.1:", r#"method="Put" key="big\\n""#]).await;
    root.ok("kv/range", json!({ "key": key("b"), "range_end": key("c") })).await;
    logs(&cluster, NodeId(1), &["large request", r#"method="Range" key="b" range_end="c""#, "reply_bytes=600"]).await;
    cluster.run("scan b --timeout 60s").assert_says(0, "secret");
    logs(
        &cluster,
        NodeId(1),
        &["large request", r#"user="admin""#, "127.0.0.1:", "range=\"the keys from `b` on\"", "reply_bytes=600"],
    )
    .await;
    assert!(!cluster.log(NodeId(1)).contains("secret"));
}
