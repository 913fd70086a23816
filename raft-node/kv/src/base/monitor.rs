//! What a store and the program around it tell each other while the node has the store.

use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use raft_node_runtime::{Damage, Durations};
use raft_storage::background::numbered_files;
use tokio::sync::{SetOnce, watch};

use super::error::KvError;
use super::feed::Feed;
use super::readers::Readers;
use crate::auth::{Auth, Tokens};
use crate::commands::{Leases, Progress};

/// Watches a [`KvStore`](crate::KvStore) from another thread. Made by [`KvStore::monitor`](crate::KvStore::monitor).
#[derive(Clone, Debug)]
pub struct KvMonitor(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    dir: PathBuf,
    /// The first failure, and whether it is damage.
    failure: AssertUnwindSafe<SetOnce<(String, bool)>>,
    /// Bytes of changes that are in memory only.
    buffered: AtomicU64,
    /// Free bytes that a compaction of the present files needs.
    for_compaction: AtomicU64,
    /// Bytes of the files that belong to the database.
    live: AtomicU64,
    /// The part of these that is known to be obsolete.
    garbage: AtomicU64,
    is_short_of_space: AtomicBool,
    /// No panic can leave it half changed.
    progress: AssertUnwindSafe<watch::Sender<Progress>>,
    checksum: AssertUnwindSafe<watch::Sender<Option<Checksum>>>,
    leases: AssertUnwindSafe<Mutex<Leases>>,
    feed: AssertUnwindSafe<Mutex<Feed>>,
    auth: AssertUnwindSafe<watch::Sender<Arc<Auth>>>,
    tokens: AssertUnwindSafe<Tokens>,
    readers: AssertUnwindSafe<Readers>,
    batches: Arc<Durations>,
    operations: Operations,
}

/// Counts what the store has applied with history since it was opened.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Operations {
    pub puts: AtomicU64,
    /// As in etcd, a delete counts once however many keys it finds, and each key that ends with its lease counts too.
    pub deletes: AtomicU64,
}

/// A checksum of a store's replicated content.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Checksum {
    /// Of the [request](Self::request).
    pub id: u32,
    /// The last entry that it covers.
    pub index: u64,
    /// `None` while it is being computed.
    pub value: Option<u64>,
}

impl KvMonitor {
    pub(crate) fn new(dir: &Path) -> Self {
        KvMonitor(Arc::new(Shared { dir: dir.to_owned(), ..Shared::default() }))
    }

    /// Checks that the store has not failed. It may do so in the background, and would say so only when it is used next.
    ///
    /// # Errors
    /// The node must stop. [Damage](KvError::is_damage) is on record by then: the store cannot be opened again.
    pub fn check(&self) -> Result<(), KvError> {
        let Some((why, is_damage)) = self.0.failure.get() else { return Ok(()) };
        let (dir, why) = (self.0.dir.clone(), why.clone());
        Err(if *is_damage { KvError::Damaged { dir, what: why } } else { KvError::Failed { dir, why } })
    }

    /// Waits until [`check`](Self::check) fails.
    pub async fn failed(&self) {
        self.0.failure.wait().await;
    }

    /// Free bytes that the store needs on its disk to write what it has in memory, to end its leases, and then to compact
    /// its files. Looks at the disk if that is [short of space](Self::set_short_of_space).
    pub fn needed_bytes(&self) -> u64 {
        self.last_progress().lease_reserve + self.needed_without_leases()
    }

    /// The part of [`needed_bytes`](Self::needed_bytes) that not even the end of a lease may take.
    pub(crate) fn needed_without_leases(&self) -> u64 {
        let load = |bytes: &AtomicU64| bytes.load(Ordering::Relaxed);
        // A compaction that is under way has taken a part of its room already.
        let on_disk = if self.is_short_of_space() { self.file_bytes() } else { 0 };
        let taken = on_disk.saturating_sub(load(&self.0.live));
        // What is written out has to be compacted, too.
        2 * load(&self.0.buffered) + load(&self.0.for_compaction).saturating_sub(taken)
    }

    fn file_bytes(&self) -> u64 {
        let files = numbered_files(&self.0.dir, &["sst", "blob"]);
        files.filter_map(|(_, path)| path.metadata().ok()).map(|file| file.len()).sum()
    }

    /// While the disk is short of space, the store frees that of deleted and replaced values as soon as they are written
    /// out, whatever that costs.
    pub fn set_short_of_space(&self, is_short: bool) {
        self.0.is_short_of_space.store(is_short, Ordering::Relaxed);
    }

    /// What the store has applied, as it changes. While history is off, the index and the term are not kept up.
    #[doc(hidden)]
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.0.progress.subscribe()
    }

    pub(crate) fn last_progress(&self) -> Progress {
        *self.0.progress.borrow()
    }

    pub(crate) fn set_progress(&self, progress: Progress) {
        self.0.progress.send_replace(progress);
    }

    /// Nobody holds the lock while waiting for the disk.
    pub(crate) fn leases(&self) -> MutexGuard<'_, Leases> {
        self.0.leases.lock()
    }

    #[doc(hidden)]
    pub fn feed(&self) -> MutexGuard<'_, Feed> {
        self.0.feed.lock()
    }

    pub(crate) fn readers(&self) -> &Readers {
        &self.0.readers
    }

    /// The users and roles that the store has applied.
    #[doc(hidden)]
    pub fn auth(&self) -> Arc<Auth> {
        self.0.auth.borrow().clone()
    }

    /// The same, as they change.
    #[doc(hidden)]
    pub fn auth_changes(&self) -> watch::Receiver<Arc<Auth>> {
        self.0.auth.subscribe()
    }

    pub(crate) fn set_auth(&self, auth: Arc<Auth>) {
        self.0.auth.send_replace(auth);
    }

    #[doc(hidden)]
    pub fn tokens(&self) -> &Tokens {
        &self.0.tokens
    }

    /// How long it has taken to apply each batch of entries.
    #[doc(hidden)]
    pub fn batches(&self) -> &Arc<Durations> {
        &self.0.batches
    }

    #[doc(hidden)]
    pub fn operations(&self) -> &Operations {
        &self.0.operations
    }

    pub(crate) fn count_put(&self) {
        self.0.operations.puts.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_delete(&self) {
        self.0.operations.deletes.fetch_add(1, Ordering::Relaxed);
    }

    /// The checksum that was requested last since the store was opened, unless it could not be computed.
    #[doc(hidden)]
    pub fn checksum(&self) -> Option<Checksum> {
        *self.0.checksum.borrow()
    }

    pub(crate) fn set_checksum(&self, checksum: Option<Checksum>) {
        self.0.checksum.send_replace(checksum);
    }

    /// Fails the store because of damage that only a comparison with others could show.
    pub fn report_damage(&self, what: String) {
        self.fail(KvError::Damaged { dir: self.0.dir.clone(), what });
    }

    /// Bytes of the store's files and buffers.
    pub fn size(&self) -> u64 {
        self.0.live.load(Ordering::Relaxed) + self.0.buffered.load(Ordering::Relaxed)
    }

    /// The [`size`](Self::size) without the values that are known to be obsolete.
    pub fn size_in_use(&self) -> u64 {
        self.size().saturating_sub(self.0.garbage.load(Ordering::Relaxed))
    }

    /// The part of the [`size`](Self::size) that is in memory only.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.0.buffered.load(Ordering::Relaxed)
    }

    pub(crate) fn is_short_of_space(&self) -> bool {
        self.0.is_short_of_space.load(Ordering::Relaxed)
    }

    pub(crate) fn set_buffered(&self, bytes: usize) {
        self.0.buffered.store(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn set_files(&self, live: u64, garbage: u64, for_compaction: u64) {
        self.0.garbage.store(garbage, Ordering::Relaxed);
        self.0.live.store(live, Ordering::Relaxed);
        self.0.for_compaction.store(for_compaction, Ordering::Relaxed);
    }

    /// Notes an error after which the store cannot go on, and returns it.
    pub(crate) fn fail(&self, error: KvError) -> KvError {
        let text = error.to_string();
        // `check` names the directory again.
        let why = text.strip_prefix(&format!("{}: ", self.0.dir.display())).unwrap_or(&text);
        let why = why.strip_prefix("corrupt: ").unwrap_or(why);
        if error.is_damage() {
            Damage::record(&self.0.dir, why);
        }
        // The first failure stays.
        let _ = self.0.failure.set((why.to_owned(), error.is_damage()));
        error
    }

    /// Fails the store, because what it holds makes no sense.
    pub(crate) fn damaged(&self, what: &str) -> KvError {
        self.fail(KvError::Damaged { dir: self.0.dir.clone(), what: what.to_owned() })
    }

    /// [`fail`](Self::fail) for an error of the database.
    pub(crate) fn database(&self, doing: &'static str, source: rocksdb::Error) -> KvError {
        self.fail(KvError::Database { dir: self.0.dir.clone(), doing, source })
    }
}
