//! What benchmarks need besides what builds need: programs, rights, and disk space.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use xtask_cluster::flags::{Delay, Link};
use xtask_cluster::network;

use crate::prerequisites::{as_root, ensure_programs};
use crate::workspace;

/// Installs etcd 3.5, which some benchmarks measure beside ours, where the load generator finds it.
///
/// # Errors
///
/// When it cannot be installed from here; the message says how to name another one.
pub(super) fn ensure_etcd() -> Result<()> {
    xtask_cluster::etcd::install().map(drop)
}

/// Looks for perf, which records profiles, and installs it when it is missing.
///
/// # Errors
///
/// When it is missing and cannot be installed from here, or the kernel does not let this user look at programs; the message holds the line to type.
pub(super) fn ensure_perf() -> Result<()> {
    let others = ". Ubuntu's package is `linux-tools-generic`, Fedora's and Arch's `perf`; there is none but for Linux";
    ensure_programs(&["perf"], "linux-perf", others)?;
    let mut trial = Command::new("perf");
    trial.args(["record", "-q", "-o", "/dev/null", "--", "true"]).stdin(Stdio::null());
    let paranoid = std::fs::read_to_string(PARANOID).unwrap_or_default();
    workspace::read(&mut trial).map(drop).with_context(|| forbidden(&paranoid))
}

/// Looks for inferno, which draws flame graphs, and installs it when it is missing. Its licence keeps it out of the
/// workspace's dependencies.
///
/// # Errors
///
/// When it cannot be installed, or is not on the `PATH` afterwards.
pub(super) fn ensure_inferno() -> Result<()> {
    let is_there = || ["inferno-collapse-perf", "inferno-flamegraph"].into_iter().all(workspace::on_path);
    if !is_there() {
        workspace::run(workspace::cargo().args(["install", "--locked", "inferno"]))?;
    }
    ensure!(is_there(), "inferno is installed, but cargo's `bin` folder is not on the PATH");
    Ok(())
}

/// The kernel's setting for perf. Up to 1, ordinary users may profile their own programs, and the kernel's part in
/// them.
const PARANOID: &str = "/proc/sys/kernel/perf_event_paranoid";

/// Why perf cannot profile programs here, and what to do, from the content of [`PARANOID`].
fn forbidden(paranoid: &str) -> String {
    match paranoid.trim().parse::<i32>() {
        Ok(level) if level > 1 => format!(
            "this user may not look at programs with perf (kernel.perf_event_paranoid is {level}); `{}` allows it until the next start of the machine",
            as_root("sysctl kernel.perf_event_paranoid=1")
        ),
        _ => "perf may not look at programs here; a container or a virtual machine may forbid it".to_owned(),
    }
}

/// Looks for room on the disk of `dir` for so many GiB.
///
/// # Errors
///
/// When there is less.
pub(crate) fn ensure_room(dir: &Path, gib: f64) -> Result<()> {
    let free = dir.ancestors().find(|dir| dir.exists()).and_then(free_gib);
    match free.filter(|free| *free < gib) {
        Some(free) => bail!("{gib:.1} GiB are needed on the disk of {}, and {free:.1} are free", dir.display()),
        None => Ok(()),
    }
}

/// GiB that are free for an ordinary user.
#[cfg(unix)]
fn free_gib(dir: &Path) -> Option<f64> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    Some((disk.f_bavail * disk.f_frsize) as f64 / f64::from(1 << 30))
}

/// Not known here.
#[cfg(not(unix))]
fn free_gib(_: &Path) -> Option<f64> {
    None
}

/// Installs what a delayed link needs, if one is asked for, and checks the rights for it.
pub(super) fn ensure_delay(delay: Delay) -> Result<()> {
    if !delay.is_given() {
        return Ok(());
    }
    ensure_namespaces()?;
    network::check_tun()
}

/// Installs what a narrow link needs, if one is asked for, and tries it out.
pub(super) fn ensure_link(link: Link) -> Result<()> {
    if !link.is_given() {
        return Ok(());
    }
    ensure_namespaces()?;
    let mut attempt = link.command(Path::new("true"));
    workspace::read(attempt.stdin(Stdio::null())).map(drop).context("cannot limit the rate of the loopback device")
}

/// Installs `ip` and `tc`, with which a benchmark makes a network of its own, and checks the right to make one.
fn ensure_namespaces() -> Result<()> {
    ensure_programs(&["ip", "tc"], "iproute2", ". There is none but for Linux")?;
    network::check_namespaces()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_may_not_use_perf_is_told_what_to_type() {
        let advice = forbidden("3\n");
        assert!(advice.contains("sysctl kernel.perf_event_paranoid=1") && advice.contains("is 3"), "{advice}");
        for other in ["1\n", "-1\n", ""] {
            assert!(!forbidden(other).contains("sysctl"), "{other:?}");
        }
    }

    #[test]
    fn a_small_disk_is_noticed_before_anything_is_measured() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let absent = dir.path().join("target");
        ensure_room(&absent, 0.0).expect("nothing is needed");
        let error = ensure_room(&absent, 1e9).expect_err("nobody has that much").to_string();
        assert!(error.starts_with("1000000000.0 GiB are needed"), "{error}");
    }
}
