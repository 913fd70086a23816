//! A group's side of catch-up that is shared with other groups: committed entries go to a follower only with a permit
//! from the node's [`Budgets`](crate::driver::Budgets), one for each append.
//!
//! Entries that are not committed need none: they are limited by what clients write. The same goes for those that were
//! committed while they were [deferred](crate::thrift), if the follower has room for them when they are due. Nor do probes
//! need one, which then go without entries.

use crate::progress::Progress;
use crate::raft::Raft;
use crate::role::{Leader, RoleState};
use crate::types::{Instant, LogIndex, NodeId};

/// State of the permit for one follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) enum PermitState {
    #[default]
    None,
    /// One append of so many bytes may be sent, or of one entry if that has more.
    Granted(usize),
    /// That append was sent, which is yet to be reported.
    Used { last: LogIndex, bytes: usize },
}

impl PermitState {
    /// Most bytes of entries in the next append.
    #[inline]
    pub(crate) fn limit(self) -> usize {
        if let PermitState::Granted(bytes) = self { bytes } else { usize::MAX }
    }
}

/// How soon a follower has to get what it lacks in a group. The most pressing comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// Commits or a transfer of leadership wait for it, or it has to learn of its removal.
    Needed,
    /// Nothing waits for it, but the throttle is off or suspended.
    Free,
    /// It can wait, so that other traffic need not.
    Throttled,
}

/// What a group reports of a follower that lacks committed entries, or has lately got some.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Need {
    /// Bytes of committed entries that it has not been sent; an estimate for those that are not in memory.
    pub(crate) lacks: usize,
    /// Most bytes in the next append, if that only waits for a permit.
    pub(crate) wants: Option<usize>,
    /// What has become of the last permit.
    pub(crate) permit: PermitState,
    pub(crate) urgency: Urgency,
    /// It answers. Otherwise nothing that it was sent may ever be acknowledged.
    pub(crate) is_there: bool,
    pub(crate) match_index: LogIndex,
    pub(crate) next_index: LogIndex,
    /// Bytes a second that the group commits.
    pub(crate) commit_rate: u64,
    /// The group's [`Config::catch_up_bytes_per_second`](crate::Config::catch_up_bytes_per_second).
    pub(crate) rate: usize,
    /// The group's [`Config::max_inflight_bytes`](crate::Config::max_inflight_bytes).
    pub(crate) window: usize,
    /// The group's [`Config::max_cached_bytes`](crate::Config::max_cached_bytes), which says when throttling begins.
    pub(crate) cache: usize,
}

impl Raft {
    /// Whether the next entries for this follower are committed, and have to wait for a permit.
    #[inline]
    pub(crate) fn lacks_permit(&self, progress: &Progress) -> bool {
        self.cache_share.is_some()
            && progress.has_missed(self.log.commit)
            && !matches!(progress.permit, PermitState::Granted(_))
    }

    /// Last entry to read for a follower whose next one is not in memory.
    pub(crate) fn end_of_fetch(&self) -> LogIndex {
        let before_cache = self.log.cached_from().map_or(self.log.last_index(), LogIndex::prev);
        // A group's share of the memory may be so small that what is there now is gone when the read ends. The follower
        // would stay behind by that share for ever.
        if self.cache_share.is_some() { before_cache.max(self.durability.durable()) } else { before_cache }
    }

    /// Lets one append of `bytes` go to a follower, with the next output.
    pub(crate) fn permit(&mut self, now: Instant, follower: NodeId, bytes: usize) {
        self.now = self.now.max(now);
        if let Some(progress) = self.progress_mut(follower) {
            progress.permit = PermitState::Granted(bytes);
            self.stirred = true;
        }
    }

    /// Whether some follower has not been sent all that is committed, and needs a permit for it.
    #[inline]
    pub(crate) fn has_needs(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        leader.progress.values().any(|progress| progress.has_missed(self.log.commit))
    }

    /// The needs of all followers; none if this server does not lead. To be called after the output was taken.
    pub(crate) fn needs(&self) -> impl Iterator<Item = (NodeId, Need)> {
        let leader = if let RoleState::Leader(leader) = &self.role { Some(leader) } else { None };
        let all = leader.into_iter().flat_map(|leader| leader.progress.iter().map(move |one| (leader, one)));
        all.map(|(leader, (id, progress))| (id, self.need(leader, id, progress)))
    }

    /// Forgets the permits that have been reported as used, or as void.
    pub(crate) fn settle_permits(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        for progress in leader.progress.values_mut().filter(|progress| !keeps_permit(progress)) {
            progress.permit = PermitState::None;
        }
    }

    fn need(&self, leader: &Leader, peer: NodeId, progress: &Progress) -> Need {
        let (config, next) = (&self.config, progress.next_index);
        // Otherwise it lacks nothing, or gets a snapshot.
        let is_behind = progress.has_missed(self.log.commit) && next > self.log.start().index;
        let (bytes, is_exact) = if is_behind { self.log.bytes_after(next.prev()) } else { (0, true) };
        let is_there = progress.is_there(config.election_timeout, self.now);
        let is_ready = !progress.probing
            && progress.has_room(config.max_inflight_appends, config.max_inflight_bytes)
            && !self.is_held_back(peer, progress);
        let wants = || self.append_limit(peer, progress).min(if is_exact { bytes.max(1) } else { usize::MAX });
        let is_void = matches!(progress.permit, PermitState::Granted(_)) && !keeps_permit(progress);
        let urgency = if Self::is_needed(leader, peer, progress) {
            Urgency::Needed
        } else if leader.throttle_suspended || config.catch_up_bytes_per_second == usize::MAX {
            Urgency::Free
        } else {
            Urgency::Throttled
        };
        Need {
            lacks: bytes.saturating_sub(self.log.backlog().0).max(usize::from(is_behind)),
            wants: (is_behind && is_there && is_ready).then(wants),
            permit: if is_void { PermitState::None } else { progress.permit },
            urgency,
            is_there,
            match_index: progress.match_index,
            next_index: next,
            commit_rate: if is_behind { self.commit_rate(leader) } else { 0 },
            rate: config.catch_up_bytes_per_second,
            window: config.max_inflight_bytes,
            cache: config.max_cached_bytes,
        }
    }
}

/// Whether a permit is still to be used, because its entries are being read. Any other that was not used at once is void.
fn keeps_permit(progress: &Progress) -> bool {
    matches!(progress.permit, PermitState::Granted(_)) && progress.fetch.is_some()
}
