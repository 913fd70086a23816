//! The service Lease.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _, TryReadyChunksError, TryStreamExt as _};
use raft_node_api::Consistency::Linearizable;
use raft_node_etcd_proto::etcdserverpb as pb;
use raft_node_kv::commands::{Lease, new_lease_id, request};
use raft_node_kv::service::Error;

use crate::api::{Client, Messages};
use crate::base::errors::Status;
use crate::base::streams::Protection;

/// Most keep-alives of a stream that go into one request to the leader.
const RENEWED_AT_ONCE: usize = 1024;

pub(crate) async fn grant(
    client: Arc<Client>,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Status> {
    let id = if request.id == 0 { new_lease_id() } else { request.id };
    let done = client.write(request::Grant { lease: id, ttl: request.ttl }).await?;
    Ok(pb::LeaseGrantResponse { header: client.header_of(&done), id, ttl: done.value, error: String::new() })
}

pub(crate) async fn revoke(
    client: Arc<Client>,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, Status> {
    let done = client.write(request::Revoke { lease: request.id }).await?;
    Ok(pb::LeaseRevokeResponse { header: client.header_of(&done) })
}

/// Renews the keep-alives that have arrived together. If the requests fail, those before the failure are answered first.
pub(crate) fn keep_alive(
    client: Arc<Client>,
    requests: Messages<pb::LeaseKeepAliveRequest>,
    protection: Protection,
) -> Messages<pb::LeaseKeepAliveResponse> {
    let batches = requests.map_ok(|request| request.id).try_ready_chunks(RENEWED_AT_ONCE);
    let answer = move |batch: Result<Vec<i64>, TryReadyChunksError<i64, Status>>| {
        let client = client.clone();
        let protection = protection.clone();
        let (leases, failure) = match batch {
            Ok(leases) => (leases, None),
            Err(TryReadyChunksError(leases, failure)) => (leases, Some(failure)),
        };
        async move {
            protection.set(true);
            let responses = if leases.is_empty() { Ok(Vec::new()) } else { renew(client, leases).await };
            protection.set(false);
            Ok::<_, Status>(stream::iter(responses?.into_iter().map(Ok).chain(failure.map(Err))))
        }
    };
    batches.then(answer).try_flatten().boxed()
}

async fn renew(client: Arc<Client>, leases: Vec<i64>) -> Result<Vec<pb::LeaseKeepAliveResponse>, Error> {
    let command = request::Renew { leases: leases.clone() };
    let done = client.write(command).await?;
    let header = client.header_of(&done);
    Ok(leases.into_iter().zip(done.value).map(|(id, ttl)| pb::LeaseKeepAliveResponse { header, id, ttl }).collect())
}

pub(crate) async fn time_to_live(
    client: Arc<Client>,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Status> {
    let query = request::Lease { lease: request.id, with_keys: request.keys };
    let done = client.kv_service().read_at_leader(client.caller.as_ref(), query).await?;
    let header = client.header_of(&done);
    let Lease { ttl, remaining, keys } = done.value.unwrap_or(Lease { ttl: 0, remaining: -1, keys: Vec::new() });
    Ok(pb::LeaseTimeToLiveResponse { header, id: request.id, ttl: remaining, granted_ttl: ttl, keys })
}

pub(crate) async fn list(client: Arc<Client>, _: pb::LeaseLeasesRequest) -> Result<pb::LeaseLeasesResponse, Status> {
    let done = client.read(request::Leases, Linearizable).await?;
    let header = client.header_of(&done);
    Ok(pb::LeaseLeasesResponse { header, leases: done.value.into_iter().map(|id| pb::LeaseStatus { id }).collect() })
}
