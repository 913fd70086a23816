//! The body of a call, which is read either when the call asks for data, or ahead of that.
//!
//! The library for HTTP/2 counts each unread frame as up to 256 bytes, and ends the connection if they come to half of
//! its window. A keep-alive is a frame of 7 to 16 bytes, so a stream's window holds far more of them than that. Therefore
//! a stream of requests is read ahead, into pieces that take hardly more memory than their bytes.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::sync::{mpsc, oneshot};

use crate::base::budget::{Budget, Charge};

/// A piece takes no more frames once it has so many bytes.
const PIECE_BYTES: usize = 16 << 10;
/// Memory that a piece takes besides its bytes, roughly.
const PIECE_OVERHEAD: usize = 128;

type Data = Result<Bytes, hyper::Error>;

pub(crate) enum RequestBody {
    OnDemand(Incoming),
    ReadAhead(mpsc::UnboundedReceiver<Piece>),
}

/// Data that has been read ahead.
pub(crate) struct Piece {
    data: Data,
    /// `None` if the budget was used up.
    _charge: Option<Charge>,
    /// Tells the reader, by being dropped, that a piece beyond the budget has been taken.
    _taken: Option<oneshot::Sender<()>>,
}

impl RequestBody {
    /// Returns the body, and the reader that fills it. While `budget` is used up, the reader is at most one piece ahead.
    pub(crate) fn read_ahead<S>(frames: S, budget: Arc<Budget>) -> (Self, impl Future<Output = ()> + use<S>)
    where
        S: Stream<Item = Data> + Unpin,
    {
        let (pieces, received) = mpsc::unbounded_channel();
        let reader = async move {
            tokio::select! {
                () = pieces.closed() => {}
                () = read_pieces(frames, &budget, &pieces) => {}
            }
        };
        (RequestBody::ReadAhead(received), reader)
    }

    /// The next data, which may be empty. Returns `None` at the end of the body.
    pub(crate) async fn next(&mut self) -> Option<Data> {
        match self {
            RequestBody::OnDemand(body) => Some(body.frame().await?.map(|frame| frame.into_data().unwrap_or_default())),
            RequestBody::ReadAhead(pieces) => Some(pieces.recv().await?.data),
        }
    }

    /// Reads to the end of the body, or to its first error.
    pub(crate) async fn skip(mut self) {
        while let Some(Ok(_)) = self.next().await {}
    }
}

async fn read_pieces(
    frames: impl Stream<Item = Data> + Unpin,
    budget: &Arc<Budget>,
    pieces: &mpsc::UnboundedSender<Piece>,
) {
    let mut frames = frames.fuse();
    let mut failure = None;
    while let Some(bytes) = poll_fn(|context| poll_piece(&mut frames, &mut failure, context)).await {
        // Sending fails only if the body has been dropped, which ends the reader.
        if let Some(charge) = budget.charge(bytes.len() + PIECE_OVERHEAD) {
            let _ = pieces.send(Piece { data: Ok(bytes), _charge: Some(charge), _taken: None });
        } else {
            let (taken, is_taken) = oneshot::channel();
            let _ = pieces.send(Piece { data: Ok(bytes), _charge: None, _taken: Some(taken) });
            let _ = is_taken.await;
        }
    }
    if let Some(error) = failure {
        let _ = pieces.send(Piece { data: Err(error), _charge: None, _taken: None });
    }
}

/// Joins the frames that have arrived. Returns `None` at their end, and after an error, which goes to `failure`.
fn poll_piece(
    frames: &mut (impl Stream<Item = Data> + Unpin),
    failure: &mut Option<hyper::Error>,
    context: &mut Context<'_>,
) -> Poll<Option<Bytes>> {
    let mut bytes = Vec::new();
    while bytes.len() < PIECE_BYTES && failure.is_none() {
        let next = frames.poll_next_unpin(context);
        if next.is_pending() && !bytes.is_empty() {
            break;
        }
        match ready!(next) {
            Some(Ok(data)) => bytes.extend_from_slice(&data),
            Some(Err(error)) => *failure = Some(error),
            None => break,
        }
    }
    // Boxing gives spare capacity back.
    Poll::Ready(if bytes.is_empty() { None } else { Some(bytes.into_boxed_slice().into()) })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use futures_util::{FutureExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn small_frames_are_read_ahead_only_within_the_budget_and_arrive_in_order() {
        const COUNT: u32 = 100_000;
        const LIMIT: usize = 100 << 10;
        let read = Cell::new(0);
        let frames = stream::iter(0..COUNT).map(|number| {
            read.set(read.get() + 4);
            Ok(Bytes::copy_from_slice(&number.to_be_bytes()))
        });
        let budget = Budget::new(LIMIT);
        let (mut body, reader) = RequestBody::read_ahead(frames, budget.clone());
        let mut reader = pin!(reader);
        assert!(reader.as_mut().now_or_never().is_none());
        assert!((LIMIT - PIECE_BYTES..=LIMIT + PIECE_BYTES).contains(&read.get()), "{} bytes", read.get());

        let mut received = Vec::new();
        let receiving = async {
            while let Some(data) = body.next().await {
                received.extend_from_slice(&data.unwrap());
            }
        };
        tokio::join!(reader, receiving);
        assert!(received.into_iter().eq((0..COUNT).flat_map(u32::to_be_bytes)));
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn the_reader_ends_with_its_body() {
        let (body, reader) = RequestBody::read_ahead(stream::pending(), Budget::new(0));
        drop(body);
        assert!(reader.now_or_never().is_some());
    }
}
