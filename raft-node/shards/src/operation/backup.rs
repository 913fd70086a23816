//! Writes a backup of all shards. Those that have no copy here are fetched from other nodes.
//!
//! A node without a map can still write its own copies.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use raft_core::{GroupId, LogId, LogIndex, NodeId};
use raft_node_api::ShardId;
use raft_node_api::protocol::{BackupPiece, Request};
use raft_node_client::Forwarder;
use raft_node_client::retry::judge;
use raft_node_remote::backup::folder::{self, Listed, Manifest, NewFolder};
use raft_node_remote::backup::{Copied, CopyError, Download};
use raft_node_remote::job::Saved;
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::{Backup, open_backup, read_state, write_backup, write_state};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};

use super::scratch::{Scratch, with_scratch};
use super::transfer::Transfer;
use super::waiting::{PAUSE, blocking, failed};
use crate::handle::Shards;
use crate::map::{MAX_COPIES, Map, MapError};

/// Shards that are fetched at a time into a folder.
const AT_A_TIME: usize = 4;
/// How long a node may take for a piece, before another copy is asked.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the files of a backup go.
#[derive(Clone)]
pub(crate) enum Destination {
    Folder(Arc<NewFolder>),
    /// An administrator's client, which writes them into such a folder.
    Client(Arc<Transfer>),
}

impl Destination {
    /// Fails unless each of the `shards` may go there.
    fn admit(&self, shards: &[ShardId]) -> Result<(), ReplicaError> {
        let Destination::Client(transfer) = self else { return Ok(()) };
        shards.iter().copied().try_for_each(&transfer.client.check_shard)
    }

    /// Has `source` write the file of a `shard`. Blocks the thread.
    fn write<T>(
        &self,
        shard: ShardId,
        source: impl FnOnce(&mut dyn Write) -> io::Result<T>,
    ) -> Result<Copied<T>, CopyError> {
        match self {
            Destination::Folder(folder) => folder.write(shard, source),
            Destination::Client(transfer) => transfer.send(shard, source),
        }
    }

    fn unwritten(&self, error: &io::Error) -> ReplicaError {
        match self {
            Destination::Folder(folder) => folder.unwritten(error),
            Destination::Client(_) => ReplicaError::Unavailable(format!("the backup was not sent: {error}")),
        }
    }
}

impl<A: Replicated> Shards<A> {
    /// Writes the map and every shard into the new folder `to`, which is complete or absent. Commands go on meanwhile.
    /// [`restore`](Self::restore) takes the folder.
    ///
    /// Each shard has every command that was acknowledged before the call, and is at its own index. So a backup is no
    /// picture of all shards at one moment.
    ///
    /// The directory has a file `shard-ID` for each shard, and only its owner may read it. Its file `map` has each
    /// shard's number of copies and checksum, the ids of deleted shards and the number of shards, but names no nodes.
    /// The directory is written as `NAME.part`, checked, and then renamed; the next backup to that name replaces what
    /// an interrupted one has left. The shards are streamed one after the other, which needs no space at the other
    /// nodes.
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
        let left_out = left_out.into_iter().collect();
        let folder = NewFolder::begin(to.as_ref()).await?;
        let saved = self.save_all(&Destination::Folder(folder.clone()), &left_out).await?;
        folder.end(saved.manifest).await.map(|()| saved.shards)
    }

    pub(crate) async fn save_all(&self, to: &Destination, left_out: &BTreeSet<ShardId>) -> Result<Saved, ReplicaError> {
        let map = self.host.newest_map().await?;
        let mut pending = map.restore.iter().flat_map(|restore| restore.pending.iter());
        if let Some(shard) = pending.find(|shard| !left_out.contains(shard)) {
            return Err(ReplicaError::Refused(format!("shard {shard} is yet to be restored")));
        }
        check_listed(&map, left_out)?;
        let shards: Vec<ShardId> = map.shards.keys().copied().filter(|shard| !left_out.contains(shard)).collect();
        to.admit(&shards)?;
        let at_a_time = if matches!(to, Destination::Folder(_)) { AT_A_TIME } else { 1 };
        let saved = stream::iter(shards).map(|shard| self.save(shard, to.clone()));
        let saved: Vec<_> = saved.buffer_unordered(at_a_time).try_collect().await?;

        let mut files = Vec::new();
        for (shard, Copied { value: last, bytes, checksum }) in saved {
            let backup = Backup { last, bytes, may_be_stale: false };
            files.push((shard, backup, Listed { copies: map.entry(shard)?.wanted.len(), checksum }));
        }
        Ok(list(&map, map.shard_count, files))
    }

    /// Writes this node's own copies of these `shards` into the new folder `to`, for [`restore`](Self::restore) or
    /// [`restore_shard`](Self::restore_shard). This needs neither the map nor another node, so it saves what is left after most
    /// nodes are lost. [`local_shards`](Self::local_shards) names all copies. One that is empty is left out.
    ///
    /// Each copy is closed while it is written, with its whole log. **So the backup may lack acknowledged commands, and have
    /// some that were never committed.** Of two backups of a shard, that with the higher [`last`](Backup::last) has more.
    ///
    /// For an administrator's client, the node needs space for the backup of one copy at a time.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if the folder exists or cannot be written, or a copy cannot be read. The error names its shard.
    pub async fn back_up_local_copies(
        &self,
        to: impl AsRef<Path>,
        shards: impl IntoIterator<Item = ShardId>,
    ) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        let shards = shards.into_iter().collect();
        let folder = NewFolder::begin(to.as_ref()).await?;
        let saved = self.save_local_copies(&Destination::Folder(folder.clone()), shards).await?;
        folder.end(saved.manifest).await.map(|()| saved.shards)
    }

    pub(crate) async fn save_local_copies(
        &self,
        to: &Destination,
        shards: BTreeSet<ShardId>,
    ) -> Result<Saved, ReplicaError> {
        let map = self.host.map();
        let shards: Vec<_> = shards.into_iter().filter(|shard| !map.deleted.contains(shard)).collect();
        to.admit(&shards)?;
        let mut files = Vec::new();
        for shard in shards {
            files.extend(self.save_local(shard, to.clone()).await?.map(|(backup, listed)| (shard, backup, listed)));
        }
        Ok(list(&map, self.host.groups.stored_shard_count(), files))
    }

    async fn save_local(&self, shard: ShardId, to: Destination) -> Result<Option<(Backup, Listed)>, ReplicaError> {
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
            let file = match &to {
                Destination::Folder(folder) => folder.file_of(shard),
                Destination::Client(_) => scratch.file(),
            };
            let backup = scratch.save_copy(generation, &file).await?;
            drop(held);
            let listed = blocking(move || {
                let listed = || {
                    let voters = open_backup(&file).map_err(io::Error::other)?.0.membership.voters().len();
                    let checksum = folder::checksum(&file)?;
                    if let Destination::Client(transfer) = &to {
                        transfer.send(shard, |out| io::copy(&mut File::open(&file)?, out)).map_err(io::Error::other)?;
                    }
                    Ok(Listed { copies: wanted.unwrap_or(voters).clamp(1, MAX_COPIES), checksum })
                };
                listed().map_err(|error| to.unwritten(&error))
            });
            Ok(Some((backup, listed.await??)))
        };
        with_scratch(&self.host, shard, save).await
    }

    /// Tries each copy in turn. Returns the shard, and its file with the last entry in it.
    async fn save(&self, shard: ShardId, to: Destination) -> Result<(ShardId, Copied<LogId>), ReplicaError> {
        let end = Instant::now() + self.host.timeout();
        let mut why = "it has no copy".to_owned();
        loop {
            let map = self.host.map();
            let entry = map.entry(shard)?;
            let mut holders: Vec<NodeId> = entry.holders().collect();
            let connected = self.host.connected();
            holders.sort_by_key(|node| (*node != self.id(), !connected.contains(node)));
            for node in holders {
                match self.save_from(node, shard, entry.generation, to.clone()).await? {
                    Ok(copied) => return Ok((shard, copied)),
                    Err(CopyError::Source(error)) => why = error.to_string(),
                    Err(CopyError::Target(error)) => return Err(to.unwritten(&error)),
                }
            }
            if Instant::now() >= end {
                return Err(ReplicaError::Unavailable(format!(
                    "no copy of shard {shard} gives a backup: {why}; `--except` or `back_up_except` leaves a shard out"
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
        to: Destination,
    ) -> Result<Result<Copied<LogId>, CopyError>, ReplicaError> {
        if node != self.id() {
            let forwarder = self.host.groups.home_router().forwarder.clone();
            let source = RemoteCopy { forwarder, runtime: Handle::current(), node, group: shard.group(generation) };
            return blocking(move || to.write(shard, |out| source.fetch(out))).await;
        }
        let view = async {
            let (_, copy) = self.host.copies.get(shard).filter(|(open, _)| *open == generation)?;
            timeout_at(Instant::now() + PIECE_TIMEOUT, copy.ready()).await.ok()?.ok()?;
            copy.raft().view().await.ok()
        };
        let Some(view) = view.await else {
            return Ok(Err(CopyError::Source(io::Error::other("the copy at this node is not up to date"))));
        };
        let last = view.last();
        blocking(move || to.write(shard, |out| write_backup(view, out).map(|()| last))).await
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

/// Makes the manifest for these `files`.
fn list(map: &Map, shard_count: Option<u32>, files: Vec<(ShardId, Backup, Listed)>) -> Saved {
    let shards = files.iter().map(|(shard, _, listed)| (*shard, *listed)).collect();
    let manifest = Manifest { id: rand::random(), shards, deleted: map.deleted.iter().collect(), shard_count };
    Saved { manifest: manifest.encode(), shards: files.into_iter().map(|(shard, backup, _)| (shard, backup)).collect() }
}

/// The copy of a shard at another node.
struct RemoteCopy {
    forwarder: Forwarder,
    runtime: Handle,
    node: NodeId,
    group: GroupId,
}

impl RemoteCopy {
    /// Verifies the backup while it passes, and returns its last entry. Blocks the calling thread.
    fn fetch(&self, out: &mut dyn Write) -> io::Result<LogId> {
        let download = Download::begin(BackupPiece::first(rand::random(), false), |piece| {
            let request = Request::Backup { group: self.group, piece };
            let asked = self.forwarder.ask(self.node, &request, Instant::now() + PIECE_TIMEOUT);
            judge(self.node, self.runtime.block_on(asked))
        });
        let name = format!("the backup from node {}", self.node);
        let (meta, mut state) =
            read_state(download.map_err(io::Error::other)?, name.as_ref()).map_err(io::Error::other)?;
        let last = meta.last;
        write_state(meta, None, &mut state, out).map(|()| last)
    }
}
