//! The number that tells a node's data directory from all others.

use serde::{Deserialize, Serialize};

/// The random number that a log gets when it is created.
///
/// A node that returns with another number has lost its disk, and with it its votes and acknowledgements. A copy of the
/// directory has the same number. At the boundaries of the runtime this is a plain `u128`: the storage calls it
/// [`incarnation`](raft_storage::Storage::incarnation), and the transport `data_dir`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct DiskId(pub(crate) u128);

impl DiskId {
    /// What a transport of the user's passes on if it does not know the sender's disk.
    pub(crate) const UNKNOWN: DiskId = DiskId(0);

    /// The short form that a membership holds: see [`raft_core::Membership::identity`].
    pub(crate) fn identity(self) -> u64 {
        // Never 0, which is the identity of initial members.
        (self.0 as u64) | 1
    }
}
