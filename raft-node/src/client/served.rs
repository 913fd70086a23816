//! The groups whose clients a [`Service`](super::Service) serves.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_core::{GroupId, NodeId};

use crate::handle::Raft;
use crate::node::Node;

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
        // Forget stopped groups: on average a few are looked at for each one that is added, however many there are.
        if rand::random_range(0..=known.len()) < SWEPT {
            known.retain(|_, raft| !raft.has_stopped());
        }
        known.insert(group, found.clone());
        Some(found)
    }

    /// A node's address, from any open group that knows it.
    pub(super) fn address(&self, node: NodeId) -> Option<String> {
        // The addresses that a stopped group knew may be out of date.
        let known = self.lock();
        let mut open = known.values().filter(|raft| !raft.has_stopped());
        open.find_map(|raft| raft.addresses().borrow().get(&node).cloned())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Arc<Raft>>> {
        // Nothing in here can be left half done by a panic elsewhere.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
