//! Reads at a follower, until its leader has confirmed them.

use std::collections::VecDeque;

use crate::state::ReadOrigin;
use crate::types::{Instant, ReadId};

/// Reads at a follower that wait for the leader to confirm them.
///
/// A [`ReadIndex`](crate::ReadIndex) request covers all reads that wait when it is sent. So an answer to it, however
/// late, confirms all reads that had arrived before the request was sent, and no others. The reads outlive the role:
/// the next leader confirms them, even if that is this server.
///
/// Invariants: `waiting` ascends in `request`, and reads that no request covers yet come last.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Forwarded {
    /// Number of the first request since this server started. It is random, so that answers to requests from before a
    /// restart are ignored.
    pub(crate) first: u64,
    /// Number of the next request.
    pub(crate) next: u64,
    pub(crate) waiting: VecDeque<ForwardedRead>,
    /// When the last request left.
    pub(crate) asked_at: Instant,
}

/// A read, and the first request that covers it.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct ForwardedRead {
    pub(crate) read: ReadId,
    pub(crate) since: Instant,
    pub(crate) request: Option<u64>,
}

impl Forwarded {
    /// No reads yet. Requests are numbered from `first` on.
    pub(crate) fn new(first: u64) -> Self {
        Forwarded { first, next: first, waiting: VecDeque::new(), asked_at: Instant(0) }
    }

    /// Whether no read is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes out all waiting reads: a follower that becomes the leader confirms them itself.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = ReadOrigin> {
        self.waiting.drain(..).map(|asked| ReadOrigin::Own(asked.read))
    }

    /// Marks all waiting reads as covered by no request, so that the next one covers them. It goes to a leader that
    /// knows of none of the earlier requests.
    pub(crate) fn ask_anew(&mut self) {
        self.waiting.iter_mut().for_each(|asked| asked.request = None);
    }

    /// For exploration: sets all times to `now`. They only decide when to ask again and when to give up: see
    /// [`Raft::forget_time`](crate::Raft::forget_time).
    #[cfg(feature = "sim")]
    pub(crate) fn forget_time(&mut self, now: Instant) {
        // Names every field, so that a new one has to be thought of here.
        let Forwarded { first: _, next: _, waiting, asked_at } = self;
        for asked in waiting {
            let ForwardedRead { read: _, since, request: _ } = asked;
            *since = now;
        }
        *asked_at = now;
    }
}
