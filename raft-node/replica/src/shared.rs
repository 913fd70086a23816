//! What the state machine tells the rest of a replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::LogIndex;
use raft_node_cluster::status::{
    APP_REQUIRED_VERSION, APP_REQUIRES_TIME, APP_USES_TIME, APP_VERSION, CHECKSUM_ID, CHECKSUM_INDEX, CHECKSUM_MISSING,
    CHECKSUM_VALUE,
};

use super::clock::Clock;
use super::events::Events;
use super::feed::Feed;

/// The last request for a checksum that the node has applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Checksum {
    pub(super) id: u32,
    pub(super) index: LogIndex,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Pending,
    Value(u64),
    /// The application gives no checksum, or has failed to.
    Missing,
}

pub(super) struct Shared {
    /// Of the application.
    version: u32,
    pub(super) events: Arc<Events>,
    pub(super) clock: Clock,
    pub(super) feed: Feed,
    pub(super) checksum: Mutex<Option<Checksum>>,
}

impl Shared {
    pub(super) fn new(version: u32, uses_time: bool) -> Self {
        Shared {
            version,
            events: Events::new().into(),
            clock: Clock::new(uses_time),
            feed: Feed::default(),
            checksum: Mutex::default(),
        }
    }

    /// For the node's status.
    pub(super) fn metrics(&self) -> BTreeMap<String, u64> {
        self.counters().into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    pub(super) fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters =
            vec![(APP_VERSION, self.version.into()), (APP_REQUIRED_VERSION, self.events.required_version().into())];
        if self.clock.is_used {
            counters.extend([(APP_USES_TIME, 1), (APP_REQUIRES_TIME, self.clock.is_on().into())]);
        }
        if let Some(Checksum { id, index, outcome }) = *self.checksum.lock() {
            counters.extend([(CHECKSUM_ID, id.into()), (CHECKSUM_INDEX, index.0)]);
            counters.extend(match outcome {
                Outcome::Pending => None,
                Outcome::Value(value) => Some((CHECKSUM_VALUE, value)),
                Outcome::Missing => Some((CHECKSUM_MISSING, 1)),
            });
        }
        counters
    }
}
