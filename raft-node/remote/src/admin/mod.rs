//! The handle through which a client administers a cluster of `Shards`.

// Each module imports only those above it.
mod progress;

mod files;

mod jobs;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft_core::{GroupId, LogIndex, NodeId};
use raft_net::harmless;
use raft_node_api::trouble::Trouble;
use raft_node_api::{Backup, ShardId};
use raft_node_client::Client;
use serde::de::DeserializeOwned;

use self::files::Files;
use self::jobs::Call;
pub use self::progress::AdminProgress;
use self::progress::Observer;
use crate::backup::folder::{self, NewFolder};
use crate::error::{ReplicaError, blocking};
use crate::job::{Operation, Saved, Verdict};
use crate::placement::Placement;
use crate::verify::VerifyError;

/// After so long, the nodes report a move as stuck.
const WAIT: Duration = Duration::from_mins(10);

/// Administers a cluster of `Shards` from outside its processes. It needs none of the application's types.
/// [`Remote::admin`](crate::Remote::admin) makes one.
///
/// A node carries out each call with the method of `Shards` that has the same name, and is described there. A call that
/// concerns one node's copy takes that node as its first argument. Paths are on the client's machine.
///
/// A call takes as long as its work, and outlasts lost connections. The node goes on if the future is dropped, unless it
/// needs the client's files. If the node is lost, another one takes the call over. But a call that gives up data is never
/// repeated: `repair_copy`, `recover`, `recover_from_older_copy`, `begin_empty`, `restore_shard` and `discard_older_copies`.
///
/// A node counts as lost when it restarts, or is silent for 30 s. A call is taken over at most four times. A backup or
/// a restore ends 30 s after its node has asked in vain for the client. A node carries out at most 64 calls at a time,
/// and writes one audit line when it starts or denies one.
///
/// # Errors
/// Each call has the errors of that method, and these:
///
/// - [`ReplicaError::Refused`] if this client may not make it, or if each node that could take it runs version 0.4.0.
/// - [`ReplicaError::Unavailable`] if no such node answers within the client's timeout. Nothing was changed.
/// - [`ReplicaError::OutcomeUnknown`] if the node was lost, and no other has finished the call.
#[derive(Clone)]
pub struct ShardsAdmin {
    client: Client,
    observer: Observer,
    wait: Duration,
}

#[expect(clippy::missing_errors_doc, reason = "the type describes them")]
impl ShardsAdmin {
    /// A handle that uses the connections and the timeout of an untyped `client`.
    pub fn new(client: &Client) -> Self {
        let client = client.patient(GroupId::FIRST, client.timeout());
        ShardsAdmin { client, observer: Observer::default(), wait: WAIT }
    }

    /// How long a call waits for copies to move while the map does not change. It then ends with
    /// [`ReplicaError::OutcomeUnknown`], and the nodes go on. Default: 10 minutes. At most a day.
    #[must_use]
    pub fn wait(self, wait: Duration) -> Self {
        ShardsAdmin { wait, ..self }
    }

    /// Has calls tell `observe` what they are doing, many times a second. It must not block.
    #[must_use]
    pub fn on_progress(self, observe: impl Fn(AdminProgress) + Send + Sync + 'static) -> Self {
        ShardsAdmin { observer: Observer(Some(Arc::new(observe))), ..self }
    }

    /// The map, with every change that was acknowledged before the call.
    pub async fn placement(&self) -> Result<Placement, ReplicaError> {
        self.call(Operation::Placement).run().await
    }

    /// What a `node` finds wrong with shards, the worst first. The texts may quote the application's data.
    pub async fn troubles(&self, node: NodeId) -> Result<Vec<(ShardId, Trouble)>, ReplicaError> {
        self.call_at(node, Operation::Troubles).run().await
    }

    /// The shards of which a `node` has a copy. This needs no quorum.
    pub async fn local_shards(&self, node: NodeId) -> Result<Vec<ShardId>, ReplicaError> {
        self.call_at(node, Operation::LocalShards).run().await
    }

    /// Creates a shard with so many copies, and waits until it has a leader. Succeeds if it exists already.
    pub async fn create(&self, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        self.call(Operation::Create { shard, copies }).run().await
    }

    /// Deletes a shard for good.
    pub async fn delete(&self, shard: ShardId) -> Result<(), ReplicaError> {
        self.call(Operation::Delete { shard }).run().await
    }

    /// Moves a copy. The shard serves meanwhile.
    pub async fn move_copy(&self, shard: ShardId, from: NodeId, to: NodeId) -> Result<(), ReplicaError> {
        self.call(Operation::MoveCopy { shard, from, to }).run().await
    }

    /// Moves all copies off a node, which may be down. It gets no copies until [`undrain`](Self::undrain).
    pub async fn drain(&self, node: NodeId) -> Result<(), ReplicaError> {
        self.call(Operation::Drain { node }).run().await
    }

    /// Lets a node get copies again.
    pub async fn undrain(&self, node: NodeId) -> Result<(), ReplicaError> {
        self.call(Operation::Undrain { node }).run().await
    }

    /// Moves copies until the nodes have as equal numbers as the zones allow.
    pub async fn balance(&self) -> Result<(), ReplicaError> {
        self.call(Operation::Balance).run().await
    }

    /// Adds the node at `address` (`host:port`), which was started with `join(true)`.
    pub async fn add_node(&self, node: NodeId, address: &str) -> Result<(), ReplicaError> {
        self.call(Operation::AddNode { node, address: address.to_owned() }).run().await
    }

    /// Replaces node `old`, which may be lost, by the empty node at `address`. The ids may be equal.
    pub async fn replace_node(&self, old: NodeId, new: NodeId, address: &str) -> Result<(), ReplicaError> {
        self.call(Operation::ReplaceNode { old, new, address: address.to_owned() }).run().await
    }

    /// Drains a node, which may be down, and removes it from the cluster.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), ReplicaError> {
        self.call(Operation::RemoveNode { node }).run().await
    }

    /// Compares the checksums of a shard's copies, as `Shard::verify` does. Returns the index at which they agree.
    pub async fn verify(&self, shard: ShardId) -> Result<LogIndex, VerifyError> {
        match self.call(Operation::Verify { shard }).run().await? {
            Verdict::Equal(index) => Ok(index),
            Verdict::Differ(groups) => Err(VerifyError::differ(groups)),
            Verdict::NotCompared(nodes) => {
                Err(VerifyError::not_compared(nodes.into_iter().map(|(node, why)| (node, harmless(&why))).collect()))
            }
        }
    }

    /// Rebuilds the copy of a shard at a `node` from the other copies.
    pub async fn repair_copy(&self, node: NodeId, shard: ShardId) -> Result<(), ReplicaError> {
        self.call_at(node, Operation::RepairCopy { shard }).run().await
    }

    /// The node at which to [`recover`](Self::recover) a shard that has no majority, if a copy is left.
    pub async fn best_copy(&self, shard: ShardId) -> Result<Option<NodeId>, ReplicaError> {
        self.call(Operation::BestCopy { shard }).run().await
    }

    /// Lets a shard whose majority is lost for good go on from the copy at a `node`, with so many `copies`. **Commands that
    /// only the lost copies had are lost.**
    pub async fn recover(&self, node: NodeId, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        self.call_at(node, Operation::Recover { shard, copies }).run().await
    }

    /// Like [`recover`](Self::recover), even if a newer copy has failed, or the copy was set aside. **All commands that it
    /// lacks are lost.**
    pub async fn recover_from_older_copy(
        &self,
        node: NodeId,
        shard: ShardId,
        copies: usize,
    ) -> Result<(), ReplicaError> {
        self.call_at(node, Operation::RecoverFromOlderCopy { shard, copies }).run().await
    }

    /// Lets a shard that has no majority begin again, with so many `copies`. **All its commands are lost.**
    pub async fn begin_empty(&self, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        self.call(Operation::BeginEmpty { shard, copies }).run().await
    }

    /// Deletes the copies of a shard that a `node` has set aside after a recovery.
    pub async fn discard_older_copies(&self, node: NodeId, shard: ShardId) -> Result<(), ReplicaError> {
        self.call_at(node, Operation::DiscardOlderCopies { shard }).run().await
    }

    /// Writes every shard into the new directory `to`, which is private, and complete or absent. If the node that sends it
    /// is lost, the backup begins anew at another.
    pub async fn back_up(&self, to: impl AsRef<Path>) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        self.back_up_except(to, []).await
    }

    /// Like [`back_up`](Self::back_up), without the shards that are `left_out`.
    pub async fn back_up_except(
        &self,
        to: impl AsRef<Path>,
        left_out: impl IntoIterator<Item = ShardId>,
    ) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        self.save(self.call(Operation::BackUp { left_out: left_out.into_iter().collect() }), to.as_ref()).await
    }

    /// Writes the copies of these `shards` at one `node` into the new directory `to`. This needs no quorum, so **the backup
    /// may lack acknowledged commands.**
    pub async fn back_up_local_copies(
        &self,
        node: NodeId,
        to: impl AsRef<Path>,
        shards: impl IntoIterator<Item = ShardId>,
    ) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        let operation = Operation::BackUpLocalCopies { shards: shards.into_iter().collect() };
        self.save(self.call_at(node, operation), to.as_ref()).await
    }

    /// Restores the shards of a backup, in a cluster that has never had their ids. After an interruption, repeat the call.
    ///
    /// Each file is uploaded twice: the node tries all of them out before anything changes, and keeps only one at a time.
    ///
    /// Returns the shards that were left to restore. There are none if the cluster was restored from this backup before: the
    /// call never takes a shard back that has copies.
    ///
    /// An upload fails rather than take the space that is reserved for the log. The node deletes the file after its
    /// use, after 30 s without a further piece, or at its next start. It carries out at most four restores at a time.
    pub async fn restore(&self, folder: impl AsRef<Path>) -> Result<Vec<ShardId>, ReplicaError> {
        self.load(Operation::Restore { copies: None }, folder.as_ref(), None).await
    }

    /// Like [`restore`](Self::restore), and each shard gets so many `copies`.
    pub async fn restore_with_copies(
        &self,
        folder: impl AsRef<Path>,
        copies: usize,
    ) -> Result<Vec<ShardId>, ReplicaError> {
        self.load(Operation::Restore { copies: Some(copies) }, folder.as_ref(), None).await
    }

    /// Restores one shard that has no majority, with so many `copies`. **Its commands since the backup are lost.**
    pub async fn restore_shard(
        &self,
        folder: impl AsRef<Path>,
        shard: ShardId,
        copies: usize,
    ) -> Result<(), ReplicaError> {
        self.load(Operation::RestoreShard { shard, copies }, folder.as_ref(), Some(shard)).await
    }

    fn call(&self, operation: Operation) -> Call<'_> {
        let ShardsAdmin { client, observer, wait } = self;
        Call { client, observer, wait: *wait, operation, node: None, files: Files::None }
    }

    fn call_at(&self, node: NodeId, operation: Operation) -> Call<'_> {
        Call { node: Some(node), ..self.call(operation) }
    }

    async fn save(&self, call: Call<'_>, to: &Path) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        let folder = NewFolder::begin(to).await?;
        let saved: Saved = Call { files: Files::Written(folder.clone()), ..call }.run().await?;
        self.observer.tell(AdminProgress::Verifying);
        folder.end(saved.manifest).await?;
        Ok(saved.shards)
    }

    /// Checks the files of a backup, or `only` that of one shard, before a node reads them.
    async fn load<T: DeserializeOwned>(
        &self,
        operation: Operation,
        from: &Path,
        only: Option<ShardId>,
    ) -> Result<T, ReplicaError> {
        self.observer.tell(AdminProgress::Verifying);
        let path = from.to_owned();
        let checked = blocking(move || folder::check_all(&path, &folder::read_manifest(&path)?, only));
        checked.await?.map_err(ReplicaError::Refused)?;
        Call { files: Files::Read(from.to_owned()), ..self.call(operation) }.run().await
    }
}

impl fmt::Debug for ShardsAdmin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardsAdmin").field("nodes", &self.client.nodes()).finish_non_exhaustive()
    }
}
