//! Trials: each starts its own clusters, measures them, and has an [`Outcome`].
//!
//! The nodes are release processes on this machine, with QUIC and mutual TLS, and every write is fsynced on a majority.

mod catchup;
mod client;
mod comparison;
mod delay;
pub(crate) mod etcd_api;
mod flame;
mod grid;
mod groups;
mod interrupt;
mod log;
mod outcome;
mod processes;
mod quiet;
mod reads;
mod running;
mod side;
#[cfg(feature = "submit")]
mod submit;
mod sweep;
pub(crate) mod writes;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{Context, Result, bail, ensure};
use raft_core::NodeId;
use raft_node::client::protocol::NodeStatus;
use xtask_cluster::flags::{Stage, Trial};

use self::outcome::Ending;
pub(crate) use self::outcome::Outcome;
use self::processes::Nodes;
use crate::cluster::{Leadership, Observer};
use crate::lines::Lanes;
use crate::meter::Meter;
use crate::network::{self, Network};
use crate::run::Bench;
use crate::steal::Steal;
use crate::{files, machine, pgo, probe};

/// Name of etcd in comparisons.
const ETCD: &str = "etcd";
const GIB: f64 = (1u64 << 30) as f64;
/// Time limit for a cluster to have a leader that all nodes follow, and whose log they have. A busy machine needs time.
const SETTLED_WITHIN: Duration = Duration::from_mins(1);
/// Entries that a follower may lack and still count as up to date: under load there are always some.
const LAG: u64 = 5000;
/// Nodes without load count as idle when all together write fewer than this many bytes a second, for this many seconds
/// in a row. Until then they compact what was written before, and prepare files for their logs.
const IDLE: (u64, u32) = (1 << 20, 5);
/// Time limit for nodes without load to become idle.
const IDLE_WITHIN: Duration = Duration::from_mins(3);
/// How long killed processes may still write into a folder that is being removed.
const GONE_WITHIN: Duration = Duration::from_secs(10);
/// How often a failed measurement is made again. If it fails once more after that, the trial fails.
const ATTEMPTS: u32 = 3;

/// The stage of a trial that is only reported.
#[cfg(test)]
fn nowhere() -> Stage {
    let dir = std::env::temp_dir();
    Stage { program: "x".into(), dir, out: "x".into(), keep: false, engine: None, baseline: None }
}

/// Runs a trial, prints and saves its outcome, and cleans up.
pub(crate) fn run(command: &Trial) -> Result<()> {
    let stage = command.stage();
    if stage.engine.is_some() && !command.runs_the_program() {
        bail!("this trial chooses for itself what keeps the logs: without --engine");
    }
    let baseline = stage.baseline.as_deref().map(files::load::<Outcome>).transpose()?;
    // The folder must be empty: everything that is in it later may then be removed.
    ensure!(is_vacant(&stage.dir)?, "{} is not empty", stage.dir.display());
    match command {
        Trial::Catchup(args) => network::enter_delayed(args.delay).and_then(|()| network::enter_narrow(args.link))?,
        Trial::Delay(args) => delay::enter(args)?,
        _ => {}
    }
    let (began, ticks) = (machine::now(), probe::Ticks::read());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("no runtime")?;
    let end = tokio::task::LocalSet::new().block_on(&runtime, async {
        let trial = async {
            match command {
                Trial::Writes(args) => writes::run(args).await,
                Trial::Delay(args) => delay::run(args).await,
                Trial::EtcdApi(args) => etcd_api::run(args).await,
                Trial::Log(args) => log::run(args).await,
                Trial::Keys(args) => sweep::keys(args).await,
                Trial::Client(args) => client::run(args).await,
                #[cfg(feature = "submit")]
                Trial::Submit(args) => submit::run(args).await,
                #[cfg(not(feature = "submit"))]
                Trial::Submit(_) => bail!("this build lacks the feature `submit`; run `cargo xtask bench submit`"),
                Trial::Groups(args) => groups::run(args).await,
                Trial::Reads(args) => reads::run(args).await,
                Trial::Payload(args) => sweep::payload(args).await,
                Trial::Catchup(args) => catchup::run(args).await,
                Trial::Flame(args) => flame::run(args).await,
            }
        };
        // After a signal the trial's future is dropped, and with it the nodes' processes.
        tokio::select! {
            outcome = trial => outcome.map_or_else(End::Failed, |outcome| End::Done(Box::new(outcome))),
            signal = interrupt::interrupted() => signal.map_or_else(End::Failed, |()| End::Interrupted),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(1));
    let steal = ticks.zip(probe::Ticks::read()).map(|(earlier, later)| Steal::between(earlier, later));
    let is_failure = matches!(end, End::Failed(_));
    if stage.keep {
        eprintln!("data and logs are in {}", stage.dir.display());
    } else if let Err(error) = if is_failure { remove_data(&stage.dir) } else { remove(&stage.dir) } {
        eprintln!("warning: cannot clean up {}: {error}", stage.dir.display());
    } else if is_failure && stage.dir.exists() {
        eprintln!("logs are kept in {}", stage.dir.display());
    }
    let mut outcome = match end {
        End::Done(outcome) => outcome,
        End::Failed(error) => return Err(error),
        End::Interrupted => bail!("interrupted"),
    };
    (outcome.started, outcome.stolen_percent) = (began, steal);
    if let Some(engine) = &stage.engine {
        outcome.setting("engine", engine);
        outcome.variant(engine);
    }
    if command.runs_the_program() && pgo::has_built(&stage.program) {
        outcome.commit += pgo::MARK;
        outcome.variant(pgo::VARIANT);
    }
    machine::warning().into_iter().for_each(|warning| outcome.warn(warning));
    println!("{}", outcome.render());
    baseline.iter().for_each(|baseline| println!("{}", outcome.beside(baseline)));
    let (path, pictures) = outcome.save(&stage.out)?;
    println!("\nvalues: {}", crate::shorten(&path).display());
    pictures.iter().for_each(|picture| println!("plot: {}", crate::shorten(picture).display()));
    outcome.verdict()
}

/// How a trial ended.
enum End {
    Done(Box<Outcome>),
    Failed(anyhow::Error),
    /// Ended by a signal.
    Interrupted,
}

/// Whether a folder is empty or absent.
fn is_vacant(dir: &Path) -> io::Result<bool> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Fails if less than `needed` bytes are free on the disk: otherwise the trial would fail late. `instead` says what
/// needs less.
fn check_room(dir: &Path, needed: u64, instead: &str) -> Result<()> {
    let parent = dir.ancestors().find(|dir| dir.exists());
    let Some(free) = parent.and_then(machine::free_bytes) else { return Ok(()) };
    let gib = |bytes: u64| bytes as f64 / GIB;
    ensure!(free > needed, "{:.1} GiB are free, but this may take {:.1} GiB; {instead}", gib(free), gib(needed));
    Ok(())
}

/// Removes a folder with all that is in it, if it is there. Processes that have just been told to end may still write into it for a moment.
fn remove(dir: &Path) -> io::Result<()> {
    let begin = Instant::now();
    loop {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(_) if begin.elapsed() < GONE_WITHIN => std::thread::sleep(Duration::from_millis(100)),
            outcome => return outcome,
        }
    }
}

/// Removes the nodes' data, which may be gigabytes, and keeps their logs and settings, which may show why a trial
/// failed. The nodes of `raft-groups` have their data in temporary folders.
fn remove_data(dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(dir)? {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let name = name.to_string_lossy();
        if path.is_dir() {
            let is_data = name.ends_with(".data") || name.starts_with(".tmp");
            if is_data { remove(&path) } else { remove_data(&path) }?;
        }
    }
    // This fails where logs are left, as it should.
    let _ = fs::remove_dir(dir);
    Ok(())
}

/// Makes one measurement. A failed one is made again, since anything else on the machine may spoil it, and is added to
/// the `rejected` ones.
async fn attempt<T>(name: &str, rejected: &mut Vec<String>, mut measure: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    for _ in 0..ATTEMPTS {
        match measure().await {
            Ok(found) => return Ok(found),
            Err(error) => {
                let note = format!("rejected and repeated: {name}: {error:#}");
                eprintln!("{note}");
                rejected.push(note);
            }
        }
    }
    measure().await.with_context(|| format!("{name}: {} attempts failed", ATTEMPTS + 1))
}

/// A running cluster of a trial, and an observer that reads its nodes' status.
struct Arena {
    nodes: Nodes,
    observer: Observer,
}

impl Arena {
    /// Starts `count` nodes in `dir`, and waits for a leader.
    async fn open(stage: &Stage, dir: &Path, count: u64, settings: &str) -> Result<(Arena, Leadership)> {
        Arena::open_on(Network::Loopback, stage, dir, count, settings).await
    }

    /// Like [`open`](Self::open), on any network.
    async fn open_on(
        network: Network,
        stage: &Stage,
        dir: &Path,
        count: u64,
        settings: &str,
    ) -> Result<(Arena, Leadership)> {
        let settings = with_engine(settings, stage.engine.as_deref());
        let nodes = Nodes::start(dir, &stage.program, count, network, &settings)?;
        let observer = Observer::new(&nodes.description(), nodes.tls().clone())?;
        let mut arena = Arena { nodes, observer };
        let leadership = arena.settled().await?;
        Ok((arena, leadership))
    }

    /// What loads the cluster.
    fn bench(&self) -> Result<Bench> {
        Bench::new(self.nodes.description(), self.nodes.tls())
    }

    /// Waits until all nodes run, follow one leader, and have (nearly) all of its log.
    async fn settled(&mut self) -> Result<Leadership> {
        self.settled_within(LAG).await
    }

    /// Like [`settled`](Self::settled), until no node lacks more than `lag` entries.
    async fn settled_within(&mut self, lag: u64) -> Result<Leadership> {
        let begin = tokio::time::Instant::now();
        loop {
            self.nodes.check()?;
            let patience = SETTLED_WITHIN.saturating_sub(begin.elapsed());
            let leadership = self.observer.leadership_within(patience).await?;
            let status = self.observer.status().await.unwrap_or_default();
            if is_up_to_date(&status, leadership.leader, lag) {
                return Ok(leadership);
            }
            if begin.elapsed() > SETTLED_WITHIN {
                bail!("the nodes do not come to one state within {SETTLED_WITHIN:?}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until nodes without load are idle. Returns whether they are.
    async fn idle(&self) -> bool {
        let written = || probe::disk_bytes(&self.nodes.pids());
        let is_idle = tokio::time::timeout(IDLE_WITHIN, idle(written, Duration::from_secs(1))).await.is_ok();
        if !is_idle {
            eprintln!("the nodes still write to the disk after {IDLE_WITHIN:?} without load");
        }
        is_idle
    }

    /// Stops a load, which an `error` may have ended already, and counts the elections since `before`. These are unknown
    /// unless all nodes come to follow one leader, and lack at most `lag` entries.
    async fn end_load(
        &mut self,
        lanes: Lanes,
        meter: &Meter,
        error: Option<anyhow::Error>,
        (before, lag): (Leadership, u64),
    ) -> Ending {
        let stall = if error.is_some() { Duration::from_secs(1) } else { SETTLED_WITHIN };
        let unanswered = lanes.drain_despite(stall, meter).await;
        drop(lanes);
        let elections = self.settled_within(lag).await.map(|now| now.term.saturating_sub(before.term));
        Ending { unanswered, error, elections }
    }

    /// Ends all connections, and the nodes.
    async fn close(self) {
        self.observer.close().await;
    }
}

/// Adds the `engine` to the section `[storage]` of the `settings`, which need not have one.
fn with_engine(settings: &str, engine: Option<&str>) -> String {
    let Some(engine) = engine else { return settings.to_owned() };
    let (before, after) = settings.split_once("[storage]\n").unwrap_or((settings, ""));
    format!("{before}\n[storage]\nengine = \"{engine}\"\n{after}")
}

/// Whether no node lacks more than `lag` of the entries that the leader has committed. That is not known without the
/// leader's status.
fn is_up_to_date(status: &BTreeMap<NodeId, NodeStatus>, leader: NodeId, lag: u64) -> bool {
    let has_all = |committed| status.values().all(|node| node.applied_index.saturating_add(lag) >= committed);
    status.get(&leader).is_some_and(|leader| has_all(leader.commit_index))
}

/// Waits until `written` has grown by less than [`IDLE`] allows for long enough. It is called after each `second`;
/// without an answer the nodes count as idle.
async fn idle(written: impl Fn() -> Option<u64>, second: Duration) {
    let (least, seconds) = IDLE;
    let (mut before, mut quiet) = (written(), 0);
    while quiet < seconds {
        tokio::time::sleep(second).await;
        let now = written();
        let is_busy = now.zip(before).is_some_and(|(now, before)| now.saturating_sub(before) >= least);
        quiet = if is_busy { 0 } else { quiet + 1 };
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;

    #[test]
    fn a_trial_that_finds_something_in_its_folder_leaves_it_there() {
        let dir = tempfile::tempdir().unwrap();
        let precious = dir.path().join("node-1.data");
        fs::create_dir(&precious).unwrap();
        let words = ["raft-load", "writes", "--program", "/bin/false", "--dir", dir.path().to_str().unwrap()];
        let crate::Cli::Trial(command) = crate::Cli::parse_from(words) else { panic!("writes is a trial") };
        let error = run(&command).unwrap_err().to_string();
        assert!(error.contains("is not empty") && precious.exists(), "{error}");
    }

    /// Otherwise the load generator would try to allocate such a value, or wait for writes that the nodes refuse.
    #[test]
    fn every_trial_refuses_values_that_the_store_does_not_take() {
        assert_eq!(xtask_cluster::flags::MAX_VALUE_BYTES, raft_node::kv::MAX_VALUE_BYTES);
        let too_large = (raft_node::kv::MAX_VALUE_BYTES + 1).to_string();
        let cli = crate::Cli::command();
        let has_size = |trial: &&clap::Command| trial.get_arguments().any(|arg| arg.get_long() == Some("value-size"));
        let names: Vec<_> = cli.get_subcommands().filter(has_size).map(clap::Command::get_name).collect();
        assert!(names.contains(&"reads"), "{names:?}");
        for name in names {
            let error = crate::Cli::try_parse_from(["raft-load", name, "--value-size", &too_large]).err().unwrap();
            assert!(error.to_string().contains("the store takes at most"), "{name}: {error}");
        }
    }

    #[tokio::test]
    async fn a_failed_measurement_is_listed_and_made_again_but_not_for_ever() {
        let mut rejected = Vec::new();
        let mut results = [Err(anyhow::anyhow!("an election")), Ok(7)].into_iter();
        assert_eq!(attempt("put", &mut rejected, async || results.next().unwrap()).await.unwrap(), 7);
        assert_eq!(rejected, ["rejected and repeated: put: an election"]);
        let error = attempt::<()>("put", &mut rejected, async || bail!("no leader")).await.unwrap_err();
        assert_eq!(format!("{error:#}"), "put: 4 attempts failed: no leader");
    }

    #[test]
    fn the_engine_joins_other_settings_of_the_storage() {
        assert_eq!(with_engine("[storage]\na = 1\n", Some("e")), "\n[storage]\nengine = \"e\"\na = 1\n");
        assert_eq!(with_engine("[log]", Some("e")), "[log]\n[storage]\nengine = \"e\"\n");
    }

    #[test]
    fn a_failure_leaves_logs_but_no_data() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = dir.path().join("trial/lan");
        for data in [cluster.join("node-1.data/log"), dir.path().join("trial/.tmpAbc/1")] {
            fs::create_dir_all(&data).unwrap();
            fs::write(data.join("000007.log"), "records, not words").unwrap();
        }
        fs::write(cluster.join("node-1.log"), "words").unwrap();
        remove_data(&dir.path().join("trial")).unwrap();
        let names = |dir: &Path| fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name()).collect::<Vec<_>>();
        assert_eq!(
            (names(&dir.path().join("trial")), names(&cluster)),
            (vec!["lan".into()], vec!["node-1.log".into()])
        );
        fs::remove_file(cluster.join("node-1.log")).unwrap();
        remove_data(&dir.path().join("trial")).unwrap();
        assert!(!dir.path().join("trial").exists(), "where there are no logs nothing stays");
        remove(&dir.path().join("trial")).unwrap();
    }

    #[test]
    fn nodes_are_up_to_date_only_if_they_say_so() {
        let node = |id, applied_index| {
            let node = NodeStatus { node: NodeId(id), applied_index, commit_index: 100, ..NodeStatus::default() };
            (NodeId(id), node)
        };
        let status = BTreeMap::from([node(1, 100), node(2, 90)]);
        assert!(is_up_to_date(&status, NodeId(1), 10) && !is_up_to_date(&status, NodeId(1), 9));
        // Nodes that did not answer once counted as up to date.
        assert!(!is_up_to_date(&BTreeMap::new(), NodeId(1), 10));
    }

    #[test]
    fn nodes_are_idle_when_they_have_written_little_for_a_while() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let looks = std::cell::Cell::new(0);
        let written = || {
            looks.set(looks.get() + 1);
            // A pause between two compactions is not the end.
            Some([0, 5, 5, 5, 9].get(looks.get() - 1).copied().unwrap_or(9) * IDLE.0)
        };
        runtime.block_on(idle(written, Duration::ZERO));
        assert_eq!(looks.get(), 5 + IDLE.1 as usize);
        runtime.block_on(idle(|| None, Duration::ZERO));
    }
}
