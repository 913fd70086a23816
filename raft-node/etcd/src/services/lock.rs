//! The services Lock and Election. Both are a [`queue`].

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use raft_node_api::Consistency;
use raft_node_api::Consistency::{Linearizable, Stale};
use raft_node_etcd_proto::etcdserverpb::ResponseHeader;
use raft_node_etcd_proto::{v3electionpb as election, v3lockpb as lock};
use raft_node_kv::auth::{Caller, KeyAccess, Need};
use raft_node_kv::commands::{
    Compare, Failure, Field, KeyRange, KeyValue, Op, Put, Range, Relation, Txn, TxnReply, new_lease_id, request,
};
use raft_node_kv::service::queue::{Turn, WaiterKey};
use raft_node_kv::service::{Done, Error, ListRequest, queue};
use tokio::sync::oneshot;
use tonic::Code;

use crate::api::{Client, Messages};
use crate::base::convert::key_value;
use crate::base::errors::Status;
use crate::hub::{Delivery, Subscription};
use crate::rpc::reply::ViewMemory;

/// Time to live of the lease that a client gets who names none, in seconds.
const DEFAULT_TTL: i64 = 60;

type Won = (Option<ResponseHeader>, KeyValue);

/// Joins a queue, and returns when this client is the first. If the client goes away before, it leaves the queue.
async fn take_turn(client: Arc<Client>, name: Bytes, mut lease: i64, value: Bytes) -> Result<Won, Status> {
    if lease == 0 {
        lease = new_lease_id();
        client.write(request::Grant { lease, ttl: DEFAULT_TTL }).await?;
    }
    let (mut told, outcome) = oneshot::channel();
    // In a task of its own, since this future is dropped with the call.
    tokio::spawn(async move {
        let joined = client.write(queue::join(&name, lease, value)).await;
        let place = match joined.and_then(|joined| Ok(WaiterKey::of(&joined.value).ok_or(Failure::Malformed)?)) {
            Ok(place) => place,
            Err(error) => return drop(told.send(Err(error.into()))),
        };
        // A key that was there before may have held the lock already. Then it must stay, whatever happens to this call.
        let mut may_leave = place.0.version == 1;
        let won = tokio::select! {
            won = wait(&client, &name, &place, &mut may_leave) => won,
            () = told.closed() => Err(Status::new(Code::Cancelled, "the client is gone")),
            () = client.api.stopping() => Err(Error::Stopped.into()),
        };
        let has_won = won.is_ok();
        if !(told.send(won).is_ok() && has_won) && may_leave {
            // The node deletes the key, since the client may have lost its right. If this fails, the key ends with its lease.
            let _ = client.kv_service().write(Some(&Caller::Node), place.leave()).await;
        }
    });
    outcome.await.map_err(|_| Error::Stopped)?
}

async fn wait(client: &Client, name: &[u8], place: &WaiterKey, has_waited: &mut bool) -> Result<Won, Status> {
    // A winner who may not delete its key could not release the lock.
    let own_key = KeyRange::one(place.0.key.clone());
    let needs = [Need::Keys(KeyAccess::Read, queue::keys(name)), Need::Keys(KeyAccess::Write, own_key)];
    loop {
        let memory = ViewMemory::new(client);
        let seen = client.kv_service().read_txn(client.caller.as_ref(), place.look(name), Linearizable, memory).await?;
        client.check(&client.kv_service().auth(), &needs)?;
        let before = match WaiterKey::turn(&seen.value) {
            Turn::First => return Ok((client.header_of(&seen), place.0.clone())),
            Turn::Lost => return Err(Status::new(Code::Unknown, "mutex: session is expired")),
            Turn::Behind(before) => before,
        };
        *has_waited = true;
        let mut subscription = client.subscription();
        for key in [before, place.0.key.clone()] {
            subscription.add(&KeyRange::one(key), seen.revision + 1, false)?;
        }
        tokio::select! {
            delivery = subscription.next() => drop(delivery?),
            failure = client.loses(&needs) => return Err(failure.into()),
        }
    }
}

pub(crate) async fn lock(client: Arc<Client>, request: lock::LockRequest) -> Result<lock::LockResponse, Status> {
    let (header, KeyValue { key, .. }) = take_turn(client, request.name, request.lease, Bytes::new()).await?;
    Ok(lock::LockResponse { header, key })
}

pub(crate) async fn unlock(client: Arc<Client>, request: lock::UnlockRequest) -> Result<lock::UnlockResponse, Status> {
    let delete = Txn::of(Op::Delete { keys: KeyRange::one(request.key), with_previous: false });
    let done = client.write(delete).await?;
    Ok(lock::UnlockResponse { header: client.header_of(&done) })
}

pub(crate) async fn campaign(
    client: Arc<Client>,
    request: election::CampaignRequest,
) -> Result<election::CampaignResponse, Status> {
    let election::CampaignRequest { name, lease, value } = request;
    let (header, KeyValue { key, create_revision, lease, .. }) = take_turn(client, name.clone(), lease, value).await?;
    Ok(election::CampaignResponse {
        header,
        leader: Some(election::LeaderKey { name, key, rev: create_revision, lease }),
    })
}

/// Carries out an operation if the leader's key is still the one with which it has won.
async fn as_leader(
    client: &Client,
    leader: Option<election::LeaderKey>,
    op: impl FnOnce(Bytes, i64) -> Op,
) -> Result<Done<TxnReply>, Status> {
    let leader = leader.ok_or_else(|| Status::new(Code::Unknown, r#""leader" field must be provided"#))?;
    let compare =
        |relation, revision| Compare::new(KeyRange::one(leader.key.clone()), Field::CreateRevision, relation, revision);
    let compare = vec![compare(Relation::Equal, leader.rev), compare(Relation::Greater, 0)];
    Ok(client.write(Txn { compare, ..Txn::of(op(leader.key, leader.lease)) }).await?)
}

pub(crate) async fn proclaim(
    client: Arc<Client>,
    request: election::ProclaimRequest,
) -> Result<election::ProclaimResponse, Status> {
    let done =
        as_leader(&client, request.leader, |key, lease| Op::Put(Put { lease, ..Put::new(key, request.value) })).await?;
    if !done.value.succeeded {
        return Err(Status::new(Code::Unknown, "election: not leader"));
    }
    Ok(election::ProclaimResponse { header: client.header_of(&done) })
}

pub(crate) async fn resign(
    client: Arc<Client>,
    request: election::ResignRequest,
) -> Result<election::ResignResponse, Status> {
    let delete = |key, _| Op::Delete { keys: KeyRange::one(key), with_previous: false };
    let done = as_leader(&client, request.leader, delete).await?;
    Ok(election::ResignResponse { header: client.header_of(&done) })
}

/// The first in a queue at a revision; 0: now.
async fn first(
    client: &Client,
    name: &[u8],
    revision: i64,
    consistency: Consistency,
) -> Result<Done<Option<KeyValue>>, Error> {
    let range = Range { revision, ..queue::first(name) };
    let list = ListRequest { range, wants_count: false, memory: ViewMemory::new(client) };
    let Done { revision, term, mut value } =
        client.kv_service().list::<Vec<_>, _>(client.caller.as_ref(), list, consistency).await?;
    Ok(Done { revision, term, value: value.sink.pop() })
}

pub(crate) async fn leader(
    client: Arc<Client>,
    request: election::LeaderRequest,
) -> Result<election::LeaderResponse, Status> {
    let done = first(&client, &request.name, 0, Linearizable).await?;
    let header = client.header_of(&done);
    Ok(election::LeaderResponse {
        header,
        kv: Some(key_value(done.value.ok_or_else(|| Status::new(Code::Unknown, "election: no leader"))?)),
    })
}

/// Follows an election, change by change.
struct Observer {
    client: Arc<Client>,
    name: Bytes,
    /// `None`: it has to begin with the present.
    subscription: Option<Subscription>,
    /// Revisions and keys of the changes that have not been looked at.
    changes: std::collections::VecDeque<(i64, Bytes)>,
    leader: Option<KeyValue>,
}

impl Observer {
    /// The next leader, or the next value of this one.
    async fn next(&mut self) -> Result<election::LeaderResponse, Status> {
        loop {
            let (revision, leader) = match (&mut self.subscription, self.changes.pop_front()) {
                (None, _) => {
                    let now = first(&self.client, &self.name, 0, Linearizable).await?;
                    let subscription = self.subscription.insert(self.client.subscription());
                    subscription.add(&queue::keys(&self.name), now.revision + 1, false)?;
                    self.changes.clear();
                    (now.revision, now.value)
                }
                (Some(_), Some((_, key))) if self.leader.as_ref().is_some_and(|leader| leader.key != key) => continue,
                (Some(_), Some((revision, _))) => match first(&self.client, &self.name, revision, Stale).await {
                    Err(Error::Refused(Failure::Compacted)) => {
                        self.subscription = None;
                        continue;
                    }
                    then => (revision, then?.value),
                },
                (Some(subscription), None) => {
                    let needs = [Need::Keys(KeyAccess::Read, queue::keys(&self.name))];
                    let delivery = tokio::select! {
                        delivery = subscription.next() => delivery?,
                        failure = self.client.loses(&needs) => return Err(failure.into()),
                    };
                    match delivery {
                        Delivery::Changes(_, changes, _) => {
                            self.changes.extend(
                                changes.iter().map(|change| (change.current.mod_revision, change.current.key.clone())),
                            );
                        }
                        Delivery::Compacted(_) | Delivery::TooLarge(..) | Delivery::Mark(_) => self.subscription = None,
                    }
                    continue;
                }
            };
            if std::mem::replace(&mut self.leader, leader.clone()) != leader && leader.is_some() {
                return Ok(election::LeaderResponse {
                    header: self.client.header_at(revision),
                    kv: leader.map(key_value),
                });
            }
        }
    }
}

pub(crate) fn observe(client: Arc<Client>, request: election::LeaderRequest) -> Messages<election::LeaderResponse> {
    let observer = Observer { client, name: request.name, subscription: None, changes: [].into(), leader: None };
    stream::try_unfold(observer, |mut observer| async move { Ok(Some((observer.next().await?, observer))) }).boxed()
}
