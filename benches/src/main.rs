//! `raft-load`: starts clusters, loads them, and tells how fast they were and what that cost.
//!
//! It takes the figures from three places: its own clock (throughput, latency), the operating system (CPU time, memory),
//! and the nodes' counters (syncs, bytes).
//!
//! Each subcommand but `page` is one of the `trials`. A trial measures in `turns`, and has an `Outcome`: a table, plots
//! and a JSON file. `run` makes one repetition against a `target`, over connections that are a `lane` each.
#![forbid(unsafe_code)]

mod backoff;
mod baseline;
mod caller;
mod cluster;
mod figures;
mod files;
mod lane;
mod lines;
mod machine;
mod meter;
mod network;
mod pace;
mod page;
mod peers;
mod pgo;
mod plot;
mod probe;
mod ratio;
mod run;
mod scenario;
mod steal;
mod table;
mod target;
mod ticker;
mod trials;
mod turns;
mod workload;

use std::path::Path;

use anyhow::Result;
use clap::Parser;

/// Loads Raft clusters and measures them.
#[derive(Parser)]
#[command(version, name = "raft-load")]
enum Cli {
    Page(page::Args),
    #[command(flatten)]
    Trial(xtask_cluster::flags::Trial),
}

fn main() -> Result<()> {
    match Cli::parse() {
        Cli::Page(args) => page::run(&args),
        Cli::Trial(command) => trials::run(&command),
    }
}

/// Makes a path relative to the current directory, if it lies below that.
fn shorten(path: &Path) -> &Path {
    let here = std::env::current_dir().ok();
    here.and_then(|here| path.strip_prefix(here).ok()).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn no_command_has_two_arguments_of_one_name() {
        Cli::command().debug_assert();
    }
}
