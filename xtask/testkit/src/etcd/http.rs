//! An HTTP/1.1 client for the JSON gateway, the probes and the metrics.

use std::net::SocketAddr;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::HeaderMap;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::{eventually, soon};

/// A response whose body has not been read yet.
pub struct Http {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    body: Incoming,
    unread: Vec<u8>,
}

impl Http {
    /// Sends a request on a new connection. `line` has the method and the path.
    pub async fn send(address: SocketAddr, line: &str, body: impl Into<Bytes>) -> Http {
        Http::send_with(address, line, &[], body).await
    }

    /// As [`Http::send`], with further headers.
    pub async fn send_with(address: SocketAddr, line: &str, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Http {
        Http::exchange(address, line, headers, body).await.expect("the connection has failed")
    }

    /// Gets a page.
    pub async fn get(address: SocketAddr, path: &str) -> Http {
        Http::try_get(address, path).await.expect("the connection has failed")
    }

    /// Gets a page. `None` if nobody serves there.
    pub async fn try_get(address: SocketAddr, path: &str) -> Option<Http> {
        Http::exchange(address, &format!("GET {path}"), &[], "").await
    }

    async fn exchange(
        address: SocketAddr,
        line: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Option<Http> {
        let stream = TokioIo::new(TcpStream::connect(address).await.ok()?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.ok()?;
        tokio::spawn(connection);
        let (method, path) = line.split_once(' ').unwrap();
        let request = hyper::Request::builder().method(method).uri(path).header("host", address.to_string());
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = sender.send_request(request.body(Full::new(body.into())).unwrap());
        let (head, body) = soon("a response", response).await.ok()?.into_parts();
        Some(Http { status: head.status.as_u16(), headers: head.headers, body, unread: Vec::new() })
    }

    /// The whole body.
    pub async fn text(self) -> String {
        String::from_utf8(self.body.collect().await.unwrap().to_bytes().into()).unwrap()
    }

    /// The next line of the body; `None` at its end.
    pub async fn line(&mut self) -> Option<String> {
        while !self.unread.contains(&b'\n') {
            let Some(frame) = soon("more of the body", self.body.frame()).await else { break };
            self.unread.extend(frame.unwrap().into_data().unwrap_or_default());
        }
        let length = self.unread.iter().position(|byte| *byte == b'\n').map_or(self.unread.len(), |at| at + 1);
        (length > 0).then(|| String::from_utf8(self.unread.drain(..length).collect()).unwrap())
    }

    /// Waits until `/metrics` is served, and returns the value of a series.
    pub async fn metric(address: SocketAddr, series: &str) -> Option<i64> {
        let page = async || Http::try_get(address, "/metrics").await.filter(|response| response.status == 200);
        let page = eventually("metrics are served", page).await.text().await;
        page.lines().find_map(|line| Some(line.strip_prefix(series)?.strip_prefix(' ')?.trim().parse().unwrap()))
    }

    /// Waits until a series has this value.
    pub async fn metric_becomes(address: SocketAddr, series: &str, value: i64) {
        eventually(&format!("{series} is {value}"), async || match Http::metric(address, series).await {
            Some(found) if found == value => Ok(()),
            other => Err(other),
        })
        .await;
    }

    /// The next line, as [`comparable`] JSON.
    pub async fn json(&mut self) -> Value {
        let line = self.line().await.expect("the body has ended");
        comparable(&serde_json::from_str::<Value>(&line).unwrap_or_else(|_| panic!("no JSON: {line}")))
    }
}

/// A message as JSON. Of the numbers that differ between clusters, it only tells whether they are set.
pub fn comparable(message: &impl Serialize) -> Value {
    fn blank(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(blank),
            Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| match name.as_str() {
                "cluster_id" | "member_id" | "raft_term" if value.is_string() => *value = "set".into(),
                _ => blank(value),
            }),
            _ => {}
        }
    }
    let mut value = serde_json::to_value(message).unwrap();
    blank(&mut value);
    value
}
