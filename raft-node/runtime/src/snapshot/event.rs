//! What the threads that make, send and receive snapshots tell their group.

use std::fmt;
use std::sync::Arc;

use raft_core::{LogId, NodeId, SnapshotReceived};

use super::directory::Stored;
use super::source::{Carried, Growth};
use crate::base::disk_id::DiskId;
use crate::base::error::SnapshotError;

/// Something that has happened to a snapshot of one group.
#[derive(Debug)]
pub(crate) enum SnapshotEvent {
    /// A snapshot file is being written, and can be read as it grows.
    Begun(Arc<Growth>),
    /// A snapshot file is complete, or could not be made.
    Made(Result<Stored, SnapshotError>),
    /// A snapshot has arrived from a node with this data directory.
    Received(SnapshotReceived, DiskId),
    /// A follower has got a snapshot, at this rate. [`Sent`](Self::Sent) follows.
    Carried(NodeId, Carried),
    /// A transfer has ended: see [`raft_core::Input::SnapshotSent`].
    Sent { to: NodeId, epoch: u64, last: Option<LogId> },
}

/// Takes the events of one group, from any thread. It never blocks.
#[derive(Clone)]
pub(crate) struct Events(Arc<dyn Fn(SnapshotEvent) + Send + Sync>);

impl Events {
    pub(crate) fn new(callback: impl Fn(SnapshotEvent) + Send + Sync + 'static) -> Self {
        Events(Arc::new(callback))
    }

    pub(crate) fn send(&self, event: SnapshotEvent) {
        self.0(event);
    }

    #[cfg(test)]
    pub(super) fn channel() -> (Self, std::sync::mpsc::Receiver<SnapshotEvent>) {
        let (sender, receiver) = std::sync::mpsc::channel();
        (Events::new(move |event| drop(sender.send(event))), receiver)
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Events")
    }
}
