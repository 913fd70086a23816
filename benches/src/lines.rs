//! Connections with requests in progress, whatever protocol they speak.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::task::JoinSet;

use crate::meter::Meter;
use crate::pace::{Schedule, pace};

/// How long requests may take after the last one was sent.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);
/// After so long without a single answer none is expected any more, unless the nodes may stall.
const SILENCE: Duration = Duration::from_secs(1);

/// What follows when a request is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loop {
    /// The client sends its next one at once.
    Closed,
    /// Nothing: requests are sent by the clock.
    Open,
}

/// One connection.
pub(crate) trait Line {
    /// Queues a request whose latency counts from `begin`. In an open loop, the latency is only recorded if it is
    /// `measured`.
    fn issue(&self, begin: Instant, measured: bool);

    /// Sends nothing new from now on.
    fn stop(&self);

    /// Whether it was told to send nothing new.
    fn is_stopped(&self) -> bool;

    /// Requests without an answer.
    fn in_progress(&self) -> usize;

    /// Whether the node has asked not to retry yet at the time `now`.
    fn is_refused(&self, _now: Instant) -> bool {
        false
    }

    /// Forgets the requests without an answer, and returns their number. The latency of those that an open loop
    /// measures is recorded as if they were answered `now`: it would be at least that.
    fn give_up(&self, now: Instant) -> u64;

    /// Payload of this connection so far, in bytes: sent and received. `None` if it is not counted.
    fn bytes(&self) -> Option<(u64, u64)>;

    /// Ends the connection.
    fn close(&self);
}

/// Some connections, and the tasks that use them. Dropping it closes the connections.
pub(crate) struct Lanes {
    /// The connections.
    pub(crate) all: Vec<Rc<dyn Line>>,
    /// Tasks that run the connections, and those that send requests by the clock.
    pub(crate) tasks: JoinSet<Result<()>>,
}

impl Lanes {
    /// Sends the first request of so many `clients` of a closed loop.
    pub(crate) fn begin(&self, clients: u32) {
        let now = Instant::now();
        self.all.iter().cycle().take(clients as usize).for_each(|lane| lane.issue(now, false));
    }

    /// Sends requests by the clock from now on.
    pub(crate) fn pace(&mut self, schedule: Schedule, meter: &Rc<Meter>) {
        self.tasks.spawn_local(pace(schedule, self.all.clone(), meter.clone()));
    }

    /// Waits for the first error of a task.
    pub(crate) async fn failure(&mut self) -> anyhow::Error {
        first_failure(&mut self.tasks).await
    }

    /// Sends nothing new, and waits for the answers that are still to come; returns how many requests stay without one.
    #[must_use]
    pub(crate) async fn drain(&self, meter: &Meter) -> u64 {
        self.drain_despite(SILENCE, meter).await
    }

    /// Like [`drain`](Self::drain), for nodes that may `stall` for so long.
    #[must_use]
    pub(crate) async fn drain_despite(&self, stall: Duration, meter: &Meter) -> u64 {
        self.all.iter().for_each(|lane| lane.stop());
        let deadline = Instant::now() + PATIENCE.max(stall);
        let (mut done, mut answered) = (meter.done(), Instant::now());
        while self.all.iter().any(|lane| lane.in_progress() > 0) && Instant::now() < deadline.min(answered + stall) {
            tokio::time::sleep(Duration::from_millis(5)).await;
            if std::mem::replace(&mut done, meter.done()) != done {
                answered = Instant::now();
            }
        }
        let now = Instant::now();
        self.all.iter().map(|lane| lane.give_up(now)).sum()
    }
}

impl Drop for Lanes {
    fn drop(&mut self) {
        self.all.iter().for_each(|lane| lane.close());
    }
}

pub(crate) async fn first_failure(tasks: &mut JoinSet<Result<()>>) -> anyhow::Error {
    loop {
        match tasks.join_next().await {
            Some(Ok(Ok(()))) => {}
            Some(Ok(Err(error))) => return error,
            Some(Err(error)) => return error.into(),
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One request, which is answered at this time.
    struct Stalled(Instant);

    impl Line for Stalled {
        fn issue(&self, _: Instant, _: bool) {}
        fn stop(&self) {}
        fn close(&self) {}
        fn is_stopped(&self) -> bool {
            true
        }
        fn in_progress(&self) -> usize {
            (Instant::now() < self.0).into()
        }
        fn give_up(&self, _: Instant) -> u64 {
            self.in_progress() as u64
        }
        fn bytes(&self) -> Option<(u64, u64)> {
            None
        }
    }

    #[tokio::test]
    async fn a_request_is_lost_only_after_the_stall_that_is_allowed() {
        let (meter, hour) = (Meter::new().unwrap(), Duration::from_hours(1));
        for (stall, allowed, lost) in [(SILENCE.mul_f64(1.3), hour, 0), (hour, SILENCE / 100, 1)] {
            let lanes = Lanes { all: vec![Rc::new(Stalled(Instant::now() + stall))], tasks: JoinSet::new() };
            assert_eq!(lanes.drain_despite(allowed, &meter).await, lost);
        }
    }
}
