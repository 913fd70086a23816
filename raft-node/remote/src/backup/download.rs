//! Fetches a backup from a node, piece by piece.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::protocol::BackupPiece;
use raft_node_client::files::NewFile;
use raft_node_client::{Client, Error};
use tokio::runtime::Handle;

use super::copy::{CopyError, fill};
use super::folder::{checksum, unwritten};
use crate::error::{ReplicaError, blocking};

/// How long a node may take for a piece.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);

/// The bytes of a backup that a node is sending. It ends only if the node has sent all of them. Reading blocks the thread.
#[derive(Debug)]
pub struct Download<F> {
    fetch: F,
    /// The piece that came last, and what is left of its bytes.
    piece: BackupPiece,
    unread: Bytes,
    has_ended: bool,
}

impl<F: FnMut(BackupPiece) -> Result<Bytes, E>, E> Download<F> {
    /// Asks for the `first` piece. `fetch` asks the node for one piece.
    ///
    /// # Errors
    /// That of `fetch`.
    pub fn begin(first: BackupPiece, mut fetch: F) -> Result<Self, E> {
        let unread = fetch(first)?;
        Ok(Download { fetch, piece: first, has_ended: unread.is_empty(), unread })
    }
}

impl<F: FnMut(BackupPiece) -> Result<Bytes, E>, E: std::error::Error + Send + Sync + 'static> Read for Download<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && !self.has_ended {
            self.unread = (self.fetch)(self.piece.next()).map_err(io::Error::other)?;
            self.piece = self.piece.next();
            self.has_ended = self.unread.is_empty();
        }
        let taken = self.unread.split_to(buffer.len().min(self.unread.len()));
        buffer[..taken.len()].copy_from_slice(&taken);
        Ok(taken.len())
    }
}

/// Begins the download of the backup with this `id`, on one of the runtime's threads for blocking work. `has_got` hears of
/// the size of each piece.
pub(crate) fn from_node(
    client: &Client,
    node: NodeId,
    id: u64,
    mut has_got: impl FnMut(usize),
) -> Result<impl Read, Error> {
    Download::begin(BackupPiece::first(id, false), move |piece| {
        let fetched = Handle::current().block_on(client.backup_piece(node, piece, PIECE_TIMEOUT));
        fetched.inspect(|bytes| has_got(bytes.len()))
    })
}

/// Writes a backup of the client's group into the new file `to`. Returns its size.
pub(crate) async fn back_up(client: Client, to: PathBuf) -> Result<u64, ReplicaError> {
    let status = client.current_status().await.map_err(ReplicaError::of_read)?;
    blocking(move || {
        let file = NewFile::create(&to).map_err(|error| unwritten(&to, &error))?;
        let mut saved = save_from(&client, status.node, &file, &to)?;
        // That node may fail meanwhile, or run version 0.4.0.
        for other in status.members.into_keys().filter(|node| *node != status.node) {
            if let Err(first_failure) = saved {
                saved = save_from(&client, other, &file, &to)?.or(Err(first_failure));
            }
        }
        saved?;
        file.finish().map_err(|error| unwritten(&to, &error))
    })
    .await?
}

/// The outer error is that of the disk, and the inner one that of the `node`.
fn save_from(
    client: &Client,
    node: NodeId,
    file: &NewFile,
    to: &Path,
) -> Result<Result<(), ReplicaError>, ReplicaError> {
    let mut download = match from_node(client, node, rand::random(), drop) {
        Ok(download) => download,
        Err(error) => return Ok(Err(ReplicaError::of_read(error))),
    };
    let copied = match fill(file, |out| io::copy(&mut download, out)) {
        Ok(copied) => copied,
        Err(CopyError::Source(error)) => return Ok(Err(ReplicaError::Unavailable(format!("node {node}: {error}")))),
        Err(CopyError::Target(error)) => return Err(unwritten(to, &error)),
    };
    if checksum(file.part()).map_err(|error| unwritten(to, &error))? != copied.checksum {
        return Err(unwritten(to, &io::Error::other("the disk returns other bytes than were written")));
    }
    Ok(Ok(()))
}
