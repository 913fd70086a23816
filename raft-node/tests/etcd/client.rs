//! Clients for gRPC and for the JSON gateway, which talk to etcd as well as to us.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::Stream;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use raft_node_etcd_proto::etcdserverpb::cluster_client::ClusterClient;
use raft_node_etcd_proto::etcdserverpb::kv_client::KvClient;
use raft_node_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use raft_node_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use raft_node_etcd_proto::etcdserverpb::watch_client::WatchClient;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse};
use raft_node_etcd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use raft_node_etcd_proto::mvccpb::KeyValue;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::codegen::Service as _;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status, Streaming};

use crate::cluster::{PATIENCE, eventually};

/// One connection, which is made when it is needed.
#[derive(Clone)]
pub(crate) struct Api(pub(crate) Channel);

impl Api {
    pub(crate) fn new(address: SocketAddr) -> Api {
        Api::at(&Endpoint::from_shared(format!("http://{address}")).unwrap())
    }

    pub(crate) fn at(endpoint: &Endpoint) -> Api {
        Api(endpoint.clone().timeout(PATIENCE).connect_lazy())
    }

    pub(crate) async fn ready(self) -> Api {
        eventually("the node serves", async || self.range(one("any")).await.ok()).await;
        self
    }

    pub(crate) fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.0.clone())
    }

    pub(crate) fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.0.clone())
    }

    pub(crate) fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.0.clone())
    }

    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.kv().range(request).await.map(Response::into_inner)
    }

    pub(crate) async fn get(&self, key: &str) -> Option<KeyValue> {
        self.range(one(key)).await.unwrap().kvs.pop()
    }

    /// The revision, and all keys.
    pub(crate) async fn contents(&self) -> (i64, Vec<KeyValue>) {
        let all = self.range(RangeRequest { range_end: "\0".into(), ..one("\0") }).await.unwrap();
        (all.header.unwrap().revision, all.kvs)
    }

    /// Returns the revision.
    pub(crate) async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<i64, Status> {
        Ok(self.kv().put(put(key, value)).await?.into_inner().header.unwrap().revision)
    }

    /// Calls any method, with bytes that need not be its request, and fails unless there is a response.
    pub(crate) async fn raw(&self, path: &str, body: impl Into<Bytes>) -> Result<(), Status> {
        self.raw_with(path, &[], body).await.map(drop)
    }

    /// Like [`raw`](Self::raw), with further headers. Returns the body of the response.
    pub(crate) async fn raw_with(
        &self,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<Bytes, Status> {
        let (head, body) = self.begin(path, headers, body).await.into_parts();
        let body = timeout(PATIENCE, body.collect()).await.expect("no end of the response").unwrap();
        let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers)).expect("no status");
        if status.code() == Code::Ok { Ok(body.to_bytes()) } else { Err(status) }
    }

    /// Sends these bytes to a method, and waits for the headers of the response.
    pub(crate) async fn begin(
        &self,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> hyper::Response<tonic::body::Body> {
        let request = hyper::Request::post(path).header("content-type", "application/grpc");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.body(tonic::body::Body::new(Full::new(body.into()))).unwrap();
        let mut channel = self.0.clone();
        std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        channel.call(request).await.unwrap()
    }

    pub(crate) async fn grant(&self, id: i64, ttl: i64) {
        self.lease().lease_grant(LeaseGrantRequest { id, ttl }).await.unwrap();
    }

    /// Opens a stream with one watch, and waits until that is created.
    pub(crate) async fn watch(&self, first: WatchCreateRequest) -> Watches {
        let (requests, stream) = stream();
        // etcd sends no header before its first response.
        requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(first)) }).unwrap();
        let mut client = WatchClient::new(self.0.clone()).max_decoding_message_size(usize::MAX);
        let mut watches = Watches { requests, responses: client.watch(stream).await.unwrap().into_inner() };
        let created = watches.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        watches
    }
}

/// An uncompressed gRPC message.
pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

pub(crate) fn one(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

pub(crate) fn put(key: &str, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() }
}

pub(crate) fn watch_all(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), start_revision, ..Default::default() }
}

/// A stream of requests, which stays open as long as the sender lives.
pub(crate) fn stream<T: Send>() -> (mpsc::UnboundedSender<T>, impl Stream<Item = T> + Send) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    (sender, futures_util::stream::poll_fn(move |context| receiver.poll_recv(context)))
}

/// The next response of a stream that must go on.
pub(crate) async fn next<T>(responses: &mut Streaming<T>) -> T {
    timeout(PATIENCE, responses.message()).await.expect("no response").unwrap().expect("the stream has ended")
}

pub(crate) struct Watches {
    requests: mpsc::UnboundedSender<WatchRequest>,
    pub(crate) responses: Streaming<WatchResponse>,
}

impl Watches {
    pub(crate) fn send(&self, request: RequestUnion) {
        self.requests.send(WatchRequest { request_union: Some(request) }).unwrap();
    }

    pub(crate) async fn next(&mut self) -> WatchResponse {
        next(&mut self.responses).await
    }
}

/// Checks the code and the whole text of an error.
#[track_caller]
pub(crate) fn assert_fails<T>(result: Result<T, Status>, code: Code, text: &str) {
    let status = result.err().unwrap_or_else(|| panic!("no error instead of: {text}"));
    assert_eq!((status.code(), status.message()), (code, &*format!("etcdserver: {text}")));
}

/// A reply or an error, in the form in which those of two servers are compared.
pub(crate) fn outcome<T: Serialize>(result: Result<Response<T>, Status>) -> Value {
    match result {
        Ok(response) => comparable(response.get_ref()),
        Err(status) => json!({ "code": format!("{:?}", status.code()), "message": status.message() }),
    }
}

/// A message as JSON. Of the numbers that differ between clusters, it only tells whether they are set.
pub(crate) fn comparable(message: &impl Serialize) -> Value {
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

/// A response of HTTP/1.1.
pub(crate) struct Http {
    pub(crate) status: u16,
    body: Incoming,
    unread: Vec<u8>,
}

impl Http {
    /// `line` has the method and the path.
    pub(crate) async fn send(address: SocketAddr, line: &str, body: impl Into<Bytes>) -> Http {
        Http::send_with(address, line, &[], body).await
    }

    pub(crate) async fn send_with(
        address: SocketAddr,
        line: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Http {
        Http::exchange(address, line, headers, body).await.expect("the connection has failed")
    }

    /// `None` if nobody serves there.
    pub(crate) async fn try_send(address: SocketAddr, line: &str) -> Option<Http> {
        Http::exchange(address, line, &[], "").await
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
        let response = timeout(PATIENCE, response).await.expect("no response").ok()?;
        Some(Http { status: response.status().as_u16(), body: response.into_body(), unread: Vec::new() })
    }

    /// The whole body.
    pub(crate) async fn text(self) -> String {
        String::from_utf8(self.body.collect().await.unwrap().to_bytes().into()).unwrap()
    }

    /// The next line of the body; `None` at its end.
    pub(crate) async fn line(&mut self) -> Option<String> {
        while !self.unread.contains(&b'\n') {
            let Some(frame) = timeout(PATIENCE, self.body.frame()).await.expect("no more of the body") else { break };
            self.unread.extend(frame.unwrap().into_data().unwrap_or_default());
        }
        let length = self.unread.iter().position(|byte| *byte == b'\n').map_or(self.unread.len(), |at| at + 1);
        (length > 0).then(|| String::from_utf8(self.unread.drain(..length).collect()).unwrap())
    }

    /// The value of a series at `/metrics`.
    pub(crate) async fn metric(address: SocketAddr, series: &str) -> Option<i64> {
        let mut metrics = Http::send(address, "GET /metrics", "").await;
        loop {
            if let Some(value) = metrics.line().await?.strip_prefix(&format!("{series} ")) {
                return Some(value.trim().parse().unwrap());
            }
        }
    }

    /// The next line, as [`comparable`] JSON.
    pub(crate) async fn json(&mut self) -> Value {
        let line = self.line().await.expect("the body has ended");
        comparable(&serde_json::from_str::<Value>(&line).unwrap_or_else(|_| panic!("no JSON: {line}")))
    }
}
