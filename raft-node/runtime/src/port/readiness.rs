//! What an operator wants to know of a node: why it cannot serve, how far its followers are behind, which snapshots are under way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::{GroupId, LogIndex, NodeId, Role, Status, Term};
use raft_net::CloseCode;
use raft_node_api::protocol::{Lag, SnapshotTransfer};

use crate::base::advice::{Advice, has_data_to_recover};
use crate::base::metrics::SnapshotStats;
use crate::base::requests::reply::RequestError;
use crate::cluster::verify::list;
use crate::handle::Raft;
use crate::lifecycle::standing::{Refusal, Standing};
use crate::peers::member;

/// How long a write to the disk may take before it is reported as a problem: a disk that works takes milliseconds.
const SLOW_WRITE: Duration = Duration::from_millis(500);
/// How many committed entries may wait to be applied before that is reported as a problem: under load there are always
/// some.
const BACKLOG: u64 = 10_000;

impl Raft {
    /// Why this node cannot serve clients at present, in words for an operator, as far as it knows itself; `None` if it can.
    ///
    /// # Errors
    /// Only [`RequestError::ShuttingDown`].
    pub async fn not_ready(&self) -> Result<Option<String>, RequestError> {
        let status = self.status().await?;
        let snapshots = self.metrics().snapshots.snapshot();
        Ok(lost_entries(self).or_else(|| not_ready(&status, &snapshots, &standing(self), self.advice())))
    }
}

pub(super) fn lost_entries(raft: &Raft) -> Option<String> {
    let why =
        "it has lost entries that it had acknowledged, as after its disk was reverted, and waits to get them again";
    raft.lost_entries().then(|| why.to_owned())
}

/// The node's [`Standing`] as far as it concerns the group: without the refusals by nodes that are not its members.
pub(super) fn standing(raft: &Raft) -> Standing {
    let mut standing = raft.standing().borrow().clone();
    let addresses = raft.addresses();
    standing.refusals.retain(|id, _| addresses.borrow().contains_key(id));
    standing.awaits_home &= raft.group() != GroupId::FIRST;
    standing
}

/// Why the node cannot serve clients at present, as far as it knows itself. Of several reasons, the one that causes the
/// others.
pub(super) fn not_ready(
    status: &Status,
    snapshots: &SnapshotStats,
    standing: &Standing,
    advice: &dyn Advice,
) -> Option<String> {
    refused(status, standing, advice)
        .or_else(|| standing.awaits_home.then(|| "it waits until its home group has found its cluster".to_owned()))
        .or_else(|| membership(status, advice))
        .or_else(|| disk(status))
        .or_else(|| snapshot(status, snapshots))
        .or_else(|| replay(status))
        .or_else(|| if status.role == Role::Leader { as_leader(status) } else { without_leader(status, advice) })
        .or_else(|| {
            let behind = status.commit_index.0.saturating_sub(status.applied_index.0);
            (behind > BACKLOG).then(|| format!("its state machine is {behind} entries behind"))
        })
}

/// Why other nodes refuse this one, as long as it has no leader: then nothing else will help.
fn refused(status: &Status, standing: &Standing, advice: &dyn Advice) -> Option<String> {
    let (id, is_joining) = (status.id, status.membership.members().is_empty());
    let is_blank = status.current_term == Term(0) && status.last_log.index == LogIndex::ZERO;
    let lost = |peer: &NodeId| {
        let is_addable = is_joining && advice.keeps_ids();
        let remedy = if is_addable { advice.take_over(id) } else { advice.replace(id) };
        format!("node {peer} knows node {id} with another data directory (disk not mounted?); if lost: {remedy}")
    };
    if let Some((peer, _)) = standing.barred.as_ref().filter(|_| is_blank && !is_joining) {
        return Some(lost(peer));
    }
    if standing.is_listening {
        return Some("it is empty, and listens for members of a former cluster before it bootstraps".to_owned());
    }
    if let Some(peer) = standing.kept_out_by {
        if !status.membership.contains(peer) || peer == id {
            return Some(advice.is_sought(id, peer));
        }
        return Some(format!(
            "it is empty (disk not mounted?), and another cluster has node {peer}'s address; to join it: {}",
            advice.join(id)
        ));
    }
    if status.leader.is_some() {
        return None;
    }
    let mut refusals = standing.refusals.iter();
    if let Some((peer, _)) = refusals.clone().find(|(_, refusal)| refusal.code == CloseCode::WrongIncarnation) {
        return Some(lost(peer));
    }
    let is_no_member = |refusal: &Refusal| matches!(refusal.code, CloseCode::WrongNode | CloseCode::Removed);
    let Some(refusal) = refusals.find(|(_, refusal)| !is_joining || !is_no_member(refusal)) else {
        let awaited: Vec<_> = standing.awaited.iter().copied().filter(|id| status.membership.contains(*id)).collect();
        let addresses = || member::addresses(&status.membership, &BTreeMap::new());
        return (is_blank && !awaited.is_empty()).then(|| advice.awaits_founders(&awaited, &addresses()));
    };
    match refusal {
        (peer, refusal) if is_no_member(refusal) => Some(format!(
            "node {peer} says that node {id} is no member, so it can be stopped; to bring it back, {}",
            advice.join(id)
        )),
        (peer, refusal) => Some(format!("node {peer} refuses it: {}", refusal.reason)),
    }
}

/// Why the node is no member, unless it knows only the memberships of long ago.
fn membership(status: &Status, advice: &dyn Advice) -> Option<String> {
    let (id, membership) = (status.id, &status.membership);
    if membership.members().is_empty() && status.leader.is_none() && status.last_log.index == LogIndex::ZERO {
        return Some(advice.awaits_cluster(id));
    }
    if status.is_replaying {
        return None;
    }
    if membership.members().is_empty() {
        return Some(advice.awaits_cluster(id));
    }
    if !membership.contains(id) {
        return Some(format!(
            "it is no member of the cluster any more; it can be stopped, or added again: {}",
            advice.add_member(&id)
        ));
    }
    (membership.identity(id) != status.identity)
        .then(|| format!("the cluster knows node {id} with another data directory; {}", advice.replace(id)))
}

fn replay(status: &Status) -> Option<String> {
    let entries = status.last_log.index;
    status.is_replaying.then(|| match status.leader {
        Some(leader) => format!("it catches up with the log of node {leader}, and has it up to index {entries}"),
        None => format!("it knows no leader, and its log up to index {entries} does not show whether it is a member"),
    })
}

/// A follower acknowledges nothing while its disk hangs, and what is not on the disk is not applied.
fn disk(status: &Status) -> Option<String> {
    let busy = status.writing_for.filter(|busy| *busy > SLOW_WRITE)?;
    Some(format!("its disk has been busy with one write for {:.1} s", busy.as_secs_f64()))
}

fn snapshot(status: &Status, snapshots: &SnapshotStats) -> Option<String> {
    if status.is_restoring {
        return Some("it is installing a snapshot".to_owned());
    }
    snapshots.incoming.keys().next().map(|from| format!("it gets a snapshot from node {from}"))
}

fn as_leader(status: &Status) -> Option<String> {
    if let Some(to) = status.transferring_to {
        return Some(format!("it is transferring leadership to node {to}, and writes wait"));
    }
    let (uncommitted, unapplied) = (status.uncommitted_bytes >> 20, status.unapplied_bytes >> 20);
    status
        .is_busy
        .then(|| format!("it is overloaded: {uncommitted} MiB are not committed yet, {unapplied} MiB not applied"))
}

fn without_leader(status: &Status, advice: &dyn Advice) -> Option<String> {
    let term = status.current_term;
    match status.role {
        _ if status.leader.is_some() => None,
        Role::Follower => Some(format!("it knows no leader of term {}", term.0)),
        Role::PreCandidate | Role::Candidate => {
            Some(no_quorum(status, advice).unwrap_or_else(|| "it has no leader, and campaigns".to_owned()))
        }
        Role::Leader => None,
    }
}

/// Names the voters that have not answered, if there is no majority without them. While the voters change, it takes a
/// majority of the old ones and one of the new ones.
fn no_quorum(status: &Status, advice: &dyn Advice) -> Option<String> {
    let mut missing = BTreeSet::new();
    for voters in [status.membership.voters(), status.membership.outgoing()] {
        let silent: Vec<_> = voters.iter().filter(|id| **id != status.id && !status.votes.contains_key(id)).collect();
        if voters.len() - silent.len() <= voters.len() / 2 {
            missing.extend(silent);
        }
    }
    let remedy = if has_data_to_recover(status.last_log.index) {
        format!("start them, or only if their disks are lost use {}", advice.recover())
    } else {
        "start them, or check the network".to_owned()
    };
    (!missing.is_empty()).then(|| format!("no quorum without node {}; {remedy}", list(missing)))
}

/// What each follower lacks, when the node leads.
pub(super) fn lags(status: &Status) -> BTreeMap<NodeId, Lag> {
    let lag = |follower: &raft_core::FollowerStatus| Lag {
        entries: follower.missing_entries,
        bytes: follower.missing_bytes as u64,
        is_guess: !follower.missing_is_exact,
        needs_snapshot: follower.snapshot.is_some(),
        silent_ms: silent_ms(status, follower.silent_for),
    };
    status.followers.iter().map(|follower| (follower.id, lag(follower))).collect()
}

/// Followers that need a snapshot and did not get the last one, and why, when the node leads.
pub(super) fn unsent(status: &Status, snapshots: &SnapshotStats) -> BTreeMap<NodeId, String> {
    let needs = |id: &NodeId| status.followers.iter().any(|f| f.id == *id && f.match_index < status.log_start.index);
    snapshots.unsent.iter().filter(|(id, _)| needs(id)).map(|(id, why)| (*id, why.clone())).collect()
}

fn silent_ms(status: &Status, silent_for: Duration) -> u64 {
    let is_usual = status.quiesced || silent_for <= status.election_timeout;
    if is_usual { 0 } else { u64::try_from(silent_for.as_millis()).unwrap_or(u64::MAX) }
}

/// Snapshots that are under way, those to others first.
pub(super) fn transfers(snapshots: &SnapshotStats) -> Vec<SnapshotTransfer> {
    let of = |outgoing| {
        let all = if outgoing { &snapshots.outgoing } else { &snapshots.incoming };
        all.iter().map(move |(&peer, &(bytes, total))| SnapshotTransfer { peer, outgoing, bytes, total })
    };
    of(true).chain(of(false)).collect()
}

#[cfg(test)]
mod tests {
    use raft_core::{Config, Input, Instant, Membership, MembershipChange, Raft, Recovered};

    use super::*;

    /// The advice of a program with commands of its own.
    struct Commands;

    impl Advice for Commands {
        fn add_member(&self, id: &dyn std::fmt::Display) -> String {
            format!("`add {id} ADDRESS`")
        }

        fn remove_member(&self, id: NodeId) -> String {
            format!("`remove {id}`")
        }

        fn recover(&self) -> &'static str {
            "`recover`"
        }
    }

    /// The status of one of three nodes, which has not heard from the others.
    fn status() -> Status {
        let membership = Membership::of_voters([1, 2, 3].map(NodeId));
        let config = Config::new(NodeId(1), 0);
        let mut raft = Raft::new(config, Recovered::fresh(membership), Instant::from_millis(0)).unwrap();
        raft.step(Instant::from_millis(1), Input::Wake);
        raft.status()
    }

    fn reason(status: &Status) -> String {
        not_ready(status, &SnapshotStats::default(), &Standing::default(), &Commands).unwrap_or_default()
    }

    #[test]
    fn what_the_others_say_comes_first_and_with_what_to_do() {
        let mut status = status();
        let mut standing = Standing::default();
        let refusal = |code| Refusal { code, reason: "so it is".into() };
        let reason = |status: &Status, standing: &Standing| {
            not_ready(status, &SnapshotStats::default(), standing, &Commands).unwrap_or_default()
        };
        standing.refusals.insert(NodeId(2), refusal(CloseCode::WrongCluster));
        assert_eq!(reason(&status, &standing), "node 2 refuses it: so it is");
        standing.refusals.insert(NodeId(2), refusal(CloseCode::WrongNode));
        assert!(reason(&status, &standing).starts_with("node 2 says that node 1 is no member, so it can be stopped"));
        standing.refusals.insert(NodeId(3), refusal(CloseCode::WrongIncarnation));
        let lost = "node 3 knows node 1 with another data directory (disk not mounted?); if lost: `remove 1`, move its data directory aside";
        assert!(reason(&status, &standing).starts_with(lost));
        status.leader = Some(NodeId(2));
        assert_eq!(reason(&status, &standing), "", "the others suffice");
        // A node that is barred takes no part, even if nobody refuses it any more.
        standing.barred = standing.refusals.remove_entry(&NodeId(3));
        standing.refusals.clear();
        assert!(reason(&status, &standing).starts_with(lost));
        status.current_term = Term(1);
        assert_eq!(reason(&status, &standing), "");
    }

    /// A node that waits to be added is no member yet. That the others refuse it for that is not worth reporting.
    #[test]
    fn who_waits_to_be_added_is_told_to_be_removed_first_if_it_is_a_member() {
        let mut status = status();
        status.membership = Membership::default().into();
        let mut standing = Standing::default();
        let refusal = |code| Refusal { code, reason: String::new() };
        standing.refusals.insert(NodeId(2), refusal(CloseCode::WrongNode));
        let reason = not_ready(&status, &SnapshotStats::default(), &standing, &Commands).unwrap();
        assert!(reason.starts_with("it belongs to no cluster yet; add it with `add 1 ADDRESS`"), "{reason}");
        assert!(!reason.contains("remove"), "{reason}");
        standing.refusals.insert(NodeId(2), refusal(CloseCode::WrongIncarnation));
        let reason = not_ready(&status, &SnapshotStats::default(), &standing, &Commands).unwrap();
        assert!(reason.ends_with("`remove 1`, then `add 1 ADDRESS`"), "{reason}");
    }

    #[test]
    fn the_reason_is_the_one_that_the_others_follow_from() {
        let mut status = status();
        assert_eq!(reason(&status), "it knows no leader of term 0");
        status.role = Role::Candidate;
        assert_eq!(reason(&status), "no quorum without node 2, 3; start them, or check the network", "a new cluster");
        status.last_log.index = LogIndex(2);
        assert_eq!(
            reason(&status),
            "no quorum without node 2, 3; start them, or only if their disks are lost use `recover`"
        );
        status.votes.insert(NodeId(3), false);
        assert_eq!(reason(&status), "it has no leader, and campaigns");
        status.is_restoring = true;
        assert_eq!(reason(&status), "it is installing a snapshot");
        status.membership = Membership::of_voters([2, 3].map(NodeId)).into();
        assert!(reason(&status).contains("no member"));
        status.membership = Membership::default().into();
        assert!(reason(&status).contains("add 1"));
    }

    #[test]
    fn a_follower_that_hears_its_leader_is_ready_unless_it_is_far_behind() {
        let mut status = status();
        status.leader = Some(NodeId(2));
        assert_eq!(reason(&status), "");
        let incoming = SnapshotStats { incoming: [(NodeId(2), (1, 4))].into(), ..SnapshotStats::default() };
        assert_eq!(
            not_ready(&status, &incoming, &Standing::default(), &Commands).unwrap(),
            "it gets a snapshot from node 2"
        );
        status.commit_index.0 = status.applied_index.0 + BACKLOG + 5;
        assert!(reason(&status).contains("10005 entries behind"));
        status.writing_for = Some(Duration::from_secs(7));
        assert_eq!(reason(&status), "its disk has been busy with one write for 7.0 s", "hence");
        status.commit_index = status.applied_index;
        assert_eq!(reason(&status), "its disk has been busy with one write for 7.0 s", "from the beginning");
    }

    #[test]
    fn a_node_that_replays_the_log_gives_no_advice_and_is_not_ready() {
        let voters = |ids: &[u64]| Membership::of_voters(ids.iter().copied().map(NodeId));
        for (case, membership, identity) in [
            ("before the first membership", Membership::default(), 7),
            ("its predecessor is a member", voters(&[1, 2, 3]), 7),
            ("its predecessor is removed", voters(&[2, 3]), 7),
            ("it was a member once before", voters(&[1, 2, 3]), 0),
        ] {
            for leader in [Some(NodeId(2)), None] {
                let mut status = Status { membership: membership.clone().into(), identity, leader, ..status() };
                status.last_log.index = LogIndex(5);
                status.is_replaying = true;
                assert_eq!(Some(reason(&status)), replay(&status), "{case}, {leader:?}");
            }
        }
    }

    #[test]
    fn while_the_voters_change_it_takes_two_majorities() {
        let mut status = status();
        let change = MembershipChange::new().remove(NodeId(2)).remove(NodeId(3));
        let change = change.voter(NodeId(4)).voter(NodeId(5)).identity(NodeId(4), 4).identity(NodeId(5), 5);
        let joint = status.membership.changed(&change).unwrap();
        assert!(joint.is_joint());
        (status.membership, status.role) = (joint.into(), Role::PreCandidate);
        status.votes.insert(NodeId(2), true);
        assert!(reason(&status).starts_with("no quorum without node 4, 5;"));
        status.votes.clear();
        assert!(reason(&status).starts_with("no quorum without node 2, 3, 4, 5;"));
        status.votes.extend([(NodeId(3), false), (NodeId(4), true)]);
        assert_eq!(reason(&status), "it has no leader, and campaigns");
    }

    #[test]
    fn a_leader_says_what_holds_it_up() {
        let mut status = status();
        (status.role, status.leader) = (Role::Leader, Some(NodeId(1)));
        assert_eq!(reason(&status), "");
        status.is_busy = true;
        status.uncommitted_bytes = 64 << 20;
        assert!(reason(&status).contains("64 MiB are not committed"));
        status.writing_for = Some(Duration::from_millis(1300));
        assert!(reason(&status).contains("busy with one write for 1.3 s"));
        (status.writing_for, status.transferring_to) = (None, Some(NodeId(3)));
        assert!(reason(&status).contains("transferring leadership to node 3"));
    }

    #[test]
    fn silence_is_told_when_it_is_longer_than_usual() {
        let mut status = status();
        let usual = status.election_timeout;
        assert_eq!(silent_ms(&status, usual), 0);
        assert_eq!(silent_ms(&status, usual + Duration::from_secs(4)), (usual.as_millis() + 4000) as u64);
        status.quiesced = true;
        assert_eq!(silent_ms(&status, usual * 100), 0);
    }

    #[test]
    fn transfers_say_which_way_they_go() {
        let stats = SnapshotStats {
            outgoing: [(NodeId(3), (5, 20))].into(),
            incoming: [(NodeId(2), (1, 4))].into(),
            ..SnapshotStats::default()
        };
        let found = transfers(&stats).into_iter().map(|t| (t.peer.0, t.outgoing, t.bytes, t.total));
        assert_eq!(found.collect::<Vec<_>>(), [(3, true, 5, 20), (2, false, 1, 4)]);
    }
}
