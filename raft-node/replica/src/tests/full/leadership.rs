//! When a leader's task begins.

use testkit::{eventually, soon};
use tokio::sync::{mpsc, oneshot};

use crate::application::format;
use crate::testing::TestCluster;
use crate::tests::{Alarms, Command};

#[tokio::test]
async fn a_task_begins_when_the_earlier_commands_are_applied() {
    let cluster = TestCluster::<Alarms<false>>::start(1).await.unwrap();
    let node = cluster.leader().await.unwrap();
    node.submit(Command::Note(1)).await.unwrap();

    // A query keeps the node from applying the next command, which is in its log.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (holding, holds) = oneshot::channel();
    let reader = node.clone();
    std::thread::spawn(move || reader.read_stale(|_| (holding.send(()), released.recv())));
    holds.await.unwrap();
    let note = format::encode(format::COMMAND, &Command::Note(2)).unwrap();
    let index = node.raft().start(note).await.unwrap().first;

    let (tell, mut begun) = mpsc::unbounded_channel();
    tokio::spawn(node.clone().while_leading(move |leadership| {
        std::future::ready(tell.send(leadership.replica().member.shared.feed.state_index()))
    }));
    eventually("the task begins, or proposes an entry", async || {
        !begun.is_empty() || node.raft().status().await.unwrap().last_log.index > index
    })
    .await;
    drop(release);
    assert!(soon("the task begins", begun.recv()).await.unwrap() >= index);
}
