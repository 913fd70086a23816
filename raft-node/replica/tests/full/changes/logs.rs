//! What the polls of a client leave in the node's log.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::LogIndex;
use raft_node_replica::testing::TestCluster;
use testkit::apps::{AlarmCommand, assert_refused};
use testkit::eventually;

use crate::support::alarms;

/// Of all tests in this process.
static LOG: Mutex<String> = Mutex::new(String::new());

struct Log;

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LOG.lock().push_str(&String::from_utf8_lossy(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn is_logged(parts: [&str; 2]) -> bool {
    LOG.lock().lines().any(|line| parts.iter().all(|part| line.contains(part)))
}

#[tokio::test]
async fn a_denied_poll_is_logged_and_an_idle_one_is_not() {
    tracing_subscriber::fmt().with_env_filter("audit=warn,requests=warn").with_writer(|| Log).init();
    let serving = |_| alarms::<false>().keep_changes(1 << 20).serve_clients(|name, _| name == "idle-reader");
    let cluster = TestCluster::start_with(1, serving).await.unwrap();
    let mut changes = cluster.remote("idle-reader").await.unwrap().changes().await.unwrap();
    // Longer than a poll waits, and far longer than a slow request takes.
    assert!(tokio::time::timeout(Duration::from_millis(1500), changes.next()).await.is_err());
    cluster.leader().await.unwrap().submit(AlarmCommand::Note(1)).await.unwrap();
    changes.next().await.unwrap();
    assert!(!is_logged(["idle-reader", "slow request"]), "{}", LOG.lock());

    let stranger = cluster.remote("denied-reader").await.unwrap();
    // Other tests may have used up the lines of this second.
    eventually("the denial is logged", async || {
        assert_refused(stranger.changes_after(LogIndex::ZERO).next().await, "may not read the changes");
        is_logged(["denied-reader", "request denied"])
    })
    .await;
}
