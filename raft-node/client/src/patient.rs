//! The client below a `Remote`, which keeps its sessions itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, NodeId};
use raft_net::TlsIdentity;
use raft_node_api::protocol::{Request, Response};
use tokio::time::Instant;

use crate::search::{Attempt, Copies};
use crate::span::Span;
use crate::{AGAIN, Client, Error, Inner};

#[doc(hidden)]
impl Client {
    /// A client of `group` over the same connections. Its reads wait for a node as long as the node is alive, and
    /// [`write_in_session`](Self::write_in_session) waits out refusals that may pass.
    #[must_use]
    pub fn patient(&self, group: GroupId, timeout: Duration) -> Client {
        let plain = Inner::new(group, self.inner.nodes.clone(), timeout, self.inner.attempt_timeout, None, []);
        if let Some(node) = self.preferred() {
            plain.contact.set(node);
        }
        Client { inner: Arc::new(Inner { is_patient: true, ..plain }) }
    }

    /// When a request that begins now runs out of time.
    pub fn deadline(&self) -> Instant {
        self.span().end
    }

    /// Sends a command whose copies the state machine recognises, until `end`. Beside the reply, returns why an earlier
    /// copy may have been applied, if one may.
    ///
    /// # Errors
    /// Only [`Error::OutcomeUnknown`] and [`Error::BadAnswer`] leave open what happened.
    pub async fn write_in_session(&self, command: Bytes, end: Instant) -> Result<(Bytes, Option<String>), Error> {
        self.run_write(command, Copies::AreRecognised, until(end)).await
    }

    /// Sends a command that does no harm if it is applied several times, until `end`.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn write_harmless(&self, command: Bytes, end: Instant) -> Result<Bytes, Error> {
        Ok(self.run_write(command, Copies::AreHarmless, until(end)).await?.0)
    }

    /// Makes new connections with this certificate, for all clients that share the connections.
    ///
    /// # Errors
    /// [`Error::Config`]: the certificate is not usable.
    pub fn renew_tls(&self, tls: &TlsIdentity) -> Result<(), Error> {
        let nodes = &self.inner.nodes;
        nodes.dial_through(nodes.endpoint().renewed(tls).map_err(|error| Error::Config(error.to_string()))?);
        Ok(())
    }

    /// The UDP port from which nodes are dialled.
    pub fn port(&self) -> Option<u16> {
        self.inner.nodes.endpoint().local_addr().ok().map(|address| address.port())
    }
}

impl Client {
    /// Offers a query that one node has `declined` to each other node in turn. `None` if no node takes it up.
    pub(crate) async fn ask_others(
        &self,
        query: &Request,
        declined: NodeId,
        span: Span,
    ) -> Option<Result<Bytes, Error>> {
        let nodes = &self.inner.nodes;
        let mut others = nodes.in_turn(Some(declined));
        others.retain(|node| *node != declined);
        others.sort_by_cached_key(|node| !nodes.is_linked(*node));
        for node in others {
            let mut attempt = self.attempt(node, query, span.end, span.end).await;
            while let Attempt::Response(Response::Busy { retry_after }) = attempt {
                tokio::time::sleep(retry_after.max(AGAIN).min(span.left())).await;
                attempt = self.attempt(node, query, span.end, span.end).await;
            }
            let outcome = match attempt {
                Attempt::Response(Response::Done(answer)) => Ok(answer),
                Attempt::Response(Response::BadRequest(why)) => Err(Error::BadRequest(why)),
                _ if span.is_over() => break,
                _ => continue,
            };
            self.turn_from(declined);
            self.inner.contact.set(node);
            return Some(outcome);
        }
        None
    }
}

fn until(end: Instant) -> Span {
    Span { start: Instant::now().min(end), end }
}
