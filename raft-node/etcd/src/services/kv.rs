//! The service KV.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_node_api::Consistency;
use raft_node_etcd_proto::etcdserverpb as pb;
use raft_node_etcd_proto::etcdserverpb::response_op::Response;
use raft_node_kv::access::Right;
use raft_node_kv::auth::Caller;
use raft_node_kv::commands::{
    Command, Failure, KeyRange, OpReply, Range, RangeReply, Reading, Request, Txn, TxnReply, request,
};
use raft_node_kv::service::{self, Error, Listed};
use tonic::Code;

use crate::api::{Client, SMALL_BYTES};
use crate::base::convert;
use crate::base::errors::{Status, status};
use crate::rpc::list::{EncodedKeys, Keys, List};
use crate::rpc::reply::{Reservation, Unsent, ViewMemory, WithKeys};

/// How long a physical compaction waits for the watchers that keep up.
const WATCHERS_WITHIN: Duration = Duration::from_secs(1);

fn consistency(is_serializable: bool) -> Consistency {
    if is_serializable { Consistency::Stale } else { Consistency::Linearizable }
}

pub(crate) async fn range(client: Arc<Client>, request: pb::RangeRequest) -> Result<List, Status> {
    if request.key.is_empty() {
        return Err(Failure::EmptyKey.into());
    }
    let consistency = consistency(request.serializable);
    let range = convert::range(request)?;
    if !range.keys.is_one() {
        // Boxed, since gets are more frequent and need less.
        return Ok(Box::pin(list(&client, range, consistency)).await?);
    }
    let mut reading = Reading::new(range.clone());
    let done = client.read(request::Slice { range, continues: false }, consistency).await?;
    let header = client.header_of(&done);
    reading.add(done.value);
    let RangeReply { mut items, more, count } = reading.finish();
    let response = pb::RangeResponse { header, kvs: Vec::new(), more, count: count.cast_signed() };
    Ok(List { response, keys: Keys::One(items.pop()) })
}

async fn list(client: &Arc<Client>, range: Range, consistency: Consistency) -> Result<List, Unsent> {
    let keys = range.keys.clone();
    let is_page = range.is_page() && !range.has_filter() && keys.end.len() <= SMALL_BYTES;
    let known = if is_page { known_count(client, &keys, range.revision).await } else { None };
    let memory = Reservation::new(client.clone());
    let list = service::ListRequest { range, wants_count: known.is_none(), memory };
    let done = client.kv_service().list::<EncodedKeys, _>(client.caller.as_ref(), list, consistency).await?;
    let header = client.header_of(&done);
    let Listed { sink: encoded, memory, revision, more, count } = done.value;
    let count = known.unwrap_or(count);
    if is_page && more {
        let rest = (keys.after(&encoded.last_key).start, count - encoded.keys);
        client.api.counts.insert((revision, Bytes::copy_from_slice(&keys.end)), rest);
    }
    let response = pb::RangeResponse { header, kvs: Vec::new(), more, count: count.cast_signed() };
    Ok(List { response, keys: Keys::Encoded(encoded, memory.charge) })
}

/// The number of keys in a range, if this node has served an earlier page of the list. Other nodes may have served those
/// in between. These may be another user's, so the node counts them on its own behalf.
async fn known_count(client: &Client, keys: &KeyRange, revision: i64) -> Option<u64> {
    let known = client.api.counts.get(&(revision, keys.end.clone()));
    let (start, count) = known.filter(|(start, _)| *start <= keys.start && !keys.is_empty())?;
    if start == keys.start {
        return Some(count);
    }
    let range = Range { revision, count_only: true, ..Range::of(KeyRange { start, end: keys.start.clone() }) };
    let between = service::ListRequest { range, wants_count: true, memory: ViewMemory::new(client) };
    // If this read fails, the client's own read tells why.
    let between = client.kv_service().list::<Vec<_>, _>(Some(&Caller::Node), between, Consistency::Stale).await.ok()?;
    count.checked_sub(between.value.count)
}

/// Carries out a command with one operation, and returns the response to that.
async fn write_one(
    client: &Client,
    command: impl Request<Message = Command, Reply = TxnReply>,
) -> Result<(Option<pb::ResponseHeader>, Option<Response>), Status> {
    let done = client.write(command).await?;
    Ok((client.header_of(&done), convert::txn_response(None, done.value).responses.pop().and_then(|op| op.response)))
}

pub(crate) async fn put(client: Arc<Client>, request: pb::PutRequest) -> Result<pb::PutResponse, Status> {
    match write_one(&client, convert::put(request)).await? {
        (header, Some(Response::ResponsePut(response))) => Ok(pb::PutResponse { header, ..response }),
        _ => Err(Failure::Malformed.into()),
    }
}

pub(crate) async fn delete(
    client: Arc<Client>,
    request: pb::DeleteRangeRequest,
) -> Result<WithKeys<pb::DeleteRangeResponse>, Status> {
    match write_one(&client, Txn::of(convert::delete(request))).await? {
        (header, Some(Response::ResponseDeleteRange(response))) => {
            let keys = response.prev_kvs.len();
            Ok(WithKeys { message: pb::DeleteRangeResponse { header, ..response }, keys, is_read_only: false })
        }
        _ => Err(Failure::Malformed.into()),
    }
}

/// Whether a transaction has only reads that say so.
fn is_serializable(request: &pb::TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some()
        && ops.all(|op| matches!(&op.request, Some(pb::request_op::Request::RequestRange(range)) if range.serializable))
}

/// The keys in a reply. The reply to an operation takes as much memory as one more.
fn count_keys(reply: &TxnReply) -> usize {
    let keys = |reply: &OpReply| match reply {
        OpReply::Range(range) => range.items.len(),
        OpReply::Put { previous } => usize::from(previous.is_some()),
        OpReply::Delete { previous, .. } => previous.len(),
        OpReply::Txn(nested) => count_keys(nested),
    };
    reply.replies.iter().map(|(_, reply)| 1 + keys(reply)).sum()
}

pub(crate) async fn txn(client: Arc<Client>, request: pb::TxnRequest) -> Result<WithKeys<pb::TxnResponse>, Status> {
    let is_serializable = is_serializable(&request);
    let txn = convert::txn(request)?;
    let may_write = txn.may_write();
    if may_write {
        client.may(Right::Write)?;
    }
    txn.check_limits(client.api.max_txn_ops)?;
    let outcome = if may_write {
        client.write(txn).await.map_err(Unsent::from)
    } else {
        let memory = Reservation::new(client.clone());
        client.kv_service().read_txn(client.caller.as_ref(), txn, consistency(is_serializable), memory).await
    };
    let done = outcome.map_err(|error| match error {
        Unsent::Failed(Error::Refused(failure @ Failure::TooManyOperations)) => {
            status(Code::InvalidArgument, format!("{failure}: `etcd.max_txn_ops` needs `raft-node upgrade finish`"))
        }
        error => error.into(),
    })?;
    let keys = count_keys(&done.value);
    let message = convert::txn_response(client.header_of(&done), done.value);
    Ok(WithKeys { message, keys, is_read_only: !may_write })
}

pub(crate) async fn compact(
    client: Arc<Client>,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, Status> {
    let pb::CompactionRequest { revision, physical } = request;
    let done = client.write(request::Compact { revision }).await?;
    if physical {
        sweep(&client, false).await?;
    }
    Ok(pb::CompactionResponse { header: client.header_of(&done) })
}

/// Has this node remove now what is compacted.
pub(crate) async fn sweep(client: &Client, frees_space: bool) -> Result<(), Error> {
    let compacted = client.kv_service().catch_up().await?.compacted;
    let end = Instant::now() + WATCHERS_WITHIN;
    while client.api.hub.next_revision().is_some_and(|next| next < compacted) && Instant::now() < end {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    client.kv_service().sweep(compacted, frees_space).await
}
