//! Many groups on each node under random faults. (In the swarm, a server has a single group.)

use std::panic::catch_unwind;
use std::time::Duration;

use raft_core::{Config, Instant, NodeId};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::cluster::{Cluster, FAR, MIB, Node, RATE};

/// Things that happen in a run.
const EVENTS: usize = 60;

/// Groups differ in all that the budgets look at.
fn mixed(group: u64, config: &mut Config) {
    if config.id != NodeId(1) {
        config.election_timeout = Duration::from_millis(900);
    }
    config.quiesce_after = group.is_multiple_of(2).then(|| config.heartbeat_interval * 2);
    config.early_election = group.is_multiple_of(3);
    config.catch_up_bytes_per_second = [RATE, RATE, RATE, RATE / 8, usize::MAX][group as usize % 5];
    config.max_inflight_bytes = [4 * MIB, 4 * MIB, MIB / 4][group as usize / 2 % 3];
    config.max_cached_bytes = 4 * MIB;
}

struct Run {
    cluster: Cluster,
    groups: u64,
    dice: SmallRng,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut dice = SmallRng::seed_from_u64(seed);
        let (nodes, groups) = (if dice.random() { 3 } else { 5 }, dice.random_range(2..=12));
        Run { cluster: Cluster::of(nodes, groups, RATE, mixed), groups, dice }
    }

    fn happen(&mut self) {
        let Run { cluster, groups, dice } = self;
        let group = dice.random_range(1..=*groups);
        let node = if dice.random() { FAR } else { dice.random_range(0..cluster.nodes.len()) };
        match dice.random_range(0..16) {
            0..5 => cluster.write(group, 4 << dice.random_range(0..10)),
            5 => (1..=*groups).for_each(|group| cluster.write(group, 256)),
            6..8 => cluster.set_away(node, true),
            8..10 => (0..cluster.nodes.len()).for_each(|node| cluster.set_away(node, false)),
            // Its links stay up, as when a node closes one group.
            10 => cluster.member(node, group).is_away = true,
            11..14 => _ = cluster.transfer(group, dice.random_range(0..cluster.nodes.len())),
            14 => cluster.capacity = [RATE / 4, RATE, 50 * RATE][dice.random_range(0..3)],
            _ => {
                let leader = cluster.member(cluster.leader(group), group);
                leader.driver.suspend_throttle(dice.random());
                leader.inbox.push(raft_core::Input::Wake);
            }
        }
        for _ in 0..1 << dice.random_range(0..12) {
            cluster.tick();
            cluster.nodes.iter().for_each(Node::check_invariants);
        }
    }

    /// Whether every group has a leader, and all its members have its whole log and know that it is committed.
    fn agrees(cluster: &mut Cluster, groups: u64) -> bool {
        (1..=groups).all(|group| {
            let leader = cluster.member(cluster.leader(group), group).driver.core();
            let (leads, last) = (leader.is_leader(), leader.last_index());
            leads
                && (0..cluster.nodes.len()).all(|node| {
                    let member = cluster.member(node, group);
                    member.last_index() == last && member.driver.core().commit_index() == last
                })
        })
    }

    /// Ends the faults. All members catch up, and the budgets keep nothing.
    fn recover(&mut self) {
        let Run { cluster, groups, .. } = self;
        (0..cluster.nodes.len()).for_each(|node| cluster.set_away(node, false));
        cluster.until(|cluster| {
            cluster.nodes.iter().for_each(Node::check_invariants);
            Run::agrees(cluster, *groups)
        });
        cluster.pass(1000);
        for node in &cluster.nodes {
            assert_eq!((node.budgets.cached_bytes(), node.budgets.deadline()), (0, Instant::NEVER));
        }
    }
}

pub(super) fn run_first(seeds: u64) {
    for seed in 0..seeds {
        let outcome = catch_unwind(|| {
            let mut run = Run::new(seed);
            (0..EVENTS).for_each(|_| run.happen());
            run.recover();
        });
        assert!(outcome.is_ok(), "seed {seed}");
    }
}

#[test]
fn budgets_hold_their_invariants_and_every_member_catches_up() {
    run_first(crate::simulation::swarm::seeds(8).div_ceil(4));
}
