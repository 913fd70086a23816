//! The groups whose clients a [`Service`](super::Service) serves.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::Response;
use rand::RngExt;

use crate::handle::Raft;
use crate::node_handle::Node;

/// Up to so many known groups, all are checked for having stopped whenever one is added.
const SWEPT: usize = 16;

/// One group, or all that are open on a node, whenever they were opened.
pub(super) struct Served {
    /// The node, to ask for groups that are not in `known`. `None`: there are no others.
    node: Option<Node>,
    /// The groups that clients have asked for so far. Locked only for a moment.
    known: Mutex<BTreeMap<GroupId, Arc<Raft>>>,
}

impl Served {
    pub(super) fn one(raft: Raft) -> Self {
        Served { node: None, known: Mutex::new([(raft.group(), Arc::new(raft))].into()) }
    }

    pub(super) fn all(node: Node) -> Self {
        Served { node: Some(node), known: Mutex::default() }
    }

    /// The group, if it is open on this node.
    pub(super) async fn find(&self, group: GroupId) -> Option<Arc<Raft>> {
        let known = self.lock().get(&group).cloned();
        let Some(node) = &self.node else { return known };
        // A group that has stopped may have been opened again.
        if let Some(raft) = known.filter(|raft| !raft.has_stopped()) {
            return Some(raft);
        }
        let found = Arc::new(node.group(group).await.ok()?);
        let mut known = self.lock();
        sweep(&mut known, &mut rand::rng(), |raft| raft.has_stopped());
        known.insert(group, found.clone());
        Some(found)
    }

    /// The response to a request for a group that is not open. Clients wait only for a group that some node has.
    pub(super) async fn refusal(&self, group: GroupId) -> Response {
        match &self.node {
            Some(node) if node.has_group(group).await => Response::NotLeader { hint: None },
            _ => Response::NoGroup,
        }
    }

    /// A node's address, from any open group that knows it.
    pub(super) fn address(&self, node: NodeId) -> Option<String> {
        // The addresses that a stopped group knew may be out of date.
        let known = self.lock();
        let mut open = known.values().filter(|raft| !raft.has_stopped());
        open.find_map(|raft| raft.addresses().borrow().get(&node).cloned())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Arc<Raft>>> {
        self.known.lock()
    }
}

/// Now and then forgets the groups that have stopped. A call looks at fewer than [`SWEPT`] groups on average, however
/// many there are.
fn sweep<T>(known: &mut BTreeMap<GroupId, T>, rng: &mut impl RngExt, mut has_stopped: impl FnMut(&T) -> bool) {
    if rng.random_range(0..=known.len()) < SWEPT {
        known.retain(|_, group| !has_stopped(group));
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[test]
    fn stopped_groups_are_forgotten_without_a_look_at_all_groups_for_each_new_one() {
        const OPEN: u64 = 1000;
        const ALL: u64 = 20 * OPEN;
        let (mut known, mut rng, mut looks) = (BTreeMap::new(), StdRng::seed_from_u64(1), 0);
        for newest in 0..ALL {
            sweep(&mut known, &mut rng, |group| {
                looks += 1;
                group + OPEN < newest
            });
            known.insert(GroupId(newest), newest);
            assert!(known.len() as u64 <= 2 * OPEN, "{} groups are known", known.len());
            assert!(known.contains_key(&GroupId(newest.saturating_sub(OPEN))), "it is still open");
        }
        assert!(looks < 2 * SWEPT as u64 * ALL, "{looks}");
    }
}
