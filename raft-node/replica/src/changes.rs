//! The stream of what a node has applied.

use std::fmt;
use std::time::Duration;

use raft_core::LogIndex;
use tokio::sync::watch;

use super::error::ReplicaError;
use super::feed::{Item, Next};
use super::format;
use super::handle::Replica;
use super::replicated::Replicated;
use super::view::View;

/// One step of the state: a command, or the passing of [time](crate::App#time). It is equal on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<Command, Reply> {
    /// Its index in the log. Indexes rise, and leave out the entries that are not the application's.
    pub index: LogIndex,
    /// The agreed time, if that is on.
    pub time: Option<Duration>,
    /// `None` if only the time has advanced, as for a deadline.
    pub command: Option<Command>,
    /// The reply to the command. `None` also if it cannot be encoded and decoded.
    pub reply: Option<Reply>,
}

/// Reads what a node applies, in order. See [`Replica::changes`].
///
/// The node never waits for a reader. It keeps the last 32 MiB of commands and replies while it has any reader.
pub struct Changes<A> {
    replica: Replica<A>,
    /// The reader has got all changes up to this index, or was told that it has missed them.
    position: LogIndex,
    view: watch::Receiver<View>,
}

impl<A: Replicated> Replica<A> {
    /// A stream of what this node applies from now on, whichever node it was submitted at.
    pub fn changes(&self) -> Changes<A> {
        let shared = &self.node.shared;
        Changes { replica: self.clone(), position: shared.feed.subscribe(), view: shared.events.watch() }
    }

    /// Like [`changes`](Self::changes), but begins after `index`, which may come from another node. If this node is past
    /// that index and has not kept what follows it, the stream begins with [`ReplicaError::Missed`].
    pub fn changes_after(&self, index: LogIndex) -> Changes<A> {
        let mut changes = self.changes();
        changes.position = index;
        changes
    }
}

impl<A: Replicated> Changes<A> {
    /// Waits, without a timeout, for the next change. The node's state contains it by then. Dropping the future loses
    /// nothing.
    ///
    /// # Errors
    /// [`ReplicaError::Missed`] if the reader was too slow, or the node was restored from a snapshot. The next call goes on
    /// behind the gap. [`ReplicaError::Stopped`] follows the last change.
    pub async fn next(&mut self) -> Result<Change<A::Command, A::Reply>, ReplicaError> {
        // A reader with a backlog would never wait, so its task could not be cancelled.
        tokio::task::coop::consume_budget().await;
        let mut has_stopped = false;
        loop {
            self.view.mark_unchanged();
            match self.replica.node.shared.feed.after(self.position) {
                Next::Item(item) => {
                    self.position = item.index;
                    return decode::<A>(&item);
                }
                Next::Gap(resume_after) => {
                    self.position = resume_after;
                    return Err(ReplicaError::missed(resume_after));
                }
                Next::Nothing if has_stopped => return Err(ReplicaError::Stopped),
                Next::Nothing => {}
            }
            tokio::select! {
                _ = self.view.changed() => {}
                _ = self.replica.raft().stopped() => has_stopped = true,
            }
        }
    }

    /// Like [`Replica::read`], and moves the stream to the state that `query` has seen: [`next`](Self::next) returns the
    /// first change after that state. Use this to begin a copy of the state, and after a gap.
    ///
    /// # Errors
    /// As for `Replica::read`.
    pub async fn read<T>(&mut self, query: impl FnOnce(&A::State) -> T) -> Result<T, ReplicaError> {
        let feed = &self.replica.node.shared.feed;
        // Entries that were being applied when the first reader came are not recorded.
        self.replica.wait_applied(feed.complete_after()).await?;
        let (answer, index) = self.replica.read(|state| (query(state), feed.state_index())).await?;
        self.position = index;
        Ok(answer)
    }

    /// The index after which the stream goes on, for [`Replica::changes_after`].
    pub fn position(&self) -> LogIndex {
        self.position
    }
}

fn decode<A: Replicated>(item: &Item) -> Result<Change<A::Command, A::Reply>, ReplicaError> {
    let mut change = Change { index: item.index, time: item.time, command: None, reply: None };
    if item.payload != format::TICK {
        // The state machine has decoded the same bytes, so this fails only if decoding is not deterministic.
        let missed = |_| ReplicaError::missed(item.index);
        change.command = Some(format::decode(format::COMMAND, &item.payload[..]).map_err(missed)?);
        change.reply = format::decode_reply(&item.reply).ok().map(|(_, reply)| reply);
    }
    Ok(change)
}

impl<A> Drop for Changes<A> {
    fn drop(&mut self) {
        self.replica.node.shared.feed.unsubscribe();
    }
}

impl<A> fmt::Debug for Changes<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("position", &self.position).finish_non_exhaustive()
    }
}
