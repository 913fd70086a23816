//! `cargo xtask cluster`: a cluster of real processes on this machine, to try things out.
//!
//! That is `raft-node dev`.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::{setup, signals, workspace};

/// Runs a local cluster until Ctrl-C.
///
/// Builds the program and runs `raft-node dev`, which starts the nodes, waits for a leader and prints the commands to
/// talk to them. The data survives: the next start with the same --dir finds it. The first build takes minutes (RocksDB is compiled once
/// on a machine); after that it takes about two seconds.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Folder for data, logs, certificates and configuration [default: target/cluster]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Build with optimisations: slower to build, faster to run
    #[arg(long)]
    release: bool,
    /// Node N listens on 127.0.0.1 at this UDP port + N; 0 takes free ports
    #[arg(long, default_value_t = 7400)]
    base_port: u16,
    /// Log level of the nodes: error, warn, info, debug or trace
    #[arg(long, default_value = "info")]
    log_level: String,
}

/// Entry point of the subcommand.
pub(crate) fn run(args: &Args) -> Result<()> {
    setup::run(false)?;
    let program = build(args.release)?;
    let dir = args.dir.clone().unwrap_or_else(|| workspace::target_dir().join("cluster"));
    let mut dev = xtask_cluster::leashed(program);
    dev.args(["dev", "--nodes", &args.nodes.to_string(), "--base-port", &args.base_port.to_string()]);
    let status = signals::supervise(dev.args(["--log-level", &args.log_level, "--dir"]).arg(dir))?;
    ensure!(status.success(), "`raft-node dev` failed ({status})");
    Ok(())
}

/// Builds `raft-node` and returns its path.
fn build(release: bool) -> Result<PathBuf> {
    let mut command = workspace::cargo();
    command.args(["build", "-p", "raft-node", "--bin", "raft-node"]);
    if release {
        command.arg("--release");
    }
    workspace::run(&mut command)?;
    Ok(workspace::target_dir().join(if release { "release" } else { "debug" }).join("raft-node"))
}
