//! A state machine that holds a set of numbers.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, LogIndex, SnapshotMeta};
use raft_node::{Cut, Replies, RestoreError, StateMachine, Work};

/// How a machine behaves when it applies the number 13, unless a variant says otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Behaviour {
    #[default]
    Works,
    Fails,
    Panics,
    /// As [`Fails`](Self::Fails), but on the thread of the node's loop.
    FailsPromptly,
    PanicsPromptly,
    /// Fails at every query.
    FailsWhenAsked,
    /// Takes half a second before it fails.
    FailsSlowly,
    /// Takes half a second to report its applied index.
    OpensSlowly,
}

/// Holds the numbers that it has applied. A number may come several times, because clients repeat commands.
#[derive(Default)]
pub(super) struct Numbers {
    applied: LogIndex,
    found: BTreeSet<u64>,
    behaviour: Behaviour,
    is_durable: bool,
}

impl Numbers {
    pub(super) fn new(behaviour: Behaviour) -> Self {
        Numbers { behaviour, ..Numbers::default() }
    }

    /// An empty machine that claims to have a disk of its own.
    pub(super) fn durable() -> Self {
        Numbers { is_durable: true, ..Numbers::default() }
    }

    pub(super) fn command(number: u64) -> Vec<u8> {
        number.to_be_bytes().to_vec()
    }

    /// Decodes the answer to a query, or a command.
    pub(super) fn answer(answer: &[u8]) -> BTreeSet<u64> {
        answer.chunks(8).map(|bytes| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))).collect()
    }
}

impl StateMachine for Numbers {
    type Error = std::io::Error;

    fn applied(&self) -> LogIndex {
        if self.behaviour == Behaviour::OpensSlowly {
            std::thread::sleep(std::time::Duration::from_millis(500));
        }
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Self::Error> {
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                let number = Numbers::answer(entry.payload).into_iter().next().unwrap_or_default();
                match self.behaviour {
                    Behaviour::Fails | Behaviour::FailsPromptly | Behaviour::FailsSlowly if number == 13 => {
                        if self.behaviour == Behaviour::FailsSlowly {
                            std::thread::sleep(std::time::Duration::from_millis(500));
                        }
                        return Err(std::io::Error::other("thirteen is too much"));
                    }
                    Behaviour::Panics | Behaviour::PanicsPromptly => assert!(number != 13, "thirteen, as asked"),
                    _ => {}
                }
                self.found.insert(number);
                replies.push(b"");
            }
            self.applied = entry.index;
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<LogIndex> {
        self.is_durable.then_some(self.applied)
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Self::Error> {
        Ok(Some(Box::new(Saved(self.found.iter().flat_map(|number| number.to_be_bytes()).collect()))))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<Self::Error>> {
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes)?;
        (self.applied, self.found) = (meta.last.index, Numbers::answer(&bytes));
        Ok(())
    }

    fn is_prompt(&self, _: Work<'_>) -> bool {
        matches!(self.behaviour, Behaviour::FailsPromptly | Behaviour::PanicsPromptly)
    }

    fn query(&mut self, _query: &[u8], answer: &mut BytesMut) -> Result<(), Self::Error> {
        if self.behaviour == Behaviour::FailsWhenAsked {
            return Err(std::io::Error::other("it was asked"));
        }
        self.found.iter().for_each(|number| answer.extend_from_slice(&number.to_be_bytes()));
        Ok(())
    }
}

struct Saved(Vec<u8>);

impl Cut for Saved {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.0)
    }
}
