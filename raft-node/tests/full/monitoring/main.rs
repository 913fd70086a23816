//! The status page in a browser, and the alert rules and the dashboard against `promtool` and real nodes.

mod browser;
mod nodes;
mod page;
mod prometheus;

use std::process::Command;

/// A program on the `PATH`, or where `cargo xtask test --full` unpacks it. If there is none, the test fails.
fn tool(name: &str) -> String {
    let places = [name.to_owned(), format!("{}/{name}", env!("CARGO_TARGET_TMPDIR"))];
    let runs = |path: &String| Command::new(path).arg("--version").output().is_ok_and(|it| it.status.success());
    places
        .into_iter()
        .find(runs)
        .unwrap_or_else(|| panic!("{name} is not installed (`cargo xtask test --full` installs it)"))
}

#[test]
#[should_panic(expected = "no-such-tool is not installed")]
fn a_test_whose_tool_is_missing_fails() {
    tool("no-such-tool");
}
