//! The service KV.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_node_etcd_proto::etcdserverpb as pb;
use raft_node_etcd_proto::etcdserverpb::response_op::Response;
use tonic::Status;

use super::api::{Client, Right, SMALL_BYTES};
use super::convert;
use crate::Consistency;
use crate::history::{Done, Error};
use crate::kv::history::{Command, Failure, KeyRange, Query, Range, RangeReply, Reading, Slice, Txn, TxnReply};

/// Attempts to read a range whose revision is removed while it is read.
const ATTEMPTS: usize = 3;
/// How long a physical compaction waits for the watchers that keep up.
const WATCHERS_WITHIN: Duration = Duration::from_secs(1);

fn consistency(is_serializable: bool) -> Consistency {
    if is_serializable { Consistency::Stale } else { Consistency::Linearizable }
}

pub(super) async fn range(client: Arc<Client>, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
    if request.key.is_empty() {
        return Err(Failure::EmptyKey.into());
    }
    let consistency = consistency(request.serializable);
    let read = read(&client, &convert::range(request)?, consistency).await?;
    Ok(convert::range_response(client.header_of(&read), read.value))
}

/// Reads a range at one revision, in slices between which writes go on.
pub(super) async fn read(client: &Client, range: &Range, consistency: Consistency) -> Result<Done<RangeReply>, Error> {
    let mut attempts = 1;
    loop {
        match read_once(client, range, consistency).await {
            Err(Error::Refused(Failure::Compacted)) if range.revision <= 0 && attempts < ATTEMPTS => attempts += 1,
            outcome => return outcome,
        }
    }
}

async fn read_once(client: &Client, range: &Range, consistency: Consistency) -> Result<Done<RangeReply>, Error> {
    let first = Query::Slice { range: range.clone(), continues: false };
    let Done { revision, term, value: slice } = client.history().read::<Slice>(&first, consistency).await?;
    let (counts, at) = (&client.api.counts, slice.revision);
    let is_page =
        range.limit > 0 && range.is_in_key_order() && !range.has_filter() && range.keys.end.len() <= SMALL_BYTES;
    let mut reading = Reading::new(range.clone());
    reading.add(slice);
    let known = if is_page && reading.rest().is_some() { known_count(client, &range.keys, at).await? } else { None };
    while let Some(rest) = reading.rest().filter(|_| known.is_none() || !reading.is_full()) {
        let _charge = client.charge(reading.bytes())?;
        let next = Query::Slice { range: rest.clone(), continues: true };
        reading.add(client.history().peek(&next).await?.value);
    }
    let mut value = reading.finish();
    value.count = known.unwrap_or(value.count);
    if let Some(last) = value.items.last().filter(|_| is_page && value.more) {
        let rest = (range.keys.after(&last.key).start, value.count - value.items.len() as u64);
        counts.insert((at, Bytes::copy_from_slice(&range.keys.end)), rest);
    }
    Ok(Done { revision, term, value })
}

/// The number of keys in a range, if this node has served an earlier page of the list. Other nodes may have served those
/// in between.
async fn known_count(client: &Client, keys: &KeyRange, revision: i64) -> Result<Option<u64>, Error> {
    let known = client.api.counts.get(&(revision, keys.end.clone()));
    let Some((start, count)) = known.filter(|(start, _)| *start <= keys.start) else { return Ok(None) };
    let between = KeyRange { start, end: keys.start.clone() };
    let mut reading = Reading::new(Range { revision, count_only: true, ..Range::of(between) });
    while let Some(range) = reading.rest().filter(|rest| !rest.keys.is_empty()).cloned() {
        reading.add(client.history().peek(&Query::Slice { range, continues: true }).await?.value);
    }
    Ok(Some(count - reading.finish().count))
}

/// Carries out a command with one operation, and returns the response to that.
async fn write_one(
    client: &Client,
    command: &Command,
) -> Result<(Option<pb::ResponseHeader>, Option<Response>), Status> {
    let done = client.history().write::<TxnReply>(command).await?;
    Ok((client.header_of(&done), convert::txn_response(None, done.value).responses.pop().and_then(|op| op.response)))
}

pub(super) async fn put(client: Arc<Client>, request: pb::PutRequest) -> Result<pb::PutResponse, Status> {
    match write_one(&client, &Command::Put(convert::put(request))).await? {
        (header, Some(Response::ResponsePut(response))) => Ok(pb::PutResponse { header, ..response }),
        _ => Err(Failure::Malformed.into()),
    }
}

pub(super) async fn delete(
    client: Arc<Client>,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, Status> {
    match write_one(&client, &Command::Txn(Txn::of(convert::delete(request)))).await? {
        (header, Some(Response::ResponseDeleteRange(response))) => Ok(pb::DeleteRangeResponse { header, ..response }),
        _ => Err(Failure::Malformed.into()),
    }
}

/// Whether a transaction has only reads that say so.
fn is_serializable(request: &pb::TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some()
        && ops.all(|op| matches!(&op.request, Some(pb::request_op::Request::RequestRange(range)) if range.serializable))
}

pub(super) async fn txn(client: Arc<Client>, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
    let is_serializable = is_serializable(&request);
    let txn = convert::txn(request)?;
    let done: Done<TxnReply> = if txn.may_write() {
        client.may(Right::Write)?;
        client.history().write(&Command::Txn(txn)).await?
    } else {
        txn.check()?;
        client.history().read(&Query::Txn(txn), consistency(is_serializable)).await?
    };
    Ok(convert::txn_response(client.header_of(&done), done.value))
}

pub(super) async fn compact(
    client: Arc<Client>,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, Status> {
    let pb::CompactionRequest { revision, physical } = request;
    let done = client.history().write::<()>(&Command::Compact { revision }).await?;
    if physical {
        sweep(&client, false).await?;
    }
    Ok(pb::CompactionResponse { header: client.header_of(&done) })
}

/// Has this node remove now what is compacted.
pub(super) async fn sweep(client: &Client, frees_space: bool) -> Result<(), Error> {
    let compacted = client.history().catch_up().await?.compacted;
    let end = Instant::now() + WATCHERS_WITHIN;
    while client.api.hub.next_revision().is_some_and(|next| next < compacted) && Instant::now() < end {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    client.history().sweep(compacted, frees_space).await
}
