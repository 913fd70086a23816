//! What may notice a bug: the simulator and the tests.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::scratch::Scratch;
use super::test_names::Test;
use crate::test_programs::Packages;

mod watch;

/// Time after which a test program counts as hanging.
const PATIENCE: Duration = Duration::from_mins(10);
/// Time after which the simulator counts as hanging. It ends after its seeds, unless a mutant makes it loop for ever.
const LONG_PATIENCE: Duration = Duration::from_mins(30);
/// Seeds of each lab test.
const LAB_SEEDS: u64 = 20;
/// Seeds of the swarm that are run first, with a core that is not optimised: that compiles in a tenth of the time.
///
/// Most mutants are caught by them. For the other seeds the core is optimised, and they run five times as fast.
const QUICK_SEEDS: u64 = 30;
/// Flags for cargo that leave the core unoptimised. The workspace's profile optimises it.
const QUICKLY: [&str; 2] = ["--config", "profile.dev.package.raft-core.opt-level=0"];

/// Something that may notice a bug.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Detector {
    /// The simulator of whole clusters under every mix of faults. Built without debug assertions, as in a release: only
    /// the simulator's own checks are to notice a bug.
    Swarm,
    /// The course's lab tests in simulation, also without debug assertions.
    Lab,
    /// The tests of a crate, or those of them whose names contain a word.
    Tests { package: &'static str, filter: String },
}

/// Its tests are those of a program that is behind a feature, so `node-tests` does not build them.
const CHAOS: &str = "raft-node-chaos";

/// The crates whose tests are detectors, and the tests that only a filter selects, because they are detectors of their
/// own.
const PACKAGES: &[(&str, &str, &[&str])] = &[
    ("core-tests", "raft-core", &["lab::", "swarm::"]),
    ("storage-tests", "raft-storage", &[]),
    ("net-tests", "raft-net", &[]),
    ("chaos-tests", CHAOS, &[]),
    // With the packages below `raft-node`.
    ("node-tests", "raft-node*", &[]),
];

impl Detector {
    /// Whether more than Rust is needed to build it.
    pub(super) fn needs_setup(&self) -> bool {
        matches!(self, Detector::Tests { package, .. } if *package != "raft-core")
    }

    /// Whether its filter, if it has one, selects one of `tests`.
    pub(super) fn selects_any(&self, tests: &[Test]) -> bool {
        let Detector::Tests { package, filter } = self else { return true };
        tests.iter().any(|test| package_of(&test.file) == Some(package) && test.name.contains(filter.as_str()))
    }
}

/// The entry of [`PACKAGES`] that builds a file of the workspace.
fn package_of(file: &Path) -> Option<&'static str> {
    if file.starts_with("raft-node/chaos") {
        return Some(CHAOS);
    }
    PACKAGES.iter().map(|(_, package, _)| *package).find(|package| file.starts_with(package.trim_suffix('*')))
}

impl FromStr for Detector {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (word, filter) = text.split_once(": ").unwrap_or((text, ""));
        match word {
            "swarm" if filter.is_empty() => return Ok(Detector::Swarm),
            "lab" if filter.is_empty() => return Ok(Detector::Lab),
            _ => {}
        }
        match PACKAGES.iter().find(|(name, ..)| *name == word) {
            Some((_, package, _)) => Ok(Detector::Tests { package, filter: filter.trim().to_owned() }),
            None => bail!("`{text}` is no detector"),
        }
    }
}

impl fmt::Display for Detector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Detector::Swarm => f.write_str("swarm"),
            Detector::Lab => f.write_str("lab"),
            Detector::Tests { package, filter } => {
                let name = PACKAGES.iter().find(|(_, known, _)| known == package).map_or(*package, |(name, ..)| name);
                f.write_str(name)?;
                if filter.is_empty() { Ok(()) } else { write!(f, ": {filter}") }
            }
        }
    }
}

/// How a bug was noticed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Catch {
    /// The detector, and the test in it.
    pub(super) by: String,
    /// The first line of what it said.
    pub(super) what: String,
    /// How many seeds that took, where there are seeds.
    pub(super) seeds: Option<u64>,
}

impl Catch {
    pub(super) fn by_and_seeds(&self) -> String {
        match self.seeds {
            Some(1) => format!("{}, at the first seed", self.by),
            Some(seeds) => format!("{}, after {seeds} seeds", self.by),
            None => self.by.clone(),
        }
    }
}

/// Where detectors run, and with which limits.
#[derive(Clone, Copy)]
pub(super) struct Bench<'a> {
    pub(super) scratch: &'a Scratch,
    pub(super) jobs: usize,
    pub(super) max_seeds: u64,
}

impl Bench<'_> {
    /// Builds a detector in the copy as it is now, and runs it. `None` when it notices nothing.
    pub(super) fn run(&self, detector: &Detector) -> Result<Option<Catch>> {
        let seen = match detector {
            Detector::Swarm => self.swarm(),
            Detector::Lab => self.lab(),
            Detector::Tests { package, filter } => self.tests(detector, package, filter),
        };
        match seen {
            // A detector that hangs has noticed the bug: without one it ends long before.
            Err(error) if error.is::<watch::Hangs>() => {
                Ok(Some(Catch { by: detector.to_string(), what: error.to_string(), seeds: None }))
            }
            seen => seen,
        }
    }

    fn swarm(&self) -> Result<Option<Catch>> {
        let quick = QUICK_SEEDS.min(self.max_seeds);
        let mut seen = self.swarm_of(false, 0, quick)?;
        if seen.is_none() && quick < self.max_seeds {
            seen = self.swarm_of(true, quick, self.max_seeds - quick)?;
        }
        Ok(seen.map(|(seed, what)| Catch { by: "swarm".into(), what: shorten(&what), seeds: Some(seed + 1) }))
    }

    fn swarm_of(&self, optimised: bool, from: u64, seeds: u64) -> Result<Option<(u64, String)>> {
        let mut program = self.example("swarm", optimised)?;
        for (flag, value) in [("--from", from), ("--seeds", seeds), ("--jobs", self.jobs as u64)] {
            program.arg(flag).arg(value.to_string());
        }
        watch::simulator(program.arg("--until-failure"), LONG_PATIENCE)
    }

    fn lab(&self) -> Result<Option<Catch>> {
        let mut program = self.example("lab", true)?;
        program.args(["--seeds", &LAB_SEEDS.min(self.max_seeds).to_string()]);
        let seen = watch::lab(&mut program, LONG_PATIENCE)?;
        Ok(seen.map(|(test, seed, what)| Catch {
            by: format!("lab: {test}"),
            what: shorten(&what),
            seeds: Some(seed + 1),
        }))
    }

    fn example(&self, name: &str, optimised: bool) -> Result<Command> {
        let mut cargo = self.scratch.cargo();
        if !optimised {
            cargo.args(QUICKLY);
        }
        cargo.args(["build", "-p", "raft-core", "--features", "sim", "--example", name]);
        cargo.env("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false").env("CARGO_PROFILE_DEV_OVERFLOW_CHECKS", "false");
        let messages = build(cargo)?;
        let program = messages.iter().find_map(|message| message["executable"].as_str());
        program.map(Command::new).context("cargo built no program")
    }

    fn tests(&self, detector: &Detector, package: &str, filter: &str) -> Result<Option<Catch>> {
        let mut cargo = self.scratch.cargo();
        let targets = if package == CHAOS { ["--features=program", "--bins"] } else { ["--lib", "--tests"] };
        cargo.args(QUICKLY).args(["test", "--no-run", "-p", package]).args(targets);
        let mut ran = 0;
        let programs = Packages::read(self.scratch.cargo())?.programs(&build(cargo)?);
        // The quickest first, since one failure is enough.
        for mut tests in programs.into_iter().rev().map(|program| program.command) {
            if filter.is_empty() {
                let skipped = PACKAGES.iter().filter(|(_, known, _)| *known == package).flat_map(|(.., skip)| *skip);
                tests.args(skipped.flat_map(|name| ["--skip", name]));
            } else {
                tests.arg(filter);
            }
            let seen = watch::tests(&mut tests, PATIENCE)?;
            ran += seen.ran;
            if let Some((test, what)) = seen.failure {
                let name = detector.to_string();
                let name = name.split(':').next().unwrap_or_default();
                return Ok(Some(Catch { by: format!("{name}: {test}"), what: shorten(&what), seeds: None }));
            }
        }
        if ran == 0 {
            bail!("{detector}: no such test");
        }
        Ok(None)
    }
}

/// Builds, and returns cargo's messages.
fn build(mut cargo: Command) -> Result<Vec<serde_json::Value>> {
    cargo.args(["--message-format=json-render-diagnostics", "--quiet"]);
    let output = cargo.output().context("cannot start cargo")?;
    if !output.status.success() {
        bail!("it does not compile:\n{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// The beginning of the first line, for a table.
fn shorten(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default().trim();
    line.char_indices().nth(110).map_or_else(|| line.to_owned(), |(end, _)| format!("{}…", &line[..end]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_selects_only_among_the_tests_of_its_detector() {
        let test = |file: &str, name: &str| Test { file: file.into(), name: name.to_owned() };
        let tests = [test("raft-node/kv/src/a.rs", "a::tests::first"), test("raft-node/chaos/src/b.rs", "b::second")];
        for (detector, selects) in [
            ("swarm", true),
            ("node-tests", true),
            ("node-tests: tests::fir", true),
            ("node-tests: a::first", false),
            ("node-tests: second", false),
            ("chaos-tests: second", true),
            ("core-tests: first", false),
        ] {
            assert_eq!(detector.parse::<Detector>().unwrap().selects_any(&tests), selects, "{detector}");
        }
    }
}
