//! The client's end of the files that a job sends or reads. A node names only shards, and never a path.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use raft_core::NodeId;
use raft_node_api::ShardId;
use raft_node_client::Client;
use serde_bytes::ByteBuf;

use super::progress::{AdminProgress, Observer};
use crate::backup::folder::{self, NewFolder};
use crate::backup::from_node;
use crate::error::{ReplicaError, blocking};
use crate::job::PIECE;

/// The backup that a call writes or reads.
pub(super) enum Files {
    None,
    Written(Arc<NewFolder>),
    Read(PathBuf),
}

impl Files {
    /// Removes what an earlier job for the same call has written.
    pub(super) async fn begin(&self) -> Result<(), ReplicaError> {
        let Files::Written(folder) = self else { return Ok(()) };
        let folder = folder.clone();
        blocking(move || folder.clear().map_err(|error| folder.unwritten(&error))).await?
    }

    /// Fetches the file of a `shard`, which the `node` offers with this `id`.
    ///
    /// Only this machine's disk makes that fail. The node learns of any other failure, too, and offers the file again or
    /// fails the job. In the end the manifest's checksums show whether each file is whole.
    pub(super) async fn download(
        &self,
        client: &Client,
        node: NodeId,
        shard: ShardId,
        id: u64,
        observer: &Observer,
    ) -> Result<(), ReplicaError> {
        let Files::Written(folder) = self else { return Ok(()) };
        let (folder, client, observer) = (folder.clone(), client.clone(), observer.clone());
        blocking(move || {
            let mut bytes = 0;
            let has_got = |piece| {
                bytes += piece as u64;
                observer.tell(AdminProgress::Downloading { shard, bytes });
            };
            let Ok(mut download) = from_node(&client, node, id, has_got) else { return Ok(()) };
            let written = folder.write(shard, |out| Ok(io::copy(&mut download, out).is_ok()));
            written.map(drop).map_err(|error| folder.unwritten(&error))
        })
        .await?
    }

    /// The piece at `offset` in the file of a `shard`, or else of the manifest.
    pub(super) async fn piece(
        &self,
        shard: Option<ShardId>,
        offset: u64,
        observer: &Observer,
    ) -> Result<ByteBuf, String> {
        let Files::Read(folder) = self else { return Err("the call has no backup".to_owned()) };
        let folder = folder.clone();
        let read = blocking(move || folder::read_piece(&folder, shard, offset, PIECE));
        let (piece, total) = read.await.map_err(|error| error.to_string())??;
        if let Some(shard) = shard {
            observer.tell(AdminProgress::Uploading { shard, bytes: offset + piece.len() as u64, total });
        }
        Ok(piece.into())
    }
}
