//! A state machine that keeps its commands.

use std::io::{self, Read};

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, LogIndex, SnapshotMeta};
use raft_node_api::{Cut, Replies, RestoreError, StateMachine};

use super::Image;

/// Keeps its commands in their order. A reply is their number, as that of a [`Counter`](super::Counter). The answer to
/// any query is the whole list: see [`decode`](Self::decode).
#[derive(Debug, Default)]
pub struct List {
    applied: LogIndex,
    count: u64,
    /// Each command, after its length.
    encoded: Vec<u8>,
}

impl List {
    /// The commands in an answer.
    pub fn decode(mut answer: &[u8]) -> Vec<&[u8]> {
        let mut commands = Vec::new();
        while let Some((length, rest)) = answer.split_first_chunk() {
            let (command, rest) = rest.split_at(usize::from_be_bytes(*length));
            commands.push(command);
            answer = rest;
        }
        commands
    }
}

impl StateMachine for List {
    type Error = io::Error;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> io::Result<()> {
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                self.encoded.extend_from_slice(&entry.payload.len().to_be_bytes());
                self.encoded.extend_from_slice(entry.payload);
                self.count += 1;
                replies.push(&self.count.to_be_bytes());
            }
            self.applied = entry.index;
        }
        Ok(())
    }

    fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> io::Result<()> {
        answer.extend_from_slice(&self.encoded);
        Ok(())
    }

    fn cut(&mut self) -> io::Result<Option<Box<dyn Cut>>> {
        Ok(Some(Box::new(Image(self.encoded.clone()))))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<io::Error>> {
        let mut encoded = Vec::new();
        data.read_to_end(&mut encoded)?;
        *self = List { applied: meta.last.index, count: List::decode(&encoded).len() as u64, encoded };
        Ok(())
    }
}
