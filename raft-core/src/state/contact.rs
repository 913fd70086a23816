//! Whether a follower answers its leader, and what it has said of itself.

use std::time::Duration;

use crate::types::Instant;

/// Whether a follower is there, by its replies of any kind.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Contact {
    /// Start of the follower's present silence: its last reply, or a later time from which on the leader can expect
    /// one, for example when the group has woken up.
    pub(crate) last: Instant,
    /// The link to the follower was reset, and the follower has not replied since.
    pub(crate) is_cut_off: bool,
    /// Whether the follower has ever replied in this epoch.
    pub(crate) has_answered: bool,
}

impl Contact {
    /// A follower from which a first reply is expected from `now` on.
    pub(crate) fn new(now: Instant) -> Self {
        Contact { last: now, is_cut_off: false, has_answered: false }
    }

    /// Notes that the follower has replied.
    pub(crate) fn answered(&mut self, now: Instant) {
        self.last = now;
        self.is_cut_off = false;
        self.has_answered = true;
    }

    /// Whether the follower has replied since the link to it was last reset.
    pub(crate) fn is_in_touch(&self) -> bool {
        self.has_answered && !self.is_cut_off
    }

    /// Whether the follower was heard within the last `time`.
    pub(crate) fn heard_within(&self, time: Duration, now: Instant) -> bool {
        self.has_answered && now.since(self.last) < time
    }

    /// As [`heard_within`](Self::heard_within), but a follower whose link was reset is absent at once.
    pub(crate) fn is_there(&self, time: Duration, now: Instant) -> bool {
        self.is_in_touch() && self.heard_within(time, now)
    }
}

/// What a follower's heartbeat replies have said. The reply to an older round takes nothing back.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct LastReply {
    /// Highest heartbeat round that was answered.
    pub(crate) round: u64,
    /// When `round` was answered.
    pub(crate) at: Instant,
    /// When the follower's promise to vote for nobody else ends, by this leader's clock, less the margin for clock
    /// drift.
    pub(crate) promised_until: Instant,
    /// The follower's [`Config::priority`](crate::Config::priority), as last reported.
    pub(crate) priority: u8,
    /// Whether the follower's state machine lags, as of its last heartbeat reply. Also set before the first reply, and
    /// after a link reset until the next one.
    pub(crate) is_behind: bool,
    /// Until when the follower counts as no faster than the leader, because its state machine has lagged.
    pub(crate) slow_until: Instant,
    /// The follower's [`HeartbeatReply::vigil`](crate::HeartbeatReply::vigil), as last reported; `None` before the
    /// first report.
    pub(crate) wake_epoch: Option<u64>,
}

impl LastReply {
    /// Before the first one.
    pub(crate) const NONE: Self = LastReply {
        round: 0,
        at: Instant::NEVER,
        promised_until: Instant(0),
        priority: 0,
        is_behind: true,
        slow_until: Instant(0),
        wake_epoch: None,
    };

    /// The follower says that its state machine lags. It then counts as slow for four times as long as it has lagged,
    /// but for no more than `longest` from now.
    ///
    /// A long command ends at another time on each server. The first to finish it would not serve any better.
    pub(crate) fn lags(&mut self, now: Instant, longest: Duration) {
        self.slow_until =
            (self.slow_until.max(self.at.min(now)) + now.since(self.at).saturating_mul(4)).min(now + longest);
    }
}
