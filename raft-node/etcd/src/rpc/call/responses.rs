//! The body of a call with a stream of responses.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, Stream};
use hyper::body::Frame;
use raft_net::ports::Mark;
use raft_node_kv::service::Error;
use raft_node_runtime::request_log::Summary;

use super::{Call, leaderless};
use crate::api::Messages;
use crate::base::gate::Gate;
use crate::rpc::format::Streamed;
use crate::rpc::frames::Frames;

pub(super) struct Responses<T> {
    /// `None` after the last frame, which the client may never take.
    open: Option<Open<T>>,
    /// Reports the stream as held back from each of its frames until the next one is asked for.
    held_back: Option<Mark>,
    call: Arc<Call>,
}

struct Open<T> {
    frames: Frames<T>,
    /// Returns why the stream must end early.
    interruption: BoxFuture<'static, Error>,
    interruption_gate: Gate,
}

async fn interruption(call: Arc<Call>) -> Error {
    let Call { client, needs_leader, need, .. } = &*call;
    tokio::select! {
        () = client.api.stopping() => Error::Stopped,
        () = leaderless(client), if *needs_leader => Error::NoLeader,
        failure = client.loses(need.as_slice()), if need.is_some() => failure.into(),
    }
}

impl<T: Streamed> Responses<T> {
    pub(super) fn new(call: Arc<Call>, messages: Messages<T>) -> Self {
        let open = Open {
            frames: Frames::new(call.format, call.client.buffered.clone(), messages),
            interruption: Box::pin(interruption(call.clone())),
            interruption_gate: Gate::new(),
        };
        Responses { open: Some(open), held_back: None, call }
    }
}

impl<T: Streamed> Stream for Responses<T> {
    type Item = Frame<Bytes>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        let Responses { open, held_back, call } = self.get_mut();
        *held_back = None;
        let Some(Open { frames, interruption, interruption_gate }) = open else { return Poll::Ready(None) };
        let next = match interruption_gate.poll(context, |context| interruption.poll_unpin(context)) {
            Poll::Ready(error) => Err(error.into()),
            Poll::Pending => ready!(frames.poll_next(context)),
        };
        let frame = match next {
            Ok(data) => Some(Frame::data(data)),
            Err(status) => {
                *open = None;
                call.client.audit_denial(&status, || Summary::of(call.method));
                call.started.as_ref().inspect(|started| started.end_with(status.code()));
                call.format.end(&status)
            }
        };
        *held_back = call.is_serving().then(|| call.client.activity.held_back());
        Poll::Ready(frame)
    }
}
