//! What the maker of a backup learns of it.

use raft_core::LogId;
use serde::{Deserialize, Serialize};

/// What is in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The last entry that the state contains.
    pub last: LogId,
    /// Size of the file, in bytes.
    pub bytes: u64,
    /// The node may have had later commands. Only for a backup that `back_up` has just copied from the
    /// directory of a node whose log it cannot read. Also for one that was made from a stopped group, without a quorum.
    pub may_be_stale: bool,
}
