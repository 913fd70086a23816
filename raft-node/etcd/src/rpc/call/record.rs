//! What the logs learn of a call: that it was slow or large, or that it was denied.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{self as pb};
use raft_node_runtime::request_log::{self, Load, Summary};

use crate::api::Client;
use crate::base::errors::Status;

/// These methods wait for other clients, or hash a password. That says nothing of the node's load.
const MEANT_TO_WAIT: [&str; 5] = ["Lock", "Campaign", "Authenticate", "UserAdd", "UserChangePassword"];

/// A call with one response, from the arrival of its request on. It is logged when this is dropped, so also if its
/// client has given up.
pub(crate) struct Record {
    client: Arc<Client>,
    summary: Summary,
    arrived: Instant,
    request_bytes: usize,
    pub(crate) reply_bytes: usize,
}

impl Record {
    pub(crate) fn new(client: Arc<Client>, method: &'static str, request: &(impl prost::Message + Any)) -> Self {
        let (key, range_end) = keys(request).unwrap_or_default();
        let summary = Summary { method, key, range_end };
        Record { client, summary, arrived: Instant::now(), request_bytes: request.encoded_len(), reply_bytes: 0 }
    }

    pub(crate) fn note_failure(&self, status: &Status) {
        self.client.audit_denial(status, || self.summary.clone());
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let load =
            Load { took: self.arrived.elapsed(), request_bytes: self.request_bytes, reply_bytes: self.reply_bytes };
        if load.is_notable() && !MEANT_TO_WAIT.contains(&self.summary.method) {
            request_log::log(self.client.requester(), load, || self.summary.clone());
        }
    }
}

/// The key of a request, and the end of its range. They share the request's memory.
fn keys(request: &dyn Any) -> Option<(Bytes, Bytes)> {
    if let Some(put) = request.downcast_ref::<pb::PutRequest>() {
        return Some((put.key.clone(), Bytes::new()));
    }
    if let Some(range) = request.downcast_ref::<pb::RangeRequest>() {
        return Some((range.key.clone(), range.range_end.clone()));
    }
    if let Some(delete) = request.downcast_ref::<pb::DeleteRangeRequest>() {
        return Some((delete.key.clone(), delete.range_end.clone()));
    }
    let txn = request.downcast_ref::<pb::TxnRequest>()?;
    match txn.success.iter().chain(&txn.failure).find_map(|op| op.request.as_ref()) {
        Some(Op::RequestPut(put)) => keys(put),
        Some(Op::RequestRange(range)) => keys(range),
        Some(Op::RequestDeleteRange(delete)) => keys(delete),
        Some(Op::RequestTxn(nested)) => keys(nested),
        None => txn.compare.first().map(|compare| (compare.key.clone(), compare.range_end.clone())),
    }
}
