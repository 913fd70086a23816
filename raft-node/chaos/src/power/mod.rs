//! The scenario `power-cuts`: nodes lose everything that they have not synced, on real file systems.
//!
//! `kill -9` cannot show a missing sync, because the kernel keeps what a process has written. Here each node has a file
//! system on a loop device. A cut stops the process, shuts that file system down without a flush, kills the process, and
//! mounts the file system again. There is a round for each file system and each store, with a cluster of its own: in a
//! cluster with both engines, one engine would cover for the other.
//!
//! A round has at least six cuts: of a follower, the leader, a majority, all nodes, and all nodes again while they
//! start. Repairs are off, since they would hide a loss. The cuts must lose the files that the scenario leaves
//! unsynced. Mounts and loop devices are gone when the run ends, also after Ctrl-C or `kill -9`.

mod commands;
mod disk;
mod nodes;
mod own_mount;
mod relocation;
mod round;
mod tools;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;

use self::nodes::Nodes;
use self::round::Round;
use self::tools::FileSystem;
use crate::journal::Journal;
use crate::report::{Aim, Report};

/// The flags of this scenario.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Flags {
    /// For `power-cuts`: only this file system
    #[arg(long, requires = "scenario")]
    file_system: Option<FileSystem>,
    /// For `power-cuts`: only this store
    #[arg(long, requires = "scenario")]
    store: Option<Store>,
    /// Instead of everything else: be a node of the `DiskApp`, with these settings
    #[arg(long, hide = true)]
    pub(crate) disk_app_node: Option<String>,
}

/// What the nodes run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Store {
    /// The program, with its log in RocksDB
    Rocksdb,
    /// The program, with its log in the journal
    Journal,
    /// A `Replica` whose state is in SQLite
    DiskApp,
}

impl Store {
    /// For the first two, this is also the name of the engine in a configuration file.
    fn name(self) -> &'static str {
        match self {
            Store::Rocksdb => "rocksdb",
            Store::Journal => "journal",
            Store::DiskApp => "disk-app",
        }
    }
}

pub(crate) struct Options {
    pub(crate) flags: Flags,
    pub(crate) seed: u64,
    pub(crate) nodes: u64,
    /// How long cuts go on, in all rounds together.
    pub(crate) length: Duration,
    /// The `raft-node` program, as an absolute path.
    pub(crate) program: PathBuf,
    /// The sections `[log]` and `[raft]` for the program's configuration files.
    pub(crate) more: String,
    /// For the nodes of the `DiskApp`, which have no such file.
    pub(crate) election_timeout_ms: Option<u64>,
}

/// `dir` must be a canonical path.
pub(crate) async fn run(dir: &Path, options: Options, journal: Journal) -> Result<Report> {
    let (file_systems, stores) = (one_or_all(options.flags.file_system), one_or_all(options.flags.store));
    tools::check_machine(&file_systems)?;
    let length = options.length / (file_systems.len() * stores.len()) as u32;
    let Options { seed, nodes, .. } = options;
    let mut report = Report { seed, nodes, aim: Aim::PowerCuts, linearizable: true, ..Report::default() };
    for file_system in file_systems {
        let dir = dir.join(file_system.name());
        fs::create_dir(&dir)?;
        journal.say(&format!("{}: power cuts after commands that write files", file_system.name()));
        report.violations.extend(commands::lost_files(&dir, &options.program, file_system)?);
        let moved = relocation::cut_at_each_step(&dir, &options, file_system).await;
        let (name, what) = (file_system.name(), "the move of a data directory of 0.2.0");
        match moved {
            Ok(cuts) => journal.say(&format!("{name}: {what} has lost nothing in {cuts} power cuts")),
            Err(error) => report.violations.push(format!("{name}: {what}: {error:#}")),
        }
        for &store in &stores {
            let name = format!("{}, {}", file_system.name(), store.name());
            let nodes = Nodes::prepare(&dir.join(store.name()), &options, file_system, store)?;
            let round = Round { name: name.clone(), nodes, options: &options, journal: &journal, report: &mut report };
            if let Err(error) = round.run(length).await {
                let violation = format!("{name}: broken off: {error:#}");
                journal.say(&violation);
                report.violations.push(violation);
            }
        }
    }
    report.seconds = journal.origin().elapsed().as_secs_f64();
    Ok(report)
}

fn one_or_all<T: ValueEnum>(chosen: Option<T>) -> Vec<T> {
    chosen.map_or_else(|| T::value_variants().to_vec(), |one| vec![one])
}
