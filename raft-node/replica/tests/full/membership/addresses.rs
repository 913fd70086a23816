//! A replica that comes back at another address.

use raft_core::NodeId;
use raft_node_replica::{Replica, ReplicaBuilder};
use testkit::apps::{Counter, assert_refused, http_get};
use testkit::{Site, eventually};

use crate::support::{ANY_PORT, address};

const MOVER: NodeId = NodeId(2);

/// Node 2, which has joined, at the site's address with the number `at`.
fn mover(site: &Site, at: u64) -> ReplicaBuilder<Counter> {
    site.builder(Counter(0), MOVER.0, &[]).listen(site.address(NodeId(at)))
}

/// Returns node 1, after node 2 has got its vote and has stopped.
async fn left_alone(site: &Site) -> Replica<Counter> {
    let one = site.builder(Counter(0), 1, &[1]).metrics(ANY_PORT).start().await.unwrap();
    let two = mover(site, 2).start().await.unwrap();
    one.add_voter(MOVER, &address(site, 2)).await.unwrap();
    two.ready().await.unwrap();
    two.shutdown().await.unwrap();
    one
}

async fn make_mover_lead(one: &Replica<Counter>) {
    eventually("node 2 leads", async || {
        let _ = one.raft().transfer_leadership(Some(MOVER)).await;
        one.ready().await.ok().filter(|leader| *leader == MOVER)
    })
    .await;
}

async fn is_known_at(node: &Replica<Counter>, address: &str) {
    let addresses = node.raft().addresses();
    eventually("the log has the address", async || addresses.borrow()[&MOVER] == address).await;
}

#[tokio::test]
async fn a_node_that_has_moved_and_leads_takes_the_writes_of_the_others() {
    let site = Site::for_one();
    let one = left_alone(&site).await;
    let two = mover(&site, 3).start().await.unwrap();
    make_mover_lead(&one).await;
    assert_eq!(one.submit(1).await, Ok(1));
    assert_eq!(one.raft().addresses().borrow()[&MOVER], address(&site, 2));
    let is_healthy = async || http_get(one.metrics_address().unwrap(), "/health").await.contains(" 200 ");
    eventually("node 1 is healthy", is_healthy).await;

    one.update_address(MOVER, &address(&site, 3)).await.unwrap();
    is_known_at(&one, &address(&site, 3)).await;
    assert_eq!(one.submit(1).await, Ok(2));
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_malformed_request_of_a_peer_ends_its_stream_but_not_its_connection() {
    let site = Site::for_one();
    let one = left_alone(&site).await;
    let two = mover(&site, 3).start().await.unwrap();
    make_mover_lead(&one).await;
    let connection = eventually("a connection", async || one.raft().reports()?.for_requests(MOVER)).await;
    let mut stream = connection.open().await.unwrap();
    stream.send.write_all(&[0xff; 64]).await.unwrap();
    assert_eq!(stream.recv.read_to_end(0).await.unwrap(), [0; 0]);
    assert_eq!(one.submit(1).await, Ok(1));
    assert_eq!(stream.connection.close_reason(), None);
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();
}

#[tokio::test]
async fn add_voter_takes_the_new_address_of_a_member() {
    let site = Site::for_one();
    let one = left_alone(&site).await;
    let two = mover(&site, 3).start().await.unwrap();
    make_mover_lead(&one).await;
    one.add_voter(MOVER, &address(&site, 3)).await.unwrap();
    is_known_at(&one, &address(&site, 3)).await;
    assert_eq!(one.submit(1).await, Ok(1));
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_node_that_lists_itself_is_found_again_and_no_address_of_another_node_is_taken() {
    let site = Site::for_one();
    let one = left_alone(&site).await;
    let two = mover(&site, 3).peers([(MOVER, address(&site, 2))]).start().await.unwrap();
    assert_refused(one.update_address(MOVER, &address(&site, 3)).await, "change its entry in its own `peers`");
    two.shutdown().await.unwrap();

    let two = mover(&site, 3).peers([(MOVER, address(&site, 3))]).start().await.unwrap();
    is_known_at(&one, &address(&site, 3)).await;
    one.update_address(MOVER, &address(&site, 3)).await.unwrap();

    let other = mover(&site, 4).data_dir(site.dir().join("other")).start().await.unwrap();
    assert_refused(one.update_address(MOVER, &address(&site, 4)).await, "another data directory");
    assert_refused(one.update_address(NodeId(9), &address(&site, 4)).await, "node 9 is no member");
    for node in [one, two, other] {
        node.shutdown().await.unwrap();
    }
}
