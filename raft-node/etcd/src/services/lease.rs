//! The service Lease.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{self, StreamExt as _};
use raft_node_api::Consistency::Linearizable;
use raft_node_etcd_proto::etcdserverpb as pb;
use raft_node_kv::commands::{Lease, MAX_LEASES, new_lease_id, request};
use raft_node_kv::service::Error;

use crate::api::{Client, Messages};
use crate::base::budget::Charge;
use crate::base::errors::Status;

/// Most keep-alives of a stream that go into one request to the leader.
const RENEWED_AT_ONCE: usize = 1024;
/// A stream is read on until about so many wait.
const MAX_WAITING: usize = MAX_LEASES;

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

/// A stream of keep-alives. It reads on while it renews: a client may send thousands at once, and HTTP/2 takes that for an
/// attack if they stay unread.
struct KeepAlive {
    client: Arc<Client>,
    /// `None` after the last one.
    requests: Option<Messages<pb::LeaseKeepAliveRequest>>,
    /// Why they have ended. It is told after those before have been answered.
    failure: Option<Status>,
    waiting: VecDeque<i64>,
    /// Counts `waiting` as buffered.
    charge: Option<Charge>,
    renewal: Option<BoxFuture<'static, Result<Vec<pb::LeaseKeepAliveResponse>, Error>>>,
    ready: std::vec::IntoIter<pb::LeaseKeepAliveResponse>,
}

pub(crate) fn keep_alive(
    client: Arc<Client>,
    requests: Messages<pb::LeaseKeepAliveRequest>,
) -> Messages<pb::LeaseKeepAliveResponse> {
    let mut stream = KeepAlive {
        client,
        requests: Some(requests),
        failure: None,
        waiting: VecDeque::new(),
        charge: None,
        renewal: None,
        ready: Vec::new().into_iter(),
    };
    stream::poll_fn(move |context| stream.poll_next(context)).boxed()
}

impl KeepAlive {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<pb::LeaseKeepAliveResponse, Status>>> {
        loop {
            self.read(context);
            if let Some(response) = self.ready.next() {
                return Poll::Ready(Some(Ok(response)));
            }
            if let Some(renewal) = &mut self.renewal {
                let renewed = ready!(renewal.poll_unpin(context));
                self.renewal = None;
                self.ready = renewed?.into_iter();
            } else if !self.waiting.is_empty() {
                let leases = self.waiting.drain(..self.waiting.len().min(RENEWED_AT_ONCE)).collect();
                self.renewal = Some(renew(self.client.clone(), leases).boxed());
            } else if self.requests.is_some() {
                self.waiting.shrink_to_fit();
                self.charge = None;
                return Poll::Pending;
            } else {
                return Poll::Ready(self.failure.take().map(Err));
            }
        }
    }

    /// Takes the requests that have arrived, as far as there is memory for them.
    fn read(&mut self, context: &mut Context<'_>) {
        while let Some(requests) = &mut self.requests {
            let length = self.waiting.len();
            if length == self.waiting.capacity() && length >= RENEWED_AT_ONCE {
                let charge = self.client.buffered.charge(2 * length * size_of::<i64>());
                let Some(charge) = charge.filter(|_| length < MAX_WAITING) else { return };
                self.charge = Some(charge);
                self.waiting.reserve_exact(length);
            }
            match requests.poll_next_unpin(context) {
                Poll::Pending => return,
                Poll::Ready(Some(Ok(request))) => self.waiting.push_back(request.id),
                Poll::Ready(end) => {
                    self.failure = end.and_then(Result::err);
                    self.requests = None;
                }
            }
        }
    }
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
