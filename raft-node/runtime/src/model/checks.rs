//! What must hold after each turn of a node, and what is known of each cluster that has existed.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{Instant, LogId, LogIndex, Membership};
use raft_net::founding::FoundingId;

use super::disk::{Disk, History};
use super::process::Process;
use super::situation::Situation;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Origin {
    #[default]
    Bootstrap,
    Recovery,
    Restore,
}

#[derive(Debug, Default)]
pub(super) struct Cluster {
    pub(super) origin: Origin,
    /// When a node first ran that was bound to it.
    pub(super) began_at: Option<Instant>,
    /// The commands that it has begun with, and then all that any of its nodes has applied.
    pub(super) history: History,
    /// The highest term and the highest index that had been given out when it was recovered or restored.
    floor: LogId,
    /// The newest membership that is known to be committed, with its index.
    pub(super) committed: (LogIndex, Membership),
    /// The clusters for which one of its nodes has stopped, each with whether that was for good.
    pub(super) yields_to: Vec<(FoundingId, bool)>,
}

#[derive(Debug, Default)]
pub(super) struct Checks {
    pub(super) reached: BTreeSet<Situation>,
    pub(super) clusters: BTreeMap<u64, Cluster>,
    /// The highest term and the highest index of any command that was applied.
    highest: LogId,
    /// When a node last ran with the operator's request for a new cluster.
    pub(super) requested_at: Option<Instant>,
}

impl Checks {
    pub(super) fn cluster(&mut self, id: FoundingId) -> &mut Cluster {
        self.clusters.entry(id.0.get()).or_default()
    }

    /// A recovery or a restore begins the cluster `id` with this `history`.
    pub(super) fn begin(&mut self, id: FoundingId, origin: Origin, history: History) {
        *self.cluster(id) = Cluster { origin, history, floor: self.highest, ..Cluster::default() };
    }

    /// The cluster `id` is a recovery of the only member of `former`. If that was restored, it still has a backup's data.
    pub(super) fn continues(&mut self, id: FoundingId, former: FoundingId) {
        if let Cluster { origin: Origin::Restore, began_at, .. } = *self.cluster(former) {
            self.cluster(id).origin = Origin::Restore;
            self.cluster(id).began_at = began_at;
        }
    }

    /// A node of the cluster `own` stops for the cluster `other`.
    pub(super) fn yields(&mut self, own: FoundingId, other: FoundingId, is_for_good: bool) {
        if !self.cluster(own).yields_to.contains(&(other, is_for_good)) {
            self.cluster(own).yields_to.push((other, is_for_good));
        }
        let is_mutual = is_for_good && self.cluster(other).yields_to.contains(&(own, true));
        assert!(!is_mutual, "both sides have stopped for good: {own} and {other}");
    }

    /// Checks a node's disk, if that has changed.
    pub(super) fn look_at(&mut self, now: Instant, process: &Process, disk: &mut Disk) {
        if disk.markers.new_cluster {
            self.requested_at = Some(now);
        }
        if !std::mem::take(&mut disk.is_unchecked) {
            return;
        }
        assert!(disk.record.id.is_some() || disk.unapplied().next().is_none(), "an unbound log has a command");
        assert!(disk.record.id.is_none_or(|id| process.stated.id() == Some(id)), "a binding has changed");
        let Some(id) = process.stated.id() else { return };
        if !disk.state.is_empty() {
            disk.has_data_since.get_or_insert(now);
        }
        let cluster = self.clusters.entry(id.0.get()).or_default();
        let known = cluster.history.len().min(disk.state.len());
        assert!(disk.state[..known] == cluster.history[..known], "a node's state is no part of its cluster's history");
        for &(entry, command) in &disk.state[known..] {
            assert_eq!(command.cluster, Some(id), "data have passed between clusters");
            let LogId { term, index } = cluster.floor;
            assert!(entry.term > term && entry.index > index, "a number goes back: {entry} after {}", cluster.floor);
            cluster.history.push((entry, command));
            self.reached.extend(match cluster.origin {
                Origin::Bootstrap => None,
                Origin::Recovery => Some(Situation::RecoveredClusterServes),
                Origin::Restore => Some(Situation::RestoredClusterServes),
            });
            self.highest = LogId::new(self.highest.term.max(entry.term), self.highest.index.max(entry.index));
        }
        for logged in disk.unapplied().filter(|(_, command)| command.cluster != Some(id)) {
            assert!(cluster.history.contains(&logged), "data have passed between clusters");
        }
        let (index, membership) = process.core.membership();
        if index > cluster.committed.0 && index <= process.core.commit_index() {
            cluster.committed = (index, membership.clone());
        }
    }
}
