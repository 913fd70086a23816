//! Picks the entries whose [latency](Latency) is measured.

use std::sync::Arc;

use raft_core::{LogIndex, Raft};

use crate::base::metrics::durations::Durations;
use crate::base::metrics::latency::Latency;

/// What the core was at the previous turn.
#[derive(Debug, Default)]
pub(crate) struct Commits {
    last: LogIndex,
    leads: bool,
}

impl Commits {
    /// Called after each turn of the group, when its outputs have been carried out.
    pub(crate) fn look(&mut self, core: &Raft, latency: &Latency, durations: &Arc<Durations>) {
        let before = std::mem::replace(self, Commits { last: core.last_index(), leads: core.is_leader() });
        if self.leads && self.last > before.last {
            latency.follow(self.last, durations);
        } else if before.leads && !self.leads {
            latency.forget();
        }
    }
}
