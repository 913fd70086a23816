//! The service Maintenance.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::alarm_request::AlarmAction;
use raft_node_etcd_proto::etcdserverpb::{self as pb, AlarmType};
use raft_node_kv::access::Right;
use raft_node_kv::auth::Need;
use raft_node_kv::commands::{Alarm, State, request};
use raft_node_kv::service::{Done, Error};
use raft_node_runtime::audit;
use tonic::Code;

use super::backup;
use crate::api::{Client, Messages};
use crate::base::VERSION;
use crate::base::errors::{Status, status};
use crate::rpc::reply::ViewMemory;

pub(crate) async fn node_status(client: Arc<Client>, _: pb::StatusRequest) -> Result<pb::StatusResponse, Status> {
    let kv_service = client.kv_service();
    let node = kv_service.raft().status().await.map_err(|_| Error::Stopped)?;
    let State { alarms, .. } = kv_service.peek(None, request::State).await?.value;
    let alarms = alarms.into_keys().map(|node| format!("memberID:{node} alarm:NOSPACE "));
    let no_leader = node.leader.is_none().then(|| format!("etcdserver: {}", Error::NoLeader));
    let size = kv_service.store().size().cast_signed();
    Ok(pb::StatusResponse {
        header: client.header_of(&Done {
            revision: kv_service.progress().revision,
            term: node.current_term.0,
            value: (),
        }),
        version: VERSION.to_owned(),
        db_size: size,
        leader: node.leader.map_or(0, |leader| leader.0),
        raft_index: node.commit_index.0,
        raft_term: node.current_term.0,
        raft_applied_index: node.applied_index.0,
        errors: no_leader.into_iter().chain(alarms).chain(client.api.node.health.problem()).collect(),
        db_size_in_use: kv_service.store().size_in_use().cast_signed().min(size),
        storage_version: VERSION.to_owned(),
        downgrade_info: Some(pb::DowngradeInfo::default()),
        db_size_quota: kv_service.largest_size().try_into().unwrap_or(i64::MAX),
        is_learner: node.membership.learners().contains(&node.id),
    })
}

pub(crate) async fn alarm(client: Arc<Client>, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, Status> {
    if request.action != i32::from(AlarmAction::Get) {
        client.authorize(Need::Root).await?;
    }
    let invalid = |_| status(Code::InvalidArgument, "invalid alarm option");
    let (action, kind) = (request.action.try_into().map_err(invalid)?, request.alarm.try_into().map_err(invalid)?);
    let node = request.member_id;
    let nodes = match (action, kind) {
        (AlarmAction::Get, AlarmType::None | AlarmType::Nospace) => {
            let state = client.kv_service().state().await?;
            client.confirm(Need::User)?;
            state.value.alarms.into_keys().collect()
        }
        (AlarmAction::Activate, AlarmType::Corrupt) => {
            return Err(Status::new(
                Code::Unimplemented,
                "there is no alarm CORRUPT: a node that finds corruption stops serving",
            ));
        }
        (AlarmAction::Activate | AlarmAction::Deactivate, AlarmType::Nospace) => {
            client.may(Right::Administer)?;
            let alarm = (action == AlarmAction::Activate).then_some(Alarm::Manual);
            let had_one: bool = client.write(request::Alarm { node, alarm }).await?.value;
            Vec::from_iter((had_one || alarm.is_some()).then_some(node))
        }
        _ => Vec::new(),
    };
    let alarms =
        nodes.into_iter().map(|member_id| pb::AlarmMember { member_id, alarm: AlarmType::Nospace.into() }).collect();
    Ok(pb::AlarmResponse { header: client.header(), alarms })
}

/// Returns when the files are being rewritten. The node serves meanwhile.
pub(crate) async fn defragment(
    client: Arc<Client>,
    _: pb::DefragmentRequest,
) -> Result<pb::DefragmentResponse, Status> {
    client.kv_service().catch_up().await?;
    client.confirm(Need::Root)?;
    super::kv::sweep(&client, true).await?;
    Ok(pb::DefragmentResponse { header: client.header() })
}

pub(crate) async fn hash(client: Arc<Client>, _: pb::HashRequest) -> Result<pb::HashResponse, Status> {
    let pb::HashKvResponse { header, hash, .. } = hash_kv(client, pb::HashKvRequest::default()).await?;
    Ok(pb::HashResponse { header, hash })
}

/// A checksum of all keys at one revision.
pub(crate) async fn hash_kv(client: Arc<Client>, request: pb::HashKvRequest) -> Result<pb::HashKvResponse, Status> {
    let done = client.kv_service().hash(client.caller.as_ref(), request.revision, ViewMemory::new(&client)).await?;
    Ok(pb::HashKvResponse {
        header: client.header_of(&done),
        hash: done.value.hash,
        compact_revision: done.value.compacted,
        hash_revision: done.value.revision,
    })
}

pub(crate) async fn move_leader(
    client: Arc<Client>,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse, Status> {
    let (raft, to) = (client.kv_service().raft(), NodeId(request.target_id));
    let node = raft.status().await.map_err(|_| Error::Stopped)?;
    if node.leader != Some(node.id) {
        return Err(status(Code::FailedPrecondition, "not leader"));
    }
    if !node.membership.is_voter(to) {
        return Err(status(Code::FailedPrecondition, "bad leader transferee"));
    }
    if to != node.id
        && raft.transfer_leadership(Some(to)).await.map_err(|error| status(Code::Unavailable, error))? != to
    {
        return Err(status(Code::Unavailable, "leader changed"));
    }
    Ok(pb::MoveLeaderResponse { header: client.header() })
}

/// Sends a backup: in etcd's format if the node is started as etcd, and otherwise in our own.
pub(crate) fn snapshot(client: Arc<Client>, _: pb::SnapshotRequest) -> Messages<pb::SnapshotResponse> {
    let begin = async move {
        let header = client.header_of(&state_to_back_up(&client).await?);
        client.confirm(Need::Root)?;
        let template = pb::SnapshotResponse { header, version: VERSION.to_owned(), ..Default::default() };
        let messages = backup::begin(client.api.clone(), template).await?;
        audit::backup(client.requester(), client.kv_service().raft().group());
        Ok::<_, Status>(messages)
    };
    stream::once(begin).try_flatten().boxed()
}

/// Waits until the node has applied every write that has been acknowledged. Without a leader it cannot know of all.
async fn state_to_back_up(client: &Client) -> Result<Done<State>, Status> {
    let kv_service = client.kv_service();
    let error = match kv_service.state().await {
        Ok(state) => return Ok(state),
        Err(error) => error,
    };
    let node = kv_service.raft().status().await.map_err(|_| Error::Stopped)?;
    if node.leader.is_some() {
        return Err(error.into());
    }
    // A node in place of etcd takes no native clients.
    let stale_backup = if client.api.node.announcement.is_some() {
        "stop it, and run `raft-node backup --stale --data-dir DIR FILE`"
    } else {
        "run `raft-node backup --stale --config NODE.toml FILE` there"
    };
    let why = format!(
        "this member has no quorum, so a backup may lack acknowledged writes: use another member, or {stale_backup}. \
         After quorum loss, see {}",
        kv_service.raft().advice().recover()
    );
    Err(status(Code::FailedPrecondition, why))
}
