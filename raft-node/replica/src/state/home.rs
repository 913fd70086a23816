//! What the home group of a node knows of the shards beside it.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use raft_core::GroupId;
use raft_node_api::protocol::{Request, Response};
use raft_node_runtime::cluster::status::shards::Report;

use super::administration::Administration;
use crate::error::ReplicaError;

type Resolver = Box<dyn Fn(&Request) -> Result<GroupId, Response> + Send + Sync>;
type Reporter = Box<dyn Fn() -> Result<Report, ReplicaError> + Send + Sync>;
type PeerQueries = Box<dyn Fn(&[u8]) -> Option<BoxFuture<'static, Response>> + Send + Sync>;

pub(crate) struct Home {
    /// Of the shards' application.
    pub(crate) version: u32,
    pub(crate) required_version: RequiredVersion,
    /// Whether the node keeps changes, and a copy that it has started with has yet to fetch them.
    pub(crate) awaits_changes: AtomicBool,
    /// These four are set once the node follows its map. The home group answers at the port before that.
    pub(crate) resolver: OnceLock<Resolver>,
    pub(crate) reporter: OnceLock<Reporter>,
    pub(crate) peer_queries: OnceLock<PeerQueries>,
    pub(crate) administration: OnceLock<Weak<dyn Administration>>,
}

/// The highest version that a copy on this node has required since the node's start. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct RequiredVersion(Arc<AtomicU32>);

impl Home {
    pub(crate) fn new(version: u32, keeps_changes: bool) -> Self {
        Home {
            version,
            required_version: RequiredVersion::default(),
            awaits_changes: keeps_changes.into(),
            resolver: OnceLock::new(),
            reporter: OnceLock::new(),
            peer_queries: OnceLock::new(),
            administration: OnceLock::new(),
        }
    }

    /// The copy that is to answer a request whose group is not open.
    pub(crate) fn resolve(&self, request: &Request) -> Result<GroupId, Response> {
        // Until its groups are open, the node must not tell clients that there are none.
        self.resolver.get().ok_or(Response::NotLeader { hint: None })?(request)
    }

    /// Answers another node's `query`, if it is one about the shards.
    pub(crate) fn answer_peer(&self, query: &[u8]) -> Option<BoxFuture<'static, Response>> {
        self.peer_queries.get()?(query)
    }

    /// By the map that this node has applied.
    pub(crate) fn report(&self) -> Result<Report, ReplicaError> {
        self.reporter.get().ok_or_else(starting)?()
    }

    pub(crate) fn administration(&self) -> Result<Arc<dyn Administration>, ReplicaError> {
        self.administration.get().ok_or_else(starting)?.upgrade().ok_or(ReplicaError::Stopped)
    }
}

fn starting() -> ReplicaError {
    ReplicaError::Unavailable("the node is starting".to_owned())
}

impl RequiredVersion {
    pub(crate) fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn raise(&self, version: u32) {
        self.0.fetch_max(version, Ordering::Relaxed);
    }
}
