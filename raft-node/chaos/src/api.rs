//! The ways in which clients reach the keys: the native protocol, the etcd API, and the calls of the `DiskApp`.

use std::error::Error as _;
use std::net::SocketAddr;
use std::time::Duration;

use raft_core::sim::schedule::Dice;
use raft_node::Consistency;
use raft_node::client::{CasOutcome, Client, Error, Versioned};
use raft_node_etcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use raft_node_etcd_proto::etcdserverpb::kv_client::KvClient;
use raft_node_etcd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse, request_op, response_op,
};
use raft_node_etcd_proto::mvccpb::KeyValue;
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use crate::disk_app::{self, Calls as _};
use crate::shards;

/// The wait after a call that has failed. It doubles, so that new connections do not starve an election on a slow machine.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Why a call has no result.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A fault has kept it from being carried out.
    NotDone,
    /// It may take effect or not.
    InDoubt,
    /// An error that no fault explains, with its text.
    Other(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Timeout { .. } | Error::NoSpace { .. } | Error::ChangeRefused { later: true, .. } => {
                Failure::NotDone
            }
            Error::OutcomeUnknown { .. } => Failure::InDoubt,
            _ => Failure::Other(error.to_string()),
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        match status.message().strip_prefix("etcdserver: ") {
            Some("no leader" | "too many requests" | "mvcc: database space exceeded") => Failure::NotDone,
            Some(message) if message.starts_with("cannot forward to the leader") => Failure::NotDone,
            // A status with a source was made on this side, of a connection that broke.
            _ if status.code() == Code::Unavailable || status.source().is_some() => Failure::InDoubt,
            _ => Failure::Other(status.message().to_owned()),
        }
    }
}

/// A client of the etcd API. It moves to a random node after a failure, and now and then without one. It repeats nothing.
pub(crate) struct Connection {
    nodes: Vec<SocketAddr>,
    dice: Dice,
    patience: Duration,
    pause: Duration,
    channel: Option<Channel>,
}

impl Connection {
    /// Each call may take `patience`.
    pub(crate) fn new(nodes: &[SocketAddr], dice: Dice, patience: Duration) -> Connection {
        Connection { nodes: nodes.to_vec(), dice, patience, pause: FIRST_PAUSE, channel: None }
    }

    /// Makes one call.
    pub(crate) async fn call<M, T, F: Future<Output = Result<Response<T>, Status>>>(
        &mut self,
        message: M,
        send: impl FnOnce(Channel, Request<M>) -> F,
    ) -> Result<T, Failure> {
        let mut request = Request::new(message);
        // With this, a node without a leader refuses at once. Without, the call waits for an election.
        if self.dice.chance(3, 4) {
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        }
        let channel = match self.channel.take().filter(|_| !self.dice.chance(1, 100)) {
            Some(channel) => Some(channel),
            None => connect(self.nodes[self.dice.pick(self.nodes.len())], self.patience).await,
        };
        let failure = match channel {
            None => Failure::NotDone,
            Some(channel) => match timeout(self.patience, send(channel.clone(), request)).await {
                Ok(Ok(response)) => {
                    (self.channel, self.pause) = (Some(channel), FIRST_PAUSE);
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) => status.into(),
                Err(_) => Failure::InDoubt,
            },
        };
        sleep(self.pause).await;
        self.pause = (2 * self.pause).min(LONGEST_PAUSE);
        Err(failure)
    }

    /// A linearizable read.
    pub(crate) async fn range(&mut self, range: RangeRequest) -> Result<RangeResponse, Failure> {
        self.call(range, |channel, range| async { KvClient::new(channel).range(range).await }).await
    }

    pub(crate) async fn get(&mut self, key: &str) -> Result<Option<KeyValue>, Failure> {
        Ok(self.range(one_key(key)).await?.kvs.pop())
    }

    /// The cluster's present revision.
    pub(crate) async fn revision(&mut self) -> Result<i64, Failure> {
        Ok(revision(self.range(one_key("none")).await?.header))
    }

    /// Returns the revision of the write.
    pub(crate) async fn put(&mut self, put: PutRequest) -> Result<i64, Failure> {
        let response = self.call(put, |channel, put| async { KvClient::new(channel).put(put).await }).await?;
        Ok(revision(response.header))
    }

    /// A transaction with one comparison.
    pub(crate) async fn txn(
        &mut self,
        compare: Compare,
        success: Vec<request_op::Request>,
        failure: Vec<request_op::Request>,
    ) -> Result<TxnResponse, Failure> {
        let [success, failure] =
            [success, failure].map(|ops| ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect());
        let txn = TxnRequest { compare: vec![compare], success, failure };
        self.call(txn, |channel, txn| async { KvClient::new(channel).txn(txn).await }).await
    }
}

/// `None` if the node is down.
async fn connect(node: SocketAddr, patience: Duration) -> Option<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{node}")).ok()?;
    timeout(patience, endpoint.connect()).await.ok()?.ok()
}

pub(crate) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn one_key(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

/// The keys that begin with `prefix`; all if it is empty.
pub(crate) fn with_prefix(prefix: &str) -> RangeRequest {
    let key = if prefix.is_empty() { "\0" } else { prefix };
    let range_end = if prefix.is_empty() { vec![0] } else { [prefix.as_bytes(), &[0xff]].concat() };
    RangeRequest { range_end: range_end.into(), ..one_key(key) }
}

pub(crate) fn put_request(key: &str, value: &[u8]) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_vec().into(), ..PutRequest::default() }
}

/// The keys that the reads of a transaction have found.
pub(crate) fn found(txn: TxnResponse) -> impl Iterator<Item = KeyValue> {
    txn.responses.into_iter().flat_map(|op| match op.response {
        Some(response_op::Response::ResponseRange(range)) => range.kvs,
        _ => Vec::new(),
    })
}

/// A client of any kind, with the operations that all have.
pub(crate) enum Api {
    Native(Client),
    Etcd(Box<Connection>),
    DiskApp(Box<disk_app::Connection>),
    Shards(Box<shards::Connection>),
}

impl Api {
    pub(crate) async fn put(&mut self, key: &str, value: &[u8]) -> Result<u64, Failure> {
        match self {
            Api::Native(client) => Ok(client.put(key.as_bytes(), value).await?),
            Api::DiskApp(connection) => connection.put(key, value).await,
            Api::Shards(connection) => connection.put(key, value).await,
            Api::Etcd(connection) => Ok(connection.put(put_request(key, value)).await?.cast_unsigned()),
        }
    }

    pub(crate) async fn get(&mut self, key: &str) -> Result<Option<Versioned>, Failure> {
        match self {
            Api::Native(client) => Ok(client.get(key.as_bytes(), Consistency::Linearizable).await?),
            Api::DiskApp(connection) => connection.get(key).await,
            Api::Shards(connection) => connection.get(key).await,
            Api::Etcd(connection) => {
                let versioned = |kv: KeyValue| Versioned { revision: kv.mod_revision.cast_unsigned(), value: kv.value };
                Ok(connection.get(key).await?.map(versioned))
            }
        }
    }

    /// Writes if the key has the revision `expected`, where 0 stands for "absent".
    pub(crate) async fn cas(&mut self, key: &str, expected: u64, value: &[u8]) -> Result<CasOutcome, Failure> {
        let connection = match self {
            Api::Native(client) => return Ok(client.cas(key.as_bytes(), expected, value).await?),
            Api::DiskApp(connection) => return connection.cas(key, expected, value).await,
            Api::Shards(connection) => return connection.cas(key, expected, value).await,
            Api::Etcd(connection) => connection,
        };
        let compare = Compare {
            key: key.to_owned().into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(expected.cast_signed())),
            ..Compare::default()
        };
        let put = request_op::Request::RequestPut(put_request(key, value));
        let txn = connection.txn(compare, vec![put], vec![request_op::Request::RequestRange(one_key(key))]).await?;
        Ok(if txn.succeeded {
            CasOutcome::Written { revision: revision(txn.header).cast_unsigned() }
        } else {
            CasOutcome::Mismatch { current: found(txn).next().map_or(0, |kv| kv.mod_revision.cast_unsigned()) }
        })
    }

    /// Returns whether the key existed.
    pub(crate) async fn delete(&mut self, key: &str) -> Result<bool, Failure> {
        match self {
            Api::Native(client) => Ok(client.delete(key.as_bytes()).await?),
            Api::DiskApp(connection) => connection.delete(key).await,
            Api::Shards(connection) => connection.delete(key).await,
            Api::Etcd(connection) => {
                let delete = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
                let send = |channel, delete| async { KvClient::new(channel).delete_range(delete).await };
                Ok(connection.call(delete, send).await?.deleted > 0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_fault_can_cause_is_excused() {
        assert_eq!(Failure::from(Status::unavailable("etcdserver: no leader")), Failure::NotDone);
        let unsent = Status::unavailable("etcdserver: cannot forward to the leader: node 2: connection lost");
        assert_eq!(Failure::from(unsent), Failure::NotDone);
        assert_eq!(Failure::from(Status::unavailable("etcdserver: request timed out")), Failure::InDoubt);
        assert_eq!(Failure::from(Status::from_error(std::io::Error::other("reset").into())), Failure::InDoubt);
        assert_eq!(Failure::from(Status::internal("a bug")), Failure::Other("a bug".to_owned()));
    }
}
