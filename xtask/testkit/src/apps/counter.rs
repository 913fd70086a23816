//! Plain applications in memory.

use raft_node_replica::{App, Queries};
use serde::{Deserialize, Serialize};

/// The command at which a [`Counter`] panics.
pub const POISON: u64 = u64::MAX;

/// Adds up its commands. The reply, the answer to a query and the checksum are the sum.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counter(pub u64);

impl App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, add: u64) -> u64 {
        assert!(add != POISON, "the command is poison");
        self.0 += add;
        self.0
    }

    fn checksum(&self) -> Option<u64> {
        Some(self.0)
    }
}

impl Queries for Counter {
    type Query = ();
    type Answer = u64;

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// Keeps all its commands. It has no checksum.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Notes(pub Vec<String>);

impl App for Notes {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, note: String) {
        self.0.push(note);
    }
}

/// One version of an application. Each command is the version that it needs, and the state is the last command.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Versioned<const VERSION: u32, const USES_TIME: bool = false>(pub u32);

impl<const VERSION: u32, const USES_TIME: bool> App for Versioned<VERSION, USES_TIME> {
    type Command = u32;
    type Reply = ();
    const VERSION: u32 = VERSION;
    const USES_TIME: bool = USES_TIME;

    fn needs(version: &u32) -> u32 {
        *version
    }

    fn apply(&mut self, version: u32) {
        self.0 = version;
    }

    fn checksum(&self) -> Option<u64> {
        Some(self.0.into())
    }
}
