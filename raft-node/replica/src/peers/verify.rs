//! Compares the checksums of all members' states, at one index.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raft_core::{GroupId, LogIndex, Membership, NodeId};
use raft_node_api::facts::Facts;
use raft_node_api::protocol::{NodeStatus, Request};
use raft_node_api::{Consistency, RequestError};
pub use raft_node_remote::VerifyError;
use raft_node_runtime::Raft;
use raft_node_runtime::cluster::route::{LONGEST_PAUSE, Repeat, Router};
use raft_node_runtime::cluster::verify::{Checksums, await_checksum, await_replay, checksum, groups};

use super::members::settled;
use super::status::{status_in, status_of};
use crate::application::format::Entry;
use crate::error::ReplicaError;
use crate::state::checksums::Mode;
use crate::state::shared::Shared;

/// Has the node compute checksums once it has applied all that was committed before its start.
pub(crate) async fn end_replay(raft: Raft, shared: Arc<Shared>) {
    let mut leader = raft.leader();
    while leader.wait_for(Option::is_some).await.is_ok() {
        match raft.read(Bytes::new(), Consistency::Linearizable).await {
            Ok(_) => return shared.checksums.set_mode(Mode::Live),
            Err(RequestError::ShuttingDown) => return,
            Err(_) => tokio::time::sleep(LONGEST_PAUSE).await,
        }
    }
}

/// Puts the request with this `id` into the log, once the `members` will answer it.
async fn request(router: &Router, shared: &Shared, members: &Membership, id: u32) -> Result<(), ReplicaError> {
    let fetch = |member| status_of(router, shared, members, member);
    let is_ready = async |member| await_replay(|| fetch(member), router.policy.timeout).await;
    join_all(members.members().into_iter().map(is_ready)).await;
    let request = Request::Write { group: router.raft.group(), command: Entry::checksum(id) };
    // A copy would have some nodes answer for a later index than others.
    let Err(given_up) = router.begin(Repeat::Never).at_leader(&request, &router.raft).await else { return Ok(()) };
    if given_up.doubt.is_some() {
        // The leader answers only after a checksum for which commands wait, and that may take longer than the timeout.
        let statuses = join_all(members.members().into_iter().map(fetch)).await;
        if statuses.iter().flatten().any(|status| Facts::of(status).checksum_for(id).is_some()) {
            return Ok(());
        }
    }
    Err(given_up.into())
}

pub(crate) async fn verify(router: &Router, shared: &Shared) -> Result<LogIndex, VerifyError> {
    // First, since a node cannot catch up while it computes a checksum for which commands wait.
    let members = settled(router.begin(Repeat::Harmless)).await?.membership;
    let id = rand::random();
    request(router, shared, &members, id).await?;
    compare(&members, id, router.policy.timeout, |member| status_of(router, shared, &members, member)).await
}

/// Compares the voters of a `group` that `router` reaches through its holders.
pub(crate) async fn verify_remote(router: &Router, group: GroupId) -> Result<LogIndex, VerifyError> {
    let ask = async |request, repeat| router.begin(repeat).at_leader(&request, &router.raft).await;
    let status = ask(Request::Status { group }, Repeat::Harmless).await.map_err(ReplicaError::from)?;
    let undecodable = |error| ReplicaError::Refused(format!("the group's status cannot be decoded: {error:?}"));
    let mut voters = postcard::from_bytes::<NodeStatus>(&status).map_err(undecodable)?.members;
    voters.retain(|_, member| !member.is_learner());
    let members = voters
        .iter()
        .fold(Membership::of_voters(voters.keys().copied()), |all, (id, voter)| all.with_identity(*id, voter.identity));
    let fetch = |member| status_in(router, group, member);
    let is_ready = async |member| await_replay(|| fetch(member), router.policy.timeout).await;
    join_all(members.members().into_iter().map(is_ready)).await;
    let id = rand::random();
    match ask(Request::Write { group, command: Entry::checksum(id) }, Repeat::Never).await {
        Err(given_up) if given_up.doubt.is_none() => Err(ReplicaError::from(given_up).into()),
        // The members tell whether they have got the request.
        _ => compare(&members, id, router.policy.timeout, fetch).await,
    }
}

/// Waits for the checksums that the request with this `id` has asked for, and compares them.
async fn compare<F: Future<Output = Result<NodeStatus, String>>>(
    members: &Membership,
    id: u32,
    timeout: Duration,
    fetch: impl Fn(NodeId) -> F,
) -> Result<LogIndex, VerifyError> {
    let ask = async |member| {
        let done = await_checksum(|| fetch(member), members.identity(member), id, timeout).await;
        (member, done.and_then(|done| checksum(&done)))
    };
    let checksums: Checksums = join_all(members.members().into_iter().map(ask)).await.into_iter().collect();
    let groups = groups(&checksums);
    if groups.len() > 1 {
        return Err(VerifyError::differ(groups));
    }
    let index = checksums.values().flatten().map(|(index, _)| LogIndex(*index)).next();
    let nodes: BTreeMap<_, _> = checksums.into_iter().filter_map(|(node, found)| Some((node, found.err()?))).collect();
    index.filter(|_| nodes.is_empty()).ok_or_else(|| VerifyError::not_compared(nodes))
}
