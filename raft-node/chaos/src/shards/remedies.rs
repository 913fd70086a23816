//! The remedy that each trouble names, as the operator reads it. No I/O.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::orders::TroubleKind;

/// What an operator knows, and no node can tell.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// The nodes whose disks were lost in this round. Such a node may run again, with an empty disk.
    pub(super) lost: BTreeSet<u64>,
    /// The nodes that were removed from the cluster.
    pub(super) removed: BTreeSet<u64>,
    /// The newest backup, with the shards that it has.
    pub(super) backup: Option<(PathBuf, BTreeSet<u32>)>,
    /// Whether the operator replaces nodes while shards are still out of service, and does not deal with the worst first.
    pub(super) is_hasty: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remedy {
    /// Starts the members that are down and have their disks.
    StartNodes,
    /// Stops a removed node, and empties its directory.
    Retire(u64),
    /// `recover` at the nodes with a copy. If there is none, as [`Restore`](Self::Restore).
    Recover(u32),
    /// `restore_shard`, or `begin_empty` if no backup has the shard.
    Restore(u32),
    /// `replace_node` for each lost node.
    ReplaceNodes,
    DiscardOlderCopies {
        node: u64,
        shard: u32,
    },
}

impl Facts {
    /// Whether a node belongs to the cluster, and has kept its disk.
    pub(super) fn is_intact(&self, node: u64) -> bool {
        !self.lost.contains(&node) && !self.removed.contains(&node)
    }

    /// The remedy for a trouble of `shard` that `node` lists, unless waiting is enough. `is_any_down` says whether
    /// an [intact](Self::is_intact) node does not run.
    pub(super) fn remedy(&self, node: u64, shard: u32, trouble: &TroubleKind, is_any_down: bool) -> Option<Remedy> {
        use TroubleKind::{NoCopies, NoMajority, NoMap, SetAside, StuckMove, TooFewCopies};
        match trouble {
            NoMap if self.removed.contains(&node) => Some(Remedy::Retire(node)),
            // The map of a removed node is out of date.
            _ if self.removed.contains(&node) => None,
            NoMap | NoMajority { .. } | TooFewCopies | StuckMove if is_any_down => Some(Remedy::StartNodes),
            NoCopies => Some(Remedy::Restore(shard)),
            NoMajority { missing } if missing.is_subset(&self.lost) => Some(Remedy::Recover(shard)),
            TooFewCopies if !self.lost.is_empty() => Some(Remedy::ReplaceNodes),
            SetAside => Some(Remedy::DiscardOlderCopies { node, shard }),
            _ => None,
        }
    }

    /// Those of the `named` remedies that the operator applies now. `has_outage` says whether a shard has no majority.
    pub(super) fn first(&self, mut named: BTreeSet<Remedy>, has_outage: bool) -> BTreeSet<Remedy> {
        // The other remedies need the home group's majority, which those nodes may complete.
        if named.contains(&Remedy::StartNodes) {
            return [Remedy::StartNodes].into();
        }
        if has_outage && !self.is_hasty {
            named.remove(&Remedy::ReplaceNodes);
        }
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_given_up_only_for_nodes_that_are_lost() {
        let facts = Facts { lost: [1, 2].into(), removed: [5].into(), ..Facts::default() };
        let without = |missing: [u64; 2]| TroubleKind::NoMajority { missing: missing.into() };
        // The node that lists the trouble, the trouble, whether an intact node is down, and the remedy.
        let cases = [
            (3, without([1, 2]), false, Some(Remedy::Recover(7))),
            (3, without([1, 2]), true, Some(Remedy::StartNodes)),
            (3, without([1, 4]), false, None),
            (5, without([1, 2]), false, None),
            (3, TroubleKind::NoCopies, false, Some(Remedy::Restore(7))),
            (3, TroubleKind::NoMap, false, None),
            (3, TroubleKind::NoMap, true, Some(Remedy::StartNodes)),
            (5, TroubleKind::NoMap, false, Some(Remedy::Retire(5))),
            (3, TroubleKind::TooFewCopies, false, Some(Remedy::ReplaceNodes)),
            (3, TroubleKind::TooFewCopies, true, Some(Remedy::StartNodes)),
            (3, TroubleKind::SetAside, false, Some(Remedy::DiscardOlderCopies { node: 3, shard: 7 })),
            (3, TroubleKind::NoLeader, true, None),
            (3, TroubleKind::Unlisted, false, None),
        ];
        for (node, trouble, is_any_down, remedy) in cases {
            assert_eq!(facts.remedy(node, 7, &trouble, is_any_down), remedy, "{trouble:?} at node {node}");
        }
        assert_eq!(Facts::default().remedy(3, 7, &TroubleKind::TooFewCopies, false), None);
    }

    #[test]
    fn only_a_hasty_operator_replaces_nodes_while_a_shard_is_out_of_service() {
        let named = BTreeSet::from([Remedy::Recover(7), Remedy::ReplaceNodes]);
        assert_eq!(Facts::default().first(named.clone(), true), [Remedy::Recover(7)].into());
        assert_eq!(Facts { is_hasty: true, ..Facts::default() }.first(named.clone(), true), named);
        assert_eq!(Facts::default().first(named.clone(), false), named);
    }
}
