//! One attempt at a node, and requests that only one particular node can answer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::protocol::Request;
use tokio::time::{Instant, sleep, timeout_at};

use crate::link::Link;
use crate::retry::{Failure, GivenUp, Repeat, Retries, Retry, Rules, WaitsOut, judge};
use crate::span::Span;
use crate::{Client, Complaints, Error, Missing};

/// Least pause before a request to one particular node is repeated.
pub(crate) const AGAIN: Duration = Duration::from_millis(50);

/// For a harmless request whose first answer counts.
pub(crate) const ONCE: Rules = Rules::at_one_node(Repeat::Harmless, WaitsOut::Nothing);

impl Client {
    /// The link to a node, with room for a request. It is made if need be, until `deadline`.
    pub(crate) async fn link(&self, node: NodeId, deadline: Instant) -> Result<Arc<Link>, Failure> {
        if let Some(link) = self.inner.nodes.ready_link(node, self.inner.group) {
            return Ok(link);
        }
        // Boxed: the future is large and rarely needed.
        let link = Box::pin(timeout_at(deadline, self.inner.nodes.link(node))).await;
        let link = link.unwrap_or_else(|_| Err("cannot be reached in time".to_owned()));
        let link = link.map_err(|why| Failure::NotSent(node, why))?;
        link.room_by(self.inner.group, deadline).await.map(|()| link)
    }

    /// Like [`call`](Self::call), on the link to this node, until `deadline`.
    pub(crate) async fn attempt(
        &self,
        node: NodeId,
        request: &Request,
        deadline: Instant,
        end: Instant,
    ) -> Result<Bytes, Failure> {
        let link = self.link(node, deadline).await?;
        self.call(&link, request, Span { start: Instant::now(), end: deadline }, end).await
    }

    /// [`Link::ask`], if the link leads to the client's cluster.
    pub(crate) async fn call(
        &self,
        link: &Arc<Link>,
        request: &Request,
        span: Span,
        end: Instant,
    ) -> Result<Bytes, Failure> {
        match self.inner.nodes.founding() {
            Some(founding) if !founding.has_checked(link) && !matches!(request, Request::Status { .. }) => {
                // Boxed: the future is large and rarely needed.
                Box::pin(self.call_unchecked(founding, link, request, span, end)).await
            }
            _ => judge(link.node, link.ask(request, span, end).await),
        }
    }

    /// The answer of this node; no other is asked.
    pub(crate) async fn ask(&self, node: NodeId, request: &Request, span: Span, rules: Rules) -> Result<Bytes, Error> {
        self.persist(node, request, span, rules).await.map_err(|given_up| self.error_at(node, given_up, span))
    }

    /// Sends a request to this node until it is done, or the `rules` end it.
    pub(crate) async fn persist(
        &self,
        node: NodeId,
        request: &Request,
        span: Span,
        rules: Rules,
    ) -> Result<Bytes, GivenUp> {
        let mut retries = Retries::new(rules);
        // `span` may be long. A node that cannot be reached, or a name server that does not answer, is waited for only
        // as long as by other requests.
        let mut outage = self.span();
        loop {
            let failure = match self.attempt(node, request, span.end, span.end).await {
                Ok(body) => return Ok(body),
                Err(failure) => failure,
            };
            if failure.may_have_effect() {
                outage = self.span();
            }
            // Its name is still being looked up, or it may be restarting with the request half done.
            let is_expected = retries.doubt().is_some() || self.inner.nodes.is_looked_up(node);
            retries.rules.redials = rules.redials || is_expected && !outage.is_over();
            match retries.after(&failure, span.left().saturating_sub(2 * AGAIN)) {
                Retry::Reroute => sleep(AGAIN).await,
                Retry::After(wait) => sleep(wait.max(AGAIN)).await,
                retry => return Err(retries.give_up(failure, retry)),
            }
        }
    }

    /// The error of a request that only `node` could answer.
    pub(crate) fn error_at(&self, node: NodeId, given_up: GivenUp, span: Span) -> Error {
        let GivenUp { failure, is_out_of_time, doubt, .. } = given_up;
        let why = self.complaint(&failure);
        let reason = match (failure, doubt) {
            (failure @ (Failure::BadRequest(_) | Failure::TooLarge { .. } | Failure::ReplyTooLong(..)), _) => {
                return Error::of(failure);
            }
            (Failure::InDoubt(..), Some(why)) => return Error::OutcomeUnknown { why },
            (_, Some(doubt)) => return Error::OutcomeUnknown { why: format!("{doubt}; then: {why}") },
            (Failure::NotSent(..), None) if self.inner.nodes.refuses_certificate(node) => {
                return Error::CertificateRefused { why };
            }
            (Failure::NotSent(..) | Failure::InDoubt(..), None) => Missing::Node,
            (Failure::NotLeader(..), None) if is_out_of_time => Missing::Leader,
            _ if is_out_of_time => Missing::Answer,
            _ => Missing::Node,
        };
        Error::Timeout { waited: span.start.elapsed(), reason, nodes: Complaints([(node, why)].into()) }
    }

    /// What [`Complaints`] say of a node after this failure.
    pub(crate) fn complaint(&self, failure: &Failure) -> String {
        match failure {
            Failure::NoGroup(_) => format!("{:#} is not open there", self.inner.group.name()),
            other => other.reason(),
        }
    }
}
