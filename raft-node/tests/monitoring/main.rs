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

/// A program on the `PATH`, or where `cargo xtask test` unpacks it. If there is none, the test fails.
fn tool(name: &str) -> String {
    let places = [name.to_owned(), format!("{}/{name}", env!("CARGO_TARGET_TMPDIR"))];
    let runs = |path: &String| Command::new(path).arg("--version").output().is_ok_and(|it| it.status.success());
    places.into_iter().find(runs).unwrap_or_else(|| panic!("{name} is not installed (`cargo xtask test` installs it)"))
}

#[test]
#[should_panic(expected = "no-such-tool is not installed")]
fn a_test_whose_tool_is_missing_fails() {
    tool("no-such-tool");
}
