//! Node 1 leads the groups with odd numbers and node 2 the others, so both send to node 3 when it is back.

use std::time::Duration;

use raft_core::NodeId;

use super::{Cluster, FAR, MIB, RATE};

/// Node 3 is still away. It has missed so many KiB in each group of node 1, and in each of node 2.
fn after_absence(groups: u64, capacity: usize, kib: [usize; 2]) -> Cluster {
    let mut cluster = Cluster::new(groups, capacity, |group, config| {
        let stands = config.id == NodeId(2 - group % 2);
        config.election_timeout = if stands { Duration::from_millis(400) } else { Duration::from_hours(1) };
    });
    cluster.set_away(FAR, true);
    (1..=groups).for_each(|group| cluster.write(group, kib[1 - group as usize % 2]));
    cluster.pass(1000);
    cluster
}

/// The rate at which node 3 gets these MiB, as a multiple of the configured one.
fn rate(mib: usize, seconds: f64) -> f64 {
    (mib * MIB) as f64 / seconds / RATE as f64
}

#[test]
fn two_leaders_together_send_at_the_rate_of_one() {
    for (groups, kib) in [(2, 24 << 10), (48, 1 << 10), (384, 128)] {
        let mut cluster = after_absence(groups, 1_000_000_000, [kib; 2]);
        cluster.set_away(FAR, false);
        let rate = rate(48, cluster.catch_up(groups));
        assert!((0.85..1.05).contains(&rate), "{groups} groups: {rate} times the rate");
    }
}

/// Twice the rate would fill this link.
#[test]
fn two_leaders_leave_no_queue_on_a_link_that_carries_the_rate() {
    let mut cluster = after_absence(48, 25_000_000, [1 << 10; 2]);
    cluster.set_away(FAR, false);
    cluster.catch_up(48);
    assert!(cluster.wait(0.99) < 2.7, "{} ms", cluster.wait(0.99));
}

#[test]
fn a_leader_sends_at_the_whole_rate_once_the_other_is_done() {
    let mut cluster = after_absence(48, 1_000_000_000, [3 << 10, 512]);
    cluster.set_away(FAR, false);
    let rate = rate(84, cluster.catch_up(48));
    assert!((0.8..1.05).contains(&rate), "{rate} times the rate");
}

#[test]
fn a_leader_whose_followers_keep_up_takes_no_share() {
    let mut cluster = after_absence(48, 1_000_000_000, [2 << 10, 0]);
    cluster.set_away(FAR, false);
    let mut groups = (2..=48).step_by(2).cycle();
    let seconds = cluster.until(|cluster| {
        cluster.propose_bytes(groups.next().expect("a cycle"), b"small");
        (1..=48).step_by(2).all(|group| cluster.has_all(group))
    });
    assert!(rate(48, seconds) > 0.85, "{seconds} s");
}

#[test]
fn a_leader_that_does_not_reach_the_node_takes_no_share() {
    let mut cluster = after_absence(48, 1_000_000_000, [2 << 10; 2]);
    cluster.set_away(FAR, false);
    (2..=48).step_by(2).for_each(|group| cluster.member(FAR, group).is_away = true);
    let seconds = cluster.until(|cluster| (1..=48).step_by(2).all(|group| cluster.has_all(group)));
    assert!(rate(48, seconds) > 0.85, "{seconds} s");
}
