//! Compares the checksums of all members' states, at one index.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use raft_core::{GroupId, LogIndex, NodeId};
use raft_node_api::protocol::Request;
use raft_node_cluster::route::{Repeat, Router};
use raft_node_cluster::verify::{Checksums, against, await_checksum, groups};
use raft_node_cluster::{Miss, status};

use super::error::ReplicaError;
use super::format::Entry;
use super::members::settled;
use super::shared::Shared;
use super::survey::status_of;

/// Why [`Replica::verify`](crate::Replica::verify) has not found all states equal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The checksums differ.
    #[error("the states differ: {}", against(groups))]
    #[non_exhaustive]
    Differ {
        /// The nodes that agree with each other. The largest group comes last.
        groups: Vec<Vec<NodeId>>,
    },
    /// Some members have no checksum. The others agree.
    #[error("{}", nodes.iter().map(|(node, why)| format!("node {node} is not compared: {why}")).collect::<Vec<_>>().join("; "))]
    #[non_exhaustive]
    NotCompared {
        /// These members, each with the reason.
        nodes: BTreeMap<NodeId, String>,
    },
    /// The members could not be asked.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

pub(super) async fn verify(router: &Router, shared: &Shared) -> Result<LogIndex, VerifyError> {
    let (id, mut attempts) = (rand::random(), router.begin(Repeat::Never));
    let request = Request::Write { group: GroupId::FIRST, command: Entry::checksum(id) };
    // A copy would have some nodes answer for a later index than others.
    attempts.at_leader(&request, &router.raft).await.map_err(|given_up| match given_up.miss {
        Miss::BadRequest(why) => {
            ReplicaError::Refused(format!("the leader takes no request for checksums, as with an older library: {why}"))
        }
        _ => given_up.into(),
    })?;
    let members = settled(router.begin(Repeat::Harmless)).await?.membership;
    let ask = async |member| {
        let fetch = || status_of(router, shared, &members, member);
        let done = await_checksum(fetch, members.identity(member), id, router.policy.timeout).await;
        (member, done.and_then(|done| status::checksum(&done).ok_or_else(|| "it has no checksum".to_owned())))
    };
    let checksums: Checksums = join_all(members.members().into_iter().map(ask)).await.into_iter().collect();
    let groups = groups(&checksums);
    if groups.len() > 1 {
        return Err(VerifyError::Differ { groups });
    }
    let index = checksums.values().flatten().map(|(index, _)| LogIndex(*index)).next();
    let nodes: BTreeMap<_, _> = checksums.into_iter().filter_map(|(node, found)| Some((node, found.err()?))).collect();
    index.filter(|_| nodes.is_empty()).ok_or(VerifyError::NotCompared { nodes })
}
