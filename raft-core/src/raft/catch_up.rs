//! Catch-up: a follower that lacks many entries gets them through a [throttle](crate::flow::Throttle), while no write needs it.
//!
//! No write needs it while a majority of the voters is connected and has everything that is committed. The leader
//! checks this with each heartbeat, and when a link is lost. When one of that majority dies, or nothing has been committed
//! for an election timeout although entries wait, the follower gets the rest at full speed. So does one to which
//! leadership is being handed over.
//!
//! A new leader knows nothing of the others until its first heartbeat. If leadership was handed to it, it assumes that
//! they suffice: the leader before it is alive. Otherwise that one may be dead, and it assumes that they do not.
//!
//! With [`Budgets`](crate::driver::Budgets) the throttle is theirs, and each append of committed entries needs a permit.
//! Entries that are not committed need none: they are limited by what clients write. Probes need no permit either,
//! but then go without entries.

use crate::flow::{Need, PermitState, RateLimit, Sender, Urgency};
use crate::raft::Raft;
use crate::state::{Leader, Progress, RoleState};
use crate::types::{Entries, FetchId, Instant, LogIndex, NodeId};

impl Raft {
    /// Suspends [`Config::catch_up_bytes_per_second`](crate::Config::catch_up_bytes_per_second), or puts it in force
    /// again. For drivers that know when no client can be disturbed.
    ///
    /// It holds until this server stops leading, and has no effect on other servers.
    #[inline]
    pub fn suspend_throttle(&mut self, suspended: bool) {
        if let RoleState::Leader(leader) = &mut self.role
            && leader.throttling.is_suspended != suspended
        {
            leader.throttling.is_suspended = suspended;
            self.has_output = true;
        }
    }

    /// Lowers [`Config::catch_up_bytes_per_second`](crate::Config::catch_up_bytes_per_second) for one follower, for its
    /// next `bytes` of entries. Meanwhile it is also throttled if it lacks little.
    ///
    /// For drivers that have just sent it a snapshot of so many `bytes` at this rate, and so know that the way carries
    /// that. If the snapshot was slow for another reason, the limit costs no more time than the snapshot took.
    ///
    /// The limit ends earlier when the follower has been sent the whole log, or its link is reset. The follower still
    /// gets four times the commit rate, and 64 KB a second. There is no effect while the throttle is off or suspended, or
    /// on a server that does not lead. With [`Budgets`](crate::driver::Budgets), it holds for all groups together.
    pub fn limit_catch_up(&mut self, follower: NodeId, bytes_per_second: u64, bytes: u64) {
        if let Some(progress) = self.progress_mut(follower) {
            progress.catch_up.throttle.limit = (bytes > 0).then_some(RateLimit { bytes_per_second, bytes });
        }
    }

    /// At least with each heartbeat: notes whether a majority has all that is committed, so that followers which lack
    /// entries can be throttled.
    fn note_majority(&mut self) {
        let (own, now, commit, timeout) = (self.config.id, self.now, self.log.commit, self.config.election_timeout);
        let RoleState::Leader(leader) = &mut self.role else { return };
        // A majority always has what is committed. But if one of them answers heartbeats while its disk hangs, commits
        // stand still. That they are slow is no reason: catch-up at full speed may be the cause, and would never end.
        leader.throttling.others_suffice =
            leader.throttling.commit_rate.stands_still_for(now, commit, self.log.last_index()) < timeout
                && self.memberships.voters().has_quorum(|id| {
                    id == own
                        || leader
                            .progress
                            .get(id)
                            .is_some_and(|p| p.contact.is_there(timeout, now) && p.match_index >= commit)
                });
    }

    /// After a link was reset: commits may need a throttled follower from now on.
    pub(super) fn doubt_majority(&mut self) {
        if matches!(&self.role, RoleState::Leader(leader) if leader.throttling.others_suffice) {
            self.note_majority();
        }
    }

    /// With each heartbeat: takes a sample for the commit rate, and notes whether followers can be throttled.
    pub(super) fn update_throttling(&mut self) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.throttling.commit_rate.sample(self.now, self.log.committed_bytes(), self.config.heartbeat_gap());
        }
        self.note_majority();
    }

    fn urgency(&self, leader: &Leader, peer: NodeId, progress: &Progress) -> Urgency {
        // A transfer of leadership waits for the next leader's log, and a removed member has little time to learn of
        // its removal.
        let leads_next = leader.transfer.is_some_and(|transfer| transfer.to == peer);
        if !leader.throttling.others_suffice || leads_next || progress.leaves_at.is_some() {
            Urgency::Needed
        } else if leader.throttling.is_suspended || self.config.catch_up_bytes_per_second == usize::MAX {
            Urgency::Free
        } else {
            Urgency::Throttled
        }
    }

    fn sender(&self, leader: &Leader) -> Sender {
        // Where nodes have many groups, each of the follower's peers may lead some, and send to it at the same time.
        let senders = if self.shares() { self.memberships.current().size().saturating_sub(1) } else { 1 };
        Sender {
            rate: (self.config.catch_up_bytes_per_second / senders.max(1)).max(1) as u64,
            commit_rate: leader.throttling.commit_rate.bytes_per_second(self.now, self.log.committed_bytes()),
            window: self.config.max_inflight_bytes,
        }
    }

    /// This group as a sender, if the follower can wait.
    #[cold]
    fn throttled_sender(&self, peer: NodeId, progress: &Progress) -> Option<Sender> {
        let RoleState::Leader(leader) = &self.role else { return None };
        (self.urgency(leader, peer, progress) == Urgency::Throttled).then(|| self.sender(leader))
    }

    /// Bytes of committed entries that a follower has not been sent. 0 if there are none, or it gets a snapshot.
    fn lacks(&self, progress: &Progress) -> usize {
        if !progress.catches_up(self.log.start().index, self.log.commit) {
            return 0;
        }
        let ((bytes, _), (uncommitted, _)) = (self.log.bytes_after(progress.next_index.prev()), self.log.backlog());
        bytes.saturating_sub(uncommitted).max(1)
    }

    /// Begins or ends a follower's own throttle. Returns whether the next append has to wait for it.
    #[inline]
    pub(super) fn is_held_back(&self, peer: NodeId, progress: &mut Progress) -> bool {
        let is_own = !self.shares();
        if !(progress.catch_up.throttle.is_active() || is_own && progress.has_missed(self.log.commit)) {
            return false;
        }
        let (lacks, sender) = (if is_own { self.lacks(progress) } else { 0 }, self.throttled_sender(peer, progress));
        progress.catch_up.throttle.update(lacks, self.config.max_cached_bytes, sender);
        sender.is_some() && self.now < progress.throttled_until(self.config.max_inflight_bytes)
    }

    /// Sends a follower as many of its next entries, up to `last`, as its throttle allows. If they are not in memory,
    /// reads them from disk, and the follower has no room for other appends until they are there.
    #[inline]
    pub(super) fn send_or_fetch(&mut self, peer: NodeId, progress: &mut Progress, last: LogIndex) {
        let first = progress.next_index;
        let most_bytes = self.append_limit(peer, progress);
        match self.log.cached(first, last, most_bytes) {
            Some(entries) => self.send_append(peer, progress, entries),
            None => {
                progress.catch_up.fetch = Some(self.fetch(first, self.end_of_fetch().clamp(first, last), most_bytes));
            }
        }
    }

    pub(super) fn fetched_for_follower(&mut self, id: FetchId, entries: &Entries) {
        let own = self.is_own(entries);
        self.with_each_progress(|raft, peer, progress| {
            if progress.catch_up.fetch != Some(id) {
                return;
            }
            progress.catch_up.fetch = None;
            if own && entries.first_index() == Some(progress.next_index) {
                raft.send_append(peer, progress, entries.clone());
            }
        });
    }

    /// Most bytes of entries in the next append to this follower.
    #[inline]
    fn append_limit(&self, peer: NodeId, progress: &Progress) -> usize {
        let allowed = match progress.catch_up.permit {
            PermitState::Granted(bytes) => Some(bytes),
            _ if !progress.catch_up.throttle.is_active() => None,
            _ => self.throttled_sender(peer, progress).map(|sender| progress.catch_up.throttle.append_bytes(sender)),
        };
        allowed.unwrap_or(usize::MAX).min(self.config.max_append_bytes)
    }

    /// Tells a follower's own throttle of `bytes` of entries, up to `last`, that are about to be sent.
    #[inline]
    pub(super) fn charge_throttle(&self, peer: NodeId, progress: &mut Progress, bytes: usize, last: LogIndex) {
        if progress.catch_up.throttle.is_active()
            && bytes > 0
            && let Some(sender) = self.throttled_sender(peer, progress)
        {
            progress.catch_up.throttle.sent(self.now, bytes, progress.inflight.bytes(), sender);
        }
        if last >= self.log.last_index() {
            progress.lacks_nothing();
        }
    }

    /// Notes when the first throttled follower may get its next append. To be called when all followers have been sent
    /// what they may get.
    pub(super) fn note_held_back(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let ends = leader.progress.values().map(|progress| progress.throttled_until(self.config.max_inflight_bytes));
        leader.throttling.held_until = ends.filter(|at| self.now < *at).min().unwrap_or(Instant::NEVER);
    }

    /// Whether this group shares budgets with others.
    pub(crate) fn shares(&self) -> bool {
        self.shares_budgets
    }

    /// Has this group share budgets: it may keep its `share` of their memory, or what is `free` if that is more. Drops the
    /// entries beyond that.
    #[inline]
    pub(crate) fn share_cache(&mut self, share: usize, free: usize) {
        self.shares_budgets = true;
        if self.log.cached_bytes() > free {
            self.log.drop_spare(LogIndex::MAX, free.max(share), self.config.max_cached_bytes, self.sleep.is_asleep());
        }
    }

    /// Takes this group out of the budgets. Returns whether it had a part in them.
    pub(crate) fn stop_sharing(&mut self) -> bool {
        std::mem::take(&mut self.shares_budgets)
    }

    /// Whether the next entries for this follower are committed, and have to wait for a permit.
    #[inline]
    pub(super) fn lacks_permit(&self, progress: &Progress) -> bool {
        self.shares()
            && progress.has_missed(self.log.commit)
            && !matches!(progress.catch_up.permit, PermitState::Granted(_))
    }

    /// Last entry to read for a follower whose next one is not in memory.
    fn end_of_fetch(&self) -> LogIndex {
        let before_cache = self.log.cached_from().map_or(self.log.last_index(), LogIndex::prev);
        // A group's share of the memory may be so small that what is there now is gone when the read ends. The follower
        // would stay behind by that share for ever.
        if self.shares() { before_cache.max(self.durability.durable()) } else { before_cache }
    }

    /// Lets one append of `bytes` go to a follower, with the next output.
    pub(crate) fn permit(&mut self, now: Instant, follower: NodeId, bytes: usize) {
        self.now = self.now.max(now);
        if let Some(progress) = self.progress_mut(follower) {
            progress.catch_up.permit = PermitState::Granted(bytes);
            self.has_output = true;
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

    /// Forgets what the [`needs`](Self::needs) report only once: permits that are used or void, and limits.
    pub(crate) fn settle_needs(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        for progress in leader.progress.values_mut() {
            if !progress.catch_up.keeps_permit() {
                progress.catch_up.permit = PermitState::None;
            }
            if progress.catches_up(self.log.start().index, self.log.commit) {
                progress.catch_up.throttle.limit = None;
            }
        }
    }

    fn need(&self, leader: &Leader, peer: NodeId, progress: &Progress) -> Need {
        let (config, lacks) = (&self.config, self.lacks(progress));
        let is_there = progress.contact.is_there(config.election_timeout, self.now);
        let is_ready = !progress.probing && progress.has_room(config.max_inflight_appends, config.max_inflight_bytes);
        let wants = || match self.log.bytes_after(progress.next_index.prev()) {
            (bytes, true) => bytes.clamp(1, config.max_append_bytes),
            (_, false) => config.max_append_bytes,
        };
        let is_void = matches!(progress.catch_up.permit, PermitState::Granted(_)) && !progress.catch_up.keeps_permit();
        let sender = self.sender(leader);
        Need {
            lacks,
            wants: (lacks > 0 && is_there && is_ready).then(wants),
            permit: if is_void { PermitState::None } else { progress.catch_up.permit },
            urgency: self.urgency(leader, peer, progress),
            is_there,
            match_index: progress.match_index,
            next_index: progress.next_index,
            sender: if lacks > 0 { sender } else { Sender { commit_rate: 0, ..sender } },
            cache: config.max_cached_bytes,
            limit: progress.catch_up.throttle.limit.filter(|_| lacks > 0),
        }
    }
}
