//! Watches, leases and a lock of the etcd API under faults. Its reads and writes are part of [the load](crate::clients).
//!
//! `watchers` and `owners` are the clients. `events`, `leases` and `locks` check what they were told.

mod events;
mod leases;
mod locks;
mod owners;
mod shared;
mod watchers;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use raft_core::sim::schedule::Dice;
use raft_node_etcd_proto::etcdserverpb::LeaseLeasesRequest;
use raft_node_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(crate) use self::shared::Counts;
use self::shared::{PATIENCE, Shared};
use self::watchers::Habit;
use crate::api::Connection;
use crate::history::History;

/// Clients that own leases, and compete for the lock.
const OWNERS: usize = 5;
/// Time limit for whatever is waited for while there are no faults.
const WITHIN: Duration = Duration::from_mins(1);
/// Pause between two looks at what is waited for.
const PAUSE: Duration = Duration::from_millis(100);

/// The running clients.
pub(crate) struct Clients {
    shared: Arc<Shared>,
    connection: Connection,
    writers: JoinSet<()>,
    watchers: JoinSet<()>,
}

impl Clients {
    /// Waits until the API serves, and starts the clients. Their times count from `origin`.
    pub(crate) async fn start(nodes: Vec<SocketAddr>, origin: Instant, seed: u64) -> Result<Clients> {
        let shared = Arc::new(Shared { origin, nodes, state: parking_lot::Mutex::default() });
        let mut seeds = Dice::new(seed, 7);
        let mut dice = || Dice::new(seeds.number(), 0);
        let mut connection = shared.connection(&mut dice(), PATIENCE);
        let first = revision(&shared, &mut connection).await?;
        let (mut writers, mut watchers) = (JoinSet::new(), JoinSet::new());
        let staying = shared.nodes.iter().map(|node| (Habit::Stays(*node), ""));
        let others =
            [(Habit::Moves, ""), (Habit::Moves, "key-1"), (Habit::Moves, owners::LOCK_KEYS), (Habit::Lags, "")];
        for (habit, prefix) in staying.chain(others) {
            watchers.spawn(watchers::watch(shared.clone(), dice(), habit, prefix, first));
        }
        writers.spawn(watchers::compact(shared.clone(), dice(), first));
        for _ in 0..OWNERS {
            writers.spawn(owners::own(shared.clone(), dice()));
        }
        Ok(Clients { shared, connection, writers, watchers })
    }

    /// The faults are over. From the first call on, leases have a deadline.
    pub(crate) fn healed(&self) -> Duration {
        *self.shared.state.lock().healed.get_or_insert(self.shared.now())
    }

    /// Waits until something of every kind has happened, which on a slow machine may be only after the faults.
    pub(crate) async fn linger(&self) {
        let begin = Instant::now();
        while self.counts().named().iter().any(|(_, count)| *count == 0) && begin.elapsed() < WITHIN {
            sleep(PAUSE).await;
        }
    }

    fn counts(&self) -> Counts {
        let state = self.shared.state.lock();
        Counts { handovers: locks::handovers(&state.holds), ..state.counts }
    }

    /// Stops the clients, after all other writers. `history` is what those were told, in `operations` through this API.
    pub(crate) async fn finish(mut self, history: &History, operations: u64, violations: &mut Vec<String>) -> Counts {
        let healed = self.healed();
        self.shared.state.lock().stop = true;
        let ended = self.end().await;
        let (counts, state) = (self.counts(), &mut *self.shared.state.lock());
        let written =
            history.writes().map(|(key, seen)| (seen.revision.cast_signed(), key.to_owned(), Some(seen.value)));
        state.changes.extend(written);
        let watches = state.watches.iter().map(|watch| watch.check(&state.changes).context("a watch"));
        let checks = watches.chain(state.leases.iter().map(|lease| lease.check(healed))).chain([ended]);
        violations.append(&mut state.violations);
        violations.extend(checks.filter_map(Result::err).map(|error| format!("{error:#}")));
        violations.extend(locks::check(&state.holds));
        Counts { operations, ..counts }
    }

    /// Waits until no lease is left, and all watches have reached the last revision.
    async fn end(&mut self) -> Result<()> {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(owners::LONGEST_TTL) + leases::GRACE;
        join(&mut self.writers).await?;
        // This includes the leases whose grant had no answer.
        let none_left = async {
            loop {
                let send = |channel, request| async { LeaseClient::new(channel).lease_leases(request).await };
                let outcome = self.connection.call(LeaseLeasesRequest {}, send).await;
                if self.shared.answer("LeaseLeases", outcome).is_some_and(|list| list.leases.is_empty()) {
                    break;
                }
                sleep(PAUSE).await;
            }
        };
        tokio::time::timeout_at(deadline, none_left).await.context("leases are left that nobody renews")?;
        let last = revision(&self.shared, &mut self.connection).await?;
        self.shared.state.lock().last = Some(last);
        timeout(WITHIN, join(&mut self.watchers)).await.with_context(|| format!("a watch does not reach {last}"))?
    }
}

async fn join(clients: &mut JoinSet<()>) -> Result<()> {
    while let Some(ended) = clients.join_next().await {
        ended.context("a client has failed")?;
    }
    Ok(())
}

/// Asks for the present revision until a node answers.
async fn revision(shared: &Shared, connection: &mut Connection) -> Result<i64> {
    let answered = async {
        loop {
            if let Some(revision) = shared.answer("Range", connection.revision().await) {
                return revision;
            }
        }
    };
    let last_error = || shared.state.lock().violations.last().cloned().unwrap_or("no error but timeouts".to_owned());
    timeout(WITHIN, answered).await.with_context(|| format!("the etcd API does not answer ({})", last_error()))
}
