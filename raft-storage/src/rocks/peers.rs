//! The incarnations of other nodes: which data directory is meant by each node id.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raft_core::{GroupId, NodeId};
use rocksdb::{DB, WriteOptions};

use super::{META, Poison, column, meta, read_error};
use crate::error::StorageError;

/// The incarnations by which the other nodes of a group are known.
///
/// The first incarnation that is seen of a node is stored, durably, before any message of the node is trusted. From
/// then on it is the only one that is accepted. So a node that comes back under its id with an empty directory is
/// detected: it has forgotten its votes, and the entries that it acknowledged.
///
/// All that the storage returns for a group share their state, as clones do. They do not keep the directory open.
#[derive(Clone)]
pub struct KnownPeers {
    db: Weak<DB>,
    group: GroupId,
    /// Shared with the storage.
    poison: Poison,
    known: Arc<Mutex<BTreeMap<NodeId, u128>>>,
}

/// Result of [`KnownPeers::meet`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acquaintance {
    /// The node is known by this incarnation, perhaps only from now on.
    Known,
    /// The node is known by another incarnation: this is another data directory under its id.
    Other,
}

impl KnownPeers {
    pub(super) fn open(db: &Arc<DB>, group: GroupId, poison: Poison) -> Result<Self, StorageError> {
        let key = meta::key(group, meta::Tag::Peers);
        let stored = db.get_cf(column(db, META)?, key).map_err(|error| read_error("the known peers", error))?;
        let known = stored.map(|value| meta::decode_peers(&key, group, &value)).transpose()?.unwrap_or_default();
        Ok(KnownPeers { db: Arc::downgrade(db), group, poison, known: Arc::new(Mutex::new(known)) })
    }

    /// Compares the incarnation of `node` with the one that is known. If none is, stores this one, with a sync.
    ///
    /// # Errors
    /// The incarnation could not be stored, or the storage is poisoned or closed: do not trust the node.
    pub fn meet(&self, node: NodeId, incarnation: u128) -> Result<Acquaintance, StorageError> {
        let mut known = self.known.lock();
        match known.get(&node) {
            Some(found) if *found == incarnation => Ok(Acquaintance::Known),
            Some(_) => Ok(Acquaintance::Other),
            None => {
                let mut next = known.clone();
                next.insert(node, incarnation);
                self.store(&next)?;
                *known = next;
                Ok(Acquaintance::Known)
            }
        }
    }

    /// Whether `node` is known by this incarnation. Stores nothing.
    pub fn knows(&self, node: NodeId, incarnation: u128) -> bool {
        self.known.lock().get(&node) == Some(&incarnation)
    }

    /// All known nodes with their incarnations, ordered by id.
    pub fn all(&self) -> Vec<(NodeId, u128)> {
        self.known.lock().iter().map(|(node, incarnation)| (*node, *incarnation)).collect()
    }

    /// Forgets the nodes for which `stays` returns `false`, given their id and incarnation. Such a node is accepted
    /// later with any incarnation.
    ///
    /// # Errors
    /// The change could not be stored; then no node is forgotten.
    pub fn retain(&self, stays: impl Fn(NodeId, u128) -> bool) -> Result<(), StorageError> {
        let mut known = self.known.lock();
        let mut next = known.clone();
        next.retain(|id, incarnation| stays(*id, *incarnation));
        if next.len() < known.len() {
            self.store(&next)?;
            *known = next;
        }
        Ok(())
    }

    fn store(&self, known: &BTreeMap<NodeId, u128>) -> Result<(), StorageError> {
        self.poison.check()?;
        let db = self.db.upgrade().ok_or_else(|| StorageError::engine("write the known peers", "it is closed"))?;
        let key = meta::key(self.group, meta::Tag::Peers);
        let mut options = WriteOptions::default();
        // Without a sync, a power failure during the next write of the log could tear this record, too. With that write
        // behind it, it would look like damage.
        options.set_sync(true);
        db.put_cf_opt(column(&db, META)?, key, meta::encode_peers(&key, known), &options)
            .map_err(|error| StorageError::engine("write the known peers", error))
            .inspect_err(|error| self.poison.by(error))
    }
}

impl std::fmt::Debug for KnownPeers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KnownPeers")
            .field("group", &self.group)
            .field("known", &*self.known.lock())
            .finish_non_exhaustive()
    }
}
