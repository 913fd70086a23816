//! Streams a view of the store to a client, as fast as the client reads.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use raft_net::ports::STREAM_TIMEOUT;
use raft_node_etcd_proto::etcdserverpb as pb;
use raft_node_kv::service::Error;
use raft_node_runtime::write_backup;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tonic::Code;

use crate::api::{Api, Messages, Node};
use crate::base::errors::{Status, status};
use crate::files::{Hashed, export};

/// Bytes of a backup in one message.
const PIECE: usize = 256 << 10;
/// A client that takes no message for so long is cut off, because a view keeps the store's old files on the disk.
const READ_WITHIN: Duration = STREAM_TIMEOUT;

/// Begins a backup of what this node has applied. Each message is the `template` with a piece of the backup.
pub(super) async fn begin(
    api: Arc<Api>,
    template: pb::SnapshotResponse,
) -> Result<Messages<pb::SnapshotResponse>, Status> {
    let permit = api.backups.clone().try_acquire_owned().map_err(|_| Error::Busy)?;
    let node = api.node.clone();
    let view = node.kv_service.raft().view().await.map_err(|error| status(Code::Unavailable, error))?;
    let write = move |pieces: &mut ChunkWriter| {
        let _permit = permit;
        let Node { exports_snapshots, data_dir, kv_service, .. } = &*node;
        if *exports_snapshots {
            view.read(|state| export(state, data_dir, |size| Ok(pieces.expecting(size))))?;
        } else {
            // The size of our own format is not known before its end. `etcdctl` takes a backup only with a hash.
            let mut hashed = Hashed::new(pieces.expecting(kv_service.store().size()));
            write_backup(view, &mut hashed)?;
            hashed.finish()?;
        }
        kv_service.note_backup();
        Ok(())
    };
    Ok(send(write, template, READ_WITHIN, async move { api.stopping().await }))
}

/// Runs `write` on a thread. Its writes fail once the client is gone, has read nothing for `timeout`, or the node is
/// `stopping`.
fn send(
    write: impl FnOnce(&mut ChunkWriter) -> io::Result<()> + Send + 'static,
    template: pb::SnapshotResponse,
    timeout: Duration,
    stopping: impl Future<Output = ()> + Send + 'static,
) -> Messages<pb::SnapshotResponse> {
    let (sender, written) = channel(1);
    let writing = tokio::task::spawn_blocking(move || {
        let mut pieces = ChunkWriter { sender, template, piece: Vec::new(), left: 0 };
        write(&mut pieces)?;
        pieces.send(0)
    });
    let (messages, mut received) = channel(1);
    // A task of its own, because nothing polls the stream of a client that does not read.
    let sending = tokio::spawn(async move {
        tokio::select! {
            relayed = relay(written, messages, timeout) => relayed?,
            () = stopping => return Err(Error::Stopped.into()),
        }
        writing.await.map_err(|_| Error::Stopped)?.map_err(|error| failure(&error))
    });
    let error = stream::once(sending).filter_map(async |sent: Result<Result<(), Status>, _>| {
        sent.unwrap_or_else(|_| Err(Error::Stopped.into())).err().map(Err)
    });
    stream::poll_fn(move |context| received.poll_recv(context)).map(Ok).chain(error).boxed()
}

async fn relay<T>(mut written: Receiver<T>, messages: Sender<T>, timeout: Duration) -> Result<(), Status> {
    while let Some(message) = written.recv().await {
        if messages.send_timeout(message, timeout).await.is_err() {
            tracing::warn!("a backup is given up: its client is gone, or does not read");
            return Err(status(Code::Aborted, format!("the client has read nothing of the backup for {timeout:?}")));
        }
    }
    Ok(())
}

/// Never `Unavailable`: etcd's clients would repeat the call at once, and each attempt would fill the disk again.
fn failure(error: &io::Error) -> Status {
    tracing::warn!(%error, "a backup has failed");
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    status(if is_full { Code::ResourceExhausted } else { Code::Internal }, format!("the backup has failed: {error}"))
}

/// Makes messages of what is written. A piece is sent only when more follows, so that only the last says that no bytes
/// remain.
struct ChunkWriter {
    sender: Sender<pb::SnapshotResponse>,
    template: pb::SnapshotResponse,
    piece: Vec<u8>,
    /// Bytes that are expected and have not been written.
    left: u64,
}

impl ChunkWriter {
    fn expecting(&mut self, size: u64) -> &mut Self {
        self.left = size;
        self
    }

    fn send(&mut self, remaining_bytes: u64) -> io::Result<()> {
        let blob = std::mem::replace(&mut self.piece, Vec::with_capacity(PIECE)).into();
        let message = pb::SnapshotResponse { remaining_bytes, blob, ..self.template.clone() };
        self.sender.blocking_send(message).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece.len() == PIECE {
            self.send(self.left.max(1))?;
        }
        let length = bytes.len().min(PIECE - self.piece.len());
        self.piece.extend_from_slice(&bytes[..length]);
        self.left = self.left.saturating_sub(length as u64);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use testkit::soon;
    use tokio::sync::oneshot;

    use super::*;

    const LONG: Duration = Duration::from_hours(1);

    /// The bytes that each message says remain, or the code of the error.
    async fn read(messages: Messages<pb::SnapshotResponse>) -> Vec<Result<u64, Code>> {
        messages.map(|message| message.map(|it| it.remaining_bytes).map_err(|status| status.code())).collect().await
    }

    #[tokio::test]
    async fn only_the_last_message_says_that_nothing_remains() {
        let piece = PIECE as u64;
        for (expected, remaining) in [(3 * piece, [2 * piece, piece, 0]), (10, [1, 1, 0])] {
            let write = move |pieces: &mut ChunkWriter| pieces.expecting(expected).write_all(&vec![7; 3 * PIECE]);
            assert_eq!(read(send(write, pb::SnapshotResponse::default(), LONG, pending())).await, remaining.map(Ok));
        }
    }

    #[tokio::test]
    async fn a_lack_of_space_is_no_error_that_clients_retry() {
        let write = |_: &mut ChunkWriter| Err(io::ErrorKind::StorageFull.into());
        let messages = send(write, pb::SnapshotResponse::default(), LONG, pending());
        assert_eq!(read(messages).await, [Err(Code::ResourceExhausted)]);
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_is_cut_off_and_does_not_hold_up_a_stop() {
        for (timeout, stops, code) in
            [(Duration::from_millis(1), false, Code::Aborted), (LONG, true, Code::Unavailable)]
        {
            let (view, is_released) = oneshot::channel::<()>();
            let endless = move |pieces: &mut ChunkWriter| {
                let _view = view;
                io::copy(&mut io::repeat(7), pieces).map(drop)
            };
            let stopping = async move {
                if !stops {
                    pending::<()>().await;
                }
            };
            let messages = send(endless, pb::SnapshotResponse::default(), timeout, stopping);
            soon("the view is released", is_released).await.unwrap_err();
            assert_eq!(read(messages).await.pop(), Some(Err(code)));
        }
    }

    mod full {
        use raft_net::ports::CLIENT_TIMEOUT;

        use super::*;

        #[tokio::test]
        async fn a_client_may_pause_for_longer_than_within_an_answer() {
            let (sender, written) = channel(2);
            for piece in [1, 2] {
                sender.send(piece).await.unwrap();
            }
            drop(sender);
            let (messages, mut received) = channel(1);
            let upload = async {
                tokio::time::sleep(CLIENT_TIMEOUT + Duration::from_secs(1)).await;
                [received.recv().await, received.recv().await]
            };
            let (relayed, pieces) = tokio::join!(relay(written, messages, READ_WITHIN), upload);
            assert_eq!((relayed.map_err(|status| status.code()), pieces), (Ok(()), [Some(1), Some(2)]));
        }
    }
}
