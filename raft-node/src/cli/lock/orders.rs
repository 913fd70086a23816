//! What `lock` tells its supervisor through a pipe, a line at a time. The end of the pipe means: end the command.

use std::time::Duration;

use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use crate::cli::signals;

/// The `si_code` of a signal that no process has sent.
const SI_KERNEL: i32 = 0x80;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Order {
    /// The command may run until the [`clock`] shows this time.
    RunUntil(Duration),
    /// Pass on a signal.
    Signal(Caught),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Caught {
    pub(super) number: i32,
    /// Ctrl-C, which the whole process group has got.
    pub(super) is_from_terminal: bool,
}

impl Caught {
    pub(super) fn signal(self) -> Option<Signal> {
        Signal::from_named_raw(self.number)
    }
}

/// The signals that are passed on to the command.
pub(super) struct ForwardedSignals(SignalsInfo<WithRawSiginfo>);

impl ForwardedSignals {
    /// Those that are ignored stay so, also for the command.
    pub(super) fn catch() -> std::io::Result<ForwardedSignals> {
        let heeded = [SIGINT, SIGTERM, SIGHUP].into_iter().filter(|signal| !signals::is_ignored(*signal));
        SignalsInfo::new(heeded).map(ForwardedSignals)
    }

    /// Those that have arrived since the last call.
    pub(super) fn take(&mut self) -> impl Iterator<Item = Caught> + use<> {
        self.0.pending().map(|info| Caught {
            number: info.si_signo,
            is_from_terminal: info.si_signo == SIGINT && info.si_code == SI_KERNEL,
        })
    }
}

/// The monotonic clock, which is the same for both processes.
pub(super) fn clock() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}
