//! Founds the shards of a backup in a running cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_node_api::ShardId;
use raft_node_client::files::NewFile;
use raft_node_remote::backup::folder::{self, Manifest};
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::cluster::trouble::Trouble;

use super::renewal::{Renewal, Seed, check_copies};
use super::scratch::{Scratch, with_scratch};
use super::transfer::Transfer;
use super::waiting::blocking;
use crate::handle::Shards;
use crate::map::{Command, MapError, check_ids};
use crate::placement::MAX_MOVES;

/// Where the files of a backup come from.
pub(crate) enum Origin {
    Folder(PathBuf),
    /// An administrator's client, which uploads a file each time it is needed.
    Client(Arc<Transfer>),
}

/// The file of a shard on this node's disk, with the checksum that its manifest lists.
struct ShardFile {
    path: PathBuf,
    /// Removes an uploaded file when it is dropped.
    _upload: Option<NewFile>,
}

impl<A: Replicated> Shards<A> {
    /// Restores the shards of a [backup](Self::back_up), in a cluster that has never had their ids. The cluster may have
    /// other nodes than the former one, and another number of them. Each shard gets as many copies as it had, and takes no
    /// command until all of them vote. Returns when all shards do.
    ///
    /// After an interruption, repeat the call. It does what is left, and changes no shard that has been restored.
    ///
    /// Four shards are restored at a time. Until the restore is finished, `create` refuses the ids in the backup.
    ///
    /// In a cluster that has the ids, the call restores only the shards that [have lost all copies](Trouble::NoCopies).
    ///
    /// # Errors
    /// [`ReplicaError::Refused`], before anything is changed: if a file is missing or damaged, or this program cannot read its
    /// state; if the backup has another [number of shards](crate::ShardsBuilder::shard_count);
    /// if there are too few nodes; or if an id is in use, and no shard of the backup has lost all copies.
    pub async fn restore(&self, folder: impl AsRef<Path>) -> Result<(), ReplicaError> {
        self.restore_from(&Origin::Folder(folder.as_ref().to_owned()), None).await.map(drop)
    }

    /// Like [`restore`](Self::restore), and each shard gets so many `copies`.
    ///
    /// # Errors
    /// As there.
    pub async fn restore_with_copies(&self, folder: impl AsRef<Path>, copies: usize) -> Result<(), ReplicaError> {
        self.restore_from(&Origin::Folder(folder.as_ref().to_owned()), Some(copies)).await.map(drop)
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
        self.restore_shard_from(&Origin::Folder(folder.as_ref().to_owned()), shard, copies).await
    }

    pub(crate) async fn restore_shard_from(
        &self,
        from: &Origin,
        shard: ShardId,
        copies: usize,
    ) -> Result<(), ReplicaError> {
        check_copies(copies)?;
        let manifest = read_manifest(from).await?;
        self.check_shard_count(&manifest)?;
        let file = self.try_out(from, &manifest, shard).await?;
        let map = self.host.newest_map().await?;
        if map.deleted.contains(&shard) {
            return Err(MapError::Deleted(shard).into());
        }
        if !map.shards.contains_key(&shard) {
            // One shard alone would contradict the number, which could then never be stored.
            self.host.wait_for_shard_count().await?;
        }
        let survey = self.host.survey(&map, shard, map.generation_of(shard)).await?;
        self.replace_generation(&map, shard, copies, Seed::Backup(file.path.clone()), survey).await
    }

    /// Returns the shards that this call has restored.
    pub(crate) async fn restore_from(
        &self,
        from: &Origin,
        copies: Option<usize>,
    ) -> Result<Vec<ShardId>, ReplicaError> {
        let manifest = read_manifest(from).await?;
        self.check_shard_count(&manifest)?;
        if let (None, Some(count)) = (manifest.shard_count, self.host.groups.shard_count()) {
            let is_deleted = |shard| manifest.deleted.contains(&shard);
            check_ids(count, &manifest.shards.keys().copied().collect(), is_deleted).map_err(|error| unfit(&error))?;
        }
        if let Origin::Client(transfer) = from {
            // These ids can never be used again.
            manifest.deleted.iter().try_for_each(|shard| (transfer.client.check_shard)(*shard))?;
        }
        for shard in manifest.shards.keys() {
            self.try_out(from, &manifest, *shard).await?;
        }
        let map = self.host.newest_map().await?;
        let is_lost = |(shard, trouble): &(ShardId, Trouble)| {
            *trouble == Trouble::NoCopies && manifest.shards.contains_key(shard)
        };
        let lost: Vec<_> = self.troubles().into_iter().filter(is_lost).map(|(shard, _)| shard).collect();
        for shard in &lost {
            self.restore_lost(self.fetch(from, &manifest, *shard).await?, *shard, copies).await?;
        }
        let mut restored = lost;
        if restored.is_empty() || map.is_restoring(manifest.id) {
            restored.extend(self.restore_all(from, &manifest, copies).await?);
        }
        Ok(restored)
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

    async fn fetch(&self, from: &Origin, manifest: &Manifest, shard: ShardId) -> Result<ShardFile, ReplicaError> {
        let listed = manifest.listed(shard).map_err(ReplicaError::Refused)?;
        let file = match from {
            Origin::Folder(path) => ShardFile { path: folder::file_of(path, shard), _upload: None },
            Origin::Client(transfer) => {
                (transfer.client.check_shard)(shard)?;
                let upload = transfer.receive(&self.host, shard).await?;
                ShardFile { path: upload.part().to_owned(), _upload: Some(upload) }
            }
        };
        blocking(move || folder::check(&file.path, listed).map(|()| file)).await?.map_err(ReplicaError::Refused)
    }

    /// Fetches the file of a `shard`, and checks that this program can read its state.
    async fn try_out(&self, from: &Origin, manifest: &Manifest, shard: ShardId) -> Result<ShardFile, ReplicaError> {
        let file = self.fetch(from, manifest, shard).await?;
        let path = file.path.clone();
        with_scratch(&self.host, shard, |scratch: Scratch<A>| async move { scratch.try_out(path).await }).await?;
        Ok(file)
    }

    /// The caller has not named the shard, so no copy may be given up.
    async fn restore_lost(&self, file: ShardFile, shard: ShardId, copies: Option<usize>) -> Result<(), ReplicaError> {
        let map = self.host.newest_map().await?;
        let entry = map.entry(shard)?;
        let survey = self.host.survey(&map, shard, entry.generation).await?;
        if let Some(best) = survey.best(self.id()) {
            return Err(ReplicaError::Refused(format!(
                "node {} has a copy of shard {shard}: recover it there",
                best.node
            )));
        }
        let seed = Seed::Backup(file.path.clone());
        self.replace_generation(&map, shard, copies.unwrap_or(entry.wanted.len()), seed, survey).await
    }

    async fn restore_all(
        &self,
        from: &Origin,
        manifest: &Manifest,
        copies: Option<usize>,
    ) -> Result<Vec<ShardId>, ReplicaError> {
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
            .submit(Command::Restore {
                backup: manifest.id,
                shards: ids().collect(),
                deleted: manifest.deleted.clone(),
            })
            .await?;
        let generation = self.host.reserve_generation().await?;
        let mut restored = Vec::new();
        for (shard, copies) in shards.iter().copied() {
            if !self.host.map().is_to_be_restored(shard) {
                continue;
            }
            // A shard that belongs elsewhere takes this node's space only until it has moved.
            self.wait_until_filled(ids, MAX_MOVES - 1).await?;
            let file = self.fetch(from, manifest, shard).await;
            let file = file.map_err(|error| error.after(Some("the restore has begun, and must be repeated")))?;
            let seed = Seed::Backup(file.path.clone());
            let wanted = choose(shard, copies).await?;
            match self.renew(Renewal { shard, after: None, generation, seed, wanted, survey: None }).await? {
                // Another call restores the same backup.
                Err(MapError::Superseded { .. }) => {}
                outcome => outcome?,
            }
            restored.push(shard);
        }
        self.wait_until_filled(ids, 0).await?;
        Ok(restored)
    }
}

fn unfit(error: &MapError) -> ReplicaError {
    ReplicaError::Refused(format!("the backup does not fit this cluster: {error}"))
}

async fn read_manifest(from: &Origin) -> Result<Manifest, ReplicaError> {
    match from {
        Origin::Folder(path) => {
            let path = path.clone();
            blocking(move || folder::read_manifest(&path)).await?.map_err(ReplicaError::Refused)
        }
        Origin::Client(transfer) => transfer.receive_manifest().await,
    }
}
