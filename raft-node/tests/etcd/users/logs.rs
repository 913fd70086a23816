//! What the log tells of security events, and of who causes load.

use serde_json::json;

use super::{DENIED, User, key, password, secured, serves};
use crate::cluster::{Nodes, STEADY, eventually};

/// Waits for a line of a node's log that has all these `words`.
async fn logs(nodes: &Nodes, id: u64, words: &[&str]) {
    let has_words = |line: &str| words.iter().all(|word| line.contains(word));
    eventually(&format!("{words:?}"), async || nodes.cluster.log(id).unwrap().lines().any(has_words).then_some(()))
        .await;
}

#[tokio::test]
async fn security_events_are_recorded_once_with_their_user_and_without_secrets() {
    let mut nodes = Nodes::start_with(2, STEADY).await;
    let follower = 3 - nodes.leader(1).await;
    let root = User::secure(nodes.address(1)).await;
    let address = nodes.address(follower);
    root.at(address).add("new\nline", Some("root")).await;
    logs(&nodes, follower, &["audit", r#"user="root""#, "127.0.0.1:", r"user `new\\nline` is granted role `root`"])
        .await;
    logs(&nodes, 1, &["audit", "authentication is enabled"]).await;
    logs(&nodes, 1, &["audit", "role `app` is granted ReadWrite for the keys from `app/` before `app0`"]).await;

    let anybody = User::anonymous(address);
    anybody.call("auth/authenticate", json!({ "name": "app", "password": "wrong-passphrase" })).await.unwrap_err();
    logs(&nodes, follower, &["audit", "login failed", r#"user="app""#]).await;
    let app = User::log_in(address, "app").await;
    assert_eq!(app.put("other").await.unwrap_err(), DENIED);
    logs(&nodes, follower, &["audit", "request denied", r#"user="app""#, r#"method="Put""#, r#"key="other""#]).await;
    app.call("watch", json!({ "create_request": { "key": key("other") } })).await.unwrap_err();
    logs(&nodes, follower, &["audit", "request denied", r#"method="Watch""#]).await;
    anybody.call("auth/user/list", json!({})).await.unwrap_err();
    logs(&nodes, follower, &["audit", "request denied", r#"method="UserList""#]).await;

    root.ok("auth/user/revoke", json!({ "name": "admin", "role": "root" })).await;
    nodes.folder.says("get native --timeout 60s", 1, "permission denied");
    let denied = r#"user="admin" method="Get" key="native""#;
    eventually(denied, async || nodes.cluster.logs().contains(denied).then_some(())).await;

    nodes.serve(follower, STEADY);
    serves(&nodes, follower).await;
    let all = [1, 2].map(|id| nodes.cluster.log(id).unwrap()).concat();
    assert_eq!(all.matches(r"line` is granted role `root`").count(), 1, "{all}");
    for secret in [password(""), "$2".to_owned(), root.token.unwrap(), app.token.unwrap()] {
        assert!(!all.contains(&secret), "{secret} is in {all}");
    }
}

#[tokio::test]
async fn changes_of_members_are_recorded_at_both_ports() {
    let nodes = Nodes::start(1).await;
    let anybody = User::anonymous(nodes.address(1));
    let url = format!("http://{}", xtask_cluster::free_tcp_address().unwrap());
    let added = anybody.ok("cluster/member/add", json!({ "peerURLs": [url], "isLearner": true })).await;
    logs(&nodes, 1, &["audit", "change made", &format!("is added as a learner at `{url}`")]).await;
    let id = added["member"]["ID"].as_str().unwrap();
    nodes.folder.says(&format!("member remove {id} --timeout 60s"), 0, "");
    let member = raft_node_runtime::audit::member(id.parse().unwrap());
    logs(&nodes, 1, &["audit", &format!("{member} is added")]).await;
    logs(&nodes, 1, &["audit", r#"user="admin""#, "127.0.0.1:", &format!("{member} is removed")]).await;
}

#[tokio::test]
async fn large_requests_are_logged_at_both_ports_without_their_values() {
    let (nodes, root) = secured(1, "").await;
    let value = key(&"secret".repeat(100_000));
    root.ok("kv/put", json!({ "key": key("big\n"), "value": value })).await;
    logs(&nodes, 1, &["large request", r#"user="root""#, "127.0.0.1:", r#"method="Put" key="big\\n""#]).await;
    root.ok("kv/range", json!({ "key": key("b"), "range_end": key("c") })).await;
    logs(&nodes, 1, &["large request", r#"method="Range" key="b" range_end="c""#, "reply_bytes=600"]).await;
    nodes.folder.says("scan b --timeout 60s", 0, "secret");
    logs(
        &nodes,
        1,
        &["large request", r#"user="admin""#, "127.0.0.1:", "range=\"the keys from `b` on\"", "reply_bytes=600"],
    )
    .await;
    assert!(!nodes.cluster.log(1).unwrap().contains("secret"));
}
