//! When a node hears the clocks of the others.

use std::assert_matches;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use raft_core::{GroupId, NodeId};
use testkit::eventually;

use crate::error::ReplicaError;
use crate::groups::Opener;
use crate::handle::Replica;
use crate::testing::TestCluster;
use crate::tests::with_groups::GroupsBuilder;
use crate::tests::{Alarms, Command, HOUR};

#[tokio::test]
async fn a_leader_that_has_not_heard_a_majority_proposes_nothing() {
    let builder = |_| Replica::builder(Alarms::<true>::default()).timeout(Duration::from_secs(5));
    let mut cluster = TestCluster::start_with(1, builder).await.unwrap();
    cluster.advance_time(Duration::ZERO).await.unwrap();
    let node = cluster.leader().await.unwrap();
    node.submit(Command::Note(1)).await.unwrap();

    node.member.shared.clock.doubt_for(HOUR);
    let error = node.submit(Command::Note(2)).await.unwrap_err();
    assert_matches!(error, ReplicaError::Unavailable(why) if why.contains("clocks of a majority"));
    assert_eq!(node.read(|alarms| alarms.notes.clone()).await.unwrap(), [1]);
}

/// Waits until the alarms with these ids have rung, without a word to the group.
async fn wait_until_rung(copy: &Replica<Alarms>, ids: &[u64]) {
    eventually("the alarms ring", async || copy.read_stale(|alarms| alarms.rung == ids).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_a_deadline_sleeps_without_hearing_clocks_and_wakes_in_time() {
    let mut cluster = TestCluster::start_with(3, |_| GroupsBuilder::<Alarms<false>, Alarms>::default()).await.unwrap();
    let ids = [1, 2, 3].map(NodeId);
    let open = async |id| {
        let node = cluster.node(id).unwrap();
        let options = node.groups.options().founders(ids);
        let copy = node.groups.open(GroupId(1 << 32), options, Opener::in_memory(Alarms::default)).await.unwrap();
        node.copies.lock().push(copy.clone());
        copy
    };
    let copies = join_all(ids.map(open)).await;
    for (id, after) in [(1, Duration::from_secs(2)), (2, HOUR), (3, 3 * HOUR)] {
        copies[0].submit(Command::Set { id, after }).await.unwrap();
    }
    wait_until_rung(&copies[0], &[1]).await;
    for copy in &copies {
        let clock = &copy.member.shared.clock;
        let sleeps = async || copy.raft().status().await.unwrap().quiesced && !clock.has_recent_hearing();
        eventually("the group sleeps", sleeps).await;
    }

    // The leader's own clock stays as it is.
    let leader = *copies[0].raft().leader().borrow();
    for id in (1..=3).map(NodeId).filter(|id| Some(*id) != leader) {
        cluster.set_clock(id, SystemTime::now() + 2 * HOUR);
    }
    wait_until_rung(&copies[0], &[1, 2]).await;
    cluster.advance_time(2 * HOUR).await.unwrap();
    assert_eq!(copies[1].read(|alarms| alarms.rung.clone()).await.unwrap(), [1, 2, 3]);
}
