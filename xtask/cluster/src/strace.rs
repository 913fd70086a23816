//! Syncs that fail or take long: strace attaches to a running node and injects the fault.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::{Cluster, leashed};

/// How long strace gets to attach, and a new node to start the thread that writes its log.
const ATTACH_WITHIN: Duration = Duration::from_secs(10);
/// Name of that thread.
const WRITER: &str = "raft-writer";

/// Which syncs are disturbed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syncs {
    /// Those of the thread that writes the log. The other threads run at full speed.
    Writer,
    /// Those of every thread.
    All,
}

/// What strace does to each sync.
#[derive(Clone, Copy, Debug)]
pub enum Injection {
    /// It fails with EIO, without having been done.
    Error,
    /// It takes this much longer.
    Delay(Duration),
    /// The first one takes this much longer, the others do not.
    DelayOnce(Duration),
}

/// A running strace. Dropping it detaches it, and the node goes on.
pub struct Tracer {
    strace: Child,
    output: PathBuf,
}

impl Cluster {
    /// Starts strace for a running node. [`Tracer::attached`] waits until it has an effect.
    pub fn trace(&self, id: u64, syncs: Syncs, injection: Injection) -> Result<Tracer> {
        let pid = self.pid(id).with_context(|| format!("node {id} does not run"))?;
        Tracer::start(pid, syncs, injection, self.file(id, "strace"))
    }
}

impl Tracer {
    /// Tries whether strace is installed and may attach to a process. Leaves the file `strace` in `dir`.
    pub fn check(dir: &Path) -> Result<()> {
        let mut sleep = leashed("sleep").arg("60").spawn().context("cannot start `sleep`")?;
        let tried = Tracer::start(sleep.id(), Syncs::All, Injection::Error, dir.join("strace"));
        let tried = tried.and_then(Tracer::attached).map(drop);
        sleep.kill()?;
        sleep.wait()?;
        tried
    }

    fn start(pid: u32, syncs: Syncs, injection: Injection, output: PathBuf) -> Result<Tracer> {
        let fault = match injection {
            Injection::Error => "error=EIO".to_owned(),
            Injection::Delay(delay) => format!("delay_enter={}", delay.as_micros()),
            Injection::DelayOnce(delay) => format!("delay_enter={}:when=1", delay.as_micros()),
        };
        let mut command = leashed("strace");
        match syncs {
            Syncs::All => command.args(["-f", "-p", &pid.to_string()]),
            Syncs::Writer => command.args(["-p", &writer(pid)?]),
        };
        command.args(["-e", "trace=fsync,fdatasync", "-e", &format!("inject=fsync,fdatasync:{fault}")]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&output)?);
        Ok(Tracer { strace: command.spawn().context("cannot start strace")?, output })
    }

    /// Waits until strace has attached. Every sync that begins afterwards is disturbed.
    pub fn attached(mut self) -> Result<Tracer> {
        let begin = Instant::now();
        while !fs::read_to_string(&self.output)?.contains("attached") {
            if let Some(status) = self.strace.try_wait()? {
                bail!("strace ended ({status}): {}", fs::read_to_string(&self.output)?.trim());
            }
            ensure!(begin.elapsed() < ATTACH_WITHIN, "strace does not attach within {ATTACH_WITHIN:?}");
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(self)
    }

    /// Whether a sync has been made to fail.
    pub fn injected(&self) -> Result<bool> {
        Ok(fs::read_to_string(&self.output)?.contains("(INJECTED)"))
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // It may have ended together with the node.
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}

/// A command for a `program` that is killed when its main thread begins one of these system `calls` for the `nth` time.
pub fn killed_at(calls: &str, nth: u32, program: &Path) -> Command {
    let mut command = leashed("strace");
    // With `-D`, the process that is started becomes the program, and strace runs beside it.
    command.args(["-D", "-o", "/dev/null", "-e", &format!("trace={calls}")]);
    command.args(["-e", &format!("inject={calls}:signal=KILL:when={nth}")]).arg(program);
    command
}

/// The id of the thread that writes the log.
fn writer(pid: u32) -> Result<String> {
    let begin = Instant::now();
    while begin.elapsed() < ATTACH_WITHIN {
        for task in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
            if fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.trim() == WRITER) {
                return Ok(task.file_name().to_string_lossy().into_owned());
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    bail!("process {pid} has no thread {WRITER}")
}
