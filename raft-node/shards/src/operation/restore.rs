//! Founds the shards of a backup in a running cluster.

use std::path::Path;

use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};

use super::folder;
use super::renewal::failed;
use super::waiting::blocking;
use crate::handle::Shards;
use crate::map::{Command, MapError};
use crate::placement::{self, MAX_MOVES};

impl<A: Replicated> Shards<A> {
    /// Restores the shards of a [backup](Self::back_up), in a cluster that has never had their ids. The cluster may have
    /// other nodes than the former one, and another number of them. Each shard gets as many copies as it had, and takes no
    /// command until all of them vote. Returns when all shards do.
    ///
    /// After an interruption, repeat the call. It does what is left, and changes no shard that has been restored.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`], before anything is changed, if a file is missing or damaged, an id is in use, or there
    /// are too few nodes.
    pub async fn restore(&self, folder: impl AsRef<Path>) -> Result<(), ReplicaError> {
        self.restore_from(folder.as_ref(), None).await
    }

    /// Like [`restore`](Self::restore), and each shard gets so many `copies`.
    ///
    /// # Errors
    /// As there.
    pub async fn restore_with_copies(&self, folder: impl AsRef<Path>, copies: usize) -> Result<(), ReplicaError> {
        self.restore_from(folder.as_ref(), Some(copies)).await
    }

    async fn restore_from(&self, folder: &Path, copies: Option<usize>) -> Result<(), ReplicaError> {
        let path = folder.to_owned();
        let manifest = blocking(move || folder::check(&path)).await?.map_err(ReplicaError::Refused)?;
        let shards: Vec<_> =
            manifest.shards.iter().map(|(id, listed)| (*id, copies.unwrap_or(listed.copies))).collect();
        let ids = || shards.iter().map(|(shard, _)| *shard);
        if let Some((shard, copies)) = shards.iter().copied().max_by_key(|(_, copies)| *copies) {
            self.host.newest_map().await?;
            drop(self.wait_for_nodes(copies).await);
            placement::choose(&self.host.map(), shard, copies, &[])?;
        }
        self.host
            .submit(Command::Restore { backup: manifest.id, shards: ids().collect(), deleted: manifest.deleted })
            .await?;
        let generation = self.host.reserve_generation().await?;
        for (shard, copies) in shards.iter().copied() {
            if self.host.map().is_to_be_restored(shard) {
                // A shard that belongs elsewhere takes this node's space only until it has moved.
                self.wait_until_filled(ids, MAX_MOVES - 1).await?;
                self.restore_shard(shard, copies, generation, folder).await?;
            }
        }
        self.wait_until_filled(ids, 0).await
    }

    async fn restore_shard(
        &self,
        shard: ShardId,
        copies: usize,
        generation: u32,
        folder: &Path,
    ) -> Result<(), ReplicaError> {
        let _held = self.follower.hold(shard).await.map_err(failed(shard))?;
        let wanted = placement::choose(&self.host.map(), shard, copies, &[])?;
        let file = folder::file_of(folder, shard);
        self.host.groups.node().restore_group(shard.group(generation), &file).await.map_err(failed(shard))?;
        match self.host.renew(shard, None, generation, wanted).await? {
            // Another call restores the same backup.
            Err(MapError::Superseded { .. }) => Ok(()),
            outcome => Ok(outcome?),
        }
    }
}
