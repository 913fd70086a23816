//! Watches, elections and locks that are open while rights change.

use futures_util::stream;
use raft_node_etcd_proto::etcdserverpb::watch_client::WatchClient;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use serde_json::{Value, json};
use tonic::transport::Endpoint;

use super::{DENIED, NO_USER, User, key, secured, with_token};
use crate::client::{Api, Http, next};

async fn watch(user: &User, start: &str, end: &str) -> (Http, Value) {
    let mut stream =
        user.open("watch", &json!({ "create_request": { "key": key(start), "range_end": key(end) } })).await;
    let created = stream.json().await["result"].take();
    (stream, created)
}

/// etcd's GHSA-xg4h-6gfc-h4m8.
#[tokio::test]
async fn a_watch_needs_the_right_to_its_whole_range() {
    let (_nodes, root) = secured(1, "").await;
    let (_, refused) = watch(&User::log_in(root.address, "app").await, "app/a", "\0").await;
    let reason = format!("rpc error: code = PermissionDenied desc = {DENIED}");
    let expected = [json!("-1"), json!(true), json!(true), json!(reason)];
    assert_eq!(["watch_id", "created", "canceled", "cancel_reason"].map(|field| refused[field].clone()), expected);
}

#[tokio::test]
async fn what_is_open_ends_with_its_right_and_shows_nothing_later() {
    let (nodes, root) = secured(3, "").await;
    let app = User::log_in(nodes.address(2), "app").await;
    let (mut stream, _) = watch(&app, "app/", "app0").await;
    let name = json!({ "name": key("app/election") });
    root.ok("election/campaign", name.clone()).await;
    assert_eq!(stream.json().await["result"]["events"].as_array().unwrap().len(), 1);
    let mut observer = app.open("election/observe", &name).await;
    assert!(observer.json().await["result"]["kv"].is_object());
    let waiter = tokio::spawn(async move { app.call("election/campaign", name).await });
    assert_eq!(stream.json().await["result"]["events"].as_array().unwrap().len(), 1);

    root.revoke_app().await.unwrap();
    let ended = stream.json().await["result"].take();
    assert!(ended["canceled"] == true && ended["cancel_reason"].as_str().unwrap().ends_with(DENIED), "{ended}");
    assert_eq!(observer.json().await["error"]["message"], DENIED);
    assert_eq!(waiter.await.unwrap().unwrap_err(), DENIED);

    root.ok("auth/disable", json!({})).await;
    let anybody = User::anonymous(root.address);
    let (mut stream, _) = watch(&anybody, "a", "").await;
    anybody.ok("auth/enable", json!({})).await;
    assert!(stream.json().await["result"]["cancel_reason"].as_str().unwrap().ends_with(NO_USER));
}

/// A stream whose client has not read finds the revocation and the later event at once.
#[tokio::test]
async fn no_event_overtakes_a_revocation() {
    let (_nodes, root) = secured(1, "").await;
    let token = User::log_in(root.address, "app").await.token.unwrap();
    let api =
        Api::at(&Endpoint::from_shared(format!("http://{}", root.address)).unwrap().initial_stream_window_size(1024));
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
    root.revoke_app().await.unwrap();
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
