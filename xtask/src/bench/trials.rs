//! Trials, such as `cargo xtask bench failover`: something happens to a cluster, and what its clients notice is
//! measured.
//!
//! The load generator does the measuring. This module calls it for each trial.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, bail};

use super::delay::Delay;
use super::link::Link;
use super::rival::Rival;
use super::{needs, numbers, program};
use crate::{pgo, signals, workspace};

/// Flags that all trials have.
#[derive(clap::Args)]
pub(super) struct Common {
    /// Keep the folder with data and logs of the nodes
    #[arg(long)]
    keep: bool,
    /// Measure the profile-guided build of raft-node (`cargo xtask pgo`)
    #[arg(long)]
    pgo: bool,
    /// Compare with the JSON file of an earlier run of the same kind
    #[arg(long, value_name = "FILE", value_parser = file)]
    baseline: Option<PathBuf>,
    /// Further arguments for the load generator: `raft-load NAME --help` lists them
    #[arg(last = true)]
    rest: Vec<String>,
}

/// An absolute path, since the load generator runs in another folder.
fn file(text: &str) -> Result<PathBuf, String> {
    Path::new(text).canonicalize().map_err(|error| error.to_string())
}

/// A rival for reads, which do not go through the log.
fn reader(text: &str) -> Result<Rival, String> {
    match Rival::parse(text)? {
        Rival::Engine(_) => Err("must be etcd or a program: reads do not depend on the engine of the log".to_owned()),
        rival => Ok(rival),
    }
}

impl Common {
    /// No flags but further arguments for the load generator, separated by spaces.
    fn with(rest: &str) -> Common {
        Common { keep: false, pgo: false, baseline: None, rest: rest.split_whitespace().map(str::to_owned).collect() }
    }
}

/// Flags for trials that are run a second time, with the logs in a journal.
const JOURNAL: &str = "--engine journal";
/// Writes a second while a follower catches up.
const CATCHUP_RATE: u64 = 500;

/// A measurement of the load generator.
#[derive(clap::Subcommand)]
pub(super) enum Trial {
    /// Kills or pauses the leader again and again: time to the next acknowledged write (7 minutes)
    Failover {
        /// Number of failures, with the default timeouts and again with those for a LAN
        #[arg(long, default_value_t = 100)]
        kills: u32,
        /// What happens to the leader: `kill`, its process is killed; `pause`, it stands still until others have written
        #[arg(long, default_value = "kill")]
        mode: String,
        #[command(flatten)]
        common: Common,
    },
    /// Hands leadership over under 64 clients: how long writes pause, and whether one fails (1 minute)
    Transfer {
        /// Number of transfers
        #[arg(long, default_value_t = 100)]
        transfers: u32,
        #[command(flatten)]
        common: Common,
    },
    /// Offers four times what the cluster can do: what it still serves, its memory, elections (1 minute)
    Overload {
        #[command(flatten)]
        common: Common,
    },
    /// Holds up an fsync of the leader for 2 s: time until writes go on (half a minute; needs strace)
    Stall {
        /// Number of stalls
        #[arg(long, default_value_t = 5)]
        stalls: u32,
        #[command(flatten)]
        common: Common,
    },
    /// Loads the cluster with more clients than it can serve at once: elections, and how long heartbeats take meanwhile (10 minutes)
    Saturation {
        /// Length of the measurement in minutes
        #[arg(long, default_value_t = 10.0)]
        minutes: f64,
        #[command(flatten)]
        common: Common,
    },
    /// Writes new keys in no order at full load: rate and latency, second by second, once compactions set the pace (4 minutes)
    Growth {
        /// GiB of keys and values that are written
        #[arg(long, default_value_t = 3.0)]
        gib: f64,
        #[command(flatten)]
        common: Common,
    },
    /// Makes flame graphs of the leader and of a follower, and names what costs most (1 minute; needs perf and inferno)
    Flame {
        /// Numbers of clients
        #[arg(long, value_delimiter = ',', value_name = "N,N,...", default_value = "1,64,256")]
        clients: Vec<u32>,
        /// Length of each profile in seconds
        #[arg(long, default_value_t = 10.0)]
        seconds: f64,
        /// Profile the library in one process instead, and openraft (2 minutes; compiles openraft)
        #[arg(long)]
        library: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Reads beside writes, in turn: ReadIndex, by a lease, at followers, stale, and mixed with writes (4 minutes)
    Reads {
        /// Numbers of clients
        #[arg(long, value_delimiter = ',', value_name = "N,N,...", default_value = "1,16,256,1024")]
        clients: Vec<u32>,
        /// Compare the reads with those of another cluster instead: `etcd`, or of a raft-node program, FILE or NAME=FILE
        /// (7 minutes)
        #[arg(long, value_name = "WHAT", value_parser = reader)]
        against: Option<Rival>,
        #[command(flatten)]
        common: Common,
    },
    /// The client that programs use, with 1 to 4096 tasks, beside the load generator's own requests (3 minutes)
    Client {
        #[command(flatten)]
        common: Common,
    },
    /// etcd's API, in turn with etcd 3.5: lists, gets, puts, watchers, and Kubernetes' compare-and-put (8 minutes)
    EtcdApi {
        /// Fewer keys and rounds (a minute or two)
        #[arg(long)]
        quick: bool,
        /// Numbers of keys of 1 KiB, each in new clusters [default: 100000,1000000; with --quick: 10000]
        #[arg(long, value_delimiter = ',', value_name = "N,N,...")]
        keys: Vec<u32>,
        /// Only these loads
        #[arg(long, value_delimiter = ',', value_name = "LOAD,...", value_parser = ["list", "get", "lone-put", "watch", "put", "cas"])]
        only: Vec<String>,
        /// Seconds that each round measures [default: 1]
        #[arg(long)]
        seconds: Option<f64>,
        /// Rounds of each load [default: 5; with --quick: 3]
        #[arg(long)]
        rounds: Option<u32>,
        #[command(flatten)]
        common: Common,
    },
    /// 100 and 800 clients with connections of their own start at once, are idle, and lose their leader (2 minutes)
    Fleet {
        #[command(flatten)]
        common: Common,
    },
    /// How long each stage of a write takes at the leader and at a follower, with 1 and 64 clients (half a minute)
    Stages {
        #[command(flatten)]
        common: Common,
    },
    /// Writes with values of 16 B to 64 KiB, with 1 and 64 clients: from where on bytes cost more than writes do (2 minutes)
    Payload {
        #[command(flatten)]
        common: Common,
    },
    /// Writes to 10 000 keys and up to 3 million, with 256 clients: what it costs that the state is written out and compacted meanwhile (4 minutes)
    Keys {
        /// Numbers of clients
        #[arg(long, value_delimiter = ',', value_name = "N,N,...", default_value = "256")]
        clients: Vec<u32>,
        /// Seconds for which each number of keys is measured; with much shorter ones, nothing is compacted meanwhile
        #[arg(long, default_value_t = 20.0)]
        seconds: f64,
        /// Clusters that are filled and measured, one after the other
        #[arg(long, default_value_t = 2)]
        repetitions: u32,
        #[command(flatten)]
        common: Common,
    },
    /// Durable appends to a log of each engine, beside a plain file (half a minute)
    Log {
        #[command(flatten)]
        common: Common,
    },
    /// The logs of 1 and 1000 groups alone, with each engine: bytes written for each byte appended, and room on the disk
    Space {
        #[command(flatten)]
        common: Common,
    },
    /// Writes to clusters of 1, 3, 5 and 7 nodes, with 1 and 64 clients (1 minute)
    Nodes {
        #[command(flatten)]
        common: Common,
    },
    /// Many groups in three processes: what an idle one costs, and how load spreads over 1, 10, 100 and 1000 of them (3 minutes)
    ///
    /// What follows `--` is for the program that measures: `-- --idle 200 --seconds 3`, say; `-- --help` lists what there is.
    Groups {
        /// How often everything is measured
        #[arg(long, default_value_t = 5)]
        repetitions: u32,
        #[command(flatten)]
        common: Common,
    },
    /// Writes proposed inside the leader's process, as by a program that embeds the library, with 1 to 1024 clients (3 minutes)
    ///
    /// What follows `--` is for the program that measures, as with `groups`.
    Embedded {
        #[command(flatten)]
        common: Common,
    },
    /// A node with 1, 100 or 1000 groups is killed, misses many writes and comes back: memory, time, latency (20 minutes)
    ///
    /// What follows `--` is for the program that measures, as with `groups`.
    Absence {
        /// GiB of commands that it misses, in all groups together; needs six times as much on the disk
        #[arg(long, default_value_t = 1.0)]
        gib: f64,
        /// How often everything is measured
        #[arg(long, default_value_t = 3)]
        repetitions: u32,
        #[command(flatten)]
        link: Link,
        #[command(flatten)]
        common: Common,
    },
    /// Writes at a fixed rate while logs are purged: bytes on the disks for each byte proposed, and latency, minute by minute (an hour)
    Amplification {
        /// Length of the measurement in minutes
        #[arg(long, default_value_t = 60.0)]
        minutes: f64,
        #[command(flatten)]
        common: Common,
    },
    /// Kills nodes with a long log: memory, and time until they serve again (1 minute for a million entries)
    Restart {
        /// Lengths of the logs: `ENTRIESxBYTES`, with the bytes of each value; several are separated by commas
        #[arg(long, value_name = "NxB,...", default_value = "1000000x16")]
        logs: String,
        #[command(flatten)]
        common: Common,
    },
    /// Has a follower catch up by a snapshot while clients write: rate, time, latency of the writes (4 to 8 minutes for a GiB)
    Catchup {
        /// Size of the state in GiB; needs ten times as much on the disk
        #[arg(long, default_value_t = 1.0)]
        gib: f64,
        /// Why the follower lacks the state: `wiped`, its disk was lost; `behind`, it was down
        #[arg(long, default_value = "wiped")]
        mode: String,
        /// Writes by clients meanwhile, per second; 0 shows how fast an idle cluster is
        #[arg(long, default_value_t = CATCHUP_RATE)]
        rate: u64,
        #[command(flatten)]
        link: Link,
        #[command(flatten)]
        delay: Delay,
        #[command(flatten)]
        common: Common,
    },
}

impl Trial {
    /// The curves over payload, nodes, groups, and the length of the log.
    pub(super) fn curves(quick: bool) -> Vec<Trial> {
        let short = if quick { "--seconds 0.5 --repetitions 2" } else { "" };
        let (repetitions, groups) = if quick { (1, "--idle 200") } else { (5, "") };
        let logs = if quick { "100000x16,1000000x16" } else { "100000x16,1000000x16,10000000x16,270000x4096" };
        vec![
            Trial::Payload { common: Common::with(short) },
            Trial::Nodes { common: Common::with(short) },
            Trial::Groups { repetitions, common: Common::with(groups) },
            Trial::Restart {
                logs: logs.to_owned(),
                common: Common::with(if quick { "--times 1" } else { "--times 2" }),
            },
        ]
    }

    /// The trials of `cargo xtask bench all`, in their order, without the [longest](Self::amplification).
    ///
    /// First come those that a disturbance would spoil most, last those that write gigabytes, after which a disk or a
    /// host may need minutes of rest.
    pub(super) fn all(quick: bool) -> Vec<Trial> {
        let failover = |kills, mode: &str| Trial::Failover { kills, mode: mode.to_owned(), common: Common::with("") };
        let flame =
            |library| Trial::Flame { clients: vec![1, 64, 256], seconds: 10.0, library, common: Common::with("") };
        let catchup = |mode: &str, rate, link, rest: &str| Trial::Catchup {
            gib: if quick { 0.25 } else { 1.0 },
            mode: mode.to_owned(),
            rate,
            link,
            delay: Delay::default(),
            common: Common::with(rest),
        };
        let mut all = vec![
            Trial::Stages { common: Common::with("") },
            Trial::reads(quick, None),
            Trial::reads(quick, Some(Rival::Etcd)),
            Trial::EtcdApi {
                quick,
                keys: Vec::new(),
                only: Vec::new(),
                seconds: None,
                rounds: None,
                common: Common::with(""),
            },
            Trial::Client { common: Common::with(if quick { "--repetitions 2" } else { "" }) },
            Trial::Fleet { common: Common::with(if quick { "--repetitions 1" } else { "" }) },
            flame(false),
            flame(true),
            failover(if quick { 10 } else { 100 }, "kill"),
            failover(if quick { 5 } else { 20 }, "pause"),
            Trial::Transfer { transfers: if quick { 20 } else { 100 }, common: Common::with("") },
            Trial::Stall { stalls: if quick { 2 } else { 5 }, common: Common::with("") },
            Trial::Overload { common: Common::with("") },
            Trial::Log { common: Common::with(if quick { "--turns 20" } else { "" }) },
            Trial::Embedded { common: Common::with(if quick { "--seconds 1" } else { "" }) },
        ];
        all.extend(Trial::curves(quick));
        all.extend([
            Trial::Keys {
                clients: vec![256],
                seconds: if quick { 5.0 } else { 20.0 },
                repetitions: if quick { 1 } else { 2 },
                common: Common::with(if quick { "--keys 10000,1000000" } else { "" }),
            },
            catchup("wiped", CATCHUP_RATE, Link::default(), ""),
            catchup("behind", CATCHUP_RATE, Link::of(200), ""),
            catchup("wiped", CATCHUP_RATE, Link::of(200), ""),
            catchup("wiped", CATCHUP_RATE, Link::default(), JOURNAL),
            catchup("wiped", 0, Link::default(), ""),
            Trial::Space { common: Common::with(if quick { "--gib 0.25" } else { "" }) },
            Trial::Absence {
                gib: if quick { 0.25 } else { 1.0 },
                repetitions: if quick { 1 } else { 3 },
                link: Link::default(),
                common: Common::with(""),
            },
            Trial::Restart {
                logs: if quick { "1000000x16" } else { "1000000x16,10000000x16" }.to_owned(),
                common: Common::with(JOURNAL),
            },
            Trial::Growth { gib: if quick { 0.5 } else { 3.0 }, common: Common::with("") },
            Trial::Saturation { minutes: if quick { 1.0 } else { 10.0 }, common: Common::with("") },
        ]);
        all
    }

    /// Reads beside writes, or beside those of a rival.
    pub(super) fn reads(quick: bool, against: Option<Rival>) -> Trial {
        let clients = if quick { vec![1, 256] } else { vec![1, 16, 256, 1024] };
        Trial::Reads { clients, against, common: Common::with("") }
    }

    /// Whether it needs etcd.
    pub(super) fn is_beside_etcd(&self) -> bool {
        matches!(self, Trial::Reads { against: Some(Rival::Etcd), .. } | Trial::EtcdApi { .. })
    }

    /// The longest trial, and before it a shorter one with the logs in a journal.
    pub(super) fn amplification(minutes: f64) -> [Trial; 2] {
        let trial = |minutes, rest| Trial::Amplification { minutes, common: Common::with(rest) };
        [trial(minutes.min(10.0), JOURNAL), trial(minutes, "")]
    }

    /// Minutes that the trial takes, about.
    pub(super) fn minutes(&self) -> f64 {
        match self {
            Trial::Reads { clients, against, .. } => clients.len() as f64 * if against.is_some() { 1.7 } else { 1.0 },
            Trial::Flame { clients, seconds, library, .. } => {
                clients.len() as f64 * (seconds + 7.0) * if *library { 2.0 } else { 1.0 } / 60.0
            }
            Trial::EtcdApi { quick, .. } => {
                if *quick {
                    1.5
                } else {
                    8.0
                }
            }
            Trial::Stages { .. } | Trial::Log { .. } => 0.3,
            Trial::Groups { repetitions, .. } => f64::from(*repetitions) * 0.6,
            Trial::Embedded { .. } | Trial::Client { .. } | Trial::Space { .. } => 2.7,
            // Four numbers of keys are measured, and writing the keys takes as long as two of these measurements.
            Trial::Keys { seconds, repetitions, .. } => seconds * 6.0 / 60.0 * f64::from(*repetitions),
            Trial::Payload { .. } | Trial::Fleet { .. } => 1.7,
            Trial::Nodes { .. } | Trial::Overload { .. } => 1.0,
            Trial::Amplification { minutes, .. } | Trial::Saturation { minutes, .. } => minutes + 0.5,
            Trial::Growth { gib, .. } => gib * 1.3,
            Trial::Failover { kills, .. } => f64::from(*kills) * 0.04,
            Trial::Transfer { transfers, .. } => f64::from(*transfers) * 0.012,
            Trial::Stall { stalls, .. } => f64::from(*stalls) * 0.2,
            Trial::Restart { logs, .. } => logs.split(',').map(minutes_of_log).sum(),
            Trial::Catchup { gib, .. } => 2.0 + gib * 5.0,
            Trial::Absence { gib, repetitions, .. } => (1.5 + gib * 4.8) * f64::from(*repetitions),
        }
    }

    /// Its name in the plan and in the summary: the load generator's arguments that tell it from others.
    pub(super) fn name(&self) -> String {
        let (name, common, flags) = self.parts();
        let telling =
            flags.into_iter().filter(|(flag, _)| ["--mode", "--against", "--rate", "--minutes"].contains(flag));
        let mut words = vec![name.to_owned()];
        words.extend(telling.map(|(flag, value)| format!("{flag} {value}")));
        words.extend(matches!(self, Trial::Flame { library: true, .. }).then(|| "--library".to_owned()));
        words.extend(self.link().description().map(|link| format!("over {link}")));
        [words, common.rest.clone()].concat().join(" ")
    }

    /// Looks for what it needs of the machine, and installs it where that is possible.
    pub(super) fn prepare(&self) -> Result<()> {
        let has_no_node = matches!(self, Trial::Log { .. } | Trial::Space { .. } | Trial::Flame { library: true, .. });
        if self.parts().1.pgo && (has_no_node || self.is_of_groups()) {
            bail!("--pgo means nothing for this trial: it measures the library, not the program raft-node");
        }
        if let Trial::Catchup { link, delay, .. } = self
            && link.description().is_some()
            && delay.is_given()
        {
            bail!("--link cannot be combined with --delay or --loss: each makes a network of its own");
        }
        needs::ensure_room(&workspace::target_dir(), self.room())?;
        match self {
            Trial::Catchup { delay, .. } if delay.is_given() => delay.prepare(),
            Trial::Flame { .. } => needs::ensure_perf().and_then(|()| needs::ensure_inferno()),
            Trial::Stall { .. } => needs::ensure_strace(),
            _ if self.is_beside_etcd() => needs::ensure_etcd(),
            _ => self.link().prepare(),
        }
    }

    /// GiB of disk space that the trial takes at most; 0 where that is little. The load generator counts in the same
    /// way, and refuses to begin with less.
    fn room(&self) -> f64 {
        match self {
            Trial::Catchup { gib, .. } => gib * 10.0 + 2.0,
            Trial::Restart { logs, .. } => logs.split(',').map(room_of_log).fold(0.0, f64::max) + 2.0,
            Trial::Growth { gib, .. } => gib * 6.0 + 3.0,
            Trial::EtcdApi { quick, keys, .. } => {
                let most = keys.iter().copied().max().unwrap_or(if *quick { 10_000 } else { 1_000_000 });
                f64::from(most) * 16_000.0 / f64::from(1 << 30) + 4.0
            }
            Trial::Keys { .. } => 10.0,
            Trial::Space { .. } => 4.0,
            Trial::Absence { gib, .. } => gib * 6.0 + 2.0,
            _ => 0.0,
        }
    }

    /// Runs the trial with the release programs. These must have been built, and [`prepare`](Self::prepare) must have
    /// succeeded.
    pub(super) fn run(&self) -> Result<()> {
        if self.parts().1.pgo {
            pgo::build(|| Ok(()))?;
        }
        let mut command = self.command();
        if let Trial::Flame { library: true, .. } = self {
            command.arg("--library").arg(super::library_program()?);
        }
        let shown = workspace::show(&command);
        let status = signals::supervise(&mut command)?;
        if !status.success() {
            bail!("`{shown}` failed ({status})");
        }
        Ok(())
    }

    /// Whether the program `raft-groups` does the measuring, in which the nodes run as well.
    fn is_of_groups(&self) -> bool {
        matches!(self, Trial::Groups { .. } | Trial::Embedded { .. } | Trial::Absence { .. })
    }

    fn link(&self) -> Link {
        if let Trial::Catchup { link, .. } | Trial::Absence { link, .. } = self { *link } else { Link::default() }
    }

    /// Its name for the load generator, the flags that all trials have, and its own.
    fn parts(&self) -> (&'static str, &Common, Vec<(&'static str, String)>) {
        match self {
            Trial::Failover { kills, mode, common } => {
                ("failover", common, vec![("--kills", kills.to_string()), ("--mode", mode.clone())])
            }
            Trial::Client { common } => ("client", common, Vec::new()),
            Trial::EtcdApi { keys, only, seconds, rounds, common, .. } => {
                let flags = [
                    (!keys.is_empty()).then(|| ("--keys", numbers(keys))),
                    (!only.is_empty()).then(|| ("--only", only.join(","))),
                    seconds.map(|seconds| ("--seconds", seconds.to_string())),
                    rounds.map(|rounds| ("--rounds", rounds.to_string())),
                ];
                ("etcd-api", common, flags.into_iter().flatten().collect())
            }
            Trial::Fleet { common } => ("fleet", common, Vec::new()),
            Trial::Stages { common } => ("stages", common, Vec::new()),
            Trial::Transfer { transfers, common } => ("transfer", common, vec![("--transfers", transfers.to_string())]),
            Trial::Reads { clients, against, common } => {
                let against = against.iter().map(|rival| ("--against", rival.to_string()));
                ("reads", common, [("--clients", numbers(clients))].into_iter().chain(against).collect())
            }
            Trial::Flame { clients, seconds, common, .. } => {
                ("flame", common, vec![("--clients", numbers(clients)), ("--seconds", seconds.to_string())])
            }
            Trial::Overload { common } => ("overload", common, Vec::new()),
            Trial::Stall { stalls, common } => ("stall", common, vec![("--stalls", stalls.to_string())]),
            Trial::Saturation { minutes, common } => ("saturation", common, vec![("--minutes", minutes.to_string())]),
            Trial::Growth { gib, common } => ("growth", common, vec![("--gib", gib.to_string())]),
            Trial::Payload { common } => ("payload", common, Vec::new()),
            Trial::Keys { clients, seconds, repetitions, common } => {
                let times = [("--seconds", seconds.to_string()), ("--repetitions", repetitions.to_string())];
                ("keys", common, [("--clients", numbers(clients))].into_iter().chain(times).collect())
            }
            Trial::Log { common } => ("log", common, Vec::new()),
            Trial::Space { common } => ("space", common, Vec::new()),
            Trial::Nodes { common } => ("nodes", common, Vec::new()),
            Trial::Groups { repetitions, common } => {
                ("groups", common, vec![("--repetitions", repetitions.to_string()), ("--example", groups_program())])
            }
            Trial::Embedded { common } => ("embedded", common, vec![("--example", groups_program())]),
            Trial::Amplification { minutes, common } => {
                ("amplification", common, vec![("--minutes", minutes.to_string())])
            }
            Trial::Restart { logs, common } => ("restart", common, vec![("--logs", logs.clone())]),
            Trial::Catchup { gib, mode, rate, delay, common, .. } => {
                let flags = [("--gib", gib.to_string()), ("--mode", mode.clone()), ("--rate", rate.to_string())];
                ("catchup", common, flags.into_iter().chain(delay.flags()).collect())
            }
            Trial::Absence { gib, repetitions, common, .. } => {
                let sizes = [("--gib", gib.to_string()), ("--repetitions", repetitions.to_string())];
                ("absence", common, sizes.into_iter().chain([("--example", groups_program())]).collect())
            }
        }
    }

    /// The command that runs it.
    fn command(&self) -> Command {
        let (name, common, flags) = self.parts();
        let (binaries, output) = (workspace::target_dir().join("release"), workspace::target_dir().join("bench"));
        let mut command = self.link().command(&binaries.join("raft-load"));
        command.current_dir(workspace::root()).arg(name).arg("--program").arg(program(common.pgo));
        // A folder for each trial: one that fails leaves its logs there.
        let number = COMMANDS.fetch_add(1, Ordering::Relaxed);
        command
            .arg("--dir")
            .arg(output.join(format!("{name}-{}-{number}", std::process::id())))
            .arg("--out")
            .arg(output);
        for (flag, value) in flags.into_iter().chain(self.link().description().map(|link| ("--link", link))) {
            command.arg(flag).arg(value);
        }
        command.args(matches!(self, Trial::EtcdApi { quick: true, .. }).then_some("--quick"));
        if common.keep {
            command.arg("--keep");
        }
        if let Some(baseline) = &common.baseline {
            command.arg("--baseline").arg(baseline);
        }
        // These are for `raft-groups`, which the load generator starts.
        if self.is_of_groups() && !common.rest.is_empty() {
            command.arg("--");
        }
        command.args(&common.rest);
        command
    }
}

/// How many trials were begun.
static COMMANDS: AtomicU32 = AtomicU32::new(0);

fn groups_program() -> String {
    workspace::target_dir().join("release").join("raft-groups").display().to_string()
}

/// Minutes for a log of `ENTRIESxBYTES`: to start, to fill, and to restart some times.
fn minutes_of_log(log: &str) -> f64 {
    let (entries, bytes) = numbers_of_log(log);
    0.2 + entries * (16.0 + bytes / 16.0) * 1.2e-8
}

/// GiB of disk space for a log of `ENTRIESxBYTES`: for three nodes, twice, with 64 bytes for each entry besides its
/// value.
fn room_of_log(log: &str) -> f64 {
    let (entries, bytes) = numbers_of_log(log);
    entries * (bytes + 64.0) * 6.0 / f64::from(1 << 30)
}

fn numbers_of_log(log: &str) -> (f64, f64) {
    let mut numbers = log.split('x').map(|number| number.parse().unwrap_or(0.0));
    let mut next = || numbers.next().unwrap_or(0.0);
    (next(), next())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{CommandFactory as _, Parser};

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(subcommand)]
        trial: Trial,
    }

    #[test]
    fn flags_reach_the_load_generator() {
        let shown = |words: &[&str]| {
            let cli = Cli::try_parse_from([&["bench"], words].concat()).map_err(|error| error.to_string());
            workspace::show(&cli.expect("valid flags").trial.command()).replace('\'', "")
        };
        let line = shown(&["catchup", "--gib", "0.5", "--mode", "behind", "--keep", "--", "--quiet", "3"]);
        assert!(line.contains("release/raft-load catchup --program "), "{line}");
        assert!(line.ends_with("/bench --gib 0.5 --mode behind --rate 500 --keep --quiet 3"), "{line}");
        let line = shown(&["catchup", "--link", "1000"]);
        assert!(line.starts_with("unshare --net ") && line.contains(" tbf rate 1000mbit burst 128kb "), "{line}");
        let wire = shown(&["catchup", "--link", "200", "--burst", "16"]);
        assert!(wire.contains(" burst 16kb ") && wire.ends_with("--link 200 Mbit/s with bursts of 16 KiB"), "{wire}");
        assert!(line.contains("PATH=$PATH:/usr/sbin:/sbin && ip "), "{line}");
        assert!(line.contains("release/raft-load catchup ") && line.contains(" --link "), "{line}");
        let line = shown(&["absence", "--link", "200", "--", "--groups", "10"]);
        assert!(
            line.starts_with("unshare ") && line.ends_with("/raft-groups --link 200 Mbit/s -- --groups 10"),
            "{line}"
        );
        assert!(shown(&["failover", "--kills", "7"]).ends_with(" --kills 7 --mode kill"));
        assert!(shown(&["stages"]).contains("release/raft-load stages "));
        let earlier = std::env::current_exe().expect("a program").canonicalize().expect("a path");
        let line = shown(&["groups", "--baseline", &earlier.display().to_string(), "--", "--idle", "0"]);
        assert!(line.contains(" --baseline ") && line.ends_with(" -- --idle 0"), "{line}");
        let line = shown(&["etcd-api", "--quick", "--only", "put,get", "--keys", "1000,2000", "--rounds", "2"]);
        assert!(line.ends_with("/bench --keys 1000,2000 --only put,get --rounds 2 --quick"), "{line}");
        assert!(shown(&["overload"]).ends_with("/bench"));
        assert!(shown(&["flame", "--clients", "1,64"]).ends_with(" --clients 1,64 --seconds 10"));
        assert!(shown(&["reads", "--clients", "1,64"]).ends_with(" --clients 1,64"));
        assert!(shown(&["reads", "--against", "etcd"]).ends_with(" --against etcd"));
        let old = format!("old={}", earlier.display());
        assert!(shown(&["reads", "--against", &old]).ends_with(&format!(" --against {old}")));
        assert!(Cli::try_parse_from(["bench", "reads", "--against", "rocksdb"]).is_err());
        assert!(shown(&["keys"]).ends_with(" --clients 256 --seconds 20 --repetitions 2"));
    }

    #[test]
    fn a_follower_catches_up_over_a_delayed_link_or_a_narrow_one() {
        let trial = |line: &str| Cli::try_parse_from(line.split(' ')).expect("valid flags").trial;
        let line = workspace::show(&trial("bench catchup --delay 40 --loss 0.5").command());
        assert!(!line.contains("unshare") && line.ends_with(" --rate 500 --delay 40 --loss 0.5"), "{line}");
        let error = trial("bench catchup --loss 1 --link 200").prepare().expect_err("two networks").to_string();
        assert!(error.starts_with("--link cannot be combined"), "{error}");
    }

    #[test]
    fn the_profile_guided_build_is_measured_on_request_where_it_takes_part() {
        let trial = |line: &str| Cli::try_parse_from(line.split(' ')).expect("valid flags").trial;
        assert!(workspace::show(&trial("bench reads").command()).contains("release/raft-node"));
        assert!(workspace::show(&trial("bench reads --pgo").command()).contains("pgo/raft-node"));
        for name in ["embedded", "log", "flame --library"] {
            let error = trial(&format!("bench {name} --pgo")).prepare().expect_err(name).to_string();
            assert!(error.starts_with("--pgo means nothing"), "{error}");
        }
    }

    #[test]
    fn what_is_behind_the_load_generator_gets_its_arguments() {
        let cli = Cli::try_parse_from(["bench", "groups", "--", "--idle", "200"]).map_err(|error| error.to_string());
        let line = workspace::show(&cli.expect("valid flags").trial.command()).replace('\'', "");
        assert!(line.contains("raft-load groups --program ") && line.ends_with("/raft-groups -- --idle 200"), "{line}");
    }

    #[test]
    fn all_has_every_trial_and_tells_them_apart() {
        let mut all = Trial::all(false);
        all.extend(Trial::amplification(60.0));
        for trial in Cli::command().get_subcommands() {
            assert!(all.iter().any(|one| one.parts().0 == trial.get_name()), "{}", trial.get_name());
        }
        assert_eq!(all.iter().map(Trial::name).collect::<BTreeSet<_>>().len(), all.len());
        let room = all.iter().map(Trial::room).fold(0.0, f64::max);
        assert!((20.9..21.1).contains(&room), "{room}");
        let minutes = |quick| Trial::all(quick).iter().map(Trial::minutes).sum::<f64>();
        assert!(minutes(true) * 2.0 < minutes(false));
    }
}
