//! Runs test programs side by side, and adds up their results.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::report::{human, table};
use crate::test_programs::Program;

/// The result of one program.
#[derive(Debug, Default)]
pub(super) struct Suite {
    name: String,
    pub(super) passed: u64,
    failed: u64,
    ignored: u64,
    /// Whether the program has exited with success. One that crashes reports no failed test.
    pub(super) succeeded: bool,
    time: Duration,
}

impl Suite {
    /// Adds the numbers of a line such as `test result: ok. 12 passed; 0 failed; 1 ignored; 0 measured`.
    fn count(&mut self, line: &str) {
        let Some(result) = line.strip_prefix("test result: ") else { return };
        for (number, what) in result.split(['.', ';']).filter_map(|part| part.trim().split_once(' ')) {
            match (number.parse::<u64>(), what) {
                (Ok(number), "passed") => self.passed += number,
                (Ok(number), "failed") => self.failed += number,
                (Ok(number), "ignored") => self.ignored += number,
                _ => {}
            }
        }
    }
}

/// Runs all `programs` in their order, `at_once` at a time, and shows their output line by line as it comes.
pub(super) fn run(programs: Vec<Program>, at_once: usize) -> Result<Vec<Suite>> {
    let queue = Mutex::new(programs.into_iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || std::iter::from_fn(next).map(run_one).collect::<Result<Vec<_>>>();
    let mut suites = Vec::new();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..at_once).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            suites.extend(worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        anyhow::Ok(())
    })?;
    suites.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(suites)
}

fn run_one(Program { name, mut command }: Program) -> Result<Suite> {
    let started = Instant::now();
    // One pipe for both streams keeps their order.
    let (reader, writer) = std::io::pipe().context("cannot make a pipe")?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    let mut child = command.spawn().with_context(|| format!("cannot start the tests of {name}"))?;
    // The command holds the writing end too, and reading would never end.
    drop(command);
    eprintln!("tests: {name}");
    let mut suite = Suite { name, ..Suite::default() };
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        writeln!(std::io::stdout(), "{line}")?;
        suite.count(&line);
    }
    suite.succeeded = child.wait()?.success();
    suite.time = started.elapsed();
    Ok(suite)
}

/// A table of the suites, and their sums.
pub(super) fn summary(suites: &[Suite]) -> String {
    let row = |suite: &Suite| {
        let mut row = vec![suite.name.clone()];
        row.extend([suite.passed, suite.failed, suite.ignored].map(|number| number.to_string()));
        row.push(human(suite.time));
        row.push(if suite.succeeded { "ok" } else { "FAILED" }.to_owned());
        row
    };
    // Programs without a test would only hide the others.
    let is_shown = |suite: &&Suite| !suite.succeeded || suite.passed + suite.ignored > 0;
    let rows: Vec<Vec<String>> = suites.iter().filter(is_shown).map(row).collect();
    let sum = |field: fn(&Suite) -> u64| suites.iter().map(field).sum::<u64>();
    format!(
        "{}\n{} passed, {} failed, {} ignored",
        table(&["suite", "passed", "failed", "ignored", "time", "result"], &rows, &[1, 2, 3, 4]),
        sum(|suite| suite.passed),
        sum(|suite| suite.failed),
        sum(|suite| suite.ignored),
    )
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn script(name: &str, script: &str) -> Program {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Program { name: name.to_owned(), command }
    }

    #[test]
    fn the_results_of_a_program_add_up() {
        let mut suite = Suite::default();
        suite.count("test result: FAILED. 12 passed; 2 failed; 1 ignored; 0 measured; finished in 0.25s");
        suite.count("test log::truncates ... ok");
        suite.count("test result: ok. 3 passed; 0 failed; 0 ignored; 0 measured; finished in 1.00s");
        assert_eq!((suite.passed, suite.failed, suite.ignored), (15, 2, 1));
    }

    #[test]
    fn a_crash_is_a_failure_and_the_other_programs_still_run() {
        let suites = run(vec![script("crashes", "kill -9 $$"), script("passes", "true")], 1).unwrap();
        assert_eq!(suites.iter().map(|suite| suite.succeeded).collect::<Vec<_>>(), [false, true]);
        assert!(summary(&suites).lines().any(|line| line.contains("crashes") && line.contains("FAILED")));
    }

    #[test]
    fn programs_run_side_by_side() {
        let dir = tempfile::tempdir().unwrap();
        let meeting = |own: &str, other: &str| {
            let wait = format!("for _ in $(seq 1200); do [ -e {other} ] && exit; sleep 0.05; done; false");
            let mut program = script(own, &format!("touch {own}; {wait}"));
            program.command.current_dir(dir.path());
            program
        };
        let suites = run(vec![meeting("a", "b"), meeting("b", "a")], 2).unwrap();
        assert!(suites.iter().all(|suite| suite.succeeded), "{suites:?}");
    }
}
