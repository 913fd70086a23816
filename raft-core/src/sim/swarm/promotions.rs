//! Checks that a leader gives a vote only to a server that has caught up.

use std::collections::VecDeque;

use crate::raft::Raft;
use crate::types::{Instant, LogIndex};

/// A new voter has all that was committed this many election timeouts ago: the time of two short rounds of catch-up.
const TIMEOUTS: u32 = 6;

/// What one server has committed when, in its present life and by its own clock.
#[derive(Debug, Default)]
pub(super) struct Promotions {
    /// Each rise of the commit index that is not in `due` yet, oldest first.
    recent: VecDeque<(Instant, LogIndex)>,
    /// What it had committed [`TIMEOUTS`] election timeouts ago.
    due: LogIndex,
    fault: Option<String>,
}

impl Promotions {
    pub(super) fn note_commit(&mut self, now: Instant, raft: &Raft) {
        let commit = raft.commit_index();
        if commit > self.recent.back().map_or(self.due, |(_, index)| *index) {
            self.recent.push_back((now, commit));
        }
        let age = raft.config().election_timeout * TIMEOUTS;
        while let Some((_, index)) = self.recent.pop_front_if(|(at, _)| now.since(*at) > age) {
            self.due = index;
        }
    }

    /// Checks the new voters in the membership that `leader` has just appended.
    pub(super) fn check(&mut self, now: Instant, leader: &Raft) {
        self.note_commit(now, leader);
        let status = leader.status();
        let members = &status.membership;
        let is_new = |id| members.is_joint() && members.voters().contains(&id) && !members.outgoing().contains(&id);
        if let Some(voter) = status.followers.iter().find(|it| is_new(it.id) && it.match_index < self.due) {
            self.fault = Some(format!(
                "n{} gives n{} a vote with the log up to {}, although {} was committed long ago",
                status.id, voter.id, voter.match_index, self.due
            ));
        }
    }

    pub(super) fn take_fault(&mut self) -> Option<String> {
        self.fault.take()
    }
}
