//! The command `snapshot`.

use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node::client::protocol::{Member, NodeStatus, Request, Response};
use serde_json::json;
use testkit::scripted::Action::SayLater;
use testkit::scripted::{ScriptedNode, status};
use testkit::{Cluster, Run as _};

/// On demand, the log is compacted without waiting for it to grow.
#[tokio::test]
async fn a_snapshot_can_be_asked_for() {
    let cluster = Cluster::start_with(1, "[snapshot]\nkeep_entries = 1\nkeep_bytes = 1\n").await;
    for value in ["1", "2", "3", "4"] {
        cluster.command("put k").arg(value).run().assert_code(0);
    }
    let made = cluster.run("snapshot --json").assert_code(0).json();
    assert_eq!(made["nodes"][0]["node"], 1);
    let index = made["nodes"][0]["index"].as_u64().expect("an index");
    assert!(index >= 4, "{made}");
    let status = cluster.run("status --json").json();
    assert!(status["nodes"][0]["metrics"]["log.start"].as_u64() > Some(0), "{status}");
    cluster.run("snapshot --node 9").assert_says(4, "node 9");
}

/// `--timeout` does not limit how long a node writes its snapshot, but `--wait` does.
/// All of the state is written, which takes longer than any other request.
#[tokio::test]
async fn a_snapshot_may_take_its_time() {
    let cluster = Cluster::prepare(1, "");
    let _node = ScriptedNode::start(&cluster, 1, |request| match request {
        Request::Snapshot { .. } => {
            SayLater(Duration::from_secs(2), Response::Done(Bytes::from_static(&[9, 0, 0, 0, 0, 0, 0, 0])))
        }
        _ => {
            let own = Member { role: "voter".into(), address: String::new(), name: String::new(), identity: 0 };
            status(&NodeStatus { members: [(NodeId(1), own)].into(), ..NodeStatus::default() })
        }
    });
    let made = cluster.command("snapshot --timeout 1s --json").run_async().await.assert_code(0);
    assert_eq!(made.json(), json!({ "nodes": [{ "index": 9, "node": 1 }] }));
    let late = cluster.command("snapshot --wait 1s").run_async().await;
    assert!(!late.stderr.contains("nothing was done"), "{late:?}");
    late.assert_says(5, "node 1 may still be writing its snapshot; --wait gives it more time");
}
