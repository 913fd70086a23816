//! The start of a node: its bootstrap, and what it reads from its disk.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use raft_core::{Entries, EntryKind, GroupId, HardState, LogIndex, Segment, Term, Write, WriteSeq};
use raft_node_runtime::SnapshotPolicy;
use raft_storage::{Identity, MemoryStorage, Options, RocksStorage, Storage};
use testkit::machines::{Counter, Gated, List};
use testkit::nodes::{IDS, Nodes, ONE, TWO, catches_up};
use testkit::{CLUSTER, eventually, files};

/// If its newest snapshot file is damaged, a node starts from an older one: disks lose a sector now and then.
#[tokio::test]
async fn a_machine_in_memory_can_do_without_its_newest_file() {
    let nodes = Nodes::quic(IDS);
    let start = async |id| {
        let policy = SnapshotPolicy { entries: 30, keep_entries: 10, lag_bytes: 0, ..SnapshotPolicy::default() };
        let machine = Gated::new(List::default());
        let probe = machine.probe();
        (nodes.start_raft_from(id, nodes.raft_builder(id, machine).snapshot_policy(policy)).await, probe)
    };
    for id in IDS {
        start(id).await;
    }
    for number in 0..100 {
        nodes.rafts().write(number).await;
    }
    let raft = nodes.raft(ONE);
    eventually("the log is compacted", async || raft.status().await.expect("it runs").log_start.index.0 > 0).await;
    catches_up(&raft, 0..100).await;
    nodes.stop(ONE).await;

    let snapshots = files::named(&nodes.site().data_dir(ONE).join("snapshots"), "snapshot-");
    let newest = snapshots.iter().max().expect("there are files");
    files::flip_a_bit(newest, |length| length / 2);

    let (raft, probe) = start(ONE).await;
    catches_up(&raft, 0..100).await;
    assert_eq!((probe.restores(), raft.metrics().snapshots.snapshot().received), (1, 0), "from its own disk");
    assert!(!newest.exists(), "the damaged file is removed");
    nodes.stop_all().await;
}

/// Founders with empty disks campaign only after they have tried, for some seconds, to ask all others whether they have
/// lost data.
///
/// A call that reaches them during that time must not keep them from electing a leader afterwards.
#[tokio::test]
async fn two_founders_to_whom_somebody_speaks_while_they_wait_for_the_third_elect_a_leader() {
    let nodes = Nodes::quic(IDS);
    for id in [ONE, TWO] {
        nodes.request_bootstrap(id);
        let builder = nodes.raft_builder(id, Counter::default()).tune(|config| config.pre_vote = false);
        nodes.start_raft_from(id, builder).await;
    }
    // Longer than their election timeouts.
    tokio::time::sleep(Duration::from_secs(1)).await;
    for (raft, priority) in nodes.rafts().iter().zip(1..) {
        raft.set_priority(priority);
    }
    nodes.rafts().leader().await;
}

/// A node reads its log back without pauses, although it reads one entry at a time.
///
/// Entries that it hands out make room for the next read. If that waited until something else wakes the node, it would
/// read one entry per heartbeat.
#[tokio::test]
async fn a_log_that_is_read_back_entry_by_entry_waits_for_nothing_in_between() {
    // So many heartbeats would take longer than `testkit::TIMEOUT`.
    const ENTRIES: u64 = 2000;
    let lines: Vec<String> = (0..ENTRIES).map(|n| format!("line {n}")).collect();
    let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &lines).map(Entries::from);
    let write = Write {
        seq: WriteSeq(1),
        hard_state: Some(HardState { current_term: Term(1), voted_for: Some(ONE) }),
        log_start: None,
        truncate_from: None,
        entries: entries.expect("it has entries"),
    };
    let mut storage = MemoryStorage::new();
    storage.write(&[(GroupId::FIRST, write)]).expect("an empty log takes them");
    let nodes = Nodes::in_memory([]);
    let machine = Gated::counter();
    let probe = machine.probe();
    let builder = nodes.raft_builder(ONE, machine).tune(|config| {
        config.election_timeout = Duration::from_millis(400);
        config.heartbeat_interval = Duration::from_millis(200);
        config.max_append_bytes = 1;
    });
    let (transport, inbox) = nodes.endpoint(ONE);
    nodes.adopt_raft(builder.start_with(storage, transport, inbox).await.expect("it starts"));
    // The test does not ask the node for its status: that would wake it.
    eventually("it applies what is on its disk", async || probe.applied().0 >= ENTRIES).await;
    nodes.stop_all().await;
}

/// A node that joins keeps its identity after a restart. The log names that identity, and with another one the node
/// would have no vote any more.
#[tokio::test]
async fn a_node_that_joins_with_a_transport_of_its_own_is_the_same_after_a_restart() {
    let nodes = Nodes::in_memory([]);
    let mut identities = Vec::new();
    for _ in 0..2 {
        let storage = RocksStorage::open(nodes.site().dir(), &Identity::new(CLUSTER, TWO), &Options::default());
        let (transport, inbox) = nodes.endpoint(TWO);
        let builder = nodes.raft_builder(TWO, Counter::default()).join(true);
        let raft = builder.start_with(storage.expect("nobody has it open"), transport, inbox).await.expect("it starts");
        identities.push(nodes.adopt_raft(raft).status().await.expect("it runs").identity);
        nodes.stop(TWO).await;
    }
    assert!(identities[0] != 0 && identities[0] == identities[1], "{identities:?}");
}

/// If the future of `start` is dropped, the node ends, even if it was ready already. Without a handle nobody could stop
/// it.
#[tokio::test]
async fn a_start_that_is_given_up_leaves_no_node() {
    let nodes = Nodes::quic([]);
    {
        let mut starting = pin!(nodes.node_builder(ONE).start());
        assert!(starting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        eventually("it has a log", async || nodes.site().data_dir(ONE).join("log").exists()).await;
        // Long enough for it to be ready, most of the time. Only the future could tell, and it must not be polled.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    nodes.adopt_node(eventually("the directory is free", async || nodes.node_builder(ONE).start().await).await);
}
