//! What must hold once all faults have ended.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use raft_core::{Membership, NodeId};
use raft_net::founding::FoundingId;

use super::checks::Origin;
use super::operator::Operator;
use crate::peers::member;

/// The time in which the clusters must have found each other, and elected their leaders.
const SETTLES_WITHIN: Duration = Duration::from_secs(45);
/// The time for which all must stay well.
const OBSERVED_FOR: Duration = Duration::from_secs(3);

/// Ends all faults, and waits until nothing is [wrong](problem).
pub(super) fn run(operator: &mut Operator) {
    operator.settle();
    let end = operator.world.now + SETTLES_WITHIN;
    loop {
        let clusters = &operator.world.checks.clusters;
        let before: BTreeMap<u64, usize> = clusters.iter().map(|(id, cluster)| (*id, cluster.history.len())).collect();
        operator.wait(OBSERVED_FOR);
        let clusters = &operator.world.checks.clusters;
        let serves = |id: FoundingId| {
            clusters.get(&id.0.get()).is_some_and(|it| it.history.len() > before.get(&id.0.get()).copied().unwrap_or(0))
        };
        let ids = clusters.keys().filter_map(|id| NonZeroU64::new(*id).map(FoundingId));
        let Some(problem) = ids.into_iter().find_map(|id| problem(operator, id, serves)) else { return };
        assert!(operator.world.now < end, "{problem}");
    }
}

fn problem(operator: &Operator, id: FoundingId, serves: impl Fn(FoundingId) -> bool) -> Option<String> {
    let (world, cluster) = (&operator.world, &operator.world.checks.clusters[&id.0.get()]);
    let membership = &cluster.committed.1;
    // The running nodes of other clusters at the members' addresses.
    let addresses = member::addresses(membership, &BTreeMap::new()).into_values();
    let mut others = addresses.filter_map(|address| {
        let host = &world.hosts[world.host_at(&address)?];
        Some((host, host.process.as_ref()?.stated.id().filter(|other| *other != id)?))
    });
    if serves(id) {
        let (host, _) = others.find(|(host, other)| {
            let its = &world.checks.clusters[&other.0.get()];
            // Known gap: only a recovery of this very cluster stops it, or a later restore.
            let is_rival = host.disk.record.recovered_from.contains(&id)
                || its.origin == Origin::Restore && its.began_at > cluster.began_at;
            is_rival && membership.is_voter(host.id) && serves(*other)
        })?;
        return Some(format!("cluster {id} serves beside the node at {}, which has taken its place", host.address));
    }
    let has_diverged = cluster.yields_to.iter().any(|(_, is_for_good)| *is_for_good);
    let has_yielded = has_diverged || others.any(|(_, other)| cluster.yields_to.contains(&(other, false)));
    (has_sound_majority(operator, id) && !has_yielded)
        .then(|| format!("cluster {id} has a sound majority, but does not serve"))
}

/// Whether a majority of the cluster's voters have their disks, in the committed membership and in all later ones.
fn has_sound_majority(operator: &Operator, id: FoundingId) -> bool {
    let world = &operator.world;
    let (index, committed) = &world.checks.clusters[&id.0.get()].committed;
    let sound = || {
        let hosts = world.hosts.iter().enumerate();
        hosts
            .filter(|(at, host)| {
                host.disk.record.id == Some(id) && !host.disk.markers.diverged && !operator.awaits_recovery(*at)
            })
            .map(|(_, host)| host)
    };
    let has_majority = |membership: &Membership| {
        let is_sound = |voter: &&NodeId| {
            sound().any(|host| {
                host.id == **voter && [0, host.disk.id.identity()].contains(&member::identity(membership, host.id))
            })
        };
        let is_majority = |voters: &[NodeId]| 2 * voters.iter().filter(is_sound).count() > voters.len();
        is_majority(membership.voters()) && (!membership.is_joint() || is_majority(membership.outgoing()))
    };
    let mut later = sound().filter_map(|host| host.disk.membership()).filter(|(at, _)| at > index);
    has_majority(committed) && later.all(|(_, membership)| has_majority(membership))
}
