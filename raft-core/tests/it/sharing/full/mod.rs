//! Catch-up of many groups over a long time, and random faults with more seeds.

use super::*;

/// Each of these groups lacks far too little to be throttled by itself.
#[test]
fn a_node_that_lacks_a_little_in_many_groups_gets_it_at_the_rate_of_one() {
    for (groups, kib) in [(8, 6 << 10), (48, 1 << 10), (384, 128)] {
        let mut cluster = Cluster::with_absence(groups, kib, 25_000_000);
        cluster.set_away(FAR, false);
        let rate = (48 * MIB) as f64 / cluster.catch_up(groups) / RATE as f64;
        assert!((0.8..1.01).contains(&rate), "{groups} groups: {rate} times the rate");
        // An append of 64 KB takes 2.6 ms. The last 64 KiB are not throttled, and may follow one at once.
        let waits = [0.995, 1.0].map(|share| cluster.wait(share));
        assert!(waits[0] < 2.7 && waits[1] < 5.3, "{groups} groups: {waits:?} ms");
        assert!(cluster.sent < 49 * MIB, "nothing is sent twice: {}", cluster.sent);
    }
}

/// No single one of these groups sends for long enough to find that out.
#[test]
fn groups_find_out_together_what_a_narrow_link_carries() {
    let capacity = 6_000_000;
    let mut cluster = Cluster::with_absence(192, 256, capacity);
    cluster.set_away(FAR, false);
    let used = (48 * MIB) as f64 / cluster.catch_up(192) / capacity as f64;
    assert!(used > 0.7, "{used}");
    assert!(cluster.wait(0.85) < 6.0, "{} ms", cluster.wait(0.85));
}

/// At the configured rate alone, the groups whose turn comes last would lack several times as much by then.
#[test]
fn the_rate_follows_what_all_groups_commit() {
    let mut cluster = Cluster::with_absence(48, 1 << 10, 400_000_000);
    let mut groups = (1..=48).cycle();
    // Twice the leader's share of the rate.
    let mut write = |cluster: &mut Cluster| groups.by_ref().take(4).for_each(|group| cluster.propose(group));
    for _ in 0..1000 {
        write(&mut cluster);
        cluster.tick();
    }
    cluster.set_away(FAR, false);
    let mut done = [false; 48];
    let seconds = cluster.until(|cluster| {
        write(cluster);
        (1..).zip(&mut done).for_each(|(group, is_done)| *is_done |= cluster.has_all(group));
        !done.contains(&false)
    });
    // Four times what the groups that are still behind commit: 1.4 s until six are left, and 1 s for those at the
    // configured rate. At that rate throughout, it would be 14 s.
    assert!(seconds < 3.0, "{seconds}");
}

#[test]
fn budgets_hold_their_invariants_and_every_member_catches_up() {
    faults::run_first(25);
}
