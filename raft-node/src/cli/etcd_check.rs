//! `raft-node etcd --check`: names all that a start in place of etcd would refuse, and changes nothing.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context as _, Result, bail};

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
    let steps = [(&b"db"[..], "reading etcd's data")];
    Progress::new(false).of_reading(&steps, || {
        if let Some(Translated { config, ignored, warnings, .. }) = translated {
            report.warnings.extend(warnings);
            if !ignored.is_empty() {
                report.notes.push(format!("These settings of etcd do not apply: {}.", ignored.join(", ")));
            }
            report.take(serve::filter(&config.log.level).context("RAFT_NODE_LOG_LEVEL"));
            report.check_start(&config, wal_dir.as_deref(), snapshot.is_some());
        } else {
            report.warnings.push("the certificates and the data directory are checked once the settings work".into());
        }
        if let Some(file) = snapshot {
            report.check_snapshot(file);
        }
    });
    print(&report)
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
