//! One of the clusters that are measured over the delayed link.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use raft_core::NodeId;

use crate::network::Network;
use crate::peers::etcd::{self, Etcd};
use crate::run::Bench;
use crate::target::Target;
use crate::trials::{Arena, Stage};

/// Bytes of a large value.
pub(super) const MB: usize = 1_000_000;
/// Large values that a follower misses, and how many of them are written at once.
pub(super) const MISSED: u64 = 32;
const MISSED_AT_ONCE: u32 = 4;
/// Interval between two checks of the follower's progress.
const CHECK: Duration = Duration::from_millis(20);
/// Time limit for a check: a node that starts does not answer yet.
const CHECK_WITHIN: Duration = Duration::from_millis(200);
const CAUGHT_UP_WITHIN: Duration = Duration::from_mins(3);

/// A running cluster. Its processes end with it.
pub(super) struct Side {
    pub(super) bench: Bench,
    processes: Processes,
}

enum Processes {
    Raft(Box<Arena>),
    Etcd(Rc<Etcd>),
}

impl Side {
    /// Starts the program of `stage` in `dir`.
    pub(super) async fn raft(stage: &Stage, dir: &Path, nodes: u64) -> Result<Side> {
        let (arena, _) = Arena::open_on(Network::Delayed, stage, dir, nodes, "").await?;
        Ok(Side { bench: arena.bench()?, processes: Processes::Raft(Box::new(arena)) })
    }

    /// Starts etcd in `dir`.
    pub(super) fn etcd(dir: &Path, nodes: u64) -> Result<Side> {
        let etcd = Rc::new(Etcd::start(&etcd::program(None)?, dir, nodes as usize, Network::Delayed)?);
        Ok(Side { bench: Bench::of(Target::Etcd(Rc::clone(&etcd))), processes: Processes::Etcd(etcd) })
    }

    /// What must be known to judge its figures, if it is not of this project.
    pub(super) fn about(&self) -> Option<String> {
        let Processes::Etcd(etcd) = &self.processes else { return None };
        Some(format!("etcd {} with its defaults, without TLS; its TCP uses Cubic", etcd.version()))
    }

    /// Kills a follower, and writes [`MISSED`] large values. Returns the time from the follower's new start until it
    /// has applied them.
    pub(super) async fn catch_up(&mut self) -> Result<Duration> {
        let leader = self.bench.leadership().await?.leader;
        let follower = *self.bench.others(leader).first().context("there is no follower")?;
        self.kill(follower).await?;
        let missed = self.write_missed(leader).await;
        // The follower comes back even after a failure, for the measurements that follow.
        let begin = Instant::now();
        self.spawn(follower)?;
        let missed = missed?;
        let caught_up = async {
            loop {
                match tokio::time::timeout(CHECK_WITHIN, self.applied_index(follower)).await {
                    Ok(Ok(index)) if index >= missed => return begin.elapsed(),
                    _ => tokio::time::sleep(CHECK).await,
                }
            }
        };
        tokio::time::timeout(CAUGHT_UP_WITHIN, caught_up).await.context("the follower does not catch up")
    }

    /// Returns the index of the last write.
    async fn write_missed(&self, leader: NodeId) -> Result<u64> {
        let mut done = 0;
        while done < MISSED {
            let clients = MISSED_AT_ONCE.min((MISSED - done) as u32);
            done += self.bench.burst(leader, clients, MB, Duration::ZERO).await?.done;
        }
        self.applied_index(leader).await
    }

    async fn kill(&mut self, node: NodeId) -> Result<()> {
        match &mut self.processes {
            Processes::Raft(arena) => arena.nodes.kill(node).await,
            Processes::Etcd(etcd) => etcd.kill(node),
        }
    }

    fn spawn(&mut self, node: NodeId) -> Result<()> {
        match &mut self.processes {
            Processes::Raft(arena) => arena.nodes.spawn(node, false),
            Processes::Etcd(etcd) => etcd.spawn(node),
        }
    }

    async fn applied_index(&self, node: NodeId) -> Result<u64> {
        match &self.processes {
            Processes::Raft(arena) => Ok(arena.observer.status_of(node).await?.applied_index),
            Processes::Etcd(etcd) => etcd.applied_index(node).await,
        }
    }

    /// Ends all connections, and the nodes.
    pub(super) async fn close(self) {
        self.bench.close().await;
        if let Processes::Raft(arena) = self.processes {
            arena.close().await;
        }
    }
}
