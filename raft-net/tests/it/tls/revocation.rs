//! Revocation lists, for certificates that name their nodes and clients.

use raft_core::NodeId;
use raft_net::pki::{Credentials, RevocationList};
use raft_net::{ALPN_CLIENT, ALPN_NODE, ClientEndpoint, Limits, NetConfig, TlsIdentity};
use testkit::{CLUSTER, Site, soon};

use crate::support::{Node, SiteExt as _, connect};

fn revoking(site: &Site, own: &Credentials, revoked: &[&Credentials]) -> TlsIdentity {
    let mut list = RevocationList::default();
    for credentials in revoked {
        list.add(credentials.serial().unwrap());
    }
    site.tls(own).revoking(list)
}

fn start(id: u64, tls: TlsIdentity) -> Node {
    Node::start(NetConfig::new(NodeId(id), CLUSTER, ([127, 0, 0, 1], 0).into(), tls))
}

#[tokio::test]
async fn a_revoked_caller_is_neither_served_nor_introduced() {
    let site = Site::new();
    let [client, peer, sound] = [site.client("a"), site.node(CLUSTER, 1), site.client("a")];
    let mut node = start(2, revoking(&site, &site.node(CLUSTER, 2), &[&client, &peer]));
    for (own, alpn) in [(&client, ALPN_CLIENT), (&peer, ALPN_NODE)] {
        let end = match site.dial(Some(own), alpn, node.address, 2).await {
            Ok(connection) => soon("the end", connection.closed()).await,
            Err(error) => error,
        };
        assert!(end.to_string().contains("revoked"), "{end}");
    }
    assert!(node.clients.try_recv().is_err());
    let _open = site.dial(Some(&sound), ALPN_CLIENT, node.address, 2).await.unwrap();
    assert_eq!(soon("the client", node.clients.recv()).await.unwrap().name, "a");
}

#[tokio::test]
async fn a_revoked_node_is_not_believed_when_it_is_dialled() {
    let site = Site::new();
    let stolen = site.node(CLUSTER, 1);
    let node = start(1, site.tls(&stolen));
    let client = ClientEndpoint::new(&revoking(&site, &site.client("a"), &[&stolen]), Limits::default()).unwrap();
    let refusal = client.connect(NodeId(1), &node.address.to_string()).await.unwrap_err();
    assert!(refusal.to_string().contains("revoked"), "{refusal}");
}

#[tokio::test]
async fn a_new_list_ends_the_connections_of_peers_and_clients() {
    let site = Site::new();
    let own = [1, 2, 3].map(|id| site.node(CLUSTER, id));
    let mut nodes: Vec<_> = (1..).zip(&own).map(|(id, own)| start(id, site.tls(own))).collect();
    connect(&mut nodes).await;
    let client = site.client("a");
    let open = site.dial(Some(&client), ALPN_CLIENT, nodes[1].address, 2).await.unwrap();
    let _served = soon("the client", nodes[1].clients.recv()).await;
    // Node 2 was dialled by node 1, and has dialled node 3.
    nodes[1].transport.certificates().replace(&revoking(&site, &own[1], &[&own[0], &own[2], &client])).unwrap();
    assert!(soon("the end", open.closed()).await.to_string().contains("revoked"));
    nodes[0].link_reset(NodeId(2)).await;
    nodes[2].link_reset(NodeId(2)).await;
}
