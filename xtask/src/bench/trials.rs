//! The subcommands that are trials of the load generator, such as `cargo xtask bench etcd-api`.
//!
//! The load generator does the measuring. This module offers its [`flags`], and calls it for each trial.

use std::ffi::OsString;
use std::process::Command;

use anyhow::{Result, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, FromArgMatches, Subcommand};
use xtask_cluster::flags::{self, Rival};

use super::{build_only, load_generator, measure, needs, release};
use crate::{pgo, workspace};

/// Flags of the load generator that name programs and folders. This module fills them in, so users do not see them.
const SUPPLIED: [&str; 4] = ["program", "dir", "out", "example"];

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
    // `cargo xtask bench` runs these two without a subcommand.
    let is_offered = |trial: &&clap::Command| !["writes", "delay"].contains(&trial.get_name());
    all.get_subcommands().filter(is_offered).cloned().map(adapt).collect()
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
    /// Builds what the trial needs, and runs it.
    pub(super) fn run(&self) -> Result<()> {
        self.prepare()?;
        build_only(match self.flags {
            flags::Trial::Groups(_) => &["--bin=raft-load", "--bin=raft-groups"],
            flags::Trial::Submit(_) => &["--bin=raft-load", "--features=raft-benches/submit"],
            flags::Trial::Log(_) => &["--bin=raft-load"],
            _ => &["--bin=raft-load", "--bin=raft-node"],
        })?;
        if self.pgo {
            pgo::build(|| Ok(()))?;
        }
        measure(&mut self.command())
    }

    /// Whether the program `raft-groups` does the measuring, in which the nodes run as well.
    fn is_of_groups(&self) -> bool {
        matches!(self.flags, flags::Trial::Groups(_))
    }

    /// Looks for what it needs of the machine, and installs it where that is possible.
    fn prepare(&self) -> Result<()> {
        ensure!(
            !self.pgo || self.flags.runs_the_program(),
            "--pgo means nothing for this trial: it measures the library, not the program raft-node"
        );
        needs::ensure_room(&workspace::target_dir(), self.room())?;
        match &self.flags {
            flags::Trial::Catchup(catchup) => {
                needs::ensure_delay(catchup.delay).and_then(|()| needs::ensure_link(catchup.link))
            }
            flags::Trial::Flame(_) => needs::ensure_perf().and_then(|()| needs::ensure_inferno()),
            flags::Trial::EtcdApi(_) => needs::ensure_etcd(),
            flags::Trial::Reads(reads) if reads.against == Some(Rival::Etcd) => needs::ensure_etcd(),
            _ => Ok(()),
        }
    }

    /// GiB of disk space that the trial takes at most; 0 where that is little. The load generator counts in the same
    /// way, and refuses to begin with less.
    fn room(&self) -> f64 {
        use flags::Trial as Kind;
        match &self.flags {
            Kind::Catchup(catchup) => catchup.gib * 10.0 + 2.0,
            Kind::EtcdApi(etcd) => {
                let most = etcd.sizes().iter().copied().max().unwrap_or(0);
                f64::from(most) * 16_000.0 / f64::from(1 << 30) + 4.0
            }
            Kind::Keys(_) => 10.0,
            _ => 0.0,
        }
    }

    fn command(&self) -> Command {
        let mut command = load_generator(&self.name, self.pgo);
        if self.is_of_groups() {
            command.arg("--example").arg(release("raft-groups"));
        }
        command.args(&self.given);
        command
    }
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    /// Parses what follows `cargo xtask bench`.
    fn parse(line: &str) -> Result<Trial, clap::Error> {
        let bench = Trial::augment_subcommands(clap::Command::new("bench").no_binary_name(true));
        Trial::from_arg_matches(&bench.try_get_matches_from(line.split_whitespace())?)
    }

    fn trial(line: &str) -> Trial {
        parse(line).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn shown(line: &str) -> String {
        workspace::show(&trial(line).command()).replace('\'', "")
    }

    fn received(trial: &Trial) -> flags::Trial {
        crate::bench::tests::received(&trial.command())
    }

    #[test]
    fn flags_reach_the_load_generator() {
        let earlier = std::env::current_exe().expect("a program").display().to_string();
        for (line, end) in [
            ("submit", "/bench"),
            ("catchup --gib 0.5 --mode behind --keep -- --quiet 3", " --keep --gib=0.5 --mode=behind --quiet 3"),
            ("catchup --delay 40 --loss 0.5", " --delay=40 --loss=0.5"),
            ("catchup --link 200 --burst 16", " --burst=16 --link=200"),
            ("groups -- --idle 200", "/raft-groups -- --idle 200"),
            ("flame --clients 1,64", " --clients=1 --clients=64"),
            ("reads --against etcd", " --against=etcd"),
            (&format!("reads --against old={earlier}"), &format!(" --against=old={earlier}")),
            (&format!("log --baseline {earlier}"), &format!(" --baseline={earlier}")),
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
        let only = "list,get,range,old-range,lone-put,watch,put,prefix-watchers,cas,watched-cas,large-put";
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
            ("log --baseline /there/is/no/such/file", ErrorKind::ValueValidation),
            ("catchup --mode maim", ErrorKind::InvalidValue),
            ("catchup --loss 1 --link 200", ErrorKind::ArgumentConflict),
        ] {
            assert_eq!(parse(line).err().map(|error| error.kind()), Some(kind), "{line}");
        }
    }

    #[test]
    fn the_profile_guided_build_is_measured_on_request_where_it_takes_part() {
        assert!(shown("reads").contains("release/raft-node"));
        assert!(shown("reads --pgo").contains("pgo/raft-node") && shown("reads --pgo").ends_with("/bench"));
        for name in ["groups", "log", "submit"] {
            let error = trial(&format!("{name} --pgo")).prepare().expect_err(name).to_string();
            assert!(error.starts_with("--pgo means nothing"), "{error}");
        }
    }
}
