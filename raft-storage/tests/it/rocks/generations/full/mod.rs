//! Many rounds of writes: the space that they leave, crashes, and a reader beside them.

use super::*;

#[test]
fn nothing_is_lost_and_nothing_returns_while_files_are_deleted_and_rewritten() {
    let seeds = std::env::var("RAFT_DIFFERENTIAL_SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        eprintln!("seed {seed}");
        let (mut logs, mut dice) = (Logs::new(), Dice::new(seed, 32));
        for _ in 0..700 {
            let group = dice.between(1, 1 + seed % 4);
            match dice.between(0, 99) {
                0 => logs.kill(),
                1..=3 => logs.compare(),
                4..=11 => logs.compact(group, dice.between(0, 12), dice.chance(1, 4)),
                kind => {
                    let back = if dice.chance(1, 6) { dice.between(1, 9) } else { 0 };
                    let (group, size) = if kind < 25 { (0, 30) } else { (group, dice.between(0, 20_000) as usize) };
                    let write = logs.replace(group, back, dice.pick(5), size);
                    logs.write(&[write]);
                }
            }
        }
        logs.kill();
    }
}

/// Reads from the start of group 1 again and again while `write` is called, and has the terms of the entries checked.
fn read_beside(write: impl Fn(&mut Logs) + Sync, check: impl Fn(&[u64])) {
    let (mut logs, start) = (Logs::new(), AtomicU64::new(0));
    let reader = logs.rocks.reader();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for _ in 0..500 {
                write(&mut logs);
                start.store(logs.memory.recover(GroupId(1)).unwrap().log_start.index.0, Ordering::Relaxed);
            }
        });
        while !writer.is_finished() {
            let first = LogIndex(start.load(Ordering::Relaxed) + 1);
            let entries = reader.entries(GroupId(1), first, LogIndex::MAX, usize::MAX).unwrap();
            check(&entries.iter().map(|entry| entry.term.0).collect::<Vec<_>>());
        }
    });
    logs.kill();
}

#[test]
fn a_reader_sees_a_truncation_together_with_its_entries() {
    let write = |logs: &mut Logs| {
        let write = logs.replace(1, 9, 10, 2000);
        logs.write(&[write]);
    };
    read_beside(write, |terms| {
        let Some(&newest) = terms.last() else { return };
        assert_eq!(terms, (1..newest).chain([newest; 10]).collect::<Vec<_>>());
    });
}

#[test]
fn a_reader_does_not_go_on_into_a_log_that_has_begun_anew() {
    let write = |logs: &mut Logs| {
        let last = logs.memory.recover(GroupId(1)).unwrap().last();
        let log_start = Some(SnapshotMeta { last, membership: Membership::of_voters([NodeId(1)]) });
        let (group, write) = logs.replace(1, 0, 1, 1);
        logs.write(&[(group, Write { log_start, ..write })]);
    };
    read_beside(write, |terms| assert!(terms.len() <= 1, "{terms:?}"));
}

#[test]
fn a_group_with_a_few_bytes_in_every_file_keeps_neither_their_room_nor_their_number() {
    let mut logs = Logs::new();
    for round in 0..400 {
        logs.round();
        logs.compact(1 + round % GROUPS, 3, false);
    }
    // A hundred buffers were written.
    logs.await_files(35, 14);
    logs.kill();
}

#[test]
fn deleted_groups_leave_the_disk_without_further_writes() {
    for is_killed in [false, true] {
        let mut logs = Logs::new();
        (0..160).for_each(|_| logs.round());
        for group in (1..=GROUPS).map(GroupId) {
            assert!(logs.rocks.delete(group).unwrap() && logs.memory.delete(group).unwrap());
        }
        if is_killed {
            logs.kill();
        }
        logs.await_files(usize::MAX, 8);
        logs.kill();
    }
}
