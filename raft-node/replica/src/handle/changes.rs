//! The stream of what a node has applied.

use std::fmt;
use std::time::Duration;

use raft_core::LogIndex;
use raft_net::harmless;
use raft_node_remote::reader::Reader;
use raft_node_remote::{Change, Cursor};
use raft_node_runtime::cluster::route::Repeat;
use tokio::time::timeout;

use super::Replica;
use crate::application::disk::BackgroundReads;
use crate::application::replicated::Replicated;
use crate::error::ReplicaError;
use crate::state::feed::Feed;

/// A cluster from before version 0.3.0 gets its UUID only when all members run. Its streams must work meanwhile.
const UUID_WITHIN: Duration = Duration::from_secs(5);

/// Reads what a node applies, in order. See [`Replica::changes`].
///
/// The node never waits for a reader. It keeps the last 32 MiB of changes while it has any reader, or else as many as
/// [`keep_changes`](crate::ReplicaBuilder::keep_changes) says.
pub struct Changes<A> {
    replica: Replica<A>,
    reader: Reader,
    /// The node can judge the reader's position once it has applied this index, or all that is committed.
    awaited: Option<LogIndex>,
}

impl<A: Replicated> Replica<A> {
    /// A stream of what this node applies from now on, whichever node it was submitted at.
    pub fn changes(&self) -> Changes<A> {
        let feed = &self.member.shared.feed;
        let index = feed.subscribe();
        let reader = Reader::after(index, Some(feed.state_cursor(feed.history())));
        Changes { replica: self.clone(), reader, awaited: Some(index) }
    }

    /// Like [`changes`](Self::changes), but begins after `cursor`, which may come from another node, or from before a restart or
    /// a restore. A node that lags waits until it has come that far.
    pub fn changes_from(&self, cursor: Cursor) -> Changes<A> {
        let mut changes = self.changes();
        changes.reader = Reader::strict(cursor);
        let is_present = changes.feed().history().is_some_and(|history| changes.reader.is_in(history));
        changes.awaited = Some(if is_present { changes.position() } else { LogIndex(u64::MAX) });
        changes
    }

    /// Like [`changes_from`](Self::changes_from), but begins after `index`, as from
    /// [`submit_with_index`](Self::submit_with_index). An index names neither its cluster nor its shard, so store cursors.
    pub fn changes_after(&self, index: LogIndex) -> Changes<A> {
        let mut changes = self.changes();
        changes.reader = Reader::after(index, None);
        changes.awaited = Some(index);
        changes
    }
}

impl<A: Replicated> Changes<A> {
    /// Waits, without a timeout, for the next change. The node's state contains it by then. Dropping the future loses
    /// nothing.
    ///
    /// # Errors
    /// [`ReplicaError::Missed`] if the stream has a gap, for [whichever cause](crate::GapCause). The next call goes on behind
    /// the gap. [`ReplicaError::ForeignCursor`] if it has begun at a cursor from elsewhere, and
    /// [`ReplicaError::Unavailable`] while the node cannot check that. [`ReplicaError::Stopped`] follows the last change.
    pub async fn next(&mut self) -> Result<Change<A::Command, A::Reply>, ReplicaError> {
        // A reader with a backlog would never wait, so its task could not be cancelled.
        tokio::task::coop::consume_budget().await;
        self.catch_up().await;
        loop {
            if let Some(change) = self.reader.pop() {
                return change;
            }
            let position = self.reader.position();
            tokio::select! {
                biased;
                () = self.replica.member.shared.news_after(position), if self.awaited.is_none() => {}
                _ = self.replica.raft().stopped() => {
                    (self.awaited.is_none() && self.feed().has_news(position)).ok_or(ReplicaError::Stopped)?;
                }
            }
            if let Some(delivery) = self.feed().deliver(position, usize::MAX)? {
                self.reader.accept(delivery)?;
            }
        }
    }

    /// Waits until nothing is [`awaited`](Self::awaited), or the node has stopped.
    async fn catch_up(&mut self) {
        while let Some(index) = self.awaited {
            let outcome = tokio::select! {
                biased;
                applied = self.replica.wait_applied(index) => applied,
                leader = self.replica.caught_up() => leader.map(drop),
            };
            match outcome {
                Ok(()) => {
                    if self.reader.position().is_strict {
                        self.wait_for_uuid().await;
                    }
                    self.awaited = None;
                }
                Err(ReplicaError::Unavailable(_)) => {}
                Err(_) => return,
            }
        }
    }

    /// Leaves [`Change::reply`] empty. Then a reply that cannot be encoded and decoded is no gap.
    #[must_use]
    pub fn ignore_replies(mut self) -> Self {
        self.reader.ignore_replies();
        self
    }

    /// Like [`Replica::read`], and moves the stream and its [cursor](Self::cursor) to the state that `query` has seen:
    /// [`next`](Self::next) returns the first change after that state. Use this to begin a copy of the state, and after a gap.
    ///
    /// Commands wait while `query` runs. For a large state, use [`read_view`](Self::read_view).
    ///
    /// # Errors
    /// As for `Replica::read`.
    pub async fn read<T>(&mut self, query: impl FnOnce(&A::State) -> T) -> Result<T, ReplicaError> {
        self.prepare_read().await?;
        let feed = self.feed();
        let (answer, place) = self.replica.read(|state| (query(state), place_of_state(feed))).await?;
        self.move_to(place);
        Ok(answer)
    }

    /// Like [`read`](Self::read), but `query` gets a [view](BackgroundReads::view) of the state, and runs on a thread for
    /// blocking work while commands go on. The node must keep the changes that are applied meanwhile, or the stream has
    /// another gap.
    ///
    /// The call counts as one of the node's 64 [queries](Replica::query). A node that stops waits for it.
    ///
    /// # Errors
    /// As for `Replica::read`, and [`ReplicaError::Refused`] if the application gives no view. The stream stays where it
    /// was then, and also if the future is dropped.
    pub async fn read_view<T: Send + 'static>(
        &mut self,
        query: impl FnOnce(<A::State as BackgroundReads>::View) -> T + Send + 'static,
    ) -> Result<T, ReplicaError>
    where
        A::State: BackgroundReads,
    {
        self.prepare_read().await?;
        let replica = self.replica.clone();
        replica.caught_up().await?;
        let end = replica.member.router.begin(Repeat::Harmless).end;
        let readers = replica.member.shared.readers.clone();
        let read = readers.spawn(end, move |_| {
            let (view, place) =
                replica.read_stale(|state| (state.view(), place_of_state(&replica.member.shared.feed)))?;
            let view = view.map_err(|error| {
                ReplicaError::Refused(format!("the application gives no view: {}", harmless(&error.to_string())))
            })?;
            Ok((query(view), place))
        });
        let (answer, place) = read.await?;
        self.move_to(place);
        Ok(answer)
    }

    /// The cursor after which the stream goes on, for [`Replica::changes_from`].
    ///
    /// A stream that has begun at an index, or at a node that has not found its cluster yet, gets its cursor with its first
    /// change, gap or read. To go on from an earlier cursor gives a gap with the cause [`Unknown`](crate::GapCause::Unknown).
    pub fn cursor(&self) -> Cursor {
        self.reader.cursor()
    }

    /// The index after which the stream goes on, for [`Replica::changes_after`].
    pub fn position(&self) -> LogIndex {
        self.reader.position().index
    }

    async fn prepare_read(&self) -> Result<(), ReplicaError> {
        // Entries that were being applied when the first reader came are not recorded.
        self.replica.wait_applied(self.feed().unrecorded_through()).await?;
        if self.feed().history().is_none() {
            self.replica.caught_up().await?;
            self.wait_for_uuid().await;
        }
        Ok(())
    }

    /// A new cluster serves reads a moment before it has its UUID, without which it has no cursors.
    async fn wait_for_uuid(&self) {
        let mut stated = self.replica.raft().foundings().own();
        let _ = timeout(UUID_WITHIN, stated.wait_for(|stated| stated.id().is_some())).await;
    }

    fn feed(&self) -> &Feed {
        &self.replica.member.shared.feed
    }

    fn move_to(&mut self, (index, cursor): (LogIndex, Cursor)) {
        self.reader.move_to(index, cursor);
        // The state may have been read within a batch.
        self.awaited = Some(index);
    }
}

/// To be called with the state locked.
fn place_of_state(feed: &Feed) -> (LogIndex, Cursor) {
    (feed.state_index(), feed.state_cursor(feed.history()))
}

impl<A> Drop for Changes<A> {
    fn drop(&mut self) {
        self.replica.member.shared.feed.unsubscribe();
    }
}

impl<A> fmt::Debug for Changes<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("position", &self.reader.position().index).finish_non_exhaustive()
    }
}
