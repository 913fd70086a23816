//! What a node does for history by itself. A duty that fails tries again, so its failure is only logged.

use std::collections::VecDeque;
use std::time::Duration;

use raft_node_runtime::RaftState;
use tokio::time::{Instant, sleep};

use super::leading::{INTERVAL, Setback, SetbackLog, leading, propose};
use super::leases::{self, Expiry};
use super::members::{self, Announcement};
use super::{Done, KvService, alarm, format_5, raise, switch, until_answered};
use crate::KvStore;
use crate::commands::{Command, Phase, Progress, State, request};

/// When revisions beyond a number are compacted for the first time, and from then on how often, as in etcd.
const FIRST_COMPACTION: Duration = Duration::from_secs(5);
const COMPACT_EVERY: Duration = Duration::from_mins(5);
/// Compacted history stays for so long, for watches and reads that are under way.
const SWEEP_AFTER: Duration = Duration::from_secs(1);
/// How often a store that changes is asked whether it has blocks of keys to count, and the pause between two blocks.
const COUNT_EVERY: Duration = Duration::from_secs(1);
const COUNT_PAUSE: Duration = Duration::from_millis(1);
const WARN_EVERY: Duration = Duration::from_mins(1);

/// The settings that the duties depend on.
#[derive(Clone, Debug)]
pub struct Duties {
    /// Where this node serves etcd's API. Such a node switches history on in a cluster that it has `founded`, or that
    /// has no keys.
    pub url: Option<String>,
    /// Whether this process has begun the cluster.
    pub founded: bool,
    /// Revisions that are older are compacted.
    pub retention: Option<Duration>,
    /// All but so many revisions are compacted.
    pub kept_revisions: Option<i64>,
    /// If not, no key can be written before history is on.
    pub takes_native_clients: bool,
    pub announcement: Announcement,
    pub election_timeout: Duration,
}

impl Duties {
    pub(super) async fn run(&self, service: &KvService) {
        tokio::join!(service.flush_beyond_quota(), self.for_history(service));
    }

    async fn for_history(&self, service: &KvService) {
        let is_wanted = |now: &Progress| self.url.is_some() || now.phase != Phase::Off || now.upgrade != Phase::Off;
        if service.progress.clone().wait_for(is_wanted).await.is_err() {
            return;
        }
        tokio::join!(switch::run(self, service), self.serve(service));
    }

    async fn serve(&self, service: &KvService) {
        if service.progress.clone().wait_for(|progress| progress.phase == Phase::On).await.is_err() {
            return;
        }
        raise::run(service).await;
        // From then on the node answers stale reads, also without a majority.
        let catch_up = async { drop(until_answered(|| service.state()).await) };
        tokio::join!(
            catch_up,
            format_5::enter_for_quota(service),
            expire(service),
            sweep(service),
            count_blocks(service),
            self.keep_state(service),
            self.retain(service),
            self.keep_revisions(service),
            members::announce(service, &self.announcement),
            members::promote(service)
        );
    }

    /// Keeps this node's URL up to date in the replicated state, and the leader's alarm.
    async fn keep_state(&self, service: &KvService) {
        let mut url_log = SetbackLog::default();
        let mut alarm_log = SetbackLog::default();
        let (mut changes, mut budget) = (service.changes(), service.budget.watch());
        loop {
            let mut is_done = false;
            if let Ok(Done { value: state, .. }) = service.peek(None, request::State).await {
                let url = self.publish_url(service, &state).await;
                let alarm = alarm::update(service, &state).await;
                is_done = url.is_ok() && alarm.is_ok();
                url_log.note(url, "this node's URL is not listed yet");
                alarm_log.note(alarm, "the alarm for lack of space is not up to date");
            }
            tokio::select! {
                () = sleep(INTERVAL), if !is_done => {}
                () = changes.next(INTERVAL) => {}
                Ok(()) = budget.changed() => {}
            }
        }
    }

    async fn publish_url(&self, service: &KvService, state: &State) -> Result<(), Setback> {
        let node = service.raft().id().0;
        let url = self.url.as_deref().unwrap_or_default();
        if state.urls.get(&node).map_or("", String::as_str) != url {
            service.write(None, request::Publish { node, url: url.to_owned() }).await?;
        }
        Ok(())
    }

    /// Every node notes the revision now and then, so that a new leader knows their ages, too.
    async fn retain(&self, service: &KvService) {
        let Some(retention) = self.retention else { return };
        let mut noted = VecDeque::new();
        loop {
            noted.push_back((Instant::now(), service.progress().revision));
            sleep((retention / 10).max(INTERVAL)).await;
            let old = noted.partition_point(|(at, _)| at.elapsed() >= retention);
            if let Some((_, revision)) = noted.drain(..old).next_back()
                && revision > service.progress().compacted
                && leading(service).is_some()
            {
                compact(service, revision).await;
            }
        }
    }

    async fn keep_revisions(&self, service: &KvService) {
        let Some(kept) = self.kept_revisions else { return };
        sleep(FIRST_COMPACTION).await;
        loop {
            let revision = service.progress().revision.saturating_sub(kept);
            if revision > service.progress().compacted.max(0) && leading(service).is_some() {
                compact(service, revision).await;
            }
            sleep(COMPACT_EVERY).await;
        }
    }
}

async fn compact(service: &KvService, revision: i64) {
    if let Err(cause) = propose(service, &Command::Compact { revision }).await {
        tracing::info!(revision, %cause, "old revisions are not compacted this time");
    }
}

async fn expire(service: &KvService) {
    let mut warned = None::<Instant>;
    let mut changes = service.changes();
    loop {
        if leading(service).is_some() && service.progress().leases > 0 {
            sleep(INTERVAL).await;
        } else {
            changes.next(INTERVAL).await;
        }
        while let Some(RaftState { term, .. }) = leading(service) {
            match leases::expire(&service.leader, term).await {
                Expiry::Ended => continue,
                Expiry::NoSpace if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) => {
                    warned = Some(Instant::now());
                    tracing::warn!(
                        "leases that have expired wait for free space; if that lasts, run `raft-node history compact`"
                    );
                }
                Expiry::NoSpace | Expiry::Nothing => {}
            }
            break;
        }
    }
}

/// Has the store count its keys ahead of the lists that need the counts.
async fn count_blocks(service: &KvService) {
    let mut changes = service.changes();
    sleep(COUNT_EVERY).await;
    while let Ok(has_more) = service.raft().upkeep(KvStore::count_block).await {
        if has_more {
            sleep(COUNT_PAUSE).await;
        } else {
            changes.next(COUNT_EVERY).await;
        }
    }
}

async fn sweep(service: &KvService) {
    let (mut changes, mut swept) = (service.changes(), 0);
    loop {
        let compacted = service.progress().compacted;
        // What is removed before it is flushed never takes room on the disk.
        let pause = if service.store().is_short_of_space() { INTERVAL / 10 } else { SWEEP_AFTER };
        if compacted <= swept {
            changes.next(pause).await;
            continue;
        }
        sleep(pause).await;
        if service.sweep(compacted, service.store().is_short_of_space()).await.is_ok() {
            swept = compacted;
        }
    }
}
