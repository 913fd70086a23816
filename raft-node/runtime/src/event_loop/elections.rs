//! Why this node campaigns in a group, for the log. No I/O.

use std::fmt;

use raft_core::{NodeId, Term};

/// Follows the core's events about leaders and campaigns.
#[derive(Debug)]
pub(crate) struct Elections {
    own: NodeId,
    has_pre_vote: bool,
    /// The last leader that was known since the group was opened.
    last_leader: Option<NodeId>,
    /// The term of the last campaign since there was a leader.
    campaign: Option<Term>,
}

/// Why a node campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    NoLeaderYet,
    SilentLeader(NodeId),
    Transfer(NodeId),
    /// Without pre-votes, the core's events are the same for both.
    SilenceOrTransfer(NodeId),
    SteppedDown,
    WonPreVote,
    NoWinner,
}

impl Elections {
    pub(crate) fn new(own: NodeId, has_pre_vote: bool) -> Self {
        Elections { own, has_pre_vote, last_leader: None, campaign: None }
    }

    pub(crate) fn led_by(&mut self, leader: NodeId) {
        (self.last_leader, self.campaign) = (Some(leader), None);
    }

    pub(crate) fn last_leader(&self) -> Option<NodeId> {
        self.last_leader
    }

    /// Notes a campaign for `term`. `None` if it is no news: without a quorum, a node asks for the same pre-vote at every
    /// timeout.
    pub(crate) fn campaigns(&mut self, term: Term, is_pre_vote: bool) -> Option<Reason> {
        Some(match (self.campaign.replace(term), self.last_leader) {
            (Some(before), _) if before == term => (!is_pre_vote).then_some(Reason::WonPreVote)?,
            (Some(_), _) => Reason::NoWinner,
            (None, None) => Reason::NoLeaderYet,
            (None, Some(leader)) if leader == self.own => Reason::SteppedDown,
            (None, Some(leader)) if is_pre_vote => Reason::SilentLeader(leader),
            (None, Some(leader)) if self.has_pre_vote => Reason::Transfer(leader),
            (None, Some(leader)) => Reason::SilenceOrTransfer(leader),
        })
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::NoLeaderYet => f.write_str("no leader since the start"),
            Reason::SilentLeader(id) => write!(f, "no heartbeat from the leader, node {id}, for an election timeout"),
            Reason::Transfer(id) => write!(f, "node {id} transfers leadership to this node"),
            Reason::SilenceOrTransfer(id) => write!(f, "the leader, node {id}, is silent or transfers leadership"),
            Reason::SteppedDown => f.write_str("no leader since this node stepped down"),
            Reason::WonPreVote => f.write_str("a quorum has granted the pre-vote"),
            Reason::NoWinner => f.write_str("the last election had no winner"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_campaign_has_its_reason_and_a_repeated_pre_vote_is_no_news() {
        let (own, other) = (NodeId(1), NodeId(2));
        let mut elections = Elections::new(own, true);
        for (leader, term, is_pre_vote, reason) in [
            (None, 1, true, Some(Reason::NoLeaderYet)),
            (Some(other), 2, true, Some(Reason::SilentLeader(other))),
            (None, 2, true, None),
            (None, 2, false, Some(Reason::WonPreVote)),
            (None, 3, true, Some(Reason::NoWinner)),
            (Some(other), 4, false, Some(Reason::Transfer(other))),
            (Some(own), 5, true, Some(Reason::SteppedDown)),
        ] {
            if let Some(leader) = leader {
                elections.led_by(leader);
            }
            assert_eq!(elections.campaigns(Term(term), is_pre_vote), reason, "term {term}");
        }
        let mut elections = Elections::new(own, false);
        elections.led_by(other);
        assert_eq!(elections.campaigns(Term(2), false), Some(Reason::SilenceOrTransfer(other)));
    }
}
