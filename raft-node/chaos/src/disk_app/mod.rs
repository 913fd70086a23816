//! A key-value store on the SQLite layer, with the operations of the program's store, so that the same clients can check it.
//!
//! Its nodes are further processes of this program. Each takes [requests](crate::lines) over TCP, and makes them its own.

mod client;
mod node;
mod store;

use std::collections::BTreeMap;

use raft_node::ReplicaError;
use serde::{Deserialize, Serialize};

pub(crate) use self::client::{Calls, Connection};
pub(crate) use self::node::{FLAG, Settings, serve};
pub(crate) use self::store::Store;
use crate::api::Failure;

/// A value with its revision, which is the index of the command that has written it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(crate) revision: u64,
    pub(crate) value: String,
}

pub(crate) type Items = BTreeMap<String, Item>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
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
    /// Adds 1 to the number at the key `counter`, and applies `command`.
    Counted {
        counter: String,
        command: Box<Command>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Write(Command),
    /// A linearizable read of one key.
    Get(String),
    /// A linearizable read of all that the node has.
    GetAll,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Written { revision: u64 },
    Mismatch { current: u64 },
    Deleted { existed: bool },
    Found(Option<Item>),
    All(Items),
    NotDone,
    InDoubt,
    Failed(String),
}

impl Reply {
    pub(crate) fn of_error(error: ReplicaError) -> Reply {
        match error {
            ReplicaError::Unavailable(_) | ReplicaError::Stopped => Reply::NotDone,
            ReplicaError::OutcomeUnknown(_) => Reply::InDoubt,
            error => Reply::Failed(error.to_string()),
        }
    }

    /// Makes an error of a reply that tells of a failure.
    pub(crate) fn into_result(self) -> Result<Reply, Failure> {
        match self {
            Reply::NotDone => Err(Failure::NotDone),
            Reply::InDoubt => Err(Failure::InDoubt),
            Reply::Failed(why) => Err(Failure::Other(why)),
            reply => Ok(reply),
        }
    }
}
