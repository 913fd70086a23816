//! The library asks the other nodes before it recovers or restores a node.

use std::fmt::Debug;

use raft_core::NodeId;
use raft_node_runtime::{ConflictKind, StartError};
use testkit::Site;

use super::{ALL, builder, dir, found, notes, start, stop, wipe};

#[track_caller]
fn conflict<T: Debug>(outcome: Result<T, StartError>) -> (ConflictKind, NodeId) {
    match outcome {
        Err(StartError::Conflict(conflict)) => (conflict.kind(), conflict.node()),
        other => panic!("{other:?}"),
    }
}

/// Calls `work` on a thread that knows of no Tokio runtime.
fn without_runtime<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join().unwrap())
}

#[tokio::test]
async fn a_recovery_and_a_restore_beside_a_leader_are_refused_in_sync_and_async_code() {
    let site = Site::new();
    let [one, two, three] = found(&site).await;
    let backup = site.dir().join("backup");
    three.back_up(&backup).await.unwrap();
    stop([three]).await;

    let survivor = || builder(&site, 3, ALL).survivor().unwrap();
    let recoveries = [without_runtime(|| survivor().recover()), survivor().recover(), survivor().recover_async().await];
    assert_eq!(recoveries.map(|outcome| conflict(outcome).0), [ConflictKind::Leads; 3]);
    let three = start(&site, 3, ALL).await;
    three.submit("new".into()).await.unwrap();
    assert_eq!(notes(&one).await, ["old", "new"]);
    stop([three]).await;

    wipe(&site, &[3]);
    let restores = [
        without_runtime(|| builder(&site, 3, ALL).restore(&backup)),
        // Only the backup says where the others are.
        builder(&site, 3, &[]).restore(&backup),
        builder(&site, 3, ALL).restore_async(&backup).await,
    ];
    assert_eq!(restores.map(|outcome| conflict(outcome).0), [ConflictKind::LeadsOriginal; 3]);
    assert!(!dir(&site, 3).exists());
    stop([one, two]).await;
}

#[tokio::test]
async fn only_the_survivor_with_the_most_entries_is_recovered_and_only_one() {
    let site = Site::new();
    let [one, two, three] = found(&site).await;
    stop([three]).await;
    one.submit("new".into()).await.unwrap();
    assert_eq!(notes(&one).await, ["old", "new"]);
    stop([one, two]).await;
    let recover = async |id| builder(&site, id, ALL).survivor_async().await.unwrap().recover_async().await;

    let one = start(&site, 1, ALL).await;
    assert!(matches!(conflict(recover(3).await), (ConflictKind::HasMore(_), NodeId(1))));
    stop([one]).await;
    recover(1).await.unwrap();
    let one = start(&site, 1, ALL).await;
    assert_eq!(notes(&one).await, ["old", "new"]);
    assert_eq!(conflict(recover(3).await), (ConflictKind::GoesOn, NodeId(1)));
    stop([one]).await;
}

#[tokio::test]
async fn a_node_that_is_refused_overrides_nobody_and_a_drill_needs_no_answer() {
    let site = Site::new();
    let [one, two, three] = found(&site).await;
    let backup = site.dir().join("backup");
    three.back_up(&backup).await.unwrap();
    stop([three]).await;
    let of_other_ca = |id, voters| builder(&site, id, voters).tls(Site::new().node_tls(NodeId(id)));

    let recovered = of_other_ca(3, ALL).survivor_async().await.unwrap().recover_async().await;
    assert_eq!(conflict(recovered).0, ConflictKind::Refuses);
    wipe(&site, &[3]);
    assert_eq!(conflict(of_other_ca(3, &[3]).restore_async(&backup).await).0, ConflictKind::Refuses);
    of_other_ca(4, &[4]).restore_async(&backup).await.unwrap();
    stop([one, two]).await;
}
