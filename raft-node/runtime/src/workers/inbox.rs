//! Messages to the loop from the node's own threads, each with the group that it is for.

use std::sync::Arc;

use raft_core::{GroupId, Input, LogIndex, NodeId, SnapshotId, WriteSeq};
use raft_net::founding::{Answer, Asker, Question};
use smallvec::SmallVec;
use tokio::sync::{mpsc as queue, oneshot};

use crate::base::error::Fatal;
use crate::base::requests::request::Life;
use crate::snapshot::event::{Events, SnapshotEvent};

/// Held by a thread of the node: reports at once that the thread has panicked, and not only when the loop needs it
/// next.
pub(crate) struct PanicGuard<'a> {
    thread: &'static str,
    inbox: &'a Inbox,
}

impl<'a> PanicGuard<'a> {
    pub(crate) fn new(thread: &'static str, inbox: &'a Inbox) -> Self {
        PanicGuard { thread, inbox }
    }
}

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.inbox.send(News::Fatal(Fatal::ThreadLost(self.thread)));
        }
    }
}

/// A message from one of the node's threads.
#[derive(Debug)]
pub(crate) enum News {
    Group(Life, Internal),
    /// A sync is done: the newest write of each group in it.
    Persisted(SmallVec<(Life, WriteSeq), 2>),
    /// A group that was stopped, or was reserved and not opened, may be opened again: nothing of it is in memory, and
    /// no thread works for it.
    Gone(GroupId),
    Fatal(Fatal),
    Lifecycle(LifecycleNews),
}

/// A message for the node's lifecycle.
#[derive(Debug)]
pub(crate) enum LifecycleNews {
    /// Another node asks who is here.
    Asked { asker: Asker, question: Question, reply: oneshot::Sender<Answer> },
    /// The inquiry at `address`, where `peer` should be, has ended.
    Answered { peer: NodeId, address: String, answer: Option<Answer> },
    /// The writer has tried to store the cluster UUID.
    Stored(std::io::Result<()>),
}

/// A message for one group.
#[derive(Debug)]
pub(crate) enum Internal {
    Core(Input),
    Snapshot(SnapshotEvent),
    /// The state machine's own state is durable up to here. A snapshot of it would have about `size` bytes, if that is known.
    Durable {
        up_to: LogIndex,
        size: Option<u64>,
    },
    /// The state machine has turned out to have no snapshots, so the log must not be compacted.
    NeverCut,
    /// The state machine has been restored from a received snapshot.
    Restored {
        id: SnapshotId,
        last: LogIndex,
    },
    /// The state machine has failed. If the group is being stopped already, its `Farewell` reports that.
    Failed(Arc<Fatal>),
}

/// The queue from the node's threads to its loop. Sending never blocks. Once the loop has ended, messages are dropped.
#[derive(Clone, Debug)]
pub(crate) struct Inbox(queue::UnboundedSender<News>);

impl Inbox {
    pub(crate) fn new() -> (Inbox, queue::UnboundedReceiver<News>) {
        let (sender, receiver) = queue::unbounded_channel();
        (Inbox(sender), receiver)
    }

    pub(crate) fn send(&self, news: News) {
        if let Err(queue::error::SendError(News::Fatal(error))) = self.0.send(news) {
            tracing::error!(%error, "failed while stopping");
        }
    }

    /// The same queue, for messages of one group.
    pub(crate) fn of(&self, life: Life) -> GroupInbox {
        GroupInbox { life, inbox: self.clone() }
    }
}

/// The queue to the loop for messages of one run of a group.
#[derive(Clone, Debug)]
pub(crate) struct GroupInbox {
    life: Life,
    inbox: Inbox,
}

impl GroupInbox {
    pub(crate) fn send(&self, internal: Internal) {
        self.inbox.send(News::Group(self.life, internal));
    }

    /// The same queue, for the threads that work on the group's snapshots.
    pub(crate) fn for_snapshots(&self) -> Events {
        let inbox = self.clone();
        Events::new(move |event| inbox.send(Internal::Snapshot(event)))
    }
}
