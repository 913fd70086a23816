//! What a store keeps in format 5.

use serde::{Deserialize, Serialize};

/// A store has this record from the first command of format 5 on, or from the conversion of a restored directory of
/// etcd. It is apart from [`State`](super::State), which clients of version 0.4.0 decode too.
///
/// The fields may not change: these bytes lie in the store and in its snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Marks {
    /// The data come from a backup, so clients may know later revisions than the store's. No client may be served until
    /// [`Raise`](super::Command::Raise), a restore or a recovery has cleared this. Nothing sets it again.
    pub awaits_raise: bool,
    /// The node whose [automatic alarm](super::Alarm::Automatic) stands for the quota, and not for full disks. That node
    /// always has such an alarm.
    pub quota_alarm: Option<u64>,
}
