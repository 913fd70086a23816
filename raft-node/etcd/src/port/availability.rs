//! Decides whether the port is open.
//!
//! etcd's clients stay with a node as long as it takes their connections. So one that cannot serve closes its port,
//! provided that other nodes can do better: one that merely has no majority stays, and so do all when all disks pause.
//!
//! Nothing here touches the disk, or waits for a thread that does.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_core::{LogIndex, Status, Term};
use raft_node_api::protocol::NodeStatus;
use raft_node_kv::service::KvService;
use raft_node_runtime::cluster::status;
use raft_node_runtime::repair::Repair;
use raft_node_runtime::{Raft, RequestError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::api::Node;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_millis(200);
/// The same while the port is open, and the node has a leader and waits for nothing.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The node's loop is blocked if it gives no status in so many intervals.
const BLOCKED_AFTER: usize = 50;
/// How long a node is without a leader or without progress before it asks the others, and the time between two rounds.
const ASK_AFTER: Duration = Duration::from_secs(1);
/// How long they get for their answers.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the others must have been ahead of a node that waits for a write to its log.
const LOG_HANGS_AFTER: Duration = Duration::from_secs(4);
/// The same for one that waits for its store. That is longer, because one large entry can take seconds.
const STORE_HANGS_AFTER: Duration = Duration::from_secs(10);

/// Why the port is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error("the node is starting")]
    Starting,
    #[error("the data are restored, and no leader has raised their revision yet")]
    Restored,
    #[error("the node is no member of the cluster: it was removed, or waits to be added")]
    NoMember,
    #[error("the node is being repaired")]
    Repair,
    #[error("the node applies nothing while the others do: its disk hangs, or it waits for a snapshot")]
    Stalled,
    #[error("the node does not answer")]
    Blocked,
}

fn is_barred(standing: &raft_node_runtime::Standing) -> bool {
    standing.barred.is_some() || standing.kept_out_by.is_some()
}

/// Keeps `verdict` up to date until the node stops.
pub(crate) async fn follow(node: Arc<Node>, verdict: watch::Sender<Option<Unavailable>>) {
    let publish = |new| verdict.send_if_modified(|old| std::mem::replace(old, new) != new);
    let raft = node.kv_service.raft();
    let mut availability = Availability::default();
    hear_before_opening(&node.kv_service, &mut availability).await;
    let (mut state, mut standing) = (raft.watch(), raft.standing());
    let mut asked_at = None::<Instant>;
    while let Ok(status) = own_status(raft, || publish(Some(Unavailable::Blocked))).await {
        let now = Instant::now();
        let own = Own {
            is_barred: is_barred(&raft.standing().borrow()),
            is_in_repair: node.repair.as_ref().is_some_and(Repair::is_running),
            awaits_raise: node.kv_service.progress().awaits_raise(),
            gets_snapshot: !raft.metrics().snapshots.snapshot().incoming.is_empty(),
            status,
        };
        let unavailable = availability.judge(&own, now);
        publish(unavailable);
        if availability.needs_others(now) && asked_at.is_none_or(|at| now >= at + ASK_AFTER) {
            let others = ask_others(&node.kv_service).await;
            availability.hear(&own.status, &others, Instant::now());
            asked_at = Some(now);
        } else {
            let is_idle = unavailable.is_none() && own.status.leader.is_some() && !own.is_waiting();
            tokio::select! {
                () = sleep(if is_idle { IDLE_INTERVAL } else { INTERVAL }) => {}
                Ok(()) = state.changed() => {}
                Ok(()) = standing.changed() => {}
            }
        }
    }
}

/// A node that has run before may have been removed since. So it waits for a leader, or for the word of the others.
async fn hear_before_opening(kv_service: &KvService, availability: &mut Availability) {
    let raft = kv_service.raft();
    let Some(own) = raft.status().await.ok().filter(|own| own.last_log.index > LogIndex::ZERO) else { return };
    let mut leader = raft.leader();
    tokio::select! {
        _ = async { leader.wait_for(Option::is_some).await.is_ok() } => {}
        others = ask_others(kv_service) => availability.hear(&own, &others, Instant::now()),
    }
}

/// Calls `blocked` if the status takes long. It counts intervals, so that a pause of the whole process counts as one.
async fn own_status(raft: &Raft, blocked: impl FnOnce() -> bool) -> Result<Status, RequestError> {
    let mut status = pin!(raft.status());
    for _ in 0..BLOCKED_AFTER {
        if let Ok(status) = timeout(INTERVAL, &mut status).await {
            return status;
        }
    }
    blocked();
    status.await
}

/// The statuses of the other nodes that answer. They also answer a node that is no member.
async fn ask_others(kv_service: &KvService) -> Vec<Peer> {
    let (raft, forwarder) = (kv_service.raft(), kv_service.forwarder());
    let others: Vec<_> = raft.addresses().borrow().keys().copied().filter(|id| *id != raft.id()).collect();
    let end = Instant::now() + ASK_TIMEOUT;
    let answers = join_all(others.iter().map(|id| status::fetch(&forwarder, *id, end))).await;
    let decode = |status: NodeStatus| {
        // A node that has yet to join knows nothing.
        if status.members.is_empty() {
            return None;
        }
        Some(Peer {
            leads_in: (status.leader == Some(status.node)).then_some(Term(status.term)),
            last: LogIndex(status.last_index),
            committed: LogIndex(status.commit_index),
            applied: LogIndex(status.applied_index),
            membership_index: LogIndex(status.membership_index),
            our_identity: status.members.get(&raft.id()).map(|member| member.identity),
        })
    };
    answers.into_iter().flatten().filter_map(decode).collect()
}

/// What this node knows of itself.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Own {
    status: Status,
    /// See [`Standing::barred`](raft_node_runtime::Standing::barred).
    is_barred: bool,
    is_in_repair: bool,
    /// See [`Marks::awaits_raise`](raft_node_kv::commands::Marks::awaits_raise).
    awaits_raise: bool,
    gets_snapshot: bool,
}

impl Own {
    fn is_member(&self) -> bool {
        let Status { id, identity, membership, last_log, .. } = &self.status;
        // An initial voter that has lost its disk takes itself for a member.
        let has_lost_disk = self.is_barred && last_log.index == LogIndex::ZERO;
        membership.contains(*id) && membership.identity(*id) == *identity && !has_lost_disk
    }

    /// Whether it waits for its log, its store or a snapshot.
    fn is_waiting(&self) -> bool {
        let Status { writing_for, is_restoring, applied_index, commit_index, durable_index, .. } = self.status;
        writing_for.is_some() || applied_index < commit_index.min(durable_index) || is_restoring || self.gets_snapshot
    }
}

/// What another node has said of itself.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// Its term, if it leads.
    leads_in: Option<Term>,
    last: LogIndex,
    committed: LogIndex,
    applied: LogIndex,
    membership_index: LogIndex,
    /// The identity that this node's id has in that membership, if it is in it.
    our_identity: Option<u64>,
}

impl Peer {
    /// A peer that is behind may not have heard yet that this node was added, so its word does not count.
    fn has_removed(&self, own: &Status) -> bool {
        let is_newer = self.membership_index > own.membership_index;
        // After a `recover` the indexes of two logs say nothing.
        let leads_later = self.leads_in.is_some_and(|term| term > own.last_log.term);
        let is_committed = self.committed >= self.membership_index;
        self.our_identity != Some(own.identity) && is_committed && (is_newer || leads_later)
    }
}

/// A time in which the node has been waiting, and has applied nothing.
#[derive(Clone, Copy, Debug)]
struct Stall {
    applied: LogIndex,
    since: Instant,
    /// The highest index that was committed when the others were last asked.
    committed: Option<LogIndex>,
    ahead: Option<Ahead>,
}

/// Since when the others are ahead of this node and go on, and what they had applied when they were last asked.
#[derive(Clone, Copy, Debug)]
struct Ahead {
    since: Instant,
    heard_at: Instant,
    applied: LogIndex,
}

/// The rules. No I/O.
#[derive(Debug, Default)]
struct Availability {
    leaderless_since: Option<Instant>,
    /// Another node has said that this one was removed.
    is_removed: bool,
    /// The node has been no member, and has not yet applied the entry that adds it.
    is_joining: bool,
    stall: Option<Stall>,
    /// After a stall that has closed the port: what the node is to apply before that opens.
    catch_up_to: Option<LogIndex>,
}

impl Availability {
    fn judge(&mut self, own: &Own, now: Instant) -> Option<Unavailable> {
        let status = &own.status;
        self.leaderless_since = status.leader.is_none().then(|| self.leaderless_since.unwrap_or(now));
        self.is_removed &= status.leader.is_none();
        self.is_joining = !own.is_member() || self.is_joining && status.applied_index < status.membership_index;
        self.follow_stall(own, now);
        if own.is_in_repair {
            Some(Unavailable::Repair)
        } else if self.is_joining || self.is_removed {
            Some(Unavailable::NoMember)
        } else if own.awaits_raise {
            Some(Unavailable::Restored)
        } else {
            self.catch_up_to.map(|_| Unavailable::Stalled)
        }
    }

    fn follow_stall(&mut self, own: &Own, now: Instant) {
        let applied = own.status.applied_index;
        self.stall.take_if(|stall| stall.applied != applied || !own.is_waiting());
        self.catch_up_to.take_if(|goal| applied >= *goal || !own.is_waiting());
        if !own.is_waiting() {
            return;
        }
        let stall = self.stall.get_or_insert(Stall { applied, since: now, committed: None, ahead: None });
        let waits_for_log = own.status.writing_for.is_some_and(|time| time >= LOG_HANGS_AFTER);
        let limit = if waits_for_log { LOG_HANGS_AFTER } else { STORE_HANGS_AFTER };
        if let Some(ahead) = stall.ahead.filter(|ahead| ahead.heard_at >= ahead.since + limit) {
            self.catch_up_to = Some(ahead.applied);
        }
    }

    /// Whether the verdict may depend on what the other nodes say.
    fn needs_others(&self, now: Instant) -> bool {
        let has_lasted = |since: Instant| now >= since + ASK_AFTER;
        let is_leaderless = self.leaderless_since.is_some_and(has_lasted);
        let is_stalled = self.stall.is_some_and(|stall| has_lasted(stall.since));
        !self.is_joining && !self.is_removed && (is_leaderless || is_stalled)
    }

    fn hear(&mut self, own: &Status, others: &[Peer], now: Instant) {
        self.is_removed |= others.iter().any(|peer| peer.has_removed(own));
        let Some(stall) = &mut self.stall else { return };
        // When all disks pause, one node may be a few entries ahead. But then its next entries wait, too.
        let goes_on =
            |peer: &&Peer| peer.committed >= peer.last || stall.committed.is_some_and(|before| peer.committed > before);
        let furthest = others.iter().filter(goes_on).map(|peer| peer.applied).max();
        let since = stall.ahead.map_or(now, |ahead| ahead.since);
        stall.ahead = furthest.filter(|it| *it > stall.applied).map(|applied| Ahead { since, heard_at: now, applied });
        stall.committed = others.iter().map(|peer| peer.committed).max();
    }
}

#[cfg(test)]
mod tests;
