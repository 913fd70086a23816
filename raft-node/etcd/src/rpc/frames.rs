//! The frames that carry the messages of a stream.
//!
//! Small messages of gRPC that are ready together share a frame of HTTP/2. A frame costs both ends more than a small
//! message does, and one change may make thousands of messages on a stream.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use tonic::Code;

use super::format::{Format, PREFIX, Streamed};
use super::reply::forced;
use crate::api::{Messages, SMALL_BYTES};
use crate::base::blocking::{self, LARGE_BYTES};
use crate::base::budget::Budget;
use crate::base::errors::Status;
use crate::base::gate::Gate;

pub(super) struct Frames<T> {
    format: Format,
    /// Counts the large frames. The source of the messages has waited for memory already.
    buffered: Arc<Budget>,
    messages: Messages<T>,
    /// Each frame ends with a poll that finds no more messages, and the library for HTTP then asks again.
    gate: Gate,
    /// The next frame, if it has been taken from `messages` already.
    next: Option<Next>,
}

enum Next {
    Ready(Result<Bytes, Status>),
    /// A large message is encoded on another thread.
    Encoding(BoxFuture<'static, Result<Bytes, Status>>),
}

impl<T: Streamed> Frames<T> {
    pub(super) fn new(format: Format, buffered: Arc<Budget>, messages: Messages<T>) -> Self {
        Frames { format, buffered, messages, gate: Gate::new(), next: None }
    }

    /// The data of the next frame, or else the status with which the stream ends. It never waits for more messages to join.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        if self.next.is_none() {
            let joined = self.join(context);
            if !joined.is_empty() {
                return Poll::Ready(Ok(joined.into()));
            }
        }
        if let Some(Next::Encoding(encoding)) = &mut self.next {
            self.next = Some(Next::Ready(ready!(encoding.poll_unpin(context))));
        }
        match self.next.take() {
            Some(Next::Ready(frame)) => Poll::Ready(frame),
            _ => Poll::Pending,
        }
    }

    /// Encodes the small messages that are ready, up to a size that does not count as buffered. Anything else that follows
    /// them goes to `next`.
    fn join(&mut self, context: &Context<'_>) -> Vec<u8> {
        let mut joined = Vec::new();
        while let Poll::Ready(next) = self.gate.poll(context, |context| self.messages.poll_next_unpin(context)) {
            let message = match next.unwrap_or_else(|| Err(Status::new(Code::Ok, ""))) {
                Ok(message) => message,
                Err(status) => {
                    self.next = Some(Next::Ready(Err(status)));
                    break;
                }
            };
            let length = message.length();
            // Clients of the gateway take each chunk for one message.
            if self.format == Format::Json || joined.len() + PREFIX + length > SMALL_BYTES {
                self.next = Some(self.alone(message, length));
                break;
            }
            message.append_to(&mut joined, self.format, length);
        }
        joined
    }

    /// A frame of its own for a message of this `length`. It counts as buffered from now on.
    fn alone(&self, message: T, length: usize) -> Next {
        let format = self.format;
        let encode = move || {
            let mut bytes = Vec::new();
            message.append_to(&mut bytes, format, length);
            bytes
        };
        if length <= LARGE_BYTES {
            return Next::Ready(Ok(forced(&self.buffered, encode())));
        }
        let buffered = self.buffered.clone();
        let charge = buffered.force(length);
        let encoded = blocking::run(true, move || {
            let _charge = charge;
            encode()
        });
        Next::Encoding(Box::pin(async move { Ok(forced(&buffered, encoded.await?)) }))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;
    use std::task::Waker;

    use futures_util::stream::{self, Stream};

    use super::*;

    /// A message that takes so many bytes with its prefix.
    struct Filler(usize);

    impl Streamed for Filler {
        fn length(&self) -> usize {
            self.0 - PREFIX
        }

        fn append_to(&self, bytes: &mut Vec<u8>, _: Format, _: usize) {
            bytes.resize(bytes.len() + self.0, 7);
        }
    }

    fn frames(format: Format, lengths: impl Stream<Item = usize> + Send + 'static) -> Frames<Filler> {
        Frames::new(format, Budget::new(0), lengths.map(|length| Ok(Filler(length))).boxed())
    }

    async fn frame_lengths(format: Format, messages: Vec<usize>) -> Vec<usize> {
        let mut frames = frames(format, stream::iter(messages));
        let mut lengths = Vec::new();
        while let Ok(data) = poll_fn(|context| frames.poll_next(context)).await {
            lengths.push(data.len());
        }
        lengths
    }

    #[tokio::test]
    async fn small_messages_of_grpc_are_joined_and_the_order_stays() {
        let messages = vec![10, 20, SMALL_BYTES + 1, SMALL_BYTES - 10, 10, 2 * LARGE_BYTES, 40, 50];
        let joined = [30, SMALL_BYTES + 1, SMALL_BYTES, 2 * LARGE_BYTES, 90];
        assert_eq!(frame_lengths(Format::Grpc, messages.clone()).await, joined);
        assert_eq!(frame_lengths(Format::Json, messages.clone()).await, messages);
    }

    #[test]
    fn a_large_message_counts_as_buffered_while_it_waits_behind_small_ones() {
        for length in [2 * SMALL_BYTES, 2 * LARGE_BYTES] {
            let mut frames = frames(Format::Grpc, stream::iter([10, length]));
            assert!(frames.poll_next(&mut Context::from_waker(Waker::noop())).is_ready());
            assert!(frames.buffered.used() >= length - PREFIX);
        }
    }

    #[test]
    fn a_message_does_not_wait_for_the_next_which_is_asked_for_once() {
        let polls = Arc::new(AtomicUsize::new(0));
        let counted = polls.clone();
        let pending = stream::poll_fn(move |_| {
            counted.fetch_add(1, Relaxed);
            Poll::Pending
        });
        let mut frames = frames(Format::Grpc, stream::iter([10]).chain(pending));
        let mut context = Context::from_waker(Waker::noop());
        assert!(frames.poll_next(&mut context).is_ready());
        assert!(frames.poll_next(&mut context).is_pending());
        assert_eq!(polls.load(Relaxed), 1);
    }
}
