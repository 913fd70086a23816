//! Trials, such as `cargo xtask bench failover`: something happens to a cluster, and what its clients notice is
//! measured.
//!
//! The load generator does the measuring. This module offers its [`flags`], and calls it for each trial.

use std::ffi::OsString;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, bail};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, FromArgMatches, Subcommand};
use xtask_cluster::flags::{self, LogSize, Rival};

use super::{needs, program};
use crate::{pgo, signals, workspace};

/// Flags of the load generator that name programs and folders. This module fills them in, so users do not see them.
const SUPPLIED: [&str; 5] = ["program", "dir", "out", "example", "benchmark"];

/// A trial in a long run: its command line, what is added to that in a full run, and what is added with `--quick`.
type Planned = (&'static str, &'static str, &'static str);

/// The trials of `cargo xtask bench all` that come before the [`CURVES`]. A disturbance would spoil these most.
const FIRST: &[Planned] = &[
    ("stages", "", ""),
    ("reads", "", "--clients 1,256"),
    ("reads --against etcd", "", "--clients 1,256"),
    ("etcd-api", "", "--quick"),
    ("client", "", "--repetitions 2"),
    ("fleet", "", "--repetitions 1"),
    ("flame", "", ""),
    ("flame --library", "", ""),
    ("failover", "", "--kills 10"),
    ("failover --mode pause", "--kills 20", "--kills 5"),
    ("transfer", "", "--transfers 20"),
    ("stall", "", "--stalls 2"),
    ("overload", "", ""),
    ("log", "", "--turns 20"),
    ("embedded", "", "-- --seconds 1"),
];

/// The curves over payload, nodes, groups, and the length of the log.
const CURVES: &[Planned] = &[
    ("payload", "", "--seconds 0.5 --repetitions 2"),
    ("nodes", "", "--seconds 0.5 --repetitions 2"),
    ("groups", "", "--repetitions 1 -- --idle 200"),
    ("restart --logs 100000x16,1000000x16", "--logs 10000000x16,270000x4096 --times 2", "--times 1"),
];

/// The trials that come after the [`CURVES`]. They write gigabytes, after which a disk or a host may need minutes of rest.
const LAST: &[Planned] = &[
    ("keys", "", "--seconds 5 --repetitions 1 --keys 10000,1000000"),
    ("catchup", "", "--gib 0.25"),
    ("catchup --mode behind --link 200", "", "--gib 0.25"),
    ("catchup --link 200", "", "--gib 0.25"),
    ("catchup --engine journal", "", "--gib 0.25"),
    ("catchup --rate 0", "", "--gib 0.25"),
    ("space", "", "--gib 0.25"),
    ("absence", "", "--gib 0.25 --repetitions 1"),
    ("restart --engine journal", "--logs 1000000x16,10000000x16", ""),
    ("growth", "", "--gib 0.5"),
    ("saturation", "", "--minutes 1"),
];

/// A measurement of the load generator.
pub(super) struct Trial {
    /// The subcommand.
    name: String,
    /// The values of its flags, with the defaults.
    flags: flags::Trial,
    /// The arguments that were given and are passed on to the load generator.
    given: Vec<OsString>,
    /// Whether the profile-guided build is measured.
    pgo: bool,
}

/// The load generator's trials, as subcommands of `cargo xtask bench`.
fn subcommands() -> Vec<clap::Command> {
    let all = flags::Trial::augment_subcommands(clap::Command::new("raft-load"));
    // That trial is run by `cargo xtask bench --delay`.
    all.get_subcommands().filter(|trial| trial.get_name() != "delay").cloned().map(adapt).collect()
}

/// Hides the [`SUPPLIED`] flags of a trial, and adds `--pgo` and the arguments after `--`.
fn adapt(trial: clap::Command) -> clap::Command {
    let hide = |arg: Arg| {
        let is_supplied = SUPPLIED.contains(&arg.get_id().as_str());
        if is_supplied { arg.required(false).default_value("-").hide(true) } else { arg }
    };
    let pgo = Arg::new("pgo").long("pgo").action(ArgAction::SetTrue);
    let pgo = pgo.help("Measure the profile-guided build of raft-node (`cargo xtask pgo`)");
    let trial = trial.display_order(None).mut_args(hide).arg(pgo);
    if trial.get_arguments().any(Arg::is_last_set) {
        return trial;
    }
    let rest = Arg::new("rest").value_name("REST").last(true).action(ArgAction::Append);
    trial.arg(rest.help("Further flags, which reach the load generator unchecked"))
}

/// The flags of `trial` that were given on the command line, without `--pgo`.
fn given_flags(trial: &clap::Command, matches: &ArgMatches) -> Vec<OsString> {
    let mut given = Vec::new();
    for arg in trial.get_arguments() {
        let id = arg.get_id().as_str();
        let Some(long) = arg.get_long() else { continue };
        if id == "pgo" || matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        if !arg.get_action().takes_values() {
            given.push(format!("--{long}").into());
            continue;
        }
        for value in matches.get_raw(id).into_iter().flatten() {
            let mut flag = OsString::from(format!("--{long}="));
            flag.push(value);
            given.push(flag);
        }
    }
    given
}

impl Subcommand for Trial {
    fn augment_subcommands(bench: clap::Command) -> clap::Command {
        bench.subcommands(subcommands())
    }

    fn augment_subcommands_for_update(bench: clap::Command) -> clap::Command {
        Trial::augment_subcommands(bench)
    }

    fn has_subcommand(name: &str) -> bool {
        flags::Trial::has_subcommand(name)
    }
}

impl FromArgMatches for Trial {
    fn from_arg_matches(bench: &ArgMatches) -> Result<Trial, clap::Error> {
        let flags = flags::Trial::from_arg_matches(bench)?;
        let (name, matches) = bench.subcommand().expect("the flags of a subcommand were just parsed");
        let subcommand = subcommands().into_iter().find(|trial| trial.get_name() == name);
        let given = given_flags(&subcommand.expect("only these are offered"), matches);
        let mut trial = Trial { name: name.to_owned(), flags, given, pgo: matches.get_flag("pgo") };
        if let Some(rest) = matches.get_raw("rest") {
            // These are for `raft-groups`, which the load generator starts.
            if trial.is_of_groups() {
                trial.given.push("--".into());
            }
            trial.given.extend(rest.map(OsString::from));
        }
        Ok(trial)
    }

    fn update_from_arg_matches(&mut self, bench: &ArgMatches) -> Result<(), clap::Error> {
        *self = Trial::from_arg_matches(bench)?;
        Ok(())
    }
}

impl Trial {
    /// Parses what follows `cargo xtask bench`.
    fn parse(line: &str) -> Result<Trial, clap::Error> {
        let bench = Trial::augment_subcommands(clap::Command::new("bench").no_binary_name(true));
        Trial::from_arg_matches(&bench.try_get_matches_from(line.split_whitespace())?)
    }

    fn planned(plan: &[Planned], quick: bool) -> Vec<Trial> {
        let parse =
            |(line, full, short): &Planned| Trial::parse(&format!("{line} {}", if quick { short } else { full }));
        plan.iter().map(|planned| parse(planned).expect("a test parses every planned trial")).collect()
    }

    /// The trials of `cargo xtask bench curves`.
    pub(super) fn curves(quick: bool) -> Vec<Trial> {
        Trial::planned(CURVES, quick)
    }

    /// The trials of `cargo xtask bench all`, in their order, without the [longest](Self::amplification).
    pub(super) fn all(quick: bool) -> Vec<Trial> {
        Trial::planned(&[FIRST, CURVES, LAST].concat(), quick)
    }

    /// The longest trial, and before it a shorter one with the logs in a journal.
    pub(super) fn amplification(minutes: f64) -> Result<[Trial; 2]> {
        let journal = Trial::parse(&format!("amplification --minutes={} --engine journal", minutes.min(10.0)))?;
        Ok([journal, Trial::parse(&format!("amplification --minutes={minutes}"))?])
    }

    /// Whether it needs etcd.
    pub(super) fn is_beside_etcd(&self) -> bool {
        match &self.flags {
            flags::Trial::Reads(reads) => reads.against == Some(Rival::Etcd),
            other => matches!(other, flags::Trial::EtcdApi(_)),
        }
    }

    /// Whether the program `raft-groups` does the measuring, in which the nodes run as well.
    fn is_of_groups(&self) -> bool {
        matches!(self.flags, flags::Trial::Groups(_) | flags::Trial::Embedded(_) | flags::Trial::Absence(_))
    }

    /// Whether it profiles the benchmark of the library.
    fn is_of_library(&self) -> bool {
        matches!(&self.flags, flags::Trial::Flame(flame) if flame.library)
    }

    /// Minutes that the trial takes, about.
    pub(super) fn minutes(&self) -> f64 {
        use flags::Trial as Kind;
        match &self.flags {
            Kind::Reads(reads) => reads.clients.len() as f64 * if reads.against.is_some() { 1.7 } else { 1.0 },
            Kind::Flame(flame) => {
                flame.clients.len() as f64 * (flame.seconds + 7.0) * if flame.library { 2.0 } else { 1.0 } / 60.0
            }
            Kind::EtcdApi(etcd) if etcd.quick => 1.5,
            Kind::EtcdApi(_) => 8.0,
            Kind::Stages(_) | Kind::Log(_) => 0.3,
            Kind::Groups(groups) => f64::from(groups.repetitions) * 0.6,
            Kind::Embedded(_) | Kind::Client(_) | Kind::Space(_) | Kind::Delay(_) => 2.7,
            // Four numbers of keys are measured, and writing the keys takes as long as two of these measurements.
            Kind::Keys(keys) => keys.extent.seconds * 6.0 / 60.0 * f64::from(keys.extent.repetitions),
            Kind::Payload(_) | Kind::Fleet(_) => 1.7,
            Kind::Nodes(_) | Kind::Overload(_) => 1.0,
            Kind::Amplification(amplification) => amplification.minutes + 0.5,
            Kind::Saturation(saturation) => saturation.minutes + 0.5,
            Kind::Growth(growth) => growth.gib * 1.3,
            Kind::Failover(failover) => f64::from(failover.kills) * 0.04,
            Kind::Transfer(transfer) => f64::from(transfer.transfers) * 0.012,
            Kind::Stall(stall) => f64::from(stall.stalls) * 0.2,
            Kind::Restart(restart) => restart.logs.iter().map(minutes_of_log).sum(),
            Kind::Catchup(catchup) => 2.0 + catchup.gib * 5.0,
            Kind::Absence(absence) => (1.5 + absence.gib * 4.8) * f64::from(absence.repetitions),
        }
    }

    /// Its name in the plan and in the summary: its command line.
    pub(super) fn name(&self) -> String {
        let given = self.given.iter().map(|word| format!(" {}", word.display()));
        self.name.clone() + &given.collect::<String>()
    }

    /// Looks for what it needs of the machine, and installs it where that is possible.
    pub(super) fn prepare(&self) -> Result<()> {
        let is_of_logs = matches!(self.flags, flags::Trial::Log(_) | flags::Trial::Space(_));
        if self.pgo && (is_of_logs || self.is_of_library() || self.is_of_groups()) {
            bail!("--pgo means nothing for this trial: it measures the library, not the program raft-node");
        }
        needs::ensure_room(&workspace::target_dir(), self.room())?;
        match &self.flags {
            flags::Trial::Catchup(catchup) => {
                needs::ensure_delay(catchup.delay).and_then(|()| needs::ensure_link(catchup.link))
            }
            flags::Trial::Absence(absence) => needs::ensure_link(absence.link),
            flags::Trial::Flame(_) => needs::ensure_perf().and_then(|()| needs::ensure_inferno()),
            flags::Trial::Stall(_) => needs::ensure_strace(),
            _ if self.is_beside_etcd() => needs::ensure_etcd(),
            _ => Ok(()),
        }
    }

    /// GiB of disk space that the trial takes at most; 0 where that is little. The load generator counts in the same
    /// way, and refuses to begin with less.
    fn room(&self) -> f64 {
        use flags::Trial as Kind;
        match &self.flags {
            Kind::Catchup(catchup) => catchup.gib * 10.0 + 2.0,
            Kind::Restart(restart) => restart.logs.iter().map(room_of_log).fold(0.0, f64::max) + 2.0,
            Kind::Growth(growth) => growth.gib * 6.0 + 3.0,
            Kind::EtcdApi(etcd) => {
                let most = etcd.sizes().iter().copied().max().unwrap_or(0);
                f64::from(most) * 16_000.0 / f64::from(1 << 30) + 4.0
            }
            Kind::Keys(_) => 10.0,
            Kind::Space(_) => 4.0,
            Kind::Absence(absence) => absence.gib * 6.0 + 2.0,
            _ => 0.0,
        }
    }

    /// Runs the trial with the release programs. These must have been built, and [`prepare`](Self::prepare) must have
    /// succeeded.
    pub(super) fn run(&self) -> Result<()> {
        if self.pgo {
            pgo::build(|| Ok(()))?;
        }
        let mut command = self.command();
        if self.is_of_library() {
            command.arg("--benchmark").arg(super::library_program()?);
        }
        let shown = workspace::show(&command);
        let status = signals::supervise(&mut command)?;
        if !status.success() {
            bail!("`{shown}` failed ({status})");
        }
        Ok(())
    }

    /// The command that runs it. It runs in the current directory, to which the paths in the given flags refer.
    fn command(&self) -> Command {
        let (binaries, output) = (workspace::target_dir().join("release"), workspace::target_dir().join("bench"));
        let mut command = Command::new(binaries.join("raft-load"));
        command.arg(&self.name).arg("--program").arg(program(self.pgo));
        // A folder for each trial: one that fails leaves its logs there.
        let number = COMMANDS.fetch_add(1, Ordering::Relaxed);
        command.arg("--dir").arg(output.join(format!("{}-{}-{number}", self.name, std::process::id())));
        command.arg("--out").arg(output);
        if self.is_of_groups() {
            command.arg("--example").arg(binaries.join("raft-groups"));
        }
        command.args(&self.given);
        command
    }
}

/// How many trials were begun.
static COMMANDS: AtomicU32 = AtomicU32::new(0);

/// Minutes for a log: to start, to fill, and to restart some times.
fn minutes_of_log(log: &LogSize) -> f64 {
    0.2 + log.entries as f64 * (16.0 + log.value_size as f64 / 16.0) * 1.2e-8
}

/// GiB of disk space for a log: for three nodes, twice, with 64 bytes for each entry besides its value.
fn room_of_log(log: &LogSize) -> f64 {
    log.entries as f64 * (log.value_size as f64 + 64.0) * 6.0 / f64::from(1 << 30)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::error::ErrorKind;

    use super::*;

    fn trial(line: &str) -> Trial {
        Trial::parse(line).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn shown(line: &str) -> String {
        workspace::show(&trial(line).command()).replace('\'', "")
    }

    /// What the load generator makes of the command line of a trial.
    fn received(trial: &Trial) -> flags::Trial {
        let raft_load = flags::Trial::augment_subcommands(clap::Command::new("raft-load").no_binary_name(true));
        let matches = raft_load.try_get_matches_from(trial.command().get_args());
        flags::Trial::from_arg_matches(&matches.unwrap_or_else(|error| panic!("{error}"))).expect("it is a trial")
    }

    #[test]
    fn flags_reach_the_load_generator() {
        let earlier = std::env::current_exe().expect("a program").display().to_string();
        for (line, end) in [
            ("overload", "/bench"),
            ("catchup --gib 0.5 --mode behind --keep -- --quiet 3", " --keep --gib=0.5 --mode=behind --quiet 3"),
            ("catchup --delay 40 --loss 0.5", " --delay=40 --loss=0.5"),
            ("catchup --link 200 --burst 16", " --burst=16 --link=200"),
            ("absence --link 200 -- --groups 10", "/raft-groups --link=200 -- --groups 10"),
            ("groups -- --idle 200", "/raft-groups -- --idle 200"),
            ("flame --clients 1,64", " --clients=1 --clients=64"),
            ("reads --against etcd", " --against=etcd"),
            (&format!("reads --against old={earlier}"), &format!(" --against=old={earlier}")),
            (&format!("stages --baseline {earlier}"), &format!(" --baseline={earlier}")),
        ] {
            let name = line.split(' ').next().expect("a name");
            assert!(shown(line).contains(&format!("release/raft-load {name} --program ")), "{}", shown(line));
            assert!(shown(line).ends_with(end), "{}", shown(line));
            received(&trial(line));
        }
        let flags::Trial::Keys(keys) = received(&trial("keys")) else { panic!("another trial") };
        assert_eq!((keys.extent.clients, keys.extent.seconds, keys.extent.repetitions), (vec![256], 20.0, 2));
    }

    #[test]
    fn every_load_of_etcds_api_can_be_chosen() {
        let only = "list,get,lone-put,watch,put,cas,watched-cas";
        let flags::Trial::EtcdApi(etcd) = received(&trial(&format!("etcd-api --quick --only {only}"))) else {
            panic!("another trial")
        };
        assert!(etcd.quick);
        assert_eq!(etcd.only, <flags::EtcdLoad as clap::ValueEnum>::value_variants());
    }

    #[test]
    fn what_the_load_generator_would_refuse_is_refused_before_it_is_built() {
        for (line, kind) in [
            ("reads --against rocksdb", ErrorKind::ValueValidation),
            ("stages --baseline /there/is/no/such/file", ErrorKind::ValueValidation),
            ("failover --mode maim", ErrorKind::InvalidValue),
            ("catchup --loss 1 --link 200", ErrorKind::ArgumentConflict),
        ] {
            assert_eq!(Trial::parse(line).err().map(|error| error.kind()), Some(kind), "{line}");
        }
    }

    #[test]
    fn the_profile_guided_build_is_measured_on_request_where_it_takes_part() {
        assert!(shown("reads").contains("release/raft-node"));
        assert!(shown("reads --pgo").contains("pgo/raft-node") && shown("reads --pgo").ends_with("/bench"));
        for name in ["embedded", "log", "flame --library"] {
            let error = trial(&format!("{name} --pgo")).prepare().expect_err(name).to_string();
            assert!(error.starts_with("--pgo means nothing"), "{error}");
        }
    }

    #[test]
    fn all_has_every_trial_and_tells_them_apart() {
        let mut all = Trial::all(false);
        all.extend(Trial::amplification(60.0).expect("valid flags"));
        for trial in subcommands() {
            assert!(all.iter().any(|one| one.name == trial.get_name()), "{}", trial.get_name());
        }
        assert_eq!(all.iter().map(Trial::name).collect::<BTreeSet<_>>().len(), all.len());
        let room = all.iter().map(Trial::room).fold(0.0, f64::max);
        assert!((20.9..21.1).contains(&room), "{room}");
        let minutes = |quick| Trial::all(quick).iter().map(Trial::minutes).sum::<f64>();
        assert!(minutes(true) * 2.0 < minutes(false));
        for trial in all.iter().chain(&Trial::all(true)) {
            received(trial);
        }
    }
}
