//! The flags of each trial. Their comments are the text of `--help`.

use std::path::PathBuf;

use clap::ValueEnum as _;

use super::{Delay, Link, Rival, Stage, positive, value_size};

/// Measures puts: closed loops with several numbers of clients, then open loops at fixed rates.
///
/// In an open loop, latency counts from when a request was due. Without --quick it takes about four minutes.
#[derive(Debug, clap::Args)]
pub struct WritesArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Another cluster to measure in turn: `etcd`, `journal`, or a `raft-node` program as NAME=FILE. May be given several
    /// times
    #[arg(long, value_name = "WHAT", value_parser = Rival::parse)]
    pub against: Vec<Rival>,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: u64,
    /// Fewer and shorter rounds
    #[arg(long)]
    pub quick: bool,
    /// Numbers of clients of the closed loops
    #[arg(long, value_delimiter = ',', value_name = "N,N,...", default_value = "1,16,64,256",
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub clients: Vec<u32>,
    /// Seconds for which each round measures a load [default: 5; with --quick: 1.5]
    #[arg(long, value_parser = positive)]
    pub seconds: Option<f64>,
    /// Rounds [default: 5; with --quick: 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub repetitions: Option<u32>,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
    /// Number of keys that are written, at random
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    pub keys: u64,
    /// Connections to the leader, at most; a measurement uses no more than it has clients
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub connections: u32,
    /// Requests a second of a single open loop; 0: none [default: several, at shares of what the closed loops reach]
    #[arg(long)]
    pub rate: Option<u64>,
}

/// Makes flame graphs of the leader and of a follower, and names what costs most (1 minute; needs perf and inferno)
#[derive(Debug, clap::Args)]
pub struct FlameArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', value_name = "N,N,...", default_value = "1,64,256",
          value_parser = clap::value_parser!(u32).range(1..=16_000))]
    pub clients: Vec<u32>,
    /// Seconds of each profile
    #[arg(long, default_value_t = 10.0)]
    pub seconds: f64,
    /// Samples a second of each running thread
    #[arg(long, default_value_t = 499, value_parser = clap::value_parser!(u32).range(10..=5000))]
    pub frequency: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
    /// Keys that are written
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,
}

/// Reads beside writes, in turn: ReadIndex, by a lease, at followers, stale, and mixed with writes (4 minutes)
///
/// The nodes have leases; a read that asks for ReadIndex makes no use of them.
#[derive(Debug, clap::Args)]
pub struct ReadsArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,16,256,1024", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    pub clients: Vec<u32>,
    /// Seconds that each repetition measures
    #[arg(long, default_value_t = 0.7, value_parser = positive)]
    pub seconds: f64,
    /// Repetitions of each kind with each number of clients; all take turns, since a machine changes from minute to minute more than within a second
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(2..=1000))]
    pub repetitions: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub keys: u64,
    /// Connections, at most; a measurement uses no more than it has clients
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub connections: u32,
    /// Compare the reads with those of another cluster instead of with writes: `etcd`, or a `raft-node` program as FILE or
    /// NAME=FILE (7 minutes)
    #[arg(long, value_name = "WHAT", value_parser = Rival::parse_program)]
    pub against: Option<Rival>,
}

/// The client that programs use, with 1 to 4096 tasks, beside the load generator's own requests (3 minutes)
#[derive(Debug, clap::Args)]
pub struct ClientArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Numbers of tasks, each with one request under way
    #[arg(long, value_delimiter = ',', default_value = "1,16,256,4096", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    pub tasks: Vec<u32>,
    /// Seconds that each repetition measures
    #[arg(long, default_value_t = 0.7, value_parser = positive)]
    pub seconds: f64,
    /// Repetitions of each kind with each number of tasks; all take turns
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(2..=1000))]
    pub repetitions: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
    /// Most clients of the kind "many clients", each with its own connection and session; otherwise all tasks share one
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub connections: u32,
    /// Only the kinds with these names, separated by semicolons, for example to profile one [default: puts and gets]
    #[arg(long, value_delimiter = ';')]
    pub only: Vec<ClientKind>,
}

impl ClientArgs {
    /// The kinds that are measured.
    pub fn kinds(&self) -> Vec<ClientKind> {
        // These two would change the cost of the others: after frequent scans the store keeps its buffer in order.
        let on_request = [ClientKind::CasCasDelete, ClientKind::Scans];
        let is_wanted = |kind: &ClientKind| {
            if self.only.is_empty() { !on_request.contains(kind) } else { self.only.contains(kind) }
        };
        ClientKind::value_variants().iter().copied().filter(is_wanted).collect()
    }
}

/// A kind of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ClientKind {
    #[value(name = "puts, load generator")]
    GeneratorPuts,
    #[value(name = "puts, no session")]
    PutsWithoutSession,
    Puts,
    #[value(name = "puts, many clients", alias = "many-clients")]
    PutsOfManyClients,
    #[value(name = "gets, load generator")]
    GeneratorGets,
    Gets,
    #[value(name = "cas+cas+delete")]
    CasCasDelete,
    Scans,
}

impl ClientKind {
    /// Its name on the command line and in tables.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no kind is skipped").get_name().to_owned()
    }
}

/// `Replica::submit` at the leader and at a follower, and `Remote::submit`, beside proposed bytes; and during snapshots (3 minutes)
#[derive(Debug, clap::Args)]
pub struct SubmitArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Tasks that each wait for one write after another
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub tasks: u32,
    /// Seconds of each measurement
    #[arg(long, default_value_t = 3.0, value_parser = positive)]
    pub seconds: f64,
    /// Measurements of each way, after one to warm up
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(2..=1000))]
    pub repetitions: u32,
    /// Let the application use the agreed time
    #[arg(long)]
    pub time: bool,
    /// Megabytes of the state whose snapshots are timed; the process takes up to five times as much memory
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=4000))]
    pub state_mb: u32,
}

/// Durable appends to a log of each engine, beside a plain file (half a minute)
#[derive(Debug, clap::Args)]
pub struct LogArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Numbers of entries that are appended together
    #[arg(long, value_delimiter = ',', default_value = "1,16,256", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub entries: Vec<u64>,
    /// Turns of each log with each number of entries
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(2..=100_000))]
    pub turns: u32,
    /// Bytes of an entry's command
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
}

/// Has a follower catch up by a snapshot while clients write: rate, time, latency of the writes (4 to 8 minutes for a GiB)
///
/// With `--mode wiped` the follower loses its disk. It comes back with an empty one and is refused, is removed, started
/// anew, and added, and needs a snapshot. With `--mode behind` it was away while all of the state was written, and gets
/// that from the leader's log.
#[derive(Debug, clap::Args)]
#[command(mut_arg("mbit", |link| link.conflicts_with_all(["round_trip", "loss"])))]
pub struct CatchupArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Size of the state in GiB; needs ten times as much on the disk
    #[arg(long, default_value_t = 1.0)]
    pub gib: f64,
    /// Bytes of a value in the state. With small ones it has more keys, and the nodes have more to compact
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u32).range(64..=65_536))]
    pub state_value_size: u32,
    /// Write the keys of the state in no order. Small values need compactions then, and hardly any if their keys ascend
    #[arg(long)]
    pub scattered: bool,
    /// Writes a second, throughout the trial; 0 shows how fast an idle cluster is
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(0..=1_000_000))]
    pub rate: u64,
    /// Bytes of a value in these writes
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
    /// The clients read these values instead, by `ReadIndex` at the leader, and write nothing
    #[arg(long)]
    pub reads: bool,
    /// Why the follower lacks the state
    #[arg(long, value_enum, default_value = "wiped")]
    pub mode: CatchupMode,
    /// Seconds of each quiet phase, in which latency is measured while nothing else happens: before, with the follower
    /// away, and afterwards
    #[arg(long, default_value_t = 30.0)]
    pub quiet: f64,
    /// Seconds of rest after the state was written: a host may slow down a machine for a minute or two after it has
    /// written gigabytes
    #[arg(long, default_value_t = 0.0)]
    pub settle: f64,
    /// Bytes that the follower gets in a second while clients write, at most (`snapshot.max_bytes_per_second` and
    /// `raft.catch_up_bytes_per_second`) [default: the nodes']
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub max_bytes_per_second: Option<u64>,
    #[command(flatten)]
    pub link: Link,
    #[command(flatten)]
    pub delay: Delay,
    /// Folder on another disk, in which the follower has its data when it comes back, as on a machine of its own.
    /// `/dev/shm` stands in for a second disk [default: beside the others]
    #[arg(long, value_name = "DIR")]
    pub follower_dir: Option<PathBuf>,
}

/// Why the follower lacks the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum CatchupMode {
    /// Its disk was lost: it is refused until it has been removed and added anew
    Wiped,
    /// It was away while the state was written
    Behind,
}

/// How each point of a curve is measured.
#[derive(Clone, Debug, clap::Args)]
pub struct Extent {
    /// Numbers of clients, one line of the curve each
    #[arg(long, value_delimiter = ',', default_value = "1,64", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    pub clients: Vec<u32>,
    /// Seconds that each repetition measures
    #[arg(long, default_value_t = 0.7, value_parser = positive)]
    pub seconds: f64,
    /// Repetitions of each measurement; all points take turns
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub repetitions: u32,
    /// Connections, at most; a measurement uses no more than it has clients
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub connections: u32,
}

/// Writes with values of 16 B to 64 KiB, with 1 and 64 clients: from where on bytes cost more than writes do (2 minutes)
#[derive(Debug, clap::Args)]
pub struct PayloadArgs {
    #[command(flatten)]
    pub stage: Stage,
    #[command(flatten)]
    pub extent: Extent,
    /// Bytes of a value
    #[arg(long, value_delimiter = ',', default_value = "16,256,1024,4096,16384,65536")]
    pub sizes: Vec<usize>,
}

/// Writes to 10 000 keys and up to 3 million, with 256 clients: what it costs that the state is written out and compacted meanwhile (4 minutes)
///
/// Each repetition fills a new cluster. With much fewer --seconds, nothing is compacted during a measurement.
#[derive(Debug, clap::Args)]
#[command(mut_arg("clients", |clients| clients.default_value("256")))]
#[command(mut_arg("seconds", |seconds| seconds.default_value("20")))]
#[command(mut_arg("repetitions", |repetitions| repetitions.default_value("2")))]
pub struct KeysArgs {
    #[command(flatten)]
    pub stage: Stage,
    #[command(flatten)]
    pub extent: Extent,
    /// Numbers of keys, from the smallest to the largest
    #[arg(long = "keys", value_name = "KEYS", value_delimiter = ',', default_value = "10000,100000,1000000,3000000",
          value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub counts: Vec<u64>,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
}

/// Many groups in three processes: what an idle one costs, and how load spreads over 1, 10, 100 and 1000 of them (6 minutes)
///
/// Then the same for typed shards, beside one `Replica`.
///
/// What follows `--` is for the program that measures: `-- --idle 200 --seconds 3`, say; `-- --help` lists what there is.
#[derive(Debug, clap::Args)]
pub struct GroupsArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// How often everything is measured, one after the other: the medians count
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub repetitions: u32,
    /// The program `raft-groups`
    #[arg(long, value_name = "FILE")]
    pub example: PathBuf,
    /// Arguments for that program
    #[arg(last = true)]
    pub rest: Vec<String>,
}

/// Measures writes over a delayed link between the nodes, and a follower that catches up over it.
///
/// The loads are a lone small put, many puts of 8 KiB, and a lone put of 1 MB. Without loss and with at least three
/// nodes, a follower then misses 32 MB. All clusters have their default settings, and clients write at the leader.
#[derive(Debug, clap::Args)]
pub struct DelayArgs {
    #[command(flatten)]
    pub stage: Stage,
    #[command(flatten)]
    pub delay: Delay,
    /// Another cluster to measure in turn: `etcd`, or a `raft-node` program as NAME=FILE. May be given several times
    #[arg(long, value_name = "WHAT", value_parser = Rival::parse_program)]
    pub against: Vec<Rival>,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(2..=9))]
    pub nodes: u64,
    /// Instead of the usual loads, puts by these numbers of clients [with --value-size: 1,64]
    #[arg(long, value_delimiter = ',', value_name = "N,N,...", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    pub clients: Vec<u32>,
    /// Instead of the usual loads, puts of so many bytes [with --clients: 256]
    #[arg(long, value_parser = value_size)]
    pub value_size: Option<usize>,
    /// Fewer and shorter rounds
    #[arg(long)]
    pub quick: bool,
    /// Seconds for which each round measures a load [default: 3; with --quick: 1.5]
    #[arg(long, value_parser = positive)]
    pub seconds: Option<f64>,
    /// Rounds [default: 3; with --quick: 2]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub repetitions: Option<u32>,
}

/// etcd's API, in turn with etcd 3.5: lists, ranges, gets, puts, watchers, and Kubernetes' compare-and-put (over 10 minutes)
#[derive(Debug, clap::Args)]
pub struct EtcdApiArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Fewer keys and rounds
    #[arg(long)]
    pub quick: bool,
    /// Numbers of keys of 1 KiB, each in new clusters [default: 100000,1000000; with --quick: 10000]
    #[arg(long, value_delimiter = ',', value_name = "N,N,...", value_parser = clap::value_parser!(u32).range(1000..=100_000_000))]
    pub keys: Vec<u32>,
    /// Only these loads
    #[arg(long, value_delimiter = ',', value_name = "LOAD,...")]
    pub only: Vec<EtcdLoad>,
    /// Seconds that each round measures; watchers get twice as many, and a list is read to its end
    #[arg(long, default_value_t = 1.0, value_parser = positive)]
    pub seconds: f64,
    /// Rounds of each load [default: 5; with --quick: 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..=1000))]
    pub rounds: Option<u32>,
    /// Most keys of one list. etcd counts all the remaining ones for each page, so its time grows with their square
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub list_keys: u32,
    /// Puts a second while the watchers are measured
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub rate: u32,
    /// Send all requests to the leader, instead of to all nodes in turn
    #[arg(long)]
    pub at_leader: bool,
    /// Drop a cluster's files from the page cache before each round, instead of reading them
    #[arg(long)]
    pub cold: bool,
    /// The etcd program [default: 3.5, which is installed if need be]
    #[arg(long, value_name = "FILE")]
    pub etcd: Option<PathBuf>,
}

impl EtcdApiArgs {
    /// The numbers of keys, each for new clusters.
    pub fn sizes(&self) -> &[u32] {
        match (self.keys.is_empty(), self.quick) {
            (false, _) => &self.keys,
            (true, false) => &[100_000, 1_000_000],
            (true, true) => &[10_000],
        }
    }

    /// Rounds of each load.
    pub fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.quick { 3 } else { 5 })
    }
}

/// What is asked of a cluster, in the order of a run. The reads come first: they expect the first values, and the
/// memory that they are measured with does not depend on how many writes each side has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum EtcdLoad {
    /// Lists in pages of 500 keys
    List,
    /// Linearizable gets, 256 clients
    Get,
    /// Ranges of 100 keys, 16 clients
    Range,
    /// The same at a revision since which each key has changed three times
    OldRange,
    /// Puts of 256 bytes, one client
    LonePut,
    /// 1000 watchers, and puts at a fixed rate
    Watch,
    /// Puts of 256 bytes, 256 clients
    Put,
    /// The same beside 5000 watchers of other prefixes
    PrefixWatchers,
    /// Kubernetes' compare-and-put of 2 KiB, 256 clients
    Cas,
    /// The same, while a watcher at each node takes all events with their previous values
    WatchedCas,
    /// Puts of 100 KiB, 16 clients
    LargePut,
}

impl EtcdLoad {
    /// Its name in tables.
    pub fn name(self) -> &'static str {
        match self {
            EtcdLoad::List => "list, pages of 500",
            EtcdLoad::Get => "get, 256 clients",
            EtcdLoad::Range => "range of 100, 16 clients",
            EtcdLoad::OldRange => "old range of 100, 16 clients",
            EtcdLoad::LonePut => "put, 1 client",
            EtcdLoad::Watch => "events, 1000 watchers",
            EtcdLoad::Put => "put, 256 clients",
            EtcdLoad::PrefixWatchers => "put, beside 5000 watchers of prefixes",
            EtcdLoad::Cas => "compare-and-put, 256 clients",
            EtcdLoad::WatchedCas => "compare-and-put, watched",
            EtcdLoad::LargePut => "put of 100 KiB, 16 clients",
        }
    }
}
