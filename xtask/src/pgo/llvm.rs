//! `llvm-profdata`, which makes one profile of the counts of many processes.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::training::Counts;
use crate::{prerequisites, signals, workspace};

/// The program, of the same major version of LLVM as the compiler: the format of the counts changes with it.
pub(super) struct Profdata(PathBuf);

impl Profdata {
    /// Looks for rustup's and the system's. If there is none, tries Debian's package, and then rustup's component.
    pub(super) fn find_or_install() -> Result<Profdata> {
        let version = workspace::rustc_says("LLVM version")?;
        let major = version.split('.').next().unwrap_or_default();
        let libraries = workspace::read(workspace::rustc().args(["--print", "target-libdir"]))?;
        let (of_rustup, of_debian) =
            (Path::new(libraries.trim()).with_file_name("bin"), format!("llvm-profdata-{major}"));
        let candidates = [of_rustup.join("llvm-profdata"), PathBuf::from(&of_debian), PathBuf::from("llvm-profdata")];
        let fits = |program: &&PathBuf| {
            workspace::read(Command::new(program).arg("--version")).is_ok_and(|text| major_in(&text) == Some(major))
        };
        let find = || candidates.iter().find(fits).cloned().map(Profdata);
        let missing = || format!("there is no llvm-profdata of LLVM {major}: put it on the PATH, and try again");
        if find().is_none()
            && let Err(error) = prerequisites::ensure_programs(&[&of_debian], &format!("llvm-{major}"), "")
        {
            ensure!(!signals::stop_requested(), "interrupted");
            eprintln!("note: {error:#}\ntrying rustup's instead");
            workspace::run(Command::new("rustup").args(["component", "add", "llvm-tools"])).with_context(missing)?;
        }
        find().with_context(missing)
    }

    /// Adds up `counts`, each times its weight, in the file `profile`.
    pub(super) fn merge(&self, counts: &[Counts], profile: &Path) -> Result<()> {
        let inputs = counts.iter().map(|Counts { weight, dir }| format!("--weighted-input={weight},{}", dir.display()));
        workspace::run(Command::new(&self.0).args(["merge", "--output"]).arg(profile).args(inputs))
    }
}

/// The major version in what one of LLVM's programs prints for `--version`.
fn major_in(text: &str) -> Option<&str> {
    text.split_once("LLVM version ")?.1.split('.').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_found_whoever_has_built_it() {
        assert_eq!(major_in("Debian LLVM version 22.1.8\n  Optimized build.\n"), Some("22"));
        assert_eq!(major_in("LLVM (http://llvm.org/):\n  LLVM version 21.1.8-rust-1.94.0-stable\n"), Some("21"));
        assert_eq!(major_in("llvm-profdata: Unknown command!"), None);
    }
}
