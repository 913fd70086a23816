//! What an administrator's client gets from a `Replica`, and from nodes of version 0.4.0.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::{Member, NodeStatus, Request, Response};
use raft_node_client::{Client, ClientConfig};
use raft_node_remote::job::{JobState, ask_in};
use raft_node_remote::{ShardsAdmin, format};
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Admin, Call, Replica};
use testkit::apps::assert_refused;
use testkit::scripted::Action::Say;
use testkit::scripted::{ScriptedNode, done, status};
use testkit::{Site, TIMEOUT};

use super::remote;
use crate::calculator::{Calculator, Command};

#[tokio::test]
async fn only_an_administrator_gets_a_backup_and_a_cluster_begins_with_it() {
    for (has_closure, allowed, denied) in [(false, "admin", "web"), (true, "archive", "admin")] {
        let builder = move |_| {
            let builder = Replica::builder(<Calculator>::default()).timeout(TIMEOUT);
            if !has_closure {
                return builder;
            }
            builder.serve_clients(|name, call| matches!(call, Call::Admin(Admin::Backup)) == (name == "archive"))
        };
        let cluster = TestCluster::start_with(2, builder).await.unwrap();
        cluster.leader().await.unwrap().submit(Command::Add(5)).await.unwrap();
        let site = Site::for_one();
        let file = site.dir().join("backup");
        assert_refused(remote(&cluster, denied).await.back_up(&file).await, "may not");
        assert!(!file.exists() && !file.with_extension("part").exists());

        let allowed = remote(&cluster, allowed).await;
        let bytes = allowed.back_up(&file).await.unwrap();
        let written = fs::metadata(&file).unwrap();
        assert_eq!((written.len(), written.permissions().mode() & 0o77), (bytes, 0));
        assert_refused(allowed.back_up(&file).await, "exists");
        assert_refused(allowed.admin().placement().await, "runs no `Shards`");

        site.builder(<Calculator>::default(), 1, &[1]).restore_async(&file).await.unwrap();
        let restored = site.builder(<Calculator>::default(), 1, &[1]).start().await.unwrap();
        assert_eq!(restored.submit(Command::Add(1)).await, Ok(6));
        restored.shutdown().await.unwrap();
    }
}

/// One of two nodes with shards. One that `is_old` refuses every ask, as version 0.4.0 does. The other ends each job at once.
fn node_with_shards(site: &Site, id: u64, is_old: bool) -> ScriptedNode {
    let member = |address| Member { role: "voter".to_owned(), address, name: String::new(), identity: 0 };
    let members = site.peers([1, 2].map(NodeId)).into_iter().map(|(id, address)| (id, member(address))).collect();
    let known = NodeStatus { node: NodeId(id), leader: Some(NodeId(1)), members, ..NodeStatus::default() };
    ScriptedNode::start(site, id, move |request| match (request, ask_in(request)) {
        (Request::Status { group: GroupId::FIRST }, _) => status(&known),
        (Request::Read { .. }, None) => done(b""),
        (_, Some(ask)) if !is_old => {
            let is_opening = ask.windows(4).any(|word| word == b"Open");
            let state = if is_opening { JobState::Opened(1) } else { JobState::done(&()).unwrap() };
            Say(Response::Done(format::encode([], &state).unwrap().into()))
        }
        _ => Say(Response::BadRequest("no such group or query".to_owned())),
    })
}

#[tokio::test]
async fn a_node_of_the_former_version_is_passed_over_or_named() {
    let site = Site::new();
    let _nodes = [node_with_shards(&site, 1, true), node_with_shards(&site, 2, false)];
    let mut config = ClientConfig::new(site.peers([NodeId(1)]), site.client_tls("admin"));
    config.timeout = TIMEOUT;
    let admin = ShardsAdmin::new(&Client::new(config).unwrap());
    admin.balance().await.unwrap();
    assert_refused(admin.troubles(NodeId(1)).await, "node 1 runs version 0.4.0");
}
