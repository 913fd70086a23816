//! Whether a node may become a member, by what it says of itself. No I/O.
//!
//! The leader cannot check these rules: it has never heard from the node.

use raft_core::{NodeId, Term};
use raft_node_api::facts::Facts;
use raft_node_api::protocol::NodeStatus;

/// What the cluster knows, as far as it bears on one node.
#[derive(Clone, Copy, Debug)]
pub struct Known {
    pub term: Term,
    pub leader: Option<NodeId>,
    /// The identity of the member that has the node's id, if there is one.
    pub identity: Option<u64>,
    /// The version of the application that the state of a `Replica` requires.
    pub required_version: u32,
    /// Whether the agreed time of a `Replica` is on.
    pub requires_time: bool,
    /// The version that the map of `Shards` requires.
    pub required_map_version: u32,
    /// The number of shards that the map has stored.
    pub shard_count: Option<u32>,
    pub founding_id: Option<u64>,
}

impl Known {
    /// What the node with this `status` knows of node `id`.
    pub fn from_status(status: &NodeStatus, id: NodeId) -> Self {
        let identity = status.members.get(&id).map(|member| member.identity);
        let facts = Facts::of(status);
        Known {
            term: Term(status.term),
            leader: status.leader,
            identity,
            required_version: facts.required_version,
            requires_time: facts.requires_time,
            required_map_version: facts.required_map_version,
            shard_count: facts.stored_shard_count,
            founding_id: facts.founding_id,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is a member already.
    Member,
    /// It may be added.
    New,
    /// The member with its id has another data directory. The node may be added once that member is removed.
    Successor,
}

/// Why a node cannot be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// It has founded a cluster of its own, whose log is no part of ours; or it was an initial voter, and has lost its
    /// disk.
    #[error("was not started to join")]
    NotJoining,
    /// It may have committed entries where the survivor has others. As a voter it would never acknowledge anything.
    #[error("has a log from before the cluster was recovered")]
    OldLog,
    /// It would refuse the members, and they would refuse it.
    #[error("has the data of another cluster with the same name")]
    OtherFounding,
    /// It would stop at the entry that requires the version, perhaps after it has got a vote.
    #[error("has version {version} of the application, but the cluster requires version {required}")]
    TooOld { version: u32, required: u32 },
    /// It would stop at the first entry with the time.
    #[error("runs a program that does not use the agreed time, which the cluster requires")]
    WithoutTime,
    /// It would stop at the entry that requires the version of the map.
    #[error("runs a version of the library that is too old for the cluster's map of shards")]
    OldLibrary,
    /// It would look for keys in the wrong shards.
    #[error("runs a program that does not set `shard_count({0})`, which is the cluster's number of shards")]
    OtherShardCount(u32),
}

impl Obstacle {
    /// Whether the node needs another program. Otherwise it needs an empty data directory.
    pub fn is_in_program(self) -> bool {
        matches!(self, Self::TooOld { .. } | Self::WithoutTime | Self::OldLibrary | Self::OtherShardCount(_))
    }
}

/// Judges the node that has answered with the status `found`.
pub fn judge(found: &NodeStatus, known: Known) -> Result<Verdict, Obstacle> {
    let has_the_identity = known.identity == Some(found.identity);
    let facts = Facts::of(found);
    let version = facts.app_version.unwrap_or(0);
    let has_other_founding = facts.founding_id.zip(known.founding_id).is_some_and(|(found, known)| found != known);
    if version < known.required_version {
        Err(Obstacle::TooOld { version, required: known.required_version })
    } else if known.requires_time && !facts.uses_time {
        Err(Obstacle::WithoutTime)
    } else if facts.map_version < known.required_map_version {
        Err(Obstacle::OldLibrary)
    } else if let Some(count) = known.shard_count.filter(|count| facts.shard_count != Some(*count)) {
        Err(Obstacle::OtherShardCount(count))
    } else if has_the_identity && !has_other_founding && (found.identity != 0 || takes_part(found, known)) {
        Ok(Verdict::Member)
    } else if has_log_from_before_recovery(found, known) {
        Err(Obstacle::OldLog)
    } else if found.identity == 0 && (has_the_identity || found.members.contains_key(&found.node)) {
        Err(Obstacle::NotJoining)
    } else if has_other_founding {
        Err(Obstacle::OtherFounding)
    } else if known.identity.is_some() {
        Ok(Verdict::Successor)
    } else {
        Ok(Verdict::New)
    }
}

/// A recovery or a restore gives the cluster a new founding id, and a term above all earlier ones. A lower term alone
/// says nothing: a member that was removed afterwards has missed the later elections.
fn has_log_from_before_recovery(found: &NodeStatus, known: Known) -> bool {
    let has_same_founding = known.founding_id.is_some() && Facts::of(found).founding_id == known.founding_id;
    found.last_index > 0 && known.term.is_after_recovery() && Term(found.term) < known.term && !has_same_founding
}

/// All initial voters have the identity 0. So one that has lost its disk shows only by its empty log, or by a leader
/// in a cluster of its own.
fn takes_part(found: &NodeStatus, known: Known) -> bool {
    match (found.leader, known.leader) {
        (None, _) => found.last_index > 0,
        (Some(own), Some(leader)) => own == leader || found.members.contains_key(&leader),
        (Some(_), None) => true,
    }
}

#[cfg(test)]
mod tests {
    use raft_node_api::facts::names::{
        APP_REQUIRED_VERSION, APP_REQUIRES_TIME, APP_USES_TIME, APP_VERSION, FOUNDING_ID, MAP_VERSION,
        REQUIRED_MAP_VERSION, SHARD_COUNT, STORED_SHARD_COUNT,
    };
    use raft_node_api::protocol::Member;

    use super::*;

    fn known(identity: Option<u64>) -> Known {
        Known {
            term: Term(3),
            leader: Some(NodeId(1)),
            identity,
            required_version: 0,
            requires_time: false,
            required_map_version: 0,
            shard_count: None,
            founding_id: Some(5),
        }
    }

    /// Node 4, which knows these members.
    fn node(identity: u64, members: &[u64]) -> NodeStatus {
        let voter = Member { role: "voter".into(), identity: 0, address: "a:1".into(), name: String::new() };
        let members = members.iter().map(|id| (NodeId(*id), voter.clone())).collect();
        NodeStatus { node: NodeId(4), identity, members, ..NodeStatus::default() }
    }

    #[test]
    fn a_node_that_waits_to_join_is_known_by_its_identity() {
        assert_eq!(judge(&node(7, &[]), known(None)), Ok(Verdict::New));
        assert_eq!(judge(&node(7, &[]), known(Some(7))), Ok(Verdict::Member));
        assert_eq!(judge(&node(7, &[]), known(Some(9))), Ok(Verdict::Successor));
        assert_eq!(judge(&node(7, &[]), known(Some(0))), Ok(Verdict::Successor));
    }

    #[test]
    fn an_initial_voter_is_the_member_only_while_it_takes_part() {
        let led = |leader, members| NodeStatus { leader: Some(NodeId(leader)), last_index: 1, ..node(0, members) };
        assert_eq!(judge(&led(1, &[1, 2, 4]), known(Some(0))), Ok(Verdict::Member));
        assert_eq!(judge(&led(2, &[1, 2, 4]), known(Some(0))), Ok(Verdict::Member), "after an election");
        assert_eq!(judge(&NodeStatus { last_index: 5, ..node(0, &[1, 2, 4]) }, known(Some(0))), Ok(Verdict::Member));
        assert_eq!(judge(&node(0, &[1, 2, 4]), known(Some(0))), Err(Obstacle::NotJoining), "its disk is lost");
        assert_eq!(judge(&led(4, &[4]), known(Some(0))), Err(Obstacle::NotJoining), "it leads a cluster of its own");
    }

    #[test]
    fn a_program_that_is_too_old_for_the_state_is_refused() {
        let with = |name: &str, status| NodeStatus { metrics: [(name.to_owned(), 1)].into(), ..status };
        let known = Known::from_status(&with(APP_REQUIRED_VERSION, NodeStatus::default()), NodeId(4));
        assert_eq!(judge(&node(7, &[]), known), Err(Obstacle::TooOld { version: 0, required: 1 }));
        assert_eq!(judge(&with(APP_VERSION, node(7, &[])), known), Ok(Verdict::New));
        let known = Known::from_status(&with(APP_REQUIRES_TIME, NodeStatus::default()), NodeId(4));
        assert_eq!(judge(&node(7, &[]), known), Err(Obstacle::WithoutTime));
        assert_eq!(judge(&with(APP_USES_TIME, node(7, &[])), known), Ok(Verdict::New));
    }

    #[test]
    fn a_program_must_know_the_map_and_set_its_number_of_shards() {
        let with = |counters: &[(&str, u64)]| NodeStatus {
            metrics: counters.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect(),
            ..node(7, &[])
        };
        let known = Known::from_status(&with(&[(REQUIRED_MAP_VERSION, 1), (STORED_SHARD_COUNT, 8)]), NodeId(4));
        assert_eq!(judge(&with(&[]), known), Err(Obstacle::OldLibrary));
        assert_eq!(judge(&with(&[(MAP_VERSION, 1)]), known), Err(Obstacle::OtherShardCount(8)));
        assert_eq!(judge(&with(&[(MAP_VERSION, 1), (SHARD_COUNT, 9)]), known), Err(Obstacle::OtherShardCount(8)));
        assert_eq!(judge(&with(&[(MAP_VERSION, 1), (SHARD_COUNT, 8)]), known), Ok(Verdict::New));
    }

    #[test]
    fn a_node_of_another_founding_is_refused_even_if_it_was_a_member() {
        let of = |id| NodeStatus { metrics: [(FOUNDING_ID.to_owned(), id)].into(), ..node(7, &[]) };
        assert_eq!(judge(&of(5), known(None)), Ok(Verdict::New));
        for identity in [None, Some(7)] {
            assert_eq!(judge(&of(6), known(identity)), Err(Obstacle::OtherFounding));
        }
    }

    #[test]
    fn a_log_that_is_no_part_of_the_clusters_is_refused() {
        assert_eq!(judge(&node(0, &[4]), known(None)), Err(Obstacle::NotJoining));
        let removed = NodeStatus { term: 3, last_index: 5, ..node(0, &[1]) };
        assert_eq!(judge(&removed, known(None)), Ok(Verdict::New), "it has nothing but our log");
        let recovered = Known { term: Term(1_000_000_007), ..known(None) };
        assert_eq!(judge(&removed, recovered), Err(Obstacle::OldLog));
    }

    #[test]
    fn a_log_from_before_a_recovery_is_refused_however_little_the_term_has_risen() {
        let term = 1_063_999_999_000;
        let cluster = Known { term: Term(term + 2_000), ..known(None) };
        for (its_term, founding, expected) in [
            (term, Some(5), Ok(Verdict::New)),
            (term + 1_500, Some(5), Ok(Verdict::New)),
            (term + 1_500, Some(4), Err(Obstacle::OldLog)),
            (term + 1_500, None, Err(Obstacle::OldLog)),
            (3, None, Err(Obstacle::OldLog)),
            (term + 3_000, Some(6), Err(Obstacle::OtherFounding)),
        ] {
            let metrics = founding.map(|id| (FOUNDING_ID.to_owned(), id)).into_iter().collect();
            let found = NodeStatus { term: its_term, last_index: 5, metrics, ..node(7, &[1]) };
            assert_eq!(judge(&found, cluster), expected, "{its_term}, {founding:?}");
        }
    }
}
