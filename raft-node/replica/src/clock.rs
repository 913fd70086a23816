//! This node's clock, and what the node knows of the agreed time.
//!
//! The leader puts a [stamp](super::stamp) from its clock on each command. The agreed time is the highest stamp in the log
//! so far.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_node_api::sessions::Route;
use raft_node_cluster::Miss;
use raft_node_cluster::route::Attempts;
use tokio::sync::watch;
use tokio::time::timeout_at;

use super::error::ReplicaError;
use super::stamp;

/// An agreed time that is ahead of the leader's clock runs slow by one part in so many, until the clock has caught up.
const SLOWDOWN: u32 = 100;

pub(super) struct Clock {
    /// Whether the application uses the time.
    pub(super) is_used: bool,
    source: Mutex<Source>,
    schedule: watch::Sender<Schedule>,
    /// Why the time is not on yet.
    pub(super) obstacle: Mutex<String>,
}

/// What the state machine has reported last.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Schedule {
    /// Whether the log has a stamp.
    pub(super) is_on: bool,
    pub(super) deadline: Option<Duration>,
}

#[derive(Default)]
struct Source {
    /// Nanoseconds that a test adds to the system's clock.
    offset: i128,
    /// An agreed time, and when this node has applied it.
    agreed: Option<(Duration, Instant)>,
}

impl Source {
    /// The least that the agreed time should be by now. Without this, a leader whose clock was a year ahead would make
    /// the time stand still for a year.
    fn extrapolated(&self) -> Duration {
        let Some((time, applied)) = self.agreed else { return Duration::ZERO };
        let elapsed = applied.elapsed();
        time.saturating_add(elapsed.saturating_sub(elapsed / SLOWDOWN))
    }

    fn now(&self) -> Duration {
        let nanos = (unix_nanos(SystemTime::now()) + self.offset).clamp(0, u64::MAX.into());
        Duration::from_nanos(nanos as u64).max(self.extrapolated())
    }
}

/// Nanoseconds since the Unix epoch. An earlier time counts as the epoch.
pub(super) fn unix_nanos(time: SystemTime) -> i128 {
    stamp::nanos(time.duration_since(UNIX_EPOCH).unwrap_or_default()).into()
}

impl Clock {
    pub(super) fn new(is_used: bool) -> Self {
        let obstacle = Mutex::new("no leader has confirmed who the members are".to_owned());
        Clock { is_used, source: Mutex::default(), schedule: watch::Sender::default(), obstacle }
    }

    /// The time for a stamp.
    pub(super) fn now(&self) -> Duration {
        self.source.lock().now()
    }

    pub(super) fn is_on(&self) -> bool {
        self.schedule.borrow().is_on
    }

    pub(super) fn schedule(&self) -> watch::Receiver<Schedule> {
        self.schedule.subscribe()
    }

    /// Notes the agreed time and the next deadline of the state.
    pub(super) fn applied(&self, time: Duration, deadline: Option<Duration>) {
        let mut source = self.source.lock();
        if time >= source.extrapolated() {
            source.agreed = Some((time, Instant::now()));
        }
        drop(source);
        let new = Schedule { is_on: true, deadline };
        self.schedule.send_if_modified(|schedule| std::mem::replace(schedule, new) != new);
    }

    /// Waits until the log has a stamp, or the time for the `attempts` is up.
    pub(super) async fn wait_until_on(&self, attempts: &Attempts<'_>) -> Result<(), ReplicaError> {
        let mut schedule = self.schedule();
        tokio::select! {
            is_on = timeout_at(attempts.end, schedule.wait_for(|schedule| schedule.is_on)) => match is_on {
                Ok(_) => Ok(()),
                Err(_) => Err(ReplicaError::Unavailable(format!("the agreed time is not on: {}", self.obstacle.lock()))),
            },
            _ = attempts.router.raft.stopped() => Err(ReplicaError::Stopped),
        }
    }

    /// Stamps a proposal, once the time is on.
    pub(super) fn stamp(&self, proposal: Bytes) -> Bytes {
        if self.is_used && self.is_on() { stamp::stamped(self.now(), &proposal) } else { proposal }
    }

    /// Gives a forwarded proposal this node's stamp, so that only the leader's clock counts.
    ///
    /// It is enough that the sender or this node knows that the time is on: either may not have applied the first stamp yet.
    pub(super) fn restamp(&self, proposal: &mut Bytes) {
        let (time, rest) = stamp::split(proposal);
        if time.is_some() || self.is_used && self.is_on() {
            *proposal = stamp::stamped(self.now(), rest);
        }
    }

    /// For tests: sets by how many nanoseconds this clock is ahead of the system's.
    pub(super) fn set_offset(&self, offset: i128) {
        self.source.lock().offset = offset;
    }

    /// For tests: acts as if so much time had passed.
    pub(super) fn advance(&self, by: Duration) {
        let mut source = self.source.lock();
        source.offset += i128::from(stamp::nanos(by));
        if let Some((time, _)) = &mut source.agreed {
            *time = time.saturating_add(by);
        }
    }
}

/// The way to the leader, on which each copy of a command gets a new stamp.
pub(super) struct Stamping<'a>(pub(super) &'a Attempts<'a>, pub(super) &'a Clock);

impl Route for Stamping<'_> {
    type Error = Miss;

    fn send(&self, command: Bytes) -> impl Future<Output = Result<Bytes, Miss>> + Send {
        self.0.send(self.1.stamp(command))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forwarded_command_is_stamped_once_the_leader_knows_that_the_time_is_on() {
        let (clock, mut command) = (Clock::new(true), Bytes::from_static(b"command"));
        clock.restamp(&mut command);
        assert_eq!(command, "command");
        clock.applied(Duration::ZERO, None);
        let before = clock.now();
        clock.restamp(&mut command);
        let (time, rest) = stamp::split(&command);
        assert!(time >= Some(before) && rest == b"command");
    }
}
