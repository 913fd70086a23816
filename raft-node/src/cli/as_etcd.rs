//! `raft-node etcd`, and the program under the name `etcd`: reads etcd's settings, has the data directory
//! [prepared](bootstrap), and serves.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use raft_node::config::flags::visible;

use super::etcd_flags::{self, CommandLine, Translated, Usage};
use super::progress::Progress;
use super::settings::Settings;
use super::{Done, VERSION, etcd_check, output, report, serve};
use crate::daemon::bootstrap::{self, ShowProgress};
use crate::daemon::member_names;

const REPLACED: &str = "as in etcd, the file replaces all flags and variables";

/// The words that are etcd's flags, if the program is called as etcd.
pub(super) fn flags(line: &[OsString]) -> Option<&[OsString]> {
    match line {
        [program, flags @ ..] if Path::new(program).file_name().is_some_and(|name| name == "etcd") => Some(flags),
        [_, command, flags @ ..] if command == "etcd" => Some(flags),
        _ => None,
    }
}

pub(super) fn main(flags: &[OsString]) -> ExitCode {
    match run(flags) {
        Err(error) if error.is::<Usage>() => {
            output::hint(&format!("{error}\nThis is raft-node in etcd mode. `--help` lists the flags."));
            ExitCode::from(2)
        }
        outcome => report(outcome, false, None),
    }
}

fn run(flags: &[OsString]) -> Result<Done> {
    let environment: Vec<_> = std::env::vars_os().collect();
    let (mut given, check) = match CommandLine::parse(flags, &environment)? {
        CommandLine::Help => return output::text(&etcd_flags::help()).map(|()| Done::Ok),
        CommandLine::Version => return output::text(&etcd_flags::version(&VERSION)).map(|()| Done::Ok),
        CommandLine::Start(given) => (given, None),
        CommandLine::Check(given, snapshot) => (given, Some(snapshot)),
    };
    let file = given.path("config-file")?;
    let settings = Settings::read(file.as_deref())?;
    let mut replaced = Vec::new();
    if let Some(file) = &file {
        replaced = given.origins_but("config-file");
        given = etcd_flags::read_yaml(settings.text()).with_context(|| file.display().to_string())?;
    }
    if let Some(snapshot) = check {
        if !replaced.is_empty() {
            output::hint(&format!("warning: {REPLACED}: {}", replaced.join(", ")));
        }
        return etcd_check::run(given, &environment, snapshot.as_deref());
    }
    let Translated { config, log_outputs, ignored, warnings } = etcd_flags::translate(&given, &environment)?;
    serve::filter(&config.log.level).context("RAFT_NODE_LOG_LEVEL")?;
    let log = Outputs::open(&log_outputs)?;
    serve::launch(config, &settings, false, Some(Box::new(log)), async |config| {
        tracing::info!(version = VERSION.as_str(), "this is raft-node in etcd mode");
        if !replaced.is_empty() {
            tracing::warn!(settings = replaced.join(", "), "{REPLACED}");
        }
        if !ignored.is_empty() {
            tracing::info!(settings = ignored.join(", "), "these settings of etcd do not apply, and are ignored");
        }
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        bootstrap::prepare(config, serve::is_restart(), ProgressBar).await
    })
}

/// Shows a conversion on the terminal.
struct ProgressBar;

impl ShowProgress for ProgressBar {
    fn while_reading<T>(&self, work: impl FnOnce() -> T) -> T {
        let steps = [(&b"db"[..], "reading etcd's data")];
        Progress::new(false).of_reading(&steps, work)
    }
}

/// Where the log goes.
struct Outputs(Vec<Box<dyn Write + Send>>);

impl Outputs {
    fn open(names: &[String]) -> Result<Self> {
        let open = |name: &String| -> Result<Box<dyn Write + Send>> {
            Ok(match &**name {
                "stderr" => Box::new(io::stderr()),
                "stdout" => Box::new(io::stdout()),
                path => {
                    let file = File::options().append(true).create(true).open(path);
                    Box::new(file.with_context(|| format!("cannot write the log to {}", visible(path)))?)
                }
            })
        };
        names.iter().map(open).collect::<Result<_>>().map(Outputs)
    }
}

/// One output that fails does not keep a line from the others.
impl Write for Outputs {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = member_names::rewrite(&String::from_utf8_lossy(line));
        self.0.iter_mut().map(|output| output.write_all(text.as_bytes())).fold(Ok(()), Result::and).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.iter_mut().map(Write::flush).fold(Ok(()), Result::and)
    }
}
