//! A process that ends by itself when its time is over.

use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// A running process. It is killed if this is dropped before it has ended.
pub(super) struct Running {
    name: &'static str,
    process: Child,
}

impl Running {
    /// Starts the process. `name` is for error messages.
    pub(super) fn start(name: &'static str, command: &mut Command) -> Result<Running> {
        let process = command.spawn().with_context(|| format!("{name} cannot be started"))?;
        Ok(Running { name, process })
    }

    /// Waits until the process has ended. Fails if that takes longer than `patience`, or if the process has failed.
    pub(super) async fn end(&mut self, patience: Duration) -> Result<()> {
        let begin = Instant::now();
        let status = loop {
            if let Some(status) = self.process.try_wait()? {
                break status;
            }
            ensure!(begin.elapsed() < patience, "{} does not end", self.name);
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        ensure!(status.success(), "{} failed ({status})", self.name);
        Ok(())
    }

    /// Kills the process.
    pub(super) fn kill(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(words: &str) -> Running {
        Running::start("the shell", Command::new("sh").args(["-c", words])).unwrap()
    }

    #[tokio::test]
    async fn a_failure_and_one_that_stays_are_told_apart() {
        let patience = Duration::from_mins(1);
        shell("exit 0").end(patience).await.unwrap();
        let failed = shell("exit 3").end(patience).await.unwrap_err().to_string();
        assert!(failed.starts_with("the shell failed (exit status: 3"), "{failed}");
        let stays = shell("exec sleep 600").end(Duration::ZERO).await.unwrap_err().to_string();
        assert_eq!(stays, "the shell does not end");
    }
}
