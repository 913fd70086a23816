//! Finds the shards that are in trouble. It reads the map, the connections, the channels of the copies, and the
//! [conditions](Condition) of the other nodes, and so wakes no shard that sleeps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use raft_core::{GroupId, NodeId, Role};
use raft_node_api::ShardId;
use raft_node_replica::Replicated;
use raft_node_runtime::cluster::trouble::{FailureKind, Trouble};

use crate::condition::{self, Condition, Defect, Defects};
use crate::copies::CopyState;
use crate::follow::Follower;
use crate::host::{Host, Known};
use crate::map::{Map, ShardEntry};
use crate::outdated::{self, Outdated};
use crate::placement::is_moving;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An election takes less.
const NO_LEADER_AFTER: Duration = Duration::from_secs(5);
/// A start takes less, and so does an election in the home group.
const NO_MAP_AFTER: Duration = Duration::from_secs(5);
/// Most nodes that are asked for their condition in one interval. Larger clusters are asked in turns.
const ASKED_AT_A_TIME: usize = 8;
const STUCK_AFTER: Duration = Duration::from_mins(10);

/// The result of one check.
#[derive(Default)]
#[cfg_attr(not(feature = "monitoring"), allow(dead_code))]
pub(crate) struct Findings {
    pub(crate) troubles: Vec<(ShardId, Trouble)>,
    failures: BTreeMap<ShardId, FailureKind>,
    copies: usize,
    leaders: usize,
}

/// Since when each shard has been in some state, without a break.
#[derive(Default)]
struct Lasting {
    before: BTreeMap<ShardId, Instant>,
    now: BTreeMap<ShardId, Instant>,
}

impl Lasting {
    /// Notes that the shard is in the state, and returns for how long.
    fn note(&mut self, shard: ShardId) -> Duration {
        let since = self.before.get(&shard).copied().unwrap_or_else(Instant::now);
        self.now.insert(shard, since);
        since.elapsed()
    }

    fn end_check(&mut self) {
        self.before = std::mem::take(&mut self.now);
    }
}

/// Checks the shards until the node stops, and shows the monitor what it finds.
pub(crate) fn watch<A: Replicated>(host: Arc<Host<A>>, follower: &Arc<Follower<A>>) -> Arc<Mutex<Findings>> {
    let findings = Arc::new(Mutex::new(Findings::default()));
    #[cfg(feature = "monitoring")]
    if let Some(monitoring) = host.groups.monitoring() {
        monitoring.findings().add_shards(Arc::new(monitored::Monitored {
            host: Arc::downgrade(&host),
            follower: Arc::downgrade(follower),
            findings: findings.clone(),
        }));
    }
    let defects = Arc::new(Mutex::default());
    condition::answer_queries(&host, defects.clone());
    let conditions = Arc::new(Mutex::default());
    host.spawn(ask_nodes(host.clone(), conditions.clone()));
    let outdated = outdated::watch(host.clone());
    let published = findings.clone();
    let follower = follower.clone();
    host.clone().spawn(async move {
        let started = Instant::now();
        let (mut leaderless, mut moving) = (Lasting::default(), Lasting::default());
        loop {
            let Known { map, is_confirmed } = host.known.borrow().clone();
            if is_confirmed {
                let own = host.defects(&map);
                defects.lock().clone_from(&own);
                let nodes = Nodes::of(&host, own, &conditions.lock());
                let mut found = check(&host, &map, &nodes, &outdated.lock(), &mut leaderless, &mut moving);
                let is_removed = !host.home.raft().watch().borrow().membership.contains(host.own.id);
                if is_removed || follower.behind_for() >= NO_MAP_AFTER {
                    distrust_map(&host, &mut found);
                }
                *published.lock() = found;
            } else if started.elapsed() >= NO_MAP_AFTER {
                *published.lock() = without_map(&host);
            }
            leaderless.end_check();
            moving.end_check();
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    });
    findings
}

/// Keeps the `conditions` of the connected nodes up to date.
async fn ask_nodes<A: Replicated>(host: Arc<Host<A>>, conditions: Arc<Mutex<Conditions>>) {
    loop {
        let others: Vec<_> = host.connected().into_iter().filter(|id| *id != host.own.id).collect();
        conditions.lock().retain(|id, _| others.contains(id));
        let ask = async |node: NodeId| {
            if let Ok(condition) = host.condition_of(node, None).await {
                conditions.lock().insert(node, Arc::new(condition));
            }
        };
        for turn in others.chunks(ASKED_AT_A_TIME) {
            tokio::join!(join_all(turn.iter().copied().map(&ask)), tokio::time::sleep(CHECK_INTERVAL));
        }
        if others.is_empty() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

type Conditions = BTreeMap<NodeId, Arc<Condition>>;

/// The nodes that can run copies, as far as this node knows, each with the copies that it does not run.
struct Nodes(BTreeMap<NodeId, Defects>);

/// Whether the vote of a node counts in a shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Vote {
    Counts,
    /// The copy may run again.
    Absent,
    /// The copy's data are gone.
    Lost,
}

impl Nodes {
    fn of<A: Replicated>(host: &Host<A>, own: Defects, conditions: &Conditions) -> Self {
        let others = host.connected().into_iter().filter_map(|id| match conditions.get(&id) {
            Some(condition) => condition.has_map.then(|| (id, condition.defects.clone())),
            None => Some((id, Defects::new())),
        });
        Nodes(others.chain([(host.own.id, own)]).collect())
    }

    fn runs(&self, map: &Map, node: NodeId) -> bool {
        self.0.contains_key(&node) && map.disk(node).is_some()
    }

    fn vote(&self, map: &Map, group: GroupId, voter: NodeId) -> Vote {
        match self.0.get(&voter).map(|defects| defects.get(&group)) {
            _ if map.disk(voter).is_none() => Vote::Lost,
            Some(Some(Defect::Empty)) => Vote::Lost,
            None | Some(Some(Defect::Failed)) => Vote::Absent,
            Some(None) => Vote::Counts,
        }
    }
}

fn without_map<A: Replicated>(host: &Host<A>) -> Findings {
    let waiting = host.copies.all().into_iter().filter(|(_, state)| !matches!(state, CopyState::SetAside));
    let shards: BTreeSet<_> = waiting.filter_map(|(group, _)| Some(ShardId::of(group)?.0)).collect();
    Findings { troubles: shards.into_iter().map(|shard| (shard, Trouble::NoMap)).collect(), ..Findings::default() }
}

/// Replaces what an outdated map says of the shards, whose remedies would mislead at a node that was removed.
fn distrust_map<A: Replicated>(host: &Host<A>, found: &mut Findings) {
    let shards: BTreeSet<_> =
        host.copies.all().into_iter().filter_map(|(group, _)| Some(ShardId::of(group)?.0)).collect();
    found.troubles.retain(|(_, trouble)| trouble.is_local());
    found.troubles.extend(shards.into_iter().map(|shard| (shard, Trouble::NoMap)));
    found.troubles.sort_by_key(|(shard, trouble)| (trouble.rank(), *shard));
}

fn check<A: Replicated>(
    host: &Host<A>,
    map: &Map,
    nodes: &Nodes,
    outdated: &[Outdated],
    leaderless: &mut Lasting,
    moving: &mut Lasting,
) -> Findings {
    let mut found = Findings::default();
    for (shard, entry) in map.shards.iter() {
        let moving_for = if is_moving(map, entry) { Some(moving.note(*shard)) } else { None };
        found.troubles.extend(of_voters(map, *shard, entry, nodes, moving_for).map(|trouble| (*shard, trouble)));
    }
    found.troubles.extend(outdated.iter().filter_map(|outdated| outdated.trouble(map)));
    for (group, state) in host.copies.all() {
        let Some((shard, _)) = ShardId::of(group) else { continue };
        let mut add = |trouble| found.troubles.push((shard, trouble));
        if map.lacks(group) && matches!(state, CopyState::Open(_) | CopyState::Failed(..)) {
            add(Trouble::Unlisted);
        }
        match state {
            CopyState::Opening => {}
            CopyState::Failed(kind, why) => {
                add(Trouble::Failed(why));
                found.failures.insert(shard, kind);
            }
            CopyState::SetAside => add(Trouble::SetAside),
            CopyState::Open(copy) => {
                let state = copy.raft().watch().borrow().clone();
                // A new copy hears of no leader until it is added.
                let is_voter = || match map.shards.get(&shard) {
                    Some(entry) => entry.voters().contains(&host.own.id),
                    None => state.membership.is_voter(host.own.id),
                };
                if state.leader.is_none() && is_voter() && leaderless.note(shard) >= NO_LEADER_AFTER {
                    add(Trouble::NoLeader);
                }
                if let Some(why) = copy.raft().metrics().snapshots.damage() {
                    add(Trouble::DamagedSnapshot(why.to_owned()));
                }
                found.copies += 1;
                found.leaders += usize::from(state.role == Role::Leader);
            }
        }
    }
    found.troubles.sort_by_key(|(shard, trouble)| (trouble.rank(), *shard));
    found
}

/// The worst that the map and the `nodes` say of a shard.
fn of_voters(
    map: &Map,
    shard: ShardId,
    entry: &ShardEntry,
    nodes: &Nodes,
    moving_for: Option<Duration>,
) -> Option<Trouble> {
    let vote = |node: &NodeId| nodes.vote(map, shard.group(entry.generation), *node);
    let voters = entry.voters();
    // A generation that has not served yet leaves all commands in the copies that were set aside.
    let has_older_copies = (1..entry.generation).contains(&entry.last_served());
    let learners = entry.members.iter().flat_map(|members| &members.learners);
    if !has_older_copies && voters.iter().chain(learners).all(|node| vote(node) == Vote::Lost) {
        return Some(Trouble::NoCopies);
    }
    let missing: Vec<_> = voters.iter().copied().filter(|node| vote(node) != Vote::Counts).collect();
    let running = voters.len() - missing.len();
    if running <= voters.len() / 2 {
        return Some(Trouble::NoMajority { missing });
    }
    if running < entry.wanted.len() && !entry.is_filling {
        return Some(Trouble::TooFewCopies { running, wanted: entry.wanted.len() });
    }
    let is_stuck =
        !entry.wanted.iter().all(|node| nodes.runs(map, *node)) || moving_for.is_some_and(|time| time >= STUCK_AFTER);
    is_stuck.then(|| Trouble::StuckMove { wanted: entry.wanted.clone() })
}

#[cfg(feature = "monitoring")]
mod monitored {
    use std::sync::Weak;

    use raft_node_cluster::monitoring::{Overview, Shards};

    use super::{Arc, Findings, Follower, Host, Mutex, Replicated};

    /// The node owns its monitor, so this must not own the node.
    pub(super) struct Monitored<A> {
        pub(super) host: Weak<Host<A>>,
        pub(super) follower: Weak<Follower<A>>,
        pub(super) findings: Arc<Mutex<Findings>>,
    }

    impl<A: Replicated> Shards for Monitored<A> {
        fn overview(&self) -> Overview {
            let shards = self.host.upgrade().map_or(0, |host| host.map().shards.len());
            let findings = self.findings.lock();
            let mut overview = Overview::of(&findings.troubles, &findings.failures);
            overview.shards = shards;
            overview.copies = findings.copies;
            overview.leaders = findings.leaders;
            overview
        }

        fn set_fit_to_lead(&self, is_fit: bool) {
            if let Some(follower) = self.follower.upgrade() {
                follower.set_fit_to_lead(is_fit);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::{SHARD, after, create, ids, lose, renew, report, with_nodes};

    #[test]
    fn a_voter_counts_only_if_its_copy_runs() {
        let no_majority = |missing: &[u64]| Some(Trouble::NoMajority { missing: ids(missing) });
        // The commands, the nodes that are down, those with a failed copy, and those with an empty one.
        let cases: [(_, &[u64], &[u64], &[u64], _); _] = [
            (vec![], &[], &[], &[], None),
            (vec![], &[], &[3], &[], Some(Trouble::TooFewCopies { running: 2, wanted: 3 })),
            (vec![], &[1], &[], &[3], no_majority(&[1, 3])),
            (vec![], &[], &[1], &[2, 3], no_majority(&[1, 2, 3])),
            (vec![], &[1], &[], &[2, 3], no_majority(&[1, 2, 3])),
            (vec![lose(1)], &[1], &[], &[2, 3], Some(Trouble::NoCopies)),
            // The other nodes have set their copies aside.
            (vec![renew(2, 1, &[1, 2, 3]), lose(1)], &[1], &[], &[], no_majority(&[1])),
        ];
        for (commands, down, failed, empty, trouble) in cases {
            let map = after(after(with_nodes(3), [create(&[1, 2, 3]), report(1, &[1, 2, 3])]), commands);
            let entry = &map.shards[&SHARD];
            let defects = |node: u64| {
                let defect = failed.contains(&node).then_some(Defect::Failed);
                let defect = defect.or(empty.contains(&node).then_some(Defect::Empty));
                (NodeId(node), defect.map(|defect| (SHARD.group(entry.generation), defect)).into_iter().collect())
            };
            let nodes = Nodes((1..=3).filter(|node| !down.contains(node)).map(defects).collect());
            assert_eq!(of_voters(&map, SHARD, entry, &nodes, None), trouble, "{down:?}, {failed:?}, {empty:?}");
        }
    }
}
