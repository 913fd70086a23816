//! A state with a cheap copy holds no command up. Calls that a test holds stand for calls that take long.

use raft_node_replica::testing::TestCluster;
use raft_node_replica::{App, Replica};
use serde::{Deserialize, Serialize, Serializer};
use testkit::apps::keep_no_entries;
use testkit::machines::Gate;
use testkit::{Site, eventually};

/// A counter that passes the gate whenever it is encoded.
#[derive(Clone, Default, Deserialize)]
#[serde(transparent)]
struct Sum {
    sum: u64,
    #[serde(skip)]
    encoding: Gate,
}

impl Serialize for Sum {
    fn serialize<S: Serializer>(&self, encoder: S) -> Result<S::Ok, S::Error> {
        self.encoding.pass().unwrap();
        self.sum.serialize(encoder)
    }
}

impl App for Sum {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, add: u64) -> u64 {
        self.sum += add;
        self.sum
    }

    fn cheap_copy(&self) -> Option<Self> {
        Some(self.clone())
    }

    fn checksum(&self) -> Option<u64> {
        raft_node_replica::checksum(self)
    }
}

#[tokio::test]
async fn commands_go_on_during_a_snapshot_which_has_none_of_them() {
    let site = Site::for_one();
    let app = Sum::default();
    let gate = app.encoding.clone();
    let node = site.builder(app, 1, &[1]).snapshot_policy(keep_no_entries()).start().await.unwrap();
    let (first, _) = node.submit_with_index(1).await.unwrap();
    let closed = gate.closed();
    let (snapshot, ()) = tokio::join!(node.raft().snapshot(), async {
        gate.reached().await;
        assert_eq!(node.submit(10).await, Ok(11));
        assert_eq!(node.read(|state| state.sum).await, Ok(11));
        drop(closed);
    });
    assert!(snapshot.unwrap() >= first);
    eventually("the log is compacted", async || node.raft().status().await.unwrap().log_start.index >= first).await;
    node.shutdown().await.unwrap();

    // The first command comes from the snapshot, and the second from the log.
    let node = site.builder(Sum::default(), 1, &[1]).start().await.unwrap();
    assert_eq!(node.read(|state| state.sum).await, Ok(11));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn commands_go_on_during_a_checksum() {
    let app = Sum::default();
    let gate = app.encoding.clone();
    let cluster = TestCluster::start_with(3, move |_| Replica::builder(app.clone())).await.unwrap();
    let node = cluster.follower().await.unwrap();
    let closed = gate.closed();
    let (verified, ()) = tokio::join!(node.verify(), async {
        gate.holds(3).await;
        assert_eq!(node.submit(5).await, Ok(5));
        drop(closed);
    });
    verified.unwrap();
}
