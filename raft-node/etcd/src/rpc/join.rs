//! Joins the small messages of a gRPC stream that are ready together into one frame of HTTP/2.
//!
//! A frame costs both ends more than a small message does, and one change may make thousands of messages on a stream.

use std::task::Poll;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, Stream, StreamExt as _};
use hyper::body::Frame;

use crate::api::SMALL_BYTES;

/// Never waits for more messages. A joined frame is small enough not to count as buffered.
pub(super) fn joined(frames: impl Stream<Item = Frame<Bytes>>) -> impl Stream<Item = Frame<Bytes>> {
    let mut frames = Box::pin(frames.fuse());
    // The frame that did not fit into the last one.
    let mut left_over = None;
    stream::poll_fn(move |context| {
        let mut bytes = BytesMut::new();
        loop {
            let next = match left_over.take() {
                Some(frame) => Poll::Ready(Some(frame)),
                None => frames.poll_next_unpin(context),
            };
            if let Poll::Ready(Some(frame)) = &next
                && let Some(data) = frame.data_ref().filter(|data| bytes.len() + data.len() <= SMALL_BYTES)
            {
                bytes.extend_from_slice(data);
                continue;
            }
            if bytes.is_empty() {
                return next;
            }
            if let Poll::Ready(frame) = next {
                left_over = frame;
            }
            return Poll::Ready(Some(Frame::data(bytes.freeze())));
        }
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use hyper::HeaderMap;

    use super::*;

    fn data(length: usize) -> Frame<Bytes> {
        Frame::data(vec![7; length].into())
    }

    #[tokio::test]
    async fn small_messages_are_joined_and_the_order_stays() {
        let frames = [1, 2, SMALL_BYTES + 1, SMALL_BYTES - 1, 1, 4, 5].map(data);
        let frames = stream::iter(frames).chain(stream::iter([Frame::trailers(HeaderMap::new())]));
        let lengths: Vec<_> = joined(frames).map(|frame| frame.data_ref().map(Bytes::len)).collect().await;
        assert_eq!(lengths, [Some(3), Some(SMALL_BYTES + 1), Some(SMALL_BYTES), Some(9), None]);
    }

    #[test]
    fn a_message_does_not_wait_for_the_next() {
        let mut frames = joined(stream::iter([data(1)]).chain(stream::pending()));
        assert!(frames.next().now_or_never().flatten().is_some());
    }
}
