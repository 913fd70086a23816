//! Where the replies of one connection are collected: the raft loop and the applier's thread put them in, the
//! connection's writer takes them out, a batch at a time.
//!
//! Replies leave in the order in which they are ready, so the groups get no shares here.

mod tracker;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use raft_core::NodeId;
use raft_net::ports::{Activity, Mark};
use raft_node_api::protocol::{FRAME_HEADER, Request, Response, encode_done};
use tokio::sync::{Notify, OwnedSemaphorePermit};

pub(super) use self::tracker::Tracker;
use super::quota::Allowance;
use crate::base::requests::reply::{Outcome, ReplySink, RequestError};

/// When to repeat a request that was refused because its client has too many in progress. A client doubles that with
/// each refusal in a row.
const OVER_QUOTA: Duration = Duration::from_millis(10);
/// When to repeat a query whose answer was dropped, because the client has too many replies to take. How quickly it
/// takes them is unknown here; in this time a link of a few Gbit/s carries the bytes that may wait.
const UNTAKEN: Duration = Duration::from_millis(50);

/// Number of connections on which a client may leave as many replies untaken as the limit for one allows. Beyond that
/// total each connection has only [`SHARE`] bytes, so that one whose replies are taken is still served. Also the number
/// of large requests that a client may send at the same time.
pub(super) const CONNECTIONS: usize = 16;
/// Bytes of replies that may wait on each connection in any case. A request of which more than this has arrived counts
/// as large.
pub(super) const SHARE: usize = 64 << 10;

/// Longest reply to a write, in bytes, that is sent however many others wait. Longer ones are limited: there may be
/// thousands.
const SMALL: usize = 1 << 10;

/// Most bytes that are allocated in advance for replies.
const BLOCK: usize = 64 << 10;
/// Bytes of replies from which on their buffer does not grow any more, which would copy them. Another one is begun.
const GROWS_TO: usize = 1 << 10;

/// Tells where a node can be reached, for the hint in [`Response::NotLeader`].
pub(super) type AddressLookup = Arc<dyn Fn(NodeId) -> Option<String> + Send + Sync>;

/// The replies of one connection. The token of a request is the id that the client gave it.
pub(super) struct ConnectionSink {
    state: Mutex<SinkState>,
    /// Wakes the writer: there are replies, or there will be no more.
    replies: Notify,
    /// Wakes the reader: there is room for more replies, or no request is left in progress.
    room: Notify,
    /// What the client may have under way, here and on its other connections.
    allowance: Arc<Allowance>,
    /// Bytes of replies that may wait to be taken.
    reply_bytes: usize,
    addresses: AddressLookup,
    activity: Arc<Activity>,
}

/// Closes the sink when this is dropped.
pub(super) struct Closing(pub(super) Arc<ConnectionSink>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.close();
    }
}

#[derive(Default)]
struct SinkState {
    /// Replies that come before those in `out`, and the sum of their lengths.
    blocks: VecDeque<Bytes>,
    in_blocks: usize,
    out: BytesMut,
    /// Bytes that the writer has taken, and the transport has not taken yet.
    sending: usize,
    /// [`untaken`](Self::untaken) when the allowance was last told: it is told again before [`SHARE`] more have come.
    noted: usize,
    in_flight: usize,
    /// There while requests are in flight.
    serving: Option<Mark>,
    tracker: Option<Box<Tracker>>,
    reader_waits: bool,
    /// The client has finished: once all replies are taken, the writer is done.
    finishing: bool,
    /// The connection is gone: nobody will take replies any more.
    closed: bool,
}

impl ConnectionSink {
    pub(super) fn new(
        allowance: Arc<Allowance>,
        reply_bytes: usize,
        addresses: AddressLookup,
        activity: Arc<Activity>,
    ) -> Self {
        let (state, replies, room) = (Mutex::default(), Notify::new(), Notify::new());
        ConnectionSink { state, replies, room, allowance, reply_bytes, addresses, activity }
    }

    /// Has slow and large requests logged.
    pub(super) fn with_tracker(self, tracker: Option<Box<Tracker>>) -> Self {
        self.lock().tracker = tracker;
        self
    }

    pub(super) fn allowance(&self) -> &Allowance {
        &self.allowance
    }

    pub(super) fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// Waits until the client has taken enough of its replies to ask for more. `false` when nobody will take replies any more.
    pub(super) async fn room(&self) -> bool {
        loop {
            {
                let mut state = self.lock();
                if state.closed {
                    return false;
                }
                if state.queued() < self.room_for_answers() {
                    return true;
                }
                state.reader_waits = true;
            }
            // A wake-up between the check and here is kept by `Notify`.
            self.room.notified().await;
        }
    }

    /// Waits until this connection may receive the rest of a large request: a client sends only [`CONNECTIONS`] of them
    /// at the same time. The turn ends when the permit is dropped.
    pub(super) async fn turn(&self) -> OwnedSemaphorePermit {
        let turns = self.allowance.large_requests.clone();
        turns.acquire_owned().await.expect("nobody closes it")
    }

    /// Waits until every request has its reply.
    pub(super) async fn idle(&self) {
        loop {
            {
                let mut state = self.lock();
                if state.in_flight == 0 {
                    return;
                }
                state.reader_waits = true;
            }
            self.room.notified().await;
        }
    }

    /// Admits up to `wanted` more requests, as many as the client may have in progress. Returns how many; each of these
    /// will get a reply.
    pub(super) fn expect(&self, wanted: usize) -> usize {
        let taken = self.allowance.begin(wanted);
        let mut state = self.lock();
        state.in_flight += taken;
        if state.in_flight > 0 && state.serving.is_none() {
            state.serving = Some(self.activity.serving());
        }
        taken
    }

    /// Starts the clock for requests that are [expected](Self::expect).
    pub(super) fn track(&self, requests: &[(u64, Request)]) {
        if let Some(tracker) = &mut self.lock().tracker {
            tracker.begin(requests);
        }
    }

    /// Keeps a request that is [tracked](Self::track) out of the log of slow and large requests.
    pub(super) fn exempt(&self, id: u64) {
        if let Some(tracker) = &mut self.lock().tracker {
            tracker.exempt(id);
        }
    }

    /// Tells the client that there was no room for these requests, and when to retry.
    pub(super) fn refuse(&self, ids: &[u64]) {
        self.decline(ids, &Response::Busy { retry_after: OVER_QUOTA });
    }

    /// The response to requests that were not admitted by [`expect`](Self::expect), or do not need it (for the status).
    pub(super) fn decline(&self, ids: &[u64], response: &Response) {
        let mut state = self.lock();
        if !state.closed {
            ids.iter().for_each(|&id| response.encode_to(id, &mut state.out));
            self.note_growth(&mut state);
        }
    }

    /// The response to one of the requests announced with [`expect`](Self::expect).
    pub(super) fn respond(&self, id: u64, response: &Response) {
        let mut state = self.lock();
        if let Some(tracker) = &mut state.tracker {
            tracker.end(id, if let Response::Done(reply) = response { reply.len() } else { 0 });
        }
        if !state.closed {
            response.encode_to(id, &mut state.out);
            self.note_growth(&mut state);
        }
        self.settle(state, 1);
    }

    /// What is to be sent next; waits for it. `None` when there will be no more.
    pub(super) async fn take(&self) -> Option<Bytes> {
        loop {
            {
                let mut state = self.lock();
                let bytes = state.take();
                // What was taken before has been sent.
                state.sending = bytes.len();
                self.note(&mut state);
                if std::mem::take(&mut state.reader_waits) {
                    self.room.notify_one();
                }
                if !bytes.is_empty() {
                    return Some(bytes);
                }
                if state.finishing || state.closed {
                    return None;
                }
            }
            self.replies.notified().await;
        }
    }

    /// No more requests come: the writer ends when it has sent what there is.
    pub(super) fn finish(&self) {
        self.lock().finishing = true;
        self.replies.notify_one();
    }

    /// The connection is gone: replies are dropped from now on.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        (state.blocks, state.in_blocks, state.out, state.sending) = Default::default();
        self.note(&mut state);
        self.replies.notify_one();
        // The reader may wait for room that nobody will make.
        self.room.notify_one();
    }

    /// Appends the response for an outcome, or a short one in its place if too much waits already.
    fn add(&self, state: &mut SinkState, token: u64, outcome: &Outcome<'_>) {
        match outcome {
            // Rare: replies to writes are nearly always small. Within a session, the client gets this one by
            // repeating the write, unless it is too long to be kept.
            Outcome::Applied { reply, .. } if state.untaken() >= self.room_for_outcome(reply.len()) => {
                Response::Unknown.encode_to(token, &mut state.out);
            }
            Outcome::Applied { reply, .. } => state.done(token, reply),
            // Answers can be large. A client that asks faster than it takes them has to ask again.
            Outcome::Answered { .. } if state.untaken() >= self.room_for_answers() => {
                Response::Busy { retry_after: UNTAKEN }.encode_to(token, &mut state.out);
            }
            Outcome::Answered { answer } => state.done(token, answer),
            Outcome::Failed(error) => Response::from_error(error, &*self.addresses).encode_to(token, &mut state.out),
        }
        self.note_growth(state);
    }

    /// So many `requests` have their replies.
    fn settle(&self, mut state: MutexGuard<'_, SinkState>, requests: usize) {
        self.allowance.end(requests);
        state.in_flight = state.in_flight.saturating_sub(requests);
        if state.in_flight == 0 {
            state.serving = None;
        }
        if std::mem::take(&mut state.reader_waits) {
            self.room.notify_one();
        }
    }

    fn note_growth(&self, state: &mut SinkState) {
        if state.untaken() >= state.noted + SHARE {
            self.note(state);
        }
    }

    /// Tells the allowance how many bytes wait to be taken: the client's connections share a limit.
    fn note(&self, state: &mut SinkState) {
        let untaken = state.untaken();
        self.allowance.untaken(std::mem::replace(&mut state.noted, untaken), untaken);
    }

    /// Bytes of answers that may wait on this connection.
    fn room_for_answers(&self) -> usize {
        let all = self.reply_bytes.saturating_mul(CONNECTIONS);
        if self.allowance.all_untaken() < all { self.reply_bytes } else { self.reply_bytes.min(SHARE) }
    }

    /// Bytes that may wait already when the reply to a write is added. A reply that is dropped may be lost for good, so
    /// there is more room for it, the shorter it is.
    fn room_for_outcome(&self, length: usize) -> usize {
        let times = match length {
            _ if length <= SMALL => return usize::MAX,
            _ if length <= SHARE => 4,
            _ => 1,
        };
        self.room_for_answers().saturating_mul(times)
    }

    fn lock(&self) -> MutexGuard<'_, SinkState> {
        self.state.lock()
    }
}

impl SinkState {
    /// Bytes of replies that the writer has not taken.
    fn queued(&self) -> usize {
        self.in_blocks + self.out.len()
    }

    /// Bytes of replies that the transport has not taken.
    fn untaken(&self) -> usize {
        self.queued() + self.sending
    }

    /// Adds a [`Response::Done`].
    fn done(&mut self, id: u64, body: &[u8]) {
        let length = FRAME_HEADER + body.len();
        if self.out.capacity() - self.out.len() < length {
            self.make_room(length);
        }
        encode_done(id, body, &mut self.out);
    }

    /// Makes room for a reply of `length` bytes, and for one like it to each other request in progress.
    fn make_room(&mut self, length: usize) {
        if self.out.len() >= GROWS_TO {
            self.in_blocks += self.out.len();
            self.blocks.push_back(std::mem::take(&mut self.out).freeze());
        }
        self.out.reserve(length * self.in_flight.min(BLOCK / length).max(1));
    }

    /// The oldest replies; empty if there are none.
    fn take(&mut self) -> Bytes {
        if let Some(block) = self.blocks.pop_front() {
            self.in_blocks -= block.len();
            return block;
        }
        // There may have been thousands of small ones.
        self.blocks.shrink_to(16);
        // So many bytes at once are rare: their memory is not kept for the next replies.
        if self.out.len() > SHARE { std::mem::take(&mut self.out) } else { self.out.split() }.freeze()
    }
}

impl Drop for ConnectionSink {
    fn drop(&mut self) {
        self.close();
        // Requests that never got a responder, because the user's `Admission` panicked: nobody else ends them.
        let left = self.lock().in_flight;
        self.allowance.end(left);
    }
}

impl ReplySink for ConnectionSink {
    fn reply(&self, token: u64, outcome: Outcome<'_>) {
        self.reply_all(&[(token, outcome)]);
    }

    fn reply_all(&self, outcomes: &[(u64, Outcome<'_>)]) {
        let mut state = self.lock();
        if let Some(tracker) = &mut state.tracker {
            for (token, outcome) in outcomes {
                let reply_bytes = match outcome {
                    Outcome::Applied { reply: bytes, .. } | Outcome::Answered { answer: bytes } => bytes.len(),
                    Outcome::Failed(_) => 0,
                };
                tracker.end(*token, reply_bytes);
            }
        }
        if !state.closed {
            outcomes.iter().for_each(|(token, outcome)| self.add(&mut state, *token, outcome));
        }
        self.settle(state, outcomes.len());
    }

    fn flush(&self) {
        self.replies.notify_one();
    }

    fn refuses_answers(&self) -> Option<RequestError> {
        let state = self.lock();
        let is_useless = state.closed || state.untaken() >= self.room_for_answers();
        is_useless.then_some(RequestError::Busy { retry_after: UNTAKEN })
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{LogIndex, Term};

    use super::super::quota::Clients;
    use super::*;
    use crate::base::requests::reply::Responder;
    use raft_node_api::protocol::FrameReader;

    fn sink(requests: usize, reply_bytes: usize) -> Arc<ConnectionSink> {
        let addresses: AddressLookup = Arc::new(|id| (id.0 == 2).then(|| "two:1".into()));
        Arc::new(ConnectionSink::new(
            Clients::default().allowance("test", requests),
            reply_bytes,
            addresses,
            Activity::new(),
        ))
    }

    fn responses(bytes: &[u8]) -> Vec<(u64, Response)> {
        let mut reader = FrameReader::new(1 << 20);
        reader.push(bytes);
        std::iter::from_fn(|| reader.next_frame().unwrap().map(|f| (f.id, f.into_response().unwrap()))).collect()
    }

    /// Else one client could fill the memory with requests that it never finishes.
    #[tokio::test]
    async fn a_client_sends_only_so_many_large_requests_at_the_same_time() {
        let sink = sink(10, 1000);
        let mut turns = Vec::new();
        for _ in 0..CONNECTIONS {
            turns.push(sink.turn().await);
        }
        let mut next = std::pin::pin!(sink.turn());
        let waits = tokio::time::timeout(Duration::from_millis(10), &mut next).await.is_err();
        turns.pop();
        drop(next.await);
        assert!(waits);
    }

    /// In one buffer that grows, all of them would be copied again and again, under the lock.
    #[tokio::test]
    async fn many_answers_leave_in_order_in_blocks_and_all_count_until_then() {
        for (size, count) in [(300, 2000), (40_000, 15), (100_000, 6)] {
            let sink = sink(2000, 600_000);
            sink.expect(count);
            let answer = |id| Bytes::from(vec![id as u8; size]);
            (0..count as u64).for_each(|id| sink.reply(id, Outcome::Answered { answer: &answer(id) }));
            assert!(sink.refuses_answers().is_some());
            sink.finish();
            let mut got = Vec::new();
            while let Some(block) = sink.take().await {
                assert!(block.len() <= 2 * BLOCK, "{} bytes", block.len());
                got.extend(responses(&block));
            }
            assert!(sink.refuses_answers().is_none());
            let done = got.iter().take_while(|(id, response)| *response == Response::Done(answer(*id))).count();
            assert_eq!(done, 600_000_usize.div_ceil(size + FRAME_HEADER));
            assert!(got.iter().map(|(id, _)| *id).eq(0..count as u64));
        }
    }

    #[tokio::test]
    async fn replies_that_come_together_are_limited_and_counted_one_by_one() {
        let sink = sink(4, 500);
        sink.expect(4);
        sink.reply_all(&[1, 2, 3].map(|token| (token, Outcome::Answered { answer: &[0; 400] })));
        let got = responses(&sink.take().await.unwrap());
        assert!(matches!(got[..], [(1, Response::Done(_)), (2, Response::Done(_)), (3, Response::Busy { .. })]));
        assert_eq!(sink.lock().in_flight, 1);
        assert_eq!(sink.expect(4), 3);
    }

    #[test]
    fn room_is_made_for_the_requests_in_progress_within_a_block() {
        for (in_flight, length, room) in [(1, 300, 300), (64, 300, 19_200), (5000, 64, BLOCK), (9, 100_000, 100_000)] {
            let mut state = SinkState { in_flight, ..SinkState::default() };
            state.done(0, &vec![0; length - FRAME_HEADER]);
            assert_eq!(state.out.capacity(), room, "{in_flight} x {length}");
        }
    }

    #[tokio::test]
    async fn replies_leave_in_one_piece_and_make_room() {
        let sink = sink(2, 20);
        assert!(sink.room().await);
        assert_eq!(sink.expect(3), 2);
        sink.refuse(&[9]);
        let outcome = Outcome::Applied { term: Term(1), index: LogIndex(1), reply: b"a" };
        assert!(Responder::new(sink.clone(), 7).reply(outcome).is_some());
        Responder::new(sink.clone(), 8).fail(RequestError::NotLeader { hint: Some(NodeId(2)) });
        let waiting = tokio::spawn({
            let sink = sink.clone();
            async move { sink.room().await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished(), "the client has to take some first");
        let expected = vec![
            (9, Response::Busy { retry_after: Duration::from_millis(10) }),
            (7, Response::Done(Bytes::from_static(b"a"))),
            (8, Response::NotLeader { hint: Some((NodeId(2), "two:1".into())) }),
        ];
        assert_eq!(responses(&sink.take().await.unwrap()), expected);
        assert!(waiting.await.unwrap());
        assert_eq!(sink.expect(3), 2, "there is room again");
        (1..=2).for_each(|id| sink.respond(id, &Response::Unknown));
        assert!(sink.take().await.is_some());
        sink.idle().await;
        sink.finish();
        assert_eq!(sink.take().await, None);
    }

    #[tokio::test]
    async fn large_answers_are_bounded_but_outcomes_of_writes_are_not_dropped() {
        let sink = sink(10, 100);
        sink.expect(5);
        sink.reply(1, Outcome::Answered { answer: &[0; 400] });
        sink.reply(2, Outcome::Answered { answer: &[0; 200] });
        sink.reply(3, Outcome::Applied { term: Term(1), index: LogIndex(1), reply: b"w" });
        drop(Responder::new(sink.clone(), 4));
        sink.reply(5, Outcome::Applied { term: Term(1), index: LogIndex(2), reply: &[0; SMALL + 1] });
        let got = responses(&sink.take().await.unwrap());
        assert!(matches!(got[0].1, Response::Done(_)));
        assert_eq!(got[1], (2, Response::Busy { retry_after: UNTAKEN }));
        assert_eq!(got[2], (3, Response::Done(Bytes::from_static(b"w"))));
        assert_eq!(got[3], (4, Response::Unknown));
        assert_eq!(got[4], (5, Response::Unknown), "thousands of these would fill the memory");
    }

    /// Otherwise a client that opens hundreds of connections, and reads from none, would fill the memory.
    #[tokio::test]
    async fn connections_of_one_client_share_what_may_wait() {
        let (clients, limit) = (Clients::default(), 4 * SHARE);
        let connect = || {
            let sink = ConnectionSink::new(clients.allowance("test", 1000), limit, Arc::new(|_| None), Activity::new());
            sink.expect(100);
            sink
        };
        let answer = vec![0; SHARE];
        let fill = |sink: &ConnectionSink| {
            (0..8).for_each(|token| sink.reply(token, Outcome::Answered { answer: &answer }));
            sink.lock().untaken() / SHARE
        };
        let greedy: Vec<_> = (0..CONNECTIONS).map(|_| connect()).collect();
        assert!(greedy.iter().all(|sink| fill(sink) == 4), "as much as one connection may have");
        let late = connect();
        assert_eq!(fill(&late), 1, "it is served");
        assert!(late.take().await.is_some());
        assert_eq!(fill(&late), 1, "what is being sent counts");
        drop(greedy);
        let _ = late.take().await;
        assert_eq!(fill(&late), 4, "there is room again");
        drop(late);
        assert_eq!(connect().allowance.all_untaken(), 0);
    }

    /// If the user's `Admission` panics, the rest of that batch never gets a reply. These requests counted as in
    /// progress as long as the client had any connection, and in the end it was always told that the node was busy.
    #[test]
    fn requests_that_nobody_can_answer_end_with_their_connection() {
        let allowance = Clients::default().allowance("test", 2);
        let connect = || ConnectionSink::new(allowance.clone(), 1000, Arc::new(|_| None), Activity::new());
        assert_eq!(connect().expect(2), 2);
        assert_eq!(connect().expect(2), 2);
    }

    #[tokio::test]
    async fn a_closed_connection_keeps_nothing() {
        let sink = sink(1, 0);
        sink.expect(1);
        let waiting = tokio::spawn({
            let sink = sink.clone();
            async move { sink.room().await }
        });
        tokio::task::yield_now().await;
        sink.close();
        assert!(!waiting.await.unwrap());
        sink.reply(1, Outcome::Answered { answer: b"late" });
        assert_eq!(sink.take().await, None);
    }
}
