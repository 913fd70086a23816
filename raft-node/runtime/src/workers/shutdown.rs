//! Reports the end of a group, once everything that worked for it is done.

use std::sync::Arc;

use raft_core::GroupId;
use tokio::sync::watch;

use super::inbox::{Inbox, News};
use crate::base::error::Fatal;
use crate::base::requests::request::Stopped;

/// Reports the end of a group when it is dropped, and lets the group be opened again.
///
/// It is handed on behind the last work for the group, so nothing of the group is left in memory when it is dropped.
#[derive(Debug)]
pub(crate) struct Farewell {
    pub(crate) group: GroupId,
    pub(crate) result: Result<(), Arc<Fatal>>,
    pub(crate) stopped: watch::Sender<Stopped>,
    pub(crate) inbox: Inbox,
}

impl Drop for Farewell {
    fn drop(&mut self) {
        tracing::info!(group = %self.group.name(), "group stopped");
        // The loop first: whoever waits for `stopped` may open the group again at once.
        self.inbox.send(News::Gone(self.group));
        self.stopped.send_replace(Stopped(Some(self.result.clone())));
    }
}
