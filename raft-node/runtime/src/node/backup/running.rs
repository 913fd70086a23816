//! The backup of a running group, from a view of its state machine.

use std::path::Path;

use bytes::Bytes;
use raft_node_api::Consistency;

use super::{Backup, NewBackup, Provenance, write_view};
use crate::base::error::{BackupError, SnapshotError, SnapshotFileError};
use crate::base::requests::view::View;
use crate::handle::Raft;
use crate::snapshot::file;

impl Raft {
    /// Writes a backup with every command that was acknowledged before the call into the new file `to`, verifies it, and
    /// makes it durable. Only its owner may read it. Any member can do this, and commands go on meanwhile.
    ///
    /// The call first makes a linearizable [read](Self::read) with an empty query. A backup holds the replicated state up
    /// to one committed entry, sessions included, and nothing that belongs to the node.
    /// [`Builder::restore`](crate::Builder::restore) starts a cluster from it, and
    /// [`Node::restore_group`](crate::Node::restore_group) a group.
    ///
    /// # Errors
    /// See [`BackupError`]. No partial file is left, unless the process is killed: that leaves `<to>.part`, which the next
    /// backup to the same file replaces.
    pub async fn back_up(&self, to: impl AsRef<Path>) -> Result<Backup, BackupError> {
        let to = to.as_ref().to_owned();
        self.read(Bytes::new(), Consistency::Linearizable).await.map_err(BackupError::Unconfirmed)?;
        let cluster = self.reports().map_or_default(|reports| reports.tls().borrow().name().cluster.clone());
        let provenance = Provenance::now(&cluster, false);
        let view = self.view().await?;
        match tokio::task::spawn_blocking(move || save_view(view, Some(&provenance), &to)).await {
            Ok(saved) => Ok(saved?),
            Err(error) if error.is_panic() => Err(SnapshotError::Failed(error.to_string()).into()),
            Err(_) => Err(SnapshotError::ShuttingDown.into()),
        }
    }
}

pub(crate) fn save_view(view: View, provenance: Option<&Provenance>, to: &Path) -> Result<Backup, SnapshotFileError> {
    let unwritten = |source| SnapshotFileError::Io { path: to.to_owned(), source };
    let new = NewBackup::create(to)?;
    new.fill(None, |out| write_view(view, provenance, out)).map_err(unwritten)?;
    let (header, _) = file::check(new.part())?;
    let bytes = new.finish_with(|_| Ok(())).map_err(unwritten)?;
    Ok(Backup { last: header.meta.last, bytes, may_be_stale: false })
}
