//! The table in which the port looks up the group of a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use raft_core::{GroupId, NodeId};

use super::service::GroupService;
use crate::handle::Raft;

/// A group at the port.
#[derive(Clone)]
pub(super) struct ServedGroup {
    pub(super) raft: Arc<Raft>,
    /// `None` if the group has no service of its own, and that of the port answers for it.
    pub(super) service: Option<Arc<dyn GroupService>>,
}

/// The groups that a node serves. The lock is held only for a moment.
#[derive(Default)]
pub(crate) struct GroupTable(RwLock<BTreeMap<GroupId, ServedGroup>>);

impl GroupTable {
    /// A table with one group, which stays in it after it has stopped.
    pub(crate) fn only(raft: Raft) -> Self {
        GroupTable(RwLock::new([(raft.group(), ServedGroup { raft: Arc::new(raft), service: None })].into()))
    }

    /// Has the group served until it stops. Must be called within a Tokio runtime.
    pub(crate) fn insert(self: &Arc<Self>, raft: Raft, service: Option<Arc<dyn GroupService>>) {
        let raft = Arc::new(raft);
        let _former = self.0.write().insert(raft.group(), ServedGroup { raft: raft.clone(), service });
        let table = self.clone();
        tokio::spawn(async move {
            let _ = raft.stopped().await;
            table.remove(&raft);
        });
    }

    /// The group may have been opened again meanwhile, and then keeps its new entry.
    fn remove(&self, raft: &Arc<Raft>) -> Option<ServedGroup> {
        let mut groups = self.0.write();
        let is_same = Arc::ptr_eq(&groups.get(&raft.group())?.raft, raft);
        is_same.then(|| groups.remove(&raft.group()))?
    }

    /// Drops all services.
    pub(crate) fn clear(&self) {
        let _groups = std::mem::take(&mut *self.0.write());
    }

    pub(super) fn get(&self, group: GroupId) -> Option<ServedGroup> {
        self.0.read().get(&group).cloned()
    }

    /// A node's address, from the first group that knows it.
    pub(super) fn address(&self, node: NodeId) -> Option<String> {
        // The addresses that a stopped group knew may be out of date.
        let groups = self.0.read();
        let mut open = groups.values().filter(|group| !group.raft.has_stopped());
        open.find_map(|group| group.raft.addresses().borrow().get(&node).cloned())
    }
}

impl std::fmt::Debug for GroupTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("GroupTable").field(&self.0.read().len()).finish()
    }
}
