//! The node's end of the files that an administrator's job sends to its client, or gets from it.

use std::io::{self, Write};
use std::time::Duration;

use parking_lot::Mutex;
use raft_node_api::ShardId;
use raft_node_client::files::NewFile;
use raft_node_remote::backup::folder::{self, LARGEST_MANIFEST, Manifest};
use raft_node_remote::backup::{Copied, CopyError, copy};
use raft_node_remote::job::{JobState, PIECE};
use raft_node_replica::groups::{Administrator, Upload};
use raft_node_replica::{ReplicaError, Replicated};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::waiting::{blocking, failed};
use crate::host::Host;

/// How long a client may take for one piece. All but the last are full, so the size of a file limits its time.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);

/// The step that wants a piece, and where that goes.
type Awaited = (u64, oneshot::Sender<Result<Vec<u8>, String>>);

/// What a job and the requests of its client share. It moves one file at a time.
pub(crate) struct Transfer {
    pub(crate) client: Administrator,
    /// What the client is told. `None` while the job works, and needs nothing from it.
    pub(crate) state: watch::Sender<Option<JobState>>,
    /// Invariant: it is there exactly while the state is [`JobState::Wants`], and both change under this lock.
    awaited: Mutex<Option<Awaited>>,
}

impl Transfer {
    pub(crate) fn new(client: Administrator) -> Self {
        Transfer { client, state: watch::Sender::default(), awaited: Mutex::default() }
    }

    /// Lets the client download what `source` writes, as the file of a `shard`. Blocks the thread.
    pub(super) fn send<T>(
        &self,
        shard: ShardId,
        source: impl FnOnce(&mut dyn Write) -> io::Result<T>,
    ) -> Result<Copied<T>, CopyError> {
        let backup = rand::random();
        let offer = || drop(self.state.send_replace(Some(JobState::Offers { shard, backup })));
        let mut copied = None;
        let sent = self.client.backups.send(&self.client.name, backup, offer, |out| {
            copied.insert(copy(out, source)).as_ref().map(drop).map_err(|error| io::Error::other(error.to_string()))
        });
        self.state.send_replace(None);
        match (copied, sent) {
            (Some(Err(error)), _) => Err(error),
            (_, Err(error)) => Err(CopyError::Target(error)),
            (copied, Ok(())) => copied.unwrap_or(Err(CopyError::Target(io::ErrorKind::WriteZero.into()))),
        }
    }

    /// Takes a piece from the client, if it is the one that is wanted. A repeated request brings one that is not.
    pub(crate) fn take(&self, (step, piece): Upload) {
        let mut awaited = self.awaited.lock();
        if let Some((_, wanted)) = awaited.take_if(|(wanted, _)| *wanted == step) {
            self.state.send_replace(None);
            // The job may have ended with its node.
            let _ = wanted.send(piece);
        }
    }

    /// The piece at `offset` in the file of a `shard`, or else in the manifest.
    async fn piece(&self, shard: Option<ShardId>, offset: u64) -> Result<Vec<u8>, ReplicaError> {
        let set = |awaited: Option<Awaited>| {
            let mut locked = self.awaited.lock();
            self.state.send_replace(awaited.as_ref().map(|(step, _)| JobState::Wants { step: *step, shard, offset }));
            *locked = awaited;
        };
        let (wanted, piece) = oneshot::channel();
        set(Some((rand::random(), wanted)));
        let piece = timeout(PIECE_TIMEOUT, piece).await;
        set(None);
        match piece {
            Ok(Ok(piece)) => piece.map_err(ReplicaError::Refused),
            _ => Err(ReplicaError::Unavailable("the client has stopped sending the backup".to_owned())),
        }
    }

    pub(super) async fn receive_manifest(&self) -> Result<Manifest, ReplicaError> {
        let mut bytes = Vec::new();
        loop {
            let piece = self.piece(None, bytes.len() as u64).await?;
            bytes.extend_from_slice(&piece);
            if piece.len() < PIECE || bytes.len() >= LARGEST_MANIFEST {
                return Manifest::decode(&bytes, "the uploaded manifest").map_err(ReplicaError::Refused);
            }
        }
    }

    /// Gets the file of a `shard`, as far as the node's disk has space beside the reserve for its log. The file is never
    /// finished, so it is removed when the result is dropped. The next start removes what a crash has left.
    pub(super) async fn receive<A: Replicated>(&self, host: &Host<A>, shard: ShardId) -> Result<NewFile, ReplicaError> {
        // The scratch folder is that of shard 0.
        let dir = host.groups.temporary_folder(ShardId(1).any_generation()).await.map_err(failed(shard))?;
        let path = folder::file_of(&dir, shard).with_extension(format!("{:x}", rand::random::<u64>()));
        let (pieces, mut received) = mpsc::channel::<Vec<u8>>(1);
        let written = blocking(move || {
            let file = NewFile::create(&path)?;
            file.fill(Some(&dir), |out| {
                std::iter::from_fn(|| received.blocking_recv()).try_for_each(|it| out.write_all(&it))
            })?;
            Ok(file)
        });
        let uploaded = async move {
            let mut offset = 0;
            loop {
                let piece = self.piece(Some(shard), offset).await?;
                let length = piece.len();
                offset += length as u64;
                // A writer that is gone returns its own error.
                if pieces.send(piece).await.is_err() || length < PIECE {
                    return Ok(());
                }
            }
        };
        let (written, uploaded): (_, Result<(), ReplicaError>) = tokio::join!(written, uploaded);
        let unwritten =
            |error: io::Error| format!("node {} cannot store the file of shard {shard}: {error}", host.own.id);
        uploaded.and(written?.map_err(unwritten).map_err(ReplicaError::Refused))
    }
}
