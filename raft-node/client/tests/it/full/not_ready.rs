//! A timeout tells why a node was not ready.

use std::time::Duration;

use raft_node_client::Consistency;
use raft_node_client::protocol::{NodeStatus, Request};
use testkit::scripted::Action::Ignore;
use testkit::scripted::{ScriptedNode, status};
use testkit::{Site, eventually};

use crate::client_with;

/// As one whose disk hangs does.
#[tokio::test]
async fn a_client_is_told_why_a_node_answers_nothing_but_its_status() {
    let site = Site::new();
    let known = NodeStatus { not_ready: "its disk hangs; replace it".into(), ..NodeStatus::default() };
    let script = move |request: &Request| match request {
        Request::Status { .. } => status(&known),
        _ => Ignore,
    };
    let _node = ScriptedNode::start(&site, 1, script);
    let client = client_with(&site, &[1], |config| config.timeout = Duration::from_secs(1));
    let is_told = async || {
        let error = client.get(b"k", Consistency::Linearizable).await.unwrap_err();
        error.to_string().ends_with("node 1: its disk hangs")
    };
    eventually("the client is told", is_told).await;
}
