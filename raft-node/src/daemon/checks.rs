//! What a running node does for `verify`.
//!
//! Nodes tell each other their store's last checksum. A store that differs from those of a majority, although it has
//! applied the same entries, is damaged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_core::{Membership, NodeId};
use raft_node::kv::KvMonitor;
use raft_node::{Checks, Raft};
use raft_node_api::facts::names::{CHECKSUM_ID, CHECKSUM_INDEX, CHECKSUM_VALUE};
use raft_node_kv::Checksum;

/// Another way to compute the checksum needs another topic.
const TOPIC: u8 = b'c';
/// How long a node goes on after it has found its store to differ, so that `verify` gets its checksum and can name it.
const TIME_TO_TELL: Duration = Duration::from_secs(2);

/// Compares the store with those of the other nodes.
#[derive(Default)]
pub(super) struct StoreComparison {
    /// The store's checksum at the last look.
    checksum: Mutex<Option<Checksum>>,
    /// Since when the store is known to differ, and from whose.
    verdict: Mutex<Option<(Instant, String)>>,
}

impl StoreComparison {
    pub(super) fn counters(&self) -> Vec<(&'static str, u64)> {
        let checksum = *self.checksum.lock();
        let begun = checksum.iter().flat_map(|it| [(CHECKSUM_ID, it.id.into()), (CHECKSUM_INDEX, it.index)]);
        let done = checksum.and_then(|it| Some((CHECKSUM_VALUE, it.value?)));
        begun.chain(done).collect()
    }

    pub(super) fn look(&self, raft: &Raft, membership: &Membership, checks: &Checks, store: &KvMonitor) {
        let own = store.checksum();
        if let (Some(own @ Checksum { value: Some(_), index, .. }), Some(reports)) = (own, raft.reports()) {
            // Numbers can always be encoded.
            let peers = reports.on_topic(TOPIC).exchange(&postcard::to_vec(&own).unwrap_or_default().into());
            if let Some(majority) = outvoted(own, &peers, checks, membership) {
                let majority = majority.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                let what = format!(
                    "at index {index} its content differs from that of a majority (node {majority}), which has applied the same entries"
                );
                self.verdict.lock().get_or_insert((Instant::now(), what));
            }
        }
        *self.checksum.lock() = own;
        if let Some((_, what)) = self.verdict.lock().take_if(|(since, _)| since.elapsed() >= TIME_TO_TELL) {
            store.report_damage(what);
        }
    }
}

/// A majority of the voters that has applied the same entries as this node, and agrees on another checksum.
fn outvoted(
    own: Checksum,
    peers: &BTreeMap<NodeId, Option<Bytes>>,
    checks: &Checks,
    membership: &Membership,
) -> Option<Vec<NodeId>> {
    let mut others = BTreeMap::<u64, Vec<NodeId>>::new();
    for id in membership.voters().iter().filter(|id| checks.equal.get(id).is_some_and(|index| index.0 >= own.index)) {
        let report = peers.get(id).and_then(|report| postcard::from_bytes::<Checksum>(report.as_ref()?).ok());
        let other = report.filter(|other| (other.id, other.index) == (own.id, own.index) && other.value != own.value);
        if let Some(value) = other.and_then(|other| other.value) {
            others.entry(value).or_default().push(*id);
        }
    }
    others.into_values().find(|nodes| nodes.len() > membership.voters().len() / 2 && !membership.is_joint())
}

#[cfg(test)]
mod tests {
    use raft_core::LogIndex;

    use super::*;

    #[test]
    fn a_store_is_damaged_only_if_a_majority_with_the_same_entries_agrees_on_another_checksum() {
        let own = Checksum { id: 7, index: 50, value: Some(1) };
        let is_damaged = |others: [(Checksum, u64); 2]| {
            let (mut checks, mut peers) = (Checks::default(), BTreeMap::new());
            for (id, (checksum, equal_at)) in [2, 3].map(NodeId).into_iter().zip(others) {
                peers.insert(id, Some(postcard::to_vec(&checksum).unwrap().into()));
                checks.equal.insert(id, LogIndex(equal_at));
            }
            outvoted(own, &peers, &checks, &Membership::of_voters([1, 2, 3].map(NodeId))).is_some()
        };
        let other = Checksum { value: Some(2), ..own };
        assert!(is_damaged([(other, 50); 2]));
        assert!(!is_damaged([(own, 50); 2]) && !is_damaged([(own, 50), (other, 50)]));
        assert!(!is_damaged([(other, 50), (Checksum { value: Some(3), ..own }, 50)]), "three contents");
        assert!(!is_damaged([(Checksum { index: 51, ..other }, 60); 2]), "another request");
        assert!(!is_damaged([(other, 50), (other, 49)]), "it may have another history");
    }
}
