//! Users and their logins, through the JSON gateway.

use std::net::SocketAddr;

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::Http;
use crate::eventually;

/// A client of the gateway.
#[derive(Clone)]
pub struct User {
    /// The node that it talks to.
    pub address: SocketAddr,
    /// The header `authorization` of its requests.
    pub token: Option<String>,
}

/// A key or value as the gateway takes it.
pub fn key(key: &str) -> String {
    BASE64.encode(key.as_bytes())
}

/// The password that [`User::add`] gives to a user.
pub fn password(name: &str) -> String {
    format!("{name}-passphrase")
}

impl User {
    /// A client without a token.
    pub fn anonymous(address: SocketAddr) -> User {
        User { address, token: None }
    }

    /// Logs in with the user's [`password`].
    pub async fn log_in(address: SocketAddr, name: &str) -> User {
        let login =
            User::anonymous(address).ok("auth/authenticate", json!({ "name": name, "password": password(name) })).await;
        User { address, token: Some(login["token"].as_str().unwrap().to_owned()) }
    }

    /// The same user at another node.
    #[must_use]
    pub fn at(&self, address: SocketAddr) -> User {
        User { address, token: self.token.clone() }
    }

    /// Posts a request to a path below `/v3/`.
    pub async fn open(&self, path: &str, request: &Value) -> Http {
        let headers = Vec::from_iter(self.token.as_deref().map(|token| ("authorization", token)));
        Http::send_with(self.address, &format!("POST /v3/{path}"), &headers, request.to_string()).await
    }

    /// The first reply, or the text of the error.
    pub async fn call(&self, path: &str, request: Value) -> Result<Value, String> {
        let reply = self.open(path, &request).await.json().await;
        let texts = [&reply["message"], &reply["error"]["message"], &reply["result"]["cancel_reason"]];
        let error = texts.into_iter().find_map(Value::as_str).map(str::to_owned);
        error.map_or(Ok(reply), Err)
    }

    /// The first reply to a request that must succeed.
    pub async fn ok(&self, path: &str, request: Value) -> Value {
        self.call(path, request).await.unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Puts a key with an empty value.
    pub async fn put(&self, name: &str) -> Result<(), String> {
        self.call("kv/put", json!({ "key": key(name) })).await.map(drop)
    }

    /// Opens a watch of a range. Returns the stream, and the result of its creation.
    pub async fn watch(&self, start: &str, end: &str) -> (Http, Value) {
        let request = json!({ "create_request": { "key": key(start), "range_end": key(end) } });
        let mut stream = self.open("watch", &request).await;
        let created = stream.json().await["result"].take();
        (stream, created)
    }

    /// Adds a user with its [`password`].
    pub async fn add(&self, name: &str, role: Option<&str>) {
        self.ok("auth/user/add", json!({ "name": name, "password": password(name) })).await;
        if let Some(role) = role {
            self.ok("auth/user/grant", json!({ "user": name, "role": role })).await;
        }
    }

    /// Adds `root`, the native client `admin` with the same role, `guest` without one, and `app`, which may read
    /// and write the prefix `app/`. Then enables authentication, and returns root.
    pub async fn secure(address: SocketAddr) -> User {
        let anybody = User::anonymous(address);
        eventually("the format is 4", async || anybody.call("auth/role/add", json!({ "name": "app" })).await).await;
        let permission = json!({ "permType": "READWRITE", "key": key("app/"), "range_end": key("app0") });
        anybody.ok("auth/role/grant", json!({ "name": "app", "perm": permission })).await;
        for (name, role) in [("root", Some("root")), ("admin", Some("root")), ("guest", None), ("app", Some("app"))] {
            anybody.add(name, role).await;
        }
        anybody.ok("auth/enable", json!({})).await;
        User::log_in(address, "root").await
    }
}
