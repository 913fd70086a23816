//! What the services share, and what they know of a client.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use raft_net::ports::Activity;
use raft_node_api::Consistency;
use raft_node_cluster::monitoring::{Findings, Health};
use raft_node_etcd_proto::etcdserverpb::ResponseHeader;
use raft_node_kv::access::{Access, Right};
use raft_node_kv::auth::{Auth, Caller, Need};
use raft_node_kv::commands::{AuthFailure, Command, Phase, Progress, Query, Request};
use raft_node_kv::service::{Announcement, Done, Error, KvService};
use raft_node_runtime::audit;
use raft_node_runtime::repair::Repair;
use raft_node_runtime::request_log::{Requester, Summary};
use tokio::sync::{Semaphore, watch};

use super::base::budget::{Budget, Charge};
use super::base::errors::Status;
use super::base::passwords::Passwords;
use super::base::streams::Lasting;
use super::hub::{Hub, Subscription};
use super::metrics::Metrics;
use crate::base::settings::PortOptions;

/// Messages up to this size do not count as buffered. The number of requests in progress limits them.
pub(super) const SMALL_BYTES: usize = 8 << 10;

/// The messages of a stream.
pub(super) type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// The node whose API is served.
pub struct Node {
    pub kv_service: Arc<KvService>,
    pub cluster: String,
    pub data_dir: PathBuf,
    pub access: Access,
    /// Whether the node was started with etcd's flags.
    pub is_etcd_mode: bool,
    pub election_timeout: Duration,
    pub health: Health,
    pub findings: Arc<Findings>,
    pub repair: Option<Repair>,
    /// This node's name and URLs, if all members are listed as they announce themselves. With `None`, the names are those
    /// in the membership, and the client URLs those that the members have published.
    pub announcement: Option<Announcement>,
    /// The scheme of the peer URL that is listed for a member without a record of its URLs.
    pub peer_scheme: String,
    /// What must be set before a member can be added, if anything.
    pub obstacle_to_peers: Option<String>,
    /// Whether snapshots are sent in etcd's format. Otherwise they are backups of this program.
    pub exports_snapshots: bool,
    pub setting_names: SettingNames,
}

/// How warnings name the settings that leave the port unprotected: as etcd's flags, or as keys of `[etcd]`.
#[derive(Clone, Copy, Debug)]
pub struct SettingNames {
    pub without_tls: &'static str,
    pub without_client_certificates: &'static str,
}

impl SettingNames {
    pub const FLAGS: Self =
        Self { without_tls: "a client URL has http://", without_client_certificates: "no --trusted-ca-file" };
    pub const KEYS: Self =
        Self { without_tls: "`etcd.insecure`", without_client_certificates: "`etcd.client_cert_optional`" };
}

/// What the connections share, from when the port opens until it closes.
pub(super) struct Api {
    pub(super) node: Arc<Node>,
    /// The id of a cluster whose store has none.
    pub(super) id_by_name: u64,
    pub(super) max_txn_ops: usize,
    pub(super) max_request_bytes: usize,
    /// Time between two notifications of progress, for a watcher that wants them and has had no events.
    pub(super) progress_interval: Duration,
    pub(super) token_ttl: Duration,
    pub(super) has_public_member_list: bool,
    pub(super) options: PortOptions,
    /// Permits for backups, each of which takes threads, memory and a view of the store.
    pub(super) backups: Arc<Semaphore>,
    pub(super) passwords: Arc<Passwords>,
    pub(super) hub: Arc<Hub>,
    pub(super) metrics: Arc<Metrics>,
    /// Permits for the calls of the gateway, if they are limited. etcd passes them all over one connection of its own,
    /// so the limit on the streams of a connection holds for them together.
    pub(super) gateway_calls: Option<Arc<Semaphore>>,
    /// Held while a learner is counted and added, so that two calls cannot both take the last place.
    pub(super) adding_learner: tokio::sync::Mutex<()>,
    /// For the revision and the end of a list: a key, and the number of keys from there on. Counting them anew for each
    /// page would take quadratic time.
    pub(super) counts: quick_cache::sync::Cache<(i64, Bytes), (Bytes, u64)>,
    /// Whether a client has opened a watch stream that needs a leader.
    pub(super) has_leader_watches: AtomicBool,
    /// Its sender is dropped when the port closes.
    pub(super) open: watch::Receiver<()>,
}

/// What a call has shown as its token.
#[derive(Clone, Copy)]
pub(super) enum Token {
    None,
    /// The token was invalid or had expired, so the call has no caller.
    Bad,
    /// The token was valid when the call began. The entry with this index has its login.
    IssuedAt(u64),
}

/// One connection, or one call on it that has a token.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) api: Arc<Api>,
    /// What `[access]` grants it. Without TLS, that section does not apply.
    pub(super) right: Right,
    /// The user of its token, or else the name in its certificate.
    pub(super) caller: Option<Caller>,
    pub(super) token: Token,
    pub(super) from: SocketAddr,
    /// Whether its listener serves gRPC.
    pub(super) has_grpc: bool,
    pub(super) buffered: Arc<Budget>,
    pub(super) activity: Arc<Activity>,
    pub(super) lasting: Arc<Lasting>,
    /// Counts the calls of its connection that wait for the client: to send a request, or to take a response.
    pub(super) awaited: Arc<Budget>,
}

impl Client {
    pub(super) fn kv_service(&self) -> &KvService {
        &self.api.node.kv_service
    }

    pub(super) fn subscription(&self) -> Subscription {
        Subscription::new(self.api.hub.clone(), self.buffered.clone())
    }

    /// Who this client is, for the logs.
    pub(super) fn requester(&self) -> Requester<'_> {
        Requester { user: self.caller.as_ref().and_then(Caller::name), address: Some(self.from) }
    }

    /// Puts a request on the record if its `status` is a denial.
    pub(super) fn audit_denial(&self, status: &Status, summary: impl FnOnce() -> Summary) {
        if status.is_denial() {
            audit::denied(self.requester(), status.message(), summary);
        }
    }

    /// Makes a `change` of users, roles or members, and puts its outcome on the record.
    pub(super) async fn audited<T>(
        &self,
        description: String,
        change: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let record = audit::Change::begin(self.requester(), description);
        let outcome = change.await;
        record.end(match &outcome {
            Ok(_) => audit::ChangeOutcome::Made,
            Err(status) if status.code() == tonic::Code::Unavailable => audit::ChangeOutcome::Unknown,
            Err(_) => audit::ChangeOutcome::Refused,
        });
        outcome
    }

    pub(super) fn may(&self, needed: Right) -> Result<(), Status> {
        if self.right >= needed {
            return Ok(());
        }
        let denial = Status::from(AuthFailure::Denied);
        let access = &self.api.node.access;
        // No setting of the node would tell its operator why.
        let is_by_default = self.right == Right::Write && access.administrators.is_none();
        Err(if is_by_default { denial.because(&access.who_administers()) } else { denial })
    }

    /// Checks a need that does not come before the store, or does so only later.
    pub(super) async fn authorize(&self, need: Need) -> Result<(), Error> {
        self.check_token(&self.kv_service().auth())?;
        self.kv_service().authorize(self.caller.as_ref(), &[need]).await
    }

    /// Checks a route's need again after a wait. The node may have been behind before, or have had no leader.
    pub(super) fn confirm(&self, need: Need) -> Result<(), AuthFailure> {
        self.check(&self.kv_service().auth(), &[need])
    }

    /// Checks needs against these users and roles.
    pub(super) fn check(&self, auth: &Auth, needs: &[Need]) -> Result<(), AuthFailure> {
        self.check_token(auth)?;
        auth.check(self.caller.as_ref(), needs)
    }

    /// Disabling authentication ends all tokens. The caller alone does not show that, once authentication is on again.
    fn check_token(&self, auth: &Auth) -> Result<(), AuthFailure> {
        let is_valid = match self.token {
            Token::None => true,
            Token::Bad => false,
            Token::IssuedAt(index) => auth.is_enabled_since(index),
        };
        if is_valid || !auth.is_enabled() { Ok(()) } else { Err(AuthFailure::InvalidToken) }
    }

    /// Returns when the client lacks one of these needs.
    pub(super) async fn loses(&self, needs: &[Need]) -> AuthFailure {
        let mut changes = self.kv_service().store().auth_changes();
        loop {
            if let Err(failure) = self.check(&changes.borrow_and_update(), needs) {
                return failure;
            }
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// [`KvService::write`] as this client.
    pub(super) fn write<R: Request<Message = Command>>(
        &self,
        command: R,
    ) -> impl Future<Output = Result<Done<R::Reply>, Error>> {
        self.kv_service().write(self.caller.as_ref(), command)
    }

    /// [`KvService::read`] as this client.
    pub(super) fn read<R: Request<Message = Query>>(
        &self,
        query: R,
        consistency: Consistency,
    ) -> impl Future<Output = Result<Done<R::Reply>, Error>> {
        self.kv_service().read(self.caller.as_ref(), query, consistency)
    }

    /// Counts a message as buffered, or refuses it.
    pub(super) fn charge(&self, bytes: usize) -> Result<Option<Charge>, Error> {
        (bytes > SMALL_BYTES).then(|| self.buffered.charge(bytes).ok_or(Error::Busy)).transpose()
    }

    #[expect(clippy::unnecessary_wraps, reason = "that is the type of the field in every response")]
    fn header_with(&self, revision: i64, raft_term: Option<u64>) -> Option<ResponseHeader> {
        let Progress { cluster_id, phase, term, .. } = self.kv_service().progress();
        Some(ResponseHeader {
            // Before history is on, the id may yet be chosen.
            cluster_id: cluster_id.unwrap_or(if phase == Phase::On { self.api.id_by_name } else { 0 }),
            member_id: self.kv_service().raft().id().0,
            revision,
            raft_term: raft_term.unwrap_or(term),
        })
    }

    pub(super) fn header_of<T>(&self, done: &Done<T>) -> Option<ResponseHeader> {
        self.header_with(done.revision, Some(done.term))
    }

    pub(super) fn header_at(&self, revision: i64) -> Option<ResponseHeader> {
        self.header_with(revision, None)
    }

    /// With what this node has applied.
    pub(super) fn header(&self) -> Option<ResponseHeader> {
        self.header_at(self.kv_service().progress().revision)
    }
}

impl Api {
    /// Returns when the clients are to leave: the node stops, or cannot serve them.
    pub(super) async fn stopping(&self) {
        let _ = self.open.clone().changed().await;
    }
}
