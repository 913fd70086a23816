//! What a server tells of its state.

use std::collections::BTreeMap;

use crate::raft::Raft;
use crate::state::RoleState;
use crate::types::{
    Config, FollowerStatus, LogId, LogIndex, MemberRole, Membership, NodeId, Role, SnapshotStatus, Status, Term,
};

impl Raft {
    /// What this server knows of itself and, when it leads, of its followers.
    pub fn status(&self) -> Status {
        let followers = match &self.role {
            RoleState::Follower(_) | RoleState::PreCandidate(_) | RoleState::Candidate(_) => Vec::new(),
            RoleState::Leader(leader) => {
                let followers = leader.progress.iter().map(|(id, progress)| {
                    let (inflight_appends, inflight_bytes) =
                        (progress.inflight.appends().len(), progress.inflight.bytes());
                    let (match_index, next_index) = (progress.match_index, progress.next_index);
                    let probing = progress.probing;
                    let member = self.member_role(id);
                    let snapshot =
                        progress.snapshot.running().map(|(at_least, since)| SnapshotStatus { at_least, since });
                    let (missing_bytes, missing_is_exact) = self.log.bytes_after(match_index);
                    FollowerStatus {
                        id,
                        member,
                        match_index,
                        next_index,
                        probing,
                        inflight_appends,
                        inflight_bytes,
                        snapshot,
                        missing_entries: self.log.last_index().0.saturating_sub(match_index.0),
                        missing_bytes,
                        missing_is_exact,
                        silent_for: self.now.since(progress.contact.last),
                    }
                });
                followers.collect()
            }
        };
        let (uncommitted_bytes, unapplied_bytes) = self.log.backlog();
        Status {
            id: self.config.id,
            identity: self.config.identity,
            role: self.role(),
            current_term: self.hard_state.current_term,
            voted_for: self.hard_state.voted_for,
            leader: self.leader(),
            votes: match &self.role {
                RoleState::PreCandidate(votes) | RoleState::Candidate(votes) => votes.answers.clone(),
                RoleState::Follower(_) | RoleState::Leader(_) => BTreeMap::new(),
            },
            transferring_to: self.transferring_to(),
            election_timeout: self.config.election_timeout,
            quiesced: self.sleep.is_asleep(),
            has_lease: self.has_lease(),
            log_start: self.log.start(),
            last_log: self.log.last_id(),
            commit_index: self.log.commit,
            durable_index: self.durability.durable(),
            applied_index: self.log.applied,
            uncommitted_bytes,
            unapplied_bytes,
            writing_for: self.durability.writing_since().map(|since| self.now.since(since)),
            is_busy: uncommitted_bytes >= self.config.max_uncommitted_bytes
                || unapplied_bytes > self.config.max_unapplied_bytes,
            is_restoring: self.restoring.handed_out().is_some(),
            is_replaying: self.is_replaying(),
            membership: self.memberships.shared().clone(),
            membership_index: self.memberships.index(),
            followers,
        }
    }

    fn member_role(&self, id: NodeId) -> MemberRole {
        let membership = self.memberships.current();
        if membership.is_voter(id) {
            MemberRole::Voter
        } else if membership.contains(id) {
            MemberRole::Learner
        } else {
            MemberRole::Leaving
        }
    }

    /// The newest membership in the log, with the index of its entry.
    pub fn membership(&self) -> (LogIndex, &Membership) {
        (self.memberships.index(), self.memberships.current())
    }

    /// The index up to which the memberships in this log are final. Later ones may still give way to what another
    /// leader has decided.
    ///
    /// At most the index of the newest membership, which is reached when its entry is known to be committed.
    ///
    /// The transport can tell a replaced member from its successor with the same id by this: if the logs of two servers
    /// name different identities for an id, the log that is final up to a higher index is right.
    pub fn membership_settled(&self) -> LogIndex {
        self.memberships.settled(self.log.commit)
    }

    /// The membership as of the entry at `index`. A snapshot of that state needs it to be of any use.
    ///
    /// `None` if `index` is below the start of the log or after its end. On a server that joined later, also `None`
    /// before the first membership in its log.
    pub fn membership_at(&self, index: LogIndex) -> Option<&Membership> {
        let known = self.log.term_at(index).map(|_| self.memberships.at(index));
        known.filter(|membership| !membership.voters().is_empty())
    }

    /// This server's role.
    pub fn role(&self) -> Role {
        match self.role {
            RoleState::Follower(_) => Role::Follower,
            RoleState::PreCandidate(_) => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// Whether this server leads. Cheaper than [`status`](Self::status).
    pub fn is_leader(&self) -> bool {
        matches!(self.role, RoleState::Leader(_))
    }

    /// Its settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The leader of the current term, if it is known.
    pub fn leader(&self) -> Option<NodeId> {
        if self.is_leader() { Some(self.config.id) } else { self.role.following().map(|following| following.leader) }
    }

    /// The current term.
    pub fn current_term(&self) -> Term {
        self.hard_state.current_term
    }

    /// The last entry of the log, whether it is durable or not.
    pub fn last_index(&self) -> LogIndex {
        self.log.last_index()
    }

    /// Highest entry that is known to be on this server's disk.
    pub fn durable_index(&self) -> LogIndex {
        self.durability.durable()
    }

    /// Highest entry that any other member has acknowledged, as far as this server knows; zero on one that does not lead.
    pub fn best_match_index(&self) -> LogIndex {
        let RoleState::Leader(leader) = &self.role else { return LogIndex::ZERO };
        leader.progress.values().map(|progress| progress.match_index).max().unwrap_or_default()
    }

    /// Highest entry known to be committed.
    pub fn commit_index(&self) -> LogIndex {
        self.log.commit
    }

    /// Whether the commit index that a leader has named last lies beyond the end of this log.
    ///
    /// A hint: under load that is so for moments at any follower, and one that hears no leader may lack much and not know.
    pub fn is_catching_up(&self) -> bool {
        self.replay.leader_commit > self.log.last_index()
    }

    /// Whether this server has committed what the leader of its term had committed when that last sent entries, an entry
    /// of this term included. Then its log does not end in a membership from before the leader began to send to it.
    pub fn has_caught_up(&self) -> bool {
        let is_current = self.log.term_at(self.replay.leader_commit) == Some(self.hard_state.current_term);
        is_current && self.replay.leader_commit > LogIndex::ZERO && self.replay.leader_commit <= self.log.commit
    }

    /// Whether the memberships in this log may be of long ago: see [`Status::is_replaying`](crate::Status::is_replaying).
    #[inline]
    fn is_replaying(&self) -> bool {
        match self.replay.end {
            Some(end) => self.log.commit < end,
            None => !self.memberships.has_had_member(self.config.id, self.config.identity),
        }
    }

    /// Begins or prolongs a replay, by the commit index in an append. That append may still be refused.
    #[inline]
    pub(super) fn note_replay(&mut self, leader_commit: LogIndex) {
        let is_member = || self.memberships.current().has_member(self.config.id, self.config.identity);
        let replays = self.is_replaying() || leader_commit > self.log.last_index() && !is_member();
        self.replay.end = Some(if replays { leader_commit } else { LogIndex::ZERO });
    }

    /// The index after which some member still needs the log. A server that may lead next should keep those entries,
    /// too, if it can.
    ///
    /// On a follower: as the leader last reported; before any report, where the log began at the start.
    pub fn needed_after(&self) -> LogIndex {
        self.needed_by_followers().unwrap_or(self.needed_after)
    }

    /// The index after which some member still needs the log; `None` if this server does not lead.
    fn needed_by_followers(&self) -> Option<LogIndex> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let (start, last) = (self.log.start().index, self.log.last_index());
        let members = leader.progress.values().filter(|progress| progress.leaves_at.is_none());
        let places = members.map(|progress| progress.needs_after().unwrap_or(leader.inherited_need));
        // A follower that needs compacted entries gets a snapshot, and does not count.
        Some(places.filter(|at| *at >= start).min().unwrap_or(last))
    }

    /// The entry before the first one in the log.
    pub fn log_start(&self) -> LogId {
        self.log.start()
    }

    /// Highest entry that the state machine has applied.
    pub fn applied_index(&self) -> LogIndex {
        self.log.applied
    }

    /// Memory that the cached entries take, in bytes; approximate.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.log.cached_bytes()
    }

    /// Whether this server leads, and tracks that follower.
    pub(crate) fn has_follower(&self, id: NodeId) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.progress.contains(id))
    }

    /// The term of the entry at `index`, if the log reaches there.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Checks the invariants that are stated at [`Raft`]. For tests and simulation; costs time in proportion to what is cached.
    ///
    /// # Panics
    /// When one is broken, which is a bug in this crate.
    pub fn check_invariants(&self) {
        self.log.check(self.durability.durable());
        self.memberships.check(self.log.start().index, self.log.last_index());
        if let Some(last) = self.restoring.handed_out() {
            assert!(last.index > self.log.applying, "takes over what is behind it: {self:?}");
            let incomplete = !self.log.contains(last);
            assert!(!incomplete || self.log.commit < last.index, "committed beside a snapshot: {self:?}");
            assert!(!incomplete || !self.is_leader(), "leads without what is committed: {self:?}");
        }
        self.check_quiescence();
        let is_sound = !self.lost_entries() && !self.integrity.is_halted;
        assert!(is_sound || self.role() == Role::Follower, "campaigns or leads with a faulty log: {self:?}");
        assert!(!self.integrity.is_halted || self.leader().is_none(), "follows although it has halted: {self:?}");
        assert!(self.log.last_id().term <= self.hard_state.current_term, "an entry is newer than the term: {self:?}");
        if let RoleState::Leader(leader) = &self.role {
            let membership = self.memberships.current();
            assert!(
                !membership.contains(self.config.id) || membership.identity(self.config.id) == self.config.identity
            );
            assert_eq!(self.hard_state.voted_for, Some(self.config.id), "a leader voted for itself");
            for progress in leader.progress.values() {
                progress.check();
                assert!(progress.match_index <= self.log.last_index(), "matches what is not there: {self:?}");
            }
        } else {
            assert!(self.verified() <= self.log.last_index(), "verified what is not there: {self:?}");
            assert!(self.leader() != Some(self.config.id), "follows itself: {self:?}");
        }
    }
}
