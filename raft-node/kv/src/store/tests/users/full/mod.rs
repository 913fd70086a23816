//! Users and rights through many crashes and snapshots.

use super::*;

/// etcd's #14409 and #14648.
#[test]
fn rights_are_the_same_after_any_crash_or_snapshot() {
    for seed in 0..4 {
        let (mut random, mut node, mut may_write) = (SmallRng::seed_from_u64(seed), secured(), true);
        let mut steady = secured();
        for _ in 0..60 {
            match random.random_range(0..5) {
                0 => node = node.crash(),
                1 => node.store.flush().unwrap(),
                2 => node = Node::restored(node.log.clone(), &steady.snapshot()),
                _ => {
                    may_write = random.random();
                    let change =
                        grant(KeyRange::one("w"), if may_write { Permission::Write } else { Permission::Read });
                    assert_eq!((node.change(change.clone()), steady.change(change)), (None, None));
                }
            }
            for node in [&mut node, &mut steady] {
                let refused = node.refuses(Some(&user("app")), &encode(&Command::Put(put("w"))));
                assert_eq!(refused.is_none(), may_write, "seed {seed}");
            }
        }
        assert_eq!(node.snapshot(), steady.snapshot(), "seed {seed}");
    }
}
