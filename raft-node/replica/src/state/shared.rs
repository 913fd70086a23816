//! What the state machine tells the rest of a replica.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use raft_node_api::facts::names::{
    APP_CHANGES_THROUGH, APP_REQUIRED_VERSION, APP_REQUIRES_TIME, APP_RESTORING, APP_USES_TIME, APP_VERSION,
    MAP_VERSION, OWN_ADDRESS, REQUIRED_MAP_VERSION, RESTORED_TERM, SHARD_COUNT, STORED_SHARD_COUNT,
};
use raft_node_remote::poll::Position;
use raft_node_runtime::server::Bootstrap;

use super::checksums::Checksums;
use super::clock::Clock;
use super::events::Events;
use super::feed::Feed;
use super::home::{Home, RequiredVersion};
use super::ignored_deadline::IgnoredDeadline;
use super::long_work::{LongWork, Work};
use super::quick::QuickCommands;
use super::readers::Readers;

pub(crate) struct Shared {
    /// Of the application.
    version: u32,
    /// See [`DiskApp::MIGRATES`](crate::DiskApp::MIGRATES).
    pub(crate) migrates: bool,
    /// See [`DiskApp::STARTS_WITHOUT_SCHEMA`](crate::DiskApp::STARTS_WITHOUT_SCHEMA).
    pub(crate) starts_without_schema: bool,
    /// Only in the home group of a node with shards.
    pub(crate) home: Option<Home>,
    /// Only in the copy of a shard: where it notes what it requires, for the status of its node.
    pub(crate) required_on_node: Option<RequiredVersion>,
    /// The number of shards that this node's program sets.
    pub(crate) shard_count: Option<u32>,
    /// Only in a home group: the number of shards, once the map has stored it. It equals `shard_count`.
    pub(crate) stored_shard_count: OnceLock<u32>,
    pub(crate) events: Arc<Events>,
    pub(crate) clock: Clock,
    pub(crate) ignored_deadline: IgnoredDeadline,
    pub(crate) feed: Feed,
    pub(crate) checksums: Checksums,
    pub(crate) work: LongWork,
    pub(crate) quick_commands: QuickCommands,
    pub(crate) readers: Arc<Readers>,
    /// This node's entry among its `peers`, which it tells the others.
    pub(crate) own_address: Option<String>,
    /// There if an administrator may have this node bootstrap a cluster.
    pub(crate) bootstrap: Option<Bootstrap>,
    /// The value of [`RESTORED_TERM`], or 0.
    pub(crate) restored_term: AtomicU64,
}

impl Shared {
    pub(crate) fn new(version: u32, uses_time: bool) -> Self {
        Shared {
            version,
            migrates: false,
            starts_without_schema: false,
            home: None,
            required_on_node: None,
            shard_count: None,
            stored_shard_count: OnceLock::new(),
            events: Events::new().into(),
            clock: Clock::new(uses_time),
            ignored_deadline: IgnoredDeadline::default(),
            feed: Feed::default(),
            checksums: Checksums::default(),
            work: LongWork::default(),
            quick_commands: QuickCommands::default(),
            readers: Readers::new().into(),
            own_address: None,
            bootstrap: None,
            restored_term: AtomicU64::new(0),
        }
    }

    /// Whether the application has no tables yet, so that its state cannot be read.
    pub(crate) fn awaits_first_migration(&self) -> bool {
        self.starts_without_schema && self.version > 0 && self.events.required_version() == 0
    }

    /// Waits, without a timeout, for the [first migration](Self::awaits_first_migration).
    pub(crate) async fn first_migration(&self) {
        if self.awaits_first_migration() {
            // The channel lives as long as `self`.
            let _ = self.events.watch().wait_for(|view| view.required_version > 0).await;
        }
    }

    /// Waits until a change or a gap follows a reader's `position`.
    pub(crate) async fn news_after(&self, position: Position) {
        let mut view = self.events.watch();
        let mut backfill = self.feed.backfill();
        while !self.feed.has_news(position) {
            // Neither channel closes.
            tokio::select! {
                _ = view.changed() => {}
                _ = backfill.changed() => {}
            }
        }
    }

    /// Why the node is not ready, beside what its Raft knows.
    pub(crate) fn not_ready(&self) -> Option<String> {
        let awaits_changes = self.home.as_ref().is_some_and(|home| home.awaits_changes.load(Ordering::Relaxed));
        (awaits_changes || self.feed.backfill().borrow().is_due())
            .then(|| "it has yet to fetch the changes that other members keep".to_owned())
    }

    /// For the node's status.
    pub(crate) fn metrics(&self) -> BTreeMap<String, u64> {
        self.counters().into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        let home = self.home.as_ref();
        let version = home.map_or(self.version, |home| home.version);
        let required = home.map_or_else(|| self.events.required_version(), |home| home.required_version.get());
        let mut counters = vec![(APP_VERSION, version.into()), (APP_REQUIRED_VERSION, required.into())];
        if home.is_some() {
            counters.push((MAP_VERSION, self.version.into()));
            counters.push((REQUIRED_MAP_VERSION, self.events.required_version().into()));
            counters.extend(self.shard_count.map(|count| (SHARD_COUNT, count.into())));
            counters.extend(self.stored_shard_count.get().map(|count| (STORED_SHARD_COUNT, (*count).into())));
        }
        if self.clock.is_used {
            counters.extend([(APP_USES_TIME, 1), (APP_REQUIRES_TIME, self.clock.is_on().into())]);
        }
        if self.clock.is_used || self.clock.jumps.get().is_some() {
            counters.extend(self.clock.counters());
        }
        counters.extend(self.feed.complete_through().map(|index| (APP_CHANGES_THROUGH, index.0)));
        counters.extend(self.checksums.counters());
        counters.extend(self.own_address.as_ref().map(|address| (OWN_ADDRESS, address_crc(address).into())));
        let restored_term = self.restored_term.load(Ordering::Relaxed);
        if restored_term > 0 {
            counters.push((RESTORED_TERM, restored_term));
        }
        if self.work.is_at(Work::Restore) {
            counters.push((APP_RESTORING, 1));
        }
        counters
    }
}

/// The value of [`OWN_ADDRESS`] for this address.
pub(crate) fn address_crc(address: &str) -> u32 {
    crc32c::crc32c(address.as_bytes())
}
