//! strace, with which tests watch system calls, delay them, or let them fail.

use std::process::Command;

/// A quiet `strace` that follows threads and children, to be completed.
pub fn strace() -> Command {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq"]);
    strace
}

/// Fails the test unless strace works.
pub fn require_strace() {
    let works = strace().args(["-o", "/dev/null", "true"]).status().is_ok_and(|status| status.success());
    assert!(works, "strace is not installed (`cargo xtask setup` installs it), or may not trace");
}
