//! A leader counts on entries that this node does not have.

use super::*;
use crate::workers::writer::tests::write_of;

fn storage_of_a_joined_member() -> MemoryStorage {
    let mut storage = MemoryStorage::new();
    storage.pin_founders(GROUP, &[]).expect("a new group");
    storage.write(&[(GROUP, write_of(GROUP, 1).1)]).expect("the first entry");
    storage
}

fn run(begin: Begin, host: &mut Host<MemoryTransport>) {
    host.outlets.outbox = Outbox::new(Scribe::Loop(Box::new(|_, _| true)));
    let opened = open_to(begin, GROUP, host, Leaving::default());
    host.install(opened).expect("the node runs");
}

/// Whether the node reports a loss, when the leader says that it has acknowledged more than it has.
fn reports_a_loss(host: &mut Host<MemoryTransport>) -> bool {
    let heartbeat = Heartbeat { epoch: 0, commit: LogIndex(9), round: None, needed_after: LogIndex::ZERO };
    hear(host, Term(1), Message::Heartbeat(heartbeat));
    let group = &host.groups[&GROUP];
    assert!(group.driver.core().lost_entries(), "the core is cautious in any case");
    assert_eq!(group.told.was_reverted, group.raft.lost_entries());
    group.told.was_reverted
}

#[tokio::test]
async fn only_a_node_that_joins_with_an_empty_log_does_not_count_as_reverted() {
    let cases = [
        (Begin::Join, MemoryStorage::new(), false),
        (Begin::Join, storage_of_a_joined_member(), true),
        (Begin::Named(vec![NodeId(1), NodeId(2)]), MemoryStorage::new(), true),
    ];
    for (number, (begin, storage, is_reverted)) in cases.into_iter().enumerate() {
        let reported = with_host_on(storage, |host| {
            run(begin, host);
            reports_a_loss(host)
        });
        assert_eq!(reported.await, is_reverted, "case {number}");
    }
}

/// A virtual machine may be reverted together with its memory.
#[tokio::test]
async fn a_new_copy_that_has_caught_up_can_be_reverted_without_a_restart() {
    let reported = with_host(|host| {
        run(Begin::Join, host);
        let entries = write_of(GROUP, 1).1.entries;
        let append = AppendEntries { epoch: 0, seq: 1, prev_log: LogId::ZERO, leader_commit: LogIndex(1), entries };
        hear(host, Term(1), Message::AppendEntries(append));
        reports_a_loss(host)
    });
    assert!(reported.await);
}
