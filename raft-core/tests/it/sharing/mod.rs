//! Many groups with [`Budgets`](raft_core::driver::Budgets). Here node 1 leads them all, and node 3 is behind a narrow link.

mod cluster;
mod faults;
mod full;
mod leaders;

use raft_core::{GroupId, Input, Instant, NodeId};

use self::cluster::{CACHE, Cluster, FAR, LEADER, MIB, NEAR, RATE, Tune, WINDOW};

#[test]
fn groups_together_keep_no_more_in_memory_than_their_budget() {
    let mut cluster = Cluster::new(20, RATE, |_, _| {});
    cluster.set_away(FAR, true);
    for group in 1..=20 {
        cluster.write(group, 3 << 10);
        let cached = [LEADER, NEAR].map(|node| cluster.nodes[node].budgets.cached_bytes());
        assert!(cached.iter().all(|bytes| (5 * MIB / 2..=2 * CACHE).contains(bytes)), "group {group}: {cached:?}");
    }
    cluster.pass(500);
    assert!([LEADER, NEAR].iter().all(|node| cluster.nodes[*node].budgets.cached_bytes() <= CACHE));
    cluster.set_away(FAR, false);
    cluster.catch_up(20);
    cluster.pass(500);
    assert!(cluster.nodes.iter().all(|node| node.budgets.cached_bytes() == 0), "all members have everything");
}

#[test]
fn groups_that_need_the_node_get_it_at_full_speed_within_one_window() {
    let capacity = 200_000_000;
    let mut cluster = Cluster::with_absence(48, 1 << 10, capacity);
    cluster.set_away(NEAR, true);
    cluster.set_away(FAR, false);
    let used = (48 * MIB) as f64 / cluster.catch_up(48) / capacity as f64;
    assert!(used > 0.6, "{used}");
    let queued = cluster.wait(1.0) / 1e3 * capacity as f64;
    assert!(queued < (WINDOW + (256 << 10)) as f64, "{queued}");
}

#[test]
fn a_group_that_needs_the_node_goes_before_those_that_lack_less() {
    let mut cluster = Cluster::with_absence(48, 1 << 10, 100_000_000);
    cluster.write(48, 2 << 10);
    cluster.pass(100);
    cluster.member(NEAR, 48).is_away = true;
    cluster.member(LEADER, 48).inbox.push(Input::LinkReset(NodeId(2)));
    cluster.set_away(FAR, false);
    assert!(cluster.catch_up_in(48) < 0.2);
    assert!((1..48).filter(|group| cluster.has_all(*group)).count() < 3, "the others are still throttled");
}

#[test]
fn the_group_that_lacks_least_goes_first() {
    let mut cluster = Cluster::with_absence(24, 1 << 10, 25_000_000);
    (1..24).for_each(|group| cluster.write(group, 64));
    cluster.pass(100);
    cluster.set_away(FAR, false);
    cluster.until(|cluster| (1..=24).any(|group| cluster.has_all(group)));
    assert!(cluster.has_all(24));
}

#[test]
fn a_limit_from_one_group_holds_for_all_until_its_bytes_are_sent() {
    let mut cluster = Cluster::with_absence(8, 512, 100_000_000);
    cluster.set_away(FAR, false);
    cluster.pass(1);
    let leader = cluster.member(LEADER, 8);
    leader.driver.limit_catch_up(NodeId(3), 1_000_000, 2_000_000);
    leader.inbox.push(Input::Wake);
    // Without the limit they lack too little to be throttled. With it: 2 s, and 0.25 s for the rest.
    let seconds = cluster.catch_up(8);
    assert!((2.0..2.6).contains(&seconds), "{seconds}");
}

/// Nothing that these groups have under way is ever acknowledged.
#[test]
fn groups_that_end_or_fall_silent_do_not_keep_the_way_blocked() {
    let ends = |cluster: &mut Cluster, group| {
        let node = &mut cluster.nodes[LEADER];
        let mut member = node.groups.remove(&GroupId(group)).expect("it is open");
        node.budgets.forget(GroupId(group), &mut member.driver);
    };
    let is_closed_there = |cluster: &mut Cluster, group| cluster.member(FAR, group).is_away = true;
    let steps_down = |cluster: &mut Cluster, group| {
        [NEAR, FAR].into_iter().for_each(|node| cluster.member(node, group).is_away = true);
    };
    for fate in [ends, is_closed_there, steps_down] {
        // The second group lacks less, and so it fills the window first.
        let mut cluster = Cluster::with_absence(2, 6 << 10, 25_000_000);
        cluster.write(1, 1 << 10);
        cluster.pass(100);
        cluster.set_away(FAR, false);
        cluster.until(|cluster| cluster.sent > MIB);
        cluster.until(|cluster| !cluster.link.is_empty());
        fate(&mut cluster, 2);
        assert!(cluster.catch_up(1) < 2.0);
    }
}

#[test]
fn a_link_that_breaks_again_and_again_only_delays_the_end() {
    let mut cluster = Cluster::with_absence(24, 1 << 10, 25_000_000);
    for millis in 30..60 {
        cluster.set_away(FAR, false);
        cluster.pass(millis);
        cluster.set_away(FAR, true);
        cluster.pass(7);
    }
    cluster.set_away(FAR, false);
    assert!(cluster.catch_up(24) < 2.0);
    cluster.pass(100);
    assert_eq!(cluster.nodes[LEADER].budgets.deadline(), Instant::NEVER);
}

/// The throttle is off, so that no group is ahead of the others for that reason.
#[test]
fn leadership_moves_to_a_node_that_lacks_much_in_other_groups() {
    let unlimited: Tune = |_, config| config.catch_up_bytes_per_second = usize::MAX;
    let mut cluster = Cluster::new(96, 100_000_000, unlimited).after_absence(1 << 10);
    cluster.write(48, 1 << 10);
    cluster.set_away(FAR, false);
    cluster.pass(200);
    let now = cluster.now;
    let leader = cluster.member(LEADER, 48);
    leader.driver.transfer_leadership(now, Some(NodeId(3))).expect("it answers");
    leader.inbox.push(Input::Wake);
    assert!(cluster.until(|cluster| cluster.member(FAR, 48).driver.core().is_leader()) < 0.4);
}

#[test]
fn a_group_that_the_node_never_opens_does_not_have_the_others_throttled() {
    let tune: Tune = |_, config| (config.catch_up_bytes_per_second, config.max_inflight_bytes) = (500_000, MIB);
    let mut cluster = Cluster::new(2, 5_000_000, tune);
    cluster.member(FAR, 1).is_away = true;
    cluster.member(LEADER, 1).inbox.push(Input::LinkReset(NodeId(3)));
    cluster.write(1, 12 << 10);
    cluster.pass(1500);
    // Too little to be throttled by itself. The link takes 1.5 s for it.
    cluster.write(2, 7 << 10);
    let seconds = cluster.catch_up_in(2);
    assert!(seconds < 1.6, "{seconds}");
}

#[test]
fn the_first_groups_that_a_node_opens_again_are_throttled_like_the_rest() {
    let mut cluster = Cluster::with_absence(32, 1 << 10, 25_000_000);
    cluster.waits.clear();
    for group in 1..=32 {
        cluster.member(FAR, group).is_away = false;
        cluster.pass(20);
    }
    assert!(cluster.wait(1.0) < 2.7, "{} ms", cluster.wait(1.0));
}

#[test]
fn a_group_with_a_low_rate_does_not_lower_that_of_the_others() {
    let tune: Tune = |group, config| config.catch_up_bytes_per_second = 2 * if group == 1 { 100_000 } else { RATE };
    let mut cluster = Cluster::new(17, 25_000_000, tune);
    cluster.set_away(FAR, true);
    (1..=17).for_each(|group| cluster.write(group, if group == 1 { 20 } else { 1 << 10 }));
    cluster.pass(1000);
    cluster.set_away(FAR, false);
    // 0.2 s for the first group, and 1.05 s for the others at their rate.
    let seconds = cluster.catch_up(17);
    assert!((1.2..1.8).contains(&seconds), "{seconds}");
}

/// Another group, in which the node stays away, has used up the memory.
#[test]
fn a_follower_gets_back_into_step_with_a_group_that_has_little_memory() {
    let mut cluster = Cluster::new(64, 1_000_000_000, |_, _| {});
    cluster.set_away(FAR, true);
    cluster.write(1, 8 << 10);
    cluster.write(2, 1 << 10);
    cluster.member(FAR, 2).is_away = false;
    let mut fetches = [0; 2];
    for count in &mut fetches {
        for _ in 0..1000 {
            cluster.write(2, 8);
            cluster.tick();
        }
        *count = std::mem::take(&mut cluster.member(LEADER, 2).fetches);
    }
    assert!(fetches[0] > 0 && fetches[1] == 0, "{fetches:?}");
}

/// Entries leave the memory a few hundred segments at a time, and a group that sleeps has no more turns.
#[test]
fn a_group_gives_its_memory_back_before_it_sleeps() {
    let sleepy: Tune = |_, config| config.quiesce_after = Some(config.heartbeat_interval * 2);
    let mut cluster = Cluster::new(1, 1_000_000_000, sleepy);
    cluster.set_away(FAR, true);
    for _ in 0..10_000 {
        cluster.propose_bytes(1, b"small");
        cluster.tick();
    }
    cluster.set_away(FAR, false);
    cluster.until(|cluster| [LEADER, NEAR].iter().all(|node| cluster.member(*node, 1).driver.core().status().quiesced));
    assert_eq!([LEADER, NEAR, FAR].map(|node| cluster.nodes[node].budgets.cached_bytes()), [0; 3]);
}
