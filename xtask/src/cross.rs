//! Compiling for another platform than this machine's.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail};

use crate::{prerequisites, workspace};

pub(crate) const LINUX_ARM64: &str = "aarch64-unknown-linux-gnu";
pub(crate) const MACOS_ARM64: &str = "aarch64-apple-darwin";

/// A Linux for which packages can be made on another processor, with the tools that Debian has for it.
#[derive(Debug, PartialEq)]
pub(crate) struct Cross {
    /// Rust's name of the platform.
    pub(crate) triple: &'static str,
    /// The processor, as Rust and qemu name it.
    pub(crate) processor: &'static str,
    /// The processor, as Debian and container images name it.
    pub(crate) architecture: &'static str,
    /// The program that loads shared libraries, below the [`root`](Cross::root).
    pub(crate) loader: &'static str,
}

const ARM64: Cross =
    Cross { triple: LINUX_ARM64, processor: "aarch64", architecture: "arm64", loader: "lib/ld-linux-aarch64.so.1" };

impl Cross {
    /// What it takes to build for `triple` on `host`; `None` if they are the same.
    pub(crate) fn to(triple: &str, host: &str) -> Result<Option<&'static Cross>> {
        if triple == host {
            return Ok(None);
        }
        if triple != ARM64.triple {
            bail!("cannot build for {triple}: the targets are this machine's ({host}) and {}", ARM64.triple);
        }
        Ok(Some(&ARM64))
    }

    /// The name of a GNU tool, such as `g++` or `strip`, for this platform.
    pub(crate) fn tool(&self, name: &str) -> String {
        format!("{}-linux-gnu-{name}", self.processor)
    }

    /// The folder that has the platform's shared libraries in `lib`.
    pub(crate) fn root(&self) -> String {
        format!("/usr/{}-linux-gnu", self.processor)
    }

    fn emulator(&self) -> String {
        format!("qemu-{}", self.processor)
    }

    /// Runs a program of this platform in an emulator.
    pub(crate) fn emulate(&self, program: &Path) -> Command {
        let mut command = Command::new(self.emulator());
        command.arg("-L").arg(self.root()).arg(program);
        command
    }

    /// Makes `cargo` build and link for this platform.
    pub(crate) fn select(&self, cargo: &mut Command) {
        let linker = format!("CARGO_TARGET_{}_LINKER", self.triple.to_uppercase().replace('-', "_"));
        if std::env::var_os(&linker).is_none() {
            cargo.env(linker, self.tool("gcc"));
        }
        cargo.args(["--target", self.triple]);
    }

    /// Fails with the names of all missing tools, and the commands that install them.
    ///
    /// Rust's library for the platform is needed only if something `is_compiled`.
    pub(crate) fn require_tools(&self, is_compiled: bool) -> Result<()> {
        self.require(!is_compiled || has_rust_library(self.triple), workspace::on_path)
    }

    fn require(&self, has_rust_library: bool, is_installed: impl Fn(&str) -> bool) -> Result<()> {
        // The package of the compiler brings the linker, `strip` and the shared libraries.
        let compiler = (self.tool("g++"), format!("g++-{}-linux-gnu", self.processor));
        let tools = [compiler, (self.emulator(), "qemu-user".to_owned())];
        let (mut missing, packages): (Vec<_>, Vec<_>) =
            tools.into_iter().filter(|(tool, _)| !is_installed(tool)).unzip();
        let mut lines = Vec::new();
        if !packages.is_empty() {
            lines.push(prerequisites::debian_line(&packages.iter().map(String::as_str).collect::<Vec<_>>()));
        }
        if !has_rust_library {
            missing.push("Rust's standard library".to_owned());
            lines.push(format!("rustup target add {}", self.triple));
        }
        if missing.is_empty() {
            return Ok(());
        }
        bail!(
            "missing for {}: {}. On Debian or Ubuntu, type this and try again:\n\n  {}\n",
            self.triple,
            missing.join(", "),
            lines.join("\n  ")
        )
    }
}

/// Whether Rust's standard library for a platform is installed.
pub(crate) fn has_rust_library(triple: &str) -> bool {
    let folder = workspace::read(workspace::rustc().args(["--print", "target-libdir", "--target", triple]));
    folder.is_ok_and(|folder| Path::new(folder.trim()).is_dir())
}

/// Checks that the library, the program and xtask compile for a platform. That needs only Rust's library for it.
pub(crate) fn check(triple: &str) -> Result<()> {
    let mut cargo = workspace::cargo();
    // The build scripts leave no usable libraries in this folder, so a real build must not share it.
    let target = workspace::target_dir().join("other-platforms");
    cargo.args(["check", "--package", "raft-node", "--package", "xtask", "--target", triple, "--target-dir"]);
    cargo.arg(&target).env("CARGO_BUILD_BUILD_DIR", &target);
    // A check links nothing. So C is not compiled, and RocksDB is said to be compiled already.
    cargo.env(format!("CC_{triple}"), "true").env(format!("AR_{triple}"), "true").env("ROCKSDB_LIB_DIR", &target);
    // The bindings of RocksDB are the same on all these platforms, and this machine has only its own system headers.
    cargo.env(format!("BINDGEN_EXTRA_CLANG_ARGS_{triple}"), format!("--target={}", workspace::rustc_says("host")?));
    workspace::run(&mut cargo)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "x86_64-unknown-linux-gnu";

    #[test]
    fn only_arm64_is_cross_compiled() {
        assert_eq!(Cross::to(LINUX_ARM64, HOST).unwrap(), Some(&ARM64));
        assert_eq!(Cross::to(LINUX_ARM64, LINUX_ARM64).unwrap(), None);
        let error = Cross::to(MACOS_ARM64, HOST).unwrap_err().to_string();
        assert!(error.contains(HOST) && error.contains(LINUX_ARM64), "{error}");
    }

    #[test]
    fn all_missing_tools_are_named_at_once() {
        ARM64.require(true, |_| true).unwrap();
        let error = ARM64.require(false, |_| false).unwrap_err().to_string();
        assert!(error.contains("g++-aarch64-linux-gnu qemu-user"), "{error}");
        assert!(error.contains("rustup target add aarch64-unknown-linux-gnu"), "{error}");
        let error = ARM64.require(true, |tool| tool != "qemu-aarch64").unwrap_err().to_string();
        assert!(error.contains("qemu-user") && !error.contains("g++") && !error.contains("rustup"), "{error}");
    }

    #[test]
    fn the_library_of_this_machine_is_installed() {
        assert!(has_rust_library(&workspace::rustc_says("host").unwrap()));
        assert!(!has_rust_library("no-such-platform"));
    }
}
