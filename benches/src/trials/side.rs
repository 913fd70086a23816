//! The clusters that are measured in turn: ours, and those of `--against`.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use raft_core::NodeId;
use xtask_cluster::flags::{OURS, Rival};

use super::quiet::quiet_processes;
use super::{Arena, ETCD, Stage};
use crate::network::Network;
use crate::peers::etcd::{self, Etcd};
use crate::run::Bench;
use crate::target::Target;

/// Longest wait, before a turn, for clusters to finish remaining work.
const QUIET_WITHIN: Duration = Duration::from_secs(5);

/// A running cluster. Its processes end with it.
pub(super) struct Side {
    /// Its name in tables.
    pub(super) name: String,
    /// What must be known to judge its figures, if it is a rival.
    pub(super) about: Option<String>,
    pub(super) bench: Bench,
    processes: Processes,
}

enum Processes {
    Raft(Box<Arena>),
    Etcd(Rc<Etcd>),
}

/// Starts our cluster and then those of the `rivals`, with so many `nodes` each. `settings` are for `raft-node`.
pub(super) async fn start(
    stage: &Stage,
    rivals: &[Rival],
    nodes: u64,
    network: Network,
    settings: &str,
) -> Result<Vec<Side>> {
    let ours = Processes::raft(stage, &stage.dir.join("ours"), nodes, network, settings).await;
    let mut sides = vec![Side::new(OURS, None, ours.context("our cluster does not start")?)?];
    for (number, rival) in (1..).zip(rivals) {
        let dir = stage.dir.join(format!("against-{number}"));
        let name = rival.name().unwrap_or(ETCD);
        let processes = match stage.of(rival) {
            Some(stage) => Processes::raft(&stage, &dir, nodes, network, settings).await,
            None => Processes::etcd(&dir, nodes, network),
        };
        let processes = processes.with_context(|| format!("{name} does not start"))?;
        let about = match (rival, &processes) {
            (_, Processes::Etcd(etcd)) => format!("version {} with its defaults, without TLS", etcd.version()),
            (Rival::Build { program, .. }, _) => format!("the program {}", crate::shorten(program).display()),
            _ => format!("{OURS}, with that engine for the log"),
        };
        sides.push(Side::new(name, Some(format!("{name}: {about}")), processes)?);
    }
    let pids = pids(&sides);
    sides.iter_mut().for_each(|side| side.bench.introduce(&pids));
    Ok(sides)
}

fn pids(sides: &[Side]) -> Vec<u32> {
    sides.iter().flat_map(|side| side.bench.pids()).copied().collect()
}

/// Waits until no cluster would slow down another one.
pub(super) async fn quiet(sides: &[Side]) {
    if sides.len() > 1 {
        quiet_processes(&pids(sides), sides.len(), QUIET_WITHIN).await;
    }
}

impl Processes {
    async fn raft(stage: &Stage, dir: &Path, nodes: u64, network: Network, settings: &str) -> Result<Processes> {
        let (arena, _) = Arena::open_on(network, stage, dir, nodes, settings).await?;
        Ok(Processes::Raft(Box::new(arena)))
    }

    fn etcd(dir: &Path, nodes: u64, network: Network) -> Result<Processes> {
        Ok(Processes::Etcd(Rc::new(Etcd::start(&etcd::program(None)?, dir, nodes as usize, network)?)))
    }
}

impl Side {
    fn new(name: &str, about: Option<String>, processes: Processes) -> Result<Side> {
        let bench = match &processes {
            Processes::Raft(arena) => arena.bench()?,
            Processes::Etcd(etcd) => Bench::of(Target::Etcd(Rc::clone(etcd))),
        };
        Ok(Side { name: name.to_owned(), about, bench, processes })
    }

    /// Gives so many keys a value. Waits until all nodes of `raft-node` have them.
    pub(super) async fn fill_keys(&mut self, keys: u64, value_size: usize) -> Result<()> {
        self.bench.fill_keys(keys, value_size).await?;
        if let Processes::Raft(arena) = &mut self.processes {
            arena.settled_within(0).await?;
        }
        Ok(())
    }

    /// Fails if a node of `raft-node` has ended by itself, with the end of its log.
    pub(super) fn check(&mut self) -> Result<()> {
        match &mut self.processes {
            Processes::Raft(arena) => arena.nodes.check(),
            Processes::Etcd(_) => Ok(()),
        }
    }

    pub(super) async fn kill(&mut self, node: NodeId) -> Result<()> {
        match &mut self.processes {
            Processes::Raft(arena) => arena.nodes.kill(node).await,
            Processes::Etcd(etcd) => etcd.kill(node),
        }
    }

    pub(super) fn spawn(&mut self, node: NodeId) -> Result<()> {
        match &mut self.processes {
            Processes::Raft(arena) => arena.nodes.spawn(node, false),
            Processes::Etcd(etcd) => etcd.spawn(node),
        }
    }

    pub(super) async fn applied_index(&self, node: NodeId) -> Result<u64> {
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
