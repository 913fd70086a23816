use std::collections::BTreeMap;

use raft_node_replica::App;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::CopyStep::{Delete, Found, Join, Missing, Nothing, Serve, SetAside, Vacate};
use super::*;
use crate::map::Command;
use crate::map::tests::{SHARD, after, create, ids, lose, move_copy, renew, report, with_nodes};

fn founded(commands: Vec<Command>) -> Map {
    after(after(with_nodes(5), [create(&[1, 2, 3])]), commands)
}

fn new_disk(node: u64) -> Command {
    Command::Register { node: NodeId(node), disk: 999, zone: None, unlisted: [].into() }
}

fn held_in(term: u64, generation: u32, membership_index: LogIndex) -> Held {
    Held { generation, log: Some(HeldLog { term: Term(term), membership_index }) }
}

#[test]
fn each_copy_has_its_step() {
    let held = |generation, index| Some(held_in(2, generation, LogIndex(index)));
    let found = || Found { generation: 1, founders: ids(&[1, 2, 3]) };
    let moved = || vec![move_copy(3, 4), report(9, &[1, 2, 4])];
    let back = || [moved(), vec![move_copy(4, 3)]].concat();
    for (commands, disk, held, step) in [
        (vec![], 103, None, found()),
        (vec![move_copy(3, 4)], 103, None, found()),
        // A new disk only joins, once the map knows it.
        (vec![], 999, None, Nothing),
        (vec![new_disk(3)], 999, None, Join { generation: 1 }),
        // To be unwanted is no reason to delete.
        (vec![move_copy(3, 4)], 103, held(1, 0), Serve),
        (vec![move_copy(3, 4), report(9, &[1, 2, 3, 4])], 103, held(1, 5), Serve),
        (moved(), 103, held(1, 5), Vacate),
        (moved(), 103, held(1, 9), Vacate),
        (moved(), 103, None, Nothing),
        // The copy has joined again since this report, or may have.
        (moved(), 103, held(1, 10), Serve),
        (moved(), 103, Some(held_in(3, 1, LogIndex(10))), Serve),
        (moved(), 103, Some(Held { generation: 1, log: None }), Serve),
        // The reporting leader has deposed the one that wrote this membership.
        (moved(), 103, Some(held_in(1, 1, LogIndex(10))), Vacate),
        (back(), 103, Some(held_in(1, 1, LogIndex(10))), Serve),
        (back(), 103, held(1, 9), Serve),
        (back(), 103, None, Join { generation: 1 }),
        (moved(), 103, held(2, 5), Serve),
        (vec![renew(2, 1, &[1, 3])], 103, held(1, 5), SetAside),
        (vec![renew(2, 1, &[1, 3])], 103, None, Join { generation: 2 }),
        (vec![renew(2, 3, &[1, 3])], 103, None, Missing { generation: 2 }),
        (vec![Command::Delete { shard: SHARD }], 103, held(1, 5), Delete),
    ] {
        let map = founded(commands.clone());
        assert_eq!(copy_step(&map, Own { id: NodeId(3), disk }, SHARD, held), step, "{commands:?}, {held:?}");
    }
    assert_eq!(copy_step(&Map::default(), Own { id: NodeId(3), disk: 103 }, SHARD, held(1, 5)), Serve);
}

#[test]
fn each_membership_has_its_step() {
    let add = |node, old: Option<u64>| Some(LeaderStep::Add { node: NodeId(node), in_place_of: old.map(NodeId) });
    let remove = |node| Some(LeaderStep::Remove(NodeId(node)));
    for (commands, voters, step) in [
        (vec![], &[1, 2, 3][..], None),
        (vec![move_copy(3, 4)], &[1, 2, 3], add(4, Some(3))),
        (vec![move_copy(1, 4), move_copy(3, 5)], &[1, 2, 3], add(4, Some(3))),
        (vec![move_copy(3, 4)], &[1, 3], add(2, None)),
        (vec![], &[1, 2, 3, 4], remove(4)),
        (vec![lose(3)], &[1, 2, 3], remove(3)),
        (vec![lose(3)], &[1, 2], None),
        (vec![new_disk(3)], &[1, 2, 3], remove(3)),
        (vec![new_disk(3)], &[1, 2], add(3, None)),
        (vec![lose(1)], &[1, 2, 3], None),
        // The target is lost, so the old copy stays.
        (vec![move_copy(3, 4), lose(4)], &[1, 2, 3], None),
    ] {
        let map = after(founded(commands.clone()), [report(9, voters)]);
        let membership = Membership::of_voters(ids::<Vec<_>>(voters));
        let step_at = |index| leader_step(&map, &map.shards[&SHARD], NodeId(1), Term(2), LogIndex(index), &membership);
        assert_eq!(step_at(9), step, "{commands:?}, {voters:?}");
        assert!(matches!(step_at(10), Some(LeaderStep::Report(_))));
    }
}

/// One shard on five nodes. A change of its members takes one step.
struct Model {
    /// Each map that there has been.
    maps: Vec<Map>,
    voters: Vec<NodeId>,
    index: LogIndex,
    /// The newest membership that each copy knows.
    copies: BTreeMap<NodeId, LogIndex>,
}

impl Model {
    /// Every other change of the members is made in a new term.
    fn term_at(index: LogIndex) -> Term {
        Term(index.0 / 2)
    }

    fn submit(&mut self, command: Command) {
        let mut map = self.maps.last().unwrap().clone();
        if map.apply(command).is_ok() {
            self.maps.push(map);
        }
    }

    fn follow(&mut self, id: NodeId, map: usize) {
        let held = self.copies.get(&id).map(|index| held_in(Self::term_at(*index).0, 1, *index));
        match copy_step(&self.maps[map], Own { id, disk: 100 + id.0 }, SHARD, held) {
            Found { .. } | Join { .. } => drop(self.copies.insert(id, LogIndex::ZERO)),
            Vacate => {
                assert!(!self.voters.contains(&id), "a voter has deleted its copy");
                self.copies.remove(&id);
            }
            _ => {}
        }
    }

    fn lead(&mut self, map: usize) {
        let (map, membership) = (&self.maps[map], Membership::of_voters(self.voters.clone()));
        match leader_step(map, &map.shards[&SHARD], self.voters[0], Self::term_at(self.index), self.index, &membership)
        {
            Some(LeaderStep::Report(members)) => self.submit(Command::Report { shard: SHARD, generation: 1, members }),
            Some(LeaderStep::Add { node, in_place_of }) if self.copies.contains_key(&node) => {
                self.voters.retain(|id| Some(*id) != in_place_of);
                self.voters.push(node);
                self.index = self.index.next();
                self.copies.insert(node, self.index);
            }
            Some(LeaderStep::Remove(node)) => panic!("node {node} leaves without a successor"),
            _ => {}
        }
    }
}

#[test]
fn old_maps_in_any_order_destroy_no_voter_and_the_newest_is_reached() {
    for seed in 0..100 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let voters = ids(&[1, 2, 3]);
        let mut model = Model { maps: vec![founded(vec![])], voters, index: LogIndex::ZERO, copies: BTreeMap::new() };
        for _ in 0..400 {
            let newest = model.maps.len() - 1;
            let map = if rng.random() { newest } else { rng.random_range(0..=newest) };
            match rng.random_range(0..8) {
                0 => model.submit(move_copy(rng.random_range(1..=5), rng.random_range(1..=5))),
                1..=3 => model.lead(map),
                _ => model.follow(NodeId(rng.random_range(1..=5)), map),
            }
        }
        for _ in 0..10 {
            model.lead(model.maps.len() - 1);
            (1..=5).for_each(|id| model.follow(NodeId(id), model.maps.len() - 1));
        }
        let entry = &model.maps.last().unwrap().shards[&SHARD];
        assert_eq!(entry.voters(), entry.wanted.iter().copied().collect(), "seed {seed}");
        assert_eq!(entry.voters(), model.copies.keys().copied().collect(), "seed {seed}");
    }
}
