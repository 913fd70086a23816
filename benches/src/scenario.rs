//! Scenarios: their load and settings, and the figures of a repetition.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_node::Consistency;

use crate::meter::{self, Latency};

/// The load of one scenario.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Load {
    /// Each client sends its next request when the last one is answered.
    Closed {
        /// Clients, which is requests in progress.
        clients: u32,
    },
    /// Requests are sent by the clock, answered or not.
    Open {
        /// Requests a second.
        rate: u64,
    },
}

/// Kind of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// Puts, at the leader.
    Writes,
    /// Gets, mixed with puts if `percent` is below 100.
    Reads {
        /// How many of 100 requests are gets.
        percent: u32,
        /// How fresh their answers must be.
        consistency: Consistency,
        /// Which nodes get the requests.
        at: Place,
    },
    /// Calls of the library's client. Only in a closed loop.
    Calls(Call),
}

/// A call of the library's client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// A put within a session, as by default.
    Put,
    /// A put that the client does not repeat if its outcome is unknown.
    PutWithoutSession,
    /// A linearizable get.
    Get,
    /// Scans ten keys, by ReadIndex.
    Scan,
    /// Three writes to a key of 50 bytes: compare-and-swaps create and change it, and then it is deleted.
    CasCasDelete,
}

/// Nodes that get the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// The leader.
    Leader,
    /// The followers, in turn: each connection goes to one of them.
    Followers,
}

/// How each repetition is made.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// Seconds that are measured.
    pub(crate) seconds: f64,
    /// Seconds of load before the measurement.
    pub(crate) warm_up_seconds: f64,
    /// Bytes of a value.
    pub(crate) value_size: usize,
    /// Keys that are written, at random.
    pub(crate) keys: u64,
    /// Connections, at most; never more than clients.
    pub(crate) connections: u32,
}

impl Settings {
    /// Over 10 000 keys and up to 4 connections.
    pub(crate) fn once(seconds: f64, value_size: usize) -> Self {
        let warm_up_seconds = (seconds / 4.0).min(1.0);
        Settings { seconds, warm_up_seconds, value_size, keys: 10_000, connections: 4 }
    }

    /// The measured time.
    pub(crate) fn measured(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    /// The warm-up time.
    pub(crate) fn warm_up(&self) -> Duration {
        Duration::from_secs_f64(self.warm_up_seconds)
    }
}

/// Figures of one repetition.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Repetition {
    /// Requests done in the measured time.
    pub(crate) operations: u64,
    /// Failures by kind, warm-up included.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Operations a second.
    pub(crate) throughput: f64,
    /// In microseconds; in an open loop from the intended moment of sending.
    pub(crate) latency: Latency,
    /// Open loop: how much later than intended requests were sent, in microseconds. It is part of the latency.
    pub(crate) lateness: Option<Latency>,
    /// CPU time of all nodes for an operation, in microseconds.
    pub(crate) node_cpu: Option<f64>,
    /// CPU time of the load generator for an operation, in microseconds.
    pub(crate) loader_cpu: Option<f64>,
    /// CPU time that other programs used, or that the host gave to other machines, as a share of all there was.
    pub(crate) foreign_cpu: Option<f64>,
    /// Synced batches of the log for an operation, all nodes.
    pub(crate) fsyncs: Option<f64>,
    /// Bytes handed to the log for an operation, all nodes.
    pub(crate) log_bytes: Option<f64>,
    /// Bytes written to disks for an operation, all nodes and all files.
    pub(crate) disk_bytes: Option<f64>,
    /// Bytes that the nodes have read from disks, for each operation.
    pub(crate) disk_bytes_read: Option<f64>,
    /// UDP payload between nodes for an operation, in bytes.
    pub(crate) peer_bytes: Option<f64>,
    /// UDP payload between clients and the leader, both ways, for an operation, in bytes.
    pub(crate) client_bytes: Option<f64>,
    /// System calls of all nodes that sent datagrams, for an operation.
    pub(crate) udp_sends: Option<f64>,
    /// Resident memory of all nodes at the end, in bytes.
    pub(crate) resident: Option<u64>,
    /// `resident` without pages of mapped files.
    pub(crate) anonymous: Option<u64>,
}

impl Repetition {
    /// Requests that the node refused as busy, or that were held back for that reason.
    pub(crate) fn refusals(&self) -> u64 {
        meter::refusals(&self.errors)
    }

    /// Requests that failed in any other way.
    pub(crate) fn failures(&self) -> u64 {
        self.errors.values().sum::<u64>() - self.refusals()
    }
}
