//! The body of a response. It tells the connection's [`Activity`](raft_net::ports::Activity) which bytes the client has
//! yet to take.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use hyper::body::{Body, Frame, SizeHint};
use raft_net::ports::Mark;

use crate::api::Client;
use crate::base::budget::Charge;

pub(super) struct Answer<B> {
    body: B,
    client: Arc<Client>,
    has_begun: bool,
}

/// Data that the library for HTTP keeps until the client has room for them.
pub(super) struct Unread {
    bytes: Bytes,
    awaiting: Mark,
    /// The first data of a response count as an [awaited](Client::awaited) call.
    _call: Option<Charge>,
}

impl<B> Answer<B> {
    pub(super) fn new(body: B, client: Arc<Client>) -> Self {
        Answer { body, client, has_begun: false }
    }

    fn unread(&mut self, bytes: Bytes) -> Unread {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let call = is_first.then(|| self.client.awaited.force(1));
        Unread { bytes, awaiting: self.client.activity.awaiting(), _call: call }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Answer<B> {
    type Data = Unread;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Unread>, B::Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else { return Poll::Ready(None) };
        Poll::Ready(Some(frame.map(|frame| frame.map_data(|bytes| self.unread(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Buf for Unread {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.awaiting.activity().count_bytes(count);
    }
}
