//! Raises the revision of a store that [awaits that](crate::commands::Marks::awaits_raise).
//!
//! Each member converts its restored directory by itself, at its own time, and all must begin with the same state. So the
//! number comes from a leader's clock, through the log. Such a store has format 5, so all members know the command.

use raft_node_runtime::Raise;
use tokio::time::timeout;

use super::KvService;
use super::leading::{INTERVAL, SetbackLog, leading, propose};
use crate::commands::Command;
use crate::foreign::MAX_REVISION;

/// Returns when this node's store awaits no raise.
pub(super) async fn run(service: &KvService) {
    if !service.progress().awaits_raise() {
        return;
    }
    tracing::info!("the data are restored: clients are served once a leader has raised the revision");
    let mut progress = service.progress.clone();
    let mut log = SetbackLog::default();
    while service.progress().awaits_raise() {
        if leading(service).is_some() {
            let revision = Raise::as_of_now().revision(service.progress().revision).min(MAX_REVISION);
            log.note(propose(service, &Command::Raise { revision }).await, "the revision is not raised yet");
        }
        let _ = timeout(INTERVAL, progress.wait_for(|progress| !progress.awaits_raise())).await;
    }
    tracing::info!(revision = service.progress().revision, "the revision is raised, and all history is compacted");
}
