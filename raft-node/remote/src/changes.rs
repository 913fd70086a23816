//! The stream of changes at a client.
//!
//! The client asks for one page at a time, with its position. So a node keeps nothing for a reader, and any node can
//! answer the next poll. Each poll is a linearizable read, which a node that is cut off does not answer.

use std::collections::VecDeque;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::LogIndex;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use crate::change::{Change, Found, Item, Poll};
use crate::error::ReplicaError;
use crate::wire;

/// The future of [`ChangeSource::poll`].
pub type Polled<'a> = Pin<Box<dyn Future<Output = Result<Bytes, ReplicaError>> + Send + 'a>>;

/// The way of a [`RemoteChanges`] to its group: a client's connections, or those of a node.
pub trait ChangeSource: Send + Sync {
    /// How long a poll is tried.
    fn timeout(&self) -> Duration;

    /// Has any node of the group answer `query` linearizably.
    fn poll(&self, query: Bytes) -> Polled<'_>;
}

/// Reads what the cluster applies, in order, from any of its nodes. See [`Remote::changes_after`](crate::Remote::changes_after).
pub struct RemoteChanges<Command, Reply, Query = (), Answer = ()> {
    source: Arc<dyn ChangeSource>,
    /// The reader has got all changes up to this index, or was told that it has missed them.
    position: LogIndex,
    /// What is left of the last page.
    items: VecDeque<Item>,
    /// The poll that is under way, if there is one. It is a task, so that it outlasts a dropped future.
    poll: JoinSet<Result<Found, ReplicaError>>,
    commands: PhantomData<fn(Command) -> Reply>,
    queries: PhantomData<fn(Query) -> Answer>,
}

impl<C, R, Q, A> RemoteChanges<C, R, Q, A> {
    /// A stream of the changes after `index`, from `source`. [`Remote::changes_after`](crate::Remote::changes_after) calls this.
    pub fn after(source: Arc<dyn ChangeSource>, index: LogIndex) -> Self {
        RemoteChanges {
            source,
            position: index,
            items: VecDeque::new(),
            poll: JoinSet::new(),
            commands: PhantomData,
            queries: PhantomData,
        }
    }

    /// Like [`after`](Self::after), and begins after all that was acknowledged before the call.
    ///
    /// # Errors
    /// As for [`next`](Self::next), apart from gaps.
    pub async fn from_now(source: Arc<dyn ChangeSource>) -> Result<Self, ReplicaError> {
        // A node answers a position beyond the log with the index that it has come to.
        match poll(source.clone(), LogIndex(u64::MAX)).await? {
            Found::Gap(index) => Ok(Self::after(source, index)),
            Found::Page(_) => Err(ReplicaError::Refused("the node has not told its index".to_owned())),
        }
    }
}

impl<C: DeserializeOwned, R: DeserializeOwned, Q, A> RemoteChanges<C, R, Q, A> {
    /// Waits for the next change, for as long as the cluster answers. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`ReplicaError::Missed`] if no node has kept the next change, or this client cannot decode its command. The next
    /// call goes on behind the gap. After any other error the next call goes on where the stream was:
    /// [`ReplicaError::Unavailable`] if the cluster has not answered within the timeout, and [`ReplicaError::Refused`] if
    /// this client may not watch, or the node keeps no changes.
    pub async fn next(&mut self) -> Result<Change<C, R>, ReplicaError> {
        loop {
            if let Some(item) = self.items.pop_front() {
                self.position = item.index;
                return item.decode();
            }
            if self.poll.is_empty() {
                self.poll.spawn(poll(self.source.clone(), self.position));
            }
            let Some(Ok(found)) = self.poll.join_next().await else { return Err(ReplicaError::Stopped) };
            match found? {
                Found::Page(page) if page.items.is_empty() => self.position = page.through,
                Found::Page(page) => self.items = page.items.into(),
                Found::Gap(end) => {
                    self.position = end;
                    return Err(ReplicaError::missed(end));
                }
            }
        }
    }

    /// The index after which the stream goes on, for [`Remote::changes_after`](crate::Remote::changes_after).
    pub fn position(&self) -> LogIndex {
        self.position
    }
}

async fn poll(source: Arc<dyn ChangeSource>, after: LogIndex) -> Result<Found, ReplicaError> {
    // The rest of the timeout is for the way to the node, and for another node if that one fails.
    let wait = source.timeout() / 3;
    let unusable = |error: &dyn fmt::Debug| ReplicaError::Refused(format!("the changes cannot be read: {error:?}"));
    let body = postcard::serialize_with_flavor(&Poll { after, wait }, wire::WATCH.to_vec())
        .map_err(|error| unusable(&error))?;
    let answer = source.poll(body.into()).await?;
    postcard::from_bytes(&answer).map_err(|error| unusable(&error))
}

impl<C, R, Q, A> fmt::Debug for RemoteChanges<C, R, Q, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteChanges").field("position", &self.position).finish_non_exhaustive()
    }
}
