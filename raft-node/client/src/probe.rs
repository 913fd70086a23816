//! Asks one node for its status, and tells a node that refuses the caller from one that is not there.

use std::time::Duration;

use quinn::{Connection, ConnectionError, TransportErrorCode};
use raft_core::{GroupId, NodeId};
use raft_net::{ClientEndpoint, DialError, explain};
use raft_node_api::protocol::{NodeStatus, Request, Response};
use tokio::time::timeout;

use crate::failure::NO_APPLICATION_PROTOCOL;
use crate::link::{Link, LinkError, MAX_RESPONSE_BYTES};
use crate::printable;
use crate::span::Span;

/// What is found at a node's address.
#[derive(Debug)]
pub enum Probed {
    /// The node has told its status.
    Status(Box<NodeStatus>),
    /// Something that speaks the nodes' protocol runs there, and has not told its status, for this reason.
    Refusal(String),
    /// Nothing answers, or something that speaks another protocol.
    Silence,
}

/// Waits for `limit` at most for the connection, and as long for the status.
pub(crate) async fn probe(endpoint: &ClientEndpoint, node: NodeId, address: &str, limit: Duration) -> Probed {
    let connection = match timeout(limit, endpoint.connect(node, address)).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return refusal_in(&error).map_or(Probed::Silence, Probed::Refusal),
        Err(_) => return Probed::Silence,
    };
    match status_over(connection, limit).await {
        Ok(status) => Probed::Status(Box::new(printable(status))),
        Err(why) => Probed::Refusal(why),
    }
}

/// Why one of the two ends has refused the other. `None` if the `error` does not show that a node is there.
fn refusal_in(error: &DialError) -> Option<String> {
    let source = match error {
        DialError::Untrusted { reason, .. } => return Some(reason.clone()),
        DialError::Handshake { source, .. } => source,
        _ => return None,
    };
    let other_protocol = TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL);
    let is_refusal = match source {
        ConnectionError::ConnectionClosed(close) => close.error_code != other_protocol,
        ConnectionError::TransportError(own) => own.code != other_protocol,
        ConnectionError::ApplicationClosed(_) => true,
        _ => false,
    };
    is_refusal.then(|| explain(source))
}

async fn status_over(connection: Connection, limit: Duration) -> Result<NodeStatus, String> {
    const LATE: &str = "it has not answered in time";
    let link = timeout(limit, Link::open(connection, limit, MAX_RESPONSE_BYTES)).await.map_err(|_| LATE)??;
    let mut call = link.call(&Request::Status { group: GroupId::FIRST }).map_err(LinkError::why)?;
    let outcome = call.outcome(Span::from_now(limit)).await;
    link.close("done");
    match outcome.ok_or(LATE)?.map_err(LinkError::why)? {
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
    fn a_refused_handshake_is_an_answer_and_a_foreign_protocol_is_none() {
        let (node, address) = (NodeId(1), ([127, 0, 0, 1], 1).into());
        let handshake = |source| DialError::Handshake { node, address, source };
        let closed = |error_code| {
            let close = ConnectionClose { error_code, frame_type: None, reason: "".into() };
            handshake(ConnectionError::ConnectionClosed(close))
        };
        for (case, error, is_refusal) in [
            ("an expired certificate", closed(TransportErrorCode::crypto(45)), true),
            ("another CA", closed(TransportErrorCode::crypto(48)), true),
            ("too many handshakes", closed(TransportErrorCode::CONNECTION_REFUSED), true),
            ("its certificate is revoked", DialError::Untrusted { node, address, reason: String::new() }, true),
            ("another protocol", closed(TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL)), false),
            ("another version of QUIC", handshake(ConnectionError::VersionMismatch), false),
            ("the handshake times out", handshake(ConnectionError::TimedOut), false),
            ("no answer", DialError::Timeout { node, address }, false),
        ] {
            assert_eq!(refusal_in(&error).is_some(), is_refusal, "{case}");
        }
    }
}
