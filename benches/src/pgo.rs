//! Tells the results of a profile-guided build (`cargo xtask pgo`) from those of a release build. They have files and
//! sections of their own, so that the figures of the one never pass for those of the other.

use std::path::Path;
use std::process::{Command, Stdio};

/// What the names of their files end with.
pub(crate) const VARIANT: &str = "pgo";
/// What their commit ends with.
pub(crate) const MARK: &str = "+pgo";

/// Whether a `raft-node` program says that it is such a build.
pub(crate) fn has_built(program: &Path) -> bool {
    // Asking is no part of a training: an instrumented program would leave counts although no node has.
    let mut command = Command::new(program);
    let output = command.arg("--version").env("LLVM_PROFILE_FILE", "/dev/null").stdin(Stdio::null()).output();
    output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("profile-guided"))
}
