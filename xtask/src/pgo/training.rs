//! The loads from which the compiler learns. Code that none of them runs is compiled to be small instead of fast.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::report::Task;
use crate::{signals, workspace};

/// Trials of the load generator, one in each line, after the weight of its counts.
///
/// A lone client makes a hundredth of the requests of many. Without its weight, the code that sleeps and wakes would
/// count as lukewarm, though it decides the latency.
pub(super) const LESSONS: &str = include_str!("lessons.txt");
/// How often a lesson is tried: a busy machine may cause an election, which fails a trial.
const ATTEMPTS: u32 = 3;

/// What the nodes of one lesson have counted.
#[derive(Debug)]
pub(super) struct Counts {
    pub(super) weight: u32,
    /// Holds nothing else.
    pub(super) dir: PathBuf,
}

/// Gives all lessons to clusters of an instrumented `program`. Whatever is in `dir` is replaced.
pub(super) fn run(program: &Path, dir: &Path) -> Result<Vec<Counts>> {
    let load_generator = workspace::target_dir().join("release").join("raft-load");
    let total = LESSONS.lines().count() as u64;
    let (mut all, mut task) = (Vec::new(), Task::bar("pgo: loading clusters", total));
    for (number, line) in (1..).zip(LESSONS.lines()) {
        let (weight, lesson) = line.split_once(' ').context("a lesson without a weight")?;
        // That trial loads etcd in turn with our nodes.
        if lesson.starts_with("etcd-api")
            && let Err(error) = xtask_cluster::etcd::install()
        {
            eprintln!("warning: etcd's API is left out of the training: {error:#}");
            continue;
        }
        let trial = || {
            let mut command = Command::new(&load_generator);
            command.args(lesson.split(' ')).arg("--program").arg(program);
            command
        };
        all.push(Counts { weight: weight.parse()?, dir: teach(trial, &dir.join(number.to_string()))? });
        task.progress(number, total);
    }
    task.finish("done");
    Ok(all)
}

/// Runs a trial until it succeeds, and returns the folder with the counts of that attempt.
fn teach(trial: impl Fn() -> Command, dir: &Path) -> Result<PathBuf> {
    for _ in 1..ATTEMPTS {
        match attempt(trial(), dir) {
            Err(error) if !signals::stop_requested() => eprintln!("warning: {error:#}; trying again"),
            outcome => return outcome,
        }
    }
    attempt(trial(), dir)
}

fn attempt(mut trial: Command, dir: &Path) -> Result<PathBuf> {
    let (counts, log) = (dir.join("counts"), dir.join("log"));
    let prepare = || {
        if dir.exists() {
            fs::remove_dir_all(dir)?;
        }
        fs::create_dir_all(&counts)?;
        File::create(&log)
    };
    let output = prepare().with_context(|| format!("cannot prepare {}", dir.display()))?;
    trial.arg("--dir").arg(dir.join("cluster")).arg("--out").arg(dir).stdout(output.try_clone()?).stderr(output);
    // Tells the load generator to shut nodes down where it would kill them.
    trial.env("RAFT_LOAD_TRAINING", "1");
    // With `%p`, each process creates a file when it starts, and fills it if it ends by itself.
    let status = signals::supervise(trial.env("LLVM_PROFILE_FILE", counts.join("%p.profraw")))?;
    let (shown, log) = (workspace::show(&trial), workspace::shorten(&log));
    ensure!(!signals::stop_requested(), "interrupted");
    ensure!(status.success(), "`{shown}` failed ({status}); its output is in {log}");
    let sizes = fs::read_dir(&counts)?.map(|file| file.and_then(|file| file.metadata()).map_or(0, |file| file.len()));
    ensure!(sizes.min().is_some_and(|least| least > 0), "a node of `{shown}` has left no counts");
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Teaches with a script in place of the load generator. `$0` is a file that outlasts an attempt.
    fn counts_of(script: &str) -> Result<String> {
        let dir = tempfile::tempdir()?;
        let trial = || {
            let mut command = Command::new("sh");
            command.args(["-c", script]).arg(dir.path().join("tried"));
            command
        };
        Ok(fs::read_to_string(teach(trial, &dir.path().join("lesson"))?.join("%p.profraw"))?)
    }

    #[test]
    fn a_failed_lesson_is_given_again_and_counts_once() {
        let script = r#"echo x >> "$LLVM_PROFILE_FILE"; test -e "$0" || { touch "$0"; exit 1; }"#;
        assert_eq!(counts_of(script).unwrap(), "x\n");
    }

    #[test]
    fn a_lesson_that_keeps_failing_or_counts_nothing_is_an_error() {
        let error = |script| counts_of(script).unwrap_err().to_string();
        assert!(error(r#"echo x > "$LLVM_PROFILE_FILE"; exit 1"#).ends_with("lesson/log"));
        assert!(error("true").ends_with("has left no counts"));
        assert!(
            error(r#"echo x > "$LLVM_PROFILE_FILE"; touch "$LLVM_PROFILE_FILE.2""#).ends_with("has left no counts")
        );
    }
}
