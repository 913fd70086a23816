//! Text from the network does not reach a terminal raw.

use std::time::Duration;

use raft_core::NodeId;
use raft_net::{NetConfig, QuicTransport};
use raft_node_client::protocol::{Member, MemberChange, NodeStatus, Request, Response};
use raft_node_client::{Error, MemberInfo};
use testkit::scripted::Action::Say;
use testkit::scripted::{ScriptedNode, refers_to, status};
use testkit::{CLUSTER, Site};
use tokio::sync::mpsc;

use crate::{client_with, without_sessions};

const RAW: &str = "\x1b[2J\u{9b}\u{202e}\nforged";
const SHOWN: &str = r"\u{1b}[2J\u{9b}\u{202e}\nforged";

#[tokio::test]
async fn texts_in_responses_are_escaped() {
    let site = Site::new();
    let with = |text: &str| NodeStatus {
        cluster: text.into(),
        version: text.into(),
        role: text.into(),
        not_ready: text.into(),
        members: [(NodeId(1), Member { role: text.into(), address: text.into(), name: text.into(), identity: 0 })]
            .into(),
        unsent_snapshots: [(NodeId(2), text.into())].into(),
        refusals: [(NodeId(2), text.into())].into(),
        metrics: [(text.into(), 1)].into(),
        ..NodeStatus::default()
    };
    let _node = ScriptedNode::start(&site, 1, move |request| match request {
        Request::Status { .. } => status(&with(RAW)),
        Request::Member { .. } => Say(Response::Refused { later: false, why: RAW.into() }),
        Request::Write { .. } => refers_to(2, RAW),
        _ => Say(Response::BadRequest(RAW.into())),
    });
    let client = without_sessions(&site, &[1]);
    assert_eq!(client.status(NodeId(1)).await, Ok(with(SHOWN)));
    let refused = client.change_membership(MemberChange::default()).await;
    assert_eq!(refused, Err(Error::ChangeRefused { later: false, why: SHOWN.into() }));
    assert_eq!(client.transfer_leadership(None).await, Err(Error::BadRequest(SHOWN.into())));
    let client = client.with_timeout(Duration::from_millis(500));
    let said = client.write("x".into()).await.expect_err("there is no such leader").to_string();
    assert!(!said.contains(char::is_control), "{said:?}");
    let said = client.status(NodeId(2)).await.expect_err("there is no such node").to_string();
    assert!(said.contains(SHOWN), "{said:?}");
}

#[tokio::test]
async fn the_reason_for_closing_a_connection_is_not_printed_raw() {
    let site = Site::new();
    let config = NetConfig::new(NodeId(1), CLUSTER, site.address(NodeId(1)), site.node_tls(NodeId(1)));
    let (clients, mut arrivals) = mpsc::channel(1);
    let _node = QuicTransport::bind(config, mpsc::channel(1).0, clients).expect("a free port");
    tokio::spawn(async move {
        while let Some(client) = arrivals.recv().await {
            client.connection.close(0u32.into(), RAW.as_bytes());
        }
    });
    let said = client_with(&site, &[1], |_| {}).status(NodeId(1)).await.expect_err("it hangs up").to_string();
    assert!(said.contains("?[2J???forged"), "{said:?}");
}

#[tokio::test]
async fn a_client_refuses_an_address_or_name_with_control_characters() {
    let client = client_with(&Site::new(), &[1], |config| config.timeout = Duration::from_millis(100));
    for info in [MemberInfo::at(RAW), MemberInfo { address: "a:1".into(), name: RAW.into() }] {
        let change = MemberChange { info: vec![(NodeId(1), info)], ..MemberChange::default() };
        let why = "the address or name of node 1 contains a control character".into();
        assert_eq!(client.change_membership(change).await, Err(Error::ChangeRefused { later: false, why }));
    }
}
