//! The store against its model, with 3 seeds or `RAFT_TEST_SEEDS`.

use super::*;

#[test]
fn the_store_does_what_the_model_does_through_flushes_crashes_sweeps_snapshots_and_the_upgrade() {
    let seeds = std::env::var("RAFT_TEST_SEEDS").map_or(3, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let (mut node, mut dice) = (Node::with_history(), Dice(SmallRng::seed_from_u64(seed), 1));
        let mut model =
            Model { revisions: vec![Keys::new(); 2], changes: Vec::new(), leases: Vec::new(), compacted: -1 };
        // The first seed has format 4 from the start.
        let upgraded_at = 150 * (seed % 4).cast_signed();
        let mut last_inline = 0;
        for step in 0..700 {
            if step == upgraded_at {
                node.upgrade();
            }
            node.store.monitor().feed().set_wanted(Some(Detail::WithPrevious));
            let (next, known) = (model.revision() + 1, model.changes.len());
            write_something(&mut node, &mut model, &mut dice);
            let fed = node.store.monitor().feed().take(next, Detail::WithPrevious);
            assert_eq!(fed.unwrap_or_default().changes, model.changes[known..]);
            dice.1 = model.revision();
            // Soon before and after the switch, each of these happens.
            let near = [0, 1, 2, 5].into_iter().zip(1..).find(|(_, at)| (step - upgraded_at).abs() == 3 * at);
            match near.map_or_else(|| dice.0.random_range(0..200), |(event, _)| event) {
                0 => node = node.crash(),
                1 => node = Node::restored(node.log.clone(), &node.snapshot()),
                2..5 => node.store.persist().unwrap(),
                5..15 => node.sweep(false),
                15..100 => _ = node.count_block(),
                _ => {}
            }
            for revision in [0, (dice.1 - dice.pick(&[1, 2, 4, 8])).max(1), dice.revision()] {
                let count = Range { revision, count_only: true, ..Range::of(dice.keys()) };
                assert_eq!(node.read(&count), model.at(revision).map(|keys| read(keys, &count)), "{count:?}");
            }
            read_something(&mut node, &mut model, &mut dice);
            let (range, keys, from) = (dice.range(), dice.keys(), dice.revision().max(model.compacted));
            assert_eq!(node.read(&range), model.at(range.revision).map(|keys| read(keys, &range)), "{range:?}");
            let expected =
                model.changes.iter().filter(|it| it.current.mod_revision >= from && keys.contains(&it.current.key));
            assert_eq!(node.changes(&keys, from), Ok(expected.clone().cloned().collect()), "{keys:?} from {from}");
            assert!(node.whole_revisions(&keys, from).iter().eq(expected.map(|change| &change.current)));
            if step < upgraded_at {
                last_inline = model.revision();
            }
            for &lease in &model.leases {
                let items = model.at(0).unwrap().values().filter(|item| item.lease == lease);
                let copied = |item: &KeyValue| if item.mod_revision <= last_inline { item.value.len() } else { 0 };
                let bytes = items.map(|item| change_bytes(item.key.len(), copied(item))).sum();
                assert_eq!(node.store.monitor().leases().bytes(lease), Some(bytes));
            }
        }
        // A follower, which makes no replies, has flushed at other times and has removed nothing.
        let mut follower = Node { log: node.log.clone(), ..Node::new() };
        follower.replay(false);
        assert!(follower.snapshot() == node.snapshot());
        assert!(model.compacted > 0 && model.revision() > 300);
    }
}
