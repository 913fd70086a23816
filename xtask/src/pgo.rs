//! `cargo xtask pgo`: builds `raft-node` with profile-guided optimisation.
//!
//! A node sleeps several times for each write, and finds little of its code in the processor's caches and predictors
//! when it wakes. With a profile the compiler puts the code that runs into one piece, and the rest out of the way.
//!
//! No profile is committed. A profile fits only one compiler and one state of the sources, and nothing would warn that
//! a committed one is outdated.

mod llvm;
mod training;

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::report::human;
use crate::{bench, setup, signals, workspace};

/// GiB that the two builds and the training take on the disk.
const ROOM: f64 = 6.0;

/// Builds the fastest raft-node, for deployment: with profile-guided optimisation.
///
/// Compiles a program that counts what it does, loads clusters of it in many ways, and compiles again with these counts.
/// The result is target/pgo/raft-node; it runs wherever a release build does. About half an hour on two cores; seconds
/// if the sources have not changed. Needs llvm-profdata, which is installed if it is missing.
#[derive(clap::Args)]
pub(crate) struct Args {}

/// Entry point of the subcommand.
pub(crate) fn run(_: &Args) -> Result<()> {
    setup::run(false)?;
    build(bench::build)?;
    println!("{}", workspace::shorten(&program()));
    Ok(())
}

/// Where [`build`] puts the program.
pub(crate) fn program() -> PathBuf {
    dir().join("raft-node")
}

fn dir() -> PathBuf {
    workspace::target_dir().join("pgo")
}

/// Brings the [`program`] up to date. `build_load_generator` is called if there has to be a training.
pub(crate) fn build(build_load_generator: impl FnOnce() -> Result<()>) -> Result<()> {
    let (started, dir, profdata) = (Instant::now(), dir(), llvm::Profdata::find_or_install()?);
    let _lock = workspace::lock(&dir, "pgo: waiting for another build")?;
    bench::ensure_room(&dir, ROOM)?;
    eprintln!("pgo: 1 of 3: a program that counts what it does");
    let instrumented = compile("instrumented", &["-Cprofile-generate".to_owned()])?;
    eprintln!("pgo: 2 of 3: the profile");
    let profile = dir.join("raft-node.profdata");
    refresh(&profile, &instrumented, || {
        build_load_generator()?;
        profdata.merge(&training::run(&instrumented, &dir.join("training"))?, &profile)
    })?;
    eprintln!("pgo: 3 of 3: the optimised program");
    // The compiler tells cargo that everything depends on this file.
    let mut flags = vec![format!("-Cprofile-use={}", profile.display())];
    if cfg!(all(target_os = "linux", target_arch = "x86_64")) {
        // Rust links with LLD there, which would mix hot and cold functions again.
        flags.push("-Clink-arg=-Wl,-z,keep-text-section-prefix".to_owned());
    }
    let optimised = compile("profile-guided", &flags)?;
    // By a rename: the old program may be running.
    let temporary = program().with_extension("tmp");
    fs::copy(optimised, &temporary)
        .and_then(|_| fs::rename(&temporary, program()))
        .with_context(|| format!("cannot write {}", program().display()))?;
    eprintln!("pgo: built in {}", human(started.elapsed()));
    Ok(())
}

/// Calls `make`, unless `profile` was made of this very `program`, with the present training.
///
/// The compiler would take an outdated profile without a word, and leave what has changed unguided.
fn refresh(profile: &Path, program: &Path, make: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut hasher = DefaultHasher::new();
    let bytes = fs::read(program).with_context(|| format!("cannot read {}", program.display()))?;
    (bytes, training::LESSONS).hash(&mut hasher);
    let (stamp, origin) = (profile.with_extension("origin"), format!("{:016x}", hasher.finish()));
    if profile.exists() && fs::read_to_string(&stamp).is_ok_and(|found| found == origin) {
        return Ok(());
    }
    let write = |text: &str| fs::write(&stamp, text).with_context(|| format!("cannot write {}", stamp.display()));
    write("")?;
    make()?;
    write(&origin)
}

/// Compiles `raft-node` with further `flags`, and returns its path, which is the same each time. `--version` names its
/// `kind`.
///
/// Nothing else may differ between the two builds: the profile knows functions by names that depend on cargo's settings.
fn compile(kind: &str, flags: &[String]) -> Result<PathBuf> {
    let mut command = workspace::cargo();
    command.args(["build", "--profile", "pgo", "-p", "raft-node", "--bin", "raft-node", "--target-dir"]);
    // With `--target`, build scripts and macros do not get the flags, and are compiled once.
    command.arg(dir().join("build")).arg("--target").arg(workspace::rustc_says("host")?);
    add_flags(command.env("RAFT_NODE_BUILD", kind), flags, |name| std::env::var(name).ok());
    let messages = workspace::messages(&mut command)?;
    ensure!(!signals::stop_requested(), "interrupted");
    let program = messages.iter().find_map(|message| message["executable"].as_str());
    program.map(PathBuf::from).context("cargo names no program")
}

/// Adds to the compiler's flags. Cargo takes them from one place only: the first of two variables, or its configuration.
/// There the tables `target` add up, and replace `build.rustflags`, as that of this project does on x86-64.
fn add_flags(cargo: &mut Command, flags: &[String], variable: impl Fn(&str) -> Option<String>) {
    const ENCODED: &str = "CARGO_ENCODED_RUSTFLAGS";
    const SEPARATOR: &str = "\x1f";
    match variable(ENCODED).or_else(|| Some(variable("RUSTFLAGS")?.replace(' ', SEPARATOR))) {
        Some(given) => {
            let all = given.split(SEPARATOR).filter(|flag| !flag.is_empty()).chain(flags.iter().map(String::as_str));
            cargo.env(ENCODED, all.collect::<Vec<_>>().join(SEPARATOR))
        }
        // A list of strings in JSON is one in TOML, too.
        None => cargo.arg("--config").arg(format!("target.'cfg(all())'.rustflags={}", serde_json::json!(flags))),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_the_user_stay_and_do_not_displace_ours() {
        let with = |variables: &[(&str, &str)]| {
            let mut cargo = Command::new("cargo");
            let variable = |name: &str| Some(variables.iter().find(|(set, _)| *set == name)?.1.to_owned());
            add_flags(&mut cargo, &["-Cprofile-use=/my files/p".to_owned()], variable);
            let words = cargo.get_args().chain(cargo.get_envs().filter_map(|(_, value)| value));
            words.map(|word| word.to_string_lossy().replace('\x1f', "|")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(with(&[]), r#"--config target.'cfg(all())'.rustflags=["-Cprofile-use=/my files/p"]"#);
        assert_eq!(with(&[("RUSTFLAGS", "")]), "-Cprofile-use=/my files/p");
        assert_eq!(with(&[("RUSTFLAGS", "-C  a")]), "-C|a|-Cprofile-use=/my files/p");
        let both = [("RUSTFLAGS", "-Ca"), ("CARGO_ENCODED_RUSTFLAGS", "-L\x1fb c")];
        assert_eq!(with(&both), "-L|b c|-Cprofile-use=/my files/p");
    }

    #[test]
    fn a_profile_is_kept_only_if_it_is_whole_and_of_this_program() {
        let dir = tempfile::tempdir().unwrap();
        let (profile, program) = (dir.path().join("a.profdata"), dir.path().join("program"));
        let profile_of = |code: &str, counts: &str| {
            fs::write(&program, code).unwrap();
            let make = || {
                fs::write(&profile, counts)?;
                ensure!(counts != "torn", "interrupted");
                Ok(())
            };
            refresh(&profile, &program, make).ok().map(|()| fs::read_to_string(&profile).unwrap())
        };
        assert_eq!(profile_of("old", "1").as_deref(), Some("1"));
        assert_eq!(profile_of("old", "2").as_deref(), Some("1"));
        assert_eq!(profile_of("new", "3").as_deref(), Some("3"));
        assert_eq!(profile_of("old", "torn"), None);
        assert_eq!(profile_of("new", "4").as_deref(), Some("4"));
        fs::remove_file(&profile).unwrap();
        assert_eq!(profile_of("new", "5").as_deref(), Some("5"));
    }
}
