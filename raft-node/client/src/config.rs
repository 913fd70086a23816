//! Settings of a client.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::NodeId;
use raft_net::{PeerIdentity, TlsIdentity};

use crate::Error;
use crate::link::MAX_RESPONSE_BYTES;

/// Settings of a [`Client`](crate::Client). [`ClientConfig::new`] gives the defaults; change the fields you care about.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// The nodes, as `host:port`. Not all are needed: others are learned from their answers.
    pub nodes: BTreeMap<NodeId, String>,
    /// The client's certificate. It names the cluster, too.
    pub tls: TlsIdentity,
    /// How long a request may take in all, with every repetition. Code that blocks a thread of the runtime may hold up
    /// the connection's task, and then requests on other threads end late, too.
    pub timeout: Duration,
    /// How long one attempt may take to connect, and how long a read waits for one node.
    pub attempt_timeout: Duration,
    /// How long a node may be silent while requests wait for it or were given up unanswered, about, before its
    /// connection is given up. The client asks a silent node for a sign of life.
    pub silence_timeout: Duration,
    /// Write within a session, so that writes whose outcome is unknown can be repeated and still take effect once. The first write
    /// is preceded by one that opens the session.
    pub sessions: bool,
    /// Which of the `nodes` are to answer reads: those nearby, or all, to take load off the leader. If this is empty, reads
    /// go where writes go. Their [consistency](raft_node_api::Consistency) is the same everywhere.
    ///
    /// Each client picks one at random, and stays with it. A read that fails there, or gets no answer within
    /// `attempt_timeout`, is repeated where writes go, in what is left of `timeout`. Later reads go to the next of these
    /// nodes, if there is one. Meanwhile the node that failed gets a copy of a read, once a second at most, until it answers.
    ///
    /// Stale reads may go back in time at such a switch. A node that is cut off keeps answering them, with ever older
    /// data.
    pub read_from: BTreeSet<NodeId>,
    /// The largest answer that the client accepts, in bytes. 64 MiB by default.
    pub max_answer_bytes: usize,
    /// Whether to connect over TCP at once. Otherwise the client tries TCP only when UDP brings no answer.
    pub tcp_at_once: bool,
}

impl ClientConfig {
    /// The defaults: 5 s in all, 1 s an attempt, 500 ms of silence, writes within a session.
    pub fn new(nodes: BTreeMap<NodeId, String>, tls: TlsIdentity) -> Self {
        ClientConfig {
            nodes,
            tls,
            timeout: Duration::from_secs(5),
            attempt_timeout: Duration::from_secs(1),
            silence_timeout: Duration::from_millis(500),
            sessions: true,
            read_from: BTreeSet::new(),
            max_answer_bytes: MAX_RESPONSE_BYTES,
            tcp_at_once: false,
        }
    }

    pub(crate) fn validate_certificate(&self) -> Result<(), Error> {
        if let PeerIdentity::Node(id) = self.tls.name().identity {
            return Err(Error::Config(format!(
                "the certificate is that of node {id}, but a client needs a client's: `raft-node cert client` makes one"
            )));
        }
        Ok(())
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.validate_certificate()?;
        if self.nodes.is_empty() {
            return Err(Error::Config("a client needs the address of at least one node".into()));
        }
        match self.read_from.iter().find(|node| !self.nodes.contains_key(node)) {
            Some(node) => Err(Error::Config(format!("`read_from` names node {node}, which is not among the `nodes`"))),
            None => Ok(()),
        }
    }
}
