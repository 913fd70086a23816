//! What signals do to a node.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use rustix::process::{Signal, getpid, kill_process};
use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, oneshot};

/// A signal that is repeated within this time counts once. `timeout` sends it to the process, and then to its group.
const ECHO: Duration = Duration::from_millis(250);

/// Handles the signals of this process from now on, as a node does. [`run`](super::run) calls this.
///
/// The first SIGTERM, SIGINT or SIGQUIT asks for an orderly end, through the channel that is returned. The second one ends
/// the process at once, after `last_words`. That must work even if the node hangs, so this has a thread of its own. SIGHUP
/// notifies `reload`, and the signals that tools for log rotation send are ignored.
///
/// # Errors
/// The thread cannot be started, or a handler cannot be installed.
pub fn catch_signals(
    reload: Arc<Notify>,
    last_words: impl FnOnce(&'static str) + Send + 'static,
) -> io::Result<oneshot::Receiver<()>> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let entered = runtime.enter();
    let caught = |kind: Signal| signal(SignalKind::from_raw(kind.as_raw()));
    let (mut terminate, mut interrupt, mut quit) = (caught(Signal::TERM)?, caught(Signal::INT)?, caught(Signal::QUIT)?);
    let mut hang_up = caught(Signal::HUP)?;
    // A handler stays when nobody listens. Without SIGXFSZ, a file that outgrows `ulimit -f` is an error with a message.
    for ignored in [Signal::USR1, Signal::USR2, Signal::XFSZ] {
        drop(caught(ignored)?);
    }
    drop(entered);
    let (first, stop) = oneshot::channel();
    let wait = move || {
        runtime.block_on(async {
            let mut next = async || loop {
                tokio::select! {
                    _ = terminate.recv() => break "SIGTERM",
                    _ = interrupt.recv() => break "SIGINT",
                    _ = quit.recv() => break "SIGQUIT",
                    _ = hang_up.recv() => {
                        tracing::info!("SIGHUP: reading the certificate's files again; other settings need a restart");
                        reload.notify_one();
                    }
                }
            };
            let signal = next().await;
            tracing::info!("{signal}: stopping; another signal, after {ECHO:?}, ends the process at once");
            // An error means that the node is ending already.
            let _ = first.send(());
            last_words(second_signal(signal, Instant::now() + ECHO, next).await);
            // `exit` would clean up, and might wait for whatever hangs.
            let _ = kill_process(getpid(), Signal::KILL);
            // The first process of a container does not die of its own SIGKILL.
            std::process::abort();
        });
    };
    thread::Builder::new().name("raft-signals".into()).spawn(wait)?;
    Ok(stop)
}

/// Waits for the `next` signal that is no [`ECHO`] of the `first`.
async fn second_signal(
    first: &str,
    echoes_until: Instant,
    mut next: impl AsyncFnMut() -> &'static str,
) -> &'static str {
    loop {
        let signal = next().await;
        if signal != first || Instant::now() >= echoes_until {
            return signal;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_signal_that_is_repeated_at_once_counts_once() {
        for (echoes_for, second) in [(Duration::from_hours(1), "SIGINT"), (Duration::ZERO, "SIGTERM")] {
            let mut signals = ["SIGTERM", "SIGTERM", "SIGINT"].into_iter();
            let next = async || signals.next().unwrap();
            assert_eq!(second_signal("SIGTERM", Instant::now() + echoes_for, next).await, second);
        }
    }
}
