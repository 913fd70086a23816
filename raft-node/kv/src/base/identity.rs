//! What a store's directory says about itself: its format, and whose it is.

use raft_core::NodeId;

/// The newest format of the directory that this version reads. A new directory has format 1; one that was restored from a snapshot has 2,
/// one that may have history 3, one that may have separate values 4, and one that may have [marks](crate::commands::Marks) 5.
/// So older versions can open it for as long as possible.
pub(crate) const FORMAT: u32 = MARKS;
pub(crate) const MARKS: u32 = 5;
pub(crate) const SEPARATE_VALUES: u32 = 4;
pub(crate) const HISTORY: u32 = 3;
pub(crate) const RESTORED: u32 = 2;
pub(crate) const NEW: u32 = 1;

/// The cluster and the node that a store's directory belongs to. Written when the directory is created, and compared at
/// every later opening.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvIdentity {
    /// Name of the cluster.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
}
