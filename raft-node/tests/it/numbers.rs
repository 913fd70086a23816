//! Indices and terms after restores and recoveries in the library's lower layer.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{assert_matches, fs};

use bytes::{Bytes, BytesMut};
use raft_core::sim::schedule::Dice;
use raft_core::{Entries, EntryKind, LogId, LogIndex, NodeId, SnapshotMeta};
use raft_node::sessions::{SessionLimits, Sessions};
use raft_node::{Builder, Consistency, Cut, Raft, Replies, RestoreError, StateMachine};
use raft_storage::{Engine, StoreOptions};

use crate::replica::Site;

/// Where a [`Count`] finds its index when it is restored.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Index {
    InMeta,
    InData,
    /// In both, and it refuses a snapshot in which they differ.
    Compared,
    /// It has no snapshots.
    Nowhere,
}

/// Counts its commands.
#[derive(Clone)]
pub(crate) struct Count {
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

/// A cluster of one node.
pub(crate) struct Lone {
    site: Site,
    index: Index,
    engine: Engine,
}

impl Lone {
    pub(crate) fn new(index: Index, engine: Engine) -> Self {
        Lone { site: Site::new(1), index, engine }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.site.dir.path().join(name)
    }

    fn builder(&self) -> Builder<Count> {
        let mut storage = StoreOptions::default();
        storage.engine = Some(self.engine);
        storage.journal.segment_bytes = 64 << 10;
        Raft::builder(Count { index: self.index, applied: LogIndex::ZERO, commands: 0 })
            .identity(NodeId(1), "site")
            .data_dir(self.path("data"))
            .storage_options(storage)
            // At no fixed port, a new cluster does not wait for former members.
            .listen("127.0.0.1:0".parse().unwrap())
            .tls(self.site.node_tls(1))
            .force(true)
    }

    pub(crate) async fn start(&self) -> Raft {
        let raft = self.builder().start().await.unwrap();
        raft.leader().wait_for(Option::is_some).await.unwrap();
        raft
    }

    pub(crate) fn restore(&self, backup: &Path) {
        fs::remove_dir_all(self.path("data")).unwrap();
        self.builder().restore(backup).unwrap();
    }

    fn recover(&self) {
        self.builder().survivor().unwrap().recover().unwrap();
    }

    /// Replaces the directory `to` by a copy of `from`.
    fn copy(&self, from: &str, to: &str) {
        let [from, to] = [from, to].map(|name| self.path(name));
        if to.exists() {
            fs::remove_dir_all(&to).unwrap();
        }
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    }
}

pub(crate) async fn stop(raft: &Raft) {
    raft.shutdown();
    raft.stopped().await.unwrap();
}

/// Returns the entry of the command.
pub(crate) async fn write(raft: &Raft) -> LogId {
    let index = raft.propose(Bytes::from_static(b"command")).await.unwrap().index;
    LogId::new(raft.status().await.unwrap().current_term, index)
}

pub(crate) async fn commands(raft: &Raft) -> u64 {
    u64::from_be_bytes(raft.read("", Consistency::Linearizable).await.unwrap()[..].try_into().unwrap())
}

#[tokio::test]
async fn no_index_or_term_goes_back_in_a_sequence_of_backups_restores_and_recoveries() {
    for seed in 0..4 {
        let mut dice = Dice::new(seed, 0);
        let node = Lone::new(Index::InMeta, [Engine::RocksDb, Engine::Journal][seed as usize % 2]);
        // The name and the number of commands of each backup, and of each copy of the directory.
        let mut backups: Vec<(String, u64)> = Vec::new();
        let mut copies: Vec<(String, u64)> = Vec::new();
        let mut known = LogId::ZERO;
        let mut expected = 0;
        for step in 0..10 {
            let raft = node.start().await;
            assert_eq!(commands(&raft).await, expected, "seed {seed}, step {step}");
            let first = write(&raft).await;
            assert!(first.term > known.term && first.index > known.index, "{seed}, {step}: {first} after {known}");
            let backup = format!("backup-{step}");
            raft.back_up(node.path(&backup)).await.unwrap();
            backups.push((backup, expected + 1));
            known = write(&raft).await;
            expected += 2;
            stop(&raft).await;
            let copy = format!("copy-{step}");
            node.copy("data", &copy);
            copies.push((copy, expected));

            if dice.chance(1, 2) {
                let (backup, commands) = &backups[dice.pick(backups.len())];
                node.restore(&node.path(backup));
                expected = *commands;
            } else {
                let (copy, commands) = &copies[dice.pick(copies.len())];
                node.copy(copy, "data");
                node.recover();
                expected = *commands;
            }
        }
    }
}

#[tokio::test]
async fn a_machine_that_takes_no_raised_index_keeps_its_state_and_repeats_no_id_of_a_session() {
    let session_at = |term| Sessions::<u64>::new(SessionLimits::default()).register(LogId::new(term, LogIndex(9)));
    for index in [Index::InData, Index::Compared, Index::Nowhere] {
        let node = Lone::new(index, Engine::RocksDb);
        let mut raft = node.start().await;
        let mut known = write(&raft).await;
        let restores: &[bool] = if index == Index::Nowhere { &[false, false] } else { &[false, true, false] };
        for (&is_restore, expected) in restores.iter().zip(1..) {
            let backup = node.path("backup");
            if is_restore {
                raft.back_up(&backup).await.unwrap();
            }
            stop(&raft).await;
            if is_restore {
                node.restore(&backup);
            } else {
                node.recover();
            }
            raft = node.start().await;
            assert_eq!(commands(&raft).await, expected, "{index:?}");
            let next = write(&raft).await;
            assert_matches!(next.index.0 - known.index.0, 1..10, "{index:?}");
            assert!(session_at(next.term) > session_at(known.term), "{index:?}: {next} after {known}");
            known = next;
        }
        stop(&raft).await;
    }
}
