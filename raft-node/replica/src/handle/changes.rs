//! The stream of what a node has applied.

use std::collections::VecDeque;
use std::fmt;

use raft_core::LogIndex;
use raft_net::harmless;
use raft_node_remote::change::{Change, Item, Page};
use raft_node_runtime::cluster::route::Repeat;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::Replica;
use crate::application::disk::BackgroundReads;
use crate::application::replicated::Replicated;
use crate::error::ReplicaError;
use crate::peers::peer_changes;
use crate::state::feed::Next;
use crate::state::readers::joined;
use crate::state::view::View;

/// Reads what a node applies, in order. See [`Replica::changes`].
///
/// The node never waits for a reader. It keeps the last 32 MiB of changes while it has any reader, or else as many as
/// [`keep_changes`](crate::ReplicaBuilder::keep_changes) says.
pub struct Changes<A> {
    replica: Replica<A>,
    /// The reader has got all changes up to this index, or was told that it has missed them.
    position: LogIndex,
    /// Whether the position is known to be an index of this cluster's log.
    is_position_checked: bool,
    /// The changes after the position that another member has sent.
    fetched: VecDeque<Item>,
    /// Asks the other members for the changes after the position. It is a task, so that it outlasts a dropped future.
    fetch: Option<JoinHandle<Option<Page>>>,
    view: watch::Receiver<View>,
}

impl<A: Replicated> Replica<A> {
    /// A stream of what this node applies from now on, whichever node it was submitted at.
    pub fn changes(&self) -> Changes<A> {
        let shared = &self.member.shared;
        Changes {
            replica: self.clone(),
            position: shared.feed.subscribe(),
            is_position_checked: true,
            fetched: VecDeque::new(),
            fetch: None,
            view: shared.events.watch(),
        }
    }

    /// Like [`changes`](Self::changes), but begins after `index`, which may come from another node, or from before a
    /// restart. A node that lags waits until it has come that far.
    ///
    /// The stream begins with [`ReplicaError::Missed`] if what follows the index was not
    /// [kept](crate::ReplicaBuilder::keep_changes), or if the cluster's log has no such index.
    pub fn changes_after(&self, index: LogIndex) -> Changes<A> {
        let mut changes = self.changes();
        changes.position = index;
        changes.is_position_checked = false;
        changes
    }
}

impl<A: Replicated> Changes<A> {
    /// Waits, without a timeout, for the next change. The node's state contains it by then. Dropping the future loses
    /// nothing.
    ///
    /// # Errors
    /// [`ReplicaError::Missed`] if the next change is not kept any more, or never was. The next call goes on behind the
    /// gap. [`ReplicaError::Stopped`] follows the last change.
    pub async fn next(&mut self) -> Result<Change<A::Command, A::Reply>, ReplicaError> {
        // A reader with a backlog would never wait, so its task could not be cancelled.
        tokio::task::coop::consume_budget().await;
        self.check_position().await?;
        let mut has_stopped = false;
        loop {
            if let Some(item) = self.fetched.pop_front() {
                self.position = item.index;
                return item.decode();
            }
            self.view.mark_unchanged();
            match self.replica.member.shared.feed.after(self.position) {
                Next::Item(item) => {
                    self.position = item.index;
                    return item.decode();
                }
                Next::Gap(end) => self.fill_gap(end).await?,
                Next::Nothing if has_stopped => return Err(ReplicaError::Stopped),
                Next::Nothing => tokio::select! {
                    _ = self.view.changed() => {}
                    _ = self.replica.raft().stopped() => has_stopped = true,
                },
            }
        }
    }

    /// A position beyond all that is committed comes from another cluster, or from entries that were lost. If the reader
    /// waited for that index, it would skip the changes up to there without being told.
    async fn check_position(&mut self) -> Result<(), ReplicaError> {
        while !self.is_position_checked {
            let ready = tokio::select! {
                biased;
                _ = self.replica.wait_applied(self.position) => None,
                ready = self.replica.ready() => Some(ready),
            };
            self.is_position_checked = !matches!(ready, Some(Err(ReplicaError::Unavailable(_))));
            let state_index = self.replica.member.shared.feed.state_index();
            if matches!(ready, Some(Ok(_))) && state_index < self.position {
                self.position = state_index;
                return Err(ReplicaError::missed(state_index));
            }
        }
        Ok(())
    }

    /// Gets the first changes of the gap up to `end` from another member, or else moves the stream behind the gap.
    async fn fill_gap(&mut self, end: LogIndex) -> Result<(), ReplicaError> {
        let mut page = None;
        if self.replica.member.shared.feed.keeps_changes() {
            let fetch = self.fetch.get_or_insert_with(|| tokio::spawn(fetch(self.replica.clone(), self.position, end)));
            page = joined(fetch.await).flatten();
            self.fetch = None;
        }
        match page {
            Some(page) if page.items.is_empty() => self.position = page.through,
            Some(page) => self.fetched = page.items.into(),
            None => {
                self.position = end;
                return Err(ReplicaError::missed(end));
            }
        }
        Ok(())
    }

    /// Like [`Replica::read`], and moves the stream to the state that `query` has seen: [`next`](Self::next) returns the
    /// first change after that state. Use this to begin a copy of the state, and after a gap.
    ///
    /// Commands wait while `query` runs. For a large state, use [`read_view`](Self::read_view).
    ///
    /// # Errors
    /// As for `Replica::read`.
    pub async fn read<T>(&mut self, query: impl FnOnce(&A::State) -> T) -> Result<T, ReplicaError> {
        let feed = &self.replica.member.shared.feed;
        // Entries that were being applied when the first reader came are not recorded.
        self.replica.wait_applied(feed.complete_after()).await?;
        let (answer, index) = self.replica.read(|state| (query(state), feed.state_index())).await?;
        self.move_to(index);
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
        let replica = self.replica.clone();
        replica.wait_applied(replica.member.shared.feed.complete_after()).await?;
        replica.ready().await?;
        let end = replica.member.router.begin(Repeat::Harmless).end;
        let readers = replica.member.shared.readers.clone();
        let read = readers.spawn(end, move |_| {
            let (view, index) = replica.read_stale(|state| (state.view(), replica.member.shared.feed.state_index()))?;
            let view = view.map_err(|error| {
                ReplicaError::Refused(format!("the application gives no view: {}", harmless(&error.to_string())))
            })?;
            Ok((query(view), index))
        });
        let (answer, index) = read.await?;
        self.move_to(index);
        Ok(answer)
    }

    /// The index after which the stream goes on, for [`Replica::changes_after`].
    pub fn position(&self) -> LogIndex {
        self.position
    }

    fn move_to(&mut self, state_index: LogIndex) {
        self.position = state_index;
        self.is_position_checked = true;
        self.fetched.clear();
        if let Some(fetch) = self.fetch.take() {
            fetch.abort();
        }
    }
}

async fn fetch<A: Replicated>(replica: Replica<A>, after: LogIndex, gap_end: LogIndex) -> Option<Page> {
    // A node that has just started does not know the present members yet. Without a majority, a member may still answer.
    if replica.ready().await == Err(ReplicaError::Stopped) {
        return None;
    }
    let end = Instant::now() + peer_changes::TIMEOUT;
    peer_changes::fetch(&replica.member.router, &replica.member.shared, after, gap_end, end).await
}

impl<A> Drop for Changes<A> {
    fn drop(&mut self) {
        if let Some(fetch) = &self.fetch {
            fetch.abort();
        }
        self.replica.member.shared.feed.unsubscribe();
    }
}

impl<A> fmt::Debug for Changes<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("position", &self.position).finish_non_exhaustive()
    }
}
