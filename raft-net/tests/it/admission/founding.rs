//! Nodes of different foundings refuse each other, and answer each other's inquiries.

use std::sync::Arc;

use raft_core::NodeId;
use raft_net::founding::{Answer, Asker, FoundingId, Foundings, Question, Rules, Stated};
use raft_net::{ClientEndpoint, CloseCode, Inbound, Limits, NetConfig, Transport as _};
use testkit::{CLUSTER, Site, eventually, soon};

use crate::support::{Node, SiteExt as _, connect, heartbeat, on_the_way};

fn foundings(node: &Node) -> Foundings {
    node.transport.reports().foundings()
}

fn start(mut config: NetConfig, stated: Stated) -> Node {
    config.forwarding = true;
    let node = Node::start(config);
    foundings(&node).state(stated);
    foundings(&node).judge_by(Arc::new(NoFounders));
    node
}

fn another() -> Stated {
    Stated::Bound(FoundingId::random())
}

/// Refuses founders, and admits every asker that has its cluster's name.
#[derive(Debug)]
struct NoFounders;

impl Rules for NoFounders {
    fn admit(&self, _: NodeId, stated: Stated) -> Result<(), String> {
        if stated == Stated::Founder { Err("no founders".to_owned()) } else { Ok(()) }
    }

    fn answer(&self, asker: Asker, question: Question, reply: tokio::sync::oneshot::Sender<Answer>) {
        let was_recovered = question.founding.is_some();
        reply.send(Answer { has_committed: true, admits: asker.has_same_name, was_recovered }).unwrap();
    }
}

/// The next event must be a refusal.
async fn refusal(node: &mut Node) -> (CloseCode, String) {
    match node.next().await {
        Inbound::Refused { code, reason, .. } => (code, reason),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn peers_with_different_ids_exchange_nothing_and_name_each_other() {
    let site = Site::new();
    let mut nodes = [1, 2].map(|id| {
        let about = "its address".into();
        start(site.config_with(id, |config| config.about = about), another())
    });
    let peers = nodes.iter().map(|node| (node.id, node.address.to_string())).collect();
    nodes.iter_mut().for_each(|node| node.transport.set_peers(&peers));
    for node in &mut nodes {
        let (code, reason) = refusal(node).await;
        assert!(code == CloseCode::WrongCluster && reason.contains("separate clusters"), "{code:?}: {reason}");
    }
    for (node, other) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
        assert!(foundings(node).refused()[&other.id].contains(&other.address.to_string()));
        assert_eq!(node.stats().connects, 0);
    }
}

#[tokio::test]
async fn a_stranger_of_another_founding_or_one_that_the_rules_refuse_is_not_introduced() {
    let site = Site::new();
    let mut node = start(site.config(2), another());
    node.transport.take_introductions(true);
    for (id, stated, expected) in [
        (1, another(), CloseCode::WrongCluster),
        (3, another(), CloseCode::WrongCluster),
        (1, Stated::Founder, CloseCode::WrongNode),
    ] {
        let mut stranger = start(site.config(id), stated);
        stranger.set_peer(node.id, node.address);
        assert_eq!(refusal(&mut stranger).await.0, expected);
    }
    assert!(node.inbox.try_recv().is_err());
}

#[tokio::test]
async fn a_connection_outlasts_a_binding_to_the_same_id_and_ends_at_one_to_another() {
    let (site, id) = (Site::new(), another());
    let mut nodes = [1, 2, 3].map(|id| start(site.config(id), Stated::Nothing));
    connect(&mut nodes).await;
    for (node, stated) in nodes.iter().zip([id, id, another()]) {
        foundings(node).state(stated);
    }
    nodes[0].link_reset(NodeId(3)).await;
    eventually("the new statement", async || foundings(&nodes[0]).stated_by(NodeId(2)) == Some(id)).await;
    assert_eq!(foundings(&nodes[0]).stated_by(NodeId(3)), None);
    nodes[0].send(heartbeat(1, 2, 7));
    while !matches!(nodes[1].next().await, Inbound::Messages { .. }) {}
    assert_eq!(nodes[1].stats().connects, 2);
}

#[tokio::test]
async fn a_node_of_another_founding_forwards_nothing() {
    let (site, id) = (Site::new(), another());
    let node = start(site.config(2), Stated::Nothing);
    let forward = async |stated| {
        let endpoint = ClientEndpoint::forwarding(&site.node_tls(NodeId(1)), Limits::default()).unwrap();
        let endpoint = on_the_way(endpoint);
        let connection = endpoint.stating(stated).connect(node.id, &node.address.to_string()).await.unwrap();
        let opened = soon("room for a request", connection.open_bi()).await;
        opened.map(|_| connection).map_err(|error| error.to_string())
    };
    let early = forward(another()).await.unwrap();
    foundings(&node).state(id);
    assert!(soon("the end", early.closed()).await.to_string().contains("separate clusters"));
    assert!(forward(another()).await.unwrap_err().contains("separate clusters"));
    for stated in [id, Stated::Nothing, Stated::Founder] {
        forward(stated).await.unwrap();
    }
}

#[tokio::test]
async fn any_node_of_the_authority_answers_an_inquiry_and_no_other() {
    let (site, foreign) = (Site::new(), Site::new());
    let asker = start(site.config(1), Stated::Founder);
    let question = Question { data_dir: 1, founding: Some(FoundingId::random()), claim: None };
    let ask = async |node: Node| foundings(&asker).ask(NodeId(2), &node.address.to_string(), question).await;
    let answer = Answer { has_committed: true, admits: true, was_recovered: true };
    assert_eq!(ask(start(site.config(7), another())).await, Some(answer));
    let mut renamed = site.config(2);
    renamed.cluster = "other".into();
    renamed.tls = site.tls(&site.node("other", 2));
    assert_eq!(ask(start(renamed, another())).await, Some(Answer { admits: false, ..answer }));
    assert_eq!(ask(Node::start(site.config(2))).await, None, "it has no rules");
    // This node trusts the asker's authority, but its own certificate is from another.
    let (own, both) =
        (foreign.node(CLUSTER, 2), [&site, &foreign].map(|site| site.ca().credentials().cert_pem.clone()).concat());
    let tls = raft_net::TlsIdentity::from_pem(&both, &own.cert_pem, &own.key_pem).unwrap();
    assert_eq!(ask(start(site.config_with(2, |config| config.tls = tls), another())).await, None);
}
