//! The trials that assemble nodes from the library still start their clusters, and write to them.

#![cfg(test)]

use std::process::Command;

/// Runs a trial, and returns the cell in the `column` of the row that begins with `row`.
fn figure(trial: &str, flags: &[&str], row: &str, column: usize) -> f64 {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raft-load"));
    command.current_dir(&dir).args([trial, "--program", "unused", "--dir", "nodes", "--out", "."]).args(flags);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let line = text.lines().find(|line| line.starts_with(&format!("| {row} "))).unwrap_or_else(|| panic!("{text}"));
    line.split('|').nth(1 + column).unwrap().trim().parse().unwrap()
}

#[test]
fn replicas_take_commands_at_a_follower() {
    let flags = ["--tasks", "4", "--seconds", "0.5", "--repetitions", "2", "--state-mb", "1"];
    assert!(figure("submit", &flags, "submit at a follower", 1) > 0.0);
}

#[test]
fn groups_and_shards_are_founded_and_take_commands() {
    let program = ["--example", env!("CARGO_BIN_EXE_raft-groups"), "--repetitions", "1", "--"];
    let load = ["--idle=0", "--groups=3", "--shards=3", "--clients=3", "--seconds=1"];
    assert!(figure("groups", &[&program[..], &load].concat(), "3 shards", 3) > 0.0);
}

#[test]
fn quiet_shards_take_commands_beside_a_busy_one() {
    let program = ["--example", env!("CARGO_BIN_EXE_raft-groups"), "--repetitions", "1", "--"];
    let load = ["--busy=3", "--busy-size=100000", "--seconds=1"];
    assert!(figure("groups", &[&program[..], &load].concat(), "3", 2) > 0.0);
}
