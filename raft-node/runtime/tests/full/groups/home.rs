//! A node with many groups and a home group.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;
use std::{assert_matches, fs};

use raft_core::{GroupId, MembershipChange, NodeId};
use raft_node_runtime::founding::stored;
use raft_node_runtime::{Fatal, GroupError, GroupOptions, MemberInfo, Node, Raft, RequestError, StartError};
use raft_storage::{Engine, StoreOptions};
use testkit::machines::{Fault, Gated, List};
use testkit::nodes::{IDS, Nodes, ONE, THREE, TWO, bootstrapped_by};
use testkit::{eventually, soon};
use tokio::time::timeout;

const SHARD: GroupId = GroupId(7);

async fn start(nodes: &Nodes, id: NodeId, home: GroupOptions) -> Node {
    nodes.start_node_from(id, nodes.node_builder(id).home_group(List::default(), home)).await
}

/// Starts a founder of the home group, and opens the shard there.
async fn start_with_shard(nodes: &Nodes, id: NodeId, founders: &[NodeId]) -> Raft {
    start(nodes, id, GroupOptions::new()).await;
    nodes.open(id, SHARD, bootstrapped_by(founders.to_vec())).await
}

fn home(nodes: &Nodes, id: NodeId) -> Raft {
    nodes.node(id).home().expect("it has a home group").clone()
}

/// Checks that a group which this node has founded alone does not begin. It would need one write to the disk for that.
async fn assert_waits(shard: &Raft) {
    assert!(timeout(Duration::from_millis(500), shard.leader().wait_for(Option::is_some)).await.is_err());
    assert_eq!(shard.propose(vec![1]).await, Err(RequestError::NotLeader { hint: None }));
    assert_eq!(shard.status().await.unwrap().last_log.index.0, 0);
}

#[tokio::test]
async fn other_groups_wait_for_the_founding_id_and_then_need_no_leader_of_the_home_group() {
    let nodes = Nodes::quic(IDS);
    let stored = |id| stored(&nodes.site().data_dir(id)).unwrap();
    let shard = start_with_shard(&nodes, ONE, &[ONE]).await;
    assert_waits(&shard).await;
    assert!(shard.not_ready().await.unwrap().unwrap().contains("until its home group"));
    assert_eq!(stored(ONE).id(), None, "only the home group draws an id");

    for id in [TWO, THREE] {
        start(&nodes, id, GroupOptions::new()).await;
    }
    nodes.group(SHARD).await.write(1).await;
    let id = stored(ONE);
    assert!(id.id().is_some());
    eventually("all have the id", async || stored(THREE) == id).await;
    eventually("the digests are compared", async || home(&nodes, ONE).checks().equal.len() == 2).await;
    nodes.stop_all().await;

    start_with_shard(&nodes, ONE, &[ONE]).await;
    nodes.group(SHARD).await.write(2).await;
    assert_eq!(*home(&nodes, ONE).leader().borrow(), None);
    nodes.stop_all().await;
}

#[tokio::test]
async fn a_second_cluster_gets_no_group_of_the_last_node_of_the_first() {
    let nodes = Nodes::quic(IDS);
    for id in IDS {
        start_with_shard(&nodes, id, &IDS).await;
    }
    let first = nodes.group(SHARD).await;
    first.write(1).await;
    eventually("node 3 has the write", async || first[2].applied().await.unwrap().0 > 1).await;
    for id in [THREE, TWO, ONE] {
        nodes.stop(id).await;
    }

    nodes.wipe(ONE);
    nodes.wipe(TWO);
    nodes.request_bootstrap(ONE);
    for id in [ONE, TWO] {
        start_with_shard(&nodes, id, &IDS).await;
    }
    let second = nodes.group(SHARD).await;
    second.write(2).await;

    let last = start_with_shard(&nodes, THREE, &IDS).await;
    let before = last.status().await.unwrap().last_log;
    eventually("it refuses them for their id", async || last.foundings().refused().pop_first()).await;
    second.write(3).await;
    let status = last.status().await.unwrap();
    assert_eq!((status.leader, status.last_log), (None, before));
    nodes.stop_all().await;
}

#[tokio::test]
async fn a_lone_founder_that_has_lost_its_disk_begins_no_group_beside_its_former_members() {
    let nodes = Nodes::quic([ONE, TWO]);
    nodes.request_bootstrap(ONE);
    start(&nodes, ONE, bootstrapped_by([ONE])).await;
    start(&nodes, TWO, GroupOptions::new().join(true)).await;
    let info = MemberInfo::at(nodes.site().address(TWO).to_string()).encode();
    let change = MembershipChange::new().learner(TWO).info(TWO, info);
    assert_eq!(nodes.group(GroupId::FIRST).await.change(change).await, Ok(()));
    eventually("it has caught up", async || home(&nodes, TWO).applied().await.unwrap().0 > 2).await;
    nodes.stop(ONE).await;

    nodes.wipe(ONE);
    start(&nodes, ONE, bootstrapped_by([ONE])).await;
    assert_eq!(home(&nodes, ONE).standing().borrow().kept_out_by, Some(TWO));
    assert_waits(&nodes.open(ONE, SHARD, bootstrapped_by([ONE])).await).await;
    nodes.stop_all().await;
}

#[tokio::test]
async fn the_node_ends_with_its_home_group() {
    for fails in [false, true] {
        let nodes = Nodes::quic([]);
        let machine = Gated::counter().with_fault("fail", Fault::Error);
        let builder = nodes.node_builder(ONE).home_group(machine, bootstrapped_by([ONE]));
        let node = nodes.start_node_from(ONE, builder).await;
        let shard = nodes.open(ONE, SHARD, bootstrapped_by([ONE])).await;
        nodes.group(SHARD).await.write(1).await;
        assert_matches!(node.stop_group(GroupId::FIRST).await, Err(GroupError::Home));
        if fails {
            assert_eq!(home(&nodes, ONE).propose("fail").await, Err(RequestError::OutcomeUnknown));
        } else {
            home(&nodes, ONE).shutdown();
        }
        let ended = soon("the node ends", node.stopped()).await;
        assert_eq!(ended.is_err_and(|fatal| matches!(*fatal, Fatal::StateMachine(_))), fails);
        assert_eq!(shard.stopped().await.is_err(), fails);
    }
}

#[tokio::test]
async fn the_scrub_reads_every_open_group() {
    let nodes = Nodes::quic([]);
    let mut storage = StoreOptions::default();
    storage.engine = Some(Engine::Journal);
    let builder = nodes.node_builder(ONE).storage_options(storage).scrub(1 << 30, Duration::ZERO);
    let node = nodes.start_node_from(ONE, builder.home_group(List::default(), bootstrapped_by([ONE]))).await;
    let passes = || home(&nodes, ONE).checks().scrub_passes;
    let value = b"a command of the shard".repeat(100);
    for group in [GroupId(5), GroupId(6), SHARD] {
        nodes.open(ONE, group, bootstrapped_by([ONE])).await;
        nodes.group(group).await.propose(value.clone()).await;
        if group != SHARD {
            node.stop_group(group).await.unwrap();
            node.delete_group(group).await.unwrap();
        }
    }
    let before = passes();
    eventually("groups that are gone are no damage", async || passes() >= before + 2).await;

    let find = |path: PathBuf| Some((fs::read(&path).ok()?.windows(value.len()).rposition(|it| it == value)?, path));
    let mut files = fs::read_dir(nodes.site().data_dir(ONE).join("log")).unwrap();
    let (at, path) = files.find_map(|file| find(file.unwrap().path())).unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"A", at as u64).unwrap();
    let fatal = soon("the node ends", node.stopped()).await.unwrap_err();
    assert!(fatal.is_damage(), "{fatal}");
}

#[tokio::test]
async fn without_a_home_group_the_first_group_is_like_any_other() {
    let nodes = Nodes::quic([]);
    let node = nodes.start_node(ONE).await;
    assert!(node.home().is_none());
    nodes.open_everywhere(GroupId::FIRST, || bootstrapped_by([ONE])).await.write(1).await;
    node.stop_group(GroupId::FIRST).await.unwrap();
    assert_eq!(node.stored_groups().await.unwrap(), [GroupId::FIRST]);
    nodes.stop(ONE).await;
    let dir = nodes.site().data_dir(ONE);
    assert!(!dir.join("founding").exists() && !dir.join("digest").exists());

    let refused = nodes.node_builder(ONE).scrub(1, Duration::ZERO).start().await;
    assert_matches!(refused, Err(StartError::Setting(why)) if why.contains("home_group"));
}
