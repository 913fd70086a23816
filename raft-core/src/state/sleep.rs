//! Whether a group sleeps: see [`Config::quiesce_after`](crate::Config::quiesce_after).

/// Asleep or awake, as far as this server knows. Only a leader sleeps, or a follower that knows its leader.
///
/// A follower obeys only a [`Quiesce`](crate::Quiesce) that names its present wake epoch. So the epoch outlives roles
/// and terms, and is random at the start.
///
/// Invariant: each sleep has another wake epoch, so a delayed `Quiesce` cannot begin a second one.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Sleep {
    is_asleep: bool,
    /// Sent as [`HeartbeatReply::vigil`](crate::HeartbeatReply::vigil).
    wake_epoch: u64,
}

impl Sleep {
    pub(crate) fn awake(wake_epoch: u64) -> Self {
        Sleep { is_asleep: false, wake_epoch }
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.is_asleep
    }

    pub(crate) fn wake_epoch(&self) -> u64 {
        self.wake_epoch
    }

    pub(crate) fn begin(&mut self) {
        debug_assert!(!self.is_asleep, "a second sleep in one wake epoch");
        self.is_asleep = true;
    }

    /// Wakes up. Returns whether this server slept.
    pub(crate) fn end(&mut self) -> bool {
        let slept = std::mem::take(&mut self.is_asleep);
        if slept {
            self.next_wake_epoch();
        }
        slept
    }

    /// Voids every `Quiesce` that is in flight.
    pub(crate) fn next_wake_epoch(&mut self) {
        self.wake_epoch = self.wake_epoch.wrapping_add(1);
    }
}
