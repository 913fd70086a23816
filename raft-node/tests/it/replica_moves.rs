//! A replica that comes back at another address.

use raft_node::{App, NodeId, Replica, ReplicaBuilder};
use serde::{Deserialize, Serialize};

use crate::groups::sleep::eventually;
use crate::replica::{Site, assert_refused};
use crate::replica_operations::get;

const MOVER: NodeId = NodeId(2);

#[derive(Serialize, Deserialize)]
pub(crate) struct Count(pub(crate) u64);

impl App for Count {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Node 2, which has joined, at the site's address with the number `at`.
fn mover(site: &Site, at: u64) -> ReplicaBuilder<Count> {
    site.builder(Count(0), MOVER.0, &[]).listen(site.address(at).parse().unwrap())
}

/// Returns node 1, after node 2 has got its vote and has stopped.
async fn left_alone(site: &Site) -> Replica<Count> {
    let one = site.builder(Count(0), 1, &[1]).metrics("127.0.0.1:0".parse().unwrap()).start().await.unwrap();
    let two = mover(site, 2).start().await.unwrap();
    one.add_voter(MOVER, site.address(2)).await.unwrap();
    two.ready().await.unwrap();
    two.shutdown().await.unwrap();
    one
}

async fn make_leader(one: &Replica<Count>) {
    eventually("node 2 leads", async || {
        let _ = one.raft().transfer_leadership(Some(MOVER)).await;
        one.ready().await.ok().filter(|leader| *leader == MOVER)
    })
    .await;
}

async fn is_known_at(node: &Replica<Count>, address: &str) {
    let addresses = node.raft().addresses();
    eventually("the log has the address", async || (addresses.borrow()[&MOVER] == address).then_some(())).await;
}

#[tokio::test]
async fn a_node_that_has_moved_and_leads_takes_the_writes_of_the_others() {
    let site = Site::new(3);
    let one = left_alone(&site).await;
    let two = mover(&site, 3).start().await.unwrap();
    make_leader(&one).await;
    assert_eq!(one.submit(()).await, Ok(1));
    assert_eq!(one.raft().addresses().borrow()[&MOVER], site.address(2));
    let is_healthy = async || get(one.metrics_address().unwrap(), "/health").await.contains(" 200 ").then_some(());
    eventually("node 1 is healthy", is_healthy).await;

    one.update_address(MOVER, site.address(3)).await.unwrap();
    is_known_at(&one, site.address(3)).await;
    assert_eq!(one.submit(()).await, Ok(2));
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_malformed_request_of_a_peer_ends_its_stream_but_not_its_connection() {
    let site = Site::new(3);
    let one = left_alone(&site).await;
    let two = mover(&site, 3).start().await.unwrap();
    make_leader(&one).await;
    let connection = eventually("a connection", async || one.raft().reports()?.for_requests(MOVER)).await;
    let mut stream = connection.open().await.unwrap();
    stream.send.write_all(&[0xff; 64]).await.unwrap();
    assert_eq!(stream.recv.read_to_end(0).await.unwrap(), [0; 0]);
    assert_eq!(one.submit(()).await, Ok(1));
    assert_eq!(stream.connection.close_reason(), None);
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();
}

#[tokio::test]
async fn add_voter_takes_the_new_address_of_a_member() {
    let site = Site::new(3);
    let one = left_alone(&site).await;
    let two = mover(&site, 3).start().await.unwrap();
    make_leader(&one).await;
    one.add_voter(MOVER, site.address(3)).await.unwrap();
    is_known_at(&one, site.address(3)).await;
    assert_eq!(one.submit(()).await, Ok(1));
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_node_that_lists_itself_is_found_again_and_no_address_of_another_node_is_taken() {
    let site = Site::new(4);
    let one = left_alone(&site).await;
    let two = mover(&site, 3).peers([(MOVER, site.address(2))]).start().await.unwrap();
    assert_refused(one.update_address(MOVER, site.address(3)).await, "change its entry in its own `peers`");
    two.shutdown().await.unwrap();

    let two = mover(&site, 3).peers([(MOVER, site.address(3))]).start().await.unwrap();
    is_known_at(&one, site.address(3)).await;
    one.update_address(MOVER, site.address(3)).await.unwrap();

    let other = mover(&site, 4).data_dir(site.dir.path().join("other")).start().await.unwrap();
    assert_refused(one.update_address(MOVER, site.address(4)).await, "another data directory");
    assert_refused(one.update_address(NodeId(9), site.address(4)).await, "node 9 is no member");
    for node in [one, two, other] {
        node.shutdown().await.unwrap();
    }
}
