//! The service Lease.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _};
use raft_node_etcd_proto::etcdserverpb as pb;
use tonic::Status;

use super::api::{Client, Messages};
use crate::Consistency::Linearizable;
use crate::kv::history::{Command, Lease, Query, new_lease_id};

/// Most keep-alives of a stream that go into one entry.
const RENEWED_AT_ONCE: usize = 1024;

pub(super) async fn grant(
    client: Arc<Client>,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Status> {
    let id = if request.id == 0 { new_lease_id() } else { request.id };
    let done = client.history().write(&Command::Grant { lease: id, ttl: request.ttl }).await?;
    Ok(pb::LeaseGrantResponse { header: client.header_of(&done), id, ttl: done.value, error: String::new() })
}

pub(super) async fn revoke(
    client: Arc<Client>,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, Status> {
    let done = client.history().write::<()>(&Command::Revoke { lease: request.id }).await?;
    Ok(pb::LeaseRevokeResponse { header: client.header_of(&done) })
}

pub(super) fn keep_alive(
    client: Arc<Client>,
    requests: Messages<pb::LeaseKeepAliveRequest>,
) -> Messages<pb::LeaseKeepAliveResponse> {
    let renewed = requests.ready_chunks(RENEWED_AT_ONCE).then(move |requests| renew(client.clone(), requests));
    renewed.flat_map(stream::iter).boxed()
}

async fn renew(
    client: Arc<Client>,
    requests: Vec<Result<pb::LeaseKeepAliveRequest, Status>>,
) -> Vec<Result<pb::LeaseKeepAliveResponse, Status>> {
    let leases: Vec<_> = requests.iter().map_while(|request| Some(request.as_ref().ok()?.id)).collect();
    let mut responses = Vec::new();
    if !leases.is_empty() {
        match client.history().write::<Vec<i64>>(&Command::Renew { leases: leases.clone() }).await {
            Ok(done) => {
                let header = client.header_of(&done);
                responses.extend(
                    leases
                        .into_iter()
                        .zip(done.value)
                        .map(|(id, ttl)| Ok(pb::LeaseKeepAliveResponse { header, id, ttl })),
                );
            }
            Err(error) => responses.push(Err(error.into())),
        }
    }
    responses.extend(requests.into_iter().find_map(Result::err).map(Err));
    responses
}

pub(super) async fn time_to_live(
    client: Arc<Client>,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Status> {
    let query = Query::Lease { lease: request.id, with_keys: request.keys };
    let done = client.history().read_at_leader::<Option<Lease>>(&query).await?;
    let header = client.header_of(&done);
    let Lease { ttl, remaining, keys } = done.value.unwrap_or(Lease { ttl: 0, remaining: -1, keys: Vec::new() });
    Ok(pb::LeaseTimeToLiveResponse { header, id: request.id, ttl: remaining, granted_ttl: ttl, keys })
}

pub(super) async fn list(client: Arc<Client>, _: pb::LeaseLeasesRequest) -> Result<pb::LeaseLeasesResponse, Status> {
    let done = client.history().read::<Vec<i64>>(&Query::Leases, Linearizable).await?;
    let header = client.header_of(&done);
    Ok(pb::LeaseLeasesResponse { header, leases: done.value.into_iter().map(|id| pb::LeaseStatus { id }).collect() })
}
