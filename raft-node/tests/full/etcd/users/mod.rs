//! Users and roles, through the JSON gateway unless a test needs more.

mod differential;
mod faults;
mod logins;
mod logs;
mod routes;
mod streams;

use raft_core::NodeId;
use serde_json::json;
use testkit::etcd::User;
use testkit::{Cluster, eventually};
use tonic::Request;

const NO_USER: &str = "etcdserver: user name is empty";
const DENIED: &str = "etcdserver: permission denied";
const BAD_TOKEN: &str = "etcdserver: invalid auth token";

fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

/// Waits until a node that was started serves.
async fn serves(cluster: &Cluster, id: NodeId) {
    let api = cluster.api(id);
    eventually("the node serves", async || api.put("a", "").await.err().filter(|status| status.message() == NO_USER))
        .await;
}

/// The node that this user's node follows.
async fn leader(user: &User) -> NodeId {
    NodeId(user.ok("maintenance/status", json!({})).await["leader"].as_str().unwrap().parse().unwrap())
}

async fn revoke_app(root: &User) {
    root.ok("auth/user/revoke", json!({ "name": "app", "role": "app" })).await;
}
