//! Fetches a backup from a node of the program, piece by piece.

use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::protocol::{BackupPiece, Request, Response};

use crate::search::Attempt;
use crate::span::Span;
use crate::{AGAIN, Client, Complaints, Error, Missing};

impl Client {
    /// Asks `node` for a piece of a backup, for so long at most. The piece after the last is empty.
    ///
    /// # Errors
    /// [`Error::BadRequest`] says why the node sends no backup. [`Error::Timeout`] if it cannot be reached, or has no
    /// leader that tells it which writes were acknowledged.
    #[doc(hidden)]
    pub async fn backup_piece(&self, node: NodeId, piece: BackupPiece, wait: Duration) -> Result<Bytes, Error> {
        let (span, request) = (Span::from_now(wait), Request::Backup { group: self.inner.group, piece });
        loop {
            let (reason, why) = match self.repeat(node, &request, span).await {
                Attempt::Response(Response::Done(body)) => return Ok(body),
                Attempt::Response(Response::BadRequest(why)) => return Err(Error::BadRequest(why)),
                Attempt::Unusable(why) => return Err(Error::BadAnswer(why)),
                Attempt::Response(Response::NotLeader { .. }) => (Missing::Leader, "has no leader".to_owned()),
                Attempt::Response(_) => (Missing::Answer, "is busy, or stopping".to_owned()),
                Attempt::NotSent(why) | Attempt::MaybeSent(why) => (Missing::Node, why),
            };
            if span.left() <= 2 * AGAIN {
                let nodes = Complaints([(node, why)].into());
                return Err(Error::Timeout { waited: span.start.elapsed(), reason, nodes });
            }
            tokio::time::sleep(AGAIN).await;
        }
    }
}
