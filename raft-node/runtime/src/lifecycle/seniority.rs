//! For how long a node's cluster has been serving.
//!
//! The members tell each other, so the time outlasts restarts of one member after the other. Each report is a little
//! old when it is used, so the time is never overstated.

use std::time::Duration;

use raft_core::Instant;

/// Time after its start in which a node has heard from its leader, if there is one that it can reach.
pub(super) const LEADER_HEARD_WITHIN: Duration = Duration::from_secs(5);
/// Time without a leader after which the cluster's service has been interrupted, unless a peer knows better.
const LONGEST_ELECTION: Duration = Duration::from_secs(10);
/// Time with a leader in which a node has heard its peers' reports.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// What one node knows.
#[derive(Debug)]
pub(super) struct Seniority {
    started: Instant,
    last_observed: Instant,
    service: Option<Tenure>,
    has_leader: bool,
}

/// A time in which the node has had a leader, apart from elections.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    first_led: Instant,
    last_led: Instant,
    /// For how long the cluster had been serving at `last_led`.
    served: Duration,
}

impl Seniority {
    pub(super) fn new(started: Instant) -> Self {
        Seniority { started, last_observed: started, service: None, has_leader: false }
    }

    /// Takes in since when the node has had its leader, if it has one, and the longest time that a peer has `reported`.
    pub(super) fn observe(&mut self, now: Instant, led_since: Option<Instant>, reported: Duration) {
        self.has_leader = led_since.is_some();
        let was_paused = now.since(std::mem::replace(&mut self.last_observed, now)) > LONGEST_ELECTION;
        let was_interrupted = self.service.take_if(|service| now.since(service.last_led) > LONGEST_ELECTION).is_some();
        let Some(since) = led_since else { return };
        // A process that was paused has not seen whether it had a leader.
        let since = if was_paused || was_interrupted { now } else { since };
        let service = self.service.get_or_insert(Tenure { first_led: since, last_led: since, served: Duration::ZERO });
        service.served = service.served.saturating_add(now.since(service.last_led)).max(reported);
        service.last_led = now;
    }

    /// What the node reports to its peers.
    pub(super) fn served(&self) -> Duration {
        self.service.map_or(Duration::ZERO, |service| service.served)
    }

    /// What the node states to a restored node. `None` while it cannot tell: it has not heard its leader or its peers yet,
    /// or it has lost its leader, which may be an election or the end of the service.
    pub(super) fn stated(&self, now: Instant) -> Option<Duration> {
        let is_known = match self.service {
            Some(service) => self.has_leader && service.last_led.since(service.first_led) >= REPORTED_WITHIN,
            None => now.since(self.started) >= LEADER_HEARD_WITHIN,
        };
        is_known.then(|| self.served())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_outlasts_elections_and_restarts_but_not_an_outage() {
        let (start, seconds) = (Instant(0), Duration::from_secs);
        let mut seniority = Seniority::new(start);
        let mut observe = |second, led_since: Option<u64>, reported| {
            let now = start + seconds(second);
            seniority.observe(now, led_since.map(|since| start + seconds(since)), seconds(reported));
            seniority.stated(now).map(|served| served.as_secs())
        };
        assert_eq!(observe(1, None, 500), None, "it has just started");
        assert_eq!(observe(5, None, 500), Some(0), "without a leader it is not part of that service");
        assert_eq!(observe(7, Some(6), 0), None, "its peers have not reported yet");
        assert_eq!(observe(8, Some(6), 0), Some(2));
        assert_eq!(observe(9, Some(6), 500), Some(500));
        assert_eq!(observe(12, None, 0), None, "its majority may be lost");
        assert_eq!(observe(14, Some(13), 0), Some(505));
        assert_eq!(observe(60, Some(13), 0), None, "it was paused");
        assert_eq!(observe(62, Some(13), 0), Some(2));
        assert_eq!(observe(80, None, 0), Some(0));
    }

    #[test]
    fn a_pause_just_after_the_first_election_is_no_service() {
        let (start, seconds) = (Instant(0), Duration::from_secs);
        let mut seniority = Seniority::new(start);
        seniority.observe(start, None, Duration::ZERO);
        for second in [60, 62] {
            seniority.observe(start + seconds(second), Some(start + seconds(1)), Duration::ZERO);
        }
        assert_eq!(seniority.stated(start + seconds(62)), Some(seconds(2)));
    }
}
