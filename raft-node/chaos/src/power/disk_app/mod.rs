//! A key-value store as a `DiskApp`, with the operations of the program's store, so that the same clients can check it.
//!
//! Its nodes are further processes of this program. A `Replica` takes commands only from its own process, so each node
//! serves clients over TCP: a line of JSON asks, and a line of JSON answers.

mod client;
mod node;
mod store;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use self::client::Connection;
pub(crate) use self::node::serve;
pub(super) use self::node::{FLAG, Settings};

/// A value with its revision, which is the index of the command that has written it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Item {
    revision: u64,
    value: String,
}

type Items = BTreeMap<String, Item>;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Put {
        key: String,
        value: String,
    },
    /// Writes if the key has the revision `expected`, where 0 stands for "absent".
    Swap {
        key: String,
        expected: u64,
        value: String,
    },
    Delete {
        key: String,
    },
}

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Write(Command),
    /// A linearizable read of one key.
    Get(String),
    /// A linearizable read of all that the node has.
    GetAll,
}

#[derive(Debug, Serialize, Deserialize)]
enum Reply {
    Written { revision: u64 },
    Mismatch { current: u64 },
    Deleted { existed: bool },
    Found(Option<Item>),
    All(Items),
    NotDone,
    InDoubt,
    Failed(String),
}
