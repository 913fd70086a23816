//! Writes a backup of all shards. Those that have no copy here are fetched from other nodes.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use raft_core::{GroupId, NodeId};
use raft_node_api::ShardId;
use raft_node_api::protocol::{BackupPiece, Request};
use raft_node_client::Forwarder;
use raft_node_client::miss::{Miss, judge};
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::{Backup, NewBackup, open_backup, write_backup};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};

use super::folder::{self, Listed, Manifest, NewFolder};
use super::waiting::{PAUSE, blocking};
use crate::handle::Shards;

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
    /// [`ReplicaError::Refused`] if the folder exists or cannot be written, a shard is deleted meanwhile, or a restore is
    /// unfinished. [`ReplicaError::Unavailable`] names a shard of which no copy has answered for the timeout.
    pub async fn back_up(&self, to: impl AsRef<Path>) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        let to = to.as_ref().to_owned();
        let map = self.host.newest_map().await?;
        if let Some(shard) = map.restore.iter().flat_map(|restore| &restore.pending).next() {
            return Err(ReplicaError::Refused(format!("shard {shard} is yet to be restored")));
        }
        let path = to.clone();
        let new = Arc::new(blocking(move || NewFolder::create(&path)).await?.map_err(|error| unwritten(&to, &error))?);
        let shards: Vec<ShardId> = map.shards.keys().copied().collect();
        let saved = stream::iter(shards).map(|shard| self.save(shard, new.clone()));
        let saved: Vec<_> = saved.buffer_unordered(AT_A_TIME).try_collect().await?;

        let mut manifest = Manifest { id: rand::random(), shards: BTreeMap::new(), deleted: (*map.deleted).clone() };
        let mut backups = BTreeMap::new();
        for (shard, backup, checksum) in saved {
            manifest.shards.insert(shard, Listed { copies: map.entry(shard)?.wanted.len(), checksum });
            backups.insert(shard, backup);
        }
        blocking(move || new.finish(&manifest)).await?.map_err(|error| unwritten(&to, &error))?;
        Ok(backups)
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
                return Err(ReplicaError::Unavailable(format!("no copy of shard {shard} gives a backup: {why}")));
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
            let source = Source { forwarder, runtime: Handle::current(), node, group: shard.group(generation) };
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
struct Source {
    forwarder: Forwarder,
    runtime: Handle,
    node: NodeId,
    group: GroupId,
}

impl Source {
    /// Blocks the calling thread.
    fn fetch(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut piece = BackupPiece::first(rand::random(), false);
        loop {
            let request = Request::Backup { group: self.group, piece };
            let asked = self.forwarder.ask(self.node, &request, Instant::now() + PIECE_TIMEOUT);
            let bytes = judge(self.node, self.runtime.block_on(asked)).map_err(io::Error::other::<Miss>)?;
            if bytes.is_empty() {
                return Ok(());
            }
            out.write_all(&bytes)?;
            piece = piece.next();
        }
    }
}
