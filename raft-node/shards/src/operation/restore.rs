//! Founds the shards of a backup in a running cluster.

use std::path::Path;

use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::cluster::trouble::Trouble;

use super::folder::{self, Manifest};
use super::renewal::{Renewal, Seed, check_copies};
use super::scratch::{Scratch, with_scratch};
use super::waiting::blocking;
use crate::handle::Shards;
use crate::map::{Command, MapError, check_ids};
use crate::placement::MAX_MOVES;

impl<A: Replicated> Shards<A> {
    /// Restores the shards of a [backup](Self::back_up), in a cluster that has never had their ids. The cluster may have
    /// other nodes than the former one, and another number of them. Each shard gets as many copies as it had, and takes no
    /// command until all of them vote. Returns when all shards do.
    ///
    /// After an interruption, repeat the call. It does what is left, and changes no shard that has been restored.
    ///
    /// In a cluster that has the ids, the call restores only the shards that [have lost all copies](Trouble::NoCopies).
    ///
    /// # Errors
    /// [`ReplicaError::Refused`], before anything is changed: if a file is missing or damaged, or this program cannot read its
    /// state; if the backup has another [number of shards](crate::ShardsBuilder::shard_count);
    /// if there are too few nodes; or if an id is in use, and no shard of the backup has lost all copies.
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

    /// Restores one shard of a backup under its id, with so many `copies` on nodes that answer. Returns when all of them
    /// vote. The other shards are not affected. **All commands of the shard since the backup are lost.** Copies that are left
    /// are set aside, as after a [recovery](Self::recover).
    ///
    /// # Errors
    /// [`ReplicaError::Refused`], and nothing is changed: if the backup lacks the shard, or its file cannot be read; if the
    /// shard was deleted; while a majority of the shard runs; if a node runs that this node cannot ask; or if too few nodes
    /// answer.
    pub async fn restore_shard(
        &self,
        folder: impl AsRef<Path>,
        shard: ShardId,
        copies: usize,
    ) -> Result<(), ReplicaError> {
        check_copies(copies)?;
        let folder = folder.as_ref();
        let manifest = read_manifest(folder).await?;
        self.check_shard_count(&manifest)?;
        self.check_file(folder, &manifest, shard).await?;
        let map = self.host.newest_map().await?;
        if map.deleted.contains(&shard) {
            return Err(MapError::Deleted(shard).into());
        }
        let survey = self.host.survey(&map, shard, map.generation_of(shard)).await?;
        self.replace_generation(&map, shard, copies, Seed::Backup(folder::file_of(folder, shard)), survey).await
    }

    async fn restore_from(&self, folder: &Path, copies: Option<usize>) -> Result<(), ReplicaError> {
        let manifest = read_manifest(folder).await?;
        self.check_shard_count(&manifest)?;
        for shard in manifest.shards.keys() {
            self.check_file(folder, &manifest, *shard).await?;
        }
        let map = self.host.newest_map().await?;
        let is_lost = |(shard, trouble): &(ShardId, Trouble)| {
            *trouble == Trouble::NoCopies && manifest.shards.contains_key(shard)
        };
        let lost: Vec<_> = self.troubles().into_iter().filter(is_lost).map(|(shard, _)| shard).collect();
        for shard in &lost {
            self.restore_lost(folder, *shard, copies).await?;
        }
        if lost.is_empty() || map.is_restoring(manifest.id) {
            self.restore_all(folder, manifest, copies).await
        } else {
            Ok(())
        }
    }

    /// Refuses a backup whose keys were spread over another number of shards than this node sets.
    fn check_shard_count(&self, manifest: &Manifest) -> Result<(), ReplicaError> {
        match (manifest.shard_count, self.host.groups.shard_count()) {
            (Some(saved), own) if own != Some(saved) => Err(ReplicaError::Refused(format!(
                "the backup is of a cluster with {saved} shards: restore it on nodes that set `shard_count({saved})`"
            ))),
            (None, Some(count)) if let Some((&shard, _)) = manifest.shards.range(ShardId(count)..).next() => {
                Err(unfit(&MapError::OutOfRange { shard, count }))
            }
            _ => Ok(()),
        }
    }

    async fn check_file(&self, folder: &Path, manifest: &Manifest, shard: ShardId) -> Result<(), ReplicaError> {
        let lacking = || ReplicaError::Refused(format!("the backup {} does not have shard {shard}", folder.display()));
        let listed = *manifest.shards.get(&shard).ok_or_else(lacking)?;
        let file = folder::file_of(folder, shard);
        let checked = blocking(move || folder::check(&file, listed).map(|()| file));
        let file = checked.await?.map_err(ReplicaError::Refused)?;
        with_scratch(&self.host, shard, |scratch: Scratch<A>| async move { scratch.try_out(file).await }).await
    }

    /// The caller has not named the shard, so no copy may be given up.
    async fn restore_lost(&self, folder: &Path, shard: ShardId, copies: Option<usize>) -> Result<(), ReplicaError> {
        let map = self.host.newest_map().await?;
        let entry = map.entry(shard)?;
        let survey = self.host.survey(&map, shard, entry.generation).await?;
        if let Some(best) = survey.best(self.id()) {
            return Err(ReplicaError::Refused(format!(
                "node {} has a copy of shard {shard}: recover it there",
                best.node
            )));
        }
        let seed = Seed::Backup(folder::file_of(folder, shard));
        self.replace_generation(&map, shard, copies.unwrap_or(entry.wanted.len()), seed, survey).await
    }

    async fn restore_all(&self, folder: &Path, manifest: Manifest, copies: Option<usize>) -> Result<(), ReplicaError> {
        if let (None, Some(count)) = (manifest.shard_count, self.host.groups.shard_count()) {
            let is_deleted = |shard| manifest.deleted.contains(&shard);
            check_ids(count, &manifest.shards.keys().copied().collect(), is_deleted).map_err(|error| unfit(&error))?;
        }
        self.host.wait_for_shard_count().await?;
        let shards: Vec<_> =
            manifest.shards.iter().map(|(id, listed)| (*id, copies.unwrap_or(listed.copies))).collect();
        let ids = || shards.iter().map(|(shard, _)| *shard);
        let choose =
            async |shard, copies| self.choose_running(&mut *self.wait_for_nodes(copies).await, shard, copies).await;
        if let Some((shard, copies)) = shards.iter().copied().max_by_key(|(_, copies)| *copies) {
            choose(shard, copies).await?;
        }
        self.host
            .submit(Command::Restore { backup: manifest.id, shards: ids().collect(), deleted: manifest.deleted })
            .await?;
        let generation = self.host.reserve_generation().await?;
        for (shard, copies) in shards.iter().copied() {
            if !self.host.map().is_to_be_restored(shard) {
                continue;
            }
            // A shard that belongs elsewhere takes this node's space only until it has moved.
            self.wait_until_filled(ids, MAX_MOVES - 1).await?;
            let seed = Seed::Backup(folder::file_of(folder, shard));
            let wanted = choose(shard, copies).await?;
            match self.renew(Renewal { shard, after: None, generation, seed, wanted, survey: None }).await? {
                // Another call restores the same backup.
                Err(MapError::Superseded { .. }) => {}
                outcome => outcome?,
            }
        }
        self.wait_until_filled(ids, 0).await
    }
}

fn unfit(error: &MapError) -> ReplicaError {
    ReplicaError::Refused(format!("the backup does not fit this cluster: {error}"))
}

async fn read_manifest(folder: &Path) -> Result<Manifest, ReplicaError> {
    let folder = folder.to_owned();
    blocking(move || folder::read_manifest(&folder)).await?.map_err(ReplicaError::Refused)
}
