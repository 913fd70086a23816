//! How and when a cluster began. The membership has that beside the founding id.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// These bytes lie in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Beginning {
    /// Whether the cluster began with a backup or a snapshot.
    pub(crate) is_restore: bool,
    /// In milliseconds since 1970, by the clock of the first leader. `None` until a restored node has led.
    pub(super) at: Option<u64>,
}

impl Beginning {
    /// For a restored node, which may be started much later.
    pub(crate) const RESTORE: Beginning = Beginning { is_restore: true, at: None };

    /// For a cluster that begins `now`.
    pub(crate) fn at(now: SystemTime, is_restore: bool) -> Self {
        Beginning { is_restore, at: None }.begun(now)
    }

    /// With the time `now`, unless it has one.
    pub(crate) fn begun(self, now: SystemTime) -> Self {
        Beginning { at: self.at.or(Some(unix_millis(now))), ..self }
    }

    /// The time from the beginning of the cluster until `now`.
    pub(crate) fn age(self, now: SystemTime) -> Duration {
        Duration::from_millis(self.at.map_or(0, |at| unix_millis(now).saturating_sub(at)))
    }
}

fn unix_millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
