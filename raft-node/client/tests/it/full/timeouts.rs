//! Answers that are large or slow, and lookups that hang.

use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_client::protocol::{Request, Response};
use raft_node_client::{Consistency, Error};
use testkit::scripted::Action::{Ignore, Say, SayInPieces, SayLater};
use testkit::scripted::ScriptedNode;
use testkit::{Site, soon};

use crate::{client_with, without_sessions};

/// An answer over the limit fails its own request, and no others on the same connection.
#[tokio::test]
async fn an_answer_that_is_too_long_is_of_no_consequence_for_others() {
    let site = Site::new();
    let _node = ScriptedNode::start(&site, 1, |request| match request {
        Request::Write { .. } => SayLater(Duration::from_millis(300), Response::Done(Bytes::from_static(b"done"))),
        Request::Read { .. } => Say(Response::Done(Bytes::from(vec![0; 65 << 20]))),
        _ => Ignore,
    });
    let client = without_sessions(&site, &[1]);
    let (long, short) =
        tokio::join!(client.read(Bytes::new(), Consistency::Stale), client.write(Bytes::from_static(b"x")));
    assert!(matches!(&long, Err(Error::BadAnswer(why)) if why.contains("limit")), "{:?}", long.map(|body| body.len()));
    assert_eq!(short.expect("it was answered"), "done");
}

/// A client goes on waiting while an answer is arriving. A megabyte over a slow link
/// takes longer than a node usually needs.
#[tokio::test]
async fn an_answer_that_is_arriving_is_waited_for() {
    let site = Site::new();
    let answer = Bytes::from(vec![7; 600]);
    let said = Response::Done(answer.clone());
    let node = ScriptedNode::start(&site, 1, move |request| match request {
        Request::Read { .. } => SayInPieces(6, Duration::from_millis(300), said.clone()),
        _ => Ignore,
    });
    let client = client_with(&site, &[1], |config| config.timeout = Duration::from_secs(20));
    let read = client.read(Bytes::new(), Consistency::Linearizable).await;
    assert_eq!((read, node.asked(|request| matches!(request, Request::Read { .. }))), (Ok(answer), 1));
}

/// The long time limit of a snapshot does not apply to the lookup of the node's name.
#[test]
fn a_snapshot_does_not_wait_for_ever_for_the_name_of_its_node() {
    // Names are looked up on the runtime's blocking threads. There is one, and it is busy.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    runtime.expect("a runtime").block_on(async {
        let site = Site::new();
        let client = client_with(&site, &[1], |config| {
            config.nodes = [(NodeId(1), "localhost:1".to_owned())].into();
            config.timeout = Duration::from_secs(2);
        });
        let (free, busy) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || busy.recv());
        let asked = client.snapshot(NodeId(1), Duration::from_hours(1));
        let asked = soon("the lookup times out", asked).await;
        drop(free);
        assert!(matches!(asked, Err(Error::Timeout { .. })), "{asked:?}");
    });
}
