//! Why a service has ended.

use std::io;
use std::sync::Arc;

use raft_net::TlsError;
use raft_node_replica::{AppError, ReplicaError};
use raft_node_runtime::{Fatal, StartError};

use crate::config::ConfigError;

/// Why a node has not started or has stopped, or why a client has not connected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// The configuration file cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The handlers for signals cannot be installed.
    #[error("cannot catch signals: {0}")]
    Signals(io::Error),
    /// The node has not started. If its files are corrupt, the log says why there was no repair.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node has failed.
    #[error("the node has stopped: {0}")]
    Stopped(Arc<Fatal>),
    /// The task of [`run_with`](super::run_with) has failed, and the node was shut down.
    #[error(transparent)]
    Task(AppError),
    /// The client has not reached the cluster, or was refused.
    #[error(transparent)]
    Connect(#[from] ReplicaError),
}
