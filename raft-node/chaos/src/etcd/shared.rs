//! What the watchers, the lease owners and the compactor have in common, and what they record.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_core::sim::schedule::Dice;

use super::events::{Changes, Watch};
use super::leases::Lease;
use super::locks::Hold;
use crate::api::{Connection, Failure};

/// How long a call waits for its answer.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

/// Figures that show how much was checked.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub(crate) struct Counts {
    /// Answered operations of the etcd API in the histories of the keys.
    pub(crate) operations: u64,
    pub(crate) events: u64,
    pub(crate) progress: u64,
    /// Watches that went on with events on another node.
    pub(crate) resumed: u64,
    /// Watches that a compaction has cancelled.
    pub(crate) cancelled: u64,
    pub(crate) renewals: u64,
    pub(crate) expiries: u64,
    /// Times that the lock went to a client that had waited for it.
    pub(crate) handovers: u64,
}

impl Counts {
    /// The figures of watches, leases and the lock, by name. A run needs some of each.
    pub(crate) fn named(&self) -> [(&'static str, u64); 7] {
        [
            ("events", self.events),
            ("progress notifications", self.progress),
            ("watches resumed elsewhere", self.resumed),
            ("watches cancelled by compaction", self.cancelled),
            ("renewals", self.renewals),
            ("expiries", self.expiries),
            ("lock handovers", self.handovers),
        ]
    }
}

pub(super) struct Shared {
    pub(super) origin: Instant,
    pub(super) nodes: Vec<SocketAddr>,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// When the faults ended.
    pub(super) healed: Option<Duration>,
    /// Whether nothing more is to be written.
    pub(super) stop: bool,
    /// The last revision of the run, up to which the watchers go on.
    pub(super) last: Option<i64>,
    /// The highest revision of a compaction that was asked for, whatever came of it.
    pub(super) compacted: i64,
    pub(super) changes: Changes,
    /// Watches that have ended.
    pub(super) watches: Vec<Watch>,
    /// Leases that their owners are done with.
    pub(super) leases: Vec<Lease>,
    pub(super) holds: Vec<Hold>,
    pub(super) counts: Counts,
    pub(super) violations: Vec<String>,
}

impl Shared {
    pub(super) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// A client of all nodes.
    pub(super) fn connection(&self, dice: &mut Dice, patience: Duration) -> Connection {
        Connection::new(&self.nodes, Dice::new(dice.number(), 0), patience)
    }

    pub(super) fn violation(&self, text: &str) {
        self.state.lock().violations.push(format!("at {:.3?}: {text}", self.now()));
    }

    /// The answer to a call, if there is one. An error that no fault explains is a violation.
    pub(super) fn answer<T>(&self, call: &str, outcome: Result<T, Failure>) -> Option<T> {
        if let Err(Failure::Other(error)) = &outcome {
            self.violation(&format!("{call}: an error that no fault explains: {error}"));
        }
        outcome.ok()
    }
}
