//! Tells a node of `Shards` from one of a `Replica`, whose statuses look alike.

use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::{Request, Response};

use crate::search::Attempt;
use crate::{Client, Complaints, Error, Missing};

/// Neither a home group nor a shard has this id.
const NO_SHARD: GroupId = GroupId(0);

impl Client {
    /// Whether `node` is one of `Shards`. Nodes of every version answer this, to every client.
    ///
    /// # Errors
    /// [`Error::Timeout`] if the node cannot be reached.
    pub async fn has_shards(&self, node: NodeId) -> Result<bool, Error> {
        let span = self.span();
        let why = match self.repeat(node, &Request::Status { group: NO_SHARD }, span).await {
            // Only a node with shards looks for a group that is not open: it finds the id wrong, or is still starting.
            Attempt::Response(Response::BadRequest(_) | Response::NotLeader { .. }) => return Ok(true),
            Attempt::Response(Response::NoGroup | Response::Done(_)) => return Ok(false),
            Attempt::Response(_) => "is busy, or stopping".to_owned(),
            Attempt::Unusable(why) => return Err(Error::BadAnswer(why)),
            Attempt::NotSent(why) | Attempt::MaybeSent(why) => why,
        };
        let nodes = Complaints([(node, why)].into());
        Err(Error::Timeout { waited: span.start.elapsed(), reason: Missing::Node, nodes })
    }
}
