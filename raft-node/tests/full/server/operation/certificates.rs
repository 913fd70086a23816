//! Certificates that expire, and are replaced while the node runs.

use std::time::Duration;

use raft_node::client::ClientConfig;
use testkit::{Cluster, eventually};

/// A leader hands over when its certificate expires. Otherwise connected clients would go on with it, and no new client
/// could ever write.
#[tokio::test]
async fn a_leader_hands_over_when_its_certificate_expires_and_is_let_in_again_with_another() {
    const VALID: Duration = Duration::from_secs(15);
    let cluster = Cluster::start(3).await;
    let expires = cluster.leader().await;
    cluster.certify(expires, VALID);
    let handed_over = eventually("it hands over", async || cluster.leader().await != expires);
    tokio::time::timeout(VALID * 2, handed_over).await.expect("when its certificate expires");
    let only = |config: &mut ClientConfig| {
        config.nodes.retain(|id, _| *id == expires);
        config.timeout = Duration::from_secs(2);
    };
    let status = async || cluster.client_with(only).status(expires).await;
    eventually("it is not trusted", async || status().await.is_err_and(|error| error.to_string().contains("expired")))
        .await;
    cluster.client().put(b"k", b"v").await.expect("another leads");
    cluster.certify(expires, Duration::from_hours(24));
    eventually("it is trusted again", status).await;
}
