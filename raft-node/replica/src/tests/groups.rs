//! Replicas beside the home group of their nodes.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::{NodeStatus, Request, Response};
use raft_node_runtime::GroupError;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{Alarms, Command, HOUR, POLL_INTERVAL, soon};
use crate::groups::{Groups, Opener};
use crate::testing::TestCluster;
use crate::{App, Replica, ReplicaBuilder, ReplicaError, checksum};

pub(super) const ONE: GroupId = GroupId(1 << 32);
pub(super) const TWO: GroupId = GroupId(1 << 32 | 1);
const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Sum(u64);

impl App for Sum {
    type Command = u64;
    type Reply = u64;
    const VERSION: u32 = 1;

    fn apply(&mut self, add: u64) -> u64 {
        self.0 = self.0.checked_add(add).expect("the sum is small");
        self.0
    }

    fn needs(add: &u64) -> u32 {
        (*add == 100).into()
    }

    fn checksum(&self) -> Option<u64> {
        checksum(self)
    }
}

pub(super) async fn cluster(nodes: u64) -> TestCluster<Sum> {
    let home = |_| ReplicaBuilder::<Sum>::for_groups().timeout(TIMEOUT).with_home(Sum::default()).0;
    TestCluster::start_with(nodes, home).await.unwrap()
}

pub(super) fn groups_of<A: App>(cluster: &TestCluster<Sum>, id: u64) -> Groups<A> {
    let (_, settings) = ReplicaBuilder::<A>::for_groups().timeout(TIMEOUT).with_home(Sum::default());
    Groups::new(&cluster.node(NodeId(id)).unwrap(), settings)
}

/// Opens the `group` on these nodes, which are its founders.
pub(super) async fn found<A: App + Default>(nodes: &[Groups<A>], group: GroupId) -> Vec<Replica<A>> {
    let founders = || nodes.iter().map(|groups| groups.node().id());
    let open = async |groups: &Groups<A>| {
        groups.open(group, groups.options().founders(founders()), Opener::in_memory(A::default)).await.unwrap()
    };
    join_all(nodes.iter().map(open)).await
}

/// Repeats the comparison, which fails if the leader changes meanwhile. States that differ stay so.
async fn verify(copy: &Replica<Sum>) {
    soon(async {
        while copy.verify().await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_group_has_its_own_state_versions_checksums_and_members() {
    let mut cluster = cluster(3).await;
    let (spare, address) = cluster.start_spare().await.unwrap();
    cluster.leader().await.unwrap().add_learner(spare, &address).await.unwrap();
    cluster.node(spare).unwrap().ready().await.unwrap();
    let nodes = [1, 2, 3, 4].map(|id| groups_of::<Sum>(&cluster, id));
    let first = found(&nodes[..2], ONE).await;
    // The first nodes know the address of this founder only from the home group.
    let second = found(&nodes[1..], TWO).await;
    for copy in &first {
        copy.submit(1).await.unwrap();
    }
    for copy in &second {
        // On a busy machine, a member may not tell its version in time.
        soon(async {
            while let Err(error) = copy.submit(100).await {
                assert!(!error.may_have_effect(), "{error}");
                sleep(POLL_INTERVAL).await;
            }
        })
        .await;
    }
    assert_eq!(cluster.node(NodeId(2)).unwrap().read(|sum| sum.0).await, Ok(0));
    assert_eq!(second[0].read(|sum| sum.0).await, Ok(300));
    assert_eq!([&first[1], &second[0]].map(|copy| copy.node.shared.events.required_version()), [0, 1]);
    verify(&second[2]).await;

    let joined = nodes[3].open(ONE, nodes[3].options().join(true), Opener::in_memory(Sum::default)).await.unwrap();
    Groups::add_voter(&first[1], spare, &address, Some(NodeId(1))).await.unwrap();
    assert_eq!(joined.submit(1).await, Ok(3));
    assert_eq!(joined.raft().status().await.unwrap().membership.voters(), [2, 4].map(NodeId));
    verify(&joined).await;
}

#[tokio::test]
async fn a_group_that_is_closed_or_has_panicked_stops_no_other() {
    let cluster = cluster(1).await;
    let nodes = [groups_of::<Sum>(&cluster, 1)];
    let (first, second) = (found(&nodes, ONE).await.remove(0), found(&nodes, TWO).await.remove(0));
    assert_eq!(first.submit(1).await, Ok(1));
    let mut events = first.events();
    first.shutdown().await.unwrap();
    while soon(events.changed()).await.is_ok() {}
    assert_eq!(first.submit(1).await, Err(ReplicaError::Stopped));

    let first = found(&nodes, ONE).await.remove(0);
    assert_eq!(first.submit(1).await, Ok(2));
    first.submit(u64::MAX).await.unwrap_err();
    assert!(first.stopped().await.unwrap_err().to_string().contains("the sum is small"));
    let panicking = nodes[0].open(ONE, nodes[0].options(), Opener::in_memory(|| panic!("no state"))).await;
    assert!(panicking.unwrap_err().to_string().contains("no state"));

    assert_eq!(second.submit(5).await, Ok(5));
    assert_eq!(cluster.node(NodeId(1)).unwrap().submit(7).await, Ok(7));
}

#[tokio::test]
async fn a_backup_has_the_state_of_its_own_group() {
    let cluster = cluster(1).await;
    let nodes = [groups_of::<Sum>(&cluster, 1)];
    let copy = found(&nodes, ONE).await.remove(0);
    copy.submit(5).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    copy.back_up(&file).await.unwrap();
    nodes[0].node().restore_group(TWO, &file).await.unwrap();
    let restored = nodes[0].open(TWO, nodes[0].options().join(true), Opener::in_memory(Sum::default)).await;
    assert_eq!(restored.unwrap().submit(1).await, Ok(6));
}

#[tokio::test]
async fn the_files_of_a_group_go_with_its_log_and_only_with_that() {
    let cluster = cluster(1).await;
    let nodes = [groups_of::<Sum>(&cluster, 1)];
    let groups = &nodes[0];
    let copy = found(&nodes, ONE).await.remove(0);
    copy.submit(100).await.unwrap();
    let (folder, marker) = (groups.folder(ONE), groups.folder(ONE).join("replica"));
    assert!(matches!(groups.delete(ONE, async { Ok(()) }).await, Err(GroupError::Exists { .. })));
    copy.shutdown().await.unwrap();
    assert!(matches!(groups.delete(ONE, async { Err(GroupError::Home) }).await, Err(GroupError::Home)));
    assert!(marker.exists());

    // A crash before the log was deleted, and one after.
    let leaving = folder.with_extension("leaving");
    std::fs::rename(&folder, &leaving).unwrap();
    groups.finish_deletions().await.unwrap();
    assert!(marker.exists());
    std::fs::rename(&folder, &leaving).unwrap();
    groups.node().delete_group(ONE).await.unwrap();
    groups.finish_deletions().await.unwrap();
    assert!(!folder.exists() && !leaving.exists());

    found(&nodes, TWO).await[0].shutdown().await.unwrap();
    let node = groups.node().clone();
    groups.delete(TWO, async move { node.delete_group(TWO).await }).await.unwrap();
    assert_eq!(std::fs::read_dir(folder.parent().unwrap()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_new_folder_that_never_got_its_log_is_removed_and_no_other() {
    let cluster = cluster(1).await;
    let groups = groups_of::<Sum>(&cluster, 1);
    let (folder, new) = (groups.folder(ONE), groups.folder(ONE).with_extension("new"));
    let panics = Opener::in_memory(|| panic!("the application cannot be opened"));
    groups.open(ONE, groups.options().join(true), panics).await.unwrap_err();
    assert!(!folder.exists() && !new.exists());

    // A crash before the log was made, and one after.
    drop(groups.machine(ONE, Opener::in_memory(Sum::default)).await.unwrap());
    assert!(folder.exists());
    groups.finish_deletions().await.unwrap();
    assert!(!folder.exists() && !new.exists());
    let copy = groups.open(ONE, groups.options().join(true), Opener::in_memory(Sum::default)).await.unwrap();
    assert!(!new.exists());
    copy.shutdown().await.unwrap();
    std::fs::write(&new, "").unwrap();
    groups.finish_deletions().await.unwrap();
    assert!(folder.exists() && !new.exists());

    groups.node().force_delete_group(ONE).await.unwrap();
    groups.finish_deletions().await.unwrap();
    assert!(folder.exists(), "the log is lost, so the folder may have the only data");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_copy_is_served_and_a_stranger_is_not() {
    const ALIAS: GroupId = GroupId(7);
    let mut cluster = cluster(2).await;
    let (stranger, _) = cluster.start_spare().await.unwrap();
    let nodes = [1, 2, stranger.0].map(|id| groups_of::<Sum>(&cluster, id));
    let copy = found(&nodes[..1], ONE).await.remove(0);
    copy.submit(100).await.unwrap();
    let ask = async |from: usize, request: Request| loop {
        let forwarder = &nodes[from].home_router().forwarder;
        if let Ok(response) = forwarder.ask(NodeId(1), &request, Instant::now() + HOUR).await {
            break response;
        }
        sleep(POLL_INTERVAL).await;
    };
    let write =
        |group| Request::Write { group, command: crate::format::encode(crate::format::COMMAND, &1).unwrap().into() };
    assert_eq!(soon(ask(1, write(ALIAS))).await, Response::NotLeader { hint: None });

    let elsewhere = Response::BadRequest("elsewhere".to_owned());
    let refusal = elsewhere.clone();
    nodes[0].resolve_with(move |_, request| if request.group() == ALIAS { Ok(ONE) } else { Err(refusal.clone()) });
    assert_eq!(soon(ask(1, write(TWO))).await, elsewhere);
    for group in [ONE, ALIAS] {
        assert!(matches!(soon(ask(1, write(group))).await, Response::Done(_)));
        assert!(!matches!(soon(ask(2, write(group))).await, Response::Done(_)));
    }
    // A command whose response was lost has been sent again.
    assert!(copy.read(|sum| sum.0).await.unwrap() >= 102);
    let Response::Done(status) = soon(ask(1, Request::Status { group: ALIAS })).await else { panic!("no status") };
    assert_eq!(postcard::from_bytes::<NodeStatus>(&status).unwrap().members.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_that_hang_stop_no_other() {
    let cluster = cluster(1).await;
    let nodes = [groups_of::<Sum>(&cluster, 1)];
    let gate = Arc::new(tokio::sync::RwLock::new(()));
    let closed = gate.write().await;
    let mut waiting = Vec::new();
    // More than the node has threads. Each has a command that waits for a query, and the query waits for the gate.
    for group in (2..=18).map(GroupId) {
        let copy = found(&nodes, group).await.remove(0);
        copy.submit(1).await.unwrap();
        let (tell, has_begun) = tokio::sync::oneshot::channel();
        let (reader, gate) = (copy.clone(), gate.clone());
        std::thread::spawn(move || reader.read_stale(|_| (tell.send(()), drop(gate.blocking_read()))));
        has_begun.await.unwrap();
        let before = copy.raft().status().await.unwrap().commit_index;
        let writer = copy.clone();
        waiting.push(tokio::spawn(async move { writer.raft().propose("hangs").await }));
        while copy.raft().status().await.unwrap().commit_index == before {
            sleep(POLL_INTERVAL).await;
        }
    }
    assert_eq!(found(&nodes, ONE).await[0].submit(5).await, Ok(5));
    assert_eq!(cluster.node(NodeId(1)).unwrap().submit(7).await, Ok(7));
    drop(closed);
    for write in waiting {
        write.await.unwrap().unwrap();
    }
}

/// Waits until the alarms with these ids have rung, without a word to the group.
async fn wait_until_rung(copy: &Replica<Alarms>, ids: &[u64]) {
    while !copy.read_stale(|alarms| alarms.rung == ids).unwrap() {
        sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_a_deadline_sleeps_without_hearing_clocks_and_wakes_in_time() {
    let mut cluster = cluster(3).await;
    let nodes = [1, 2, 3].map(|id| groups_of::<Alarms>(&cluster, id));
    let copies = found(&nodes, ONE).await;
    for (id, after) in [(1, Duration::from_secs(2)), (2, HOUR), (3, 3 * HOUR)] {
        copies[0].submit(Command::Set { id, after }).await.unwrap();
    }
    soon(wait_until_rung(&copies[0], &[1])).await;
    soon(async {
        for copy in &copies {
            let clock = &copy.node.shared.clock;
            while !copy.raft().status().await.unwrap().quiesced || clock.has_recent_hearing() {
                sleep(POLL_INTERVAL).await;
            }
        }
    })
    .await;

    // The leader's own clock stays as it is.
    let leader = *copies[0].raft().leader().borrow();
    for id in (1..=3).map(NodeId).filter(|id| Some(*id) != leader) {
        cluster.set_clock(id, SystemTime::now() + 2 * HOUR);
    }
    soon(wait_until_rung(&copies[0], &[1, 2])).await;
    cluster.advance_time(2 * HOUR).await.unwrap();
    assert_eq!(copies[1].read(|alarms| alarms.rung.clone()).await.unwrap(), [1, 2, 3]);
}
