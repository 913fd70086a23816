//! A node with many groups and a home group.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use raft_core::{GroupId, MembershipChange, NodeId};
use raft_node::{Fatal, GroupError, GroupOptions, MemberInfo, Node, NodeBuilder, Raft, RequestError, StartError};
use raft_node_runtime::founding::stored;
use raft_storage::{Engine, StoreOptions};
use tokio::time::timeout;

use super::machine::{Behaviour, Numbers};
use super::nodes::{PATIENCE, alone, lone};
use super::sleep::eventually;
use crate::replica::Site;

const ALL: &[u64] = &[1, 2, 3];
const SHARD: GroupId = GroupId(7);

fn dir(site: &Site, id: u64) -> PathBuf {
    site.dir.path().join(id.to_string())
}

fn founded_by(ids: &[u64]) -> GroupOptions {
    GroupOptions::new().founders(ids.iter().copied().map(NodeId))
}

async fn start(site: &Site, id: u64, home: GroupOptions) -> Node {
    let builder = Node::builder().identity(NodeId(id), "site").data_dir(dir(site, id)).tls(site.node_tls(id));
    let builder = builder.listen(site.address(id).parse().unwrap()).peers(site.addresses.clone());
    builder.home_group(Numbers::default(), home).start().await.unwrap()
}

/// Starts a founder of the home group, and opens the shard there.
async fn start_with_shard(site: &Site, id: u64, founders: &[u64]) -> (Node, Raft) {
    let node = start(site, id, GroupOptions::new()).await;
    let shard = node.create_group(SHARD, Numbers::default(), founded_by(founders)).await.unwrap();
    (node, shard)
}

fn ask_for_cluster(site: &Site, id: u64) {
    fs::create_dir_all(dir(site, id)).and_then(|()| fs::write(dir(site, id).join("NEW_CLUSTER"), "")).unwrap();
}

async fn write(members: &[&Raft], command: &[u8]) {
    eventually("a member takes the write", async || {
        for raft in members {
            if raft.propose(command.to_vec()).await.is_ok() {
                return Some(());
            }
        }
        None
    })
    .await;
}

async fn stop(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.shutdown();
        node.stopped().await.unwrap();
    }
}

/// Checks that a group which this node has founded alone does not begin. It would need one write to the disk for that.
async fn assert_waits(shard: &Raft) {
    assert!(timeout(Duration::from_millis(500), shard.leader().wait_for(Option::is_some)).await.is_err());
    assert_eq!(shard.propose(vec![1]).await, Err(RequestError::NotLeader { hint: None }));
    assert_eq!(shard.status().await.unwrap().last_log.index.0, 0);
}

#[tokio::test]
async fn other_groups_wait_for_the_founding_id_and_then_need_no_leader_of_the_home_group() {
    let site = Site::new(3);
    let (one, shard) = start_with_shard(&site, 1, &[1]).await;
    assert_waits(&shard).await;
    assert!(shard.not_ready().await.unwrap().unwrap().contains("until its home group"));
    assert_eq!(stored(&dir(&site, 1)).unwrap().id(), None, "only the home group draws an id");

    let others = [start(&site, 2, GroupOptions::new()).await, start(&site, 3, GroupOptions::new()).await];
    write(&[&shard], &[1]).await;
    let id = stored(&dir(&site, 1)).unwrap();
    assert!(id.id().is_some());
    eventually("all have the id", async || (stored(&dir(&site, 3)).unwrap() == id).then_some(())).await;
    let home = one.home().unwrap();
    eventually("the digests are compared", async || (home.checks().equal.len() == 2).then_some(())).await;
    stop(others.into_iter().chain([one])).await;

    let (one, shard) = start_with_shard(&site, 1, &[1]).await;
    write(&[&shard], &[2]).await;
    assert_eq!(*one.home().unwrap().leader().borrow(), None);
    stop([one]).await;
}

#[tokio::test]
async fn a_second_cluster_gets_no_group_of_the_last_node_of_the_first() {
    let site = Site::new(3);
    let (one, first) = start_with_shard(&site, 1, ALL).await;
    let (two, second) = start_with_shard(&site, 2, ALL).await;
    let (three, last) = start_with_shard(&site, 3, ALL).await;
    write(&[&first, &second, &last], &[1]).await;
    eventually("node 3 has the write", async || (last.applied().await.unwrap().0 > 1).then_some(())).await;
    stop([three, two, one]).await;

    [1, 2].iter().for_each(|id| fs::remove_dir_all(dir(&site, *id)).unwrap());
    ask_for_cluster(&site, 1);
    let (one, first) = start_with_shard(&site, 1, ALL).await;
    let (two, second) = start_with_shard(&site, 2, ALL).await;
    write(&[&first, &second], &[2]).await;

    let (three, last) = start_with_shard(&site, 3, ALL).await;
    let before = last.status().await.unwrap().last_log;
    eventually("it refuses them for their id", async || last.foundings().refused().pop_first()).await;
    write(&[&first, &second], &[3]).await;
    let status = last.status().await.unwrap();
    assert_eq!((status.leader, status.last_log), (None, before));
    stop([one, two, three]).await;
}

#[tokio::test]
async fn a_lone_founder_that_has_lost_its_disk_begins_no_group_beside_its_former_members() {
    let site = Site::new(2);
    ask_for_cluster(&site, 1);
    let (one, two) = (start(&site, 1, founded_by(&[1])).await, start(&site, 2, GroupOptions::new().join(true)).await);
    let change = MembershipChange::new().learner(NodeId(2)).info(NodeId(2), MemberInfo::at(site.address(2)).encode());
    eventually("node 2 is added", async || one.home().unwrap().change_membership(change.clone()).await.ok()).await;
    eventually("it has caught up", async || (two.home().unwrap().applied().await.unwrap().0 > 2).then_some(())).await;
    stop([one]).await;

    fs::remove_dir_all(dir(&site, 1)).unwrap();
    let one = start(&site, 1, founded_by(&[1])).await;
    assert_eq!(one.home().unwrap().standing().borrow().kept_out_by, Some(NodeId(2)));
    assert_waits(&one.create_group(SHARD, Numbers::default(), founded_by(&[1])).await.unwrap()).await;
    stop([one, two]).await;
}

#[tokio::test]
async fn the_node_ends_with_its_home_group() {
    for fails in [false, true] {
        let (_dir, node) = alone(|builder| builder.home_group(Numbers::new(Behaviour::Fails), founded_by(&[1]))).await;
        let home = node.home().unwrap();
        let shard = node.create_group(SHARD, Numbers::default(), founded_by(&[1])).await.unwrap();
        write(&[&shard], &[1]).await;
        assert!(matches!(node.stop_group(GroupId::FIRST).await, Err(GroupError::Home)));
        if fails {
            assert_eq!(home.propose(Numbers::command(13)).await, Err(RequestError::OutcomeUnknown));
        } else {
            home.shutdown();
        }
        let ended = timeout(PATIENCE, node.stopped()).await.expect("it ends");
        assert_eq!(ended.is_err_and(|fatal| matches!(*fatal, Fatal::StateMachine(_))), fails);
        assert_eq!(shard.stopped().await.is_err(), fails);
    }
}

#[tokio::test]
async fn the_scrub_reads_every_open_group() {
    let scrubbing = |builder: NodeBuilder| {
        let mut storage = StoreOptions::default();
        storage.engine = Some(Engine::Journal);
        let builder = builder.storage_options(storage).scrub(1 << 30, Duration::ZERO);
        builder.home_group(Numbers::default(), founded_by(&[1]))
    };
    let (dir, node) = alone(scrubbing).await;
    let passes = || node.home().unwrap().checks().scrub_passes;
    let value = b"a command of the shard".repeat(100);
    for group in [GroupId(5), GroupId(6), SHARD] {
        write(&[&node.create_group(group, Numbers::default(), founded_by(&[1])).await.unwrap()], &value).await;
        if group != SHARD {
            node.stop_group(group).await.unwrap();
            node.delete_group(group).await.unwrap();
        }
    }
    let before = passes();
    eventually("groups that are gone are no damage", async || (passes() >= before + 2).then_some(())).await;

    let find = |path: PathBuf| Some((fs::read(&path).ok()?.windows(value.len()).rposition(|it| it == value)?, path));
    let (at, path) = fs::read_dir(dir.path().join("log")).unwrap().find_map(|file| find(file.unwrap().path())).unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"A", at as u64).unwrap();
    let fatal = timeout(PATIENCE, node.stopped()).await.expect("it ends").unwrap_err();
    assert!(fatal.is_damage(), "{fatal}");
}

#[tokio::test]
async fn without_a_home_group_the_first_group_is_like_any_other() {
    let (dir, node) = alone(|builder| builder).await;
    assert!(node.home().is_none());
    write(&[&node.create_group(GroupId::FIRST, Numbers::default(), founded_by(&[1])).await.unwrap()], &[1]).await;
    node.stop_group(GroupId::FIRST).await.unwrap();
    assert_eq!(node.stored_groups().await.unwrap(), [GroupId::FIRST]);
    stop([node]).await;
    assert!(!dir.path().join("founding").exists() && !dir.path().join("digest").exists());

    let refused = lone(dir.path()).scrub(1, Duration::ZERO).start().await.unwrap_err();
    assert!(matches!(&refused, StartError::Setting(why) if why.contains("home_group")), "{refused}");
}
