//! The stream of changes at a client.
//!
//! The client asks for one page at a time, with its position. So a node keeps nothing for a reader, and any node can
//! answer the next poll. Each poll is a linearizable read, which a node that is cut off does not answer.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::LogIndex;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use crate::change::Change;
use crate::cursor::Cursor;
use crate::error::ReplicaError;
use crate::poll::{Delivery, Found, Poll, Position};
use crate::reader::Reader;

/// The future of [`ChangeSource::poll`].
pub type Polled<'a> = Pin<Box<dyn Future<Output = Result<Bytes, ReplicaError>> + Send + 'a>>;

/// The way of a [`RemoteChanges`] to its group: a client's connections, or those of a node.
pub trait ChangeSource: Send + Sync {
    /// How long a poll is tried.
    fn timeout(&self) -> Duration;

    /// Has any node of the group answer `query` linearizably.
    fn poll(&self, query: Bytes) -> Polled<'_>;
}

/// Reads what the cluster applies, in order, from any of its nodes. See [`Remote::changes_from`](crate::Remote::changes_from).
///
/// The client polls for up to 256 KiB of changes, and again only when it has read them, so a client that does not read
/// costs the nodes nothing. Each poll is a linearizable read, and a reader that waits makes one a second.
pub struct RemoteChanges<Command, Reply, Query = (), Answer = ()> {
    source: Arc<dyn ChangeSource>,
    reader: Reader,
    /// The poll that is under way, if there is one. It is a task, so that it outlasts a dropped future.
    poll: JoinSet<Result<Option<Delivery>, ReplicaError>>,
    commands: PhantomData<fn(Command) -> Reply>,
    queries: PhantomData<fn(Query) -> Answer>,
}

impl<C, R, Q, A> RemoteChanges<C, R, Q, A> {
    fn new(source: Arc<dyn ChangeSource>, reader: Reader) -> Self {
        RemoteChanges { source, reader, poll: JoinSet::new(), commands: PhantomData, queries: PhantomData }
    }

    /// A stream of the changes after `cursor`, from `source`. [`Remote::changes_from`](crate::Remote::changes_from) calls this.
    pub fn from_cursor(source: Arc<dyn ChangeSource>, cursor: Cursor) -> Self {
        Self::new(source, Reader::strict(cursor))
    }

    /// Like [`from_cursor`](Self::from_cursor), and begins after `index`.
    pub fn after(source: Arc<dyn ChangeSource>, index: LogIndex) -> Self {
        Self::new(source, Reader::after(index, None))
    }

    /// Like [`after`](Self::after), and begins after all that was acknowledged before the call.
    ///
    /// # Errors
    /// As for [`next`](Self::next), apart from gaps.
    pub async fn from_now(source: Arc<dyn ChangeSource>) -> Result<Self, ReplicaError> {
        // A node answers an index beyond the log with a gap up to its present state.
        let mut reader = Reader::after(LogIndex(u64::MAX), None);
        match poll(source.clone(), reader.position()).await?.map(|delivery| reader.accept(delivery)) {
            Some(Err(ReplicaError::Missed { .. })) => Ok(Self::new(source, reader)),
            _ => Err(ReplicaError::Refused("the node has not told its index".to_owned())),
        }
    }

    /// Leaves [`Change::reply`] empty. Then a reply that this program cannot decode is no gap.
    #[must_use]
    pub fn ignore_replies(mut self) -> Self {
        self.reader.ignore_replies();
        self
    }

    /// The cursor after which the stream goes on, for [`Remote::changes_from`](crate::Remote::changes_from).
    ///
    /// A stream that has begun at an index gets its cursor with its first page, unless a node of version 0.4.0 sends that.
    /// To go on from an earlier cursor gives a gap with the cause [`Unknown`](crate::GapCause::Unknown).
    pub fn cursor(&self) -> Cursor {
        self.reader.cursor()
    }

    /// The index after which the stream goes on, for [`Remote::changes_after`](crate::Remote::changes_after).
    pub fn position(&self) -> LogIndex {
        self.reader.position().index
    }
}

impl<C: DeserializeOwned, R: DeserializeOwned, Q, A> RemoteChanges<C, R, Q, A> {
    /// Waits for the next change, for as long as the cluster answers. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`ReplicaError::Missed`] if the stream has a gap, for [whichever cause](crate::GapCause). The next call goes on behind
    /// the gap. After any other error the next call goes on where the stream was: [`ReplicaError::ForeignCursor`];
    /// [`ReplicaError::Unavailable`] if the cluster has not answered within the timeout; and [`ReplicaError::Refused`] if
    /// this client may not watch, or the node keeps no changes.
    pub async fn next(&mut self) -> Result<Change<C, R>, ReplicaError> {
        loop {
            if let Some(change) = self.reader.pop() {
                return change;
            }
            if self.poll.is_empty() {
                self.poll.spawn(poll(self.source.clone(), self.reader.position()));
            }
            let Some(Ok(delivery)) = self.poll.join_next().await else { return Err(ReplicaError::Stopped) };
            if let Some(delivery) = delivery? {
                self.reader.accept(delivery)?;
            }
        }
    }
}

async fn poll(source: Arc<dyn ChangeSource>, after: Position) -> Result<Option<Delivery>, ReplicaError> {
    // The rest of the timeout is for the way to the node, and for another node if that one fails.
    let wait = source.timeout() / 3;
    let unusable = |error| ReplicaError::Refused(format!("the changes cannot be read: {error:?}"));
    let body = Poll::encode(after, wait);
    let found: Found = postcard::from_bytes(&source.poll(body.into()).await?).map_err(unusable)?;
    Ok(found.into_delivery(after.index))
}

impl<C, R, Q, A> fmt::Debug for RemoteChanges<C, R, Q, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteChanges").field("position", &self.position()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::change::Item;
    use crate::error::GapCause;

    /// Answers as a node of version 0.4.0 does that has kept only the change at index 6.
    struct OldNode;

    impl ChangeSource for OldNode {
        fn timeout(&self) -> Duration {
            Duration::from_secs(3)
        }

        fn poll(&self, query: Bytes) -> Polled<'_> {
            Box::pin(async move {
                let declined = || ReplicaError::Refused("the query cannot be decoded".to_owned());
                let body = query.strip_prefix(b"\xf5rw1").ok_or_else(declined)?;
                let found = match postcard::from_bytes::<(u64, Duration)>(body).unwrap().0 {
                    5 => Found::OldPage(vec![Item { index: LogIndex(6), ..Item::default() }], LogIndex(6)),
                    _ => Found::OldGap(LogIndex(5)),
                };
                Ok(postcard::to_vec(&found).unwrap().into())
            })
        }
    }

    #[tokio::test]
    async fn an_old_node_serves_a_reader_with_an_index_and_never_one_with_a_cursor() {
        let mut changes = RemoteChanges::<(), ()>::after(Arc::new(OldNode), LogIndex(1));
        let gap = ReplicaError::Missed { resume_after: LogIndex(5), cause: GapCause::Unknown };
        assert_eq!(changes.next().await, Err(gap));
        let change = changes.next().await.unwrap();
        assert_eq!((change.index, change.cursor.is_named()), (LogIndex(6), false));
        assert_eq!(RemoteChanges::<(), ()>::from_now(Arc::new(OldNode)).await.unwrap().position(), LogIndex(5));

        let mut changes = RemoteChanges::<(), ()>::from_cursor(Arc::new(OldNode), change.cursor);
        assert_matches!(changes.next().await, Err(ReplicaError::Refused(_)));
    }
}
