//! For how long a node's cluster has been serving. No I/O.
//!
//! The members tell each other, so the time outlasts restarts of one member after the other. Each report is a little
//! old when it is used, so the time is never overstated.

use std::time::Duration;

use tokio::time::Instant;

/// Time without a leader after which the cluster's service has been interrupted, unless a peer knows better.
const LONGEST_ELECTION: Duration = Duration::from_secs(10);
/// Time with a leader in which a node has heard its peers' reports.
const REPORTED_WITHIN: Duration = Duration::from_millis(1500);

/// What one node knows.
#[derive(Debug, Default)]
pub(crate) struct Seniority(Option<Service>);

/// A time in which the node has had a leader, apart from elections.
#[derive(Clone, Copy, Debug)]
struct Service {
    first_led: Instant,
    last_led: Instant,
    /// For how long the cluster had been serving at `last_led`.
    served: Duration,
    /// Whether the node had a leader when it last looked.
    is_led: bool,
}

impl Seniority {
    /// Takes in whether the node has a leader `now`, and the longest time that a peer has `reported`.
    pub(crate) fn observe(&mut self, now: Instant, is_led: bool, reported: Duration) {
        self.0.take_if(|service| now - service.last_led > LONGEST_ELECTION);
        if is_led {
            let service =
                self.0.get_or_insert(Service { first_led: now, last_led: now, served: Duration::ZERO, is_led });
            service.served = service.served.saturating_add(now - service.last_led).max(reported);
            service.last_led = now;
        }
        if let Some(service) = &mut self.0 {
            service.is_led = is_led;
        }
    }

    /// What the node reports to its peers.
    pub(crate) fn served(&self) -> Duration {
        self.0.map_or(Duration::ZERO, |service| service.served)
    }

    /// What the node states to a restored node. `None` while its peers may know of a longer time, and during what may be
    /// an election or the end of the service.
    pub(crate) fn stated(&self) -> Option<Duration> {
        match self.0 {
            Some(service) if !service.is_led || service.last_led - service.first_led < REPORTED_WITHIN => None,
            _ => Some(self.served()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_outlasts_elections_and_restarts_but_not_an_outage() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let mut seniority = Seniority::default();
        let mut observe = |second, is_led, reported| {
            seniority.observe(start + seconds(second), is_led, seconds(reported));
            seniority.stated().map(|served| served.as_secs())
        };
        assert_eq!(observe(0, false, 500), Some(0), "without a leader it is not part of that service");
        assert_eq!(observe(1, true, 0), None, "its peers have not reported yet");
        assert_eq!(observe(3, true, 500), Some(500));
        assert_eq!(observe(6, false, 0), None, "its majority may be lost");
        assert_eq!(observe(8, true, 0), Some(505));
        assert_eq!(observe(60, true, 0), None, "it was paused");
        assert_eq!(observe(62, true, 0), Some(2));
        assert_eq!(observe(80, false, 0), Some(0));
    }
}
