//! The appends that are on their way to one follower, and how fast they arrive.

use std::collections::VecDeque;
use std::time::Duration;

use crate::types::{Instant, LogIndex};

/// Lowest congestion window, in appends. If an append is lost, those after it reveal that at once; without them, only
/// the next heartbeat does.
const LEAST_WINDOW: usize = 4;

/// An append on its way.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Append {
    pub(crate) seq: u64,
    /// The entry before the first one that was sent.
    pub(crate) prev: LogIndex,
    /// The last entry that was sent; `prev` if there was none.
    pub(crate) last: LogIndex,
    pub(crate) bytes: usize,
    /// The follower's `match_index`, as known when the append was sent.
    pub(crate) matched: LogIndex,
    /// The newest heartbeat round when it was sent.
    pub(crate) round: u64,
    pub(crate) sent_at: Instant,
}

/// The appends that a follower has not acknowledged.
///
/// Invariants: `appends` ascends in `seq`; `bytes` is the sum of their sizes.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Inflight {
    appends: VecDeque<Append>,
    bytes: usize,
    /// Number of the next append.
    seq: u64,
    /// Rejections of appends with a lower number are stale: `next_index` was reset since.
    rewound_at: u64,
    /// Congestion window, in appends; `None` where only the configured limit counts. It is halved when a pipelined
    /// append is rejected, and grows by one for each append that is acknowledged.
    window: Option<usize>,
}

impl Inflight {
    pub(crate) fn new() -> Self {
        Inflight { appends: VecDeque::new(), bytes: 0, seq: 1, rewound_at: 0, window: None }
    }

    /// Oldest first.
    pub(crate) fn appends(&self) -> &VecDeque<Append> {
        &self.appends
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of the appends that reach beyond `index`.
    pub(crate) fn bytes_after(&self, index: LogIndex) -> usize {
        self.appends.iter().filter(|sent| sent.last > index).map(|sent| sent.bytes).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    /// The number that the next append has.
    pub(crate) fn next_seq(&self) -> u64 {
        self.seq
    }

    /// When the oldest append that is not acknowledged was sent.
    pub(crate) fn oldest_sent_at(&self) -> Option<Instant> {
        self.appends.front().map(|oldest| oldest.sent_at)
    }

    /// Whether these limits and the congestion window allow another append.
    pub(crate) fn has_room(&self, max_appends: usize, max_bytes: usize) -> bool {
        let max_appends = self.window.map_or(max_appends, |window| window.min(max_appends));
        self.appends.len() < max_appends && self.bytes < max_bytes
    }

    /// Whether a rejection of append `seq` is still relevant: the append is in flight, and `next_index` was not reset
    /// since.
    pub(crate) fn is_current_rejection(&self, seq: u64) -> bool {
        seq >= self.rewound_at && self.appends.iter().any(|sent| sent.seq == seq)
    }

    /// Whether append `seq` was sent since `next_index` was last reset.
    pub(crate) fn is_since_rewind(&self, seq: u64) -> bool {
        (self.rewound_at..self.seq).contains(&seq)
    }

    pub(crate) fn push(&mut self, append: Append) {
        self.seq = append.seq + 1;
        self.bytes += append.bytes;
        self.appends.push_back(append);
    }

    /// Forgets the appends up to `match_index`, or `all`, and widens the congestion window by as many.
    pub(crate) fn acked(&mut self, match_index: LogIndex, all: bool, max_appends: usize) {
        let sent = self.appends.len();
        while let Some(front) = self.appends.pop_front_if(|sent| all || sent.last <= match_index) {
            self.bytes -= front.bytes;
        }
        if let Some(window) = self.window {
            let window = window + (sent - self.appends.len());
            self.window = Some(window).filter(|window| *window < max_appends);
        }
    }

    /// Allows half as many appends as are in flight now.
    pub(crate) fn halve_window(&mut self) {
        self.window = Some((self.appends.len() / 2).max(LEAST_WINDOW));
    }

    /// Gives up all appends. Their rejections are stale from now on.
    pub(crate) fn rewind(&mut self) {
        self.clear();
        self.rewound_at = self.seq;
    }

    /// Gives up all appends.
    pub(crate) fn clear(&mut self) {
        self.appends.clear();
        self.bytes = 0;
    }

    /// See [`Raft::forget_time`](crate::Raft::forget_time).
    #[cfg(feature = "sim")]
    pub(crate) fn forget_time(&mut self, now: Instant) {
        let Inflight { appends, bytes: _, seq: _, rewound_at: _, window: _ } = self;
        for Append { seq: _, prev: _, last: _, bytes: _, matched: _, round, sent_at } in appends {
            // Like its age, the round only decides when an append counts as lost.
            (*round, *sent_at) = (0, now);
        }
    }

    /// Panics when an invariant is broken.
    pub(crate) fn check(&self) {
        assert_eq!(self.bytes, self.appends.iter().map(|sent| sent.bytes).sum::<usize>(), "{self:?}");
        assert!(self.appends.iter().is_sorted_by(|a, b| a.seq < b.seq), "{self:?}");
    }
}

/// How far and how fast appends have arrived at a follower. Tells when one is overdue.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Arrivals {
    /// Highest index that the follower is known to have received, durable or not.
    pub(crate) received: LogIndex,
    /// When `received` or `match_index` last grew; at first, when the leader began to track the follower.
    pub(crate) advanced_at: Instant,
    /// Retransmission timeout: an append that stays unreceived for longer than this, plus the transmission time of its
    /// bytes, is overdue. Doubles each time, up to a limit.
    pub(crate) timeout: Duration,
    /// How long the last acknowledgement of new entries took, counted from the oldest append in flight.
    pub(crate) acked_after: Duration,
}

impl Arrivals {
    pub(crate) fn new(now: Instant, timeout: Duration) -> Self {
        Arrivals { received: LogIndex::ZERO, advanced_at: now, timeout, acked_after: Duration::ZERO }
    }
}
