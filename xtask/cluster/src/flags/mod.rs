//! The command line of the benchmarks' trials, which the load generator `raft-load` carries out.

#![allow(missing_docs, reason = "comments here become the text of `--help`, and a flattened field has none of its own")]

mod trials;

use std::path::PathBuf;

pub use self::trials::*;
use crate::network;

/// Name of this build in comparisons.
pub const OURS: &str = "this build";
/// Most bytes of a value in the store. This crate cannot import the store's constant, so a test of the benchmarks
/// compares the two.
pub const MAX_VALUE_BYTES: usize = (8 << 20) - (8 << 10);

/// Which trial.
#[derive(Debug, clap::Subcommand)]
pub enum Trial {
    Failover(FailoverArgs),
    Flame(FlameArgs),
    Catchup(CatchupArgs),
    Delay(DelayArgs),
    Transfer(TransferArgs),
    Overload(OverloadArgs),
    Stall(StallArgs),
    Restart(RestartArgs),
    Saturation(SaturationArgs),
    Growth(GrowthArgs),
    Reads(ReadsArgs),
    Client(ClientArgs),
    EtcdApi(EtcdApiArgs),
    Fleet(FleetArgs),
    Stages(StagesArgs),
    Payload(PayloadArgs),
    Keys(KeysArgs),
    Log(LogArgs),
    Space(SpaceArgs),
    Nodes(NodesArgs),
    Groups(GroupsArgs),
    Embedded(EmbeddedArgs),
    Absence(AbsenceArgs),
    Amplification(AmplificationArgs),
}

impl Trial {
    /// Where it takes place.
    pub fn stage(&self) -> &Stage {
        match self {
            Trial::Failover(args) => &args.stage,
            Trial::Flame(args) => &args.stage,
            Trial::Catchup(args) => &args.stage,
            Trial::Delay(args) => &args.stage,
            Trial::Transfer(args) => &args.stage,
            Trial::Overload(args) => &args.stage,
            Trial::Stall(args) => &args.stage,
            Trial::Restart(args) => &args.stage,
            Trial::Saturation(args) => &args.stage,
            Trial::Growth(args) => &args.stage,
            Trial::Reads(args) => &args.stage,
            Trial::Client(args) => &args.stage,
            Trial::EtcdApi(args) => &args.stage,
            Trial::Fleet(args) => &args.stage,
            Trial::Stages(args) => &args.stage,
            Trial::Payload(args) => &args.stage,
            Trial::Keys(args) => &args.stage,
            Trial::Log(args) => &args.stage,
            Trial::Space(args) => &args.stage,
            Trial::Nodes(args) => &args.stage,
            Trial::Groups(args) => &args.stage,
            Trial::Embedded(args) => &args.stage,
            Trial::Absence(args) => &args.stage,
            Trial::Amplification(args) => &args.stage,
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
    #[arg(long, value_parser = ["rocksdb", "journal"])]
    pub engine: Option<String>,
    /// Compare with the JSON file of an earlier run of the same trial
    #[arg(long, value_name = "FILE")]
    pub baseline: Option<PathBuf>,
}

/// Flags that describe the link.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Delay {
    /// Round trip between any two nodes in milliseconds, half of it in each direction. Clients have no delay
    #[arg(long = "delay", value_name = "MS", value_parser = network::round_trip, allow_negative_numbers = true)]
    pub round_trip: Option<f64>,
    /// Percentage of the packets between nodes that are lost, in each direction
    #[arg(long, value_name = "PERCENT", value_parser = network::loss, allow_negative_numbers = true)]
    pub loss: Option<f64>,
}

impl Delay {
    /// Whether there is such a link.
    pub fn is_given(self) -> bool {
        self.round_trip.is_some() || self.loss.is_some()
    }

    /// Whether the link loses packets.
    pub fn is_lossy(self) -> bool {
        self.loss.is_some_and(|percent| percent > 0.0)
    }

    /// What the link is, for a report; `None` on loopback.
    pub fn description(self) -> Option<String> {
        let (millis, percent) = (self.round_trip.unwrap_or(0.0), self.loss.unwrap_or(0.0));
        self.is_given().then(|| format!("{millis} ms round trip between nodes, {percent} % loss in each direction"))
    }
}

/// Another cluster to compare with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rival {
    Etcd,
    Build { name: String, program: PathBuf },
}

impl Rival {
    /// Parses a value of `--against`.
    pub fn parse(text: &str) -> Result<Rival, String> {
        match text.split_once('=') {
            None if text == "etcd" => Ok(Rival::Etcd),
            Some((name, file)) if !["", OURS].contains(&name) && !file.is_empty() => {
                Ok(Rival::Build { name: name.to_owned(), program: file.into() })
            }
            _ => Err("must be etcd, or NAME=FILE".to_owned()),
        }
    }
}

/// Parses a number of seconds.
pub fn positive(text: &str) -> Result<f64, String> {
    let value: f64 = text.parse().map_err(|error| format!("{error}"))?;
    if value > 0.0 && value <= 86_400.0 { Ok(value) } else { Err("must be more than 0 and at most a day".to_owned()) }
}

/// Parses the bytes of a value.
pub fn value_size(text: &str) -> Result<usize, String> {
    let value: usize = text.parse().map_err(|error| format!("{error}"))?;
    let limit = MAX_VALUE_BYTES;
    if value <= limit { Ok(value) } else { Err(format!("the store takes at most {limit} bytes")) }
}
