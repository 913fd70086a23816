//! `raft-node serve`: reads the settings, sets up the process and its log, and runs the [daemon].

use std::io::{self, IsTerminal as _, Write};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use raft_node::config::{LogFormat, NodeConfig, Overrides};
use raft_node_runtime::startup::Outcome;
use tokio::runtime;
use tracing::dispatcher::{self, Dispatch};
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::etcd_log::WithEtcdFields;
use super::settings::Settings;
use super::{Done, ServeArgs, limits, offline, output, parent};
use crate::daemon::{self, End, signals, start, writable};

/// The variable that a process sets when it starts itself again.
const RESTARTED: &str = "RAFT_REPAIR_RESTART";
/// Most lines of the log that wait to be written. Memory for the whole queue is allocated at the start.
const LOG_QUEUE: usize = 8192;
/// How long a process that ends at once waits until its last line of the log is written.
const LAST_WORDS: Duration = Duration::from_millis(200);

pub(super) fn run(args: ServeArgs) -> Result<Done> {
    let ServeArgs { config: file, check, data_dir, listen, join, engine, log_level, log_format, .. } = args;
    parent::end_with_parent()?;
    let overrides = Overrides { data_dir, listen, join, engine, log_level, log_format };
    let settings = Settings::read(file.as_deref())?;
    let config = settings.config(overrides)?;
    filter(&config.log.level).with_context(|| {
        let file = file.as_ref().map_or_default(|file| format!("{}, ", file.display()));
        format!("{file}RAFT_NODE_LOG_LEVEL, or --log-level")
    })?;
    if check {
        return report(&config);
    }
    launch(config, &settings, join, None, async |config| Ok(config))
}

/// Sets up the process, has `prepare` complete the settings, and runs the node. Without an `output`, the log goes to
/// standard error.
pub(super) fn launch(
    config: NodeConfig,
    settings: &Settings,
    joins: bool,
    output: Option<Box<dyn Write + Send>>,
    prepare: impl AsyncFnOnce(NodeConfig) -> Result<NodeConfig>,
) -> Result<Done> {
    limits::check_threads()?;
    // Writes the last lines of the log when it is dropped.
    let logging = init_logging(&config, output)?;
    limits::raise_for_files();
    offline::keep_files_private();
    // Before the node is started: otherwise a signal during a long recovery would kill the process.
    let for_last_words = config.clone();
    let mut signals = signals::catch(move |signal| last_words(for_last_words, signal))?;
    let runtime = runtime::Builder::new_current_thread().enable_all().build().context("cannot start tokio")?;
    let run = async {
        let Some(config) = signals.unless_stopped(prepare(config)).await else { return Ok(End::Stopped) };
        Box::pin(daemon::run(config?, joins, signals)).await
    };
    match runtime.block_on(run)? {
        End::Stopped => Ok(Done::Ok),
        End::Restart => {
            drop(logging);
            Err(restart(settings))
        }
    }
}

/// `serve --check`: reads what a start would read before it opens the data, and says what the start would do.
fn report(config: &NodeConfig) -> Result<Done> {
    let NodeConfig { id, cluster, data_dir, listen, .. } = config;
    let outcome = start::plan(config, false)?.outcome;
    for warning in daemon::check(config)? {
        output::hint(&format!("warning: {warning}"));
    }
    let dir = data_dir.display();
    writable::check(data_dir, &[])?;
    let start = match outcome {
        Outcome::Bootstrap { .. } => {
            let ids: Vec<_> = config.peers.keys().map(ToString::to_string).collect();
            format!("bootstrap a cluster with the voters {}", ids.join(", "))
        }
        Outcome::Join => "wait to be added to a cluster (`raft-node new-cluster` bootstraps one)".to_owned(),
        Outcome::Refuse(_) => "repair itself or exit, because a fault is on record there".to_owned(),
        _ => "continue with the data that it has".to_owned(),
    };
    output::text(&format!(
        "The configuration is valid. Node {id} of `{cluster}` would listen on {listen}, use {dir}, and {start}."
    ))?;
    Ok(Done::Ok)
}

/// Logs the second signal directly: the thread that writes the log would come too late.
fn last_words(config: NodeConfig, signal: &'static str) {
    let _ = output::say_within(LAST_WORDS, move || {
        if let Ok(logger) = logger(&config, io::stderr, io::stderr().is_terminal()) {
            dispatcher::with_default(&logger, || tracing::warn!("{signal}: ending at once, like in a crash"));
        }
    });
}

/// Whether this process has started itself again, for a repair or a bootstrap.
pub(super) fn is_restart() -> bool {
    std::env::var_os(RESTARTED).is_some()
}

/// Replaces the process by a new start of the program, with the same process id. So no thread of the former node is left
/// that could touch the new files. Returns only if that fails.
fn restart(settings: &Settings) -> anyhow::Error {
    // After an upgrade, only the second path leads to this version.
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut words = std::env::args_os();
    let mut program = Command::new(program);
    program.arg0(words.next().unwrap_or_default()).args(words).env(RESTARTED, "1");
    let error = match settings.hand_over(&mut program) {
        Ok(_open) => program.exec(),
        Err(error) => error,
    };
    anyhow::Error::new(error).context("cannot start the program again; its next start goes on from here")
}

/// Sets up the log, which a thread of its own writes.
///
/// If the reader of the log stalls, the node goes on. Lines that do not fit into the queue are lost.
fn init_logging(config: &NodeConfig, output: Option<Box<dyn Write + Send>>) -> Result<WorkerGuard> {
    let has_colours = output.is_none() && io::stderr().is_terminal();
    let output = output.unwrap_or_else(|| Box::new(io::stderr()));
    let (writer, log) = NonBlockingBuilder::default().buffered_lines_limit(LOG_QUEUE).finish(output);
    logger(config, writer, has_colours)?.try_init().context("cannot set up logging")?;
    Ok(log)
}

fn logger<W>(config: &NodeConfig, writer: W, has_colours: bool) -> Result<Dispatch>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let filter = filter(&config.log.level)?;
    // A line that cannot be written is lost; complaining about that on the same standard error would be a panic.
    let builder = tracing_subscriber::fmt().with_env_filter(filter).log_internal_errors(false);
    let builder = builder.with_writer(OneLine(writer));
    Ok(match config.log.format {
        LogFormat::Json if config.drop_in.is_some() => {
            builder.json().event_format(WithEtcdFields::new()).finish().into()
        }
        LogFormat::Json => builder.json().flatten_event(true).finish().into(),
        LogFormat::Text => builder.with_ansi(has_colours).finish().into(),
    })
}

/// Keeps each record of the log on one line, also if it quotes an error of two. The formatter writes a record at once.
struct OneLine<W>(W);

impl<'a, W: MakeWriter<'a>> MakeWriter<'a> for OneLine<W> {
    type Writer = OneLine<W::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        OneLine(self.0.make_writer())
    }
}

impl<W: Write> Write for OneLine<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let lines: Vec<_> = record.trim_ascii_end().split(|byte| *byte == b'\n').collect();
        let mut line = lines.join(&b"; "[..]);
        line.push(b'\n');
        self.0.write_all(&line).map(|()| record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Parses the setting `log.level`. Refuses a word that is no level: `EnvFilter` would take it for the name of a module,
/// and log next to nothing.
pub(super) fn filter(level: &str) -> Result<EnvFilter> {
    let no_level =
        |word: &&str| !word.contains(['=', '[']) && (word.is_empty() || word.parse::<LevelFilter>().is_err());
    if let Some(word) = level.split(',').find(no_level) {
        bail!("`log.level` has `{word}`, but must be error, warn, info, debug or trace, or like info,raft_net=debug");
    }
    EnvFilter::try_new(level).with_context(|| format!("`log.level` is `{level}`, but must be a level such as info"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_two_lines_is_one_record_of_the_log() {
        let mut log = OneLine(Vec::new());
        log.write_all(b"WARN error=no disk\nmount it\n").unwrap();
        assert_eq!(log.0, b"WARN error=no disk; mount it\n");
    }

    #[test]
    fn a_misspelt_level_is_noticed() {
        for good in ["info", "WARN", "off", "info,raft_net=debug", "info,raft_node::driver=trace", "[span]=debug"] {
            assert!(filter(good).is_ok(), "{good}");
        }
        for bad in ["", "inof", "info,verbose", "raft_net=loud"] {
            assert!(filter(bad).unwrap_err().to_string().contains("`log.level`"), "{bad}");
        }
    }
}
