//! Reports between nodes.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::Reports;
use testkit::{Site, eventually};

use crate::support::cluster;

#[tokio::test]
async fn each_connected_peer_is_listed_with_its_last_report() {
    let mut nodes = cluster(&Site::new(), 3).await;
    let [first, second] = [0, 1].map(|at| nodes[at].transport.reports());
    let until = async |sender: &Reports, report: &'static str, expected: &[(u64, Option<&'static str>)]| {
        let expected: BTreeMap<_, _> = expected.iter().map(|(id, it)| (NodeId(*id), it.map(Bytes::from))).collect();
        let has_arrived = async || {
            sender.exchange(&report.into());
            sender.on_topic(0).exchange(&"about something else".into());
            first.exchange(&Bytes::new()) == expected
        };
        eventually("the report", has_arrived).await;
    };
    until(&second, "old", &[(2, Some("old")), (3, None)]).await;
    assert_eq!(first.connected_peers(), [NodeId(2), NodeId(3)].into());
    until(&second, "new", &[(2, Some("new")), (3, None)]).await;
    nodes.remove(1).transport.close().await;
    until(&second, "", &[(3, None)]).await;
    assert_eq!(second.exchange(&Bytes::new()), BTreeMap::new());
}
