//! `Replica::start_with_repair` after corruption.

use std::fs;

use raft_core::NodeId;
use raft_node_replica::Replica;
use raft_node_runtime::Damage;
use testkit::apps::Counter;
use testkit::files::largest;
use testkit::{Site, eventually};

use crate::support::address;

#[tokio::test]
async fn a_replica_that_stops_just_after_a_third_voter_has_come_can_be_repaired() {
    let site = Site::new();
    let builder = |id| site.builder(Counter::default(), id, &[1, 2, 3]);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(Replica::start_with_repair(|| builder(id)).await.unwrap());
    }
    let record = || fs::read(site.data_dir(NodeId(2)).join("member")).ok();
    let of_three_voters = eventually("node 2 has a record", async || record()).await;
    nodes[0].remove_member(NodeId(3)).await.unwrap();
    nodes[2].shutdown().await.unwrap();
    fs::remove_dir_all(site.data_dir(NodeId(3))).unwrap();
    nodes[2] = Replica::start_with_repair(|| builder(3).join(true)).await.unwrap();
    eventually("node 2 records that it is needed", async || record().is_some_and(|now| now != of_three_voters)).await;
    nodes[0].add_voter(NodeId(3), &address(&site, 3)).await.unwrap();
    nodes[1].read(|_| ()).await.unwrap();
    nodes[1].shutdown().await.unwrap();
    Damage::record(&site.data_dir(NodeId(2)), "a bad block");
    nodes[1] = Replica::start_with_repair(|| builder(2)).await.unwrap();
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_damaged_replica_is_rebuilt_if_its_program_wants_that() {
    let site = Site::new();
    let builder = |id| site.builder(Counter::default(), id, &[1, 2, 3]);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        // Nobody has thought of a repair yet.
        nodes.push(builder(id).start().await.unwrap());
    }
    let (damaged, dir) = (nodes.pop().unwrap(), site.data_dir(NodeId(3)));
    assert_eq!(damaged.submit(5).await, Ok(5));
    eventually("it has a record", async || dir.join("member").exists()).await;
    damaged.shutdown().await.unwrap();
    fs::remove_file(largest(&dir.join("log"), "MANIFEST")).unwrap();
    assert!(builder(3).start().await.unwrap_err().is_damage());

    let rebuilt = Replica::start_with_repair(|| builder(3)).await.unwrap();
    let votes = async || {
        let Ok(status) = rebuilt.raft().status().await else { return false };
        let members = status.membership;
        status.identity != 0 && members.is_voter(NodeId(3)) && members.identity(NodeId(3)) == status.identity
    };
    eventually("it votes again", votes).await;
    assert_eq!(rebuilt.submit(1).await, Ok(6));
    assert!(dir.join("set-aside-1/log").exists());
    for node in nodes.iter().chain([&rebuilt]) {
        node.shutdown().await.unwrap();
    }
}
