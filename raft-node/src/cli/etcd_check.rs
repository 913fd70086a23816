//! `raft-node etcd --check`: names all that a start in place of etcd would refuse, and changes nothing.

use std::ffi::OsString;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use raft_node::config::NodeConfig;
use raft_node::config::flags::visible;
use raft_node_etcd::settings::Listen;
use rustix::fs::{Access, access};

use super::etcd_flags::{self, Given, Translated, WrongSetting};
use super::progress::Progress;
use super::{Done, limits, output, serve};
use crate::daemon::bootstrap::Report;
use crate::daemon::told;

pub(super) fn run(mut given: Given, environment: &[(OsString, OsString)], snapshot: Option<&Path>) -> Result<Done> {
    let mut report = Report::default();
    let wal_dir = given.path("wal-dir").ok().flatten();
    report.take(limits::check_threads());
    let translated = translate(&mut given, environment, &mut report);
    let quota = translated.as_ref().and_then(|translated| translated.config.quota_bytes);
    let steps = [(&b"db"[..], "reading etcd's data")];
    Progress::new(false).of_reading(&steps, || {
        if let Some(Translated { config, log_outputs, ignored, warnings }) = translated {
            report.warnings.extend(warnings);
            if !ignored.is_empty() {
                report.notes.push(format!("These settings of etcd do not apply: {}.", ignored.join(", ")));
            }
            report.take(serve::filter(&config.log.level).context("RAFT_NODE_LOG_LEVEL"));
            for name in log_outputs.iter().filter(|name| !matches!(name.as_str(), "stderr" | "stdout")) {
                let checked = check_writable(Path::new(name));
                report.take(checked.with_context(|| format!("cannot write the log to {}", visible(name))));
            }
            check_listeners(&config, &mut report);
            report.check_start(&config, wal_dir.as_deref(), snapshot.is_some());
        } else {
            report.warnings.push("the certificates and the data directory are checked once the settings work".into());
        }
        if let Some(file) = snapshot {
            report.check_snapshot(file);
        }
    });
    report.check_quota(quota);
    print(&report)
}

/// Fails if the `file` could neither be appended to nor created. Does not open it.
fn check_writable(file: &Path) -> io::Result<()> {
    if file.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    match access(file, Access::WRITE_OK) {
        Err(rustix::io::Errno::NOENT) => {
            let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
            Ok(access(folder, Access::WRITE_OK | Access::EXEC_OK)?)
        }
        outcome => Ok(outcome?),
    }
}

/// Finds the listen addresses that this host does not have. Their ports are not tried, since etcd may hold them.
fn check_listeners(config: &NodeConfig, report: &mut Report) {
    let Some((drop_in, etcd)) = config.drop_in.as_ref().zip(config.etcd.as_ref()) else { return };
    let tcp = |urls: &[Listen]| urls.iter().filter_map(|url| url.address.tcp()).collect::<Vec<_>>();
    for (whom, addresses) in [
        ("clients", tcp(&etcd.options.listeners)),
        ("peers", drop_in.peer_listeners.clone()),
        ("metrics", tcp(&drop_in.metrics)),
    ] {
        for address in &addresses {
            // A start binds only the wildcard, if that has the same port.
            let is_covered = addresses.iter().any(|it| it.ip().is_unspecified() && it.port() == address.port());
            if !is_covered {
                report.take(check_host(*address).with_context(|| format!("cannot listen for {whom} at {address}")));
            }
        }
    }
}

fn check_host(mut address: SocketAddr) -> io::Result<()> {
    address.set_port(0);
    TcpListener::bind(address).map(drop)
}

/// Takes out each setting that is wrong, so that the next one is found too.
fn translate(given: &mut Given, environment: &[(OsString, OsString)], report: &mut Report) -> Option<Translated> {
    loop {
        let error = match etcd_flags::translate(given, environment) {
            Ok(translated) => return Some(translated),
            Err(error) => error,
        };
        let can_go_on = error.downcast_ref::<WrongSetting>().is_some_and(|wrong| given.remove(wrong));
        report.refusals.push(error);
        if !can_go_on {
            return None;
        }
    }
}

fn print(report: &Report) -> Result<Done> {
    for note in &report.notes {
        output::text(note)?;
    }
    for warning in &report.warnings {
        output::hint(&output::labelled("warning", warning));
    }
    for refusal in &report.refusals {
        output::hint(&output::labelled("refused", &told(refusal)));
    }
    if !report.refusals.is_empty() {
        bail!("a start would be refused; nothing was changed");
    }
    output::text("Nothing was found that a start would refuse, and nothing was changed.")?;
    Ok(Done::Ok)
}
