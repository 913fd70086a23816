//! The calls of a node's own program at a group.
//!
//! At the node's own copy they have the bytes that a `Remote` sends, and pass the checks and the code that serve a `Remote`. Only the network and
//! the rights are left out. So a caller gets the same result whether or not its node has a copy.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::GroupId;
use raft_node_api::Consistency;
use raft_node_runtime::cluster::route::Repeat;
use tokio::time::timeout;

use super::{Groups, RemoteGroup};
use crate::application::replicated::Replicated;
use crate::error::ReplicaError;
use crate::handle::Replica;
use crate::peers::route::AsMember;
use crate::port::clients::{Decoded, WAIT_FOR};
use crate::port::rights::Queried;

/// Most groups whose leaders and sessions a node remembers. A cluster has no more shards.
const KEPT_REMOTES: usize = 10_000;

impl<A: Replicated> Groups<A> {
    /// The way to `group` for calls that no copy at this node serves.
    pub fn remote(&self, group: GroupId) -> Arc<RemoteGroup> {
        let mut remotes = self.0.remotes.lock();
        if remotes.len() >= KEPT_REMOTES && !remotes.contains_key(&group) {
            remotes.pop_first();
        }
        let new = || Arc::new(RemoteGroup::new(self.home_router().with_holders(self.0.candidates.clone()), group));
        remotes.entry(group).or_insert_with(new).clone()
    }

    /// Has an encoded command applied at most once, through this node's `copy`. Returns the encoded reply.
    ///
    /// # Errors
    /// As for [`Replica::submit`].
    pub async fn submit(&self, copy: &Replica<A>, command: Vec<u8>) -> Result<Bytes, ReplicaError> {
        let attempts = copy.member.router.begin(Repeat::Recognised);
        let checked = Decoded::<A>::of(&command)?.check(|_| Ok(()))?;
        drop(command);
        copy.wait_until_applicable(checked.version, checked.needs_time, &attempts).await?;
        copy.member.sessions.submit(AsMember(attempts, &copy.member.shared.clock), &checked.command).await
    }

    /// Has this node's `copy` answer an encoded query linearizably. `None` where a `Remote` would be told to ask again, or
    /// to ask another node.
    pub async fn query(&self, copy: &Replica<A>, query: &[u8]) -> Option<Result<Vec<u8>, ReplicaError>> {
        let run = async {
            copy.raft().read(Bytes::new(), Consistency::Linearizable).await.ok()?;
            Some(self.0.settings.rights.query(None, query, &copy.state, &copy.member.shared).await)
        };
        match timeout(WAIT_FOR, run).await.ok()?? {
            Ok(Queried::Answered(answer)) => Some(Ok(answer)),
            Ok(Queried::InBackground(task)) => {
                let Ok(ended) = timeout(copy.member.router.policy.timeout, task).await else {
                    return Some(Err(ReplicaError::Unavailable("the query has not ended in time".to_owned())));
                };
                ended.ok()
            }
            Ok(Queried::NoRoom | Queried::Declined(_)) | Err(ReplicaError::Stopped) => None,
            Err(refusal) => Some(Err(refusal)),
        }
    }
}
