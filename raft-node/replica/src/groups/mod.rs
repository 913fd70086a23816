//! Many replicas on one node: each is a group beside the node's home group. For `raft-node-shards`; not a stable API.
//!
//! [`Groups::start`] starts the node with its home group. [`Groups`] then opens and deletes the others.

mod calls;
mod folder;
mod members;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::{fmt, io};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft_core::{GroupId, NodeId, Term};
use raft_node_api::facts::Facts;
use raft_node_api::protocol::{Request, Response};
use raft_node_api::{ShardId, StateMachine};
use raft_node_client::Candidates;
use raft_node_remote::lineage::History;
use raft_node_runtime::cluster::route::{Repeat, Router};
use raft_node_runtime::cluster::status::shards::Report;
use raft_node_runtime::cluster::trouble::FailureKind;
use raft_node_runtime::{Fatal, GroupError, GroupOptions, Node, NodeSettings, Raft, StartError, Survivor};
use tokio::sync::{Semaphore, oneshot, watch};

use self::folder::Folder;
use crate::application::app::App;
use crate::application::disk::AppError;
use crate::application::marker::Owner;
use crate::application::replicated::{Replicated, State};
use crate::error::ReplicaError;
use crate::handle::{Member, Replica};
pub use crate::machine::opener::Opener;
use crate::machine::opener::blocking;
use crate::machine::{Failure, Machine, ShardCountOf};
pub use crate::peers::remote_group::RemoteGroup;
use crate::peers::{route, timekeeper, versions};
pub use crate::settings::ReplicaSettings;
pub use crate::start::StartFailure;
use crate::start::{HomeGroup, identify};
pub use crate::state::administration::{Administration, Administrator, Upload};
use crate::state::home::Home;
use crate::state::shared::Shared;

/// Most threads that share the applications of a node.
const MOST_APPLIER_THREADS: usize = 16;
/// Most applications that are being opened at a time. Each takes one of the runtime's threads for blocking work.
const OPENED_AT_A_TIME: usize = 16;

/// The kind of the `failure` that has stopped a `replica`.
pub fn failure_kind<A: Replicated>(replica: &Replica<A>, failure: &Fatal) -> FailureKind {
    let of_machine = if let Fatal::StateMachine(cause) = failure { cause.downcast_ref() } else { None };
    match of_machine {
        Some(Failure::Panic(index, _)) => FailureKind::Panic(*index),
        Some(Failure::Unknown(index, _)) => FailureKind::UnknownCommand(*index),
        _ => FailureKind::Stopped(replica.member.shared.feed.state_index()),
    }
}

type HistoryIds = Arc<dyn Fn(GroupId) -> Option<u64> + Send + Sync>;

/// The groups of a node, beside its home group. Clones share them.
pub struct Groups<A>(Arc<Inner<A>>);

struct Inner<A> {
    home: Arc<Member>,
    node: Node,
    dir: PathBuf,
    options: Box<dyn Fn() -> GroupOptions + Send + Sync>,
    settings: ReplicaSettings<A>,
    opening: Semaphore,
    /// The groups whose folders are being worked on.
    busy: Mutex<BTreeSet<GroupId>>,
    candidates: Candidates,
    history_ids: OnceLock<HistoryIds>,
    remotes: Mutex<BTreeMap<GroupId, Arc<RemoteGroup>>>,
}

/// The sole right to the folder of a group that is not open.
struct Claim<A> {
    groups: Groups<A>,
    group: GroupId,
    folder: Folder,
}

impl<A> Drop for Claim<A> {
    fn drop(&mut self) {
        self.groups.0.busy.lock().remove(&self.group);
    }
}

impl<A: Replicated> Groups<A> {
    /// Starts a node whose home group runs `home`, and whose other groups get these `settings`. Returns the home group, too.
    ///
    /// `candidates` gets the home group, and makes what names the nodes to ask for a group that has no copy here.
    /// `shard_count_of` reads the number of shards that the home group has stored. The node stops if the `settings` differ.
    ///
    /// # Errors
    /// Nothing is left running.
    pub async fn start<H: App>(
        mut node: NodeSettings,
        settings: ReplicaSettings<A>,
        home: H,
        shard_count_of: ShardCountOf<H>,
        candidates: impl FnOnce(Raft) -> Candidates,
    ) -> Result<(Self, Replica<H>), StartFailure> {
        node.has_other_groups = true;
        node.applier_threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(MOST_APPLIER_THREADS);
        identify(&mut node)?;
        let dir = node.data_dir()?.to_owned();
        let options = Box::new(node.options_as_at_home()?);
        let replica = Self::home_group(&settings, home, shard_count_of).start(node).await?;
        let home = replica.member.clone();
        let node = home.home_of.as_ref().ok_or(StartError::Died)?.node.clone();
        if A::USES_TIME {
            let (sender, jumps) = watch::channel(());
            home.shared.clock.jumps.get_or_init(|| jumps);
            let (router, shared) = (home.router.clone(), home.shared.clone());
            node.spawn(async move { timekeeper::jumps::watch(&router, &shared.clock, sender).await });
        }
        let opening = Semaphore::new(OPENED_AT_A_TIME);
        let inner = Inner {
            home,
            node,
            dir,
            options,
            settings,
            opening,
            busy: Mutex::default(),
            candidates: candidates(replica.raft().clone()),
            history_ids: OnceLock::new(),
            remotes: Mutex::default(),
        };
        Ok((Groups(Arc::new(inner)), replica))
    }

    /// Opens the home group of such a node for a recovery: see [`ReplicaBuilder::survivor_async`](crate::ReplicaBuilder::survivor_async).
    ///
    /// # Errors
    /// As there.
    pub async fn survivor<H: App>(
        node: NodeSettings,
        settings: &ReplicaSettings<A>,
        home: H,
        shard_count_of: ShardCountOf<H>,
    ) -> Result<Survivor, StartError> {
        let home = Self::home_group(settings, home, shard_count_of);
        blocking(|| home.survivor(node)).await
    }

    fn home_group<H: App>(settings: &ReplicaSettings<A>, home: H, shard_count_of: ShardCountOf<H>) -> HomeGroup<H> {
        let shards = Home::new(A::VERSION, settings.kept_change_bytes > 0);
        let opener = Opener::in_memory(|| home).beside_copies_of::<A>(shards.required_version.clone(), shard_count_of);
        HomeGroup { settings: settings.of_home(), opener, shards: Some(shards) }
    }

    pub fn node(&self) -> &Node {
        &self.0.node
    }

    /// The node's monitoring, if it has that.
    #[cfg(feature = "monitoring")]
    pub fn monitoring(&self) -> Option<&raft_node_cluster::monitoring::Monitoring> {
        self.0.home.home_of.as_ref()?.monitoring.as_deref()
    }

    /// Its forwarder reaches every node.
    pub fn home_router(&self) -> &Arc<Router> {
        &self.0.home.router
    }

    /// The folder with the files of a group's application.
    pub fn folder(&self, group: GroupId) -> PathBuf {
        Folder::of(&self.0.dir, group).path
    }

    /// Creates the folder of a `group` that never gets a log, unless it exists. The node's next start removes it.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub async fn temporary_folder(&self, group: GroupId) -> Result<PathBuf, GroupError> {
        let folder = Folder::of(&self.0.dir, group);
        let created = blocking(move || match folder.create(false) {
            Err(source) if source.kind() != io::ErrorKind::AlreadyExists => {
                Err(StartError::data_dir(&folder.path, source))
            }
            _ => Ok(folder.path),
        });
        Ok(created.await?)
    }

    /// Sets what decides about a request whose group is not open here: see [`GroupService::resolve`]. Only the first call
    /// has an effect.
    ///
    /// [`GroupService::resolve`]: raft_node_runtime::server::GroupService::resolve
    pub fn resolve_with(&self, resolve: impl Fn(&Request) -> Result<GroupId, Response> + Send + Sync + 'static) {
        if let Some(home) = &self.0.home.shared.home {
            home.resolver.get_or_init(|| Box::new(resolve));
        }
    }

    /// Lets `answer` take the queries that other nodes send to the home group. It is called on the thread of the node's
    /// loop, so it must return at once. Only the first call has an effect.
    pub fn answer_peers_with(
        &self,
        answer: impl Fn(&[u8]) -> Option<BoxFuture<'static, Response>> + Send + Sync + 'static,
    ) {
        if let Some(home) = &self.0.home.shared.home {
            home.peer_queries.get_or_init(|| Box::new(answer));
        }
    }

    /// Sets what tells the [id of a group's history](History::id), once that is known. Only the first call has an effect, and only
    /// on the groups that are opened after it.
    pub fn name_histories_with(&self, id_of: impl Fn(GroupId) -> Option<u64> + Send + Sync + 'static) {
        self.0.history_ids.get_or_init(|| Arc::new(id_of));
    }

    /// Waits, without a timeout, until a `copy` has fetched the changes that the other copies keep, or has stopped.
    pub async fn backfilled(copy: &Replica<A>) {
        let _ = copy.backfilled().await;
    }

    /// Lets a node that keeps changes be ready: the copies that it has started with are [backfilled](Self::backfilled).
    pub fn note_backfilled(&self) {
        if let Some(home) = &self.0.home.shared.home {
            home.awaits_changes.store(false, Ordering::Relaxed);
        }
    }

    /// Tells clients that a group which was restored from a backup has come to this `term`. By the highest such term, a
    /// client of the former cluster knows that this one has taken its place.
    pub fn note_restored(&self, term: Term) {
        self.0.home.shared.restored_term.fetch_max(term.0, Ordering::Relaxed);
    }

    /// Sets what tells clients of the shards, and tells the home group which nodes have copies. Until then both wait. Only
    /// the first call has an effect.
    pub fn report_with(&self, report: impl Fn() -> Result<Report, ReplicaError> + Send + Sync + 'static) {
        if let Some(home) = self.0.home.shared.home.as_ref() {
            home.reporter.get_or_init(|| Box::new(report));
        }
    }

    /// The number of shards that this node's program sets.
    pub fn shard_count(&self) -> Option<u32> {
        self.0.settings.shard_count
    }

    /// The same, once the cluster has stored it. The data directory tells that even while the node has no map.
    pub fn stored_shard_count(&self) -> Option<u32> {
        self.0.home.shared.stored_shard_count.get().copied()
    }

    /// What each member of the home group says of itself, or why that is not known.
    ///
    /// # Errors
    /// The home group has no leader.
    pub async fn facts_of_members(&self) -> Result<BTreeMap<NodeId, Result<Facts, String>>, ReplicaError> {
        versions::facts_of_members(self.home_router().begin(Repeat::Harmless), &self.0.home.shared).await
    }

    /// Stops the node of this `home` group, because one of its settings cannot work. [`Replica::stopped`] returns the `error`.
    pub async fn stop_for_setting<H: App>(home: &Replica<H>, error: AppError) {
        // It fails, since the group stops.
        let _ = home.raft().upkeep(|_: &mut Machine<H>| Err::<(), _>(Failure::Setting(error))).await;
    }

    /// Sets what carries out the jobs of administrators' clients. Until then they wait. Only the first call has an effect.
    pub fn administer_with(&self, jobs: Weak<dyn Administration>) {
        if let Some(home) = self.0.home.shared.home.as_ref() {
            home.administration.get_or_init(|| jobs);
        }
    }

    /// Options with the builder's snapshot policy and its settings of the protocol.
    pub fn options(&self) -> GroupOptions {
        (self.0.options)()
    }

    /// Opens the replica of a group. Its [`shutdown`](Replica::shutdown) closes only that group.
    ///
    /// If the future is dropped, the group is closed again as soon as it is open.
    ///
    /// # Errors
    /// The group is not left open, unless it was before.
    pub async fn open(
        &self,
        group: GroupId,
        options: GroupOptions,
        opener: Opener<A>,
    ) -> Result<Replica<A>, GroupError> {
        let groups = self.clone();
        let (tell, outcome) = oneshot::channel();
        tokio::spawn(async move {
            if let Err(Ok(unwanted)) = tell.send(groups.launch(group, options, opener).await) {
                unwanted.raft().shutdown();
            }
        });
        outcome.await.unwrap_or(Err(GroupError::ShuttingDown))
    }

    /// The state machine of a group that is not open, with the group's files, for a recovery.
    ///
    /// # Errors
    /// The group is open, or its application cannot be opened.
    pub async fn machine(&self, group: GroupId, opener: Opener<A>) -> Result<impl StateMachine + use<A>, GroupError> {
        let claim = self.claim(group).await?;
        let shared = self.shared(group);
        claim.open(Machine::new(State::default(), shared), opener).await
    }

    /// Deletes the files of a group's application, if and only if `log_deletion` deletes the group's log, or there is none.
    /// The work goes on if the future is dropped.
    ///
    /// # Errors
    /// The group is open; the files cannot be removed; or the error of `log_deletion`.
    pub async fn delete(
        &self,
        group: GroupId,
        log_deletion: impl Future<Output = Result<(), GroupError>> + Send + 'static,
    ) -> Result<(), GroupError> {
        let groups = self.clone();
        let deletion = tokio::spawn(async move {
            let claim = groups.claim(group).await?;
            claim.with_folder(Folder::begin_deletion).await?;
            let deleted = log_deletion.await;
            claim.end_deletion().await?;
            deleted
        });
        deletion.await.unwrap_or(Err(GroupError::ShuttingDown))
    }

    /// Finishes the deletions that a crash has interrupted, and removes the folders of groups that never got their log. To be
    /// called once after the start, before any group is opened or restored.
    ///
    /// # Errors
    /// The files cannot be removed.
    pub async fn finish_deletions(&self) -> Result<(), GroupError> {
        let dir = self.0.dir.clone();
        let unfinished =
            blocking(move || Folder::all_unfinished(&dir).map_err(|source| StartError::data_dir(&dir, source)));
        for group in unfinished.await? {
            self.tidy(group).await?;
        }
        Ok(())
    }

    /// Finishes an interrupted deletion of a group, and removes its folder if it has never got a log.
    ///
    /// # Errors
    /// The group is open, or the files cannot be removed.
    pub async fn tidy(&self, group: GroupId) -> Result<(), GroupError> {
        self.claim(group).await.map(drop)
    }

    /// Also settles a creation or a deletion that was interrupted.
    async fn claim(&self, group: GroupId) -> Result<Claim<A>, GroupError> {
        if !self.0.busy.lock().insert(group) {
            return Err(GroupError::Exists { group });
        }
        let claim = Claim { groups: self.clone(), group, folder: Folder::of(&self.0.dir, group) };
        match self.node().group(group).await {
            Ok(_) => return Err(GroupError::Exists { group }),
            Err(GroupError::Unknown { .. }) => {}
            Err(error) => return Err(error),
        }
        if claim.with_folder(Folder::is_leaving).await? {
            claim.end_deletion().await?;
        }
        if claim.with_folder(Folder::is_new).await? {
            claim.end_creation().await?;
        }
        Ok(claim)
    }

    fn shared(&self, group: GroupId) -> Arc<Shared> {
        let mut shared = self.0.settings.shared();
        shared.required_on_node = self.0.home.shared.home.as_ref().map(|home| home.required_version.clone());
        let of_home = &self.0.home.shared.clock;
        shared.clock.set_offset(of_home.offset());
        if let Some(jumps) = of_home.jumps.get() {
            shared.clock.jumps.get_or_init(|| jumps.clone());
        }
        if let (Some(id_of), Some((shard, _))) = (self.0.history_ids.get().cloned(), ShardId::of(group)) {
            let home = self.0.home.shared.clone();
            // The map forgets a generation before its copy is closed.
            let known = OnceLock::new();
            shared.feed.name_with(move || {
                known.get().copied().or_else(|| {
                    // A recovery of the home group changes the cluster's UUID, and neither its origin nor any shard.
                    let history = History { cluster: home.feed.origin()?, shard: Some(shard), id: id_of(group)? };
                    Some(*known.get_or_init(|| history))
                })
            });
        }
        Arc::new(shared)
    }

    async fn launch(&self, group: GroupId, options: GroupOptions, opener: Opener<A>) -> Result<Replica<A>, GroupError> {
        let Inner { node, settings, .. } = &*self.0;
        let claim = self.claim(group).await?;
        let state = State::default();
        let shared = self.shared(group);
        let opening = async {
            let machine = claim.open(Machine::new(state.clone(), shared.clone()), opener).await?;
            node.create_group(group, machine, options).await
        };
        let opened = opening.await.and_then(|raft| {
            let router = Router::new(raft.clone(), route::policy(settings.timeout)).inspect_err(|_| raft.shutdown())?;
            let router = Arc::new(router.with_holders(self.0.candidates.clone()));
            node.serve(&raft, settings.service(router.clone(), shared.clone(), state.clone()));
            Ok(router)
        });
        // After a failure, the next claim does this.
        let _ = match &opened {
            Ok(_) => claim.with_folder(|folder| folder.end_creation(true)).await,
            Err(_) => claim.end_creation().await,
        };
        Ok(Replica::new(Member::new(opened?, shared, None), state))
    }
}

impl<A: Replicated> Claim<A> {
    async fn open(&self, machine: Machine<A>, opener: Opener<A>) -> Result<Machine<A>, GroupError> {
        self.with_folder(|folder| folder.create(A::IS_ON_DISK)).await?;
        // The semaphore is never closed.
        let _place = self.groups.0.opening.acquire().await;
        let dir = self.folder.path.clone();
        Ok(blocking(move || opener.catching_panics().open(machine, &dir, Owner::Replica)).await?.0)
    }

    async fn has_log(&self) -> Result<bool, GroupError> {
        Ok(self.groups.node().stored_groups().await?.contains(&self.group))
    }

    async fn end_creation(&self) -> Result<(), GroupError> {
        let has_log = self.has_log().await?;
        self.with_folder(move |folder| folder.end_creation(has_log)).await
    }

    async fn end_deletion(&self) -> Result<(), GroupError> {
        let has_log = self.has_log().await?;
        self.with_folder(move |folder| folder.end_deletion(has_log)).await
    }

    async fn with_folder<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Folder) -> io::Result<T> + Send + 'static,
    ) -> Result<T, GroupError> {
        let _place = self.groups.0.opening.acquire().await;
        let folder = self.folder.clone();
        Ok(blocking(move || work(&folder).map_err(|source| StartError::data_dir(&folder.path, source))).await?)
    }
}

impl<A> Clone for Groups<A> {
    fn clone(&self) -> Self {
        Groups(self.0.clone())
    }
}

impl<A> fmt::Debug for Groups<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups").field("node", &self.0.node.id()).finish_non_exhaustive()
    }
}
