//! Asks one node for its status, and tells a node that refuses the caller from one that is not there.

use std::time::Duration;

use quinn::{Connection, ConnectionError, TransportErrorCode};
use raft_core::{GroupId, NodeId};
use raft_net::{ClientEndpoint, DialError, explain, harmless};
use raft_node_api::protocol::{NodeStatus, Request, Response};
use tokio::time::timeout;

use crate::admin::printable;
use crate::link::{Link, MAX_RESPONSE_BYTES};
use crate::span::Span;
use crate::unreachable::NO_APPLICATION_PROTOCOL;

/// What is found at a node's address.
#[derive(Debug)]
pub enum Probed {
    /// The node has told its status.
    Status(Box<NodeStatus>),
    /// Something that speaks the nodes' protocol runs there, and has not told its status, for this reason.
    Refusal(String),
    /// Nothing answers, or something that speaks another protocol.
    Silence,
    /// No packet was sent, for this reason. As a rule, the host's name cannot be resolved.
    NotAsked(String),
}

/// Waits for `limit` at most for each step: the name's resolution, the connection, and the status.
pub(crate) async fn probe(endpoint: &ClientEndpoint, node: NodeId, address: &str, limit: Duration) -> Probed {
    let found = match timeout(limit, endpoint.resolve(address)).await {
        Ok(Ok(found)) => found,
        Ok(Err(error)) => return verdict_on(&error),
        Err(_) => return Probed::NotAsked(format!("cannot resolve {} in time", harmless(address))),
    };
    let connection = match timeout(limit, endpoint.connect_to_any(node, address, found)).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return verdict_on(&error),
        Err(_) => return Probed::Silence,
    };
    match status_over(node, connection, limit).await {
        Ok(status) => Probed::Status(Box::new(printable(status))),
        Err(why) => Probed::Refusal(why),
    }
}

/// What a failed dial shows about the node.
fn verdict_on(error: &DialError) -> Probed {
    match error {
        DialError::Untrusted { reason, .. } => Probed::Refusal(reason.clone()),
        DialError::Handshake { source, .. } if is_refusal(source) => Probed::Refusal(explain(source)),
        DialError::Handshake { .. } | DialError::Tcp { .. } | DialError::Timeout { .. } => Probed::Silence,
        _ => Probed::NotAsked(error.to_string()),
    }
}

/// Whether a node is there, and one of the two ends has refused the other.
fn is_refusal(error: &ConnectionError) -> bool {
    let other_protocol = TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL);
    match error {
        ConnectionError::ConnectionClosed(close) => close.error_code != other_protocol,
        ConnectionError::TransportError(own) => own.code != other_protocol,
        ConnectionError::ApplicationClosed(_) => true,
        _ => false,
    }
}

async fn status_over(node: NodeId, connection: Connection, limit: Duration) -> Result<NodeStatus, String> {
    const LATE: &str = "it has not answered in time";
    let link = timeout(limit, Link::open(node, connection, limit, MAX_RESPONSE_BYTES)).await.map_err(|_| LATE)??;
    let span = Span::from_now(limit);
    let outcome = link.ask(&Request::Status { group: GroupId::FIRST }, span, span.end).await;
    link.close("done");
    match outcome.map_err(|failure| failure.reason())? {
        Response::Done(body) => postcard::from_bytes(&body).map_err(|_| "its status cannot be decoded".to_owned()),
        Response::ShuttingDown => Err("it is shutting down".to_owned()),
        _ => Err("it has declined the request".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use quinn::ConnectionClose;

    use super::*;

    #[test]
    fn a_failed_dial_is_silence_only_if_a_packet_was_sent_and_no_node_has_answered() {
        let (node, address) = (NodeId(1), ([127, 0, 0, 1], 1).into());
        let handshake = |source| DialError::Handshake { node, address, source };
        let closed = |error_code| {
            let close = ConnectionClose { error_code, frame_type: None, reason: "".into() };
            handshake(ConnectionError::ConnectionClosed(close))
        };
        let unknown_name = DialError::Resolve { address: "a:1".into(), source: std::io::ErrorKind::Other.into() };
        for (case, error, expected) in [
            ("an expired certificate", closed(TransportErrorCode::crypto(45)), "Refusal"),
            ("another CA", closed(TransportErrorCode::crypto(48)), "Refusal"),
            ("too many handshakes", closed(TransportErrorCode::CONNECTION_REFUSED), "Refusal"),
            ("its certificate is revoked", DialError::Untrusted { node, address, reason: String::new() }, "Refusal"),
            ("another protocol", closed(TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL)), "Silence"),
            ("another version of QUIC", handshake(ConnectionError::VersionMismatch), "Silence"),
            ("the handshake times out", handshake(ConnectionError::TimedOut), "Silence"),
            ("no answer", DialError::Timeout { node, address }, "Silence"),
            ("the name is not resolved", unknown_name, "NotAsked"),
            ("only IPv6 addresses, and no such socket", DialError::NoAddress("a:1".into()), "NotAsked"),
        ] {
            assert!(format!("{:?}", verdict_on(&error)).starts_with(expected), "{case}");
        }
    }
}
