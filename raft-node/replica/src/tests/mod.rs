//! Tests that need private items, and their application. The other tests of `Replica` are in `tests/`.

mod encoding;
mod full;
mod restore;
mod stored_time;
mod with_groups;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::application::app::App;
use crate::groups::{Groups, ReplicaSettings};
use crate::handle::Replica;
use crate::testing::{TestBuilder, Tested};

const HOUR: Duration = Duration::from_hours(1);

/// The kit's applications implement the trait of another copy of this crate, so they cannot serve here.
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
    Set {
        id: u64,
        after: Duration,
    },
    Note(u64),
    /// Changes nothing. A client can nest it without end.
    Ignore(Box<Command>),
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
            Command::Ignore(_) => {}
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

    /// The ids of the alarms that ring.
    fn deadline_events(&self, now: Duration) -> Vec<impl Serialize> {
        self.pending.iter().take_while(|(deadline, _)| *deadline <= now).map(|(_, id)| *id).collect()
    }
}
