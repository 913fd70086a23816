use std::collections::BTreeSet;

use raft_core::LogIndex;
use raft_node_replica::App;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::map::Reported;
use crate::map::entries::Load;
use crate::map::tests::{SHARD, after, create, drain, ids, lose, move_copy, register, report, with_nodes};

const ALL_UP: BTreeSet<NodeId> = BTreeSet::new();

fn create_all(map: &mut Map, shards: u32, copies: usize) {
    for shard in (0..shards).map(ShardId) {
        map.apply(Command::Create { shard, nodes: choose(map, shard, copies, &[], &ALL_UP).unwrap() }).unwrap();
    }
}

/// Carries out all commands. A move ends only when there is no further command. Returns the number of moves.
fn settle(map: &mut Map) -> usize {
    let mut moves = 0;
    for index in (1..10_000).map(LogIndex) {
        let moving: Vec<_> = map.shards.iter().filter(|(_, entry)| is_moving(map, entry)).collect();
        assert!(moving.len() <= MAX_MOVES);
        let arrival = moving.first().map(|(shard, entry)| {
            let members = Reported {
                term: raft_core::Term(1),
                index,
                voters: entry.wanted.iter().copied().collect(),
                learners: BTreeSet::new(),
            };
            Command::Report { shard: **shard, generation: 1, members }
        });
        let Some(command) = next_command(map, &ALL_UP).or(arrival) else { return moves };
        moves += usize::from(matches!(command, Command::Move { .. }));
        map.apply(command).unwrap();
    }
    panic!("the commands do not end");
}

fn spread(map: &Map, count: impl Fn(Load) -> usize) -> usize {
    let counts: Vec<_> = map.targets().map(|id| count(map.shards.load(id))).collect();
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

#[test]
fn new_shards_spread_their_copies_and_leaders() {
    let mut map = with_nodes(5);
    create_all(&mut map, 30, 3);
    assert_eq!(settle(&mut map), 0);
    assert_eq!(spread(&map, |load| load.copies), 0);
    assert_eq!(spread(&map, |load| load.leads), 0);
    assert_eq!(choose(&map, SHARD, 6, &[], &ALL_UP), Err(MapError::TooFewNodes { shard: SHARD, copies: 6, nodes: 5 }));
    assert_eq!(choose(&map, SHARD, 0, &[], &ALL_UP), Err(MapError::Copies));
}

#[test]
fn a_balance_moves_no_more_than_the_new_nodes_get_and_only_when_asked() {
    let mut map = with_nodes(3);
    create_all(&mut map, 30, 3);
    let mut map = after(map, [register(4, None), register(5, None)]);
    assert_eq!(settle(&mut map), 0);
    map.apply(Command::Balance).unwrap();
    assert_eq!(settle(&mut map), 36);
    assert_eq!(map.balances_done, 1);
}

#[test]
fn a_move_to_a_node_that_is_drained_gets_another_target() {
    let map = after(with_nodes(5), [create(&[1, 2, 3]), report(1, &[1, 2, 3]), move_copy(3, 4), drain(3), drain(4)]);
    assert_eq!(next_command(&map, &ALL_UP), Some(move_copy(4, 5)));
}

#[test]
fn a_lost_node_keeps_its_place_until_it_is_drained() {
    let map = after(with_nodes(4), [create(&[1, 2, 3]), lose(3), report(1, &[1, 2]), Command::Balance]);
    assert_eq!(next_command(&map, &ALL_UP), Some(Command::Balanced { asked: 1 }));
    assert_eq!(next_command(&after(map, [drain(3)]), &ALL_UP), Some(move_copy(3, 4)));
}

#[test]
fn random_clusters_end_drained_balanced_and_parted_by_zones() {
    for seed in 0..60 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let copies = rng.random_range(1..=3);
        let nodes = rng.random_range(5..=8);
        let has_zones: bool = rng.random();
        let mut map = Map::default();
        for node in 1..=nodes {
            let zone = ["a", "b", "c", "d"][rng.random_range(0..4)];
            map.apply(register(node, has_zones.then_some(zone))).unwrap();
            if node == 3 {
                create_all(&mut map, rng.random_range(1..30), copies);
            }
        }
        let drained = rng.random_range(1..=nodes);
        let mut map = after(map, [drain(drained), Command::Balance]);
        settle(&mut map);

        assert_eq!(map.shard_on(NodeId(drained)), None, "seed {seed}");
        assert_eq!(map.balances_done, 1, "seed {seed}");
        let zones = |nodes: &[NodeId]| nodes.iter().map(|id| &map.nodes[id].zone).collect::<BTreeSet<_>>().len();
        let possible = zones(&map.targets().collect::<Vec<_>>()).min(copies);
        for entry in map.shards.values() {
            assert_eq!(entry.voters().len(), copies, "seed {seed}");
            assert_eq!(zones(&entry.wanted), possible, "seed {seed}");
        }
        assert!(has_zones || spread(&map, |load| load.copies) <= 1, "seed {seed}");

        map.apply(Command::Delete { shard: ShardId(0) }).unwrap();
        for node in (1..=nodes).map(NodeId) {
            let copies = map.shards.values().filter(|entry| entry.wanted.contains(&node)).count();
            let leads = map.shards.values().filter(|entry| entry.wanted[0] == node).count();
            assert_eq!(map.shards.load(node), Load { copies, leads }, "seed {seed}");
        }
    }
}

#[test]
fn a_zone_counts_for_more_than_the_number_of_copies() {
    let zones = [(1, "a"), (2, "a"), (3, "a"), (4, "b")];
    let mut map = after(Map::default(), zones.map(|(node, zone)| register(node, Some(zone))));
    create_all(&mut map, 6, 2);
    assert_eq!(
        ids::<Vec<_>>(&[1, 2, 3, 4]).iter().map(|id| map.shards.load(*id).copies).collect::<Vec<_>>(),
        [2, 2, 2, 6]
    );
}

#[test]
fn a_node_that_is_down_gets_a_copy_only_if_the_others_are_too_few() {
    let map = after(with_nodes(5), [create(&[1, 2, 3]), report(1, &[1, 2, 3])]);
    let down = ids(&[4, 5]);
    assert_eq!(BTreeSet::from_iter(choose(&map, ShardId(1), 3, &[], &down).unwrap()), ids(&[1, 2, 3]));
    let four = choose(&map, ShardId(1), 4, &[], &down).unwrap();
    assert!(down.contains(&four[3]), "it does not lead");
    let draining = after(map, [drain(3)]);
    for (down, target) in [(4, 5), (5, 4)] {
        assert_eq!(next_command(&draining, &ids(&[down])), Some(move_copy(3, target)));
    }
}

#[test]
fn a_zone_with_half_of_the_nodes_is_critical_if_there_are_three_zones() {
    // A letter for the zone of each node, or `-` for none.
    let cases = [("abc", None), ("aabbcc", None), ("aaabbcc", None), ("aabb", None), ("aaa", None), ("---", None)];
    for (zones, critical) in
        cases.into_iter().chain([("abcc", Some("c")), ("aaaabbcc", Some("a")), ("aa--", Some("a"))])
    {
        let zone = |at: usize| Some(&zones[at..=at]).filter(|zone| *zone != "-");
        let mut map = Map::default();
        for at in 0..zones.len() {
            map.apply(register(at as u64 + 1, zone(at))).unwrap();
        }
        let voters: Vec<_> = map.nodes.keys().copied().collect();
        assert_eq!(critical_zone(&map, &voters), critical, "{zones}");
    }
}

/// The zones are machines, on each of which several nodes run.
#[test]
fn the_nodes_of_equal_zones_are_within_one_of_the_mean_in_copies_and_leaders() {
    for (zones, nodes_per_zone) in [(3, 2), (3, 4), (4, 2), (5, 3)] {
        let nodes = zones * nodes_per_zone;
        let mut map = Map::default();
        for node in 0..nodes {
            map.apply(register(node + 1, Some(&format!("machine-{}", node / nodes_per_zone)))).unwrap();
        }
        create_all(&mut map, 4 * nodes as u32, 3);
        assert_eq!(settle(&mut map), 0);
        for load in map.targets().map(|id| map.shards.load(id)) {
            let is_even = load.copies.abs_diff(12) <= 1 && load.leads.abs_diff(4) <= 1;
            assert!(is_even, "{load:?} with {zones} zones of {nodes_per_zone}");
        }
    }
}
