//! The status page in a browser, and the alert rules and the dashboard against `promtool` and real nodes.

mod browser;
mod nodes;
mod page;
mod prometheus;

use std::process::Command;
use std::time::{Duration, Instant};

/// Time limit for whatever usually takes a second. The machine may be busy with other things.
const PATIENCE: Duration = Duration::from_mins(2);

/// Repeats `attempt` until it succeeds. Its error says what it has found instead.
#[track_caller]
fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let begin = Instant::now();
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(found) => assert!(begin.elapsed() < PATIENCE, "{found}"),
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}

/// A program on the `PATH`, or where `cargo xtask test` unpacks it. If there is none, this says that the test is skipped.
fn tool(name: &str) -> Option<String> {
    let places = [name.to_owned(), format!("{}/{name}", env!("CARGO_TARGET_TMPDIR"))];
    let runs = |path: &String| Command::new(path).arg("--version").output().is_ok_and(|it| it.status.success());
    let found = places.into_iter().find(runs);
    if found.is_none() {
        eprintln!("skipped: {name} is not installed (`cargo xtask test` installs it)");
    }
    found
}
