//! Backups and disaster recovery.

use std::sync::Arc;
use std::{assert_matches, fs};

use raft_core::{LogIndex, NodeId};
use raft_node_replica::{OnDisk, Replica, ReplicaError};
use raft_node_runtime::StartError;
use testkit::Site;
use testkit::apps::{Counter, DiskCounter, Gates, assert_refused};
use testkit::files::{copy, replace};

use crate::support::{address, on_disk};

type Node = Replica<OnDisk<DiskCounter>>;

async fn sum(node: &Node) -> u64 {
    node.read(|counter| counter.sum).await.unwrap()
}

#[tokio::test]
async fn a_cluster_begins_again_from_a_backup_or_from_one_node() {
    let site = Site::new();
    let one = site.place(on_disk(&Arc::default()), 1, &[1, 2]).start().await.unwrap();
    let two = site.place(on_disk(&Arc::default()), 2, &[1, 2]).start().await.unwrap();
    one.submit(5).await.unwrap();
    let file = site.dir().join("backup");
    two.back_up(&file).await.unwrap();
    assert_refused(two.back_up(&file).await, "exists");
    two.submit(2).await.unwrap();
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();

    site.place(on_disk(&Arc::default()), 3, &[3]).restore_async(&file).await.unwrap();
    site.place(on_disk(&Arc::default()), 1, &[1, 2]).survivor_async().await.unwrap().recover().unwrap();
    for (id, expected) in [(3, 6), (1, 8)] {
        let node = site.place(on_disk(&Arc::default()), id, &[id]).start().await.unwrap();
        node.submit(1).await.unwrap();
        assert_eq!(sum(&node).await, expected);
        node.shutdown().await.unwrap();
    }
}

/// The fence of a node that leads, or is about to.
async fn fence(node: &Node) -> u64 {
    let (tell, mut fences) = tokio::sync::mpsc::unbounded_channel();
    let task =
        tokio::spawn(node.clone().while_leading(move |leadership| std::future::ready(tell.send(leadership.fence()))));
    let fence = fences.recv().await.unwrap();
    task.abort();
    fence
}

#[tokio::test]
async fn fences_and_indexes_rise_across_two_restores_of_one_backup_and_two_recoveries_of_one_copy() {
    let site = Site::for_one();
    let place = |id| site.place(on_disk(&Arc::default()), id, &[id]);
    let (file, saved) = (site.dir().join("backup"), site.dir().join("copy"));
    let first = place(1).start().await.unwrap();
    first.submit(5).await.unwrap();
    first.back_up(&file).await.unwrap();
    let mut known = first.submit_with_index(1).await.unwrap().0;
    let mut fences = vec![fence(&first).await];
    first.shutdown().await.unwrap();

    for id in [2, 3] {
        place(id).restore_async(&file).await.unwrap();
        let node = place(id).start().await.unwrap();
        fences.push(fence(&node).await);
        let index = node.submit_with_index(1).await.unwrap().0;
        assert!(index > known, "{index} after {known}");
        assert_matches!(node.changes_after(known).next().await, Err(ReplicaError::Missed { .. }));
        known = index;
        node.shutdown().await.unwrap();
    }

    let dir = site.data_dir(NodeId(3));
    copy(&dir, &saved);
    for is_copy in [false, true] {
        if is_copy {
            replace(&dir, &saved);
        }
        place(3).survivor_async().await.unwrap().recover().unwrap();
        let node = place(3).start().await.unwrap();
        fences.push(fence(&node).await);
        let index = node.submit_with_index(1).await.unwrap().0;
        assert!(index > known, "{index} after {known}");
        assert_matches!(node.changes_after(known).next().await, Err(ReplicaError::Missed { .. }));
        assert_eq!(sum(&node).await, 7);
        known = index;
        node.shutdown().await.unwrap();
    }
    assert!(fences.is_sorted_by(|earlier, later| earlier < later), "{fences:?}");
}

#[tokio::test]
async fn a_start_finishes_a_recovery_that_has_failed_and_loses_nothing() {
    let site = Site::new();
    let place = |id| site.place(on_disk(&Arc::default()), id, &[1, 2]);
    let dir = site.data_dir(NodeId(1));
    let (one, two) = (place(1).start().await.unwrap(), place(2).start().await.unwrap());
    let mut changes = one.changes();
    let (known, _) = one.submit_with_index(5).await.unwrap();
    let cursor = changes.next().await.unwrap().cursor;
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();

    // A crash before the recovery's write leaves the node a member.
    fs::write(dir.join("RECOVERING"), "").unwrap();
    place(1).start().await.unwrap().shutdown().await.unwrap();
    assert!(!dir.join("RECOVERING").exists());

    let gates = Arc::<Gates>::default();
    gates.snapshot.fail();
    let survivor = site.place(on_disk(&gates), 1, &[1, 2]).force(true).survivor_async().await.unwrap();
    let error = survivor.recover_async().await.unwrap_err().to_string();
    assert!(error.contains("as asked") && error.contains("repeat the recovery"), "{error}");
    assert_eq!(fs::read_dir(dir.join("snapshots")).unwrap().count(), 0);
    let gates = Arc::<Gates>::default();
    gates.snapshot.fail();
    let error = site.place(on_disk(&gates), 1, &[1, 2]).start().await.unwrap_err();
    assert_matches!(error, StartError::RecoveryFailed(_));
    assert!(!error.is_damage());
    place(1).start().await.unwrap().shutdown().await.unwrap();
    assert!(!dir.join("RECOVERING").exists());

    // A crash just before the last step.
    fs::write(dir.join("RECOVERING"), "").unwrap();
    let one = place(1).start().await.unwrap();
    assert_eq!(sum(&one).await, 5);
    let lost = LogIndex(known.0 + 100);
    assert!(one.submit_with_index(1).await.unwrap().0 > lost);
    assert_matches!(one.changes_after(lost).next().await, Err(ReplicaError::Missed { .. }));
    assert_matches!(one.changes_from(cursor).next().await, Err(ReplicaError::Missed { .. }), "it is not foreign");
    one.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_recovered_replica_has_its_state_and_tells_a_reader_of_lost_changes_that_it_has_missed_some() {
    let site = Site::for_one();
    let in_memory = || site.builder(Counter::default(), 1, &[1]).keep_changes(1 << 20);
    let one = in_memory().start().await.unwrap();
    let (last, _) = one.submit_with_index(200).await.unwrap();
    one.shutdown().await.unwrap();
    in_memory().survivor_async().await.unwrap().recover_async().await.unwrap();

    let one = in_memory().start().await.unwrap();
    for _ in 0..10 {
        one.submit(1).await.unwrap();
    }
    let lost = LogIndex(last.0 + 5);
    assert_matches!(one.changes_after(lost).next().await, Err(ReplicaError::Missed { .. }));
    let two = site.builder(Counter::default(), 2, &[]).start().await.unwrap();
    one.add_voter(two.id(), &address(&site, 2)).await.unwrap();
    assert_eq!(two.read(|counter| counter.0).await, Ok(210));
    two.shutdown().await.unwrap();
    one.shutdown().await.unwrap();
}
