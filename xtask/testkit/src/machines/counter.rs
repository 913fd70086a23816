//! A state machine that counts its commands.

use std::io::{self, Read};

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, LogIndex, SnapshotMeta};
use raft_node_api::{Cut, Replies, RestoreError, StateMachine};

use super::Image;

/// Counts commands, whatever they contain. Each reply and each answer is the count: see [`decode`](Self::decode).
#[derive(Debug, Default)]
pub struct Counter {
    applied: LogIndex,
    count: u64,
    padding: usize,
}

impl Counter {
    /// A counter whose snapshots are longer by so many bytes.
    pub fn padded(padding: usize) -> Counter {
        Counter { padding, ..Counter::default() }
    }

    /// The count in a reply or an answer.
    pub fn decode(bytes: &[u8]) -> u64 {
        u64::from_be_bytes(bytes.try_into().expect("a count has eight bytes"))
    }
}

impl StateMachine for Counter {
    type Error = io::Error;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> io::Result<()> {
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                self.count += 1;
                replies.push(&self.count.to_be_bytes());
            }
            self.applied = entry.index;
        }
        Ok(())
    }

    fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> io::Result<()> {
        answer.extend_from_slice(&self.count.to_be_bytes());
        Ok(())
    }

    fn cut(&mut self) -> io::Result<Option<Box<dyn Cut>>> {
        Ok(Some(Box::new(Image([&self.count.to_be_bytes()[..], &vec![0; self.padding]].concat()))))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<io::Error>> {
        let mut count = [0; 8];
        data.read_exact(&mut count)?;
        io::copy(data, &mut io::sink())?;
        self.count = u64::from_be_bytes(count);
        self.applied = meta.last.index;
        Ok(())
    }
}
