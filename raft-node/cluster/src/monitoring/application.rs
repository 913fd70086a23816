//! What monitoring asks of the application that runs on a node, and what it tells it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::SystemTime;

use prometheus_client::registry::Registry;
use raft_core::Status;
use raft_node_runtime::disk::{Disk, Quota, UsedUp};
use raft_node_runtime::{Checks, Raft};

/// The part of monitoring that depends on the state machine. The defaults add nothing.
///
/// Its methods are called on threads that answer probes and clients, so they should return at once.
pub trait Application: Send + Sync {
    /// Measures the disk. Also returns the free bytes that the application needs there, beside those for the log.
    fn measure_disk(&self, data_dir: &Path, _status: &Status) -> io::Result<(Disk, u64)> {
        Ok((Disk::of(data_dir)?, 0))
    }

    /// The quota of its state, if it has one.
    fn quota(&self) -> Option<Quota> {
        None
    }

    /// Tells it whether to free all the space that it can.
    fn set_short_of_space(&self, _is_short: bool) {}

    /// Tells it how many bytes of the cluster's disks may be taken until the next call.
    fn limit_writes(&self, _bytes: u64, _when_used_up: UsedUp) {}

    /// What an operator is told when space is short, after the cause.
    fn advice_when_full(&self) -> &'static str {
        "a node whose disk is full stops, so give it more space"
    }

    /// Lets it run checks of its own, each time that the monitor has the node's status.
    fn observe(&self, _raft: &Raft, _status: &Status, _checks: &Checks) {}

    /// Why its clients cannot use this node at `time`, although the other nodes can.
    fn local_problem(&self, _time: SystemTime) -> Option<String> {
        None
    }

    /// A mistake in the program that all nodes run. Like a lack of space, it fails `/health` but not `/readyz`: another node
    /// would serve no better, and the rolling upgrade that fixes it needs nodes that are ready.
    fn program_error(&self) -> Option<&'static str> {
        None
    }

    /// When the authority expires that has signed the certificate of a port of its own.
    fn authority_valid_until(&self) -> Option<SystemTime> {
        None
    }

    /// Whether it computes a checksum for which commands and reads wait. All members do so at the same time, so another
    /// leader, another node or a restart would not help.
    fn computes_checksum(&self) -> bool {
        false
    }

    /// Whether it is in a call for which reads wait, such as a transaction. However long that takes, the node is alive:
    /// a restart would only begin the call anew.
    fn is_at_work(&self) -> bool {
        false
    }

    /// Says so if an alarm for lack of space refuses its writes.
    fn alarm(&self) -> Option<String> {
        None
    }

    /// Its counters, for the node's status.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Adds its metrics to those of the node.
    fn register(&self, _registry: &mut Registry) {}

    /// Adds those whose names do not begin with `raft_`, given the node's status and counters.
    fn register_unprefixed(&self, _registry: &mut Registry, _status: &Status, _counters: &BTreeMap<String, u64>) {}

    /// What its clients still wait for at a node that is up to date.
    fn lacks(&self) -> Option<String> {
        None
    }
}

/// An application that adds nothing.
pub(super) struct Plain;

impl Application for Plain {}
