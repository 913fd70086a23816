//! Leases: reads without a round trip, while a majority has promised not to vote (thesis, section 6.4.1).

use crate::raft::Raft;
use crate::state::RoleState;
use crate::types::{Instant, ReadError, ReadId, ReadOutcome};

impl Raft {
    /// As [`read_index`](Self::read_index), but without a round trip while this server leads and has a
    /// [lease](crate::Lease).
    ///
    /// `now` must not be earlier than the client's request.
    ///
    /// # Errors
    /// When this server neither leads nor knows a leader.
    pub fn read_by_lease(&mut self, now: Instant) -> Result<ReadId, ReadError> {
        let id = self.read_index(now)?;
        if self.has_lease()
            && let RoleState::Leader(leader) = &mut self.role
        {
            leader.reads.arrived.pop();
            self.out.reads.push(ReadOutcome::Ready { id, index: self.log.commit });
        }
        Ok(id)
    }

    /// Whether this leader has a lease: no other server can have been elected, as of the latest time handed in.
    ///
    /// That is so while a majority has promised not to vote, and this leader has told no server to stand. It must also
    /// have committed an entry of its own term: before, it does not know what is committed.
    pub(crate) fn has_lease(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        if self.config.lease.is_none() || leader.transfer.is_some() || leader.lease_void || !self.own_term_committed() {
            return false;
        }
        let own = self.config.id;
        // This server votes for nobody while it leads.
        let until = |id| {
            if id == own {
                Instant(u64::MAX)
            } else {
                leader.progress.get(id).map_or(Instant(0), |p| p.reply.promised_until)
            }
        };
        self.memberships.voters().quorum_value(until).is_some_and(|until| self.now < until)
    }

    /// The end, by this server's clock, of a promise not to vote that answers a heartbeat of `round`.
    ///
    /// It is counted from when the heartbeat was *sent*, because it is not known when it arrived, and is shortened by
    /// the clock drift.
    pub(super) fn promised_until(&self, round: u64, promise_ms: u32) -> Instant {
        let (RoleState::Leader(leader), Some(lease)) = (&self.role, self.config.lease) else { return Instant(0) };
        let newest = leader.reads.begun.len().checked_sub(1);
        let place = newest.zip(usize::try_from(leader.reads.round.saturating_sub(round)).ok());
        let Some(begun) = place.and_then(|(last, back)| leader.reads.begun.get(last.checked_sub(back)?)) else {
            return Instant(0);
        };
        let nanos = u64::from(promise_ms) * 1000 * u64::from(1000_u32.saturating_sub(lease.drift_per_mille));
        Instant(begun.0.saturating_add(nanos))
    }

    /// The promise in a heartbeat reply: how long this server votes for nobody from now on, in milliseconds. Zero
    /// without leases.
    pub(super) fn promise_ms(&self) -> u32 {
        let promise = self.config.lease.map_or(0, |_| self.config.election_timeout.as_millis());
        u32::try_from(promise).unwrap_or(u32::MAX)
    }

    /// Whether a leader may rely on this server's promise not to vote: see [`promise_ms`](Self::promise_ms).
    ///
    /// The promise also binds when that leader's term is over. Right after a start it is not known whether there was
    /// one, so it is assumed.
    pub(super) fn has_promised(&self) -> bool {
        self.config.lease.is_some() && !matches!(self.role, RoleState::Leader(_)) && self.heard_within_timeout()
    }
}
