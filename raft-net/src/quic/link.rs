//! One peer: its addresses, and the session with the queues of messages to it.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use bytes::Bytes;
use foldhash::HashMap;
use parking_lot::Mutex;
use quinn::Connection;
use raft_core::{Envelope, GroupId, Message, NodeId};
use tokio::sync::{Notify, OnceCell, Semaphore, watch};

use crate::ports::LogLimit;
use crate::quic::config::Limits;
use crate::quic::endpoint::Shared;
use crate::quic::fair::FairQueue;
use crate::quic::metrics::{NetMetrics, bump};
use crate::quic::refusal::Outage;
use crate::quic::tcp::is_tunnel;
use crate::wire::close::CloseCode;
use crate::wire::codec::{self, Channel, Preface};
use crate::wire::founding::Stated;
use crate::wire::frame::{FRAME_HEADER, FrameSink};
use crate::wire::incarnation::Incarnation;

/// A peer. Lives as long as the peer is configured; sessions come and go.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    address: Mutex<String>,
    /// Address of the last connection with the peer, whichever end dialled: nodes dial from their listening socket.
    seen_at: Mutex<Option<SocketAddr>>,
    /// The current session, used for sending. A newer one replaces it, never the other way round.
    session: Mutex<Option<Arc<Session>>>,
    stopped: watch::Sender<bool>,
    /// Code of the peer's last refusal. `None` once it has admitted this node.
    refused: Mutex<Option<CloseCode>>,
    /// Notified when the peer, which this node has to dial, makes contact itself because it was not dialled.
    knocked: Notify,
    /// Notified when such a peer knocks over TCP although it is connected: its packets are being lost.
    asks_for_tcp: Notify,
    /// Notified when the configured address has changed.
    moved: Notify,
    /// Permits for snapshot streams to the peer: as many as it accepts at a time, if it has the same limits.
    pub(crate) offers: Semaphore,
    /// Limits how often it is logged that the peer does not accept this node's certificate.
    pub(crate) alerts: LogLimit,
    /// Limits how often it is logged that many packets are lost.
    pub(crate) losses: LogLimit,
    pub(crate) outage: Mutex<Outage>,
    /// Bytes of the messages to the peer and from it, and the messages that could not be queued.
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) dropped: AtomicU64,
}

impl Link {
    pub(crate) fn new(peer: NodeId, address: String, limits: &Limits) -> Self {
        let (stopped, _) = watch::channel(false);
        Link {
            peer,
            address: Mutex::new(address),
            seen_at: Mutex::new(None),
            session: Mutex::new(None),
            stopped,
            refused: Mutex::new(None),
            knocked: Notify::new(),
            asks_for_tcp: Notify::new(),
            moved: Notify::new(),
            offers: Semaphore::new(limits.snapshot_streams() as usize),
            alerts: LogLimit::new(1),
            losses: LogLimit::new(1),
            outage: Mutex::default(),
            sent_bytes: 0.into(),
            received_bytes: 0.into(),
            dropped: 0.into(),
        }
    }

    /// The configured address.
    pub(crate) fn address(&self) -> String {
        self.address.lock().clone()
    }

    /// Addresses to dial, the likeliest first: where the peer was last seen, then the configured one.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let seen_at = self.seen_at.lock().map(|address| address.to_string());
        seen_at.into_iter().chain([self.address()]).collect()
    }

    /// Whether `ip` is a known address of the peer. Host names are not resolved.
    pub(crate) fn is_at(&self, ip: IpAddr) -> bool {
        let is_it =
            |address: &str| address.parse().is_ok_and(|at: SocketAddr| at.ip().to_canonical() == ip.to_canonical());
        self.addresses().iter().any(|address| is_it(address))
    }

    /// Sets the configured address. A new one is tried at once, unless there is a connection, which is kept.
    pub(crate) fn set_address(&self, address: &str) {
        let mut current = self.address.lock();
        if *current != address {
            address.clone_into(&mut current);
            *self.seen_at.lock() = None;
            self.moved.notify_one();
        }
    }

    /// Resolves when the configured address has changed.
    pub(crate) async fn moved(&self) {
        self.moved.notified().await;
    }

    /// Remembers the address of an authenticated connection with the peer.
    pub(crate) fn see_at(&self, address: SocketAddr) {
        *self.seen_at.lock() = Some(address);
    }

    /// Queues a message, or drops and counts it. Never blocks.
    pub(crate) fn post(&self, group: GroupId, envelope: &Envelope, limits: &Limits, metrics: &NetMetrics) {
        let is_queued = match &*self.session.lock() {
            Some(session) => session.lane(Channel::of(&envelope.body)).post(group, envelope, limits, metrics),
            None => {
                bump(&metrics.dropped_unconnected, 1);
                false
            }
        };
        if !is_queued {
            bump(&self.dropped, 1);
        }
    }

    /// Makes `session` the current one and returns the one before, if any. An error when the link is stopped.
    pub(crate) fn install(&self, session: &Arc<Session>) -> Result<Option<Arc<Session>>, Stopped> {
        let mut current = self.session.lock();
        // `stop` sets the flag before it takes this lock: so either the flag is seen here, or `stop` closes this
        // session.
        if self.is_stopped() { Err(Stopped) } else { Ok(current.replace(session.clone())) }
    }

    /// The current connection, if there is one.
    pub(crate) fn connection(&self) -> Option<Connection> {
        self.session.lock().as_ref().map(|session| session.connection.clone())
    }

    /// What the peer states of its founding, if there is a connection.
    pub(crate) fn stated(&self) -> Option<Stated> {
        self.session.lock().as_ref().map(|session| *session.stated.borrow())
    }

    /// Stops using `session`, if it is still in use.
    pub(crate) fn uninstall(&self, session: &Arc<Session>) -> bool {
        let mut current = self.session.lock();
        let is_current = current.as_ref().is_some_and(|current| Arc::ptr_eq(current, session));
        if is_current {
            *current = None;
        }
        is_current
    }

    /// Remembers that the peer has refused this node (`Some`), or admitted it (`None`). Returns the value before.
    pub(crate) fn note_refusal(&self, code: Option<CloseCode>) -> Option<CloseCode> {
        std::mem::replace(&mut *self.refused.lock(), code)
    }

    /// Whether the peer's last answer was a refusal.
    pub(crate) fn is_refused(&self) -> bool {
        self.refused.lock().is_some()
    }

    /// Notes that the peer wants to be dialled: `knock` is the connection that it has made to say so. While the link has a
    /// connection, only a knock over TCP counts.
    pub(crate) fn knock(&self, knock: &Connection) {
        if self.connection().is_none() {
            self.knocked.notify_one();
        } else if is_tunnel(knock.remote_address()) {
            self.asks_for_tcp.notify_waiters();
        }
    }

    /// Resolves when the peer next asks to be dialled over TCP, in place of the connection that it has.
    pub(crate) async fn asked_for_tcp(&self) {
        self.asks_for_tcp.notified().await;
    }

    /// Resolves when the peer wants to be dialled.
    pub(crate) async fn knocked(&self) {
        self.knocked.notified().await;
    }

    /// Ends the session and all dialling, for good.
    pub(crate) fn stop(&self, code: CloseCode, reason: &str) {
        self.stopped.send_replace(true);
        if let Some(session) = &*self.session.lock() {
            code.close(&session.connection, reason);
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Resolves once the link is stopped.
    pub(crate) async fn stopped(&self) {
        // The sender is in `self`: it cannot be gone.
        let _ = self.stopped.subscribe().wait_for(|stopped| *stopped).await;
    }
}

/// The link is stopped: the peer was removed, or the node is shutting down.
#[derive(Debug)]
pub(crate) struct Stopped;

/// A connection to a peer, with the queues that lead into it. The queues end with it: messages that were meant for a
/// lost connection are stale by the time there is another.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) connection: Connection,
    lanes: [Lane; 2],
    /// The peer has sent a valid preface and passed the [`PeerCheck`](crate::PeerCheck). The TLS handshake alone does
    /// not set this.
    proven: AtomicBool,
    /// Notified when this node has admitted the peer. Only then is the append stream opened, which tells the peer so.
    let_in: Notify,
    /// Channels for which the peer has opened a stream, a bit each.
    opened: AtomicU8,
    /// Set once this is the current session and the link reset has been reported: the peer's data directory.
    pub(crate) in_use: OnceCell<u128>,
    /// What the peer has last stated of its founding.
    pub(crate) stated: watch::Sender<Stated>,
}

impl Session {
    pub(crate) fn new(connection: Connection, shared: &Shared, to: NodeId) -> Self {
        let mut incarnation = (shared.incarnation.0)();
        incarnation.belongs_to.truncate(Incarnation::MAX_GROUPS);
        let lane = |channel, about| {
            Lane::new(&Preface { channel, from: shared.node, to, incarnation: incarnation.clone(), about })
        };
        Session {
            connection,
            // `about` is sent on one of the two streams only.
            lanes: [lane(Channel::Control, shared.about.clone()), lane(Channel::Append, Bytes::new())],
            proven: AtomicBool::new(false),
            let_in: Notify::new(),
            opened: AtomicU8::new(0),
            in_use: OnceCell::new(),
            stated: watch::Sender::default(),
        }
    }

    pub(crate) fn lane(&self, channel: Channel) -> &Lane {
        &self.lanes[channel.index()]
    }

    /// Notes that an admitted peer has opened its stream for `channel`. False if it had one already.
    pub(crate) fn open(&self, channel: Channel) -> bool {
        self.proven.store(true, Ordering::Relaxed);
        self.let_in.notify_one();
        let bit = 1 << channel.index();
        self.opened.fetch_or(bit, Ordering::Relaxed) & bit == 0
    }

    pub(crate) fn is_proven(&self) -> bool {
        self.proven.load(Ordering::Relaxed)
    }

    /// Resolves when the peer has been admitted. Wakes one waiter only.
    pub(crate) async fn let_in(&self) {
        self.let_in.notified().await;
    }

    /// Number of queued messages, which are lost with the connection.
    pub(crate) fn stranded(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.queue.lock().frames).sum()
    }
}

/// A bounded queue of encoded frames: filled by [`Link::post`], emptied by one task. Groups take turns with their
/// entries, and all other messages leave in the order in which they came.
#[derive(Debug)]
pub(crate) struct Lane {
    channel: Channel,
    queue: Mutex<Queue>,
    wake: Notify,
}

/// A queue with no more bytes than this takes one message of any size.
const ALMOST_NOTHING: usize = 512;

/// Whose quota queued bytes count towards: a group's for entries, `None` for all other messages.
///
/// Each group has a quota of its own for entries. It sends no more than its in-flight window without an
/// acknowledgement, so the quota suffices, whatever other groups send. A few busy groups could fill a shared one; and
/// once an AppendEntries of a group is dropped, those after it are useless. Other messages are small, and share one
/// quota.
type Owner = Option<GroupId>;

/// Invariant: `waiting` is the sum of `taken` and of the `rounds` for each owner, and has no zeros.
#[derive(Debug, Default)]
struct Queue {
    rounds: FairQueue<Round>,
    /// Messages in the `rounds`.
    frames: u64,
    /// Bytes queued or being written, by owner.
    waiting: HashMap<Owner, usize>,
    /// The bytes that are being written, in the order in which they leave.
    taken: VecDeque<(Owner, usize)>,
}

/// Frames that leave together.
#[derive(Debug, Default)]
struct Round {
    sink: FrameSink,
    frames: u64,
    /// The bytes in `sink`, in order.
    runs: Vec<(Owner, usize)>,
}

impl Round {
    fn add(&mut self, owner: Owner, bytes: usize) {
        match self.runs.last_mut() {
            Some((last, run)) if *last == owner => *run += bytes,
            _ => self.runs.push((owner, bytes)),
        }
    }
}

impl Queue {
    fn waiting(&self, owner: Owner) -> usize {
        self.waiting.get(&owner).copied().unwrap_or_default()
    }

    /// Moves the next round into the empty `batch`, and returns the number of its messages.
    fn take(&mut self, batch: &mut Vec<Bytes>) -> Option<u64> {
        let round = self.rounds.take()?;
        round.sink.take_into(batch);
        self.taken.extend(round.runs.drain(..));
        self.frames -= round.frames;
        Some(std::mem::take(&mut round.frames))
    }

    fn release(&mut self, mut bytes: usize) {
        while let Some((owner, run)) = self.taken.front_mut().filter(|_| bytes > 0) {
            let part = bytes.min(*run);
            (bytes, *run) = (bytes - part, *run - part);
            let left = self.waiting.get_mut(owner).map_or(0, |waiting| {
                *waiting -= part;
                *waiting
            });
            if left == 0 {
                self.waiting.remove(owner);
            }
            if *run == 0 {
                self.taken.pop_front();
            }
        }
    }
}

impl Lane {
    fn new(preface: &Preface) -> Self {
        let mut queue = Queue::default();
        // Nothing overtakes the first round.
        let round = queue.rounds.push(GroupId::FIRST, 0);
        // Always fits: `Session::new` limits the groups, and `QuicTransport::bind` has checked the length of `about`.
        let preface_bytes = codec::encode_preface(preface, &mut round.sink).unwrap_or_default();
        round.add(None, preface_bytes);
        queue.waiting.insert(None, preface_bytes);
        Lane { channel: preface.channel, queue: Mutex::new(queue), wake: Notify::new() }
    }

    /// Returns whether the message is queued.
    fn post(&self, group: GroupId, envelope: &Envelope, limits: &Limits, metrics: &NetMetrics) -> bool {
        let (owner, max_frame, max_waiting) = match self.channel {
            Channel::Control => (None, limits.max_control_frame, limits.control_queue_bytes),
            Channel::Append => (Some(group), limits.max_append_frame, limits.append_queue_bytes),
        };
        let size = match &envelope.body {
            Message::AppendEntries(append) => append.entries.byte_len(),
            _ => 0,
        };
        let mut queue = self.queue.lock();
        let waiting = queue.waiting(owner);
        // What is larger than the queue passes when the queue is (almost) empty: otherwise it would never pass.
        if waiting.saturating_add(size) > max_waiting && waiting > ALMOST_NOTHING {
            bump(&metrics.dropped_full, 1);
            return false;
        }
        if queue.rounds.is_empty() {
            self.wake.notify_one();
        }
        let round = queue.rounds.push(owner.unwrap_or(GroupId::FIRST), FRAME_HEADER + size);
        let Some(written) = codec::encode(envelope, group, max_frame, &mut round.sink) else {
            bump(&metrics.dropped_oversized, 1);
            return false;
        };
        round.frames += 1;
        round.add(owner, written);
        queue.frames += 1;
        *queue.waiting.entry(owner).or_default() += written;
        true
    }

    /// Waits until there is a round, moves it into the empty `batch`, and returns the number of messages.
    pub(crate) async fn take(&self, batch: &mut Vec<Bytes>) -> u64 {
        loop {
            if let Some(frames) = self.queue.lock().take(batch) {
                return frames;
            }
            self.wake.notified().await;
        }
    }

    /// Whether several groups have sent entries lately.
    pub(crate) fn is_contended(&self) -> bool {
        self.queue.lock().rounds.is_contended()
    }

    /// Frees the room of `bytes` that were taken and have been handed to QUIC.
    pub(crate) fn written(&self, bytes: usize) {
        self.queue.lock().release(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::{AppendAck, AppendEntries, EntryKind, LogId, LogIndex, Segment, Term};

    fn lane(channel: Channel) -> Lane {
        let (incarnation, about) = (Incarnation::default(), Bytes::new());
        Lane::new(&Preface { channel, from: NodeId(1), to: NodeId(2), incarnation, about })
    }

    fn envelope(body: Message) -> Envelope {
        Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), body }
    }

    fn append(bytes: usize) -> Envelope {
        let segment = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &[vec![0; bytes]]).unwrap();
        let (prev_log, leader_commit) = (LogId::ZERO, LogIndex::ZERO);
        envelope(Message::AppendEntries(AppendEntries {
            epoch: 0,
            seq: 0,
            prev_log,
            leader_commit,
            entries: segment.into(),
        }))
    }

    #[test]
    fn a_full_queue_drops_and_counts() {
        let limits = Limits { append_queue_bytes: 1000, max_append_frame: 5000, ..Limits::default() };
        let (lane, metrics) = (lane(Channel::Append), NetMetrics::default());
        lane.post(GroupId::FIRST, &append(600), &limits, &metrics);
        lane.post(GroupId::FIRST, &append(600), &limits, &metrics);
        assert_eq!(metrics.snapshot().dropped_full, 1);
        lane.post(GroupId::FIRST, &append(300), &limits, &metrics);
        assert_eq!((metrics.snapshot().dropped_full, lane.queue.lock().frames), (1, 2));
    }

    #[test]
    fn what_exceeds_the_queue_passes_alone_and_what_exceeds_the_frame_never() {
        let limits = Limits { append_queue_bytes: 1000, max_append_frame: 5000, ..Limits::default() };
        let (lane, metrics) = (lane(Channel::Append), NetMetrics::default());
        lane.post(GroupId::FIRST, &append(6000), &limits, &metrics);
        assert_eq!((metrics.snapshot().dropped_oversized, lane.queue.lock().frames), (1, 0));
        lane.post(GroupId::FIRST, &append(3000), &limits, &metrics);
        assert_eq!(lane.queue.lock().frames, 1);
    }

    #[tokio::test]
    async fn no_group_takes_the_room_of_another_and_each_gets_back_its_own() {
        let limits = Limits { append_queue_bytes: 1000, max_append_frame: 5000, ..Limits::default() };
        let (lane, metrics) = (lane(Channel::Append), NetMetrics::default());
        let dropped = || metrics.snapshot().dropped_full;
        for group in 1..=50 {
            lane.post(GroupId(group), &append(700), &limits, &metrics);
        }
        assert_eq!((dropped(), lane.queue.lock().frames), (0, 50));
        lane.post(GroupId(1), &append(700), &limits, &metrics);
        lane.post(GroupId(2), &append(100), &limits, &metrics);
        assert_eq!((dropped(), lane.queue.lock().frames), (1, 51));
        let mut batch = Vec::new();
        lane.take(&mut batch).await;
        let all: usize = batch.iter().map(Bytes::len).sum();
        // Group 1 is at the front: once half of all bytes have left, it has room again, and group 50 has none yet.
        lane.written(all / 2);
        for group in [1, 50] {
            lane.post(GroupId(group), &append(700), &limits, &metrics);
        }
        assert_eq!((dropped(), lane.queue.lock().frames), (2, 1));
        lane.written(all - all / 2);
        assert_eq!(lane.queue.lock().waiting.keys().collect::<Vec<_>>(), [&Some(GroupId(1))]);
        lane.take(&mut batch).await;
        lane.written(batch.iter().map(Bytes::len).sum::<usize>());
        let queue = lane.queue.lock();
        assert!(queue.waiting.is_empty() && queue.taken.is_empty());
    }

    #[tokio::test]
    async fn everything_queued_is_taken_at_once_and_room_returns_when_it_is_written() {
        let limits = Limits { control_queue_bytes: 200, ..Limits::default() };
        let (lane, metrics) = (lane(Channel::Control), NetMetrics::default());
        let ack = envelope(Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(2) }));
        for _ in 0..50 {
            lane.post(GroupId::FIRST, &ack, &limits, &metrics);
        }
        let dropped = metrics.snapshot().dropped_full;
        assert!(dropped > 0);
        let mut batch = Vec::new();
        assert_eq!(lane.take(&mut batch).await, 50 - dropped);
        lane.post(GroupId::FIRST, &ack, &limits, &metrics);
        assert_eq!(metrics.snapshot().dropped_full, dropped + 1, "bytes being written count as well");
        lane.written(batch.iter().map(Bytes::len).sum());
        lane.post(GroupId::FIRST, &ack, &limits, &metrics);
        assert_eq!(metrics.snapshot().dropped_full, dropped + 1);
        batch.clear();
        assert_eq!(lane.take(&mut batch).await, 1);
    }
}
