//! A leader that cannot serve steps down: it hears no majority (CheckQuorum; thesis, section 6.2), or its disk hangs.

use crate::raft::Raft;
use crate::state::{Leader, Progress, RoleState};
use crate::types::{Instant, StepDownReason};

impl Raft {
    /// Steps down if the quorum is lost or the disk hangs, and ends a leadership transfer that has failed.
    pub(super) fn check_leadership(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let counts = self.config.check_quorum && !self.sleep.is_asleep();
        let (now, timeout) = (self.now, self.config.election_timeout);
        // Cheap check first: if all were heard, so was a majority.
        let silent = |progress: &Progress| now >= progress.contact.last + timeout;
        let someone_silent = counts && leader.progress.values().any(silent);
        if someone_silent && now >= self.quorum_heard_at(leader) + timeout && !self.excuses_silence() {
            self.become_follower(self.hard_state.current_term, StepDownReason::QuorumLost);
        } else if self.stall_deadline().is_some_and(|at| self.now >= at) {
            self.become_follower(self.hard_state.current_term, StepDownReason::WriteStalled);
        }
        if self.transferring_to().is_some() {
            self.check_transfer();
        }
    }

    /// The latest time since which a majority, this server included, has been heard.
    pub(super) fn quorum_heard_at(&self, leader: &Leader) -> Instant {
        let (own, now) = (self.config.id, self.now);
        let heard = |id| if id == own { now } else { leader.progress.get(id).map_or(Instant(0), |p| p.contact.last) };
        self.memberships.voters().quorum_value(heard).unwrap_or(now)
    }

    /// Whether the quorum only seems lost because this leader itself has paused. Then it need not step down yet.
    #[cold]
    fn excuses_silence(&mut self) -> bool {
        self.forgive_silence();
        let RoleState::Leader(leader) = &self.role else { return false };
        self.now < self.quorum_heard_at(leader) + self.config.election_timeout
    }

    /// After a pause of the leader itself, gives its followers that much more time to answer.
    ///
    /// A heartbeat that is late by an interval or more shows the pause: meanwhile the followers were not asked, so
    /// their silence says nothing. If it is late by an election timeout, they may have elected another leader, and get
    /// no extra time. Each delay counts once: then the heartbeat is due now.
    pub(super) fn forgive_silence(&mut self) {
        let (now, timeout) = (self.now, self.config.election_timeout);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let late = now.since(leader.heartbeat_at);
        if late < self.config.heartbeat_interval || late >= timeout {
            return;
        }
        leader.heartbeat_at = now;
        for progress in leader.progress.values_mut() {
            progress.contact.last = (progress.contact.last + late).min(now);
        }
    }

    /// Whether the disk hangs: it has been busy with one write for longer than
    /// [`Config::write_stall_limit`](crate::Config::write_stall_limit).
    pub(crate) fn disk_hangs(&self) -> bool {
        self.durability.writing_since().is_some_and(|since| self.now >= since + self.config.write_stall_limit())
    }

    /// When the write in flight will have taken so long that the disk [hangs](Self::disk_hangs).
    pub(crate) fn disk_hangs_at(&self) -> Option<Instant> {
        self.durability.stalled_at(self.config.write_stall_limit())
    }

    /// When this leader steps down because its own disk hangs; `None` if no write is in flight.
    ///
    /// If the others have committed entries without this disk, it gets the
    /// [limit](crate::Config::write_stall_limit), or twice the time of the quickest of these followers' last
    /// acknowledgements, if that is longer.
    ///
    /// Otherwise the cluster may need this disk, or all disks may be as slow. If leaders stepped down one after the
    /// other whenever a sync takes longer than the limit, nothing would ever be committed. So this disk gets twice as
    /// long as its slowest write took, but at least 4 and at most 64 times the limit: followers may need entries that
    /// only this leader can read for them.
    pub(super) fn stall_deadline(&self) -> Option<Instant> {
        let RoleState::Leader(leader) = &self.role else { return None };
        // This runs with every output, and nearly always no write is in flight.
        let since = self.durability.writing_since()?;
        let (limit, durable) = (self.config.write_stall_limit(), self.durability.durable());
        let patience = if self.log.commit > durable {
            let voters = leader.progress.iter().filter(|(id, _)| self.memberships.voters().contains(*id));
            let ahead = voters.map(|(_, progress)| progress).filter(|progress| progress.match_index > durable);
            limit.max(ahead.map(|progress| progress.arrivals.acked_after).min().unwrap_or_default().saturating_mul(2))
        } else {
            let usual = self.durability.slowest().saturating_mul(2);
            usual.clamp(limit.saturating_mul(4), limit.saturating_mul(64))
        };
        Some(since + patience)
    }
}
