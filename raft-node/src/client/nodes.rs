//! The nodes that a client knows, and its link to each.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use raft_core::NodeId;
use raft_net::{ClientEndpoint, Limits, TlsIdentity};
use tokio::time::Instant;

use super::errand::Errand;
use super::error::Error;
use super::link::Link;
use super::lookups::Lookups;
use super::reach::race;

/// How long the error of a failed attempt to connect is also returned to new requests, instead of another attempt.
const COOL_DOWN: Duration = Duration::from_millis(50);
/// Shortest time between the beginnings of two attempts that requests cause. An attempt at a node that is down takes
/// longer anyway. But a node that refuses at once would be kept busy with handshakes: hundreds of clients may have the
/// same expired certificate.
const APART: Duration = Duration::from_millis(250);
/// How long a node that failed is *suspect*: it is asked only when there is no other. Followers go on naming a leader
/// that was killed for about an election timeout; connecting to it again each time would cost a whole attempt.
const SUSPICION: Duration = Duration::from_secs(1);
/// Timeout of the first try to reconnect to a suspect node; it doubles with each further try. A lost packet is sent
/// again later than a node needs to restart, so short tries find it sooner.
const FIRST_TRY: Duration = Duration::from_millis(50);
/// Shortest pause between two such tries.
const BETWEEN_TRIES: Duration = Duration::from_millis(25);
/// How long [`Nodes::close`] waits until the nodes know that the connections are closed.
const FAREWELL: Duration = Duration::from_millis(200);

pub(super) struct Nodes {
    dialler: Dialler,
    slots: Mutex<BTreeMap<NodeId, Arc<Slot>>>,
}

/// Connects to nodes.
#[derive(Clone)]
struct Dialler {
    endpoint: ClientEndpoint,
    timeout: Duration,
    silence: Duration,
    lookups: Lookups,
}

struct Slot {
    node: NodeId,
    places: Mutex<Places>,
    /// Until when the node is suspect: see [`SUSPICION`].
    suspect_until: Mutex<Option<Instant>>,
    /// Whether a task is trying to reconnect to it: see [`seek`].
    is_sought: AtomicBool,
    /// The link, once there was one; it may be closed.
    reached: Mutex<Option<Reached>>,
    /// Locked by the request that waits for a link to be made; the other requests wait for the lock.
    dialling: tokio::sync::Mutex<Dialling>,
}

#[derive(Default)]
struct Dialling {
    errand: Errand<Result<Arc<Link>, Failure>>,
    /// The last failure, if no link was made since.
    failure: Option<Failure>,
}

/// The addresses of a node. Both are tried.
#[derive(Default)]
struct Places {
    /// The user's address. It comes first: it may be the only one that works from here.
    configured: Option<String>,
    /// The address that other nodes gave last: a machine that was replaced has a new one.
    learned: Option<String>,
    /// Whether `learned` comes first, because the node that answered at the other address may be another one with the
    /// same id.
    learned_first: bool,
}

struct Reached {
    address: String,
    link: Arc<Link>,
}

struct Failure {
    /// When the attempt began.
    begun: Instant,
    /// When it failed.
    at: Instant,
    /// The addresses that were tried.
    places: Vec<String>,
    why: String,
}

impl Nodes {
    pub(super) fn new(
        addresses: BTreeMap<NodeId, String>,
        tls: &TlsIdentity,
        dial_timeout: Duration,
        silence: Duration,
    ) -> Result<Self, Error> {
        let limits = Limits { handshake_timeout: dial_timeout, ..Limits::default() };
        let endpoint = ClientEndpoint::new(tls, limits).map_err(|e| Error::Config(e.to_string()))?;
        let slots = addresses.into_iter().map(|(id, address)| (id, Slot::new(id, Some(address)))).collect();
        Ok(Nodes {
            dialler: Dialler { endpoint, timeout: dial_timeout, silence, lookups: Lookups::default() },
            slots: Mutex::new(slots),
        })
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.lock().keys().copied().collect()
    }

    pub(super) fn count(&self) -> usize {
        self.lock().len()
    }

    /// All nodes in the order in which to ask them: in turn, beginning after `last`, with the suspect ones at the end.
    pub(super) fn in_turn(&self, last: Option<NodeId>) -> Vec<NodeId> {
        let slots = self.lock();
        // Begin at random: not all clients with the same node.
        let begin = match last {
            Some(last) => slots.range(..=last).count(),
            None => rand::random_range(0..slots.len().max(1)),
        };
        let all = slots.iter().cycle().skip(begin).take(slots.len());
        let (suspects, others): (Vec<_>, Vec<_>) = all.partition(|(_, slot)| slot.is_suspect());
        others.into_iter().chain(suspects).map(|(&id, _)| id).collect()
    }

    /// Makes a node that failed suspect: others are asked first for a while. A background task tries to reconnect and
    /// ends this as soon as the node is back, since it may be the next leader.
    pub(super) fn suspect(&self, node: NodeId) {
        if let Some(slot) = self.lock().get(&node) {
            *slot.suspect_until() = Some(Instant::now() + SUSPICION);
            if !slot.is_sought.swap(true, Ordering::Relaxed) {
                tokio::spawn(seek(Arc::downgrade(slot), self.dialler.clone()));
            }
        }
    }

    /// Whether there is a connection to the node.
    pub(super) fn is_linked(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|slot| slot.open_link().is_some())
    }

    /// Whether one of the node's host names is being looked up.
    pub(super) fn is_looked_up(&self, node: NodeId) -> bool {
        let Some(slot) = self.lock().get(&node).cloned() else { return false };
        let addresses = slot.places().in_order();
        addresses.iter().any(|address| self.dialler.lookups.is_under_way(address))
    }

    /// Whether the node failed lately, and has not been reached since.
    pub(super) fn is_suspect(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|slot| slot.is_suspect())
    }

    /// Notes an address of the node that was learned from elsewhere. Returns whether it is new.
    pub(super) fn learn(&self, node: NodeId, address: String) -> bool {
        let mut slots = self.lock();
        let mut places = slots.entry(node).or_insert_with(|| Slot::new(node, None)).places();
        let is_news = !places.in_order().contains(&address);
        places.learned = Some(address);
        is_news
    }

    /// Notes that the node that answers under this id may not be the member. If the learned address is another one than
    /// that of the link, the link is closed, and the learned address is tried first from now on.
    pub(super) fn doubt(&self, node: NodeId) {
        let Some(slot) = self.lock().get(&node).cloned() else { return };
        let mut places = slot.places();
        let reached =
            slot.reached().take_if(|reached| places.learned.as_ref().is_some_and(|at| *at != reached.address));
        if let Some(Reached { link, .. }) = reached {
            places.learned_first = true;
            link.close("the node is somewhere else");
        }
    }

    /// The link to a node, if it takes a request now.
    pub(super) fn ready_link(&self, node: NodeId) -> Option<Arc<Link>> {
        let link = self.lock().get(&node)?.reached().as_ref()?.link.clone();
        link.is_ready().then_some(link)
    }

    /// The link to a node, made if need be.
    pub(super) async fn link(&self, node: NodeId) -> Result<Arc<Link>, String> {
        let Some(slot) = self.lock().get(&node).cloned() else { return Err("its address is not known".into()) };
        if let Some(link) = slot.open_link() {
            return Ok(link);
        }
        let asked = Instant::now();
        let mut dialling = slot.dialling.lock().await;
        loop {
            // Another request may have made a link, or failed to, while this one waited for the lock.
            if let Some(link) = slot.open_link() {
                return Ok(link);
            }
            if let Some(last) = &dialling.failure
                && (last.at >= asked || last.at.elapsed() < COOL_DOWN || last.begun.elapsed() < APART)
                && last.places == slot.places().in_order()
            {
                return Err(last.why.clone());
            }
            let (begun, outcome) = dialling.errand.run(|| self.dialler.clone().reach(slot.clone())).await;
            match outcome {
                Some(Ok(link)) => {
                    dialling.failure = None;
                    // A link from an attempt that began before this request may have been closed since: look again.
                    if begun >= asked {
                        return Ok(link);
                    }
                }
                Some(Err(failure)) => dialling.failure = Some(failure),
                None => return Err("the task that connects is gone".into()),
            }
        }
    }

    pub(super) async fn close(&self) {
        self.close_links();
        // Only a courtesy: a node that is not told notices by itself that the client is gone.
        let _ = tokio::time::timeout(FAREWELL, self.dialler.endpoint.close()).await;
    }

    fn close_links(&self) {
        for slot in self.lock().values() {
            if let Some(Reached { link, .. }) = slot.reached().take() {
                link.close("the client was closed");
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Slot>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The links' tasks keep the links alive; only closing ends them.
impl Drop for Nodes {
    fn drop(&mut self) {
        self.close_links();
    }
}

impl Dialler {
    async fn reach(self, slot: Arc<Slot>) -> Result<Arc<Link>, Failure> {
        let (begun, places) = (Instant::now(), slot.places().in_order());
        match self.dial(&slot, self.timeout).await {
            Ok(reached) => {
                let link = reached.link.clone();
                *slot.reached() = Some(reached);
                *slot.suspect_until() = None;
                Ok(link)
            }
            Err(why) => Err(Failure { begun, at: Instant::now(), places, why }),
        }
    }

    async fn dial(&self, slot: &Slot, timeout: Duration) -> Result<Reached, String> {
        let (node, addresses) = (slot.node, slot.places().in_order());
        let name = addresses.join(" or ");
        let dials = addresses.into_iter().map(|address| {
            let Dialler { endpoint, lookups, .. } = self.clone();
            async move {
                let found = lookups.find(&endpoint, &address).await?;
                let connection = endpoint.connect_to_any(node, &address, found).await.map_err(|e| e.to_string())?;
                Ok((address, connection))
            }
        });
        let dial = async {
            let (address, connection) = race(dials).await?;
            Ok(Reached { address, link: Link::open(connection, self.silence).await? })
        };
        match tokio::time::timeout(timeout, dial).await {
            Ok(outcome) => outcome,
            Err(_) => Err(format!("{name} does not answer (is it running, and is UDP let through?)")),
        }
    }
}

/// Tries to reconnect to a node as long as it is suspect, which it is no longer once that succeeds.
async fn seek(slot: Weak<Slot>, dialler: Dialler) {
    let mut patience = FIRST_TRY.min(dialler.timeout);
    while let Some(slot) = slot.upgrade() {
        if !slot.is_suspect() {
            slot.is_sought.store(false, Ordering::Relaxed);
            // `suspect` may have been called just before, and have left the node to this task.
            if !slot.is_suspect() || slot.is_sought.swap(true, Ordering::Relaxed) {
                return;
            }
        }
        let (begun, mut pause) = (Instant::now(), BETWEEN_TRIES);
        // Not if there is an open link, or a request is connecting already, which ends the suspicion as well.
        if let Ok(mut dialling) = slot.dialling.try_lock()
            && slot.open_link().is_none()
            && !dialling.errand.is_under_way()
        {
            if let Ok(reached) = dialler.dial(&slot, patience).await {
                *slot.reached() = Some(reached);
                *slot.suspect_until() = None;
                dialling.failure = None;
            }
            // A node that refuses at once is tried no more often than one that does not answer.
            pause = pause.max(patience.saturating_sub(begun.elapsed()));
            patience = (patience * 2).min(dialler.timeout);
        }
        drop(slot);
        tokio::time::sleep(pause).await;
    }
}

/// A task that still held the slot may have made a link after [`Nodes`] was dropped.
impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(Reached { link, .. }) = self.reached().take() {
            link.close("the client was closed");
        }
    }
}

impl Slot {
    fn new(node: NodeId, configured: Option<String>) -> Arc<Slot> {
        Arc::new(Slot {
            node,
            places: Mutex::new(Places { configured, ..Places::default() }),
            suspect_until: Mutex::new(None),
            is_sought: AtomicBool::new(false),
            reached: Mutex::new(None),
            dialling: tokio::sync::Mutex::default(),
        })
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_suspect(&self) -> bool {
        self.suspect_until().is_some_and(|until| until > Instant::now())
    }

    fn suspect_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.suspect_until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open_link(&self) -> Option<Arc<Link>> {
        self.reached().as_ref().map(|reached| reached.link.clone()).filter(|link| !link.is_closed())
    }

    fn reached(&self) -> MutexGuard<'_, Option<Reached>> {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Places {
    fn in_order(&self) -> Vec<String> {
        let mut all: Vec<String> = self.configured.iter().chain(&self.learned).cloned().collect();
        all.dedup();
        if self.learned_first {
            all.reverse();
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use raft_net::pki::{CertificateAuthority, Credentials};
    use raft_net::{NetConfig, QuicTransport, Reject};
    use tokio::sync::mpsc;

    use super::*;

    const DAY: Duration = Duration::from_hours(24);
    const NODE: NodeId = NodeId(1);

    fn identity(ca: &CertificateAuthority, credentials: &Credentials) -> TlsIdentity {
        TlsIdentity::from_pem(&ca.credentials().cert_pem, &credentials.cert_pem, &credentials.key_pem).unwrap()
    }

    /// A node that clients can reach, as long as the ends are kept.
    fn listening(ca: &CertificateAuthority) -> (QuicTransport, impl Sized) {
        let server = identity(ca, &ca.issue_node("test", NODE, DAY).unwrap());
        let ((inbound, inbox), (clients, connections)) = (mpsc::channel(1), mpsc::channel(1));
        let config = NetConfig::new(NODE, "test", "127.0.0.1:0".parse().unwrap(), server);
        (QuicTransport::bind(config, inbound, clients).unwrap(), (inbox, connections))
    }

    /// Otherwise a request right after the new address was learned would get the old address's error.
    #[tokio::test]
    async fn a_failure_is_forgotten_when_the_node_may_be_somewhere_else() {
        let ca = CertificateAuthority::generate(DAY).unwrap();
        let client = identity(&ca, &ca.issue_client("test", "client", DAY).unwrap());
        let (transport, _ends) = listening(&ca);
        // That fails at once.
        let before = [(NODE, "nowhere".to_owned())].into();
        let nodes = Nodes::new(before, &client, Duration::from_secs(10), DAY).unwrap();
        assert!(nodes.link(NODE).await.is_err());
        nodes.learn(NODE, transport.local_addr().unwrap().to_string());
        nodes.link(NODE).await.expect("it is there");
    }

    /// A connection that a request made did not end the suspicion. For up to a second the client ignored other nodes'
    /// hints that this node leads.
    #[tokio::test]
    async fn a_node_that_a_request_reaches_is_no_longer_suspect() {
        let ca = CertificateAuthority::generate(DAY).unwrap();
        let client = identity(&ca, &ca.issue_client("test", "client", DAY).unwrap());
        let (transport, _ends) = listening(&ca);
        let address = transport.local_addr().unwrap().to_string();
        let nodes = Nodes::new([(NODE, address)].into(), &client, Duration::from_secs(10), DAY).unwrap();
        // Without `Nodes::suspect`, which starts a task that could be the first to reach the node.
        *nodes.lock()[&NODE].suspect_until() = Some(Instant::now() + DAY);
        nodes.link(NODE).await.expect("it is there");
        assert!(!nodes.is_suspect(NODE));
    }

    /// Resolvers wait for seconds for a name server that is down before they ask the next one.
    #[test]
    fn a_name_may_take_longer_to_look_up_than_there_is_time_to_connect() {
        // Names are looked up by the threads for blocking work, and the only one has something else to do first.
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            let ca = CertificateAuthority::generate(DAY).unwrap();
            let client = identity(&ca, &ca.issue_client("test", "client", DAY).unwrap());
            let (transport, _ends) = listening(&ca);
            let name = format!("localhost:{}", transport.local_addr().unwrap().port());
            let timeout = Duration::from_secs(2);
            let nodes = Nodes::new([(NODE, name)].into(), &client, timeout, DAY).unwrap();
            let (free, busy) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || busy.recv());
            assert!(nodes.link(NODE).await.is_err(), "the name is not known yet");
            // Whatever is looked up from now on has to wait for this.
            let (done, others) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || others.recv());
            drop(free);
            let connected = async {
                while nodes.link(NODE).await.is_err() {
                    tokio::time::sleep(BETWEEN_TRIES).await;
                }
            };
            let connected = tokio::time::timeout(Duration::from_secs(20), connected).await;
            drop(done);
            connected.expect("the first lookup is of use to those who come later");
        });
    }

    /// Hundreds of clients may have the certificate that has expired, and each handshake takes processor time from the cluster.
    #[tokio::test]
    async fn a_node_that_refuses_at_once_is_not_asked_all_the_time() {
        let ca = CertificateAuthority::generate(DAY).unwrap();
        let client = identity(&ca, &ca.issue_client("test", "client", DAY).unwrap());
        let server = identity(&ca, &ca.issue_node("test", NODE, DAY).unwrap());
        let ((inbound, _inbox), (clients, _clients)) = (mpsc::channel(1), mpsc::channel(1));
        let mut config = NetConfig::new(NODE, "test", "127.0.0.1:0".parse().unwrap(), server);
        config.limits.max_clients = 0;
        let transport = QuicTransport::bind(config, inbound, clients).unwrap();
        let address = transport.local_addr().unwrap().to_string();
        let nodes = Nodes::new([(NODE, address)].into(), &client, Duration::from_secs(5), DAY).unwrap();
        let refused = || transport.metrics().snapshot().rejected(Reject::Busy);
        nodes.suspect(NODE);
        let begin = Instant::now();
        while begin.elapsed() < Duration::from_secs(1) {
            assert!(nodes.link(NODE).await.is_err());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // Requests make one attempt in 250 ms at most, and `seek` waits longer each time.
        let most = begin.elapsed().as_millis() as u64 / 250 + 1 + 6;
        assert!((1..=most).contains(&refused()), "{} in {:?}", refused(), begin.elapsed());
    }

    /// A node that was killed may be the next leader a moment after it is back.
    #[tokio::test]
    async fn a_node_that_failed_is_avoided_until_it_is_back() {
        let ca = CertificateAuthority::generate(DAY).unwrap();
        let client = identity(&ca, &ca.issue_client("test", "client", DAY).unwrap());
        let server = identity(&ca, &ca.issue_node("test", NODE, DAY).unwrap());
        // A port on which nobody listens yet, so that the address is known before the node is there.
        let address = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let nodes = Nodes::new([(NODE, address.to_string())].into(), &client, Duration::from_secs(5), DAY).unwrap();
        assert!(!nodes.is_suspect(NODE));
        nodes.suspect(NODE);
        tokio::time::sleep(2 * FIRST_TRY).await;
        assert!(nodes.is_suspect(NODE), "nobody is there");
        let slot = nodes.lock().get(&NODE).cloned().unwrap();
        // From now on only reaching the node can end the suspicion, however long this program is kept from running.
        *slot.suspect_until() = Some(Instant::now() + DAY);
        let (inbound, _messages) = mpsc::channel(1);
        let (clients, _connections) = mpsc::channel(1);
        let transport = QuicTransport::bind(NetConfig::new(NODE, "test", address, server), inbound, clients).unwrap();
        let back = async {
            while nodes.is_suspect(NODE) {
                tokio::time::sleep(BETWEEN_TRIES).await;
            }
        };
        tokio::time::timeout(Duration::from_mins(1), back).await.expect("it is reached once it is back");
        assert!(slot.open_link().is_some(), "whoever asks next need not dial");
        drop(transport);
    }

    #[tokio::test]
    async fn a_client_that_is_dropped_while_it_seeks_a_node_leaves_no_connection() {
        let ca = CertificateAuthority::generate(DAY).unwrap();
        let client = identity(&ca, &ca.issue_client("test", "client", DAY).unwrap());
        let server = identity(&ca, &ca.issue_node("test", NODE, DAY).unwrap());
        // On a busy machine `seek` may miss the node, so this is tried several times.
        for _ in 0..10 {
            let address = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
            let silence = Duration::from_millis(500);
            let nodes = Nodes::new([(NODE, address.to_string())].into(), &client, silence * 10, silence).unwrap();
            nodes.suspect(NODE);
            // The first three tries are over, and the fourth, of 400 ms, is under way.
            tokio::time::sleep(Duration::from_millis(500)).await;
            drop(nodes);
            let (inbound, _messages) = mpsc::channel(1);
            let (clients, mut connections) = mpsc::channel(1);
            let config = NetConfig::new(NODE, "test", address, server.clone());
            // Another process may have been given the same port meanwhile.
            let Ok(transport) = QuicTransport::bind(config, inbound, clients) else { continue };
            if let Ok(Some(client)) = tokio::time::timeout(Duration::from_secs(2), connections.recv()).await {
                let ended = tokio::time::timeout(Duration::from_secs(10), client.connection.closed()).await;
                assert!(ended.is_ok(), "nobody has a client any more, and its connection still stands");
                return;
            }
            drop(transport);
        }
        panic!("the node was never reached after the client was gone");
    }
}
