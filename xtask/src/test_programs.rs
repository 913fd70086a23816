//! Which test programs a tier has, and how to start them without cargo, which would run one after the other.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::Value;

use crate::workspace;

/// The name of the directories whose tests only `--full` runs.
pub(crate) const FULL: &str = "full";

/// A target of a package, as cargo describes it.
#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
    src_path: PathBuf,
}

impl Target {
    fn is(&self, kind: &str) -> bool {
        self.kind.iter().any(|own| own == kind)
    }

    fn is_full(&self, package_dir: &Path) -> bool {
        self.src_path.strip_prefix(package_dir).is_ok_and(|path| path.iter().any(|part| part == FULL))
    }
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    manifest_path: PathBuf,
    targets: Vec<Target>,
}

impl Package {
    fn dir(&self) -> &Path {
        self.manifest_path.parent().unwrap_or(&self.manifest_path)
    }
}

/// A message of cargo about a program that it has built.
#[derive(Deserialize)]
struct Artifact {
    package_id: String,
    target: Target,
    profile: Profile,
    executable: PathBuf,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// A command that runs tests, and its name in the summary.
pub(crate) struct Program {
    pub(crate) name: String,
    pub(crate) command: Command,
}

/// The members of the workspace.
#[derive(Deserialize)]
pub(crate) struct Packages {
    packages: Vec<Package>,
}

impl Packages {
    /// Those of the workspace in which `cargo` runs.
    pub(crate) fn read(mut cargo: Command) -> Result<Packages> {
        let metadata = workspace::read(cargo.args(["metadata", "--no-deps", "--format-version=1"]))?;
        serde_json::from_str(&metadata).context("cannot read cargo's description of the workspace")
    }

    fn selected(&self, only: Option<&str>) -> impl Iterator<Item = &Package> {
        self.packages.iter().filter(move |package| only.is_none_or(|name| name == package.name))
    }

    /// Whether one package, or any, has a library. Cargo refuses to run the doc tests of packages without one.
    pub(crate) fn has_library(&self, only: Option<&str>) -> bool {
        self.selected(only).flat_map(|package| &package.targets).any(|target| target.is("lib"))
    }

    /// Cargo's flags for the targets of the default tier, in one package or in all.
    pub(crate) fn default_targets(&self, only: Option<&str>) -> Vec<String> {
        let mut flags = Vec::new();
        for package in self.selected(only) {
            for target in package.targets.iter().filter(|target| !target.is_full(package.dir())) {
                if target.is("lib") {
                    flags.push("--lib".to_owned());
                } else if target.is("bin") {
                    flags.push("--bins".to_owned());
                } else if target.is("test") {
                    flags.push(format!("--test={}", target.name));
                }
            }
        }
        flags.sort();
        flags.dedup();
        flags
    }

    /// The test programs in the `messages` of `cargo test --no-run`, with the directory and variables that cargo would
    /// give them. Those that usually take longest come first, so that none of them runs alone at the end.
    pub(crate) fn programs(&self, messages: &[Value]) -> Vec<Program> {
        let artifacts = messages.iter().filter_map(|message| Artifact::deserialize(message).ok());
        let (tests, others): (Vec<_>, Vec<_>) = artifacts.partition(|artifact| artifact.profile.test);
        let mut programs = Vec::new();
        for package in &self.packages {
            let binaries = others.iter().filter(|other| other.package_id == package.id && other.target.is("bin"));
            for test in tests.iter().filter(|test| test.package_id == package.id) {
                let mut command = workspace::in_root(&test.executable);
                command.current_dir(package.dir()).env("CARGO_MANIFEST_DIR", package.dir());
                for binary in binaries.clone() {
                    command.env(format!("CARGO_BIN_EXE_{}", binary.target.name), &binary.executable);
                }
                let rank = (!test.target.is_full(package.dir()), !test.target.is("test"));
                programs.push((rank, Program { name: name(package, &test.target), command }));
            }
        }
        programs.sort_by_key(|(rank, _)| *rank);
        programs.into_iter().map(|(_, program)| program).collect()
    }
}

/// The package, and where in it the tests are.
fn name(package: &Package, target: &Target) -> String {
    let path = target.src_path.strip_prefix(package.dir()).unwrap_or(&target.src_path);
    let is_directory = target.is("lib") || (!target.is("bin") && path.file_name() == Some(OsStr::new("main.rs")));
    let place = path.parent().filter(|_| is_directory).unwrap_or(path);
    format!("{}: {}", package.name, place.display())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;

    fn target(kind: &str, name: &str, path: &str) -> Value {
        json!({"kind": [kind], "name": name, "src_path": format!("/full/node/{path}")})
    }

    fn targets() -> [Value; 5] {
        [
            target("lib", "node", "src/lib.rs"),
            target("bin", "node", "src/main.rs"),
            target("test", "it", "tests/it/main.rs"),
            target("test", "etcd", "tests/full/etcd/main.rs"),
            target("example", "bank", "examples/bank.rs"),
        ]
    }

    fn packages() -> Packages {
        let node = json!({"id": "n", "name": "node", "manifest_path": "/full/node/Cargo.toml", "targets": targets()});
        Packages::deserialize(json!({"packages": [node]})).unwrap()
    }

    #[test]
    fn the_default_tier_builds_no_program_below_a_directory_named_full() {
        assert_eq!(packages().default_targets(None), ["--bins", "--lib", "--test=it"]);
        assert_eq!(packages().default_targets(Some("other")), [""; 0]);
    }

    #[test]
    fn a_program_runs_in_its_package_and_knows_the_binaries() {
        let built = |target: &Value, test: bool| {
            let executable = if test { "/target/test" } else { "/target/node" };
            json!({"package_id": "n", "target": target, "profile": {"test": test}, "executable": executable})
        };
        let mut messages = Vec::from(targets().map(|target| built(&target, true)));
        messages.extend([built(&targets()[1], false), json!({"reason": "build-finished"})]);
        let programs = packages().programs(&messages);
        let names: Vec<_> = programs.iter().map(|program| program.name.trim_prefix("node: ")).collect();
        assert_eq!(names, ["tests/full/etcd", "tests/it", "src", "src/main.rs", "examples/bank.rs"]);
        let command = &programs[0].command;
        assert_eq!(command.get_current_dir(), Some(Path::new("/full/node")));
        assert!(command.get_envs().any(|set| set == ("CARGO_BIN_EXE_node".as_ref(), Some("/target/node".as_ref()))));
    }

    /// Cargo selects a program by its name, in all packages.
    #[test]
    fn no_program_of_the_full_tier_has_the_name_of_one_of_the_default_tier() {
        let workspace = Packages::read(workspace::cargo()).unwrap();
        let default = BTreeSet::from_iter(workspace.default_targets(None));
        assert!(default.contains("--test=it"), "{default:?}");
        for package in &workspace.packages {
            for target in package.targets.iter().filter(|target| target.is_full(package.dir())) {
                assert!(!default.contains(&format!("--test={}", target.name)), "{}", target.src_path.display());
            }
        }
    }
}
