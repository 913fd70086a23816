//! Replicas beside the home group of their nodes.

#[path = "../../src/tests/with_groups.rs"]
mod with_groups;

use std::time::Duration;
use std::{assert_matches, fs};

use futures_util::future::join_all;
use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::{NodeStatus, Request, Response};
use raft_node_remote::format;
use raft_node_replica::groups::{Groups, Opener, ReplicaSettings};
use raft_node_replica::testing::{TestBuilder, TestCluster, Tested};
use raft_node_replica::{App, Replica, ReplicaError};
use raft_node_runtime::GroupError;
use testkit::apps::sees;
use testkit::{eventually, machines, soon};
use tokio::time::Instant;

use self::with_groups::{GroupsBuilder, WithGroups};
use crate::calculator::{Calculator, Command};

const ONE: GroupId = GroupId(1 << 32);
const TWO: GroupId = GroupId(1 << 32 | 1);
const TIMEOUT: Duration = Duration::from_mins(1);

type Cluster = TestCluster<WithGroups<Calculator, Calculator>>;

async fn cluster(nodes: u64) -> Cluster {
    TestCluster::start_with(nodes, |_| GroupsBuilder::default()).await.unwrap()
}

fn groups_of(cluster: &Cluster, id: u64) -> Groups<Calculator> {
    cluster.node(NodeId(id)).unwrap().groups.clone()
}

/// Opens the `group` on these nodes, which are its founders.
async fn found(nodes: &[Groups<Calculator>], group: GroupId) -> Vec<Replica<Calculator>> {
    let founders = || nodes.iter().map(|groups| groups.node().id());
    let open = async |groups: &Groups<Calculator>| {
        groups
            .open(group, groups.options().founders(founders()), Opener::in_memory(<Calculator>::default))
            .await
            .unwrap()
    };
    join_all(nodes.iter().map(open)).await
}

/// Repeats the comparison, which fails if the leader changes meanwhile. States that differ stay so.
async fn verify(copy: &Replica<Calculator>) {
    eventually("the states are equal", async || copy.verify().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_group_has_its_own_state_versions_checksums_and_members() {
    let mut cluster = cluster(3).await;
    let (spare, address) = cluster.start_spare().await.unwrap();
    cluster.leader().await.unwrap().home.add_learner(spare, &address).await.unwrap();
    cluster.node(spare).unwrap().home.ready().await.unwrap();
    let nodes = [1, 2, 3, 4].map(|id| groups_of(&cluster, id));
    let first = found(&nodes[..2], ONE).await;
    // The first nodes know the address of this founder only from the home group.
    let second = found(&nodes[1..], TWO).await;
    for copy in &first {
        copy.submit(Command::Add(1)).await.unwrap();
    }
    for copy in &second {
        // On a busy machine, a member may not tell its version in time.
        eventually("it is accepted", async || {
            copy.submit(Command::Needs(1)).await.inspect_err(|error| assert!(!error.may_have_effect(), "{error}"))
        })
        .await;
        copy.submit(Command::Add(100)).await.unwrap();
    }
    assert_eq!(cluster.node(NodeId(2)).unwrap().home.read(|state| state.sum).await, Ok(0));
    assert_eq!(second[0].read(|state| state.sum).await, Ok(300));
    sees(&second[0], |view| view.required_version == 1).await;
    assert_eq!(first[1].events().borrow().required_version, 0);
    verify(&second[2]).await;

    let joined =
        nodes[3].open(ONE, nodes[3].options().join(true), Opener::in_memory(<Calculator>::default)).await.unwrap();
    Groups::add_voter(&first[1], spare, &address, Some(NodeId(1))).await.unwrap();
    assert_eq!(joined.submit(Command::Add(1)).await, Ok(3));
    assert_eq!(joined.raft().status().await.unwrap().membership.voters(), [2, 4].map(NodeId));
    verify(&joined).await;
}

#[tokio::test]
async fn a_group_that_is_closed_or_has_panicked_stops_no_other() {
    let cluster = cluster(1).await;
    let nodes = [groups_of(&cluster, 1)];
    let (first, second) = (found(&nodes, ONE).await.remove(0), found(&nodes, TWO).await.remove(0));
    assert_eq!(first.submit(Command::Add(1)).await, Ok(1));
    let mut events = first.events();
    first.shutdown().await.unwrap();
    while soon("the view changes", events.changed()).await.is_ok() {}
    assert_eq!(first.submit(Command::Add(1)).await, Err(ReplicaError::Stopped));

    let first = found(&nodes, ONE).await.remove(0);
    assert_eq!(first.submit(Command::Add(1)).await, Ok(2));
    first.submit(Command::Divide(0)).await.unwrap_err();
    assert!(first.stopped().await.unwrap_err().to_string().contains("divide by zero"));
    let panicking = nodes[0].open(ONE, nodes[0].options(), Opener::in_memory(|| panic!("no state"))).await;
    assert!(panicking.unwrap_err().to_string().contains("no state"));

    assert_eq!(second.submit(Command::Add(5)).await, Ok(5));
    assert_eq!(cluster.node(NodeId(1)).unwrap().home.submit(Command::Add(7)).await, Ok(7));
}

#[tokio::test]
async fn a_backup_has_the_state_of_its_own_group() {
    let cluster = cluster(1).await;
    let nodes = [groups_of(&cluster, 1)];
    let copy = found(&nodes, ONE).await.remove(0);
    copy.submit(Command::Add(5)).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    copy.back_up(&file).await.unwrap();
    nodes[0].node().restore_group(TWO, &file).await.unwrap();
    let restored = nodes[0].open(TWO, nodes[0].options().join(true), Opener::in_memory(<Calculator>::default)).await;
    assert_eq!(restored.unwrap().submit(Command::Add(1)).await, Ok(6));
}

#[tokio::test]
async fn the_files_of_a_group_go_with_its_log_and_only_with_that() {
    let cluster = cluster(1).await;
    let nodes = [groups_of(&cluster, 1)];
    let groups = &nodes[0];
    let copy = found(&nodes, ONE).await.remove(0);
    copy.submit(Command::Needs(1)).await.unwrap();
    let (folder, marker) = (groups.folder(ONE), groups.folder(ONE).join("replica"));
    assert_matches!(groups.delete(ONE, async { Ok(()) }).await, Err(GroupError::Exists { .. }));
    copy.shutdown().await.unwrap();
    assert_matches!(groups.delete(ONE, async { Err(GroupError::Home) }).await, Err(GroupError::Home));
    assert!(marker.exists());

    // A crash before the log was deleted, and one after.
    let leaving = folder.with_extension("leaving");
    fs::rename(&folder, &leaving).unwrap();
    groups.finish_deletions().await.unwrap();
    assert!(marker.exists());
    fs::rename(&folder, &leaving).unwrap();
    groups.node().delete_group(ONE).await.unwrap();
    groups.finish_deletions().await.unwrap();
    assert!(!folder.exists() && !leaving.exists());

    found(&nodes, TWO).await[0].shutdown().await.unwrap();
    let node = groups.node().clone();
    groups.delete(TWO, async move { node.delete_group(TWO).await }).await.unwrap();
    assert_eq!(fs::read_dir(folder.parent().unwrap()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_new_folder_that_never_got_its_log_is_removed_and_no_other() {
    let cluster = cluster(1).await;
    let groups = groups_of(&cluster, 1);
    let (folder, new) = (groups.folder(ONE), groups.folder(ONE).with_extension("new"));
    let panics = Opener::in_memory(|| panic!("the application cannot be opened"));
    groups.open(ONE, groups.options().join(true), panics).await.unwrap_err();
    assert!(!folder.exists() && !new.exists());

    // A crash before the log was made, and one after.
    drop(groups.machine(ONE, Opener::in_memory(<Calculator>::default)).await.unwrap());
    assert!(folder.exists());
    groups.finish_deletions().await.unwrap();
    assert!(!folder.exists() && !new.exists());
    let copy = groups.open(ONE, groups.options().join(true), Opener::in_memory(<Calculator>::default)).await.unwrap();
    assert!(!new.exists());
    copy.shutdown().await.unwrap();
    fs::write(&new, "").unwrap();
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
    let nodes = [1, 2, stranger.0].map(|id| groups_of(&cluster, id));
    let copy = found(&nodes[..1], ONE).await.remove(0);
    copy.submit(Command::Needs(1)).await.unwrap();
    let ask = async |from: usize, request: Request| {
        let forwarder = &nodes[from].home_router().forwarder;
        eventually("a response", async || forwarder.ask(NodeId(1), &request, Instant::now() + TIMEOUT).await).await
    };
    let write =
        |group| Request::Write { group, command: format::encode(format::COMMAND, &Command::Add(1)).unwrap().into() };
    assert_eq!(ask(1, write(ALIAS)).await, Response::NotLeader { hint: None });

    let elsewhere = Response::BadRequest("elsewhere".to_owned());
    let refusal = elsewhere.clone();
    nodes[0].resolve_with(move |request| if request.group() == ALIAS { Ok(ONE) } else { Err(refusal.clone()) });
    assert_eq!(ask(1, write(TWO)).await, elsewhere);
    for group in [ONE, ALIAS] {
        assert_matches!(ask(1, write(group)).await, Response::Done(_));
        assert!(!matches!(ask(2, write(group)).await, Response::Done(_)));
    }
    // A command whose response was lost has been sent again.
    assert!(copy.read(|state| state.sum).await.unwrap() >= 2);
    let Response::Done(status) = ask(1, Request::Status { group: ALIAS }).await else { panic!("no status") };
    assert_eq!(postcard::from_bytes::<NodeStatus>(&status).unwrap().members.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_that_hang_stop_no_other() {
    let cluster = cluster(1).await;
    let nodes = [groups_of(&cluster, 1)];
    let gate = machines::Gate::default();
    let closed = gate.closed();
    let mut waiting = Vec::new();
    // More than the node has threads. Each has a command that waits for a query, and the query waits for the gate.
    for group in (2..=18).map(GroupId) {
        let copy = found(&nodes, group).await.remove(0);
        copy.submit(Command::Add(1)).await.unwrap();
        let (reader, held) = (copy.clone(), gate.clone());
        std::thread::spawn(move || reader.read_stale(|_| held.pass()));
        gate.holds(waiting.len() + 1).await;
        let before = copy.raft().status().await.unwrap().commit_index;
        let writer = copy.clone();
        waiting.push(tokio::spawn(async move { writer.raft().propose("hangs").await }));
        eventually("it is committed", async || copy.raft().status().await.unwrap().commit_index > before).await;
    }
    assert_eq!(found(&nodes, ONE).await[0].submit(Command::Add(5)).await, Ok(5));
    assert_eq!(cluster.node(NodeId(1)).unwrap().home.submit(Command::Add(7)).await, Ok(7));
    drop(closed);
    for write in waiting {
        write.await.unwrap().unwrap();
    }
}
