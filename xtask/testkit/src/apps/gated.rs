//! An application whose calls a test can hold. A held call stands for one that takes long.

use std::sync::Arc;

use raft_node_replica::{App, Queries};
use serde::{Deserialize, Serialize};

use crate::machines::Gate;

/// A gate for each kind of call of a [`Gated`] or a [`DiskCounter`](super::DiskCounter).
#[derive(Debug, Default)]
pub struct Gates {
    /// Passed by each command, after it has changed the sum.
    pub apply: Gate,
    /// Passed by each checksum.
    pub checksum: Gate,
    /// Passed by each [`GatedQuery::BehindGate`].
    pub query: Gate,
    /// Passed by the writer of each snapshot of a `DiskCounter`, after it has written the sum.
    pub snapshot: Gate,
    /// Passed by each restore of a `DiskCounter`.
    pub restore: Gate,
}

/// A counter whose calls pass gates. A state that is restored from a snapshot has new gates, which are open.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Gated {
    /// The sum of the commands.
    pub sum: u64,
    /// Shared by all clones.
    #[serde(skip)]
    pub gates: Arc<Gates>,
}

/// How a [`Gated`] answers with its sum.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum GatedQuery {
    /// While commands wait.
    AtOnce,
    /// In the background, after [`Gates::query`].
    BehindGate,
    /// Not at all: it panics in the background.
    Panic,
}

impl App for Gated {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, add: u64) -> u64 {
        self.sum += add;
        self.gates.apply.pass().expect("the gate does not fail");
        self.sum
    }

    fn checksum(&self) -> Option<u64> {
        self.gates.checksum.pass().expect("the gate does not fail");
        Some(self.sum)
    }
}

impl Queries for Gated {
    type Query = GatedQuery;
    type Answer = u64;

    fn query(&self, _: GatedQuery) -> u64 {
        self.sum
    }

    fn background_query(&self, query: &GatedQuery) -> Option<Box<dyn FnOnce() -> u64 + Send>> {
        let view = self.clone();
        match query {
            GatedQuery::AtOnce => None,
            GatedQuery::BehindGate => Some(Box::new(move || {
                view.gates.query.pass().expect("the gate does not fail");
                view.sum
            })),
            GatedQuery::Panic => Some(Box::new(|| panic!("on purpose"))),
        }
    }
}
