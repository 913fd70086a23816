//! `cargo xtask setup`: makes this machine and this clone ready to build.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::Result;

use crate::report::human;
use crate::{prerequisites, project, rocksdb};

/// Makes this machine ready to build: C++ compiler, libclang, pkg-config, and a compiled RocksDB.
///
/// Installs what is missing with apt-get when this user may (root, or sudo without a password), otherwise prints the line to type. Compiles
/// RocksDB once for this machine into ~/.cache/raft-xtask (minutes the first time, nothing after that) and writes
/// .cargo/rocksdb.toml, so that every cargo call in this clone uses it. All other commands do this first.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Do not use the compiled RocksDB: remove .cargo/rocksdb.toml, cargo then compiles RocksDB for each profile
    #[arg(long)]
    no_cache: bool,
    /// Make the project in this folder use the compiled RocksDB, instead of this clone; its other settings stay
    #[arg(long = "for", value_name = "DIR", conflicts_with = "no_cache")]
    project: Option<PathBuf>,
}

/// Entry point of the subcommand.
pub(crate) fn command(args: &Args) -> Result<()> {
    let started = Instant::now();
    match &args.project {
        Some(dir) => project::adapt(dir)?,
        None => run(args.no_cache)?,
    }
    eprintln!("ready to build ({})", human(started.elapsed()));
    Ok(())
}

/// Makes this machine ready to build. Prints nothing when there is nothing to do.
pub(crate) fn run(no_cache: bool) -> Result<()> {
    prerequisites::ensure()?;
    if no_cache || is_cache_refused() { rocksdb::disable() } else { rocksdb::setup() }
}

/// The variable may be set for one command or for good: without the cache everything still works, only slower.
pub(crate) fn is_cache_refused() -> bool {
    std::env::var_os("RAFT_XTASK_NO_CACHE").is_some()
}
