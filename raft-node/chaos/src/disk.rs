//! A disk without space: a small tmpfs. Only root may mount one; for other users this fault is skipped.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

/// Size of the small disk when it is not full, in bytes: tmpfs takes only what is used.
const ROOMY: u64 = 4 << 30;
/// Marks a copy of this program that runs in a mount namespace of its own.
const NAMESPACE: &str = "RAFT_CHAOS_NAMESPACE";

/// A file system that can be filled to the last byte. Dropping it unmounts.
pub(crate) struct SmallDisk {
    dir: PathBuf,
}

impl SmallDisk {
    /// Mounts one at `dir`. The error says why that is not possible here.
    pub(crate) fn mount(dir: &Path) -> Result<SmallDisk> {
        if !rustix::process::geteuid().is_root() {
            bail!("only root may mount");
        }
        fs::create_dir_all(dir)?;
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={ROOMY}"), "raft-chaos"]).arg(dir))?;
        Ok(SmallDisk { dir: dir.to_owned() })
    }

    /// From now on no page more fits. Returns how many bytes are in use.
    pub(crate) fn fill(&self) -> Result<u64> {
        // Another page may have come into use between the two calls.
        for _ in 0..100 {
            let used = self.used()?;
            if self.resize(used).is_ok() {
                return Ok(used);
            }
        }
        bail!("{} grows faster than it can be filled", self.dir.display())
    }

    /// In bytes.
    pub(crate) fn used(&self) -> Result<u64> {
        let usage = rustix::fs::statvfs(&self.dir)?;
        Ok((usage.f_blocks - usage.f_bfree) * usage.f_frsize)
    }

    /// There is space again.
    pub(crate) fn free(&self) -> Result<()> {
        self.resize(ROOMY)
    }

    pub(crate) fn resize(&self, bytes: u64) -> Result<()> {
        run(Command::new("mount").args(["-o", &format!("remount,size={bytes}")]).arg(&self.dir))
    }

    /// Copies the contents of the disk to `target`. They are lost when it is unmounted.
    pub(crate) fn save(&self, target: &Path) -> Result<()> {
        run(Command::new("cp").arg("-a").arg(&self.dir).arg(target))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: files that are still open remain usable, and no others can be opened.
        if let Err(error) = run(Command::new("umount").arg("-l").arg(&self.dir)) {
            eprintln!("warning: {error:#}");
        }
    }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot start {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Runs this program again in a mount namespace of its own, if that is possible here and has not been done.
///
/// The kernel removes the mounts of a namespace with its last process, however this program ends. Returns only if the
/// program goes on without a new namespace, or is in it already.
pub(crate) fn enter_namespace() {
    use std::os::unix::process::CommandExt as _;
    let possible = rustix::process::geteuid().is_root()
        && std::env::var_os(NAMESPACE).is_none()
        && run(Command::new("unshare").args(["--mount", "true"])).is_ok();
    if let (true, Ok(program)) = (possible, std::env::current_exe()) {
        let error = Command::new("unshare")
            .arg("--mount")
            .arg(program)
            .args(std::env::args_os().skip(1))
            .env(NAMESPACE, "1")
            .exec();
        eprintln!("warning: no namespace for mounts: {error}");
    }
}
