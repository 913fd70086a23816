//! The flags of each trial. Their comments are the text of `--help`.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum as _;

use super::{Delay, Link, MAX_VALUE_BYTES, Rival, Stage, positive, value_size};

/// Kills or pauses the leader again and again: time to the next acknowledged write (7 minutes)
///
/// Some clients write all the time; like any program with this client they look for the next leader by themselves, and repeat what got no reply. The time counts
/// from the kill to the first acknowledgement of a write that began when the process was gone. Then the dead node is started again and catches up before the next one is killed.
/// With `--mode pause` the leader only stands still (SIGSTOP) until others have written: it keeps its connections, and believes that it leads when it wakes.
#[derive(Debug, clap::Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Number of times, with each setting of the timeouts
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub kills: u32,
    /// What happens to the leader
    #[arg(long, value_enum, default_value = "kill")]
    pub mode: FailoverMode,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    pub nodes: u64,
    /// Clients that write
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
    /// Timeouts of the nodes
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["default", "lan"])]
    pub timeouts: Vec<Timeouts>,
}

/// What happens to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum FailoverMode {
    /// Its process is killed
    Kill,
    /// Its process stands still for a while
    Pause,
}

/// Timeouts of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Timeouts {
    /// The defaults of a node
    Default,
    /// 50 ms between heartbeats, elections after 150 to 300 ms; clients give up a silent node after 150 ms
    Lan,
}

impl Timeouts {
    /// The section for the configuration files of the nodes.
    pub fn settings(self) -> &'static str {
        match self {
            Timeouts::Default => "",
            Timeouts::Lan => "[raft]\nelection_timeout_ms = 150\nheartbeat_interval_ms = 50\n",
        }
    }

    /// After how long a client gives up a node of which it hears nothing: in a LAN it need not wait longer than the nodes do.
    pub fn silence(self, usual: Duration) -> Duration {
        match self {
            Timeouts::Default => usual,
            Timeouts::Lan => Duration::from_millis(150),
        }
    }

    /// Its name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Timeouts::Default => "default",
            Timeouts::Lan => "lan",
        }
    }
}

/// Hands leadership over under 64 clients: how long writes pause, and whether one fails (1 minute)
#[derive(Debug, clap::Args)]
pub struct TransferArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Number of transfers
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub transfers: u32,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(2..=9))]
    pub nodes: u64,
    /// Clients that write
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
}

/// Offers four times what the cluster can do: what it still serves, its memory, elections (1 minute)
///
/// Requests come by the clock, on many connections. One that is due while very many are in flight, or while the
/// connection backs off after a refusal, is not sent, as by a client that gives up because it would have to wait too
/// long; it counts as offered.
#[derive(Debug, clap::Args)]
pub struct OverloadArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: u64,
    /// Numbers of clients with which the best throughput is looked for
    #[arg(long, value_delimiter = ',', default_value = "64,256,1024,4096", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub clients: Vec<u32>,
    /// The load, as a multiple of the best throughput
    #[arg(long, default_value_t = 4.0)]
    pub times: f64,
    /// Connections under overload
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub connections: u32,
    /// Seconds of each measurement of the best; the overload lasts four times as long
    #[arg(long, default_value_t = 5.0, value_parser = positive)]
    pub seconds: f64,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
}

/// Holds up an fsync of the leader for 2 s: time until writes go on (half a minute; needs strace)
#[derive(Debug, clap::Args)]
pub struct StallArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Number of stalls
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub stalls: u32,
    /// Length of a stall, in milliseconds
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    pub millis: u64,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    pub nodes: u64,
    /// Clients that write
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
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
    /// Profile the library in one process instead, and openraft (2 minutes; compiles openraft)
    #[arg(long, conflicts_with_all = ["value_size", "keys"])]
    pub library: bool,
    /// The program that --library profiles: the benchmark `library` of this workspace
    #[arg(long, value_name = "FILE")]
    pub benchmark: Option<PathBuf>,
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
    #[value(name = "puts, many clients")]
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

/// 100 and 800 clients with connections of their own start at once, are idle, and lose their leader (2 minutes)
///
/// Each client has its own socket, connections and session. In the end they follow a transfer of leadership.
#[derive(Debug, clap::Args)]
pub struct FleetArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Numbers of clients. They share one thread, so with thousands it is mostly that thread that is measured
    #[arg(long, value_delimiter = ',', default_value = "100,800", value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub clients: Vec<u32>,
    /// Repetitions with each number, each with a new cluster
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub repetitions: u32,
}

/// How long each stage of a write takes at the leader and at a follower, with 1 and 64 clients (half a minute)
///
/// A node times one write after the other. The figures are over all writes that it has timed since its start.
#[derive(Debug, clap::Args)]
pub struct StagesArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,64", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    pub clients: Vec<u32>,
    /// Seconds with each number of clients
    #[arg(long, default_value_t = 5.0, value_parser = positive)]
    pub seconds: f64,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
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

/// The logs of 1 and 1000 groups alone, with each engine: bytes written for each byte appended, and room on the disk
#[derive(Debug, clap::Args)]
pub struct SpaceArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Numbers of busy groups
    #[arg(long, value_delimiter = ',', default_value = "1,1000", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub groups: Vec<u64>,
    /// GiB of entries, in all groups together
    #[arg(long, default_value_t = 1.0)]
    pub gib: f64,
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

/// Kills nodes with a long log: memory, and time until they serve again (1 minute for a million entries)
///
/// The log is never compacted while it is filled. First one follower is killed, then all nodes at once.
/// Each log has a cluster of its own.
#[derive(Debug, clap::Args)]
pub struct RestartArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// The logs: `ENTRIESxBYTES` of a value, several of them separated by commas
    #[arg(long, value_delimiter = ',', value_name = "NxB,...", default_value = "1000000x16", value_parser = log_size)]
    pub logs: Vec<LogSize>,
    /// How often each restart is measured
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub times: u32,
}

/// How long a log is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSize {
    pub entries: u64,
    /// Bytes of the value in each of them.
    pub value_size: usize,
}

impl std::fmt::Display for LogSize {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}x{}", self.entries, self.value_size)
    }
}

/// Parses `ENTRIESxBYTES`.
pub fn log_size(text: &str) -> Result<LogSize, String> {
    let log = text
        .split_once('x')
        .and_then(|(entries, size)| Some(LogSize { entries: entries.parse().ok()?, value_size: size.parse().ok()? }));
    let limit = MAX_VALUE_BYTES;
    log.filter(|log| (1..=100_000_000).contains(&log.entries) && log.value_size <= limit)
        .ok_or_else(|| format!("must be ENTRIESxBYTES, with 1 to 100000000 entries of values of at most {limit} bytes"))
}

/// Writes new keys in no order at full load: rate and latency, second by second, once compactions set the pace (4 minutes)
#[derive(Debug, clap::Args)]
pub struct GrowthArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// GiB of keys and values that are written
    #[arg(long, default_value_t = 3.0)]
    pub gib: f64,
    /// Clients, which is requests in flight
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=16_000))]
    pub clients: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
    /// Nodes. One shows what a node does that need not share its processors with the others
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    pub nodes: u64,
    #[arg(long, value_name = "KEY=VALUE", help = "A line for [storage] in the nodes' files, like direct_io=false")]
    pub storage: Vec<String>,
}

/// Loads the cluster with more clients than it can serve at once: elections, and how long heartbeats take meanwhile (10 minutes)
#[derive(Debug, clap::Args)]
pub struct SaturationArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Length of the measurement in minutes
    #[arg(long, default_value_t = 10.0)]
    pub minutes: f64,
    /// Clients, which is requests in flight
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=16_000))]
    pub clients: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
}

/// Writes at a fixed rate while logs are purged: bytes on the disks for each byte proposed, and latency, minute by minute (an hour)
#[derive(Debug, clap::Args)]
pub struct AmplificationArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// Length of the measurement in minutes
    #[arg(long, default_value_t = 60.0)]
    pub minutes: f64,
    /// Writes a second
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub rate: u64,
    /// Seconds of an interval, for each of which there is a point [default: 60, or a twentieth of a run that is shorter than 20 minutes]
    #[arg(long)]
    pub interval: Option<f64>,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
    /// Keys that are written, at random
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub keys: u64,
    /// Entries after which a node makes its state durable and compacts its log (`snapshot.entries`)
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub snapshot_entries: u64,
    /// Entries that stay in the log then (`snapshot.keep_entries`)
    #[arg(long, default_value_t = 10_000)]
    pub keep_entries: u64,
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

/// Writes to clusters of 1, 3, 5 and 7 nodes, with 1 and 64 clients (1 minute)
#[derive(Debug, clap::Args)]
pub struct NodesArgs {
    #[command(flatten)]
    pub stage: Stage,
    #[command(flatten)]
    pub extent: Extent,
    /// Numbers of nodes
    #[arg(long = "nodes", value_name = "NODES", value_delimiter = ',', default_value = "1,3,5,7",
          value_parser = clap::value_parser!(u64).range(1..=31))]
    pub counts: Vec<u64>,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = value_size)]
    pub value_size: usize,
}

/// The program that measures.
#[derive(Debug, clap::Args)]
pub struct GroupsProgram {
    /// The program `raft-groups`
    #[arg(long, value_name = "FILE")]
    pub example: PathBuf,
    /// Arguments for that program
    #[arg(last = true)]
    pub rest: Vec<String>,
}

/// Many groups in three processes: what an idle one costs, and how load spreads over 1, 10, 100 and 1000 of them (3 minutes)
///
/// What follows `--` is for the program that measures: `-- --idle 200 --seconds 3`, say; `-- --help` lists what there is.
#[derive(Debug, clap::Args)]
pub struct GroupsArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// How often everything is measured, one after the other: the medians count
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub repetitions: u32,
    #[command(flatten)]
    pub program: GroupsProgram,
}

/// Writes proposed inside the leader's process, as by a program that embeds the library, with 1 to 1024 clients (3 minutes)
///
/// What follows `--` is for the program that measures, as with `groups`.
#[derive(Debug, clap::Args)]
pub struct EmbeddedArgs {
    #[command(flatten)]
    pub stage: Stage,
    #[command(flatten)]
    pub program: GroupsProgram,
}

/// A node with 1, 100 or 1000 groups is killed, misses many writes and comes back: memory, time, latency (20 minutes)
///
/// What follows `--` is for the program that measures, as with `groups`.
#[derive(Debug, clap::Args)]
pub struct AbsenceArgs {
    #[command(flatten)]
    pub stage: Stage,
    /// GiB of commands that the node misses, in all groups together; needs six times as much on the disk
    #[arg(long, default_value_t = 1.0)]
    pub gib: f64,
    /// How often everything is measured, one after the other: the medians count
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub repetitions: u32,
    #[command(flatten)]
    pub link: Link,
    #[command(flatten)]
    pub program: GroupsProgram,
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

/// etcd's API, in turn with etcd 3.5: lists, gets, puts, watchers, and Kubernetes' compare-and-put (8 minutes)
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
    /// Puts of 256 bytes, one client
    LonePut,
    /// 1000 watchers, and puts at a fixed rate
    Watch,
    /// Puts of 256 bytes, 256 clients
    Put,
    /// Kubernetes' compare-and-put of 2 KiB, 256 clients
    Cas,
    /// The same, while a watcher at each node takes all events with their previous values
    WatchedCas,
}

impl EtcdLoad {
    /// Its name in tables.
    pub fn name(self) -> &'static str {
        match self {
            EtcdLoad::List => "list, pages of 500",
            EtcdLoad::Get => "get, 256 clients",
            EtcdLoad::LonePut => "put, 1 client",
            EtcdLoad::Watch => "events, 1000 watchers",
            EtcdLoad::Put => "put, 256 clients",
            EtcdLoad::Cas => "compare-and-put, 256 clients",
            EtcdLoad::WatchedCas => "compare-and-put, watched",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_so_many_entries_of_so_many_bytes() {
        assert_eq!(log_size("270000x4096"), Ok(LogSize { entries: 270_000, value_size: 4096 }));
        for bad in ["", "5", "x5", "0x16", "5x", "1x999999999", "5x16x2"] {
            assert!(log_size(bad).is_err(), "{bad}");
        }
    }
}
