//! Writes a backup of all shards. Those that have no copy here are fetched from other nodes.
//!
//! A node without a map can still write its own copies.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use raft_core::{GroupId, LogIndex, NodeId};
use raft_node_api::ShardId;
use raft_node_api::protocol::{BackupPiece, Request};
use raft_node_client::Forwarder;
use raft_node_client::retry::judge;
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::{Backup, NewBackup, open_backup, write_backup};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};

use super::folder::{self, Listed, Manifest, NewFolder};
use super::scratch::{Scratch, with_scratch};
use super::waiting::{PAUSE, blocking, failed};
use crate::handle::Shards;
use crate::map::{MAX_COPIES, Map, MapError};

/// Shards that are fetched at a time.
const AT_A_TIME: usize = 4;
/// How long a node may take for a piece, before another copy is asked.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why one attempt at a shard has failed.
enum Failure {
    /// Another copy, or a later attempt, may do.
    Source(String),
    Disk(io::Error),
}

impl<A: Replicated> Shards<A> {
    /// Writes the map and every shard into the new folder `to`, which is complete or absent. Commands go on meanwhile.
    /// [`restore`](Self::restore) takes the folder.
    ///
    /// Each shard has every command that was acknowledged before the call, and is at its own index. So a backup is no
    /// picture of all shards at one moment.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if the folder exists or cannot be written, a shard is deleted meanwhile, a restore is
    /// unfinished, or a node has a shard that the map lacks.
    /// [`ReplicaError::Unavailable`] names a shard of which no copy has answered for the timeout.
    pub async fn back_up(&self, to: impl AsRef<Path>) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        self.back_up_except(to, []).await
    }

    /// Like [`back_up`](Self::back_up), without the shards that are `left_out`, such as one that has no majority.
    ///
    /// # Errors
    /// As there.
    pub async fn back_up_except(
        &self,
        to: impl AsRef<Path>,
        left_out: impl IntoIterator<Item = ShardId>,
    ) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        let left_out: BTreeSet<_> = left_out.into_iter().collect();
        let map = self.host.newest_map().await?;
        let mut pending = map.restore.iter().flat_map(|restore| restore.pending.iter());
        if let Some(shard) = pending.find(|shard| !left_out.contains(shard)) {
            return Err(ReplicaError::Refused(format!("shard {shard} is yet to be restored")));
        }
        check_listed(&map, &left_out)?;
        let new = create(to.as_ref()).await?;
        let shards: Vec<ShardId> = map.shards.keys().copied().filter(|shard| !left_out.contains(shard)).collect();
        let saved = stream::iter(shards).map(|shard| self.save(shard, new.clone()));
        let saved: Vec<_> = saved.buffer_unordered(AT_A_TIME).try_collect().await?;

        let mut files = Vec::new();
        for (shard, backup, checksum) in saved {
            files.push((shard, backup, Listed { copies: map.entry(shard)?.wanted.len(), checksum }));
        }
        finish(new, &map, map.shard_count, files).await
    }

    /// Writes this node's own copies of these `shards` into the new folder `to`, for [`restore`](Self::restore) or
    /// [`restore_shard`](Self::restore_shard). This needs neither the map nor another node, so it saves what is left after most
    /// nodes are lost. [`local_shards`](Self::local_shards) names all copies. One that is empty is left out.
    ///
    /// Each copy is closed while it is written, with its whole log. **So the backup may lack acknowledged commands, and have
    /// some that were never committed.** Of two backups of a shard, that with the higher [`last`](Backup::last) has more.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if the folder exists or cannot be written, or a copy cannot be read. The error names its shard.
    pub async fn back_up_local_copies(
        &self,
        to: impl AsRef<Path>,
        shards: impl IntoIterator<Item = ShardId>,
    ) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        let shards: BTreeSet<_> = shards.into_iter().collect();
        let new = create(to.as_ref()).await?;
        let map = self.host.map();
        let mut files = Vec::new();
        for shard in shards.into_iter().filter(|shard| !map.deleted.contains(shard)) {
            files.extend(self.save_local(shard, new.clone()).await?.map(|(backup, listed)| (shard, backup, listed)));
        }
        finish(new, &map, self.host.groups.stored_shard_count(), files).await
    }

    async fn save_local(
        &self,
        shard: ShardId,
        folder: Arc<NewFolder>,
    ) -> Result<Option<(Backup, Listed)>, ReplicaError> {
        let stored = self.host.copies.generations(shard);
        if stored.is_empty() {
            return Err(MapError::NoCopy { shard, node: self.id() }.into());
        }
        let held = self.follower.hold(shard).await.map_err(failed(shard))?;
        let mut candidates = Vec::new();
        for generation in stored {
            let log = self.host.groups.node().stored_log(shard.group(generation)).await.map_err(failed(shard))?;
            // An interrupted restore may have left an unused group, with an older state.
            candidates.extend((log.last.index > LogIndex::ZERO).then_some((!log.is_unused, generation)));
        }
        let Some((_, generation)) = candidates.into_iter().max() else { return Ok(None) };
        let wanted = self.host.map().shards.get(&shard).map(|entry| entry.wanted.len());
        let save = move |scratch: Scratch<A>| async move {
            let file = folder::file_of(&folder.part, shard);
            let backup = scratch.save_copy(generation, &file).await?;
            drop(held);
            let listed = blocking(move || {
                let voters = open_backup(&file).map_err(io::Error::other)?.0.membership.voters().len();
                Ok(Listed { copies: wanted.unwrap_or(voters).clamp(1, MAX_COPIES), checksum: folder::checksum(&file)? })
            });
            Ok(Some((backup, listed.await?.map_err(|error| unwritten(&folder.part, &error))?)))
        };
        with_scratch(&self.host, shard, save).await
    }

    /// Tries each copy in turn. Returns the shard with what its file has, and the file's checksum.
    async fn save(&self, shard: ShardId, folder: Arc<NewFolder>) -> Result<(ShardId, Backup, u32), ReplicaError> {
        let end = Instant::now() + self.host.timeout();
        let mut why = "it has no copy".to_owned();
        loop {
            let map = self.host.map();
            let entry = map.entry(shard)?;
            let mut holders: Vec<NodeId> = entry.holders().collect();
            let connected = self.host.connected();
            holders.sort_by_key(|node| (*node != self.id(), !connected.contains(node)));
            for node in holders {
                match self.save_from(node, shard, entry.generation, folder.clone()).await? {
                    Ok((backup, checksum)) => return Ok((shard, backup, checksum)),
                    Err(Failure::Source(failure)) => why = failure,
                    Err(Failure::Disk(error)) => return Err(unwritten(&folder.part, &error)),
                }
            }
            if Instant::now() >= end {
                return Err(ReplicaError::Unavailable(format!(
                    "no copy of shard {shard} gives a backup: {why}; `back_up_except` leaves a shard out"
                )));
            }
            sleep(PAUSE).await;
        }
    }

    async fn save_from(
        &self,
        node: NodeId,
        shard: ShardId,
        generation: u32,
        folder: Arc<NewFolder>,
    ) -> Result<Result<(Backup, u32), Failure>, ReplicaError> {
        if node != self.id() {
            let forwarder = self.host.groups.home_router().forwarder.clone();
            let source = RemoteCopy { forwarder, runtime: Handle::current(), node, group: shard.group(generation) };
            return blocking(move || write(&folder, shard, |out| source.fetch(out))).await;
        }
        let view = async {
            let (_, copy) = self.host.copies.get(shard).filter(|(open, _)| *open == generation)?;
            timeout_at(Instant::now() + PIECE_TIMEOUT, copy.ready()).await.ok()?.ok()?;
            copy.raft().view().await.ok()
        };
        let Some(view) = view.await else {
            return Ok(Err(Failure::Source("the copy at this node is not up to date".to_owned())));
        };
        blocking(move || write(&folder, shard, |out| write_backup(view, out))).await
    }
}

/// Fails if a node has a shard that the `map` lacks, which a backup would miss.
fn check_listed(map: &Map, left_out: &BTreeSet<ShardId>) -> Result<(), MapError> {
    for (node, entry) in &map.nodes {
        for (shard, _) in entry.unlisted.iter().copied().filter_map(ShardId::of) {
            if matches!(map.entry(shard), Err(MapError::NoShard(_))) && !left_out.contains(&shard) {
                return Err(MapError::Unlisted { shard, node: *node });
            }
        }
    }
    Ok(())
}

async fn create(to: &Path) -> Result<Arc<NewFolder>, ReplicaError> {
    let path = to.to_owned();
    blocking(move || NewFolder::create(&path)).await?.map(Arc::new).map_err(|error| unwritten(to, &error))
}

/// Lists the `files` in the `folder`, and gives it its name.
async fn finish(
    folder: Arc<NewFolder>,
    map: &Map,
    shard_count: Option<u32>,
    files: Vec<(ShardId, Backup, Listed)>,
) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
    let shards = files.iter().map(|(shard, _, listed)| (*shard, *listed)).collect();
    let manifest = Manifest { id: rand::random(), shards, deleted: map.deleted.iter().collect(), shard_count };
    blocking(move || folder.finish(&manifest).map_err(|error| unwritten(&folder.part, &error))).await??;
    Ok(files.into_iter().map(|(shard, backup, _)| (shard, backup)).collect())
}

fn unwritten(path: &Path, error: &io::Error) -> ReplicaError {
    ReplicaError::Refused(format!("cannot write the backup {}: {error}", path.display()))
}

/// Has `source` write the file of a shard, checks the file, and makes it durable.
fn write(
    folder: &NewFolder,
    shard: ShardId,
    source: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(Backup, u32), Failure> {
    let file = NewBackup::create(&folder::file_of(&folder.part, shard));
    let file = file.map_err(|error| Failure::Disk(io::Error::other(error)))?;
    let mut disk_error = None;
    let mut source_error = None;
    let filled = file.fill(None, |out| {
        source_error = source(&mut Noting { out, error: &mut disk_error }).err();
        Ok(())
    });
    disk_error.map_or(filled, Err).map_err(Failure::Disk)?;
    let checked = source_error.map_or(Ok(()), Err).and_then(|()| {
        let (meta, mut state) = open_backup(file.part()).map_err(io::Error::other)?;
        io::copy(&mut state, &mut io::sink()).map(|_| meta.last)
    });
    let last = checked.map_err(|error| Failure::Source(error.to_string()))?;
    let checksum = folder::checksum(file.part()).map_err(Failure::Disk)?;
    let bytes = file.finish_with(|_| Ok(())).map_err(Failure::Disk)?;
    Ok((Backup { last, bytes, may_be_stale: false }, checksum))
}

/// Keeps the error of `out`, to tell it from those of what writes.
struct Noting<'a> {
    out: &'a mut dyn Write,
    error: &'a mut Option<io::Error>,
}

impl Write for Noting<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write_all(bytes).map(|()| bytes.len()).map_err(|error| self.error.insert(error).kind().into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The copy of a shard at another node.
struct RemoteCopy {
    forwarder: Forwarder,
    runtime: Handle,
    node: NodeId,
    group: GroupId,
}

impl RemoteCopy {
    /// Blocks the calling thread.
    fn fetch(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut piece = BackupPiece::first(rand::random(), false);
        loop {
            let request = Request::Backup { group: self.group, piece };
            let asked = self.forwarder.ask(self.node, &request, Instant::now() + PIECE_TIMEOUT);
            let bytes = judge(self.node, self.runtime.block_on(asked)).map_err(io::Error::other)?;
            if bytes.is_empty() {
                return Ok(());
            }
            out.write_all(&bytes)?;
            piece = piece.next();
        }
    }
}
