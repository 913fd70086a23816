//! An inquiry: a connection on which a node asks one [`Question`] of a node that may belong to any cluster.
//!
//! Each end opens one stream. Both must be nodes with certificates of the same authority, under any name.

use std::time::{Duration, Instant};

use quinn::Connection;
use raft_core::NodeId;
use tokio::sync::oneshot;

use crate::quic::dial::{self, Dial};
use crate::quic::endpoint::{Shared, certified_name, dialling};
use crate::quic::founding::Asker;
use crate::quic::statement::{receive_whole, send};
use crate::tls::identity::ALPN_INQUIRY;
use crate::tls::names::PeerIdentity;
use crate::wire::close::CloseCode;
use crate::wire::founding::{Answer, Question};

/// For the handshake, and again for the question and its answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// What is needed to ask the node at `address`.
pub(super) fn dial(shared: &Shared, peer: NodeId, address: &str) -> Option<Dial> {
    let tls = shared.tls.borrow().clone();
    // The transport has made the same settings for its peers, so this does not fail.
    let config = dialling(&tls, &shared.limits, shared.congestion_control, ALPN_INQUIRY).ok()?;
    let (endpoints, home) = (shared.endpoints.clone(), address.to_owned());
    Some(Dial {
        endpoints,
        config,
        node: peer,
        tls,
        fallback: shared.fallback(TIMEOUT),
        addresses: vec![home.clone()],
        home,
    })
}

pub(super) async fn ask(dial: Dial, mut question: Question) -> Option<Answer> {
    let asked = Instant::now();
    let found = dial::resolve(&dial.endpoints, &dial.home).await.ok()?;
    let connection = dial.race(found, TIMEOUT).await?.ok()?;
    // The authority may also have certified servers that are no nodes. `Dial` checks certificates that name hosts.
    let is_node = dial.tls.names_hosts()
        || certified_name(&connection).is_ok_and(|name| matches!(name.identity, PeerIdentity::Node(_)));
    if !is_node {
        return None;
    }
    if let Some(claim) = &mut question.claim {
        claim.grow(asked.elapsed());
    }
    let exchange = async {
        send(&connection, &question).await;
        receive_whole(&connection).await
    };
    tokio::time::timeout(TIMEOUT, exchange).await.ok()?
}

/// Answers an authenticated node. `has_same_name` is whether its cluster has the name of this node's.
pub(super) async fn answer(shared: &Shared, connection: &Connection, asker: NodeId, has_same_name: bool) {
    let exchange = async {
        let rules = shared.founding.rules.get()?;
        let question: Question = receive_whole(connection).await?;
        let looks_alike = has_same_name || shared.tls.borrow().names_hosts();
        let (reply, answer) = oneshot::channel();
        rules.answer(Asker { node: asker, has_same_name, looks_alike }, question, reply);
        send(connection, &answer.await.ok()?).await;
        // An answer that has not arrived when this end closes the connection would be lost.
        Some(connection.closed().await)
    };
    let _ = tokio::time::timeout(TIMEOUT, exchange).await;
    CloseCode::Shutdown.close(connection, "done");
}
