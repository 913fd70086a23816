//! Users and roles, through the JSON gateway unless a test needs more.

mod differential;
mod faults;
mod logins;
mod logs;
mod routes;
mod streams;

use std::net::SocketAddr;

use data_encoding::BASE64;
use serde_json::{Value, json};
use tonic::Request;

use crate::client::Http;
use crate::cluster::{Nodes, STEADY, eventually};

const NO_USER: &str = "etcdserver: user name is empty";
const DENIED: &str = "etcdserver: permission denied";
const BAD_TOKEN: &str = "etcdserver: invalid auth token";

/// A client of the gateway.
#[derive(Clone)]
struct User {
    address: SocketAddr,
    token: Option<String>,
}

fn key(key: &str) -> String {
    BASE64.encode(key.as_bytes())
}

fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

fn password(name: &str) -> String {
    format!("{name}-passphrase")
}

impl User {
    fn anonymous(address: SocketAddr) -> User {
        User { address, token: None }
    }

    async fn log_in(address: SocketAddr, name: &str) -> User {
        let login =
            User::anonymous(address).ok("auth/authenticate", json!({ "name": name, "password": password(name) })).await;
        User { address, token: Some(login["token"].as_str().unwrap().to_owned()) }
    }

    fn at(&self, address: SocketAddr) -> User {
        User { address, token: self.token.clone() }
    }

    async fn open(&self, path: &str, request: &Value) -> Http {
        let headers = Vec::from_iter(self.token.as_deref().map(|token| ("authorization", token)));
        Http::send_with(self.address, &format!("POST /v3/{path}"), &headers, request.to_string()).await
    }

    /// The first reply, or the text of the error.
    async fn call(&self, path: &str, request: Value) -> Result<Value, String> {
        let reply = self.open(path, &request).await.json().await;
        let texts = [&reply["message"], &reply["error"]["message"], &reply["result"]["cancel_reason"]];
        let error = texts.into_iter().find_map(Value::as_str).map(str::to_owned);
        error.map_or(Ok(reply), Err)
    }

    async fn ok(&self, path: &str, request: Value) -> Value {
        self.call(path, request).await.unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    async fn put(&self, name: &str) -> Result<(), String> {
        self.call("kv/put", json!({ "key": key(name) })).await.map(drop)
    }

    async fn add(&self, name: &str, role: Option<&str>) {
        self.ok("auth/user/add", json!({ "name": name, "password": password(name) })).await;
        if let Some(role) = role {
            self.ok("auth/user/grant", json!({ "user": name, "role": role })).await;
        }
    }

    /// Adds `root`, the native client `admin` with the same role, `guest` without one, and `app`, which may read and write
    /// the prefix `app/`. Returns root.
    async fn secure(address: SocketAddr) -> User {
        let anybody = User::anonymous(address);
        eventually("the format is 4", async || anybody.call("auth/role/add", json!({ "name": "app" })).await.ok())
            .await;
        let permission = json!({ "permType": "READWRITE", "key": key("app/"), "range_end": key("app0") });
        anybody.ok("auth/role/grant", json!({ "name": "app", "perm": permission })).await;
        for (name, role) in [("root", Some("root")), ("admin", Some("root")), ("guest", None), ("app", Some("app"))] {
            anybody.add(name, role).await;
        }
        anybody.ok("auth/enable", json!({})).await;
        User::log_in(address, "root").await
    }

    async fn revoke_app(&self) -> Result<Value, String> {
        self.call("auth/user/revoke", json!({ "name": "app", "role": "app" })).await
    }
}

/// A cluster with authentication on, and its root at node 1.
async fn secured(count: u64, more: &str) -> (Nodes, User) {
    let nodes = Nodes::start_with(count, &format!("{more}{STEADY}")).await;
    let root = User::secure(nodes.address(1)).await;
    (nodes, root)
}

/// Waits until a node that was started serves.
async fn serves(nodes: &Nodes, id: u64) {
    let api = nodes.api(id);
    eventually("the node serves", async || api.put("a", "").await.err().filter(|status| status.message() == NO_USER))
        .await;
}
