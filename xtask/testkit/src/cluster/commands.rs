//! Running commands, of the program or of another one.
//!
//! [`Run`] runs any [`Command`], to its end ([`Exited`]) or in the background ([`Process`]). [`program`], [`Shell`] and
//! [`Cluster::command`] make commands of the program.
//!
//! ```no_run
//! # use testkit::{Cluster, Run as _, Shell};
//! # fn test(cluster: &Cluster) {
//! cluster.run("put greeting hello").assert_code(0);
//! assert_eq!(cluster.run("get greeting --json").json()["value"], "hello");
//! cluster.command("put greeting").arg("two words").run().assert_code(0);
//! Shell::new().run("RAFT_NODE_ID=x serve").assert_says(2, "RAFT_NODE_ID");
//! # }
//! ```

use std::fs;
use std::io::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use raft_core::NodeId;
use rustix::process::{Pid, kill_process};
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};
use xtask_cluster::{Signal, leashed};

use crate::{Cluster, eventually};

/// The program under test: `RAFT_TEST_PROGRAM`, a release build perhaps, or the one that was built with the tests.
pub fn program_path() -> PathBuf {
    let path = ["RAFT_TEST_PROGRAM", "CARGO_BIN_EXE_raft-node"].into_iter().find_map(std::env::var_os);
    fs::canonicalize(path.expect("cargo names the program to the tests of `raft-node`")).expect("the program exists")
}

/// A command of the program under test, without arguments.
pub fn program() -> Command {
    let mut command = Command::new(program_path());
    command.env_remove("RAFT_CLIENT_CONFIG").env_remove("RUST_LOG");
    command
}

/// The ways to run a [`Command`].
pub trait Run {
    /// Runs it to its end, and blocks the thread.
    fn run(&mut self) -> Exited;

    /// As [`run`](Run::run), with this standard input.
    fn run_with_input(&mut self, input: impl AsRef<[u8]>) -> Exited;

    /// As [`run`](Run::run), but the test's other tasks continue. It starts at once, and uses up the command.
    fn run_async(&mut self) -> impl Future<Output = Exited> + Send + use<Self>;

    /// Starts it in the background.
    fn start(&mut self) -> Process;
}

impl Run for Command {
    fn run(&mut self) -> Exited {
        self.output().unwrap_or_else(|error| panic!("cannot run {self:?}: {error}")).into()
    }

    fn run_with_input(&mut self, input: impl AsRef<[u8]>) -> Exited {
        let (reader, mut writer) = std::io::pipe().expect("a pipe");
        let input = input.as_ref();
        std::thread::scope(|scope| {
            // The command need not read its input.
            scope.spawn(move || writer.write_all(input));
            let outcome = self.stdin(reader).run();
            // Closes this end of the pipe, which ends a blocked write.
            self.stdin(Stdio::null());
            outcome
        })
    }

    fn run_async(&mut self) -> impl Future<Output = Exited> + Send + use<> {
        let mut command = std::mem::replace(self, Command::new("false"));
        let task = tokio::task::spawn_blocking(move || command.run());
        async { task.await.expect("the command runs") }
    }

    fn start(&mut self) -> Process {
        let output = NamedTempFile::new().expect("a temporary file");
        let file = || output.as_file().try_clone().expect("a file descriptor");
        let child = self.stdout(file()).stderr(file()).spawn();
        Process { child: child.unwrap_or_else(|error| panic!("cannot start {self:?}: {error}")), output }
    }
}

/// How a command has exited, and what it has printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exited {
    /// The exit code. As in a shell, 128 and the signal's number if a signal has killed it.
    pub code: i32,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl Exited {
    /// The exit code, the standard output and the standard error, to be compared at once.
    pub fn parts(&self) -> (i32, &str, &str) {
        (self.code, &self.stdout, &self.stderr)
    }

    /// The standard output, then the standard error.
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// The standard output, which must be JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        match serde_json::from_str(&self.stdout) {
            Ok(json) => json,
            Err(error) => panic!("not JSON ({error}): {self:?}"),
        }
    }

    /// `Ok` if it has this exit code and has printed `words` to either stream. For [`eventually`].
    pub fn says(self, code: i32, words: &str) -> Result<Exited, Exited> {
        if self.code == code && self.text().contains(words) { Ok(self) } else { Err(self) }
    }

    /// Fails the test unless it has this exit code.
    #[track_caller]
    #[allow(clippy::return_self_not_must_use, reason = "the assertion is the point")]
    pub fn assert_code(self, code: i32) -> Exited {
        assert!(self.code == code, "expected exit code {code}: {self:?}");
        self
    }

    /// Fails the test unless it has this exit code and has printed `words` to either stream.
    #[track_caller]
    #[allow(clippy::return_self_not_must_use, reason = "the assertion is the point")]
    pub fn assert_says(self, code: i32, words: &str) -> Exited {
        match self.says(code, words) {
            Ok(outcome) => outcome,
            Err(outcome) => panic!("expected exit code {code} and {words:?}: {outcome:?}"),
        }
    }
}

impl From<Output> for Exited {
    fn from(Output { status, stdout, stderr }: Output) -> Exited {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Exited { code: code(status), stdout: text(&stdout), stderr: text(&stderr) }
    }
}

fn code(status: ExitStatus) -> i32 {
    status.code().or_else(|| Some(128 + status.signal()?)).expect("it has exited or was killed")
}

/// A process in the background. Dropping it kills the process, and shows its output if the test has failed.
pub struct Process {
    child: Child,
    output: NamedTempFile,
}

impl Process {
    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What it has printed so far, to both streams.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.output.path()).unwrap_or_default()).into_owned()
    }

    /// Waits for a whole line with `words` in the output. Returns the rest of that line.
    pub async fn prints(&self, words: &str) -> String {
        eventually(words, async || Some(self.output().split_once(words)?.1.split_once('\n')?.0.to_owned())).await
    }

    /// Sends a signal. The process must be running.
    pub fn signal(&mut self, signal: Signal) {
        assert_eq!(self.exited(), None, "the process has exited");
        kill_process(Pid::from_child(&self.child), signal).expect("it can be signalled");
    }

    /// Its exit code, as in [`Exited::code`], or `None` while it runs.
    pub fn exited(&mut self) -> Option<i32> {
        self.child.try_wait().expect("it can be waited for").map(code)
    }

    /// Whether this signal has killed it.
    pub fn was_killed_by(&mut self, signal: Signal) -> bool {
        self.child.try_wait().expect("it can be waited for").and_then(|status| status.signal()) == Some(signal.as_raw())
    }

    /// Waits until it has exited. Returns the exit code, as in [`Exited::code`].
    pub async fn exit_code(&mut self) -> i32 {
        eventually("the process exits", async || self.exited()).await
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
        if std::thread::panicking() {
            eprintln!("{}", self.output());
        }
    }
}

/// A directory in which command lines run.
///
/// A line is split at whitespace, and has no quotes. It may begin with variables (`NAME=value`). The other words are
/// the arguments of the program, or of etcd's client if the first one is `etcdctl`. If the directory has a
/// `client.toml`, then `RAFT_CLIENT_CONFIG` names it.
pub struct Shell {
    dir: PathBuf,
    _temporary: Option<TempDir>,
}

impl Shell {
    /// In a new temporary directory, which is removed when this is dropped.
    pub fn new() -> Shell {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Shell { dir: dir.path().to_owned(), _temporary: Some(dir) }
    }

    /// In an existing directory.
    pub fn at(dir: &Path) -> Shell {
        Shell { dir: dir.to_owned(), _temporary: None }
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// A path in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// The command for a line, to be completed and [`Run`]. See [`leashed`] about the thread that may start it.
    pub fn command(&self, line: &str) -> Command {
        let mut words = line.split_whitespace().peekable();
        let is_variable =
            |word: &&str| word.starts_with(|first: char| first.is_ascii_uppercase()) && word.contains('=');
        let variables: Vec<&str> = std::iter::from_fn(|| words.next_if(is_variable)).collect();
        let mut command = match words.next_if_eq(&"etcdctl") {
            Some(name) => xtask_cluster::etcd::command(name).expect("etcdctl is installed"),
            None => leashed(program_path()),
        };
        command.env("ETCDCTL_DIAL_TIMEOUT", "60s").env("ETCDCTL_COMMAND_TIMEOUT", "60s");
        command.env_remove("RUST_LOG").env_remove("RAFT_CLIENT_CONFIG");
        if self.path("client.toml").exists() {
            command.env("RAFT_CLIENT_CONFIG", "client.toml");
        }
        command.envs(variables.iter().filter_map(|variable| variable.split_once('=')));
        command.current_dir(&self.dir).args(words).stdin(Stdio::null());
        command
    }

    /// Runs a line to its end. See [`Run::run`].
    pub fn run(&self, line: &str) -> Exited {
        self.command(line).run()
    }

    /// Starts a line in the background.
    pub fn start(&self, line: &str) -> Process {
        self.command(line).start()
    }
}

impl Default for Shell {
    fn default() -> Shell {
        Shell::new()
    }
}

impl Cluster {
    /// A shell in the cluster's directory, where client commands find `client.toml`.
    pub fn shell(&self) -> Shell {
        Shell::at(self.dir())
    }

    /// The command for a line of [`Cluster::shell`], to be completed and [`Run`].
    pub fn command(&self, line: &str) -> Command {
        self.shell().command(line)
    }

    /// Runs a line of [`Cluster::shell`] to its end. It blocks the thread: see [`Run::run_async`].
    pub fn run(&self, line: &str) -> Exited {
        self.command(line).run()
    }

    /// As [`Cluster::run`], with `--config` and the configuration file of a node.
    pub fn run_on(&self, id: NodeId, line: &str) -> Exited {
        self.command(line).arg("--config").arg(self.file(id, "toml")).run()
    }
}
