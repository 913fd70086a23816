//! A client leaves a leader that is gone, silent or unreachable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft_node_client::Client;
use raft_node_client::protocol::{Request, Response};
use testkit::scripted::Action::{SayAndHangUp, SayLater};
use testkit::scripted::{ScriptedNode, done, refers_to};
use testkit::{Site, soon};

use crate::without_sessions;

/// If nobody answers at the address in a hint, the client tries the configured one. Clients may
/// have to take another way than the nodes themselves.
#[tokio::test]
async fn a_configured_address_remains_an_alternative() {
    let site = Site::new();
    let _leader = ScriptedNode::start(&site, 2, |_| done(b"done"));
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
    let internal = silent.local_addr().expect("bound").to_string();
    let _other = ScriptedNode::start(&site, 1, move |_| refers_to(2, &internal));
    let client = without_sessions(&site, &[1, 2]);
    for _ in 0..3 {
        client.write(Bytes::from_static(b"a")).await.expect("it leads");
    }
}

/// Writes, gives that up after `limit`, and pauses, until the reply is `wanted`.
async fn write_impatiently(client: &Client, limit: Duration, pause: Duration, wanted: &str) {
    let write = || tokio::time::timeout(limit, client.write(Bytes::new()));
    let writes = async {
        while !matches!(write().await, Ok(Ok(reply)) if reply == wanted) {
            tokio::time::sleep(pause).await;
        }
    };
    soon("the wanted node answers", writes).await;
}

/// No request is there when the attempt to connect fails.
#[tokio::test]
async fn a_client_that_gives_up_early_leaves_a_leader_that_it_cannot_reach() {
    let site = Site::new();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let (address, asked) = (silent.local_addr().expect("it is bound").to_string(), AtomicUsize::new(0));
    let script =
        move |_: &Request| if asked.fetch_add(1, Ordering::Relaxed) == 0 { refers_to(2, &address) } else { done(b"1") };
    let _node = ScriptedNode::start(&site, 1, script);
    let client = without_sessions(&site, &[1]);
    write_impatiently(&client, Duration::from_millis(400), Duration::from_millis(1500), "1").await;
}

/// No single request waits for as long as a node may be silent.
#[tokio::test]
async fn a_client_that_gives_up_early_leaves_a_leader_that_is_silent() {
    let (site, is_over) = (Site::new(), Arc::new(AtomicBool::new(false)));
    let (hangs, leads) = (is_over.clone(), is_over.clone());
    let never = || SayLater(Duration::from_hours(1), Response::Unknown);
    let first =
        ScriptedNode::start(&site, 1, move |_| if hangs.load(Ordering::Relaxed) { never() } else { done(b"1") });
    let address = first.address.clone();
    let script = move |_: &Request| if leads.load(Ordering::Relaxed) { done(b"2") } else { refers_to(1, &address) };
    let _second = ScriptedNode::start(&site, 2, script);
    let client = without_sessions(&site, &[1, 2]);
    write_impatiently(&client, Duration::from_secs(5), Duration::ZERO, "1").await;
    is_over.store(true, Ordering::Relaxed);
    write_impatiently(&client, Duration::from_millis(150), Duration::ZERO, "2").await;
}

/// To dial a node that is gone would take a whole attempt.
#[tokio::test]
async fn a_leader_that_was_busy_and_has_gone_since_is_not_dialled() {
    let (site, is_gone) = (Site::new(), Arc::new(AtomicBool::new(false)));
    let goes = is_gone.clone();
    let first = ScriptedNode::start(&site, 1, move |_| {
        goes.store(true, Ordering::Relaxed);
        SayAndHangUp(Response::Busy { retry_after: Duration::from_secs(1) })
    });
    let address = first.address.clone();
    let script = move |_: &Request| if is_gone.load(Ordering::Relaxed) { done(b"2") } else { refers_to(1, &address) };
    let _second = ScriptedNode::start(&site, 2, script);
    assert_eq!(without_sessions(&site, &[2]).write(Bytes::new()).await.expect("the other node leads"), "2");
    assert_eq!(first.connections(), 1);
}
