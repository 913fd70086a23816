//! The command line of the benchmarks' trials.
//!
//! The load generator `raft-load` carries the trials out. `cargo xtask bench` has the same flags: it checks them before
//! it builds anything, and then passes them on.

#![allow(missing_docs, reason = "comments here become the text of `--help`, and a flattened field has none of its own")]

mod links;
mod rival;
mod trials;

use std::path::{Path, PathBuf};

pub use self::links::{Delay, Link};
pub use self::rival::Rival;
pub use self::trials::*;

/// Name of this build in comparisons.
pub const OURS: &str = "this build";
/// Most bytes of a value in the store. This crate cannot import the store's constant, so a test of the benchmarks
/// compares the two.
pub const MAX_VALUE_BYTES: usize = (8 << 20) - (8 << 10);
/// Storage engines for the log of a node.
const ENGINES: [&str; 2] = ["rocksdb", "journal"];

/// Which trial.
#[derive(Debug, clap::Subcommand)]
pub enum Trial {
    Writes(WritesArgs),
    Delay(DelayArgs),
    EtcdApi(EtcdApiArgs),
    Log(LogArgs),
    Keys(KeysArgs),
    Client(ClientArgs),
    Submit(SubmitArgs),
    Groups(GroupsArgs),
    Reads(ReadsArgs),
    Payload(PayloadArgs),
    Catchup(CatchupArgs),
    Flame(FlameArgs),
}

impl Trial {
    /// Whether it measures the program `raft-node`. The other trials measure the library, and choose their own engines.
    pub fn runs_the_program(&self) -> bool {
        !matches!(self, Trial::Log(_) | Trial::Submit(_) | Trial::Groups(_))
    }

    /// Where it takes place.
    pub fn stage(&self) -> &Stage {
        match self {
            Trial::Writes(args) => &args.stage,
            Trial::Delay(args) => &args.stage,
            Trial::EtcdApi(args) => &args.stage,
            Trial::Log(args) => &args.stage,
            Trial::Keys(args) => &args.stage,
            Trial::Client(args) => &args.stage,
            Trial::Submit(args) => &args.stage,
            Trial::Groups(args) => &args.stage,
            Trial::Reads(args) => &args.stage,
            Trial::Payload(args) => &args.stage,
            Trial::Catchup(args) => &args.stage,
            Trial::Flame(args) => &args.stage,
        }
    }
}

/// Where a trial takes place.
#[derive(Clone, Debug, clap::Args)]
pub struct Stage {
    /// The `raft-node` program
    #[arg(long, value_name = "FILE")]
    pub program: PathBuf,
    /// Folder for everything that the nodes write; must be empty or absent, and is removed in the end. After a failure the logs are kept
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Folder for the JSON file
    #[arg(long, value_name = "DIR", default_value = "target/bench")]
    pub out: PathBuf,
    /// Keep data and logs of the nodes
    #[arg(long)]
    pub keep: bool,
    /// Storage engine of the nodes' logs [default: the nodes' default]
    #[arg(long, value_parser = ENGINES)]
    pub engine: Option<String>,
    /// Compare with the JSON file of an earlier run of the same trial
    #[arg(long, value_name = "FILE", value_parser = file)]
    pub baseline: Option<PathBuf>,
}

impl Stage {
    /// The stage for the cluster of a `rival`. `None` for etcd, which does not run our program.
    pub fn of(&self, rival: &Rival) -> Option<Stage> {
        match rival {
            Rival::Build { program, .. } => Some(Stage { program: program.clone(), ..self.clone() }),
            Rival::Engine(engine) => Some(Stage { engine: Some((*engine).to_owned()), ..self.clone() }),
            Rival::Etcd => None,
        }
    }
}

/// Parses the path of a file that must exist.
fn file(text: &str) -> Result<PathBuf, String> {
    Path::new(text).canonicalize().map_err(|error| error.to_string())
}

/// Parses a number of seconds.
fn positive(text: &str) -> Result<f64, String> {
    let value: f64 = text.parse().map_err(|error| format!("{error}"))?;
    if value > 0.0 && value <= 86_400.0 { Ok(value) } else { Err("must be more than 0 and at most a day".to_owned()) }
}

/// Parses the bytes of a value.
fn value_size(text: &str) -> Result<usize, String> {
    let value: usize = text.parse().map_err(|error| format!("{error}"))?;
    let limit = MAX_VALUE_BYTES;
    if value <= limit { Ok(value) } else { Err(format!("the store takes at most {limit} bytes")) }
}
