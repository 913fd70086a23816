//! Backups, restores and recoveries.

mod conflicts;
mod indices;
mod taking;

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, LogId, LogIndex, SnapshotMeta};
use raft_node_runtime::{Builder, Consistency, Cut, Raft, Replies, RestoreError, StateMachine};
use raft_storage::{Engine, StoreOptions};
use testkit::machines::Counter;
use testkit::nodes::{Nodes, ONE, elected};

/// Where a [`Count`] finds its index when it is restored.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Index {
    InMeta,
    InData,
    /// In both, and it refuses a snapshot in which they differ.
    Compared,
    /// It has no snapshots.
    Nowhere,
}

/// Counts its commands, and unlike a [`Counter`] stores its applied index in its snapshots.
#[derive(Clone)]
struct Count {
    index: Index,
    applied: LogIndex,
    commands: u64,
}

impl StateMachine for Count {
    type Error = Infallible;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Infallible> {
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                self.commands += 1;
                replies.push(b"");
            }
            self.applied = entry.index;
        }
        Ok(())
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Infallible> {
        Ok(if self.index == Index::Nowhere { None } else { Some(Box::new(self.clone())) })
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<Infallible>> {
        let text = io::read_to_string(data)?;
        let (stored, commands) = text.split_once(' ').unwrap();
        let stored = LogIndex(stored.parse().unwrap());
        if self.index == Index::Compared && stored != meta.last.index {
            return Err(io::Error::other("the snapshot has another index").into());
        }
        self.applied = if self.index == Index::InMeta { meta.last.index } else { stored };
        self.commands = commands.parse().unwrap();
        Ok(())
    }

    fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> Result<(), Infallible> {
        answer.extend_from_slice(&self.commands.to_be_bytes());
        Ok(())
    }
}

impl Cut for Count {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        write!(out, "{} {}", self.applied, self.commands)
    }
}

/// A cluster of one node, which runs a [`Count`].
struct Lone {
    nodes: Nodes,
    index: Index,
    engine: Engine,
}

impl Lone {
    fn new(index: Index, engine: Engine) -> Self {
        Lone { nodes: Nodes::quic([]), index, engine }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.nodes.site().dir().join(name)
    }

    fn data_dir(&self) -> PathBuf {
        self.nodes.site().data_dir(ONE)
    }

    fn builder(&self) -> Builder<Count> {
        let mut storage = StoreOptions::default();
        storage.engine = Some(self.engine);
        storage.journal.segment_bytes = 64 << 10;
        let machine = Count { index: self.index, applied: LogIndex::ZERO, commands: 0 };
        self.nodes.raft_builder(ONE, machine).storage_options(storage).force(true)
    }

    async fn start(&self) -> Raft {
        let raft = self.nodes.start_raft_from(ONE, self.builder()).await;
        elected(&raft).await;
        raft
    }

    async fn stop(&self) {
        self.nodes.stop(ONE).await;
    }

    fn restore(&self, backup: &Path) {
        self.nodes.wipe(ONE);
        self.builder().restore(backup).unwrap();
    }

    fn recover(&self) {
        self.builder().survivor().unwrap().recover().unwrap();
    }
}

/// Returns the entry of the command.
async fn write(raft: &Raft) -> LogId {
    let index = raft.propose("command").await.unwrap().index;
    LogId::new(raft.status().await.unwrap().current_term, index)
}

async fn commands(raft: &Raft) -> u64 {
    Counter::decode(&raft.read("", Consistency::Linearizable).await.unwrap())
}
