//! Leadership transfers: the one in progress, and those that a server has begun by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::{Instant, NodeId};

/// A leadership transfer in progress. It is part of the leader's state, so it ends with the leadership at the latest.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct LeadershipTransfer {
    pub(crate) to: NodeId,
    /// When the transfer has failed.
    pub(crate) until: Instant,
    /// When the next leader was last told to stand (`TimeoutNow`).
    pub(crate) told_at: Option<Instant>,
}

/// Most doublings of the time between two attempts to hand over, after repeated attempts with the same server.
const YIELD_DOUBLINGS: u32 = 6;

/// Servers to which this one has handed over by itself, and which have not led for long since. Each has to wait before
/// the next attempt.
///
/// Such a server may reach this leader and too few others, or have a disk that fails now and then. Each vain attempt
/// leaves the cluster without a leader for a while, so this state outlives the leadership, which the attempt has ended.
#[derive(Clone, Debug, Default)]
pub(crate) struct Yielded {
    attempts: BTreeMap<NodeId, Attempts>,
    /// When the present leader became known.
    leads_since: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Attempts {
    /// Earliest time of the next attempt.
    again_at: Instant,
    /// Attempts so far, less one; at most [`YIELD_DOUBLINGS`].
    times: u32,
}

impl Yielded {
    pub(crate) fn may_try(&self, now: Instant, to: NodeId) -> bool {
        self.attempts.get(&to).is_none_or(|attempts| now >= attempts.again_at)
    }

    /// Notes an attempt to hand over to `to`. The next one may follow after `wait`, doubled for each attempt before
    /// this one.
    pub(crate) fn tries(&mut self, now: Instant, to: NodeId, wait: Duration) {
        let times = self.attempts.get(&to).map_or(0, |before| (before.times + 1).min(YIELD_DOUBLINGS));
        self.attempts.insert(to, Attempts { again_at: now + wait.saturating_mul(1 << times), times });
    }

    /// Another server leads from now on.
    pub(crate) fn leads(&mut self, now: Instant) {
        self.leads_since = now;
    }

    /// Notes that `leader` leads no more, and was last heard at `until`. If it has led for at least `long`, its
    /// attempts are forgotten.
    pub(crate) fn has_led(&mut self, leader: NodeId, until: Instant, long: Duration) {
        if until.since(self.leads_since) >= long {
            self.attempts.remove(&leader);
        }
    }
}
