//! Work on a temporary copy of a shard, which leaves the node's real copies as they are.
//!
//! The copy has the folder of a group that never gets a log. So the node's next start removes what a crash has left.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::{GroupId, LogId, LogIndex, Membership, SnapshotMeta, Term};
use raft_node_api::{ShardId, StateMachine};
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::{Backup, NewBackup, View, open_backup, write_backup};
use tokio::sync::oneshot;

use super::waiting::{blocking, failed};
use crate::host::Host;

/// The sole right to the temporary folder.
pub(crate) struct Scratch<A> {
    host: Arc<Host<A>>,
    shard: ShardId,
}

fn group() -> GroupId {
    ShardId(0).any_generation()
}

/// Runs `work` to its end, also if the caller drops the future. Only the node's end stops it.
pub(super) async fn detached<A: Replicated, T: Send + 'static>(
    host: &Host<A>,
    work: impl Future<Output = Result<T, ReplicaError>> + Send + 'static,
) -> Result<T, ReplicaError> {
    let (tell, outcome) = oneshot::channel();
    host.spawn(async move { drop(tell.send(work.await)) });
    outcome.await.unwrap_or(Err(ReplicaError::Stopped))
}

/// Lends `work` the temporary folder for a `shard`, and empties the folder afterwards.
pub(crate) async fn with_scratch<A: Replicated, T: Send + 'static, F>(
    host: &Arc<Host<A>>,
    shard: ShardId,
    work: impl FnOnce(Scratch<A>) -> F + Send + 'static,
) -> Result<T, ReplicaError>
where
    F: Future<Output = Result<T, ReplicaError>> + Send,
{
    let owner = host.clone();
    detached(host, async move {
        let _locked = owner.scratch.lock().await;
        let outcome = work(Scratch { host: owner.clone(), shard }).await;
        let tidied = owner.groups.tidy(group()).await.map_err(failed(shard));
        outcome.and_then(|value| tidied.map(|()| value))
    })
    .await
}

impl<A: Replicated> Scratch<A> {
    /// Where a backup can be written that goes with the folder.
    pub(super) fn file(&self) -> PathBuf {
        self.host.groups.folder(group()).join("backup")
    }

    /// Empties the folder, and opens an application in it.
    async fn machine(&self) -> Result<impl StateMachine + use<A>, ReplicaError> {
        self.host.groups.machine(group(), (self.host.open)(self.shard)).await.map_err(failed(self.shard))
    }

    /// Writes this node's copy of a `generation`, with its whole log, to the file `to`. The caller holds the shard.
    pub(crate) async fn save_copy(&self, generation: u32, to: &Path) -> Result<Backup, ReplicaError> {
        let Scratch { host, shard } = self;
        let copy = shard.group(generation);
        // The copy may have been deleted since it was chosen. To open its application would make its folder anew.
        host.groups.node().stored_log(copy).await.map_err(failed(*shard))?;
        let scratch = host.groups.machine(group(), (host.open)(*shard)).await.map_err(failed(*shard))?;
        let machine = host.groups.machine(copy, (host.open)(*shard)).await.map_err(failed(*shard))?;
        host.groups.node().back_up_stopped_group(copy, machine, scratch, to).await.map_err(failed(*shard))
    }

    /// Writes the state before the first command to the file `to`.
    pub(super) async fn save_empty(&self, to: PathBuf) -> Result<(), ReplicaError> {
        let mut machine = self.machine().await?;
        let saved = blocking(move || -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
            let cut = machine.cut()?.ok_or("it takes no snapshots")?;
            let meta = SnapshotMeta { last: LogId::new(Term(1), LogIndex(1)), membership: Membership::default() };
            let file = NewBackup::create(&to)?;
            file.fill(None, |out| write_backup(View::of(cut, meta), out))?;
            Ok(file.finish_with(|_| Ok(())).map(drop)?)
        });
        let shard = self.shard;
        saved
            .await?
            .map_err(|error| ReplicaError::Refused(format!("shard {shard}: cannot save an empty state: {error}")))
    }

    /// Checks that this program can read the state in a backup's `file`. It may be another application's, or a newer one's.
    pub(super) async fn try_out(&self, file: PathBuf) -> Result<(), ReplicaError> {
        let mut machine = self.machine().await?;
        let restored = blocking(move || {
            let unreadable =
                |error: &dyn std::error::Error| format!("this program cannot read {}: {error}", file.display());
            let (meta, mut state) = open_backup(&file).map_err(|error| unreadable(&error))?;
            machine.restore(&meta, &mut state).map_err(|error| unreadable(&error))
        });
        restored.await?.map_err(ReplicaError::Refused)
    }
}
