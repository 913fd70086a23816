//! The flags for a delayed link between the nodes. The load generator makes that link.

use anyhow::Result;
use xtask_cluster::network;

use super::needs;

/// Without these flags the nodes talk over the loopback device.
#[derive(Clone, Copy, Default, clap::Args)]
pub(super) struct Delay {
    /// Round trip between any two nodes in milliseconds, half of it in each direction. Clients have no delay, and the
    /// nodes keep their default timeouts (Linux; needs `ip`, `unshare` and /dev/net/tun)
    #[arg(long = "delay", value_name = "MS", value_parser = network::round_trip, allow_negative_numbers = true)]
    round_trip: Option<f64>,
    /// Percentage of the packets between nodes that are lost, in each direction (needs the same as --delay)
    #[arg(long, value_name = "PERCENT", value_parser = network::loss, allow_negative_numbers = true)]
    loss: Option<f64>,
}

impl Delay {
    pub(super) fn is_given(self) -> bool {
        self.round_trip.is_some() || self.loss.is_some()
    }

    /// The same flags for the load generator.
    pub(super) fn flags(self) -> impl Iterator<Item = (&'static str, String)> {
        let flags = [("--delay", self.round_trip), ("--loss", self.loss)];
        flags.into_iter().filter_map(|(flag, value)| Some((flag, value?.to_string())))
    }

    /// Installs what the link needs, and checks the rights for it.
    pub(super) fn prepare(self) -> Result<()> {
        if !self.is_given() {
            return Ok(());
        }
        needs::ensure_iproute()?;
        network::check_namespaces()?;
        network::check_tun()
    }
}
