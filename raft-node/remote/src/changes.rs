//! The stream of changes at a client.
//!
//! The client asks for one page at a time, with its position. So a node keeps nothing for a reader, and any node can
//! answer the next poll. Each poll is a linearizable read, which a node that is cut off does not answer.

use std::collections::VecDeque;
use std::fmt;

use raft_core::LogIndex;
use raft_node_client::{Client, Consistency};
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use crate::change::{Change, Found, Item, Poll};
use crate::error::ReplicaError;
use crate::remote::Remote;
use crate::wire;

/// Reads what the cluster applies, in order, from any of its nodes. See [`Remote::changes_after`].
pub struct RemoteChanges<Command, Reply, Query = (), Answer = ()> {
    remote: Remote<Command, Reply, Query, Answer>,
    /// The reader has got all changes up to this index, or was told that it has missed them.
    position: LogIndex,
    /// What is left of the last page.
    items: VecDeque<Item>,
    /// The poll that is under way, if there is one. It is a task, so that it outlasts a dropped future.
    poll: JoinSet<Result<Found, ReplicaError>>,
}

impl<C, R, Q, A> Remote<C, R, Q, A> {
    /// A stream of the changes after `index`. It goes on at another node when its node fails.
    ///
    /// The index is that of a change, or comes from [`submit_with_index`](Self::submit_with_index) or
    /// [`query_with_index`](Self::query_with_index). To begin a copy of the state, and after a gap, send a query for the
    /// state, and follow the changes after its index.
    ///
    /// The nodes must have called `keep_changes`, and must allow this client to watch.
    pub fn changes_after(&self, index: LogIndex) -> RemoteChanges<C, R, Q, A> {
        RemoteChanges { remote: self.clone(), position: index, items: VecDeque::new(), poll: JoinSet::new() }
    }

    /// Like [`changes_after`](Self::changes_after), and begins after all that was acknowledged before the call.
    ///
    /// # Errors
    /// As for [`RemoteChanges::next`], apart from gaps.
    pub async fn changes(&self) -> Result<RemoteChanges<C, R, Q, A>, ReplicaError> {
        // A node answers a position beyond the log with the index that it has come to.
        match poll(self.client(), LogIndex(u64::MAX)).await? {
            Found::Gap(index) => Ok(self.changes_after(index)),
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
                self.poll.spawn(poll(self.remote.client(), self.position));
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

    /// The index after which the stream goes on, for [`Remote::changes_after`].
    pub fn position(&self) -> LogIndex {
        self.position
    }
}

async fn poll(client: Client, after: LogIndex) -> Result<Found, ReplicaError> {
    // The rest of the timeout is for the way to the node, and for another node if that one fails.
    let wait = client.timeout() / 3;
    let unusable = |error: &dyn fmt::Debug| ReplicaError::Refused(format!("the changes cannot be read: {error:?}"));
    let body = postcard::serialize_with_flavor(&Poll { after, wait }, wire::WATCH.to_vec())
        .map_err(|error| unusable(&error))?;
    let answer = client.read(body.into(), Consistency::Linearizable).await.map_err(ReplicaError::of_read)?;
    postcard::from_bytes(&answer).map_err(|error| unusable(&error))
}

impl<C, R, Q, A> fmt::Debug for RemoteChanges<C, R, Q, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteChanges").field("position", &self.position).finish_non_exhaustive()
    }
}
