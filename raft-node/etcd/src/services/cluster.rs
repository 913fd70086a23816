//! The service Cluster.
//!
//! The log decides who is a member, and where. The store's [records](Member) add what only etcd's clients ask for.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use raft_core::{Membership, NodeId};
use raft_node_api::MemberInfo;
use raft_node_api::joining;
use raft_node_api::protocol::MemberChange;
use raft_node_etcd_proto::etcdserverpb as pb;
use raft_node_kv::auth::Need;
use raft_node_kv::commands::{Member, MemberEdit, Members, Phase, State, request};
use raft_node_kv::service::Error;
use raft_node_runtime::audit;
use raft_node_runtime::cluster::address::is_same;
use raft_node_runtime::request_log::shown_name;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::api::Client;
use crate::base::errors::{Status, status};
use crate::base::url::{address_of, member_id};

/// Most peer URLs of a member. Only the first is dialled.
const MAX_URLS: usize = 16;

/// The members at one moment.
struct Roll {
    membership: Arc<Membership>,
    members: Vec<pb::Member>,
    records: Members,
}

impl Roll {
    async fn read(client: &Client, is_linearizable: bool) -> Result<Roll, Error> {
        let kv_service = client.kv_service();
        let state =
            if is_linearizable { kv_service.state().await } else { kv_service.peek(None, request::State).await }?.value;
        let records = kv_service.member_records().await?;
        let membership = kv_service.raft().status().await.map_err(|_| Error::Stopped)?.membership;
        let members = membership.members().into_iter().map(|id| describe(client, id, &membership, &state, &records));
        Ok(Roll { members: members.collect(), membership, records })
    }

    /// As of now, for a client that is about to change the members.
    async fn read_as_root(client: &Client) -> Result<Roll, Status> {
        let roll = Roll::read(client, true).await?;
        client.confirm(Need::Root)?;
        Ok(roll)
    }

    fn position(&self, id: u64) -> Result<usize, Status> {
        self.members.iter().position(|member| member.id == id).ok_or_else(|| status(Code::NotFound, "member not found"))
    }

    /// An id under which nothing has run, so the disk of a removed member never passes for the new one.
    fn unused_id(&self, address: &str) -> NodeId {
        let has_run = |id: NodeId| self.records.get(&id.0).is_some_and(|record| !record.name.is_empty());
        let mut id = member_id(address);
        while self.membership.contains(id) || has_run(id) {
            id = member_id(&format!("{id}:0"));
        }
        id
    }

    /// Refuses one more learner if there are `most`. A new voter that is catching up does not count, and neither does a
    /// member that is being repaired, which has an identity.
    fn check_learners(&self, most: u32) -> Result<(), Status> {
        let was_added_as_learner = |id: &&NodeId| {
            self.membership.identity(**id) == 0 && self.records.get(&id.0).is_some_and(|record| !record.wants_vote)
        };
        if self.membership.learners().iter().filter(was_added_as_learner).count() >= most as usize {
            return Err(status(Code::FailedPrecondition, "too many learner members in cluster"));
        }
        Ok(())
    }

    /// Refuses addresses that a member other than `except` has.
    fn check_unused(&self, addresses: &[String], except: Option<u64>) -> Result<(), Status> {
        let others = self.members.iter().filter(|member| Some(member.id) != except);
        let mut used = others.flat_map(|member| &member.peer_ur_ls).filter_map(|url| address_of(url).ok());
        if used.any(|used| addresses.iter().any(|address| is_same(address, &used))) {
            return Err(status(Code::FailedPrecondition, "Peer URLs already exists"));
        }
        Ok(())
    }
}

fn describe(client: &Client, id: NodeId, membership: &Membership, state: &State, records: &Members) -> pb::Member {
    let MemberInfo { address, name } = MemberInfo::decode(&membership.info(id)).unwrap_or_default();
    let (record, is_learner) = (records.get(&id.0), membership.learners().contains(&id));
    let Member { peer_urls, wants_vote, name: announced, client_urls } = record.cloned().unwrap_or_default();
    let is_current = peer_urls.first().and_then(|url| address_of(url).ok()).is_some_and(|it| is_same(&it, &address));
    // To etcd's clients, a member without a name has not started.
    let (name, client_ur_ls) = match &client.api.node.announcement {
        Some(own) if id == client.kv_service().raft().id() => (own.name.clone(), own.client_urls.clone()),
        Some(_) => (announced, client_urls),
        None if is_current && is_learner && announced.is_empty() => (String::new(), Vec::new()),
        None => {
            let name = if name.is_empty() { format!("node-{id}") } else { name };
            (name, state.urls.get(&id.0).cloned().into_iter().collect())
        }
    };
    let scheme = &client.api.node.peer_scheme;
    pb::Member {
        id: id.0,
        name,
        peer_ur_ls: if is_current { peer_urls } else { vec![format!("{scheme}://{address}")] },
        client_ur_ls,
        is_learner: is_learner && !(wants_vote && membership.identity(id) == 0),
    }
}

/// The addresses of a member's URLs; at least one.
fn addresses(urls: &[String]) -> Result<Vec<String>, Status> {
    let addresses = urls.iter().take(MAX_URLS + 1).map(|url| address_of(url)).collect::<Result<Vec<_>, _>>();
    let valid = addresses.ok().filter(|addresses| (1..=MAX_URLS).contains(&addresses.len()));
    valid.ok_or_else(|| status(Code::InvalidArgument, "given member URLs are invalid"))
}

/// Changes the members, and puts that on the record of security events.
async fn change_members(client: &Client, description: String, change: MemberChange) -> Result<(), Status> {
    client.audited(description, async { Ok(client.kv_service().change_members(change).await.map(drop)?) }).await
}

/// Writes a member's record.
async fn edit(client: &Client, node: u64, edit: MemberEdit) -> Result<(), Status> {
    Ok(client.write(request::Member { node, edit }).await.map(drop)?)
}

/// To be called after a linearizable read.
fn check_format(client: &Client) -> Result<(), Status> {
    if client.kv_service().progress().upgrade == Phase::On {
        return Ok(());
    }
    Err(status(Code::FailedPrecondition, "this needs a finished upgrade: run `raft-node upgrade finish`"))
}

pub(crate) async fn list(
    client: Arc<Client>,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Status> {
    let Roll { members, .. } = Roll::read(&client, request.linearizable).await?;
    if !client.api.has_public_member_list {
        client.confirm(Need::User)?;
    }
    Ok(pb::MemberListResponse { header: client.header(), members })
}

/// Adds a learner, so a wrong URL never costs the majority. If a voter was asked for, the leader promotes it later.
pub(crate) async fn add(client: Arc<Client>, request: pb::MemberAddRequest) -> Result<pb::MemberAddResponse, Status> {
    let pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner } = request;
    let addresses = addresses(&peer_urls)?;
    let max_learners = client.api.options.max_learners.filter(|_| is_learner);
    let _adding = if max_learners.is_some() { Some(client.api.adding_learner.lock().await) } else { None };
    let mut roll = Roll::read_as_root(&client).await?;
    check_format(&client)?;
    if let Some(why) = &client.api.node.obstacle_to_peers {
        return Err(status(Code::FailedPrecondition, why));
    }
    roll.check_unused(&addresses, None)?;
    if let Some(most) = max_learners {
        roll.check_learners(most)?;
    }
    let id = roll.unused_id(&addresses[0]);
    // The record comes first: without its member it means nothing.
    let present = roll.members.iter().map(|member| member.id).collect();
    edit(&client, id.0, MemberEdit::Add { peer_urls: peer_urls.clone(), wants_vote: !is_learner, present }).await?;
    let role = if is_learner { "learner" } else { "voter" };
    let description = format!("{} is added as a {role} at `{}`", audit::member(id.0), shown_name(&peer_urls.join(",")));
    change_members(&client, description, joining::addition(id, None, MemberInfo::at(&addresses[0]))).await?;
    let member = pb::Member { id: id.0, peer_ur_ls: peer_urls, is_learner, ..pb::Member::default() };
    roll.members.push(member.clone());
    roll.members.sort_by_key(|member| member.id);
    Ok(pb::MemberAddResponse { header: client.header(), member: Some(member), members: roll.members })
}

pub(crate) async fn update(
    client: Arc<Client>,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, Status> {
    let pb::MemberUpdateRequest { id, peer_ur_ls: peer_urls } = request;
    let addresses = addresses(&peer_urls)?;
    let mut roll = Roll::read_as_root(&client).await?;
    check_format(&client)?;
    let at = roll.position(id)?;
    roll.check_unused(&addresses, Some(id))?;
    let known = MemberInfo::decode(&roll.membership.info(NodeId(id))).unwrap_or_default();
    let relocate = async {
        edit(&client, id, MemberEdit::Move { peer_urls: peer_urls.clone() }).await?;
        // This comes last, since this node may be the one that is not heard at its present host afterwards.
        if known.address != addresses[0] {
            let info = MemberInfo { address: addresses[0].clone(), ..known };
            let changed = client.kv_service().change_members(joining::update(NodeId(id), info)).await;
            if changed.is_err() && !has_moved(&client, NodeId(id), &addresses[0]).await {
                changed?;
            }
        }
        Ok(())
    };
    client.audited(format!("{} moves to `{}`", audit::member(id), shown_name(&peer_urls.join(","))), relocate).await?;
    roll.members[at].peer_ur_ls = peer_urls;
    Ok(pb::MemberUpdateResponse { header: client.header(), members: roll.members })
}

/// Whether this node soon learns that the member's move to `address` is committed. If the leader itself is moved, its
/// answer is lost with the connection to its former address.
async fn has_moved(client: &Client, id: NodeId, address: &str) -> bool {
    let end = Instant::now() + client.api.node.election_timeout;
    while let Ok(status) = client.kv_service().raft().status().await {
        let is_there = MemberInfo::decode(&status.membership.info(id)).is_some_and(|info| info.address == address);
        if is_there && status.membership_index <= status.commit_index {
            return true;
        }
        if Instant::now() >= end {
            break;
        }
        sleep(Duration::from_millis(10)).await;
    }
    false
}

pub(crate) async fn remove(
    client: Arc<Client>,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, Status> {
    let mut roll = Roll::read_as_root(&client).await?;
    roll.members.remove(roll.position(request.id)?);
    change_members(&client, format!("{} is removed", audit::member(request.id)), joining::removal(NodeId(request.id)))
        .await?;
    Ok(pb::MemberRemoveResponse { header: client.header(), members: roll.members })
}

pub(crate) async fn promote(
    client: Arc<Client>,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Status> {
    let mut roll = Roll::read_as_root(&client).await?;
    let at = roll.position(request.id)?;
    if !std::mem::take(&mut roll.members[at].is_learner) {
        return Err(status(Code::FailedPrecondition, "can only promote a learner member"));
    }
    let promotion =
        client.kv_service().change_members(joining::promotion(NodeId(request.id))).map_err(|error| match error {
            Error::NotYet(why) => {
                tracing::info!(node = request.id, why, "a learner is not promoted yet");
                status(Code::FailedPrecondition, "can only promote a learner member which is in sync with leader")
            }
            error => error.into(),
        });
    client.audited(format!("{} becomes a voter", audit::member(request.id)), promotion).await?;
    Ok(pb::MemberPromoteResponse { header: client.header(), members: roll.members })
}
