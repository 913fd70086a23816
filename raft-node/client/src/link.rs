//! One stream to one node, shared by all of the program's requests to it. Groups take turns, and the requests of each
//! group stay in order.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use foldhash::{HashMap, HashSet};
use parking_lot::{Mutex, MutexGuard};
use quinn::{Connection, ConnectionError, RecvStream, SendStream, VarInt};
use raft_core::{GroupId, NodeId};
use raft_net::{FairQueue, RequestStream, SendDepth, explain, harmless};
use raft_node_api::protocol::{CLOSE_TOO_MANY, FRAME_HEADER, FrameError, FrameReader, Request, Response};
use tokio::runtime::{self, Handle};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior};

use crate::delivery::Callers;
use crate::failure::Failure;
use crate::founding::Check;
use crate::pending::{Outcome, Pending, Waiter};
use crate::span::Span;

/// Longest response that is accepted by default, in bytes. Answers of our state machines stay far below.
pub(crate) const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// How many turns of the watchdog in a row must pass without a sign of life from the node before the link is given up.
/// They are turns of this program's own loop, so that a pause of this program is not taken for one of the node.
const SILENT_TURNS: u32 = 5;

/// Bytes of requests that may wait to be sent, about. Further requests wait before they are encoded: then those that
/// are given up meanwhile need not be sent.
const MAX_UNSENT_BYTES: usize = 16 << 20;
/// Further bytes for groups without a backlog, so that they do not wait for a busy one.
const RESERVE_BYTES: usize = 16 << 20;

/// Length of a request, in bytes, from which sending it may take longer than a node may be silent.
const LONG: usize = 16 << 10;
/// Datagrams received between two turns of the watchdog that show that a long request is being sent: they acknowledge
/// more than the short request for a sign of life.
const UPLOAD: u64 = 2;

/// A stream with requests in progress.
pub(crate) struct Link {
    /// The node at the other end.
    pub(crate) node: NodeId,
    /// `None` on the connection between two peers, which outlasts the link. Only the link's tasks hold that one, because it
    /// keeps the node's port in use.
    own_connection: Option<Connection>,
    state: Mutex<Traffic>,
    /// Wakes the writer.
    work: Arc<Notify>,
    /// Wakes the requests that wait for room in `out`.
    room: Notify,
    /// Wakes the watchdog.
    alarm: Notify,
    /// Tells the reader that the link is closed.
    end: Notify,
    /// Time between two turns of the watchdog.
    turn: Duration,
    /// The runtime of the link's tasks.
    runtime: runtime::Id,
    pub(crate) founding: Check,
}

#[derive(Default)]
struct Traffic {
    /// Requests that were not handed to the transport yet.
    out: FairQueue<Round>,
    /// Their bytes.
    unsent: usize,
    next_id: u64,
    waiting: HashMap<u64, Waiter>,
    /// The newest id when a long request was last handed to the transport, until there is a response to a later one: then
    /// the long one has arrived. (A response to itself does not show that: one that is too long is refused before all of
    /// it is there.)
    newest_long: Option<u64>,
    callers: Callers,
    /// A part of a response has arrived, and the rest has not.
    receiving: bool,
    /// Something arrived since the last turn of the watchdog.
    heard: bool,
    /// A request was given up, and nothing has arrived since.
    is_owed: bool,
    /// The watchdog makes no turns until the next request.
    dozes: bool,
    closed: Option<String>,
    /// When it was closed, if that was because the node's service has too many connections.
    turned_away: Option<Instant>,
}

/// Requests that leave together.
#[derive(Default)]
struct Round {
    frames: BytesMut,
    ids: Vec<u64>,
    /// One of them is [`LONG`].
    has_long: bool,
}

impl Traffic {
    /// Queues a request, and returns its id. `None` if it is too long for a frame.
    fn queue(&mut self, request: &Request) -> Option<u64> {
        let payload = match request {
            Request::Write { command: payload, .. } | Request::Read { query: payload, .. } => payload.len(),
            _ => 0,
        };
        let id = self.next_id;
        let round = self.out.push(request.group(), FRAME_HEADER + payload);
        let before = round.frames.len();
        request.encode_to(id, &mut round.frames)?;
        let length = round.frames.len() - before;
        round.ids.push(id);
        round.has_long |= length >= LONG;
        self.unsent += length;
        self.next_id += 1;
        Some(id)
    }

    /// The requests to hand to the transport next.
    fn take(&mut self) -> Option<Bytes> {
        let round = self.out.take()?;
        round.ids.clear();
        if std::mem::take(&mut round.has_long) {
            self.newest_long = Some(self.next_id - 1);
        }
        self.unsent -= round.frames.len();
        Some(round.frames.split().freeze())
    }

    /// Drops the requests that were not handed to the transport, and returns their ids.
    fn discard_unsent(&mut self) -> HashSet<u64> {
        let mut out = std::mem::take(&mut self.out);
        self.unsent = 0;
        std::iter::from_fn(|| out.take().map(std::mem::take)).flat_map(|round| round.ids).collect()
    }

    /// Whether a request for `group` may be queued: see [`MAX_UNSENT_BYTES`].
    fn has_room(&self, group: GroupId) -> bool {
        self.unsent < MAX_UNSENT_BYTES || self.unsent < MAX_UNSENT_BYTES + RESERVE_BYTES && !self.out.has_backlog(group)
    }

    /// Whether the node has nothing to say, so that its silence does not count. Requests that were given up count, too:
    /// otherwise a caller with less patience than the watchdog would keep it from ever noticing a dead node.
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && !self.is_owed
    }
}

impl Link {
    /// Opens the stream on a fresh connection. The link is given up when an answer is owed and nothing at all arrives for `silence`,
    /// or when a response has more than `max_response_bytes`.
    pub(crate) async fn open(
        node: NodeId,
        connection: Connection,
        silence: Duration,
        max_response_bytes: usize,
    ) -> Result<Arc<Link>, String> {
        let stream = connection.open_bi().await.map_err(|e| explain(&e))?;
        Ok(Self::start(node, connection, true, stream, silence, max_response_bytes))
    }

    /// A link on a stream of the connection to a peer.
    pub(crate) fn of_peer(node: NodeId, stream: RequestStream, silence: Duration) -> Arc<Link> {
        let RequestStream { connection, send, recv, .. } = stream;
        Self::start(node, connection, false, (send, recv), silence, MAX_RESPONSE_BYTES)
    }

    fn start(
        node: NodeId,
        connection: Connection,
        owns_connection: bool,
        (send, recv): (SendStream, RecvStream),
        silence: Duration,
        max_response_bytes: usize,
    ) -> Arc<Link> {
        let (work, room, alarm, end) = Default::default();
        let (turn, runtime) = ((silence / SILENT_TURNS).max(Duration::from_millis(1)), Handle::current().id());
        let link = Arc::new(Link {
            node,
            own_connection: owns_connection.then(|| connection.clone()),
            state: Mutex::default(),
            work,
            room,
            alarm,
            end,
            turn,
            runtime,
            founding: Check::default(),
        });
        let writer = tokio::spawn(link.clone().write(connection.clone(), ResetOnDrop(send)));
        let reading = CloseOnDrop(link.clone());
        tokio::spawn(async move {
            let why = reading.0.read(&connection, recv, silence, max_response_bytes).await;
            reading.0.close(&why);
            writer.abort();
        });
        link
    }

    /// Waits for [`room`](Self::room), until `end` at most.
    pub(crate) async fn room_by(&self, group: GroupId, end: Instant) -> Result<(), Failure> {
        if self.is_ready(group) || tokio::time::timeout_at(end, self.room(group)).await.is_ok() {
            return Ok(());
        }
        Err(Failure::NotSent(self.node, "send buffer full".into()))
    }

    /// Waits until a request for `group` may be queued.
    async fn room(&self, group: GroupId) {
        loop {
            let mut room = pin!(self.room.notified());
            // From here on no wake-up is missed.
            room.as_mut().enable();
            if self.lock().has_room(group) {
                return;
            }
            room.await;
        }
    }

    /// Whether the link is open, and has [`room`](Self::room).
    pub(crate) fn is_ready(&self, group: GroupId) -> bool {
        let state = self.lock();
        state.closed.is_none() && state.has_room(group)
    }

    /// Sends a request once, and waits for the response during `span`, which begins now. While a response is arriving,
    /// perhaps a large one over a slow link, the span is renewed, up to `end`.
    pub(crate) async fn ask(&self, request: &Request, mut span: Span, end: Instant) -> Outcome {
        if span.start >= end {
            // Its outcome would be unknown.
            return Err(Failure::NotSent(self.node, "there was no time left to ask it".into()));
        }
        let length = span.end.saturating_duration_since(span.start).max(self.turn);
        let mut call = self.call(request)?;
        loop {
            match call.outcome(span).await {
                Some(outcome) => return outcome,
                // The other responses wait behind the one that is arriving.
                None if span.end < end && self.lock().receiving => {
                    span = Span::from_now(length);
                    span.end = span.end.min(end);
                }
                None => return Err(Failure::InDoubt(self.node, "no reply in time".into())),
            }
        }
    }

    fn call(&self, request: &Request) -> Result<Call<'_>, Failure> {
        let (mut waiter, pending) = Waiter::new(self.node);
        let (id, wake) = {
            let mut state = self.lock();
            if let Some(why) = &state.closed {
                return Err(Failure::NotSent(self.node, why.clone()));
            }
            let is_first = state.unsent == 0;
            let Some(id) = state.queue(request) else {
                return Err(Failure::NotSent(self.node, "the request is longer than a frame can be".into()));
            };
            state.heard |= state.is_idle();
            if self.own_connection.is_none() {
                waiter.runtime = state.callers.note(self.runtime);
            }
            let caller = waiter.runtime;
            state.waiting.insert(id, waiter);
            if std::mem::take(&mut state.dozes) {
                self.alarm.notify_one();
            }
            (id, state.callers.wake_writer(caller, is_first))
        };
        wake.carry_out(&self.work);
        Ok(Call { link: self, id, pending, is_over: false })
    }

    /// Whether the watchdog's next turn comes well within `time`. A caller on another runtime cannot count on that: the
    /// link's runtime may stand still while its own goes on.
    fn turns_within(&self, time: Duration) -> bool {
        self.turn <= time / 2 && Handle::try_current().is_ok_and(|current| current.id() == self.runtime)
    }

    /// Whether the link is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed.is_some()
    }

    /// When and why the node's service has refused the link, if it has. That shows only after the link has been opened.
    pub(crate) fn refusal(&self) -> Option<(Instant, String)> {
        let state = self.lock();
        Some((state.turned_away?, state.closed.clone()?))
    }

    /// Closes the stream, and the connection if that is its own; all waiting requests fail with `why`.
    pub(crate) fn close(&self, why: &str) {
        let is_turned_away = matches!(self.own_connection.as_ref().and_then(Connection::close_reason),
            Some(ConnectionError::ApplicationClosed(close)) if close.error_code == CLOSE_TOO_MANY.into());
        let (waiting, unsent) = {
            let mut state = self.lock();
            if state.closed.is_none() {
                (state.closed, state.turned_away) = (Some(why.to_owned()), is_turned_away.then(Instant::now));
            }
            (std::mem::take(&mut state.waiting), state.discard_unsent())
        };
        self.room.notify_waiters();
        if let Some(connection) = &self.own_connection {
            connection.close(VarInt::from_u32(0), why.as_bytes());
        }
        self.end.notify_one();
        for (id, waiter) in waiting {
            let error = if is_turned_away || unsent.contains(&id) { Failure::NotSent } else { Failure::InDoubt };
            waiter.end(Err(error(self.node, why.to_owned())));
        }
    }

    async fn write(self: Arc<Self>, connection: Connection, mut send: ResetOnDrop) {
        let mut depth = SendDepth::default();
        let mut chunks = Vec::new();
        loop {
            if depth.is_deep(&connection) && self.lock().out.is_contended() {
                depth.drained(&connection, &send.0).await;
            }
            let Some(frames) = self.take() else {
                self.work.notified().await;
                continue;
            };
            chunks.clear();
            chunks.push(frames);
            depth.track(&mut chunks);
            if let Err(error) = send.0.write_all_chunks(&mut chunks).await {
                // If the whole connection is lost, the reader finds out as well, and may have responses to hand out
                // before it closes the link.
                if connection.close_reason().is_none() {
                    self.close(&lost(&connection, &error));
                }
                return;
            }
        }
    }

    /// Takes the next requests to send, and wakes those that wait for room: their groups may have no backlog any more.
    fn take(&self) -> Option<Bytes> {
        let mut state = self.lock();
        let was_full = state.unsent >= MAX_UNSENT_BYTES;
        let frames = state.take();
        if was_full {
            self.room.notify_waiters();
        }
        frames
    }

    /// Hands out responses until the connection ends; returns why it did.
    async fn read(
        &self,
        connection: &Connection,
        mut recv: RecvStream,
        silence: Duration,
        max_response_bytes: usize,
    ) -> String {
        let mut reader = FrameReader::new(max_response_bytes);
        let mut chunks = [const { Bytes::new() }; 32];
        let mut turn = tokio::time::interval(self.turn);
        turn.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut silent_turns, mut datagrams, mut dozes) = (0, 0, false);
        let mut reminded_at = Instant::now();
        let mut end = pin!(self.end.notified());
        loop {
            tokio::select! {
                biased;
                read = recv.read_chunks(&mut chunks) => match read {
                    Ok(Some(count)) => {
                        chunks[..count].iter_mut().for_each(|c| reader.push(&std::mem::take(c)));
                        if let Err(why) = self.deliver(&mut reader) {
                            return why;
                        }
                        // Responses that never cease hold up the turns, but must not hold up the reminders.
                        if reminded_at.elapsed() > self.turn {
                            reminded_at = self.remind();
                        }
                    }
                    Ok(None) => return "the node closed the stream".into(),
                    Err(error) => return lost(connection, &error),
                },
                () = &mut end => return "the link was closed".into(),
                () = self.alarm.notified(), if dozes => dozes = false,
                _ = turn.tick(), if !dozes => {
                    // The node cannot answer a long request before it has all of it, nor the request for a sign of life
                    // behind it.
                    let before = std::mem::replace(&mut datagrams, connection.stats().udp_rx.datagrams);
                    let uploads = datagrams - before >= UPLOAD && self.lock().newest_long.is_some();
                    silent_turns = if self.expects_a_sign() && !uploads { silent_turns + 1 } else { 0 };
                    if silent_turns >= SILENT_TURNS {
                        return format!("the node has been silent for {} ms", silence.as_millis());
                    }
                    reminded_at = self.remind();
                    dozes = self.dozes_off();
                }
            }
        }
    }

    /// Has the requests that wait set their timers. Returns the present time.
    fn remind(&self) -> Instant {
        self.lock().waiting.values_mut().for_each(Waiter::remind);
        Instant::now()
    }

    /// Whether an answer is owed and nothing has arrived since the last turn; then the node is asked for a sign of life. Its
    /// loop answers that even when its disk or its majority is slow.
    fn expects_a_sign(&self) -> bool {
        let mut state = self.lock();
        if std::mem::take(&mut state.heard) || state.is_idle() {
            return false;
        }
        // No one waits for this id, so its response is dropped.
        state.queue(&Request::Status { group: GroupId::FIRST });
        drop(state);
        self.work.notify_one();
        true
    }

    /// Whether there is nothing to watch. Then the next request wakes the watchdog.
    fn dozes_off(&self) -> bool {
        let mut state = self.lock();
        state.dozes = state.is_idle();
        state.dozes
    }

    fn deliver(&self, reader: &mut FrameReader) -> Result<(), String> {
        let mut state = self.lock();
        (state.heard, state.is_owed) = (true, false);
        let mut delivery = state.callers.delivery();
        loop {
            match reader.next_frame() {
                Ok(None) => {
                    state.receiving = reader.has_part();
                    delivery.finish();
                    return Ok(());
                }
                Ok(Some(frame)) => {
                    state.newest_long.take_if(|long| frame.id > *long);
                    let Some(waiter) = state.waiting.remove(&frame.id) else { continue };
                    let mut response = frame.into_response().map_err(|e| format!("the node sent nonsense: {e}"))?;
                    if let Response::BadRequest(text)
                    | Response::Refused { why: text, .. }
                    | Response::NotLeader { hint: Some((_, text)) } = &mut response
                    {
                        *text = harmless(text);
                    }
                    delivery.add(waiter, response);
                }
                // Only this response is lost: there are others on the connection.
                Err(FrameError::TooLong { length, limit }) => {
                    let Some(id) = reader.skip_frame() else {
                        state.receiving = true;
                        return Ok(());
                    };
                    if let Some(waiter) = state.waiting.remove(&id) {
                        let why = format!("it has {length} bytes, and the limit is {limit}");
                        waiter.end(Err(Failure::ReplyTooLong(self.node, why)));
                    }
                }
                Err(error) => return Err(format!("the node sent nonsense: {error}")),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Traffic> {
        self.state.lock()
    }
}

/// Why the connection is gone, as the other end put it if it did; `error` by itself does not say.
fn lost(connection: &Connection, error: &dyn std::error::Error) -> String {
    match connection.close_reason() {
        Some(reason) => format!("connection lost: {}", explain(&reason)),
        None => format!("connection lost: {error}"),
    }
}

/// Closes the link also if its task is dropped or panics: nobody would remind the requests that wait.
struct CloseOnDrop(Arc<Link>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close("the connection's task has ended");
    }
}

/// Discards what the stream has not sent. Otherwise that would take up a peer's connection beside the next stream.
struct ResetOnDrop(SendStream);

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        // An error means that the stream has ended already.
        let _ = self.0.reset(VarInt::from_u32(0));
    }
}

/// A request in progress. Dropping it abandons the request, which may be carried out all the same.
struct Call<'a> {
    link: &'a Link,
    id: u64,
    pending: Pending,
    /// Whoever has ended it has taken it out of [`Traffic::waiting`].
    is_over: bool,
}

impl Call<'_> {
    /// Waits for the outcome during `span`, which begins now. After `None` it may be called again.
    async fn outcome(&mut self, span: Span) -> Option<Outcome> {
        let will_be_reminded = self.link.turns_within(span.end.saturating_duration_since(span.start));
        let outcome = self.pending.until(span.end, will_be_reminded).await;
        self.is_over = outcome.is_some();
        outcome
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            let mut state = self.link.lock();
            state.is_owed |= state.waiting.remove(&self.id).is_some();
        }
    }
}

#[cfg(test)]
mod tests;
