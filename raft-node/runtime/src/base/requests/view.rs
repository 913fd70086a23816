//! The state of a state machine at one entry, for a caller that streams it.

use std::fmt;
use std::io::{self, Read, Write};

use raft_core::{LogId, SnapshotMeta};
use raft_node_api::Cut;

use crate::base::threads::cancel::CallOff;
use crate::base::threads::liveness::Presence;
use crate::base::threads::pipe::pipe;

/// What a snapshot would hold, without a file and without a limit on the rate. Made by [`Raft::view`](crate::Raft::view).
///
/// A group that stops makes the reading fail, and waits until its views are dropped.
pub struct View {
    pub(crate) cut: Box<dyn Cut>,
    pub(crate) meta: SnapshotMeta,
    pub(crate) call_off: CallOff,
    /// Declared last, so that the cut is dropped before the group counts as stopped.
    pub(crate) presence: Presence,
}

impl View {
    /// The view of a state machine that belongs to no running group.
    pub fn of(cut: Box<dyn Cut>, meta: SnapshotMeta) -> Self {
        View { cut, meta, call_off: CallOff::default(), presence: Presence::default() }
    }

    /// The last entry that the state contains.
    pub fn last(&self) -> LogId {
        self.meta.last
    }

    /// Lets `read` read what [`StateMachine::restore`](raft_node_api::StateMachine::restore) takes.
    ///
    /// # Errors
    /// Those of `read`, which also gets the errors of the state machine.
    pub fn read<T>(self, read: impl FnOnce(&mut dyn Read) -> io::Result<T>) -> io::Result<T> {
        pipe(|out| self.write_to(out), read)?
    }

    pub(crate) fn write_to(self, out: &mut dyn Write) -> io::Result<()> {
        let written = self.cut.write_to(&mut self.call_off.watch(out));
        drop(self.presence);
        written
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").field("last", &self.meta.last).finish_non_exhaustive()
    }
}
