//! The service Cluster.

use std::sync::Arc;

use raft_core::NodeId;
use raft_node_api::protocol::MemberChange;
use raft_node_etcd_proto::etcdserverpb as pb;
use tonic::{Code, Status};

use super::api::Client;
use super::errors::status;
use crate::MemberInfo;
use crate::history::Error;
use crate::kv::auth::Need;
use crate::kv::history::{Query, State};

async fn members(client: &Client, is_linearizable: bool) -> Result<Vec<pb::Member>, Error> {
    let history = client.history();
    let State { urls, .. } =
        if is_linearizable { history.state().await } else { history.peek(None, &Query::State).await }?.value;
    let membership = history.raft().status().await.map_err(|_| Error::Stopped)?.membership;
    let member = |id: NodeId| {
        let MemberInfo { address, name } = MemberInfo::decode(&membership.info(id)).unwrap_or_default();
        pb::Member {
            id: id.0,
            // To etcd's clients, a member without a name has not started.
            name: if name.is_empty() { format!("node-{id}") } else { name },
            peer_ur_ls: vec![format!("quic://{address}")],
            client_ur_ls: urls.get(&id.0).cloned().into_iter().collect(),
            is_learner: membership.learners().contains(&id),
        }
    };
    Ok(membership.members().into_iter().map(member).collect())
}

/// The members, and the position of one of them.
async fn members_with(client: &Client, id: u64) -> Result<(Vec<pb::Member>, usize), Status> {
    let members = members(client, true).await?;
    client.confirm(Need::Root)?;
    let at =
        members.iter().position(|member| member.id == id).ok_or_else(|| status(Code::NotFound, "member not found"))?;
    Ok((members, at))
}

pub(super) async fn list(
    client: Arc<Client>,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Status> {
    let members = members(&client, request.linearizable).await?;
    client.confirm(Need::User)?;
    Ok(pb::MemberListResponse { header: client.header(), members })
}

pub(super) async fn remove(
    client: Arc<Client>,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, Status> {
    let (mut members, at) = members_with(&client, request.id).await?;
    client
        .history()
        .change_members(MemberChange { removed: vec![NodeId(request.id)], ..MemberChange::default() })
        .await?;
    members.remove(at);
    Ok(pb::MemberRemoveResponse { header: client.header(), members })
}

pub(super) async fn promote(
    client: Arc<Client>,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Status> {
    let (mut members, at) = members_with(&client, request.id).await?;
    if !std::mem::take(&mut members[at].is_learner) {
        return Err(status(Code::FailedPrecondition, "can only promote a learner member"));
    }
    client
        .history()
        .change_members(MemberChange { voters: vec![NodeId(request.id)], ..MemberChange::default() })
        .await?;
    Ok(pb::MemberPromoteResponse { header: client.header(), members })
}
