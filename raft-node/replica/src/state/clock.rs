//! This node's clock, and what the node knows of the agreed time.
//!
//! The leader puts a [stamp] on each command. The agreed time is the highest stamp in the log so far. So a
//! single stamp that is ahead would stay for good, and the leader takes its stamps from the clocks of a majority.
//!
//! - Each node asks the voters for their clocks twice a second. The *majority's time* is the highest time that the
//!   clocks of a majority have reached. A command gets that time when it arrives at the leader, or the leader's own
//!   time if that is at most a quarter of a second later.
//! - A leader stamps only if it has heard a majority within the last 5 s, and commands wait for that. They never wait
//!   for the clocks to agree. If the first clocks that a node hears after its start differ, it gives the other voters 2
//!   s.
//! - When a deadline has come, the leader writes an entry with only a stamp, at most once in 10 ms. An idle application
//!   without a deadline causes no entries.
//! - The exception is an agreed time that is more than a second ahead of the majority's. The leader then logs the time
//!   twice a second, so that a restart does not begin a timeout anew, but delays it by about half a second at most.
//!   After a restart of all nodes, the time without a leader is added to that.

mod estimate;
mod round;

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_node_api::facts::names::{APP_CLOCK, APP_TIME};
use raft_node_api::protocol::{Request, Response};
use raft_node_api::sessions::command_of;
use raft_node_client::retry::Failure;
use raft_node_runtime::cluster::route::{Attempts, Proposer};
use tokio::sync::{Notify, watch};
use tokio::time::timeout_at;

use self::estimate::Estimate;
pub(crate) use self::estimate::Standing;
pub(crate) use self::round::{Reading, Round, TOLERANCE};
use crate::application::format::Entry;
use crate::application::stamp;
use crate::error::ReplicaError;

/// The stamp of a command whose sender has no time for it. The leader replaces the stamp.
const NO_TIME: Duration = Duration::ZERO;

pub(crate) struct Clock {
    /// Whether the application uses the time.
    pub(crate) is_used: bool,
    source: Mutex<Source>,
    schedule: watch::Sender<Schedule>,
    /// Notified when a stamp waits for the clocks of the voters.
    pub(crate) wanted: Notify,
    /// Why the time is not on yet.
    pub(crate) obstacle: Mutex<String>,
    /// Changes when the clock of any node has jumped. Only on a node whose groups beside the home group use the time.
    pub(crate) jumps: OnceLock<watch::Receiver<()>>,
}

/// What the state machine has reported last.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Schedule {
    /// Whether the log has a stamp.
    pub(crate) is_on: bool,
    pub(crate) deadline: Option<Duration>,
}

/// Why this node cannot stamp. The command has no effect, and is tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the leader has not heard the clocks of a majority of the voters")]
pub(crate) struct Unheard;

impl From<Unheard> for Response {
    fn from(unheard: Unheard) -> Self {
        Response::Refused { later: true, why: unheard.to_string() }
    }
}

#[derive(Default)]
struct Source {
    /// Nanoseconds that a test adds to the system's clock.
    offset: i128,
    estimate: Estimate,
    /// Whether a stamp was asked for since [`Clock::take_demand`].
    is_in_demand: bool,
}

impl Source {
    fn read(&self) -> Reading {
        let nanos = (unix_nanos(SystemTime::now()) + self.offset).clamp(0, u64::MAX.into());
        Reading { time: Duration::from_nanos(nanos as u64), at: Instant::now() }
    }

    fn stamp(&self) -> Option<Duration> {
        self.estimate.stamp(self.read())
    }
}

/// Nanoseconds since the Unix epoch. An earlier time counts as the epoch.
pub(crate) fn unix_nanos(time: SystemTime) -> i128 {
    stamp::nanos(time.duration_since(UNIX_EPOCH).unwrap_or_default()).into()
}

impl Clock {
    pub(crate) fn new(is_used: bool) -> Self {
        Clock {
            is_used,
            source: Mutex::default(),
            schedule: watch::Sender::default(),
            wanted: Notify::new(),
            obstacle: Mutex::new("no leader has confirmed who the members are".to_owned()),
            jumps: OnceLock::new(),
        }
    }

    /// This node's own clock.
    pub(crate) fn read(&self) -> Reading {
        self.source.lock().read()
    }

    /// The time for a stamp. If there is none, the voters are asked at once.
    pub(crate) fn now(&self) -> Result<Duration, Unheard> {
        let mut source = self.source.lock();
        source.is_in_demand = true;
        let time = source.stamp();
        drop(source);
        time.ok_or(Unheard).inspect_err(|_| self.wanted.notify_one())
    }

    /// Whether [`now`](Self::now) was called since the last call of this.
    pub(crate) fn take_demand(&self) -> bool {
        std::mem::take(&mut self.source.lock().is_in_demand)
    }

    /// Whether stamps wait only for a confirmation of the last hearing, which the answers of any majority give.
    pub(crate) fn needs_confirmation(&self) -> bool {
        let source = self.source.lock();
        source.estimate.has_recent_hearing(Instant::now()) && source.stamp().is_none()
    }

    /// Takes over the result of a round, if that has one.
    pub(crate) fn hear(&self, round: &Round) -> Option<Standing> {
        self.source.lock().estimate.hear(round, Instant::now())
    }

    /// By how much the agreed time is ahead of the clocks of the majority, if it is.
    pub(crate) fn lead(&self) -> Option<Duration> {
        self.source.lock().estimate.lead(Instant::now())
    }

    /// How much time has passed that neither the log nor the clocks would show after a restart.
    pub(crate) fn unrecorded(&self) -> Duration {
        self.source.lock().estimate.unrecorded(Instant::now())
    }

    /// This node's clock and the agreed time, for the node's status.
    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        let source = self.source.lock();
        let own = source.read();
        let mut counters = vec![(APP_CLOCK, stamp::nanos(own.time))];
        counters.extend(source.estimate.agreed_time(own.at).map(|time| (APP_TIME, stamp::nanos(time))));
        counters
    }

    pub(crate) fn is_on(&self) -> bool {
        self.schedule.borrow().is_on
    }

    /// Whether the time is on, and the state has no deadline up to `time`.
    pub(crate) fn has_nothing_due(&self, time: Duration) -> bool {
        let Schedule { is_on, deadline } = *self.schedule.borrow();
        is_on && deadline.is_none_or(|deadline| deadline > time)
    }

    pub(crate) fn schedule(&self) -> watch::Receiver<Schedule> {
        self.schedule.subscribe()
    }

    /// Notes the agreed time and the next deadline of the state.
    pub(crate) fn applied(&self, time: Duration, deadline: Option<Duration>) {
        self.source.lock().estimate.applied(Reading { time, at: Instant::now() });
        let new = Schedule { is_on: true, deadline };
        self.schedule.send_if_modified(|schedule| std::mem::replace(schedule, new) != new);
    }

    /// Waits until the log has a stamp, or the time for the `attempts` is up.
    pub(crate) async fn wait_until_on(&self, attempts: &Attempts<'_>) -> Result<(), ReplicaError> {
        let mut schedule = self.schedule();
        tokio::select! {
            is_on = timeout_at(attempts.end, schedule.wait_for(|schedule| schedule.is_on)) => match is_on {
                Ok(_) => Ok(()),
                Err(_) => Err(ReplicaError::Unavailable(format!("the agreed time is not on: {}", self.obstacle.lock()))),
            },
            _ = attempts.router.raft.stopped() => Err(ReplicaError::Stopped),
        }
    }

    fn stamps(&self) -> bool {
        self.is_used && self.is_on()
    }

    /// Stamps a proposal, once the time is on.
    pub(crate) fn stamp(&self, proposal: Bytes) -> Result<Bytes, Unheard> {
        Ok(if self.stamps() { stamp::stamped(self.now()?, &proposal) } else { proposal })
    }

    /// Gives a forwarded command this node's stamp, so that only the leader's stamps count.
    ///
    /// It is enough that the sender or this node knows that the time is on: either may not have applied the first stamp yet.
    pub(crate) fn restamp(&self, proposal: &mut Bytes) -> Result<(), Unheard> {
        let (time, rest) = stamp::split(proposal);
        if time.is_some() || self.stamps() && command_of(rest).map(Entry::of) == Some(Entry::Command) {
            *proposal = stamp::stamped(self.now()?, rest);
        }
        Ok(())
    }

    /// For tests: by how many nanoseconds this clock is ahead of the system's.
    pub(crate) fn offset(&self) -> i128 {
        self.source.lock().offset
    }

    /// For tests: sets by how many nanoseconds this clock is ahead of the system's.
    pub(crate) fn set_offset(&self, offset: i128) {
        self.source.lock().offset = offset;
    }

    /// Has the clocks heard again before the next stamp.
    pub(crate) fn doubt(&self) {
        self.source.lock().estimate.doubt(Instant::now());
    }

    #[cfg(test)]
    pub(crate) fn has_recent_hearing(&self) -> bool {
        self.source.lock().estimate.has_recent_hearing(Instant::now())
    }

    /// Has no round count that begins within this time.
    #[cfg(test)]
    pub(crate) fn doubt_for(&self, time: Duration) {
        self.source.lock().estimate.doubt(Instant::now() + time);
    }

    /// For tests: acts as if so much time had passed.
    pub(crate) fn advance(&self, by: Duration) {
        let mut source = self.source.lock();
        source.offset += i128::from(stamp::nanos(by));
        source.estimate.advance(by);
        // The last hearing may have counted clocks that were advanced already.
        source.estimate.doubt(Instant::now());
    }
}

/// The way to the leader, on which each copy of a command gets a new stamp.
pub(crate) struct Stamping<'a>(pub(crate) &'a Attempts<'a>, pub(crate) &'a Clock);

impl Stamping<'_> {
    /// Makes one attempt.
    pub(crate) async fn send(&self, mut command: Bytes) -> Result<Bytes, Failure> {
        let Stamping(attempts, clock) = self;
        if clock.stamps() {
            // A follower needs no time: its stamp only tells the leader that the time is on.
            let raft = &attempts.router.raft;
            let leads = *raft.leader().borrow() == Some(raft.id());
            let time = if leads { clock.now().ok() } else { clock.source.lock().stamp() };
            command = stamp::stamped(time.unwrap_or(NO_TIME), &command);
        }
        attempts.ask_leader(&Request::Write { group: attempts.router.raft.group(), command }, self).await
    }
}

impl Proposer for Stamping<'_> {
    async fn propose_here(&self, command: Bytes) -> Response {
        if stamp::split(&command).0 == Some(NO_TIME) && self.1.now() != Ok(NO_TIME) {
            return Unheard.into();
        }
        self.0.router.raft.propose_here(command).await
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Membership, NodeId};

    use super::*;
    use crate::application::format;

    fn hear_alone(clock: &Clock) {
        clock.hear(&Round::new(NodeId(1), clock.read(), &Membership::of_voters([NodeId(1)])));
    }

    #[test]
    fn a_forwarded_command_is_stamped_once_the_time_is_on_and_the_clocks_are_heard() {
        let plain = Bytes::from(format::encode(format::COMMAND, &7).unwrap());
        let (clock, mut command) = (Clock::new(true), plain.clone());
        assert_eq!(clock.restamp(&mut command), Ok(()));
        assert_eq!(command, plain);
        assert_eq!(clock.restamp(&mut stamp::stamped(NO_TIME, &plain)), Err(Unheard));

        clock.applied(Duration::ZERO, None);
        assert_eq!(clock.restamp(&mut command), Err(Unheard));
        assert_eq!(clock.restamp(&mut Entry::checksum(1)), Ok(()));

        let before = clock.read().time;
        while clock.restamp(&mut command).is_err() {
            hear_alone(&clock);
        }
        let (time, rest) = stamp::split(&command);
        assert!(time >= Some(before) && rest == plain);
    }
}
