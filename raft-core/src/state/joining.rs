//! A server's own way into the cluster and out of it. This is reported to the driver, and decides nothing in the core.

use crate::types::LogIndex;

/// Whether this server is a member, by the newest committed membership that was checked.
///
/// Invariant: `checked` only grows, so each removal is reported once.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Belonging {
    /// The index of that membership.
    pub(crate) checked: LogIndex,
    pub(crate) is_member: bool,
}

impl Belonging {
    /// Notes the committed membership at `index`. Returns whether it removes this server.
    pub(crate) fn advance(&mut self, index: LogIndex, is_member: bool) -> bool {
        debug_assert!(index > self.checked, "{self:?}");
        self.checked = index;
        std::mem::replace(&mut self.is_member, is_member) && !is_member
    }
}

/// How far this server is behind its leaders. It outlives each of them: a new leader does not shorten the way.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replay {
    /// The commit index that a leader has named last. It may lie beyond this log.
    pub(crate) leader_commit: LogIndex,
    /// The commit index at which a [replay](crate::Status::is_replaying) ends; zero if there is none. `None` until this
    /// server has got an append, or has led.
    pub(crate) end: Option<LogIndex>,
}
