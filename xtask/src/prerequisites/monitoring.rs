//! Chromium and promtool, for the tests in `raft-node/tests/full/monitoring`. No build needs them, and they are large.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{Rights, ensure_programs};
use crate::report::Task;
use crate::workspace;

/// Gets what is missing. If that fails, it only warns, since the tests that need it may not be asked for.
pub(crate) fn ensure() {
    let outcomes = [ensure_programs(&["chromium"], "chromium", "").map(drop), ensure_promtool()];
    for error in outcomes.into_iter().filter_map(Result::err) {
        eprintln!("warning: some tests of the monitoring will fail: {error:#}");
    }
}

/// Takes promtool out of Debian's package `prometheus`, because installing that would start a server. It goes to the
/// folder that tests know as `CARGO_TARGET_TMPDIR`.
fn ensure_promtool() -> Result<()> {
    let folder = workspace::target_dir().join("tmp");
    let (promtool, work) = (folder.join("promtool"), folder.join("prometheus"));
    if workspace::on_path("promtool") || promtool.is_file() {
        return Ok(());
    }
    ensure!(workspace::on_path("apt-get"), "please put Prometheus's `promtool` on the PATH");
    let task = Task::spinner("unpacking promtool from the package prometheus");
    if let Some(rights) = Rights::of_this_user() {
        // The package lists that are here may be enough. If not, the download fails.
        let _ = rights.apt_get(&["update"]);
    }
    // An interrupted run may have left it.
    let _ = fs::remove_dir_all(&work);
    fs::create_dir_all(&work).with_context(|| format!("cannot create {}", work.display()))?;
    let unpack = "apt-get download prometheus && dpkg-deb --extract prometheus_*.deb .";
    workspace::read(Command::new("sh").args(["-c", unpack]).current_dir(&work))?;
    fs::rename(work.join("usr/bin/promtool"), &promtool)
        .context("the package prometheus has no `promtool`: please put one on the PATH")?;
    fs::remove_dir_all(&work).with_context(|| format!("cannot remove {}", work.display()))?;
    task.finish("done");
    Ok(())
}
