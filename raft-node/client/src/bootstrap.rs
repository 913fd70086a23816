//! Asks a node of the program to bootstrap a cluster.

use std::collections::BTreeMap;

use raft_core::NodeId;
use raft_net::harmless;
use raft_node_api::protocol::Request;

use crate::attempt::ONCE;
use crate::{Client, Error};

impl Client {
    /// The initial members in the settings of `node`, with their addresses. There are none if that node cannot bootstrap a
    /// cluster. Needs the right to administer.
    ///
    /// # Errors
    /// [`Error::BadRequest`] says why the node refuses. [`Error::Timeout`] if it cannot be reached.
    pub async fn initial_members(&self, node: NodeId) -> Result<BTreeMap<NodeId, String>, Error> {
        let request = Request::Bootstrap { group: self.inner.group, is_dry_run: true };
        let body = self.ask(node, &request, self.span(), ONCE).await?;
        let members: BTreeMap<NodeId, String> =
            postcard::from_bytes(&body).map_err(|error| Error::BadAnswer(format!("{error:?}")))?;
        Ok(members.into_iter().map(|(id, address)| (id, harmless(&address))).collect())
    }

    /// Has `node` bootstrap a cluster with its [initial members](Self::initial_members). Returns when it has stored the
    /// request. `raft-node new-cluster` calls this for each of them, after it has made sure that none has a cluster.
    ///
    /// # Errors
    /// [`Error::BadRequest`] says why the node refuses. After [`Error::Timeout`] it may have stored the request; the call
    /// can be repeated.
    pub async fn bootstrap(&self, node: NodeId) -> Result<(), Error> {
        let request = Request::Bootstrap { group: self.inner.group, is_dry_run: false };
        self.ask(node, &request, self.span(), ONCE).await.map(drop)
    }
}
