//! An application with deadlines in the agreed time.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_node_replica::{App, AppError, BackgroundReads, Queries};
use serde::{Deserialize, Serialize};

/// Alarms that ring in the agreed time, and a list of notes. Without `USES_TIME`, the time stays at zero.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Alarms<const USES_TIME: bool = true> {
    /// The time of each call of `advance_time`.
    pub times: Vec<Duration>,
    /// The deadline and the id of each alarm that is set.
    pub pending: BTreeSet<(Duration, u64)>,
    /// The id of each alarm that has rung.
    pub rung: Vec<u64>,
    /// The notes, which are also the answer to a query.
    pub notes: Vec<u64>,
}

/// A command of [`Alarms`]. Its reply is its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AlarmCommand {
    /// Sets an alarm.
    Set {
        /// The event at which it rings.
        id: u64,
        /// From the time of this command to the deadline.
        after: Duration,
    },
    /// Adds a note.
    Note(u64),
    /// Changes nothing, and does not wait until the time is on.
    Timeless,
}

impl<const USES_TIME: bool> Alarms<USES_TIME> {
    /// The agreed time of the last entry.
    pub fn now(&self) -> Duration {
        self.times.last().copied().unwrap_or_default()
    }
}

impl<const USES_TIME: bool> App for Alarms<USES_TIME> {
    type Command = AlarmCommand;
    type Reply = Duration;
    const USES_TIME: bool = USES_TIME;

    fn needs_time(command: &AlarmCommand) -> bool {
        *command != AlarmCommand::Timeless
    }

    fn apply(&mut self, command: AlarmCommand) -> Duration {
        let now = self.now();
        match command {
            AlarmCommand::Set { id, after } => _ = self.pending.insert((now + after, id)),
            AlarmCommand::Note(note) => self.notes.push(note),
            AlarmCommand::Timeless => {}
        }
        now
    }

    fn advance_time(&mut self, now: Duration) {
        self.times.push(now);
        self.rung.extend(self.pending.extract_if(.., |(deadline, _)| *deadline <= now).map(|(_, id)| id));
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.pending.first().map(|(deadline, _)| *deadline)
    }

    fn deadline_events(&self, now: Duration) -> Vec<impl Serialize> {
        self.pending.iter().take_while(|(deadline, _)| *deadline <= now).map(|(_, id)| *id).collect()
    }
}

impl<const USES_TIME: bool> BackgroundReads for Alarms<USES_TIME> {
    type View = Self;

    fn view(&self) -> Result<Self, AppError> {
        Ok(self.clone())
    }
}

impl<const USES_TIME: bool> Queries for Alarms<USES_TIME> {
    type Query = ();
    type Answer = Vec<u64>;

    fn query(&self, (): ()) -> Vec<u64> {
        self.notes.clone()
    }
}
