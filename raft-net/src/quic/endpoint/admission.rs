//! Finds out who has dialled, and decides whether that is a peer, a node that may become one, or a client.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quinn::Connection;
use raft_core::NodeId;

use super::{Shared, certified_name, origin, protocol};
use crate::quic::link::Link;
use crate::quic::metrics::Reject;
use crate::quic::statement::{self, Misdirected};
use crate::tls::hosts::{Hosts, Statement};
use crate::tls::identity::{ALPN_CLIENT, TlsIdentity, is_between_peers, is_forwarding, is_inquiry};
use crate::tls::names::{CertifiedName, PeerIdentity};
use crate::tls::pair::Shown;
use crate::transport::Inbound;
use crate::wire::close::CloseCode;

/// How a refusal is counted, its code, and its explanation.
pub(super) type Rejection = (Reject, CloseCode, String);

/// Who has dialled.
pub(super) struct Caller {
    pub(super) name: CertifiedName,
    /// Where certificates name hosts.
    pub(super) stated_address: Option<String>,
    pub(super) shown: Shown,
}

/// `None` if the connection has been dealt with.
pub(super) async fn identify(shared: &Shared, connection: &Connection) -> Result<Option<Caller>, Rejection> {
    let unnamed = |why| (Reject::Unnamed, CloseCode::Unnamed, why);
    let tls = shared.tls.borrow().clone();
    let Some(hosts) = tls.hosts() else {
        let shown = Shown::one(statement::chain(connection));
        if tls.revokes(&shown) {
            shared.cut_off_revoked(connection);
            return Ok(None);
        }
        return Ok(Some(Caller { name: certified_name(connection).map_err(unnamed)?, stated_address: None, shown }));
    };
    let identified = identify_by_host(shared, &tls, hosts, connection);
    let late =
        |_| Err((Reject::Busy, CloseCode::CannotTell, "no statement, or no address of its host, in time".into()));
    tokio::time::timeout(shared.limits.handshake_timeout, identified).await.unwrap_or_else(late)
}

/// Believes the caller's statement if it passes the [rules](crate::tls::hosts).
async fn identify_by_host(
    shared: &Shared,
    tls: &TlsIdentity,
    hosts: &Hosts,
    connection: &Connection,
) -> Result<Option<Caller>, Rejection> {
    statement::prove_client_use(tls, connection).await;
    let Some((caller, shown)) = statement::receive(connection).await else {
        return Err((Reject::Malformed, CloseCode::Malformed, "it does not say which node it is".to_owned()));
    };
    let refuse = |reason, code, detail: &str| {
        shared.reject_node(connection, (&caller.cluster, caller.node), reason, code, detail);
        Ok(None)
    };
    // A node that inquires gets no rights under the id that it states, which may be another host's by now.
    let inquires = is_inquiry(&protocol(connection));
    // This node is a member too, so nobody else may forward under its id.
    let own = (caller.node == shared.node).then(|| hosts.holder.address.clone());
    let known =
        own.or_else(|| shared.address_of(caller.node)).filter(|_| caller.cluster == shared.cluster && !inquires);
    let address = known.unwrap_or_else(|| caller.address.clone());
    if let Err(why) = statement::check_caller(tls, &shared.lookups, connection, &shown, &address).await {
        return refuse(Reject::Unnamed, CloseCode::Unnamed, &format!("the caller cannot be {address}: {why}"));
    }
    if inquires {
        return Ok(Some(Caller {
            name: CertifiedName::node(&caller.cluster, caller.node),
            stated_address: None,
            shown,
        }));
    }
    let Some(to) = caller.to else {
        statement::send(connection, &hosts.statement(None)).await;
        connection.closed().await;
        return Ok(None);
    };
    match statement::check_addressee(hosts, &caller, to) {
        Err(Misdirected::Cluster(why)) => return refuse(Reject::WrongCluster, CloseCode::WrongCluster, &why),
        Err(Misdirected::Node(why)) => return refuse(Reject::WrongNode, CloseCode::WrongNode, &why),
        Ok(()) => {}
    }
    // It may have become a peer while its host was looked up.
    if shared.address_of(caller.node).is_some_and(|now| now != address) {
        return refuse(Reject::Busy, CloseCode::CannotTell, "its address has changed just now");
    }
    let Statement { cluster, node, .. } = caller;
    Ok(Some(Caller { name: CertifiedName::node(cluster, node), stated_address: Some(address), shown }))
}

pub(super) enum Admitted {
    Peer(Arc<Link>),
    /// A node of the cluster that is no peer, and may become one.
    Stranger(NodeId),
    Client(String),
}

/// Decides who may use the connection, by the caller's `name` and the protocol, before any message is read.
pub(super) fn admit(shared: &Shared, connection: &Connection, name: CertifiedName) -> Result<Admitted, Rejection> {
    let alpn = protocol(connection);
    if name.cluster != shared.cluster {
        let detail = format!("this is not your cluster, {name}: it is `{}`", shared.cluster);
        return Err((Reject::WrongCluster, CloseCode::WrongCluster, detail));
    }
    match (alpn.as_slice(), name.identity) {
        (alpn, PeerIdentity::Node(id)) if is_between_peers(alpn) => match shared.links.lock().get(&id) {
            Some(link) if id < shared.node => {
                link.see_at(origin(connection));
                Ok(Admitted::Peer(link.clone()))
            }
            Some(link) => {
                link.see_at(origin(connection));
                link.knock(connection);
                Err((Reject::WrongNode, CloseCode::WrongDirection, format!("node {id} must be dialled, not dial")))
            }
            None if shared.introductions.load(Ordering::Relaxed) => Ok(Admitted::Stranger(id)),
            None => Err((Reject::WrongNode, CloseCode::WrongNode, format!("node {id} is not a peer"))),
        },
        (ALPN_CLIENT, PeerIdentity::Client { name }) => Ok(Admitted::Client(name)),
        (alpn, PeerIdentity::Node(id)) if is_forwarding(alpn) => Ok(Admitted::Client(format!("node {id}"))),
        (_, identity) => Err((Reject::WrongRole, CloseCode::WrongRole, format!("not a protocol for {identity}"))),
    }
}

/// Reports a node that is not a peer yet, and closes the connection without refusing the node. Its certificate proves its id, and the handshake that it can be reached at its
/// source address, where it also listens. The receiver of the event decides whether it becomes a peer.
pub(super) async fn introduce(shared: &Shared, connection: &Connection, peer: NodeId, stated_address: Option<String>) {
    let address = origin(connection);
    tracing::info!(%peer, %address, "a node of the cluster introduces itself");
    let address = stated_address.unwrap_or_else(|| address.to_string());
    let _ = shared.inbound.send(Inbound::Introduced { peer, address }).await;
    // A node with a lower id dials again in a moment; one with a higher id waits to be dialled.
    let code = if peer < shared.node { CloseCode::CannotTell } else { CloseCode::WrongDirection };
    code.close(connection, "not known here until now");
}
