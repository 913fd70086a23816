//! Three of our cores in one thread: messages handed over in memory, stable storage in memory.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{Config, Entries, EntryKind, Input, Instant, LogIndex, Membership, NodeId, Output, Raft, Recovered};

const SERVERS: u64 = 3;
/// Entries applied by all servers after which the log is compacted, and (`KEPT`) those that remain. Few, as in the
/// raft-rs cluster: the protocol is measured, not access to memory that the processor's caches do not hold.
const COMPACTED_AFTER: u64 = 1024;
const KEPT: u64 = 256;
/// How long the leader holds back a new commit index, so that it can go with the next append. The same as in a node
/// (`raft-node/runtime/src/base/defaults.rs`).
const NEWS_DELAY: Duration = Duration::from_millis(2);

/// One of the servers, with its disk and its state machine.
pub(crate) struct Server {
    raft: Raft,
    disk: VecDeque<Entries>,
    pub(crate) commands: u64,
    pub(crate) checksum: u64,
}

/// Three servers in one thread.
pub(crate) struct Cluster {
    pub(crate) servers: Vec<Server>,
    now: Instant,
    leader: usize,
    compacted: LogIndex,
    /// Output of the server whose turn it is. Kept, so that its buffers are used again.
    output: Output,
    /// Messages delivered since the election.
    pub(crate) messages: u64,
}

impl Cluster {
    /// Three servers, one of which was elected.
    pub(crate) fn new() -> Self {
        let ids = || (1..=SERVERS).map(NodeId);
        let now = Instant::from_millis(0);
        let config = |id| Config { commit_notification_delay: NEWS_DELAY, ..Config::new(id, 0) };
        let server = |id| Server {
            raft: Raft::new(config(id), Recovered::fresh(Membership::of_voters(ids())), now)
                .expect("the configuration is valid"),
            disk: VecDeque::new(),
            commands: 0,
            checksum: 0,
        };
        let mut cluster = Cluster {
            servers: ids().map(server).collect(),
            now,
            leader: 0,
            compacted: LogIndex::ZERO,
            output: Output::default(),
            messages: 0,
        };
        while !cluster.servers.iter().any(|server| server.raft.is_leader()) {
            cluster.now = cluster.now + Duration::from_millis(1);
            for server in &mut cluster.servers {
                server.raft.step(cluster.now, Input::Wake);
            }
            cluster.run();
        }
        cluster.leader = cluster.servers.iter().position(|server| server.raft.is_leader()).unwrap_or_default();
        cluster.messages = 0;
        cluster
    }

    /// Proposes `commands` as one batch, and runs until the leader has applied them.
    ///
    /// The followers have them on disk by then. They apply them when they learn of the commit: with the next batch, or
    /// in [`settle`](Self::settle).
    pub(crate) fn commit(&mut self, commands: &[Bytes]) {
        // Simulated time passes as at 20 000 batches a second, so that heartbeats have their share.
        self.now = self.now + Duration::from_micros(50);
        let leader = &mut self.servers[self.leader];
        let expected = leader.commands + commands.len() as u64;
        leader.raft.propose(self.now, commands).expect("the leader accepts commands");
        self.run();
        assert_eq!(self.servers[self.leader].commands, expected, "not applied");
        self.compact();
    }

    /// Lets [`NEWS_DELAY`] pass, so that the leader sends the last commit index by itself, and runs until every server
    /// has applied everything.
    pub(crate) fn settle(&mut self) {
        self.now = self.now + NEWS_DELAY;
        self.servers.iter_mut().for_each(|server| server.raft.step(self.now, Input::Wake));
        self.run();
        let expected = self.servers[self.leader].commands;
        assert!(self.servers.iter().all(|server| server.commands == expected), "not applied everywhere");
    }

    /// Compacts the logs once enough entries have been applied since the last time.
    fn compact(&mut self) {
        let applied = self.servers.iter().map(|server| server.raft.applied_index()).min().unwrap_or_default();
        if applied - self.compacted > COMPACTED_AFTER {
            self.compacted = LogIndex(applied.0 - KEPT);
            for server in &mut self.servers {
                server.raft.compact(self.compacted);
            }
            self.run();
        }
    }

    /// Carries out the servers' output and delivers their messages, until there is no more output.
    fn run(&mut self) {
        let mut busy = true;
        while std::mem::take(&mut busy) {
            for at in 0..self.servers.len() {
                let (server, output) = (&mut self.servers[at], &mut self.output);
                if !server.raft.has_output() {
                    continue;
                }
                busy = true;
                server.raft.take_output_into(output);
                server.carry_out(self.now, output);
                self.messages += output.messages.len() as u64;
                for message in &mut output.messages {
                    self.servers[message.to.0 as usize - 1].raft.step_message(self.now, message);
                }
            }
        }
    }
}

impl Server {
    /// Carries out everything in `output` but the messages.
    fn carry_out(&mut self, now: Instant, output: &mut Output) {
        if let Some(write) = output.write.take() {
            if let Some(start) = &write.log_start {
                let forgotten = |entries: &Entries| entries.last_index().is_some_and(|last| last <= start.last.index);
                self.disk.drain(..self.disk.partition_point(forgotten));
            }
            if !write.entries.is_empty() {
                self.disk.push_back(write.entries);
            }
            self.raft.step(now, Input::Persisted(write.seq));
        }
        let entries = std::mem::take(&mut output.apply);
        if let Some(last) = entries.last_index() {
            entries.iter().filter(|entry| entry.kind == EntryKind::Command).for_each(|entry| {
                self.commands += 1;
                self.checksum ^= entry.payload.iter().step_by(64).map(|&byte| u64::from(byte)).sum::<u64>();
            });
            // This input causes no output at once: its effects come with the next input, as in a node.
            self.raft.step(now, Input::Applied(last));
        }
    }
}
