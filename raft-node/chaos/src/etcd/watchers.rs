//! Clients that watch, and one that compacts the history under them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::{StreamExt as _, stream};
use raft_core::sim::schedule::Dice;
use raft_node_etcd_proto::etcdserverpb::kv_client::KvClient;
use raft_node_etcd_proto::etcdserverpb::watch_client::WatchClient;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{
    CompactionRequest, RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;

use super::events::Watch;
use super::shared::{PATIENCE, Shared};
use crate::api::{self, Connection, Failure};

/// The error for a revision below the compaction mark.
pub(super) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// How often a watcher asks for progress, and looks whether it is to go on.
const EVERY: Duration = Duration::from_millis(200);

/// Where a watcher watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    /// At this node while there are faults, so that each restore from a snapshot happens under a watch.
    Stays(SocketAddr),
    /// At one node after another.
    Moves,
    /// Likewise, but in between it waits until its next revision is compacted.
    Lags,
}

/// Watches the keys with `prefix` behind the revision `after`, up to the last revision of the run.
pub(super) async fn watch(shared: Arc<Shared>, mut dice: Dice, habit: Habit, prefix: &'static str, after: i64) {
    let mut watcher = Watcher { shared: &shared, prefix, watch: Watch::new(prefix, after), source: None };
    while !watcher.is_done() {
        let (node, stay) = match habit {
            Habit::Stays(node) if shared.state.lock().healed.is_none() => (node, None),
            _ => (shared.nodes[dice.pick(shared.nodes.len())], Some(dice.time(EVERY, 10 * EVERY))),
        };
        if let Err(error) = watcher.visit(node, stay).await {
            return shared.violation(&format!("the watch of {prefix:?} at {node}: {error:#}"));
        }
        sleep(dice.time(Duration::ZERO, EVERY)).await;
        while habit == Habit::Lags && watcher.can_resume() && !shared.state.lock().stop {
            sleep(EVERY).await;
        }
    }
    shared.state.lock().watches.push(watcher.watch);
}

struct Watcher<'a> {
    shared: &'a Shared,
    prefix: &'static str,
    watch: Watch,
    /// The node that sent the last event of this watch.
    source: Option<SocketAddr>,
}

impl Watcher<'_> {
    fn is_done(&self) -> bool {
        self.shared.state.lock().last.is_some_and(|last| self.watch.through >= last)
    }

    fn can_resume(&self) -> bool {
        self.shared.state.lock().compacted <= self.watch.through + 1
    }

    /// Resumes the watch at a node, until the stream ends. Leaves after `stay`, or else when the faults are over.
    async fn visit(&mut self, node: SocketAddr, stay: Option<Duration>) -> Result<()> {
        let Some(mut responses) = self.shared.answer("Watch", self.open(node).await) else { return Ok(()) };
        let (begin, mut created) = (Instant::now(), false);
        while stay.map_or_else(|| self.shared.state.lock().healed.is_none(), |stay| begin.elapsed() < stay) {
            let Ok(next) = timeout(EVERY, responses.message()).await else { continue };
            let Some(next) = self.shared.answer("Watch", next.map_err(Failure::from)) else { break };
            let Some(response) = next else { bail!("the stream ends without an error") };
            ensure!(response.created != created, "`created` does not come first, and once: {response:?}");
            created = true;
            let state = &mut *self.shared.state.lock();
            if response.canceled {
                let again = self.watch.cancel(&response, state.compacted)?;
                state.watches.push(std::mem::replace(&mut self.watch, again));
                state.counts.cancelled += 1;
                self.source = None;
                break;
            } else if !response.events.is_empty() {
                self.watch.take(&response, &mut state.changes)?;
                state.counts.events += response.events.len() as u64;
                state.counts.resumed += u64::from(self.source.replace(node).is_some_and(|source| source != node));
            } else if !response.created {
                self.watch.take(&response, &mut state.changes)?;
                state.counts.progress += 1;
            }
        }
        Ok(())
    }

    async fn open(&self, node: SocketAddr) -> Result<Streaming<WatchResponse>, Failure> {
        let RangeRequest { key, range_end, .. } = api::with_prefix(self.prefix);
        let start_revision = self.watch.through + 1;
        let create = RequestUnion::CreateRequest(WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        });
        let progress = stream::repeat(()).then(|()| sleep(EVERY));
        let progress = progress.map(|()| RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let requests = stream::iter([create]).chain(progress).map(|union| WatchRequest { request_union: Some(union) });
        let mut connection = Connection::new(&[node], Dice::new(start_revision.cast_unsigned(), 0), PATIENCE);
        let send = |channel, requests| async {
            WatchClient::new(channel).max_decoding_message_size(usize::MAX).watch(requests).await
        };
        connection.call(Box::pin(requests), send).await
    }
}

/// Compacts every few seconds: mostly up to the revision of the round before, and sometimes all there is.
pub(super) async fn compact(shared: Arc<Shared>, mut dice: Dice, mut before: i64) {
    let mut connection = shared.connection(&mut dice, PATIENCE);
    while !shared.state.lock().stop {
        sleep(dice.time(Duration::from_secs(1), Duration::from_secs(4))).await;
        let Some(now) = shared.answer("Range", connection.revision().await) else { continue };
        let revision = if dice.chance(1, 4) { now } else { before };
        before = now;
        shared.state.lock().compacted = revision;
        let request = CompactionRequest { revision, physical: dice.chance(1, 2) };
        match connection.call(request, |channel, request| async { KvClient::new(channel).compact(request).await }).await
        {
            Err(Failure::Other(error)) if error == COMPACTED => {}
            outcome => drop(shared.answer("Compact", outcome)),
        }
    }
}
