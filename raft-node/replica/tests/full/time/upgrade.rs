//! The agreed time is added to an application that runs already.

use std::time::Duration;

use raft_core::NodeId;
use raft_node_replica::{Replica, ReplicaBuilder, ReplicaError};
use testkit::apps::{AlarmCommand, Alarms, assert_refused};
use testkit::{Site, eventually};

use crate::support::address;

const VOTERS: [u64; 3] = [1, 2, 3];

fn builder<const USES_TIME: bool>(site: &Site, id: u64) -> ReplicaBuilder<Alarms<USES_TIME>> {
    site.builder(Alarms::default(), id, if id <= 3 { &VOTERS } else { &[] }).timeout(Duration::from_mins(1))
}

/// Submits a command that needs the time until the error names the cause.
async fn assert_waits(node: &Replica<Alarms<true>>, cause: &str) {
    eventually(cause, async || {
        let error = node.submit(AlarmCommand::Note(0)).await.unwrap_err();
        assert!(!error.may_have_effect(), "{error}");
        matches!(&error, ReplicaError::Unavailable(why) if why.contains(cause)).ok_or(error)
    })
    .await;
}

#[tokio::test]
async fn the_time_waits_for_all_members_and_then_keeps_other_programs_out() {
    let site = Site::new();
    let impatient = builder::<true>(&site, 1).timeout(Duration::from_secs(1)).start().await.unwrap();
    let new = builder::<true>(&site, 2).start().await.unwrap();
    let old = builder::<false>(&site, 3).start().await.unwrap();
    while new.ready().await.unwrap() == old.id() {
        let _ = old.raft().transfer_leadership(Some(new.id())).await;
    }
    assert_waits(&impatient, "node 3 runs a program that does not use it").await;
    assert_eq!(new.submit(AlarmCommand::Timeless).await, Ok(Duration::ZERO));
    assert_eq!(old.submit(AlarmCommand::Timeless).await, Ok(Duration::ZERO));

    old.shutdown().await.unwrap();
    assert_waits(&impatient, "node 3 does not answer").await;

    let last = builder::<true>(&site, 3).start().await.unwrap();
    assert!(new.submit(AlarmCommand::Note(0)).await.unwrap() > Duration::ZERO);
    last.ready().await.unwrap();
    last.shutdown().await.unwrap();
    let refusal = builder::<false>(&site, 3).start().await.unwrap_err();
    assert!(refusal.to_string().contains("the cluster uses the agreed time"));

    let spare = builder::<false>(&site, 4).start().await.unwrap();
    assert_refused(new.add_learner(NodeId(4), &address(&site, 4)).await, "does not use the agreed time");
    spare.shutdown().await.unwrap();

    let backup = site.dir().join("backup");
    new.back_up(&backup).await.unwrap();
    for node in [impatient, new] {
        node.shutdown().await.unwrap();
    }
    let (other, third) = (Site::new(), Site::new());
    let refusal = other.builder(Alarms::<false>::default(), 1, &[1]).restore(&backup).unwrap_err();
    assert!(refusal.to_string().contains("the backup uses the agreed time"), "{refusal}");
    let alone = || third.builder(Alarms::<true>::default(), 1, &[1]);
    alone().restore(&backup).unwrap();
    let restored = alone().start().await.unwrap();
    assert!(restored.submit(AlarmCommand::Note(0)).await.unwrap() > Duration::ZERO);
    restored.shutdown().await.unwrap();
}
