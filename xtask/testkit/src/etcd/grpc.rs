//! A gRPC client, and the requests that tests often make.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use bytes::Bytes;
use futures_util::Stream;
use http_body_util::{BodyExt as _, Full};
use raft_node_etcd_proto::etcdserverpb::cluster_client::ClusterClient;
use raft_node_etcd_proto::etcdserverpb::kv_client::KvClient;
use raft_node_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use raft_node_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::watch_client::WatchClient;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, StatusRequest, StatusResponse, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use raft_node_etcd_proto::mvccpb::KeyValue;
use tokio::sync::mpsc;
use tonic::codegen::Service as _;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Response, Status, Streaming};

use crate::{TIMEOUT, eventually, soon};

/// One connection, which is made when it is needed.
#[derive(Clone)]
pub struct Api(pub Channel);

impl Api {
    /// A client without TLS.
    pub fn new(address: SocketAddr) -> Api {
        Api::at(&endpoint(address))
    }

    /// A client that lets the server send only `bytes` of a response before it is read.
    pub fn with_window(address: SocketAddr, bytes: u32) -> Api {
        Api::at(&endpoint(address).initial_stream_window_size(bytes))
    }

    /// A client with TLS that trusts `ca`. `owner` is the path of its certificate and key, without the extension.
    pub fn with_tls(address: SocketAddr, ca: &Path, owner: Option<&Path>) -> Api {
        let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(fs::read(ca).unwrap()));
        if let Some(owner) = owner {
            let [cert, key] = ["pem", "key"].map(|extension| fs::read(owner.with_added_extension(extension)).unwrap());
            tls = tls.identity(Identity::from_pem(cert, key));
        }
        Api::at(&Endpoint::from_shared(format!("https://{address}")).unwrap().tls_config(tls).unwrap())
    }

    /// A client with any settings.
    pub fn at(endpoint: &Endpoint) -> Api {
        Api(endpoint.clone().timeout(TIMEOUT).connect_lazy())
    }

    /// Waits until the node serves a linearizable read.
    pub async fn ready(self) -> Api {
        eventually("the node serves", async || self.range(one("any")).await).await;
        self
    }

    /// The service `KV`.
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }

    /// The service `Lease`.
    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.0.clone())
    }

    /// The service `Cluster`.
    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.0.clone())
    }

    /// The service `Maintenance`.
    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.0.clone())
    }

    /// Reads a range.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.kv().range(request).await.map(Response::into_inner)
    }

    /// Reads a key. The request must succeed.
    pub async fn get(&self, key: &str) -> Option<KeyValue> {
        self.range(one(key)).await.unwrap().kvs.pop()
    }

    /// The cluster id in the header of a reply.
    pub async fn cluster_id(&self) -> u64 {
        eventually("the node serves", async || self.range(one("any")).await).await.header.unwrap().cluster_id
    }

    /// The node's reply to `Maintenance.Status`.
    pub async fn status(&self) -> Result<StatusResponse, Status> {
        self.maintenance().status(StatusRequest {}).await.map(Response::into_inner)
    }

    /// The revision, and all keys.
    pub async fn contents(&self) -> (i64, Vec<KeyValue>) {
        let all = self.range(RangeRequest { range_end: "\0".into(), ..one("\0") }).await.unwrap();
        (all.header.unwrap().revision, all.kvs)
    }

    /// Puts a key, and returns the revision.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<i64, Status> {
        Ok(self.kv().put(put(key, value)).await?.into_inner().header.unwrap().revision)
    }

    /// Calls any method, with bytes that need not be its request, and fails unless there is a response.
    pub async fn raw(&self, path: &str, body: impl Into<Bytes>) -> Result<(), Status> {
        self.raw_with(path, &[], body).await.map(drop)
    }

    /// Like [`raw`](Self::raw), with further headers. Returns the body of the response.
    pub async fn raw_with(
        &self,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<Bytes, Status> {
        let (head, body) = self.begin(path, headers, body).await.into_parts();
        let body = soon("the response ends", body.collect()).await.unwrap();
        let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers)).expect("no status");
        if status.code() == Code::Ok { Ok(body.to_bytes()) } else { Err(status) }
    }

    /// Sends these bytes to a method, and waits for the headers of the response.
    pub async fn begin(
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

    /// Grants a lease. The request must succeed.
    pub async fn grant(&self, id: i64, ttl: i64) {
        self.lease().lease_grant(LeaseGrantRequest { id, ttl }).await.unwrap();
    }

    /// Opens a stream with one watch, and waits until that is created.
    pub async fn watch(&self, first: WatchCreateRequest) -> Watches {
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

/// The endpoint without TLS at this address.
pub fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}")).unwrap()
}

/// An uncompressed gRPC message.
pub fn framed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// The range of one key.
pub fn one(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

/// A put without options.
pub fn put(key: &str, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() }
}

/// A transaction without comparisons.
pub fn txn(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    TxnRequest { success: ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect(), ..Default::default() }
}

/// A watch of all keys.
pub fn watch_all(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), start_revision, ..Default::default() }
}

/// A stream of requests, which stays open as long as the sender lives.
pub fn stream<T: Send>() -> (mpsc::UnboundedSender<T>, impl Stream<Item = T> + Send) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    (sender, futures_util::stream::poll_fn(move |context| receiver.poll_recv(context)))
}

/// The next response of a stream that must go on.
pub async fn next<T>(responses: &mut Streaming<T>) -> T {
    soon("a response", responses.message()).await.unwrap().expect("the stream has ended")
}

/// A stream of watches.
pub struct Watches {
    requests: mpsc::UnboundedSender<WatchRequest>,
    /// The responses, for a test that expects an error.
    pub responses: Streaming<WatchResponse>,
}

impl Watches {
    /// Sends a further request.
    pub fn send(&self, request: RequestUnion) {
        self.requests.send(WatchRequest { request_union: Some(request) }).unwrap();
    }

    /// The next response.
    pub async fn next(&mut self) -> WatchResponse {
        next(&mut self.responses).await
    }
}

/// Checks the code and the whole text of an error.
#[track_caller]
pub fn assert_fails<T>(result: Result<T, Status>, code: Code, text: &str) {
    let status = result.err().unwrap_or_else(|| panic!("no error instead of: {text}"));
    assert_eq!((status.code(), status.message()), (code, &*format!("etcdserver: {text}")));
}
