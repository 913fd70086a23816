//! The flags for networks that are more like real ones than the loopback device is: a delayed link, or a narrow one.

use std::path::Path;
use std::process::Command;

use crate::network;

/// Flags for a delayed link between the nodes. Without them the nodes talk over the loopback device.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Delay {
    /// Round trip between any two nodes in milliseconds, half of it in each direction. Clients have no delay, and the
    /// nodes keep their default timeouts (Linux; needs `ip`, `unshare` and /dev/net/tun)
    #[arg(long = "delay", value_name = "MS", value_parser = network::round_trip, allow_negative_numbers = true)]
    pub round_trip: Option<f64>,
    /// Percentage of the packets between nodes that are lost, in each direction (needs the same as --delay)
    #[arg(long, value_name = "PERCENT", value_parser = network::loss, allow_negative_numbers = true)]
    pub loss: Option<f64>,
}

impl Delay {
    /// Whether there is such a link.
    pub fn is_given(self) -> bool {
        self.round_trip.is_some() || self.loss.is_some()
    }

    /// Whether the link loses packets.
    pub fn is_lossy(self) -> bool {
        self.loss.is_some_and(|percent| percent > 0.0)
    }

    /// What the link is, for a report; `None` on loopback.
    pub fn description(self) -> Option<String> {
        let (millis, percent) = (self.round_trip.unwrap_or(0.0), self.loss.unwrap_or(0.0));
        self.is_given().then(|| format!("{millis} ms round trip between nodes, {percent} % loss in each direction"))
    }
}

/// Flags of the trials that can be run over a limited link. Without them the loopback device is used as it is.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Link {
    /// Let nodes and clients share a link of this many Mbit/s, instead of the loopback device that copies memory
    /// (Linux; needs `tc` and `unshare`)
    #[arg(long = "link", value_name = "MBIT", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    mbit: Option<u32>,
    /// KiB that pass that link at once after a pause. A wire lets none pass, so less is more like one [default: 128]
    #[arg(long, value_name = "KIB", requires = "mbit", value_parser = clap::value_parser!(u32).range(4..=65_536))]
    burst: Option<u32>,
}

impl Link {
    /// Whether there is a limit.
    pub fn is_given(self) -> bool {
        self.mbit.is_some()
    }

    /// What it is, for a report; `None` without a limit.
    pub fn description(self) -> Option<String> {
        let bursts = self.burst.map_or_default(|kib| format!(" with bursts of {kib} KiB"));
        self.mbit.map(|mbit| format!("{mbit} Mbit/s{bursts}"))
    }

    /// Runs the program behind this link.
    ///
    /// All nodes share it, in both directions. The network is gone when the program ends.
    pub fn command(self, program: &Path) -> Command {
        let Some(mbit) = self.mbit else { return Command::new(program) };
        let burst = self.burst.unwrap_or(128);
        // `mtu`: packets as large as on an Ethernet. `burst`: bytes that may be sent at once. `latency`: a packet that
        // would wait for longer is lost.
        let link = format!(
            "PATH=$PATH:{} && ip link set lo mtu 1500 up && tc qdisc add dev lo root tbf rate {mbit}mbit burst {burst}kb latency 20ms && exec \"$@\"",
            crate::SYSTEM_PROGRAMS
        );
        let mut command = network::unshare();
        command.args(["sh", "-c", &link, "sh"]).arg(program);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrow_link_has_the_rate_and_the_bursts_that_are_asked_for() {
        let shown = |link: Link| format!("{:?}", link.command(Path::new("raft-load")));
        let line = shown(Link { mbit: Some(1000), burst: None });
        assert!(line.starts_with(r#""unshare" "--net" "#) && line.ends_with(r#" "raft-load""#), "{line}");
        assert!(line.contains("PATH=$PATH:/usr/sbin:/sbin && ip "), "{line}");
        assert!(line.contains(" tbf rate 1000mbit burst 128kb "), "{line}");
        let wire = Link { mbit: Some(200), burst: Some(16) };
        assert!(shown(wire).contains(" burst 16kb "));
        assert_eq!(wire.description().as_deref(), Some("200 Mbit/s with bursts of 16 KiB"));
    }
}
