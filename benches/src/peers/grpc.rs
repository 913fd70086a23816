//! As much of gRPC as it takes to load etcd's API: unary calls and streams of answers, many at a time on one connection.
//!
//! This uses the HTTP/2 library directly. A complete gRPC client would do the same and more, and take processor time
//! from the nodes on the same machine: their figures would suffer.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::{Bytes, BytesMut};
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use prost::Message;
use raft_node_etcd::gather;
use raft_node_etcd_proto::etcdserverpb::RangeResponse;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::messages;
use crate::lines::{Line, Loop};
use crate::meter::Meter;
use crate::workload::{Asked, Workload};

/// Pause of a client before its next request, after the server was busy.
const REST: Duration = Duration::from_millis(1);
/// Flow-control windows in bytes, of a connection and of one stream. They are so large that the server never has to
/// wait before it sends an answer.
const CONNECTION_WINDOW: u32 = 16 << 20;
const STREAM_WINDOW: u32 = 1 << 20;
/// gRPC's number for "resource exhausted".
const EXHAUSTED: u32 = 8;

/// Paths of methods.
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub(crate) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
pub(crate) const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
pub(crate) const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";

/// Why a call did not succeed.
#[derive(Debug)]
pub(crate) enum CallError {
    /// The server is busy; nothing happened.
    Busy,
    /// Anything else.
    Failed(anyhow::Error),
}

impl From<CallError> for anyhow::Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Busy => anyhow::anyhow!("the server is busy"),
            CallError::Failed(error) => error,
        }
    }
}

/// Makes calls on one connection.
#[derive(Clone)]
pub(crate) struct Channel {
    sender: SendRequest<Bytes>,
    authority: Authority,
}

impl Channel {
    /// Connects; the second part carries bytes to and fro and must be polled. It gathers its writes, as gRPC's clients do.
    pub(crate) async fn connect(address: SocketAddr) -> Result<(Channel, impl Future<Output = Result<()>> + use<>)> {
        let stream = TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        let (stream, flusher) = gather(stream);
        let mut builder = Builder::new();
        builder.initial_connection_window_size(CONNECTION_WINDOW).initial_window_size(STREAM_WINDOW).enable_push(false);
        let (sender, connection) = builder.handshake(stream).await.context("the peer does not speak HTTP/2")?;
        let connection = async move { Ok(flusher.run(connection).await??) };
        Ok((Channel { sender, authority: Authority::try_from(address.to_string())? }, connection))
    }

    /// One call.
    pub(crate) async fn ask<A: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> Result<A, CallError> {
        let answer = self.call(method, messages::frame(request).map_err(CallError::Failed)?).await?;
        messages::decode(&answer).map_err(CallError::Failed)
    }

    /// Opens a stream in both directions, and sends one request on it.
    pub(crate) async fn open(&self, method: &'static str, request: &impl Message) -> Result<Answers> {
        self.answers(method, request, false).await
    }

    /// Sends the only request of a call that has a stream of answers.
    pub(crate) async fn download(&self, method: &'static str, request: &impl Message) -> Result<Answers> {
        self.answers(method, request, true).await
    }

    async fn answers(&self, method: &'static str, request: &impl Message, is_last: bool) -> Result<Answers> {
        let (response, requests) = self.send(method, messages::frame(request)?, is_last).await?;
        let (head, body) = response.await.context("no answer")?.into_parts();
        if let Ok(status) = Status::read(&head.headers) {
            bail!("the stream was refused: {status}");
        }
        Ok(Answers { body, received: BytesMut::new(), _requests: requests })
    }

    /// One call. Message and answer include gRPC's prefix.
    async fn call(&self, method: &'static str, message: Bytes) -> Result<Bytes, CallError> {
        let (status, answer) = self.exchange(method, message).await.map_err(CallError::Failed)?;
        match status.code {
            0 => Ok(answer),
            // A database that is full has the same code.
            EXHAUSTED if !status.message.contains("space") => Err(CallError::Busy),
            _ => Err(CallError::Failed(anyhow::anyhow!("the call was refused: {status}"))),
        }
    }

    async fn send(
        &self,
        method: &'static str,
        message: Bytes,
        is_last: bool,
    ) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.authority.clone());
        let mut request = Request::new(());
        *request.uri_mut() = uri.path_and_query(PathAndQuery::from_static(method)).build()?;
        *request.method_mut() = Method::POST;
        let headers = request.headers_mut();
        headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(http::header::TE, HeaderValue::from_static("trailers"));
        let mut sender = self.sender.clone().ready().await.context("the connection broke")?;
        let (response, mut stream) = sender.send_request(request, false)?;
        stream.send_data(message, is_last)?;
        Ok((response, stream))
    }

    async fn exchange(&self, method: &'static str, message: Bytes) -> Result<(Status, Bytes)> {
        let (response, _) = self.send(method, message, true).await?;
        let (head, mut body) = response.await.context("no answer")?.into_parts();
        let mut answer = BytesMut::new();
        while receive(&mut body, &mut answer).await? {}
        let trailers = body.trailers().await.context("the answer broke off")?;
        Ok((Status::read(trailers.as_ref().unwrap_or(&head.headers))?, answer.freeze()))
    }
}

/// Appends the next bytes of `body`. Returns false at its end.
async fn receive(body: &mut RecvStream, received: &mut BytesMut) -> Result<bool> {
    let Some(chunk) = body.data().await.transpose().context("the answer broke off")? else { return Ok(false) };
    body.flow_control().release_capacity(chunk.len())?;
    received.extend_from_slice(&chunk);
    Ok(true)
}

/// The answers of a stream.
pub(crate) struct Answers {
    body: RecvStream,
    received: BytesMut,
    /// Stays open, as with etcd's own client.
    _requests: SendStream<Bytes>,
}

impl Answers {
    /// Waits for the next answer. The end of the stream is an error.
    pub(crate) async fn next<A: Message + Default>(&mut self) -> Result<A> {
        self.try_next().await?.context("the stream ended")
    }

    /// Waits for the next answer. Returns `None` if the stream has ended with success.
    pub(crate) async fn try_next<A: Message + Default>(&mut self) -> Result<Option<A>> {
        loop {
            if let Some(frame) = messages::split(&mut self.received) {
                return messages::decode(&frame).map(Some);
            }
            if !receive(&mut self.body, &mut self.received).await? {
                let status = Status::read(&self.body.trailers().await?.unwrap_or_default())?;
                return if status.code == 0 { Ok(None) } else { bail!("the stream ended: {status}") };
            }
        }
    }
}

/// How a call ended.
struct Status {
    code: u32,
    message: String,
}

impl Status {
    fn read(headers: &HeaderMap) -> Result<Self> {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let code =
            text("grpc-status").context("the answer has no status")?.parse().context("the status is no number")?;
        Ok(Status { code, message: text("grpc-message").unwrap_or_default().to_owned() })
    }
}

impl std::fmt::Display for Status {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (code {})", self.message, self.code)
    }
}

/// A request in progress.
#[derive(Clone, Copy)]
struct Sent {
    begin: Instant,
    measured: bool,
}

/// One connection with many puts and gets in progress.
pub(super) struct GrpcLine {
    this: Weak<GrpcLine>,
    channel: Channel,
    kind: Loop,
    meter: Rc<Meter>,
    workload: RefCell<Workload>,
    stopping: Cell<bool>,
    next: Cell<u64>,
    sent: RefCell<HashMap<u64, Sent>>,
    failure: RefCell<Option<anyhow::Error>>,
    failed: Notify,
}

impl GrpcLine {
    pub(super) fn new(channel: Channel, kind: Loop, meter: Rc<Meter>, workload: Workload) -> Rc<Self> {
        Rc::new_cyclic(|this| GrpcLine {
            this: this.clone(),
            channel,
            kind,
            meter,
            workload: RefCell::new(workload),
            stopping: Cell::new(false),
            next: Cell::new(0),
            sent: RefCell::default(),
            failure: RefCell::default(),
            failed: Notify::new(),
        })
    }

    /// Carries bytes to and fro until the connection breaks or a call fails: never returns `Ok`.
    pub(super) async fn run(self: Rc<Self>, connection: impl Future<Output = Result<()>>) -> Result<()> {
        tokio::select! {
            outcome = connection => {
                outcome.context("the connection to the member broke")?;
                bail!("the member closed the connection")
            }
            () = self.failed.notified() => {
                Err(self.failure.take().unwrap_or_else(|| anyhow::anyhow!("a call failed")))
            }
        }
    }

    /// One client of a closed loop, or one request of an open one.
    async fn client(self: Rc<Self>, mut sent: Sent) {
        loop {
            let id = self.next.replace(self.next.get() + 1);
            self.sent.borrow_mut().insert(id, sent);
            let outcome = self.request().await;
            // A request that is no longer there was given up.
            let Some(Sent { begin, measured }) = self.sent.borrow_mut().remove(&id) else { return };
            let now = Instant::now();
            match outcome {
                Ok(()) => {
                    self.meter.count();
                    let measured = match self.kind {
                        Loop::Closed => self.meter.is_measuring(),
                        Loop::Open => measured,
                    };
                    if measured {
                        self.meter.record(begin, now);
                    }
                }
                Err(CallError::Busy) => {
                    self.meter.error("busy", 1);
                    tokio::time::sleep(REST).await;
                }
                Err(CallError::Failed(error)) => {
                    self.failure.borrow_mut().get_or_insert(error);
                    self.failed.notify_one();
                    return;
                }
            }
            if self.kind == Loop::Open || self.stopping.get() {
                return;
            }
            sent.begin = Instant::now();
        }
    }

    async fn request(&self) -> Result<(), CallError> {
        let mut message = BytesMut::new();
        let asked = self.workload.borrow_mut().append(0, &mut message);
        match asked {
            Asked::Put => self.channel.call(PUT, message.freeze()).await.map(drop),
            Asked::Get => {
                let answer = self.channel.call(RANGE, message.freeze()).await?;
                let is_found = !messages::decode::<RangeResponse>(&answer).map_err(CallError::Failed)?.kvs.is_empty();
                is_found.then_some(()).ok_or_else(|| CallError::Failed(anyhow::anyhow!("a value was not found")))
            }
        }
    }
}

impl Line for GrpcLine {
    fn issue(&self, begin: Instant, measured: bool) {
        if let Some(this) = self.this.upgrade() {
            tokio::task::spawn_local(this.client(Sent { begin, measured }));
        }
    }

    fn stop(&self) {
        self.stopping.set(true);
    }

    fn is_stopped(&self) -> bool {
        self.stopping.get()
    }

    fn in_progress(&self) -> usize {
        self.sent.borrow().len()
    }

    fn give_up(&self, now: Instant) -> u64 {
        let sent = self.sent.take();
        sent.values().filter(|sent| sent.measured).for_each(|sent| self.meter.record(sent.begin, now));
        sent.len() as u64
    }

    /// Not counted on this connection.
    fn bytes(&self) -> Option<(u64, u64)> {
        None
    }

    /// Only stops sending: the connection ends with the task that carries its bytes.
    fn close(&self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_read_from_the_headers() {
        let mut headers = HeaderMap::new();
        assert!(Status::read(&headers).is_err());
        headers.insert("grpc-status", HeaderValue::from_static("8"));
        headers.insert("grpc-message", HeaderValue::from_static("etcdserver: too many requests"));
        let status = Status::read(&headers).unwrap();
        assert_eq!((status.code, status.message.as_str()), (EXHAUSTED, "etcdserver: too many requests"));
        headers.insert("grpc-status", HeaderValue::from_static("x"));
        assert!(Status::read(&headers).is_err());
    }
}
