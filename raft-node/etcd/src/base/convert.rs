//! etcd's messages about keys as ours, and back.

use raft_node_etcd_proto::{etcdserverpb as pb, mvccpb};
use raft_node_kv::commands::{
    Compare, Failure, Field, KeyRange, KeyValue, Op, OpReply, Put, Range, RangeReply, Relation, Txn, TxnReply,
};
use tonic::Code;

use super::errors::{Status, status};

pub(crate) fn range(request: pb::RangeRequest) -> Result<Range, Status> {
    use pb::range_request::{SortOrder, SortTarget};
    let invalid = |_| status(Code::InvalidArgument, "invalid sort option");
    Ok(Range {
        keys: KeyRange { start: request.key, end: request.range_end },
        revision: request.revision,
        limit: request.limit.try_into().unwrap_or(0),
        sort_by: match request.sort_target.try_into().map_err(invalid)? {
            SortTarget::Key => Field::Key,
            SortTarget::Version => Field::Version,
            SortTarget::Create => Field::CreateRevision,
            SortTarget::Mod => Field::ModRevision,
            SortTarget::Value => Field::Value,
        },
        descending: SortOrder::try_from(request.sort_order).map_err(invalid)? == SortOrder::Descend,
        keys_only: request.keys_only,
        count_only: request.count_only,
        mod_revisions: [request.min_mod_revision, request.max_mod_revision],
        create_revisions: [request.min_create_revision, request.max_create_revision],
    })
}

pub(crate) fn put(request: pb::PutRequest) -> Put {
    let pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    Put { key, value, lease, with_previous: prev_kv, keeps_value: ignore_value, keeps_lease: ignore_lease }
}

pub(crate) fn delete(request: pb::DeleteRangeRequest) -> Op {
    Op::Delete { keys: KeyRange { start: request.key, end: request.range_end }, with_previous: request.prev_kv }
}

/// The decoders of requests limit the depth.
pub(crate) fn txn(request: pb::TxnRequest) -> Result<Txn, Status> {
    use pb::request_op::Request;
    let op = |op: pb::RequestOp| match op.request {
        Some(Request::RequestRange(request)) => range(request).map(Op::Range),
        Some(Request::RequestPut(request)) => Ok(Op::Put(put(request))),
        Some(Request::RequestDeleteRange(request)) => Ok(delete(request)),
        Some(Request::RequestTxn(request)) => txn(request).map(Op::Txn),
        None => Err(Failure::KeyNotFound.into()),
    };
    Ok(Txn {
        compare: request.compare.into_iter().map(compare).collect::<Result<_, _>>()?,
        success: request.success.into_iter().map(op).collect::<Result<_, _>>()?,
        failure: request.failure.into_iter().map(op).collect::<Result<_, _>>()?,
    })
}

/// An operand of another kind than the target counts as none: zero, or empty.
fn compare(compare: pb::Compare) -> Result<Compare, Status> {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};
    let invalid = |_| status(Code::InvalidArgument, "invalid compare option");
    let field = match compare.target.try_into().map_err(invalid)? {
        CompareTarget::Version => Field::Version,
        CompareTarget::Create => Field::CreateRevision,
        CompareTarget::Mod => Field::ModRevision,
        CompareTarget::Value => Field::Value,
        CompareTarget::Lease => Field::Lease,
    };
    let relation = match compare.result.try_into().map_err(invalid)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    let plain = Compare::new(KeyRange { start: compare.key, end: compare.range_end }, field, relation, 0);
    Ok(match (field, compare.target_union) {
        (Field::Version, Some(TargetUnion::Version(number)))
        | (Field::CreateRevision, Some(TargetUnion::CreateRevision(number)))
        | (Field::ModRevision, Some(TargetUnion::ModRevision(number)))
        | (Field::Lease, Some(TargetUnion::Lease(number))) => Compare { number, ..plain },
        (Field::Value, Some(TargetUnion::Value(bytes))) => Compare { bytes, ..plain },
        _ => plain,
    })
}

pub(crate) fn key_value(item: KeyValue) -> mvccpb::KeyValue {
    let KeyValue { key, value, create_revision, mod_revision, version, lease } = item;
    mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease }
}

pub(crate) fn range_response(header: Option<pb::ResponseHeader>, reply: RangeReply) -> pb::RangeResponse {
    let kvs = reply.items.into_iter().map(key_value).collect();
    pb::RangeResponse { header, kvs, more: reply.more, count: reply.count.cast_signed() }
}

pub(crate) fn txn_response(header: Option<pb::ResponseHeader>, reply: TxnReply) -> pb::TxnResponse {
    use pb::response_op::Response;
    let op = |(revision, reply)| {
        // Inner headers have only the revision, and those of transactions nothing.
        let header = Some(pb::ResponseHeader { revision, ..pb::ResponseHeader::default() });
        let response = match reply {
            OpReply::Range(reply) => Response::ResponseRange(range_response(header, reply)),
            OpReply::Put { previous } => {
                Response::ResponsePut(pb::PutResponse { header, prev_kv: previous.map(key_value) })
            }
            OpReply::Delete { deleted, previous } => {
                let (deleted, prev_kvs) = (deleted.cast_signed(), previous.into_iter().map(key_value).collect());
                Response::ResponseDeleteRange(pb::DeleteRangeResponse { header, deleted, prev_kvs })
            }
            OpReply::Txn(reply) => Response::ResponseTxn(txn_response(Some(pb::ResponseHeader::default()), reply)),
        };
        pb::ResponseOp { response: Some(response) }
    };
    pb::TxnResponse { header, succeeded: reply.succeeded, responses: reply.replies.into_iter().map(op).collect() }
}
