//! Certificates that expire while they are in use.

use std::time::{Duration, SystemTime};

use raft_core::NodeId;
use testkit::{CLUSTER, Site, eventually};

use super::certificates::complaint;
use crate::support::{Node, SiteExt as _};

#[tokio::test]
async fn a_failed_handshake_says_whose_certificate_has_expired_and_by_which_clock() {
    let site = Site::new();
    let (alice, node) = (site.client_tls("alice"), Node::start(site.config(1)));
    let briefly = Duration::from_secs(2);
    let expiring = site.tls(&site.ca().issue_client(CLUSTER, "alice", briefly).unwrap());
    let tls = site.tls(&site.ca().issue_node(CLUSTER, NodeId(1), briefly).unwrap());
    let have_expired = async || [&expiring, &tls].iter().all(|own| own.check_at(SystemTime::now()).is_err());
    eventually("both have expired", have_expired).await;
    let said = complaint(&expiring, &node).await;
    assert!(
        said.contains("this end's certificate, which has expired at 2") && said.contains("its clock says 2"),
        "{said}"
    );
    let said = complaint(&alice, &Node::start(site.config_with(1, |config| config.tls = tls))).await;
    assert!(
        said.contains("its certificate has expired at 2") && said.contains("this machine's clock says 2"),
        "{said}"
    );
}
