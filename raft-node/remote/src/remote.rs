//! The typed client.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_core::{GroupId, LogIndex};
use raft_net::{CertifiedName, TlsIdentity};
use raft_node_api::ShardId;
use raft_node_api::facts::Facts;
use raft_node_client::{Client, ClientConfig, Consistency};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::admin::ShardsAdmin;
use crate::backup;
use crate::changes::{ChangeSource, Polled, RemoteChanges};
use crate::cursor::Cursor;
use crate::error::ReplicaError;
use crate::sessions::{ByClient, Pool};
use crate::wire;

/// The same as for a `Replica`: long enough for an election, and for the first start of a cluster.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long one attempt to connect to a node may take.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Most shards whose leaders and sessions a client remembers. A cluster has no more.
const KEPT_SHARDS: usize = 10_000;

/// The settings for [`Remote::connect_with`].
#[derive(Clone, Debug)]
#[must_use]
pub struct RemoteOptions {
    timeout: Duration,
    tcp_at_once: bool,
    shard_count: Option<u32>,
    renewed_tls: Option<watch::Receiver<TlsIdentity>>,
}

impl Default for RemoteOptions {
    fn default() -> Self {
        RemoteOptions { timeout: TIMEOUT, tcp_at_once: false, shard_count: None, renewed_tls: None }
    }
}

impl RemoteOptions {
    /// How long a call tries before it gives up. Default: 30 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        RemoteOptions { timeout, ..self }
    }

    /// Whether to connect over TCP at once. By default TCP is tried only when UDP brings no answer.
    pub fn tcp_at_once(self, tcp_at_once: bool) -> Self {
        RemoteOptions { tcp_at_once, ..self }
    }

    /// The number of shards over which this client spreads its keys, as in [`ShardId::for_key`]. Each command, query and poll
    /// for changes carries it, and is [refused](ReplicaError::Refused) by a node whose `ShardsBuilder::shard_count` is another
    /// or none. So set it at the nodes first. By default the client names no number, and nothing is checked.
    pub fn shard_count(self, count: u32) -> Self {
        RemoteOptions { shard_count: Some(count), ..self }
    }

    /// A channel for renewed certificates, such as that of [`TlsFiles::watch`](raft_net::TlsFiles::watch). Each has the effect
    /// of [`Remote::renew_tls`], or is refused with a warning.
    pub fn renewed_tls(self, renewed: watch::Receiver<TlsIdentity>) -> Self {
        RemoteOptions { renewed_tls: Some(renewed), ..self }
    }
}

/// A client of a cluster of `Replica`s that is no member. The nodes must have called `serve_clients`.
///
/// The parameters are the application's `Command` and `Reply`, and its `Query` and `Answer`. A client that sends no
/// queries can leave out the last two.
///
/// Clones share the connections, which close when the last clone is dropped. Share one `Remote` among the tasks of a
/// program: their calls then travel together. Calls wait through elections and lost connections, and give up after the
/// [timeout](RemoteOptions::timeout).
///
/// The client asks for the members every 2 s. If a node cannot answer a query or a poll, because it lacks
/// `serve_clients` or `keep_changes` or cannot decode the query, the client asks the others. It follows a restore once
/// the former cluster has stopped, if the new one has a node at an address that the client was given. Calls for a shard
/// that is yet to be restored wait. The client does not follow a new cluster of shards in which no restore was begun.
///
/// # Limits
///
/// The leader decodes each command and writes the log entry itself, so a client can put nothing else into the log. A
/// session belongs to the name in the certificate. Clients with one name trust each other, and share the limits *by
/// name*.
///
/// | what | limit | beyond it |
/// |---|---|---|
/// | a command | 8 MiB, nested 100 levels deep | refused |
/// | a command with the fields that its client has left out | 8 times the bytes sent, plus 4 KiB | refused |
/// | a reply | just under 64 MiB | `ReplyLost` |
/// | a query | 64 KiB, nested 100 levels deep | refused |
/// | an answer | 32 MiB | refused |
/// | commands in progress of one `Remote`, each in a session | 1024 | they wait |
/// | calls in progress at a node, by name | 16 384, and 64 MiB not yet proposed or answered | they wait |
/// | queries that run at a node, by name | 4 | they wait, as do that name's polls for changes |
/// | background queries at a node, its own included | 64 | they wait |
/// | new sessions, by name | 2000 at once, then 200 a second | commands wait |
/// | answers that a connection has not taken | 16 MiB | no more queries run for it |
/// | connections of clients at a node | 1024 | closed |
///
/// The cluster keeps the 10 000 most recently used sessions. A client whose session was dropped opens another. Only a
/// command that is being retried at that moment ends with `OutcomeUnknown`, which the limit on new sessions makes rare.
///
/// A command is decoded before the closure of `serve_clients` sees it. A list in it may have an item for each byte, so
/// box the large variants of its items.
pub struct Remote<Command, Reply, Query = (), Answer = ()> {
    inner: Arc<Inner>,
    commands: PhantomData<fn(Command) -> Reply>,
    queries: PhantomData<fn(Query) -> Answer>,
}

/// The parts of a client that do not depend on the application's types.
struct Inner {
    /// The tasks that follow the members and the certificate. They end when the set is dropped.
    following: Arc<JoinSet<()>>,
    /// The name in the client's certificate.
    name: CertifiedName,
    client: Client,
    sessions: Pool,
    shards: Mutex<BTreeMap<ShardId, Arc<Inner>>>,
    /// See [`RemoteOptions::shard_count`].
    shard_count: Option<u32>,
}

impl Inner {
    async fn read(&self, body: Bytes, consistency: Consistency) -> Result<Bytes, ReplicaError> {
        self.client
            .read(wire::with_shard_count(self.shard_count, body), consistency)
            .await
            .map_err(ReplicaError::of_read)
    }
}

impl ChangeSource for Inner {
    fn timeout(&self) -> Duration {
        self.client.timeout()
    }

    fn poll(&self, query: Bytes) -> Polled<'_> {
        Box::pin(self.read(query, Consistency::Linearizable))
    }
}

impl<C, R, Q, A> Clone for Remote<C, R, Q, A> {
    fn clone(&self) -> Self {
        Remote { inner: self.inner.clone(), commands: PhantomData, queries: PhantomData }
    }
}

impl<C, R, Q, A> fmt::Debug for Remote<C, R, Q, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remote").field("nodes", &self.client().nodes()).finish_non_exhaustive()
    }
}

impl<C, R, Q, A> Remote<C, R, Q, A> {
    /// Connects to the cluster that has a node at one of the `addresses` (`host:port`), with a client's certificate.
    ///
    /// One address is enough: the client learns the members from that node, and follows their changes. Its tasks run on
    /// the calling Tokio runtime, which needs I/O and timers.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] if no node has answered in time. [`ReplicaError::Refused`] if waiting is of no use,
    /// as with a certificate of another cluster.
    pub async fn connect(
        addresses: impl IntoIterator<Item = impl Into<String>>,
        tls: TlsIdentity,
    ) -> Result<Self, ReplicaError> {
        Self::connect_with(addresses, tls, RemoteOptions::default()).await
    }

    /// Like [`connect`](Self::connect), with your own settings.
    ///
    /// # Errors
    /// As for `connect`. Also [`ReplicaError::Refused`] for a [number of shards](RemoteOptions::shard_count) that is 0, or
    /// differs from one that the cluster has stored.
    pub async fn connect_with(
        addresses: impl IntoIterator<Item = impl Into<String>>,
        tls: TlsIdentity,
        options: RemoteOptions,
    ) -> Result<Self, ReplicaError> {
        if options.shard_count == Some(0) {
            return Err(ReplicaError::Refused("`shard_count` must be at least 1".to_owned()));
        }
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        let name = tls.name().clone();
        let mut config = ClientConfig::new([].into(), tls);
        config.timeout = options.timeout;
        config.attempt_timeout = DIAL_TIMEOUT;
        config.tcp_at_once = options.tcp_at_once;
        let client = Client::find(&addresses, config).await?.patient(GroupId::FIRST, options.timeout);
        if let Some(own) = options.shard_count {
            // This only fails early, so it needs no quorum. The nodes check each call.
            let status = client.status_of_any().await.map_err(ReplicaError::of_read)?;
            if let Some(stored) = Facts::of(&status).stored_shard_count.filter(|stored| *stored != own) {
                return Err(ReplicaError::Refused(format!(
                    "the cluster has {stored} shards, but this client sets `shard_count({own})`"
                )));
            }
        }
        let mut following = JoinSet::new();
        following.spawn(client.clone().follow_members(addresses, name.cluster.clone()));
        if let Some(renewed) = options.renewed_tls {
            following.spawn(follow_renewals(client.clone(), name.clone(), renewed));
        }
        Ok(Self::new(Arc::new(following), name, client, options.shard_count))
    }

    /// Makes all new connections with a renewed certificate, also those of this client's clones and shards. Open connections,
    /// calls and streams go on.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if the certificate is not usable, or has another name or cluster. The former one stays in use.
    pub fn renew_tls(&self, tls: &TlsIdentity) -> Result<(), ReplicaError> {
        renew(&self.inner.client, &self.inner.name, tls)
    }

    /// The client of one shard of a cluster of `Shards`, over the same connections. It finds the shard, also while that
    /// moves. The call costs little, so there is no need to keep its result.
    #[must_use]
    pub fn shard(&self, shard: ShardId) -> Self {
        let mut shards = self.inner.shards.lock();
        if shards.len() >= KEPT_SHARDS && !shards.contains_key(&shard) {
            shards.pop_first();
        }
        let inner = shards.entry(shard).or_insert_with(|| self.in_group(shard.any_generation()).inner);
        Remote { inner: inner.clone(), commands: PhantomData, queries: PhantomData }
    }

    /// Asks for the number of shards that the cluster has stored. `None` if its nodes set none, or not all of them do yet.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] if a majority of all nodes does not answer.
    pub async fn shard_count(&self) -> Result<Option<u32>, ReplicaError> {
        let home = self.inner.client.patient(GroupId::FIRST, self.inner.client.timeout());
        Ok(Facts::of(&home.current_status().await.map_err(ReplicaError::of_read)?).stored_shard_count)
    }

    /// The same client, for other types, such as those of another version of the application.
    #[must_use]
    pub fn with_types<Command, Reply, Query, Answer>(&self) -> Remote<Command, Reply, Query, Answer> {
        Remote { inner: self.inner.clone(), commands: PhantomData, queries: PhantomData }
    }

    /// A client of another group, over the same connections. It has its own sessions, and knows its own leader.
    fn in_group(&self, group: GroupId) -> Self {
        let Inner { following, name, client, shard_count, .. } = &*self.inner;
        Self::new(following.clone(), name.clone(), client.patient(group, client.timeout()), *shard_count)
    }

    fn new(following: Arc<JoinSet<()>>, name: CertifiedName, client: Client, shard_count: Option<u32>) -> Self {
        let inner = Inner { following, name, client, sessions: Pool::default(), shards: Mutex::default(), shard_count };
        Remote { inner: Arc::new(inner), commands: PhantomData, queries: PhantomData }
    }

    /// The untyped client below, over the same connections. It is for the status and for administration.
    pub fn client(&self) -> Client {
        self.inner.client.clone()
    }

    /// The handle that administers a cluster of `Shards`, over the same connections. By default only the client `admin` may
    /// make its calls.
    pub fn admin(&self) -> ShardsAdmin {
        ShardsAdmin::new(&self.inner.client)
    }

    /// Writes a backup of a `Replica` into the new file `to` on this machine, for `ReplicaBuilder::restore`. It has every
    /// command that was acknowledged before the call. The file is private, and complete or absent. Returns its size.
    ///
    /// By default only the client `admin` may do this. For `Shards`, use [`admin`](Self::admin).
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if this client may not, or the file exists or cannot be written.
    /// [`ReplicaError::Unavailable`] if no node sends a whole backup.
    pub async fn back_up(&self, to: impl AsRef<Path>) -> Result<u64, ReplicaError> {
        backup::back_up(self.client(), to.as_ref().to_owned()).await
    }

    /// A stream of the changes after `cursor`. It goes on at another node when its node fails.
    ///
    /// The cursor is that of a change. To begin a copy of the state, and after a gap, get one with the state, from
    /// [`query_with_cursor`](Self::query_with_cursor).
    ///
    /// The nodes must have called `keep_changes`, and must allow this client to watch. Nodes of version 0.4.0 refuse the call.
    pub fn changes_from(&self, cursor: Cursor) -> RemoteChanges<C, R, Q, A> {
        RemoteChanges::from_cursor(self.inner.clone(), cursor)
    }

    /// Like [`changes_from`](Self::changes_from), but begins after `index`, as from
    /// [`submit_with_index`](Self::submit_with_index). An index names neither its cluster nor its shard, so store cursors.
    pub fn changes_after(&self, index: LogIndex) -> RemoteChanges<C, R, Q, A> {
        RemoteChanges::after(self.inner.clone(), index)
    }

    /// Like [`changes_after`](Self::changes_after), and begins after all that was acknowledged before the call.
    ///
    /// # Errors
    /// As for [`RemoteChanges::next`], apart from gaps.
    pub async fn changes(&self) -> Result<RemoteChanges<C, R, Q, A>, ReplicaError> {
        RemoteChanges::from_now(self.inner.clone()).await
    }
}

impl<C: Serialize, R: DeserializeOwned, Q, A> Remote<C, R, Q, A> {
    /// Has a command applied on all nodes, and returns the reply. With `Ok` it is on the disks of a majority, and has
    /// taken effect exactly once. In any case it takes effect at most once.
    ///
    /// Commands that are in progress together are applied in any order. A client has up to 1024 of them, and more wait.
    /// An encoded command may have 8 MiB, and 100 levels of nesting. A reply may have just under 64 MiB.
    ///
    /// Dropping the future is safe, but does not withdraw the command: that is like [`ReplicaError::OutcomeUnknown`].
    ///
    /// # Errors
    /// See [`ReplicaError`], which says whether the command [may have an effect](ReplicaError::may_have_effect).
    /// [`ReplicaError::Refused`] if this client may not submit it, or if it needs a version that a member lacks.
    pub async fn submit(&self, command: C) -> Result<R, ReplicaError> {
        Ok(self.submit_with_index(command).await?.1)
    }

    /// Like [`submit`](Self::submit), and also returns the index at which the command was applied.
    ///
    /// # Errors
    /// As for `submit`.
    pub async fn submit_with_index(&self, command: C) -> Result<(LogIndex, R), ReplicaError> {
        let command = wire::encode_command(&command)?;
        let Inner { client, sessions, shard_count, .. } = &*self.inner;
        let courier = ByClient { client, deadline: client.deadline(), shard_count: *shard_count };
        wire::decode_reply(&sessions.submit(courier, &command).await?)
    }
}

impl<C, R, Q: Serialize, A: DeserializeOwned> Remote<C, R, Q, A> {
    /// Has a node answer `query` from a state with every command that was acknowledged, to anybody, before the call. So
    /// queries are linearizable.
    ///
    /// An encoded query may have 64 KiB, and its answer 32 MiB.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`], or [`ReplicaError::Refused`] if this client may not ask that, or the query fails.
    pub async fn query(&self, query: Q) -> Result<A, ReplicaError> {
        Ok(self.query_with_index(query).await?.1)
    }

    /// Like [`query`](Self::query), and also returns the index of the last entry in the state that was read.
    ///
    /// # Errors
    /// As for `query`.
    pub async fn query_with_index(&self, query: Q) -> Result<(LogIndex, A), ReplicaError> {
        wire::decode_answer(&self.run_query(wire::QUERY, query, Consistency::Linearizable).await?)
    }

    /// Like [`query`](Self::query), and also returns the cursor of the very state that was read, for
    /// [`changes_from`](Self::changes_from).
    ///
    /// # Errors
    /// As for `query`. Nodes of version 0.4.0 refuse the call.
    pub async fn query_with_cursor(&self, query: Q) -> Result<(Cursor, A), ReplicaError> {
        wire::decode_answer_with_cursor(&self.run_query(wire::QUERY_CURSOR, query, Consistency::Linearizable).await?)
    }

    /// Like [`query`](Self::query), but from whatever one member has applied, so it needs no majority. The answer may be
    /// old, and older than the answer before.
    ///
    /// # Errors
    /// As for `query`.
    pub async fn query_stale(&self, query: Q) -> Result<A, ReplicaError> {
        Ok(wire::decode_answer(&self.run_query(wire::QUERY, query, Consistency::Stale).await?)?.1)
    }

    async fn run_query(&self, tag: [u8; 4], query: Q, consistency: Consistency) -> Result<Bytes, ReplicaError> {
        let body = wire::encode_query(tag, &query)?;
        self.inner.read(body.into(), consistency).await
    }
}

/// Gives a new certificate to the `client` with this `name`.
fn renew(client: &Client, name: &CertifiedName, tls: &TlsIdentity) -> Result<(), ReplicaError> {
    // Sessions belong to a name.
    if name != tls.name() {
        return Err(ReplicaError::Refused(format!("the new certificate is for {}, but this is {name}", tls.name())));
    }
    client.renew_tls(tls).map_err(ReplicaError::of_read)
}

async fn follow_renewals(client: Client, name: CertifiedName, mut renewed: watch::Receiver<TlsIdentity>) {
    while renewed.changed().await.is_ok() {
        let tls = renewed.borrow_and_update().clone();
        if let Err(error) = renew(&client, &name, &tls) {
            tracing::warn!(%error, "the new certificate is not used");
        }
    }
}
