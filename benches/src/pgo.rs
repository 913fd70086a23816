//! Tells the results of a profile-guided build (`cargo xtask pgo`) from those of a release build. They have files and
//! sections of their own, so that the figures of the one never pass for those of the other.

use std::path::Path;
use std::process::{Command, Stdio};

/// What the names of their files end with.
pub(crate) const VARIANT: &str = "pgo";
/// What their commit ends with.
pub(crate) const MARK: &str = "+pgo";
/// What such a program calls itself.
const KIND: &str = "profile-guided";

/// Whether a `raft-node` program says that it is such a build.
pub(crate) fn has_built(program: &Path) -> bool {
    // Asking is no part of a training: an instrumented program would leave counts although no node has.
    let mut command = Command::new(program);
    let output = command.arg("--version").env("LLVM_PROFILE_FILE", "/dev/null").stdin(Stdio::null()).output();
    output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains(KIND))
}

/// `cargo xtask pgo` takes too long for the tests. These check what it and this program must agree on.
#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn every_lesson_is_a_trial() {
        for line in include_str!("../../xtask/src/pgo/lessons.txt").lines() {
            // The weight stands in for the program's name.
            let words: Vec<&str> = line.split(' ').chain(["--program", "p", "--dir", "d"]).collect();
            assert!(words[0].parse::<u32>().is_ok_and(|weight| weight > 0), "{line}");
            assert!(matches!(crate::Cli::try_parse_from(words), Ok(crate::Cli::Trial(_))), "{line}");
        }
    }

    #[test]
    fn the_build_gets_the_name_by_which_it_is_known_here() {
        assert!(include_str!("../../xtask/src/pgo.rs").contains(&format!("compile({KIND:?}")));
    }
}
