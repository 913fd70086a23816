//! The service KV.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_node_api::Consistency;
use raft_node_etcd_proto::etcdserverpb as pb;
use raft_node_etcd_proto::etcdserverpb::response_op::Response;
use raft_node_kv::auth::Caller;
use raft_node_kv::commands::{
    Command, Failure, KeyRange, KeyValue, OpReply, Range, RangeReply, Reading, Request, Slice, Txn, TxnReply, request,
};
use raft_node_kv::config::Right;
use raft_node_kv::service::{Done, Error};
use tonic::Code;

use crate::api::{Client, SMALL_BYTES};
use crate::base::blocking::LARGE_BYTES;
use crate::base::budget::Charge;
use crate::base::errors::{Status, status};
use crate::base::{blocking, convert};
use crate::rpc::reply::{KEY_BYTES, List, Unsent, WithKeys, check_size};

/// Attempts to read a range whose revision is removed while it is read.
const ATTEMPTS: usize = 3;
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
    let (read, charge) = read_counted(&client, &convert::range(request)?, consistency).await?;
    Ok(List { response: convert::range_response(client.header_of(&read), read.value), charge })
}

/// Reads a few keys, which do not count as buffered afterwards.
pub(crate) async fn read(client: &Client, range: &Range, consistency: Consistency) -> Result<Done<RangeReply>, Error> {
    match read_counted(client, range, consistency).await {
        Ok((read, _)) => Ok(read),
        Err(Unsent::TooLarge { .. }) => Err(Failure::ReplyTooLarge.into()),
        Err(Unsent::Failed(error)) => Err(error),
    }
}

/// Keys, and the charge for their memory unless it is small.
type Counted = (Done<RangeReply>, Option<Charge>);

/// Reads a range at one revision, in slices between which writes go on.
async fn read_counted(client: &Client, range: &Range, consistency: Consistency) -> Result<Counted, Unsent> {
    let mut attempts = 1;
    loop {
        match read_once(client, range, consistency).await {
            Err(Unsent::Failed(Error::Refused(Failure::Compacted))) if range.revision <= 0 && attempts < ATTEMPTS => {
                attempts += 1;
            }
            outcome => return outcome,
        }
    }
}

/// A [`Reading`] that counts as buffered.
struct CountedReading {
    reading: Reading,
    /// Keys that it has, and that it keeps at most.
    keys: usize,
    max_keys: usize,
    charge: Option<Charge>,
}

impl CountedReading {
    fn new(range: &Range) -> Self {
        let max_keys = usize::try_from(range.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        CountedReading { reading: Reading::new(range.clone()), keys: 0, max_keys, charge: None }
    }

    fn add(&mut self, client: &Client, slice: Slice) -> Result<(), Unsent> {
        let slice_bytes: usize = slice.items.iter().map(KeyValue::bytes).sum();
        self.keys = self.max_keys.min(self.keys + slice.items.len());
        self.reading.add(slice);
        let bytes = self.reading.bytes() + self.keys * (KEY_BYTES - KeyValue::OVERHEAD);
        check_size(client, bytes)?;
        // The next slice is in memory before it arrives here, and is probably like this one.
        let has_more = self.reading.rest().is_some() && !self.reading.is_full();
        let with_next = if has_more { bytes + slice_bytes } else { bytes };
        self.charge = None;
        self.charge = client.charge(with_next.min(client.buffered.limit()))?;
        Ok(())
    }
}

async fn read_once(client: &Client, range: &Range, consistency: Consistency) -> Result<Counted, Unsent> {
    let first = request::Slice { range: range.clone(), continues: false };
    let Done { revision, term, value: slice } = client.read(first, consistency).await?;
    let (counts, at) = (&client.api.counts, slice.revision);
    let is_page =
        range.limit > 0 && range.is_in_key_order() && !range.has_filter() && range.keys.end.len() <= SMALL_BYTES;
    let mut list = CountedReading::new(range);
    list.add(client, slice)?;
    let known =
        if is_page && list.reading.rest().is_some() { known_count(client, &range.keys, at).await? } else { None };
    while let Some(rest) = list.reading.rest().filter(|_| known.is_none() || !list.reading.is_full()) {
        let next = request::Slice { range: rest.clone(), continues: true };
        list.add(client, client.peek(next).await?.value)?;
    }
    let CountedReading { reading, charge, .. } = list;
    let sorts_much = !range.is_in_key_order() && reading.bytes() > LARGE_BYTES;
    let (mut value, charge) = blocking::run(sorts_much, move || (reading.finish(), charge)).await?;
    value.count = known.unwrap_or(value.count);
    if let Some(last) = value.items.last().filter(|_| is_page && value.more) {
        let rest = (range.keys.after(&last.key).start, value.count - value.items.len() as u64);
        counts.insert((at, Bytes::copy_from_slice(&range.keys.end)), rest);
    }
    Ok((Done { revision, term, value }, charge))
}

/// The number of keys in a range, if this node has served an earlier page of the list. Other nodes may have served those
/// in between. These may be another user's, so the node counts them on its own behalf.
async fn known_count(client: &Client, keys: &KeyRange, revision: i64) -> Result<Option<u64>, Error> {
    let known = client.api.counts.get(&(revision, keys.end.clone()));
    let Some((start, count)) = known.filter(|(start, _)| *start <= keys.start) else { return Ok(None) };
    let between = KeyRange { start, end: keys.start.clone() };
    let mut reading = Reading::new(Range { revision, count_only: true, ..Range::of(between) });
    while let Some(range) = reading.rest().filter(|rest| !rest.keys.is_empty()).cloned() {
        reading
            .add(client.kv_service().peek(Some(&Caller::Node), request::Slice { range, continues: true }).await?.value);
    }
    Ok(Some(count - reading.finish().count))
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
    let outcome =
        if may_write { client.write(txn).await } else { client.read_txn(txn, consistency(is_serializable)).await };
    let done = outcome.map_err(|error| match error {
        Error::Refused(failure @ Failure::TooManyOperations) => {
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
