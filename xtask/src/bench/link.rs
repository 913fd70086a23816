//! A network of its own for a trial, whose loopback device is as narrow as a real link.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use xtask_cluster::network;

use super::needs;
use crate::workspace;

/// Flags of the trials that can be run over a limited link. Without them the loopback device is used as it is.
#[derive(Clone, Copy, Default, clap::Args)]
pub(super) struct Link {
    /// Let nodes and clients share a link of this many Mbit/s, instead of the loopback device that copies memory
    /// (Linux; needs `tc` and `unshare`)
    #[arg(long = "link", value_name = "MBIT", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    mbit: Option<u32>,
    /// KiB that pass that link at once after a pause. A wire lets none pass, so less is more like one [default: 128]
    #[arg(long, value_name = "KIB", requires = "mbit", value_parser = clap::value_parser!(u32).range(4..=65_536))]
    burst: Option<u32>,
}

impl Link {
    pub(super) fn of(mbit: u32) -> Link {
        Link { mbit: Some(mbit), burst: None }
    }

    /// What it is, for a report; `None` without a limit.
    pub(super) fn description(self) -> Option<String> {
        let bursts = self.burst.map(|kib| format!(" with bursts of {kib} KiB")).unwrap_or_default();
        self.mbit.map(|mbit| format!("{mbit} Mbit/s{bursts}"))
    }

    /// Installs what it needs, and tries it out.
    pub(super) fn prepare(self) -> Result<()> {
        if self.mbit.is_none() {
            return Ok(());
        }
        needs::ensure_iproute()?;
        network::check_namespaces()?;
        let mut attempt = self.command(Path::new("true"));
        workspace::read(attempt.stdin(Stdio::null())).map(drop).context("cannot limit the rate of the loopback device")
    }

    /// Runs the program behind this link.
    ///
    /// All nodes share it, in both directions. The network is gone when the program ends.
    pub(super) fn command(self, program: &Path) -> Command {
        let Some(mbit) = self.mbit else { return Command::new(program) };
        let burst = self.burst.unwrap_or(128);
        // `mtu`: packets as large as on an Ethernet. `burst`: bytes that may be sent at once. `latency`: a packet that
        // would wait for longer is lost.
        let link = format!(
            "PATH=$PATH:{} && ip link set lo mtu 1500 up && tc qdisc add dev lo root tbf rate {mbit}mbit burst {burst}kb latency 20ms && exec \"$@\"",
            xtask_cluster::SYSTEM_PROGRAMS
        );
        let mut command = network::unshare();
        command.args(["sh", "-c", &link, "sh"]).arg(program);
        command
    }
}
