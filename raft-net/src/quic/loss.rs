//! Tells when a link loses so many of its packets over UDP that it should try TCP.
//!
//! QUIC counts a packet as lost only once a later one is acknowledged. So a peer that is down causes no loss, and an
//! outage shows in the one period in which it ends.

use std::time::Duration;

use tokio::time::sleep;

use crate::quic::link::Link;
use crate::quic::tcp::is_tunnel;

/// The shortest period for which the loss is judged.
const PERIOD: Duration = Duration::from_secs(1);
/// A period goes on until so many packets were sent: a few say nothing about the path.
const LEAST_PACKETS: u64 = 10;
/// A period is bad if one in so many packets was lost. A path that drops half of them is safely above that.
const ONE_IN: u64 = 3;
/// Bad periods in a row after which TCP is tried.
const BAD_PERIODS: u32 = 3;
/// No connection counts as lossy before it has this age.
pub(crate) const LEAST_AGE: Duration = PERIOD.saturating_mul(BAD_PERIODS);

/// Waits until the link's connection travels over UDP, and has kept losing the packets of this node.
pub(crate) async fn until_lossy(link: &Link) {
    loop {
        sleep(PERIOD).await;
        let Some(connection) = link.connection().filter(|connection| !is_tunnel(connection.remote_address())) else {
            continue;
        };
        let path = connection.stats().path;
        let mut meter = Meter { sent: path.sent_packets, lost: path.lost_packets, bad_periods: 0 };
        while connection.close_reason().is_none() {
            let path = connection.stats().path;
            if meter.is_lossy(path.sent_packets, path.lost_packets) {
                if link.losses.admit().is_some() {
                    tracing::warn!(peer = %link.peer, "many packets to a peer are lost over UDP; trying TCP");
                }
                return;
            }
            sleep(PERIOD).await;
        }
    }
}

/// The counters of a connection at the beginning of the present period.
#[derive(Default)]
struct Meter {
    sent: u64,
    lost: u64,
    bad_periods: u32,
}

impl Meter {
    /// Takes the counters of the connection, once in each [`PERIOD`].
    fn is_lossy(&mut self, sent: u64, lost: u64) -> bool {
        if sent - self.sent < LEAST_PACKETS {
            return false;
        }
        let is_bad = (lost - self.lost) * ONE_IN >= sent - self.sent;
        *self = Meter { sent, lost, bad_periods: if is_bad { self.bad_periods + 1 } else { 0 } };
        self.bad_periods >= BAD_PERIODS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_heavy_loss_that_lasts_counts() {
        // The packets that are sent and lost in each second, and the second in which the link counts as lossy.
        type Case<'a> = (&'a str, &'a [(u64, u64)], Option<usize>);
        let cases: [Case<'_>; 8] = [
            ("half is lost", &[(100, 0), (40, 20), (40, 16), (40, 24)], Some(3)),
            ("half is lost on an idle link", &[(4, 2); 12], Some(8)),
            ("a fifth is lost", &[(100, 20); 12], None),
            ("nothing is sent", &[(0, 0); 12], None),
            ("an idle link loses a few packets", &[(2, 2), (2, 1), (2, 2), (2, 0), (2, 0), (2, 0)], None),
            ("the peer is down", &[(30, 0); 12], None),
            ("an outage ends", &[(30, 0), (30, 0), (30, 60), (30, 0)], None),
            ("bursts", &[(40, 30), (40, 30), (40, 0), (40, 30), (40, 30)], None),
        ];
        for (what, seconds, expected) in cases {
            let (mut meter, mut sent, mut lost) = (Meter::default(), 0, 0);
            let found = seconds.iter().position(|second| {
                sent += second.0;
                lost += second.1;
                meter.is_lossy(sent, lost)
            });
            assert_eq!(found, expected, "{what}");
        }
    }
}
