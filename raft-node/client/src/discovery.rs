//! Finds the members of a cluster from addresses alone, and follows their changes.

use std::time::Duration;

use quinn::ConnectionError;
use raft_core::NodeId;
use raft_net::{CertifiedName, DialError, PeerIdentity, explain, harmless};
use raft_node_api::protocol::NodeStatus;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use crate::span::Span;
use crate::{Client, ClientConfig, Error};

/// Pause before an address that has not answered is tried again by [`Client::find`].
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Interval at which [`Client::follow_members`] asks for the members.
const ASKED_EVERY: Duration = Duration::from_secs(2);
/// The error codes of QUIC that stand for an alert of TLS (RFC 9000, section 20.1).
const TLS_ALERTS: std::ops::Range<u64> = 0x100..0x200;

/// Why an address has not led to a node of the cluster.
#[derive(Debug)]
#[non_exhaustive]
pub struct NotFound {
    /// Safe to print.
    pub why: String,
    /// Whether another try is of no use, as when the certificates do not fit.
    pub is_final: bool,
}

impl NotFound {
    fn passing(why: String) -> Self {
        NotFound { why, is_final: false }
    }
}

/// The texts of [`DialError`] name the node that was expected. Here, none is.
impl From<DialError> for NotFound {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Timeout { .. } | DialError::Handshake { source: ConnectionError::TimedOut, .. } => {
                NotFound::passing("it does not answer (not running, or behind a firewall?)".to_owned())
            }
            DialError::Handshake { source, .. } => {
                let is_final = matches!(&source, ConnectionError::TransportError(error)
                    if TLS_ALERTS.contains(&error.code.into()));
                NotFound { why: explain(&source), is_final }
            }
            DialError::Untrusted { reason, .. } => NotFound { why: reason, is_final: true },
            DialError::Tcp { source, .. } => NotFound::passing(format!("no connection over TCP: {source}")),
            DialError::Connect { source, .. } => NotFound::passing(source.to_string()),
            DialError::Resolve { source, .. } if source.kind() == std::io::ErrorKind::InvalidInput => {
                NotFound { why: format!("it is not `host:port`: {source}"), is_final: true }
            }
            other => NotFound::passing(other.to_string()),
        }
    }
}

impl Client {
    /// A client of the cluster that has a node at one of the `addresses`. Returns when that node has named the members.
    /// [`ClientConfig::nodes`] may be empty.
    ///
    /// # Errors
    /// [`NotFound`] says what is wrong with the settings, or with each address.
    pub async fn find(addresses: &[String], config: ClientConfig) -> Result<Client, NotFound> {
        let unusable = |error: Error| NotFound { why: error.to_string(), is_final: true };
        config.validate_certificate().map_err(unusable)?;
        if addresses.is_empty() {
            return Err(NotFound { why: "a client needs the address of at least one node".into(), is_final: true });
        }
        let cluster = config.tls.name().cluster.clone();
        let client = Client::of(config).map_err(unusable)?;
        let span = client.span();
        let mut tries = JoinSet::new();
        for address in addresses {
            let (client, cluster, address) = (client.clone(), cluster.clone(), address.clone());
            tries.spawn(async move {
                let outcome = client.join_at(&address, &cluster, span).await;
                outcome
                    .map_err(|failure| NotFound { why: format!("{}: {}", harmless(&address), failure.why), ..failure })
            });
        }
        let mut failures = Vec::new();
        while let Some(ended) = tries.join_next().await {
            match ended {
                Ok(Ok(())) => return Ok(client),
                Ok(Err(failure)) => failures.push(failure),
                Err(panic) => failures.push(NotFound::passing(panic.to_string())),
            }
        }
        let why = failures.iter().map(|failure| failure.why.as_str()).collect::<Vec<_>>().join("; ");
        Err(NotFound { why, is_final: failures.iter().all(|failure| failure.is_final) })
    }

    /// Keeps learning the members and their addresses. Never returns.
    ///
    /// While no node with a leader answers, the user's `addresses` are asked anew who is there: all the nodes that the
    /// client knows may have been replaced.
    pub async fn follow_members(self, addresses: Vec<String>, cluster: String) {
        let mut unidentified = addresses.clone();
        loop {
            unidentified = self.identify_all(unidentified, &cluster).await;
            sleep(ASKED_EVERY).await;
            if self.learn_from_preferred().await {
                continue;
            }
            unidentified.clone_from(&addresses);
            let answers = self.status_of_all().await;
            if let Some(status) = answers.values().flatten().find(|status| is_current(status)) {
                self.inner.contact.set(status.node);
            }
        }
    }

    /// Asks the node at `address` for the members, again and again during `span`.
    async fn join_at(&self, address: &str, cluster: &str, span: Span) -> Result<(), NotFound> {
        let mut failure = NotFound::passing("it has not answered in time".to_owned());
        let once = async || {
            let node = self.identify(address, cluster).await?;
            let status = self.status(node).await.map_err(|error| match error {
                Error::CertificateRefused { why } => NotFound { why, is_final: true },
                other => NotFound::passing(other.to_string()),
            })?;
            self.learn_from(&status);
            self.inner.contact.begin(node);
            Ok(())
        };
        while !failure.is_final && !span.is_over() {
            match timeout_at(span.end, once()).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(newer)) => failure = newer,
                Err(_) => break,
            }
            sleep(RETRY_AFTER).await;
        }
        Err(failure)
    }

    /// Finds out which node is at `address`, and notes that as the user's address of the node.
    async fn identify(&self, address: &str, cluster: &str) -> Result<NodeId, NotFound> {
        let why = match self.inner.nodes.endpoint().name_at(address).await? {
            Some(CertifiedName { cluster: found, identity: PeerIdentity::Node(node) }) if found == cluster => {
                self.inner.nodes.configure(node, address.to_owned());
                return Ok(node);
            }
            Some(other) => format!("it is {other}, but the client's certificate is for cluster `{cluster}`"),
            None => "its certificate names no node".to_owned(),
        };
        Err(NotFound { why, is_final: true })
    }

    /// Returns the `addresses` at which no node was found.
    async fn identify_all(&self, mut addresses: Vec<String>, cluster: &str) -> Vec<String> {
        let mut asked = JoinSet::new();
        for address in &addresses {
            let (client, cluster, address) = (self.clone(), cluster.to_owned(), address.clone());
            asked.spawn(async move { client.identify(&address, &cluster).await.map(|_| address) });
        }
        // A name server may be silent for long.
        let end = Span::from_now(2 * self.inner.attempt_timeout).end;
        while let Ok(Some(ended)) = timeout_at(end, asked.join_next()).await {
            if let Ok(Ok(found)) = ended {
                addresses.retain(|address| *address != found);
            }
        }
        addresses
    }

    /// Learns the members from the node that requests go to. Returns whether that node is [current](is_current).
    async fn learn_from_preferred(&self) -> bool {
        let Some(node) = self.preferred() else { return false };
        let status = self.with_timeout(self.inner.attempt_timeout).status(node).await;
        let Some(status) = status.ok().filter(is_current) else {
            self.turn_from(node);
            return false;
        };
        self.learn_from(&status);
        true
    }

    fn learn_from(&self, status: &NodeStatus) {
        for (id, member) in status.members.iter().filter(|(_, member)| !member.address.is_empty()) {
            self.inner.nodes.learn(*id, member.address.clone());
        }
    }
}

/// Whether the node hears of changes of the members: it is a member itself, and has a leader.
fn is_current(status: &NodeStatus) -> bool {
    status.leader.is_some() && status.members.contains_key(&status.node)
}
