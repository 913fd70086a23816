//! The order of a start.

use std::assert_matches;

use raft_core::NodeId;
use raft_net::{NetError, TlsError};
use raft_node_runtime::{Raft, StartError};
use testkit::machines::Counter;
use testkit::{CLUSTER, Site};

#[tokio::test]
async fn a_wrong_certificate_changes_no_file() {
    let site = Site::new();
    let id = NodeId(1);
    let builder = Raft::builder(Counter::default()).identity(id, CLUSTER).data_dir(site.data_dir(id));
    let started = builder.listen(site.address(id)).tls(site.node_tls(NodeId(2))).start().await;
    assert_matches!(started, Err(StartError::Net(NetError::Tls(TlsError::NotOurs { .. }))));
    assert!(!site.data_dir(id).exists());
}
