//! Changes the members of a group beside the home group. Its [`Replica`] refuses that, since users get hold of it.

use raft_core::NodeId;

use super::Groups;
use crate::application::replicated::Replicated;
use crate::error::ReplicaError;
use crate::handle::Replica;
use crate::peers::members::{self, Addition};

impl<A: Replicated> Groups<A> {
    /// Does in the group of `copy` what [`Replica::add_voter`] does, or with `in_place_of` [`Replica::replace_member`].
    ///
    /// # Errors
    /// As there.
    pub async fn add_voter(
        copy: &Replica<A>,
        id: NodeId,
        address: &str,
        in_place_of: Option<NodeId>,
    ) -> Result<(), ReplicaError> {
        members::add(&copy.member.router, &copy.member.shared, id, address, Addition::Voter { in_place_of }).await
    }

    /// Does in the group of `copy` what [`Replica::remove_member`] does.
    ///
    /// # Errors
    /// As there.
    pub async fn remove_member(copy: &Replica<A>, id: NodeId) -> Result<(), ReplicaError> {
        members::remove(&copy.member.router, id).await
    }
}
