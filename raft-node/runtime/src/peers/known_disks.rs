//! Where a node keeps the first disk that it has seen of each peer whose identity is not in a log yet.

use raft_core::NodeId;
use raft_storage::{Acquaintance, KnownPeers, StorageError};

use crate::base::disk_id::DiskId;

/// A durable map from peers to disks. A node keeps it in its log, and the model test in memory.
pub(crate) trait KnownDisks: std::fmt::Debug + Send + Sync + 'static {
    fn all(&self) -> Vec<(NodeId, DiskId)>;

    /// Fails if the peer has another disk on record.
    fn record(&self, peer: NodeId, disk: DiskId) -> Result<(), StorageError>;

    fn forget(&self, peers: &[NodeId]) -> Result<(), StorageError>;
}

impl KnownDisks for KnownPeers {
    fn all(&self) -> Vec<(NodeId, DiskId)> {
        KnownPeers::all(self).into_iter().map(|(peer, disk)| (peer, DiskId(disk))).collect()
    }

    fn record(&self, peer: NodeId, disk: DiskId) -> Result<(), StorageError> {
        match self.meet(peer, disk.0)? {
            Acquaintance::Known => Ok(()),
            Acquaintance::Other => Err(StorageError::engine("write the known peers", "the peer has another record")),
        }
    }

    fn forget(&self, peers: &[NodeId]) -> Result<(), StorageError> {
        self.retain(|peer, _| !peers.contains(&peer))
    }
}
