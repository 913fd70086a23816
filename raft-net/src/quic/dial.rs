//! Dialling peers, again and again until they answer.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::{ClientConfig, Connection};
use raft_core::NodeId;
use rand::RngExt;
use tokio::task::JoinSet;

use crate::quic::endpoint::{Shared, origin};
use crate::quic::endpoints::Endpoints;
use crate::quic::error::DialError;
use crate::quic::fallback::{Attempt, Fallback};
use crate::quic::link::Link;
use crate::quic::metrics::bump;
use crate::quic::refusal::Refusal;
use crate::quic::session::{self, Outcome};
use crate::quic::tcp::is_tunnel;
use crate::quic::{founding, loss, statement};
use crate::text::harmless;
use crate::tls::hosts::Excluded;
use crate::tls::identity::TlsIdentity;
use crate::tls::names::CertifiedName;
use crate::tls::pair::Shown;

/// Timeout of the first handshake; doubles with each failure.
///
/// A handshake with a running peer takes a few round trips. A peer that is down does not answer, and QUIC's
/// retransmissions grow further and further apart: a new attempt finds it sooner when it is back.
const FIRST_TIMEOUT: Duration = Duration::from_millis(250);

/// Number of failures after which the backoff is at its maximum, for limits that make sense.
const HOPELESS: u32 = 17;

/// Delay before a host's next address is tried as well: the one before may never answer (RFC 8305, section 5).
const ALONE: Duration = Duration::from_millis(50);
/// Timeout for resolving a host name. Resolvers ask one name server after the other, and wait seconds for each.
const RESOLVED_WITHIN: Duration = Duration::from_secs(30);

/// Repeated knocks of a peer from the same address restart the dialling only this often.
const KNOCKS_IN_VAIN: Duration = Duration::from_secs(5);

/// Is dialled in order to ask who is at an address.
pub(crate) const ANY_NODE: NodeId = NodeId(0);

/// What is needed to connect to a node.
#[derive(Clone)]
pub(crate) struct Dial {
    pub(crate) endpoints: Endpoints,
    pub(crate) config: ClientConfig,
    pub(crate) node: NodeId,
    /// The identity that `config` was made of.
    pub(crate) tls: TlsIdentity,
    pub(crate) fallback: Fallback,
    /// The node's configured address. Where certificates name hosts, its own must name this one, wherever it is found.
    pub(crate) home: String,
    /// Possible addresses of the node, `host:port` each; at least one.
    pub(crate) addresses: Vec<String>,
}

impl Dial {
    /// Dials one address. Successive values of `attempt` go through all `addresses`, and all that each resolves to.
    pub(crate) async fn connect(self, attempt: usize, timeout: Duration) -> Result<Connection, DialError> {
        let ways = self.addresses.len().max(1);
        let address = self.addresses.get(attempt % ways).map_or("", String::as_str);
        let found = tokio::select! {
            biased;
            found = resolve(&self.endpoints, address) => found?,
            // Name servers may take long to answer. Meanwhile the node may be back where it was last seen.
            connection = self.is_back(timeout) => return Ok(connection),
        };
        match found.get(attempt / ways % found.len().max(1)) {
            Some(&found) => self.reach(found, timeout).await,
            None => Err(DialError::NoAddress(address.to_owned())),
        }
    }

    /// Dials the first address until the node answers there. If that is a host name, the future never completes.
    ///
    /// The first address is where the node was last seen, if that is known.
    async fn is_back(&self, timeout: Duration) -> Connection {
        let Some(at) = self.addresses.first().and_then(|at| at.parse().ok()) else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(timeout).await;
            if let Ok(connection) = self.clone().reach(at, timeout).await {
                return connection;
            }
        }
    }

    /// Dials all of `found`, each [`ALONE`] after the one before, and returns the first connection with `node`. `None`
    /// if `found` is empty.
    pub(crate) async fn race(
        &self,
        found: Vec<SocketAddr>,
        timeout: Duration,
    ) -> Option<Result<Connection, DialError>> {
        let mut failure = None;
        // A failed handshake, say with another node, explains more than a timeout, so it becomes the error. The other
        // addresses are still waited for, until half of `timeout` has passed since the beginning: enough for a
        // handshake around the world, and short enough that the caller still waits for the error.
        let mut patience = pin!(tokio::time::sleep(timeout / 2));
        let mut tries = JoinSet::new();
        for (before, found) in (0..).zip(found) {
            let dial = self.clone();
            tries.spawn(async move {
                tokio::time::sleep(ALONE * before).await;
                dial.reach(found, timeout).await
            });
        }
        loop {
            let has_answered = matches!(failure, Some(Err(DialError::Handshake { .. } | DialError::Untrusted { .. })));
            // Otherwise each attempt ends by its own timeout, with its own error.
            let next = tokio::select! {
                biased;
                next = tries.join_next() => next,
                () = &mut patience, if has_answered => None,
            };
            match next {
                Some(Ok(Ok(connection))) => return Some(Ok(connection)),
                Some(Ok(Err(error))) if !has_answered => failure = Some(Err(error)),
                // A later error, which explains less; or a panic, which was reported.
                Some(_) => {}
                None => return failure,
            }
        }
    }

    async fn reach(self, address: SocketAddr, timeout: Duration) -> Result<Connection, DialError> {
        let (node, connection) = (self.node, self.shake_hands(address, timeout).await?);
        if let Some(hosts) = self.tls.hosts() {
            let shown = statement::shown_by_server(&connection, timeout).await;
            let checked = self.tls.check_host(&shown, &self.home);
            checked.map_err(|reason| DialError::Untrusted { node, address, reason })?;
            let own = hosts.statement(Some(node).filter(|node| *node != ANY_NODE));
            let sent = tokio::time::timeout(timeout, statement::state(&self.tls, &connection, &own)).await;
            sent.map_err(|_| DialError::Timeout { node, address })?;
        } else if self.tls.revokes(&Shown::one(statement::chain(&connection))) {
            return Err(DialError::Untrusted { node, address, reason: Excluded::Revoked.to_string() });
        }
        Ok(connection)
    }

    async fn shake_hands(&self, address: SocketAddr, timeout: Duration) -> Result<Connection, DialError> {
        let Some((name, other_name)) = self.tls.names_to_dial(&self.home) else {
            let name = CertifiedName::node(&self.tls.name().cluster, self.node).dns_name()?;
            return self.shake_hands_with(&name, address, timeout).await;
        };
        match (self.shake_hands_with(name, address, timeout).await, other_name) {
            (Err(first @ DialError::Handshake { .. }), Some(name)) => {
                self.shake_hands_with(name, address, timeout).await.map_err(|_| first)
            }
            (outcome, _) => outcome,
        }
    }

    /// Only the holder of a certificate for `name` can complete the handshake.
    async fn shake_hands_with(
        &self,
        name: &str,
        address: SocketAddr,
        timeout: Duration,
    ) -> Result<Connection, DialError> {
        let node = self.node;
        let attempt = Attempt { endpoints: &self.endpoints, config: &self.config, node, name, address };
        // Boxed, because several handshakes would make the future of every caller large.
        let connecting = Box::pin(attempt.connect(self.fallback));
        tokio::time::timeout(timeout, connecting).await.unwrap_or(Err(DialError::Timeout { node, address }))
    }
}

/// Resolves `host:port` to the addresses that `endpoints` can reach: without IPv6 ones, if all sockets are IPv4.
pub(crate) async fn resolve(endpoints: &Endpoints, address: &str) -> Result<Vec<SocketAddr>, DialError> {
    let lookup = async { Ok(endpoints.usable(tokio::net::lookup_host(address).await?)) };
    let found = tokio::time::timeout(RESOLVED_WITHIN, lookup).await.unwrap_or_else(|late| Err(late.into()));
    found.map_err(|source| DialError::Resolve { address: address.to_owned(), source })
}

/// Dials `link`'s peer, serves the connection, and dials again when it is lost, until the link is stopped.
pub(crate) async fn keep_dialling(shared: Arc<Shared>, link: Arc<Link>) {
    let limits = &shared.limits;
    let mut failures: u32 = 0;
    let mut was_refused = false;
    let (mut attempt, mut knock) = (0, Knock::default());
    let mut silent_since = None;
    // A peer refuses the secret only after the handshake, and this node may not know yet that its URL has https.
    let mut prefers_certificate = false;
    while !link.is_stopped() {
        let mut dial = shared.dial(&link);
        dial.fallback = dial.fallback.after_silence(silent_since.get_or_insert_with(Instant::now).elapsed());
        if prefers_certificate {
            dial.tls.prefer_certificate_for(&dial.home);
        }
        let timeout = FIRST_TIMEOUT.saturating_mul(1 << failures.min(10)).min(limits.handshake_timeout);
        let connected = tokio::select! {
            biased;
            () = link.stopped() => return,
            () = link.moved() => {
                (attempt, failures) = (0, 0);
                continue;
            }
            // `connect` may still be waiting for name servers when the peer is back and knocks.
            () = knock.next(&link) => {
                attempt = 0;
                continue;
            }
            result = dial.connect(attempt, timeout) => result,
        };
        let outcome = match connected {
            Ok(connection) => {
                silent_since = None;
                let outcome = serve_or_replace(&shared, &link, connection).await;
                prefers_certificate ^= outcome != Outcome::Served;
                outcome
            }
            Err(error) => {
                bump(&shared.metrics.dial_failures, 1);
                warn_if_lasting(&link, &error);
                let error = harmless(&error.to_string());
                // Only the first of several failures is worth an info message.
                if failures == 0 {
                    tracing::info!(peer = %link.peer, error, "cannot connect; will keep trying");
                } else {
                    tracing::debug!(peer = %link.peer, error, failures, "cannot connect");
                }
                Outcome::Lost
            }
        };
        if outcome == Outcome::Replaced && !was_refused {
            // This node dials only while it has no connection, so the newer one is another process's.
            tracing::warn!(
                peer = %link.peer,
                "another process connects to the peer with this node's id, perhaps a copy of this node; stop one of \
                 the two"
            );
        }
        failures = match outcome {
            Outcome::Served => 0,
            Outcome::Lost => failures.saturating_add(1),
            // A peer that has just been started may not have opened the groups yet that it shares with this node: so
            // the first refusal does not count as hopeless.
            Outcome::Refused | Outcome::Replaced if !was_refused => failures.saturating_add(1),
            Outcome::Refused | Outcome::Replaced => failures.saturating_add(1).max(HOPELESS),
        };
        was_refused = matches!(outcome, Outcome::Refused | Outcome::Replaced);
        if outcome == Outcome::Served {
            (attempt, knock) = (0, Knock::default());
        } else {
            attempt += 1;
        }
        let wait = backoff(limits.dial_backoff_min, limits.dial_backoff_max, failures);
        tokio::select! {
            biased;
            () = link.stopped() => return,
            () = link.moved() => (attempt, failures) = (0, 0),
            () = tokio::time::sleep(wait) => {}
            // Dials again at once after a knock, but not more often than every `dial_backoff_min`.
            () = async { link.knocked().await; tokio::time::sleep(limits.dial_backoff_min).await } => {
                if knock.is_news(&link) {
                    attempt = 0;
                }
            }
        }
    }
}

/// Warns of a peer that cannot be reached, once that has lasted. Either end may be the only one that tries.
fn warn_if_lasting(link: &Link, error: &DialError) {
    if link.outage.lock().is_worth_a_warning(std::mem::discriminant(error)) {
        tracing::warn!(peer = %link.peer, error = harmless(&error.to_string()), "a peer cannot be reached over UDP or TCP");
    }
}

/// The last knock that restarted the dialling: the peer's addresses then, and the time.
#[derive(Default)]
struct Knock(Option<(Vec<String>, Instant)>);

impl Knock {
    /// Whether a knock is to restart the dialling with the peer's likeliest address, from which it has knocked.
    ///
    /// If the peer cannot be reached there, it goes on knocking. With the same addresses that is ignored for
    /// [`KNOCKS_IN_VAIN`].
    fn is_news(&mut self, link: &Link) -> bool {
        let from = link.addresses();
        let is_known = self.0.as_ref().is_some_and(|(known, at)| *known == from && at.elapsed() < KNOCKS_IN_VAIN);
        if !is_known {
            self.0 = Some((from, Instant::now()));
        }
        !is_known
    }

    /// Resolves with the next knock that is to restart the dialling.
    async fn next(&mut self, link: &Link) {
        while {
            link.knocked().await;
            !self.is_news(link)
        } {}
    }
}

/// Serves a connection, and one over TCP that takes its place if it loses too many packets. The first stays in use until
/// the peer has admitted the second.
async fn serve_or_replace(shared: &Arc<Shared>, link: &Arc<Link>, connection: Connection) -> Outcome {
    let mut first = pin!(serve(shared, link, connection.clone()));
    while !is_tunnel(connection.remote_address()) {
        let replacement = tokio::select! {
            outcome = &mut first => return outcome,
            replacement = replacement(shared, link, origin(&connection)) => replacement,
        };
        let mut second = pin!(serve(shared, link, replacement));
        let outcome = tokio::select! {
            _ = &mut first => return second.await,
            outcome = &mut second => outcome,
        };
        if connection.close_reason().is_some() {
            first.await;
            return outcome;
        }
    }
    first.await
}

/// Connects to `address` over TCP, once either end of the link finds that UDP loses too many of its packets.
async fn replacement(shared: &Shared, link: &Link, address: SocketAddr) -> Connection {
    loop {
        // An earlier knock is from the time without a connection.
        let asked = async {
            tokio::time::sleep(loss::LEAST_AGE).await;
            link.asked_for_tcp().await;
        };
        tokio::select! {
            () = loss::until_lossy(link) => {}
            () = asked => {}
        }
        let dial = Dial { fallback: Fallback::AtOnce, ..shared.dial(link) };
        match dial.reach(address, shared.limits.handshake_timeout).await {
            Ok(connection) => return connection,
            Err(error) => tracing::debug!(peer = %link.peer, error = harmless(&error.to_string()), "staying on UDP"),
        }
    }
}

/// Serves a connection until it ends. Then remembers its address, so that the peer is found again even if name servers
/// do not answer. Not if another address has become known meanwhile.
async fn serve(shared: &Arc<Shared>, link: &Arc<Link>, connection: Connection) -> Outcome {
    let (at, known) = (origin(&connection), link.addresses());
    let outcome = session::run(shared, link, connection, None, None).await;
    if outcome == Outcome::Served && link.addresses() == known {
        link.see_at(at);
    }
    outcome
}

/// Knocks at `link`'s peer while there is no connection, although the peer is the one that has to dial.
///
/// Otherwise a node that was removed while it was down would never hear of it, since nobody dials it. The peer always
/// closes such a connection. If this node is its peer, it says `WrongDirection` and dials at once; if not, the refusal
/// says so.
pub(crate) async fn keep_knocking(shared: Arc<Shared>, link: Arc<Link>) {
    // Before the first knock, a running peer has time to dial. It may be in backoff, if this node refused it a moment ago
    // because it was not a peer yet.
    let mut wait = shared.limits.dial_backoff_max / 4;
    loop {
        tokio::select! {
            biased;
            () = link.stopped() => return,
            () = link.moved() => wait = Duration::ZERO,
            () = knock_again_and_again(&shared, &link, wait) => {}
            () = ask_for_tcp(&shared, &link) => {}
        }
    }
}

/// Knocks over TCP whenever UDP loses too many of this node's packets. The peer cannot see that loss, and only the peer can
/// replace the connection. Never returns.
async fn ask_for_tcp(shared: &Shared, link: &Link) {
    for attempt in 0..=usize::MAX {
        loss::until_lossy(link).await;
        let dial = Dial { fallback: Fallback::AtOnce, ..shared.dial(link) };
        if let Err(error) = knock(shared, link, dial, attempt).await {
            tracing::debug!(peer = %link.peer, error = harmless(&error.to_string()), "staying on UDP");
        }
    }
}

/// Knocks after `wait`, and then with pauses, at one address after the other.
async fn knock_again_and_again(shared: &Shared, link: &Link, mut wait: Duration) {
    let (min, max) = (shared.limits.dial_backoff_min, shared.limits.dial_backoff_max);
    for attempt in 0..=usize::MAX {
        tokio::time::sleep(wait).await;
        wait = (max + backoff(min, max, HOPELESS)) / 2;
        if link.connection().is_some() {
            continue;
        }
        // Not if the peer has connected meanwhile.
        match knock(shared, link, shared.dial(link), attempt).await {
            Ok(Some(refusal)) if link.connection().is_none() => shared.refused(link, refusal).await,
            Ok(_) => {}
            Err(error) => warn_if_lasting(link, &error),
        }
    }
}

/// Dials the peer and waits until it closes the connection. Returns its refusal, if it refuses this node's identity.
async fn knock(shared: &Shared, link: &Link, dial: Dial, attempt: usize) -> Result<Option<Refusal>, DialError> {
    let timeout = shared.limits.handshake_timeout;
    let connection = dial.connect(attempt, timeout).await?;
    let own = *shared.founding.own.borrow();
    founding::state(&connection, own, timeout).await;
    let Ok(reason) = tokio::time::timeout(timeout, connection.closed()).await else { return Ok(None) };
    let refusal = Refusal::of(&reason);
    if refusal.is_none() {
        link.see_at(origin(&connection));
    }
    Ok(refusal)
}

/// Full jitter: anything from zero to the bound, which doubles with each failure. So nodes that lost each other at the
/// same moment do not come back at the same moment.
fn backoff(min: Duration, max: Duration, failures: u32) -> Duration {
    let bound = min.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(max);
    bound.mul_f64(rand::rng().random::<f64>())
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::quic::config::{Limits, NetConfig};
    use crate::quic::endpoint::{QuicTransport, dialling};
    use crate::tls::identity::{ALPN_CLIENT, TlsIdentity};
    use crate::tls::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY};
    use crate::transport::{Inbound, Transport};

    /// Name servers tend to fail together with the rest of the network: so a lost peer is first looked for at its last
    /// address.
    #[tokio::test]
    async fn a_lost_peer_is_looked_for_where_it_was_without_asking_for_its_name() {
        let authority = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
        let node = |id| {
            let own = authority.issue_node("test", NodeId(id), DEFAULT_VALIDITY).unwrap();
            let own = TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap();
            let ((inbound, inbox), (clients, _)) = (mpsc::channel(8), mpsc::channel(1));
            let config = NetConfig::new(NodeId(id), "test", SocketAddr::from(([127, 0, 0, 1], 0)), own);
            (QuicTransport::bind(config, inbound, clients).unwrap(), inbox)
        };
        let ((mut one, mut inbox), (mut two, _inbox)) = (node(1), node(2));
        let at = two.local_addr().unwrap();
        two.set_peers(&[(NodeId(1), one.local_addr().unwrap().to_string())].into());
        let name = format!("localhost:{}", at.port());
        one.set_peers(&[(NodeId(2), name.clone())].into());
        assert_eq!(one.looks_for(NodeId(2)), std::slice::from_ref(&name));
        let reset = Some(Inbound::LinkReset { peer: NodeId(2) });
        while inbox.recv().await != reset {}
        two.close().await;
        while inbox.recv().await != reset {}
        let expected = [at.to_string(), name];
        testkit::eventually("its last address comes first", async || one.looks_for(NodeId(2)) == expected).await;
    }

    #[test]
    fn the_wait_is_bounded() {
        let (min, max) = (Duration::from_millis(50), Duration::from_secs(2));
        for failures in [0, 1, 2, 5, 20, u32::MAX] {
            let longest = (0..200).map(|_| backoff(min, max, failures)).max().unwrap();
            let bound = if failures < 2 { min } else { max };
            assert!(longest <= bound && longest > Duration::ZERO, "{failures}: {longest:?}");
        }
    }

    /// The settings of a node that is not started yet, and a client's attempt to dial it.
    fn node_and_dial() -> (NetConfig, Dial) {
        let authority = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
        let identity = |own: Credentials| {
            TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap()
        };
        let own = identity(authority.issue_node("test", NodeId(1), DEFAULT_VALIDITY).unwrap());
        let node = NetConfig::new(NodeId(1), "test", SocketAddr::from(([127, 0, 0, 1], 0)), own);
        let client = identity(authority.issue_client("test", "alice", DEFAULT_VALIDITY).unwrap());
        let endpoints = Endpoints::of_client(Some([127, 0, 0, 1].into()), &Limits::default()).unwrap();
        let config = dialling(&client, &Limits::default(), crate::CongestionControl::Cubic, ALPN_CLIENT).unwrap();
        let fallback = Fallback::After(Duration::from_secs(1));
        (
            node,
            Dial {
                endpoints,
                config,
                node: NodeId(1),
                tls: client,
                fallback,
                home: String::new(),
                addresses: Vec::new(),
            },
        )
    }

    /// Looking up its name may take half a minute, in vain.
    #[tokio::test]
    async fn a_node_that_comes_back_where_it_was_is_found_without_its_name() {
        let (mut node, mut dial) = node_and_dial();
        // Reserves a port: it is known beforehand, and nobody listens there yet.
        node.listen = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let at = node.listen;
        dial.addresses = vec![at.to_string(), "name:1".into()];
        let looking = tokio::spawn(async move { dial.is_back(Duration::from_millis(50)).await });
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(!looking.is_finished());
        let ((inbound, _inbox), (clients, _clients)) = (mpsc::channel(1), mpsc::channel(1));
        let _node = QuicTransport::bind(node, inbound, clients).unwrap();
        let connection = testkit::soon("it is found", looking).await.unwrap();
        assert_eq!(connection.remote_address(), at);
    }

    /// A name may have an address of each family, while the node listens at one of them only.
    #[tokio::test]
    async fn a_host_is_found_at_whichever_of_its_addresses_answers() {
        let (node, dial) = node_and_dial();
        let ((inbound, _inbox), (clients, _clients)) = (mpsc::channel(1), mpsc::channel(1));
        let node = QuicTransport::bind(node, inbound, clients).unwrap();
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let timeout = Duration::from_secs(20);
        let found = vec![silent, node.local_addr().unwrap()];
        let connection = dial.race(found, timeout).await.expect("there are two").expect("the second answers");
        assert_eq!(connection.remote_address(), node.local_addr().unwrap());
        assert!(matches!(
            dial.race(vec![silent], Duration::from_millis(50)).await,
            Some(Err(DialError::Timeout { .. }))
        ));
    }

    /// A name may lead to several nodes, and a wrong one may answer first.
    #[tokio::test]
    async fn another_node_that_answers_first_does_not_hide_the_one_that_is_meant() {
        let ((near, _), (mut far, dial)) = (node_and_dial(), node_and_dial());
        // Reserves a port: it is known beforehand, and nobody listens there yet.
        far.listen = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let ((inbound, _inbox), (clients, _clients)) = (mpsc::channel(1), mpsc::channel(1));
        let near = QuicTransport::bind(near, inbound.clone(), clients.clone()).unwrap();
        let found = vec![near.local_addr().unwrap(), far.listen];
        let at = far.listen;
        let dialling = tokio::spawn(async move { dial.race(found, Duration::from_secs(20)).await });
        tokio::time::sleep(Duration::from_millis(500)).await;
        let _far = QuicTransport::bind(far, inbound, clients).unwrap();
        let connection = dialling.await.unwrap().expect("there are two").expect("it is waited for");
        assert_eq!(connection.remote_address(), at);
    }

    #[test]
    fn who_is_refused_waits_as_long_as_anybody() {
        let (min, max) = (Duration::from_millis(50), Duration::from_secs(2));
        let longest = (0..200).map(|_| backoff(min, max, HOPELESS)).max().unwrap();
        assert!(longest > max / 2, "{longest:?}");
    }
}
