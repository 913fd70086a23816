//! An application with commands and queries that misbehave, and an earlier version of it.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use raft_node_replica::{App, Queries, Remote, checksum};
use serde::{Deserialize, Deserializer, Serialize};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Calculator<const USES_TIME: bool = false> {
    pub(crate) sum: u64,
    /// Added in version 1, as the reference of `App` advises.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<u64>,
    /// Stands for a later release of the program, which handles `Divide(0)`. A snapshot loses it.
    #[serde(skip)]
    pub(crate) is_fixed: bool,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    Add(u64),
    /// Adds another number on each node.
    AddRandom,
    /// [`OldCalculator`] does not know it, and `needs` fails to say so.
    Divide(u64),
    /// Needs version 1.
    Limit(u64),
    /// Needs this version, and changes nothing.
    Needs(u32),
    Padding(String),
    /// Adds the length.
    AddLength(Text),
    #[serde(skip_deserializing)]
    Undecodable,
}

/// The names of the threads that have decoded a [`Text`].
pub(crate) static DECODERS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Text(pub(crate) String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        DECODERS.lock().insert(std::thread::current().name().unwrap_or_default().to_owned());
        String::deserialize(deserializer).map(Text)
    }
}

impl<const USES_TIME: bool> App for Calculator<USES_TIME> {
    type Command = Command;
    type Reply = u64;
    const VERSION: u32 = 1;
    const USES_TIME: bool = USES_TIME;

    fn needs(command: &Command) -> u32 {
        match command {
            Command::Limit(_) => 1,
            Command::Needs(version) => *version,
            _ => 0,
        }
    }

    fn apply(&mut self, command: Command) -> u64 {
        match command {
            Command::Add(more) => self.sum = (self.sum + more).min(self.limit.unwrap_or(u64::MAX)),
            Command::AddRandom => self.sum += rand::random::<u64>() / 2,
            Command::AddLength(text) => self.sum += text.0.len() as u64,
            Command::Divide(0) if self.is_fixed => {}
            Command::Divide(divisor) => self.sum /= divisor,
            Command::Limit(limit) => self.limit = Some(limit),
            Command::Needs(_) | Command::Padding(_) | Command::Undecodable => {}
        }
        self.sum
    }

    fn checksum(&self) -> Option<u64> {
        checksum(self)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Sum,
    /// An answer of so many bytes.
    Filler(usize),
    Panic,
}

impl<const USES_TIME: bool> Queries for Calculator<USES_TIME> {
    type Query = Query;
    type Answer = String;

    fn query(&self, query: Query) -> String {
        match query {
            Query::Sum => self.sum.to_string(),
            Query::Filler(bytes) => "x".repeat(bytes),
            Query::Panic => panic!("the sum is {}", self.sum),
        }
    }
}

pub(crate) type CalculatorRemote = Remote<Command, u64, Query, String>;

/// Version 0 of [`Calculator`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct OldCalculator {
    sum: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum OldCommand {
    Add(u64),
}

impl App for OldCalculator {
    type Command = OldCommand;
    type Reply = u64;

    fn apply(&mut self, OldCommand::Add(more): OldCommand) -> u64 {
        self.sum += more;
        self.sum
    }

    fn checksum(&self) -> Option<u64> {
        checksum(self)
    }
}
