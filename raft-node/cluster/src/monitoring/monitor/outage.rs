//! When the log says that writes have stopped, and that they have resumed. No I/O.

use std::time::{Duration, Instant};

use raft_core::{LogIndex, Status};

/// Election timeouts without a leader that make an outage. An ordinary failover takes less.
const LEADERLESS_FOR: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Outage {
    leaderless_since: Option<Instant>,
    /// When the outage began of which the log has been told.
    since: Option<Instant>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// For this reason.
    Stopped(String),
    /// After this time.
    Resumed(Duration),
}

impl Outage {
    /// `obstacle` is why the leader takes no writes, if it takes none.
    pub(super) fn update(&mut self, status: &Status, obstacle: Option<String>, now: Instant) -> Option<Change> {
        // A node that waits for its cluster has had no writes that could stop.
        let is_leaderless = status.leader.is_none() && status.last_log.index > LogIndex::ZERO;
        self.leaderless_since = is_leaderless.then(|| self.leaderless_since.unwrap_or(now));
        let why = match self.leaderless_since {
            Some(since) if now - since < status.election_timeout.saturating_mul(LEADERLESS_FOR) => return None,
            Some(_) => Some("no leader; check that a quorum of voters runs and is reachable".to_owned()),
            None => obstacle,
        };
        match (why, self.since) {
            (Some(why), None) => {
                self.since = Some(self.leaderless_since.unwrap_or(now));
                Some(Change::Stopped(why))
            }
            (None, Some(since)) => {
                self.since = None;
                Some(Change::Resumed(now - since))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Config, Membership, NodeId, Raft, Recovered};

    use super::*;

    #[test]
    fn an_outage_is_told_once_and_a_failover_or_a_wait_for_a_cluster_is_none() {
        let fresh = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
        let mut status = Raft::new(Config::new(NodeId(1), 0), fresh, raft_core::Instant(0)).unwrap().status();
        status.election_timeout = Duration::from_secs(1);
        let (mut outage, begin) = (Outage::default(), Instant::now());
        let mut look = |seconds, index, has_leader: bool, obstacle: Option<&str>| {
            (status.last_log.index, status.leader) = (LogIndex(index), has_leader.then_some(NodeId(2)));
            outage.update(&status, obstacle.map(str::to_owned), begin + Duration::from_secs(seconds))
        };
        for (seconds, index, has_leader) in
            [(0, 0, false), (9, 0, false), (10, 5, false), (11, 5, true), (20, 5, false)]
        {
            assert_eq!(look(seconds, index, has_leader, None), None, "{seconds}");
        }
        std::assert_matches!(look(22, 5, false, None), Some(Change::Stopped(why)) if why.starts_with("no leader"));
        assert_eq!(look(23, 5, false, None), None);
        assert_eq!(look(30, 5, true, None), Some(Change::Resumed(Duration::from_secs(10))));
        assert_eq!(look(31, 5, true, Some("full")), Some(Change::Stopped("full".to_owned())));
        assert_eq!(look(32, 5, false, None), None, "an election does not end it");
        assert_eq!(look(33, 5, true, None), Some(Change::Resumed(Duration::from_secs(2))));
    }
}
