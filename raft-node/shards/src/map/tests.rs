use raft_node_replica::App;

use super::*;

pub(crate) const SHARD: ShardId = ShardId(7);

pub(crate) fn ids<T: FromIterator<NodeId>>(ids: &[u64]) -> T {
    ids.iter().copied().map(NodeId).collect()
}

/// Node N has the disk 100 + N.
pub(crate) fn register(node: u64, zone: Option<&str>) -> Command {
    Command::Register { node: NodeId(node), disk: 100 + node, zone: zone.map(Into::into), unlisted: BTreeSet::new() }
}

pub(crate) fn with_nodes(count: u64) -> Map {
    let mut map = Map::default();
    (1..=count).for_each(|node| map.apply(register(node, None)).unwrap());
    map
}

pub(crate) fn create(nodes: &[u64]) -> Command {
    Command::Create { shard: SHARD, nodes: ids(nodes) }
}

pub(crate) fn move_copy(from: u64, to: u64) -> Command {
    Command::Move { shard: SHARD, from: NodeId(from), to: NodeId(to) }
}

pub(crate) fn report(index: u64, voters: &[u64]) -> Command {
    let members = Reported { term: Term(2), index: LogIndex(index), voters: ids(voters), learners: BTreeSet::new() };
    Command::Report { shard: SHARD, generation: 1, members }
}

pub(crate) fn drain(node: u64) -> Command {
    Command::Drain { node: NodeId(node), is_draining: true }
}

pub(crate) fn lose(node: u64) -> Command {
    Command::Lose { node: NodeId(node), disk: 100 + node }
}

pub(crate) fn renew(generation: u32, founder: u64, wanted: &[u64]) -> Command {
    Command::Renew {
        shard: SHARD,
        after: Some(1),
        generation,
        founder: NodeId(founder),
        disk: 100 + founder,
        wanted: ids(wanted),
    }
}

pub(crate) fn after(mut map: Map, commands: impl IntoIterator<Item = Command>) -> Map {
    commands.into_iter().for_each(|command| map.apply(command).unwrap());
    map
}

fn unlisted(node: u64, shard: ShardId) -> Command {
    Command::Register {
        node: NodeId(node),
        disk: 100 + node,
        zone: Some("a".into()),
        unlisted: [shard.group(1)].into(),
    }
}

fn restore(backup: u64, shards: &[u32], deleted: &[u32]) -> Command {
    let [shards, deleted] = [shards, deleted].map(|ids| ids.iter().copied().map(ShardId).collect());
    Command::Restore { backup, shards, deleted }
}

/// One command of each kind, for a map with four nodes.
fn history() -> Vec<Command> {
    vec![
        unlisted(1, ShardId(8)),
        create(&[1, 2, 3]),
        move_copy(3, 4),
        report(9, &[1, 2, 4]),
        Command::Prefer { shard: SHARD, node: NodeId(2) },
        drain(3),
        lose(3),
        Command::Forget { node: NodeId(3) },
        Command::Balance,
        Command::Balanced { asked: 1 },
        Command::Delete { shard: ShardId(8) },
        Command::Reserve { generation: 2 },
        restore(1, &[9, 10], &[11]),
        Command::Renew {
            shard: ShardId(9),
            after: None,
            generation: 2,
            founder: NodeId(1),
            disk: 101,
            wanted: ids(&[1, 2]),
        },
    ]
}

#[test]
fn a_command_that_is_repeated_changes_nothing() {
    let mut map = with_nodes(4);
    for command in
        history().into_iter().filter(|command| !matches!(command, Command::Balance | Command::Reserve { .. }))
    {
        map.apply(command.clone()).unwrap();
        assert_eq!(after(map.clone(), [command]), map);
    }
}

/// The files have what version 0.4.0 writes. A later version adds files, and keeps these.
#[test]
fn the_map_and_its_commands_keep_their_bytes() {
    let map = after(with_nodes(4), history());
    let mut snapshot = Vec::new();
    map.snapshot().write_to(&mut snapshot).unwrap();
    assert_eq!(snapshot, include_bytes!("stored/map.bin"));
    assert_eq!(Map::restore(&mut &snapshot[..]).unwrap(), map);
    assert_eq!(rmp_serde::to_vec_named(&history()).unwrap(), include_bytes!("stored/commands.bin"));
}

#[test]
fn a_refused_command_names_its_cause_and_changes_nothing() {
    use MapError::{
        Copies, Deleted, Exists, HasCopy, NoCopy, NoNode, NoShard, NoTarget, NotLost, TooFewNodes, Unlisted,
    };
    let (shard, other, node) = (SHARD, ShardId(8), NodeId);
    let create_other = |nodes: &[u64]| Command::Create { shard: other, nodes: ids(nodes) };
    for (before, command, error) in [
        (vec![], create(&[1, 2]), Exists { shard, copies: 3 }),
        (vec![], create_other(&[]), Copies),
        (vec![Command::Reserve { generation: 2 }], Command::Reserve { generation: 2 }, MapError::Reserved),
        (vec![renew(2, 1, &[1])], renew(3, 2, &[2]), MapError::Superseded { shard, generation: 2 }),
        (vec![], restore(1, &[7], &[]), MapError::Used(shard)),
        (vec![], restore(1, &[], &[7]), MapError::Used(shard)),
        (vec![unlisted(1, other)], restore(1, &[], &[8]), MapError::Used(other)),
        (vec![Command::Delete { shard }], restore(1, &[7], &[]), MapError::Used(shard)),
        (vec![restore(1, &[8], &[])], create_other(&[1]), MapError::Restoring(other)),
        (vec![restore(1, &[8], &[])], restore(2, &[9], &[]), MapError::Restoring(other)),
        (vec![], create_other(&[1, 1]), Copies),
        (vec![], create_other(&[1, 9]), NoNode(node(9))),
        (vec![lose(4)], create_other(&[4]), NoTarget(node(4))),
        (vec![unlisted(2, other)], create_other(&[1]), Unlisted { shard: other, node: node(2) }),
        (vec![Command::Delete { shard }], create(&[1, 2, 3]), Deleted(shard)),
        (vec![Command::Delete { shard }], renew(2, 1, &[1]), Deleted(shard)),
        (vec![], Command::Delete { shard: other }, NoShard(other)),
        (vec![], move_copy(4, 9), NoCopy { shard, node: node(4) }),
        (vec![], move_copy(1, 2), HasCopy { shard, node: node(2) }),
        (vec![drain(4)], move_copy(1, 4), NoTarget(node(4))),
        (vec![drain(1)], drain(4), TooFewNodes { shard, copies: 3, nodes: 2 }),
        (vec![], Command::Forget { node: node(4) }, NotLost(node(4))),
        (vec![lose(1)], Command::Forget { node: node(1) }, HasCopy { shard, node: node(1) }),
        (vec![renew(2, 1, &[1])], renew(2, 2, &[2]), MapError::Superseded { shard, generation: 2 }),
        (vec![lose(1)], renew(2, 1, &[1]), NoTarget(node(1))),
    ] {
        let before = after(after(with_nodes(4), [create(&[1, 2, 3])]), before);
        let mut map = before.clone();
        assert_eq!(map.apply(command), Err(error));
        assert_eq!(map, before);
    }
}

#[test]
fn the_number_of_shards_is_stored_only_if_it_fits_the_shards() {
    let store = |count| Command::StoreShardCount { count };
    let create = |shard| Command::Create { shard: ShardId(shard), nodes: ids(&[1]) };
    let delete = |shard| Command::Delete { shard: ShardId(shard) };
    let outside = |shard, count| Err(MapError::OutOfRange { shard: ShardId(shard), count });
    let missing = |shard, count| Err(MapError::Missing { shard: ShardId(shard), count });
    for (before, command, expected) in [
        (vec![], store(2), Ok(())),
        (vec![store(2)], store(2), Ok(())),
        (vec![store(2)], store(3), Err(MapError::OtherCount { stored: 2 })),
        (vec![create(0), create(1)], store(2), Ok(())),
        (vec![create(0), create(1)], store(1), outside(1, 1)),
        (vec![create(0), create(1)], store(3), missing(2, 3)),
        (vec![create(1)], store(2), missing(0, 2)),
        (vec![create(0), create(1), create(9), delete(0), delete(9)], store(2), Ok(())),
        (vec![restore(1, &[0, 1], &[])], store(3), missing(2, 3)),
        (vec![store(2)], create(1), Ok(())),
        (vec![store(2)], create(2), outside(2, 2)),
        (vec![store(2)], restore(1, &[0, 2], &[]), outside(2, 2)),
    ] {
        let before = after(with_nodes(1), before);
        let mut map = before.clone();
        assert_eq!(map.apply(command.clone()), expected, "{command:?}");
        assert!(expected.is_ok() || map == before);
    }
}

#[test]
fn the_number_of_shards_needs_version_1_and_keeps_its_bytes() {
    let command = Command::StoreShardCount { count: 8 };
    assert_eq!(Map::needs(&command), 1);
    assert!(history().iter().all(|command| Map::needs(command) == 0));
    assert_eq!(rmp_serde::to_vec_named(&command).unwrap(), b"\x81\xafStoreShardCount\x81\xa5count\x08");

    let map = after(Map::default(), [command]);
    let mut snapshot = Vec::new();
    map.snapshot().write_to(&mut snapshot).unwrap();
    assert!(snapshot.ends_with(b"\xabshard_count\x08"));
    assert_eq!(Map::restore(&mut &snapshot[..]).unwrap(), map);
}

#[test]
fn late_news_is_passed_over() {
    let new_disk = Command::Register { node: NodeId(4), disk: 5, zone: None, unlisted: BTreeSet::new() };
    let map = after(with_nodes(4), [create(&[1, 2, 3]), report(9, &[1, 2, 3]), new_disk]);
    assert_eq!(after(map.clone(), [report(8, &[1]), lose(4)]), map);
    let map = after(map, [renew(2, 1, &[1, 2])]);
    assert_eq!(after(map.clone(), [report(10, &[1, 2])]), map);
}

#[test]
fn a_move_back_to_the_founder_ends_the_filling() {
    let members = Reported { term: Term(2), index: LogIndex(9), voters: ids(&[1, 2, 3]), learners: BTreeSet::new() };
    let report = Command::Report { shard: SHARD, generation: 2, members };
    let map = after(with_nodes(4), [renew(2, 1, &[2, 3, 4]), report]);
    assert!(map.shards[&SHARD].is_filling);
    assert!(!after(map, [move_copy(4, 1)]).shards[&SHARD].is_filling);
}

#[test]
fn a_generation_that_has_never_served_remembers_the_one_that_has() {
    let last_served = |map: &Map| map.shards[&SHARD].last_served();
    let again = || Command::Renew {
        shard: SHARD,
        after: Some(2),
        generation: 3,
        founder: NodeId(1),
        disk: 101,
        wanted: ids(&[1]),
    };
    let filling = after(with_nodes(3), [create(&[1, 2, 3]), renew(2, 1, &[1, 2, 3])]);
    assert_eq!(last_served(&filling), 1);
    assert_eq!(last_served(&after(filling.clone(), [again()])), 1);

    let members = Reported { term: Term(2), index: LogIndex(9), voters: ids(&[1, 2]), learners: BTreeSet::new() };
    let served = after(filling, [Command::Report { shard: SHARD, generation: 2, members }]);
    assert_eq!(last_served(&served), 2);
    assert_eq!(last_served(&after(served, [again()])), 2);
}

#[test]
fn the_map_has_limits() {
    assert_eq!(with_nodes(MAX_NODES as u64).apply(register(5000, None)), Err(MapError::Full));
    let mut map = with_nodes(1);
    let mut create = |shard| map.apply(Command::Create { shard: ShardId(shard), nodes: ids(&[1]) });
    (0..MAX_SHARDS as u32).for_each(|shard| create(shard).unwrap());
    assert_eq!(create(u32::MAX), Err(MapError::Full));
}

/// Applications store cursors with this id.
#[test]
fn the_id_of_a_history_stays_as_it_is() {
    let entry = ShardEntry {
        generation: 2,
        wanted: Vec::new(),
        founders: [(NodeId(1), 11), (NodeId(3), 33)].into(),
        departed: [].into(),
        is_seeded: false,
        is_filling: false,
        served_before: 0,
        members: None,
    };
    assert_eq!(entry.history_id(ShardId(7)), 0xf81e_49b6_205d_2a43);
}
