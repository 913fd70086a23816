//! Watches, elections and locks that are open while rights change.

use futures_util::{StreamExt as _, stream};
use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use raft_node_etcd_proto::etcdserverpb::watch_client::WatchClient;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use serde_json::json;
use testkit::etcd::{Api, User, key, next};
use testkit::{Cluster, eventually, soon};

use super::{BAD_TOKEN, DENIED, NO_USER, revoke_app, with_token};

#[tokio::test]
async fn what_is_open_ends_with_its_right_and_shows_nothing_later() {
    let (cluster, root) = Cluster::start_with_users(3, "").await;
    let app = User::log_in(cluster.etcd_address(NodeId(2)), "app").await;
    let (mut stream, _) = app.watch("app/", "app0").await;
    let name = json!({ "name": key("app/election") });
    root.ok("election/campaign", name.clone()).await;
    assert_eq!(stream.json().await["result"]["events"].as_array().unwrap().len(), 1);
    let mut observer = app.open("election/observe", &name).await;
    assert!(observer.json().await["result"]["kv"].is_object());
    let waiter = tokio::spawn(async move { app.call("election/campaign", name).await });
    assert_eq!(stream.json().await["result"]["events"].as_array().unwrap().len(), 1);

    revoke_app(&root).await;
    let ended = stream.json().await["result"].take();
    assert!(ended["canceled"] == true && ended["cancel_reason"].as_str().unwrap().ends_with(DENIED), "{ended}");
    assert_eq!(observer.json().await["error"]["message"], DENIED);
    assert_eq!(waiter.await.unwrap().unwrap_err(), DENIED);

    root.ok("auth/disable", json!({})).await;
    let anybody = User::anonymous(root.address);
    let (mut stream, _) = anybody.watch("a", "").await;
    anybody.ok("auth/enable", json!({})).await;
    assert!(stream.json().await["result"]["cancel_reason"].as_str().unwrap().ends_with(NO_USER));
}

#[tokio::test]
async fn what_is_open_ends_with_its_token_when_authentication_was_disabled() {
    let (cluster, root) = Cluster::start_with_users(1, "").await;
    let app = User::log_in(root.address, "app").await;
    let (mut stream, _) = app.watch("app/", "app0").await;
    let name = json!({ "name": key("app/election") });
    root.ok("election/campaign", name.clone()).await;
    assert!(stream.json().await["result"]["events"].is_array());
    let mut observer = app.open("election/observe", &name).await;
    assert!(observer.json().await["result"]["kv"].is_object());
    app.ok("lease/grant", json!({ "ID": 7, "TTL": 600 })).await;
    let requests = stream::iter([LeaseKeepAliveRequest { id: 7 }]).chain(stream::pending());
    let requests = with_token(requests, app.token.as_ref().unwrap());
    let mut renewals =
        LeaseClient::new(cluster.api(NodeId(1)).0).lease_keep_alive(requests).await.unwrap().into_inner();
    assert_eq!(next(&mut renewals).await.ttl, 600);
    let waiter = tokio::spawn(async move { app.call("election/campaign", name).await });
    assert!(stream.json().await["result"]["events"].is_array());

    root.ok("auth/disable", json!({})).await;
    root.put("app/a").await.unwrap();
    assert!(stream.json().await["result"]["events"].is_array(), "without authentication everybody may read");
    root.ok("auth/enable", json!({})).await;
    User::log_in(root.address, "root").await.put("app/b").await.unwrap();
    assert!(stream.json().await["result"]["cancel_reason"].as_str().unwrap().ends_with(BAD_TOKEN));
    assert_eq!(observer.json().await["error"]["message"], BAD_TOKEN);
    assert_eq!(waiter.await.unwrap().unwrap_err(), BAD_TOKEN);
    let ended = soon("the renewals end", renewals.message()).await;
    assert_eq!(ended.unwrap_err().message(), BAD_TOKEN);
}

#[tokio::test]
async fn a_waiter_that_may_only_read_leaves_the_queue() {
    let (_cluster, root) = Cluster::start_with_users(1, "").await;
    let app = User::log_in(root.address, "app").await;
    let name = json!({ "name": key("app/lock") });
    let held = root.ok("lock/lock", name.clone()).await;
    let waiter = tokio::spawn(async move { app.call("lock/lock", name).await });
    let queue = json!({ "key": key("app/lock/"), "range_end": key("app/lock0") });
    eventually("two are in the queue", async || root.ok("kv/range", queue.clone()).await["count"] == "2").await;

    let permission = json!({ "permType": "READ", "key": key("app/"), "range_end": key("app0") });
    root.ok("auth/role/grant", json!({ "name": "app", "perm": permission })).await;
    root.ok("lock/unlock", json!({ "key": held["key"] })).await;
    assert_eq!(waiter.await.unwrap().unwrap_err(), DENIED);
    eventually("the queue is empty", async || root.ok("kv/range", queue.clone()).await["kvs"].is_null()).await;
    let leases = root.ok("lease/leases", json!({})).await;
    assert_eq!(leases["leases"].as_array().unwrap().len(), 2, "the waiter's key has not ended with its lease");
}

/// A stream whose client has not read finds the revocation and the later event at once.
#[tokio::test]
async fn no_event_overtakes_a_revocation() {
    let (_cluster, root) = Cluster::start_with_users(1, "").await;
    let token = User::log_in(root.address, "app").await.token.unwrap();
    let api = Api::with_window(root.address, 1024);
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "app/a".into(), ..Default::default() });
    let mut streams = Vec::new();
    for _ in 0..20 {
        let requests = stream::iter([WatchRequest { request_union: Some(create.clone()) }]);
        let mut responses =
            WatchClient::new(api.0.clone()).watch(with_token(requests, &token)).await.unwrap().into_inner();
        assert!(next(&mut responses).await.created);
        streams.push(responses);
    }
    let mut revision = 0;
    for _ in 0..2 {
        let put = root.ok("kv/put", json!({ "key": key("app/a"), "value": key(&"x".repeat(500_000)) })).await;
        revision = put["header"]["revision"].as_str().unwrap().parse().unwrap();
    }
    revoke_app(&root).await;
    root.put("app/a").await.unwrap();
    for mut responses in streams {
        loop {
            let response = next(&mut responses).await;
            assert!(response.events.iter().all(|event| event.kv.as_ref().unwrap().mod_revision <= revision));
            if response.canceled {
                break;
            }
        }
    }
}
