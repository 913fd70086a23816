//! Tests of the agreed time, the leader's tasks and the stream of changes, and the application that they share.

mod stored_time;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::app::App;

const HOUR: Duration = Duration::from_hours(1);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Alarms<const USES_TIME: bool = true> {
    /// The time of each call of `advance_time`.
    times: Vec<Duration>,
    /// The deadline and the id of each alarm that is set.
    pending: BTreeSet<(Duration, u64)>,
    /// The id of each alarm that has rung.
    rung: Vec<u64>,
    notes: Vec<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Set { id: u64, after: Duration },
    Note(u64),
}

impl<const USES_TIME: bool> App for Alarms<USES_TIME> {
    type Command = Command;
    /// The time of the command.
    type Reply = Duration;
    const USES_TIME: bool = USES_TIME;

    fn apply(&mut self, command: Command) -> Duration {
        let now = self.times.last().copied().unwrap_or_default();
        match command {
            Command::Set { id, after } => _ = self.pending.insert((now + after, id)),
            Command::Note(note) => self.notes.push(note),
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
}
