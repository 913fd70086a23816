//! Which batches the node's loop may apply itself: those of [quick](crate::App::is_quick) commands, and nothing else that
//! could block or take long.

use std::sync::Arc;

use raft_core::{Entries, EntryKind, EntryRef};
use raft_node_api::sessions::command_of;

use super::Machine;
use crate::application::format::{self, Entry};
use crate::application::replicated::Application;
use crate::application::stamp;
use crate::error::caught;
use crate::state::quick::is_quick;

/// Most bytes of a batch that the loop decodes.
const QUICK_BYTES: usize = 64 << 10;

impl<A: Application> Machine<A> {
    /// Whether the entries are fit for the loop if all their commands are quick. Calls none of the application's code.
    pub(super) fn may_be_quick(&self, entries: &Entries) -> bool {
        self.shared.quick_commands.exist()
            && entries.byte_len() <= QUICK_BYTES
            && commands(entries).all(|entry| self.is_plain_command(entry.payload))
    }

    /// Whether an entry does nothing but apply a command of the application.
    ///
    /// A new session may take a look at all sessions, and a checksum at the whole state. A required version and the first
    /// stamp are written to a file. Any amount of work may be due at a deadline.
    fn is_plain_command(&self, payload: &[u8]) -> bool {
        let (stamp, proposal) = stamp::split(payload);
        command_of(proposal).map(Entry::of) == Some(Entry::Command)
            && self.progress.time.max(stamp).is_none_or(|time| self.shared.clock.has_nothing_due(time))
    }

    /// Whether a snapshot, a checksum or a query may hold a cheap copy of the state. A command may then have to copy what it
    /// changes, which takes long if that part is large.
    pub(super) fn has_copies(&self) -> bool {
        Arc::strong_count(&self.snapshots) > 1
            || self.shared.checksums.is_computing()
            || self.shared.readers.is_any_running()
    }

    /// Decodes commands until one is not quick, and keeps them for when they are applied. Returns whether all are quick.
    pub(super) fn decode_while_quick(&mut self, entries: &Entries) -> bool {
        self.decoded.clear();
        commands(entries).all(|entry| {
            let Some(payload) = command_of(stamp::split(entry.payload).1) else { return false };
            // A failure is reported when the command is applied.
            let Ok(Ok(command)) = caught(|| format::decode(format::COMMAND, payload)) else { return false };
            let is_quick = is_quick::<A>(&command);
            self.decoded.push_back((entry.index, command));
            is_quick
        })
    }
}

fn commands(entries: &Entries) -> impl Iterator<Item = EntryRef<'_>> {
    entries.iter().filter(|entry| entry.kind == EntryKind::Command)
}
