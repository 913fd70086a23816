//! Who waits for whom on one connection. Reporting that takes no lock and no memory.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

/// So many bytes count as progress. A client cannot keep its place by sending or reading a byte now and then.
const PROGRESS_BYTES: usize = 4 << 10;

/// What a port reports of one connection. A connection is idle if it is neither served nor awaited, and not in the middle
/// of a handshake or a header.
#[derive(Debug)]
pub struct Activity {
    opened: Instant,
    /// Microseconds from `opened` until the last progress.
    progress_at: AtomicU64,
    /// Bytes since the last progress.
    bytes: AtomicUsize,
    is_unfinished: AtomicBool,
    /// The number of marks of each [`Kind`].
    marks: [AtomicUsize; 4],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Serving,
    HeldBack,
    Awaiting,
    Open,
}

/// A part of a connection's [`Activity`], which lasts until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Mark {
    activity: Arc<Activity>,
    kind: Kind,
}

impl Activity {
    /// A new connection has not finished its handshake.
    pub fn new() -> Arc<Self> {
        Arc::new(Activity {
            opened: Instant::now(),
            progress_at: 0.into(),
            bytes: 0.into(),
            is_unfinished: true.into(),
            marks: Default::default(),
        })
    }

    /// Marks a request that the node is carrying out, or a stream that has work. It keeps its connection open, however quiet.
    pub fn serving(self: &Arc<Self>) -> Mark {
        self.mark(Kind::Serving)
    }

    /// Marks a stream that is merely open. Its connection may still be displaced as an idle one.
    pub fn open_stream(self: &Arc<Self>) -> Mark {
        self.mark(Kind::Open)
    }

    /// Marks that one of the [served](Self::serving) streams cannot go on before its client reads. Such a stream does not
    /// keep its connection open beyond the time limit.
    pub fn held_back(self: &Arc<Self>) -> Mark {
        self.mark(Kind::HeldBack)
    }

    /// Marks that the node waits for the client: for the rest of a request, or to read an answer.
    pub fn awaiting(self: &Arc<Self>) -> Mark {
        if !self.awaits_client() {
            self.note_progress();
        }
        self.mark(Kind::Awaiting)
    }

    /// Reports whether the client is in the middle of a handshake, a header or a frame.
    pub fn set_unfinished(&self, is_unfinished: bool) {
        if is_unfinished && !self.awaits_client() {
            self.note_progress();
        }
        self.is_unfinished.store(is_unfinished, Relaxed);
    }

    /// Reports bytes of a request that have arrived, or of an answer that have left.
    pub fn count_bytes(&self, bytes: usize) {
        if self.bytes.fetch_add(bytes, Relaxed) + bytes >= PROGRESS_BYTES {
            self.note_progress();
        }
    }

    /// Whether the connection has no [`Mark`].
    pub fn is_unmarked(&self) -> bool {
        self.marks.iter().all(|count| count.load(Relaxed) == 0)
    }

    fn mark(self: &Arc<Self>, kind: Kind) -> Mark {
        self.marks[kind as usize].fetch_add(1, Relaxed);
        Mark { activity: self.clone(), kind }
    }

    fn count(&self, kind: Kind) -> usize {
        self.marks[kind as usize].load(Relaxed)
    }

    fn note_progress(&self) {
        self.progress_at.store(self.opened.elapsed().as_micros() as u64, Relaxed);
        self.bytes.store(0, Relaxed);
    }

    pub(super) fn awaits_client(&self) -> bool {
        self.is_unfinished.load(Relaxed) || self.count(Kind::Awaiting) > 0
    }

    pub(super) fn is_served(&self) -> bool {
        self.count(Kind::Serving) > 0
    }

    /// Whether nothing on the connection can go on without the client.
    pub(super) fn is_blocked(&self) -> bool {
        self.awaits_client() && self.count(Kind::Serving) <= self.count(Kind::HeldBack)
    }

    /// The time from the last progress until `now`.
    pub(super) fn silence(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.opened + Duration::from_micros(self.progress_at.load(Relaxed)))
    }
}

impl Mark {
    /// The activity of the marked connection.
    pub fn activity(&self) -> &Activity {
        &self.activity
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        if self.kind != Kind::HeldBack {
            self.activity.note_progress();
        }
        self.activity.marks[self.kind as usize].fetch_sub(1, Relaxed);
    }
}
