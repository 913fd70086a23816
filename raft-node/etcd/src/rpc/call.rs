//! One call: how its requests are awaited, and how long its responses go on.

mod record;
mod responses;
mod stage;

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use parking_lot::Mutex;
use raft_net::ports::CLIENT_TIMEOUT;
use raft_node_kv::auth::Need;
use raft_node_kv::service::Error;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::Code;

use self::record::Record;
use self::responses::Responses;
pub(crate) use self::stage::Stage;
use super::body::RequestBody;
use super::format::{Format, Message, Response, Streamed};
use super::reply::{Reply, Unsent};
use super::request::{Compression, EncodedRequest, RequestReader};
use crate::api::{Client, Messages, SMALL_BYTES};
use crate::base::blocking;
use crate::base::budget::Charge;
use crate::base::errors::Status;
use crate::base::streams::Protection;
use crate::metrics::grpc::Started;

/// Most bytes of a request in a stream. These are all short, and there may be many streams.
const MAX_STREAMED: usize = 8 * SMALL_BYTES;
/// Election timeouts without a leader after which a stream ends that needs one.
const LEADERLESS_TIMEOUTS: u32 = 3;
/// The least time for that. With its default timeout of a second, etcd takes one to miss its leader, and then counts three.
const MIN_LEADERLESS: Duration = Duration::from_secs(4);

pub(crate) struct Call {
    pub(crate) client: Arc<Client>,
    pub(crate) method: &'static str,
    pub(crate) format: Format,
    pub(crate) compression: Compression,
    /// The client wants an error, and no wait, at a node without a leader.
    pub(crate) needs_leader: bool,
    /// What the route needs of the client. A stream ends when the client loses that.
    pub(crate) need: Option<Need>,
    /// Only the requests and the responses of a stream share it, and take the lock.
    pub(crate) stage: Mutex<Stage>,
    /// For a stream of requests, whose handler knows when it has work.
    pub(crate) protection: Option<Protection>,
    /// For a call without an end, which protects its connection as long as it lasts.
    pub(crate) lasting: Option<Arc<Charge>>,
    /// See [`wait_for_turn`](Self::wait_for_turn).
    pub(crate) takes_turns: bool,
    pub(crate) turn: Option<OwnedSemaphorePermit>,
    /// For a stream, which counts as ended when it is over, and not with its first response.
    pub(crate) started: Option<Arc<Started>>,
}

/// Hands the next data of a body to the reader. Returns `false` at its end.
async fn read_more(body: &mut RequestBody, reader: &mut RequestReader) -> Result<bool, Status> {
    let Some(data) = body.next().await else { return Ok(false) };
    reader.push(&data.map_err(|error| Status::new(Code::Cancelled, error.to_string()))?);
    Ok(true)
}

/// [`read_more`] for a request that has begun.
async fn read_rest(body: &mut RequestBody, reader: &mut RequestReader) -> Result<bool, Status> {
    timeout(CLIENT_TIMEOUT, read_more(body, reader)).await.map_err(|_| Error::TimedOut)?
}

struct Requests {
    /// There until the first request has arrived.
    call: Option<Arc<Call>>,
    body: RequestBody,
    reader: RequestReader,
    /// Bytes that were read and decoded since the stream last let other calls run.
    work: usize,
}

impl Requests {
    async fn next<T: Message>(&mut self) -> Result<Option<T>, Status> {
        // What has arrived at once may unpack to a thousand times its length.
        if self.work > MAX_STREAMED {
            self.work = 0;
            tokio::task::yield_now().await;
        }
        loop {
            if let Some(request) = self.reader.take()? {
                if let Some(call) = self.call.take() {
                    call.stage.lock().open(&call.client)?;
                }
                self.work += request.length();
                let decoded = blocking::run(request.is_slow(), move || request.decode()).await??;
                self.work += decoded.bytes;
                return Ok(Some(decoded.message));
            }
            // A client of gRPC may open a stream long before it has a request.
            let is_first_in_gateway = self.call.as_ref().is_some_and(|call| call.format == Format::Json);
            let has_more = if self.reader.buffered() > 0 || is_first_in_gateway {
                Box::pin(read_rest(&mut self.body, &mut self.reader)).await?
            } else {
                read_more(&mut self.body, &mut self.reader).await?
            };
            if !has_more {
                return self.reader.finish().map(|()| None);
            }
        }
    }
}

impl Call {
    /// Waits while the gateway has as many calls as it may have. A client of gRPC waits by itself.
    pub(crate) async fn wait_for_turn(&mut self) -> Result<(), Error> {
        let api = &self.client.api;
        let is_limited = self.format == Format::Json && self.takes_turns;
        let Some(calls) = api.gateway_calls.clone().filter(|_| is_limited) else { return Ok(()) };
        let _serving = self.client.activity.serving();
        self.turn = tokio::select! {
            permit = calls.acquire_owned() => permit.ok(),
            () = api.stopping() => return Err(Error::Stopped),
        };
        Ok(())
    }

    /// Reads and decodes the one request of a call. This is compiled for each type of request, and so does little.
    pub(crate) async fn request<T: Message>(&mut self, body: RequestBody) -> Result<(T, Option<Charge>), Status> {
        let (request, charge) = self.encoded_request(body).await?;
        let decoded = blocking::run(request.is_slow(), move || {
            let _charge = charge;
            request.decode()
        });
        let decoded = decoded.await??;
        // A request within its own limit is served by an idle node, however low the limit of the buffers is.
        let charge = self.client.charge(decoded.bytes.min(self.client.buffered.limit()))?;
        Ok((decoded.message, charge))
    }

    /// Reads the one request of a call. It counts as buffered from its first byte on, which tonic's reader would not allow.
    async fn encoded_request(&mut self, mut body: RequestBody) -> Result<(EncodedRequest, Option<Charge>), Status> {
        let mut reader = RequestReader::new(self.format, self.compression, self.client.api.max_request_bytes);
        let mut charge = None;
        let awaiting = self.client.activity.awaiting();
        let mut before = 0;
        while read_rest(&mut body, &mut reader).await? {
            drop(charge.take());
            let length = reader.buffered();
            awaiting.activity().count_bytes(length - std::mem::replace(&mut before, length));
            match reader.check_length(length).and_then(|()| Ok(self.client.charge(reader.reserved())?)) {
                Ok(new) => charge = new,
                Err(refusal) => {
                    drop(reader);
                    Box::pin(self.skip_rest(body)).await;
                    return Err(refusal);
                }
            }
        }
        drop(awaiting);
        self.stage.get_mut().begin(&self.client)?;
        // The wait is boxed, since most clusters have no limit on streams.
        if self.client.api.gateway_calls.is_some() {
            Box::pin(self.wait_for_turn()).await?;
        }
        Ok((reader.only()?, charge))
    }

    /// Reads a refused request to its end. Clients of the gateway lose a response that comes while they still send.
    async fn skip_rest(&self, body: RequestBody) {
        if self.format == Format::Json {
            let _ = timeout(CLIENT_TIMEOUT, body.skip()).await;
        }
    }

    /// Reads a stream of requests.
    pub(crate) fn requests<T: Message>(self: Arc<Self>, body: RequestBody) -> Messages<T> {
        let reader = RequestReader::new(self.format, self.compression, MAX_STREAMED);
        let requests = Requests { call: Some(self), body, reader, work: 0 };
        stream::try_unfold(requests, |mut requests| async move { Ok(requests.next().await?.map(|it| (it, requests))) })
            .boxed()
    }

    /// Has the `handler` carry out the one request of this call.
    pub(crate) async fn carry_out<Q: Message, R: Reply, F>(
        &self,
        request: Q,
        handler: impl FnOnce(Arc<Client>, Q) -> F,
    ) -> Result<R, Status>
    where
        F: Future<Output = Result<R, Status>>,
    {
        let mut record = Record::new(self.client.clone(), self.method, &request);
        let outcome = handler(self.client.clone(), request).await;
        match &outcome {
            Ok(reply) => record.reply_bytes = reply.length(),
            Err(status) => record.note_failure(status),
        }
        outcome
    }

    /// Fails if the reply is too large, or too much is buffered already.
    pub(crate) async fn response(&self, reply: impl Reply) -> Result<Response, Unsent> {
        reply.into_response(&self.client, self.format).await
    }

    /// Sends messages until they end or fail, the node stops, the client loses its right, or the node has no leader that the
    /// client needs.
    pub(crate) fn responses(self: Arc<Self>, messages: Messages<impl Streamed>) -> Response {
        self.format.respond(Responses::new(self, messages))
    }

    /// Whether this call keeps its connection from being displaced.
    fn is_serving(&self) -> bool {
        self.protection.as_ref().map_or_else(|| self.stage.lock().is_serving(), Protection::is_set)
    }
}

/// Returns when the node has been without a leader for long.
pub(crate) async fn leaderless(client: &Client) {
    let mut leader = client.kv_service().raft().leader();
    let longest = MIN_LEADERLESS.max(LEADERLESS_TIMEOUTS * client.api.node.election_timeout);
    while leader.wait_for(Option::is_none).await.is_ok() {
        if !timeout(longest, leader.wait_for(Option::is_some)).await.is_ok_and(|found| found.is_ok()) {
            break;
        }
    }
}
