//! What a group does for the budget of its node's logs.

use super::*;

const NOW: Instant = Instant(0);
const LAST: LogIndex = LogIndex(100);

/// With 100 entries of 1000 bytes.
fn with_log(dir: &Path) -> Manager {
    let directory = Arc::new(Directory::open(dir, GroupId(1), Arc::default()).unwrap());
    let mut manager = manager_with(SnapshotPolicy::default(), &directory);
    (1..=LAST.0).for_each(|index| manager.applied(LogIndex(index), 1000));
    manager
}

#[test]
fn only_what_exceeds_the_state_and_can_be_removed_counts() {
    let dir = tempfile::tempdir().unwrap();
    let mut manager = with_log(dir.path());
    for (state, excess) in [(None, 100_000), (Some(200_000), 0), (Some(30_000), 70_000)] {
        manager.state_has(state);
        assert_eq!(manager.excess(NOW), excess);
    }
    manager.keeps_log();
    assert_eq!(manager.excess(NOW), 0);
}

#[test]
fn a_follower_holds_up_the_first_attempt_but_not_the_second() {
    for gets_snapshot in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut manager = with_log(dir.path());
        if gets_snapshot {
            manager.holds.begin(NodeId(2), 1, LogIndex::ZERO, 0);
        }
        let others = || (LogIndex::ZERO, vec![follower(2, 0, gets_snapshot)]);
        assert_eq!(manager.shrink(NOW), Some(Task::Persist));
        assert_eq!(manager.excess(NOW), 0, "it is under way");
        assert_eq!(manager.compact(NOW, LAST, LogIndex::ZERO, others), None);
        assert_eq!(manager.excess(NOW), 100_000);
        assert_eq!(manager.shrink(NOW), None, "the state is durable already");
        assert_eq!(manager.compact(NOW, LAST, LogIndex::ZERO, others), Some(LAST));
    }
}

#[test]
fn an_attempt_that_has_removed_nothing_is_not_repeated_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut manager = with_log(dir.path());
    manager.shrink(NOW);
    manager.ledger.give_up();
    assert_eq!([NOW, NOW + SHRINK_AGAIN_AFTER].map(|now| manager.excess(now)), [0, 100_000]);
}
