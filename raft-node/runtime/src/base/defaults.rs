//! The settings of the protocol with which a node runs unless it is told otherwise.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use raft_core::{Config, GroupId, NodeId};

/// How long a leader waits for another write that can carry the news of a commit. That saves one message for each
/// follower.
const COMMIT_NOTIFICATION_DELAY: Duration = Duration::from_millis(2);

/// How long commands wait for others, to share a batch. Clients on a fast network send their next commands long before.
const BATCH_DELAY: Duration = Duration::from_millis(1);

/// Most bytes of entries in flight to one follower.
///
/// A follower takes so many in a round trip and two syncs: 40 MB/s at 200 ms. The window of a stream is as large. On a
/// short path, the transport lets less of it into the network.
pub const INFLIGHT_BYTES: usize = 8 << 20;

/// Most bytes of entries in one message to a follower.
const APPEND_BYTES: usize = 256 << 10;

/// Bytes of entries a second for a follower that is far behind, while a majority does without it.
///
/// That leaves a fifth of a link of 1 Gbit/s to others. The core begins with less, and lowers the rate for a slower link.
const CATCH_UP_RATE: usize = 100_000_000;

/// A configured rate of catch-up below this one also holds while the node has no clients: the link may have other users.
pub(crate) const STRICT_CATCH_UP_BELOW: usize = 16_000_000;

/// The core's default settings, with the delays and limits that suit a node.
pub fn suited(id: NodeId, seed: u64) -> Config {
    let mut config = Config::new(id, seed);
    (config.commit_notification_delay, config.batch_delay) = (COMMIT_NOTIFICATION_DELAY, BATCH_DELAY);
    (config.max_append_bytes, config.max_inflight_bytes) = (APPEND_BYTES, INFLIGHT_BYTES);
    config.catch_up_bytes_per_second = CATCH_UP_RATE;
    config.early_election = true;
    config.quick_start = true;
    config
}

/// Default settings of a group, with a random seed. The user may change them afterwards.
pub(crate) fn config(id: NodeId, group: GroupId) -> Config {
    suited(id, RandomState::new().hash_one((id.0, group.0)))
}
