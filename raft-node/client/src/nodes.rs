//! The nodes that a client knows, and its link to each.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raft_core::{GroupId, NodeId};
use raft_net::{ClientEndpoint, Limits, TlsIdentity};
use tokio::time::Instant;

use crate::error::Error;
use crate::founding::Founding;
use crate::link::{Link, MAX_RESPONSE_BYTES};
use crate::lookups::Lookups;
use crate::reach::race;
use crate::shared_task::Errand;
use crate::unreachable::{FailedDial, FailedDials, Unreachable};

/// How long a node that failed is *suspect*: it is asked only when there is no other. Followers go on naming a leader
/// that was killed for about an election timeout; connecting to it again each time would cost a whole attempt.
pub(crate) const SUSPICION: Duration = Duration::from_secs(1);
/// Timeout of the first try to reconnect to a suspect node; it doubles with each further try. QUIC sends its first
/// packet again after 30, 90 and 210 ms, and then so seldom that a new try finds a node sooner that has been restarted.
/// Shorter tries would break off the handshakes with a node that is only busy, or far away.
const FIRST_TRY: Duration = Duration::from_millis(400);
/// Pause between two such tries.
const BETWEEN_TRIES: Duration = Duration::from_millis(25);
/// Interval of the packets that keep an idle connection alive. Nodes expect one within 1.5 s.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// How long [`Nodes::close`] waits until the nodes know that the connections are closed.
const FAREWELL: Duration = Duration::from_millis(200);
/// Most nodes that are known only from what others have said, and not connected. Beyond that, the one that was named
/// longest ago is forgotten: machines are replaced over the years, and a node may name any number of ids.
const HEARD_OF: usize = 256;
/// Longest address that is learned from a node, in bytes. A host's name has 253 at most.
const LONGEST_ADDRESS: usize = 1024;

pub(crate) struct Nodes {
    connector: Connector,
    slots: Mutex<BTreeMap<NodeId, Arc<Slot>>>,
    /// `None` if a node is the caller: it states its founding id, and the other end compares that.
    founding: Option<Arc<Founding>>,
}

/// Connects to nodes.
#[derive(Clone)]
struct Connector {
    /// It is replaced when the certificate is renewed.
    endpoint: Arc<Mutex<ClientEndpoint>>,
    timeout: Duration,
    silence: Duration,
    max_response_bytes: usize,
    lookups: Lookups,
}

struct Slot {
    node: NodeId,
    places: Mutex<Places>,
    /// Until when the node is suspect: see [`SUSPICION`].
    suspect_until: Mutex<Option<Instant>>,
    /// Whether a task is trying to reconnect to it: see [`seek`].
    is_sought: AtomicBool,
    /// Whether the last attempt to connect has failed. Noted by its task, since no request may wait for it any more.
    was_missed: AtomicBool,
    /// The link, once there was one; it may be closed.
    reached: Mutex<Option<Reached>>,
    /// Locked by the request that waits for a link to be made; the other requests wait for the lock.
    dialling: tokio::sync::Mutex<Errand<Result<Arc<Link>, FailedDial>>>,
    failures: Mutex<FailedDials>,
}

/// The addresses of a node. Both are tried.
#[derive(Clone, Default)]
struct Places {
    /// The user's address. It comes first: it may be the only one that works from here.
    configured: Option<String>,
    /// The address that other nodes gave last: a machine that was replaced has a new one.
    learned: Option<String>,
    /// Whether `learned` comes first, because the node that answered at the other address may be another one with the
    /// same id.
    learned_first: bool,
    /// When another node last named this one. `None` if the user has named it: then it is never forgotten.
    heard_of: Option<Instant>,
    /// Where it was before it was told to move, until it is reached elsewhere: it stays there until it restarts.
    former: Option<String>,
}

struct Reached {
    address: String,
    link: Arc<Link>,
    /// The attempt that made the link. It counts as failed after all if the node's service [refuses](Link::refusal) it.
    begun: Instant,
    places: Vec<String>,
    /// The row of failures that it ended, and that goes on in that case.
    before: FailedDials,
}

impl Nodes {
    pub(crate) fn new(
        addresses: BTreeMap<NodeId, String>,
        tls: &TlsIdentity,
        dial_timeout: Duration,
        silence: Duration,
    ) -> Result<Self, Error> {
        let limits = Limits { handshake_timeout: dial_timeout, keep_alive: KEEP_ALIVE, ..Limits::default() };
        let endpoint = ClientEndpoint::new(tls, limits).map_err(|e| Error::Config(e.to_string()))?;
        let mut nodes = Self::of_node(endpoint, dial_timeout, silence);
        *nodes.slots.get_mut() =
            addresses.into_iter().map(|(id, address)| (id, Slot::new(id, Some(address)))).collect();
        nodes.founding = Some(Arc::default());
        Ok(nodes)
    }

    /// For a caller that is a node. No other node is known yet.
    pub(crate) fn of_node(endpoint: ClientEndpoint, dial_timeout: Duration, silence: Duration) -> Self {
        let connector = Connector {
            endpoint: Arc::new(Mutex::new(endpoint)),
            timeout: dial_timeout,
            silence,
            max_response_bytes: MAX_RESPONSE_BYTES,
            lookups: Lookups::default(),
        };
        Nodes { connector, slots: Mutex::default(), founding: None }
    }

    pub(crate) fn use_tcp_at_once(&mut self) {
        self.dial_through(self.endpoint().over_tcp());
    }

    /// Makes new connections through `endpoint`. The open ones stay.
    pub(crate) fn dial_through(&self, endpoint: ClientEndpoint) {
        *self.connector.endpoint.lock() = endpoint;
        // Its certificate may be another one than that which a node has refused.
        self.lock().values().for_each(|slot| slot.failures().forget_refused_certificate());
    }

    /// The same nodes at the same addresses, to be connected anew through `endpoint`.
    pub(crate) fn through(&self, endpoint: ClientEndpoint) -> Self {
        let unconnected = |(&node, slot): (&NodeId, &Arc<Slot>)| {
            let copy = Slot::new(node, None);
            *copy.places() = slot.places().clone();
            (node, copy)
        };
        let endpoint = Arc::new(Mutex::new(endpoint));
        Nodes {
            connector: Connector { endpoint, lookups: Lookups::default(), ..self.connector },
            slots: Mutex::new(self.lock().iter().map(unconnected).collect()),
            founding: self.founding.clone(),
        }
    }

    pub(crate) fn founding(&self) -> Option<&Arc<Founding>> {
        self.founding.as_ref()
    }

    pub(crate) fn accept_responses_up_to(&mut self, bytes: usize) {
        self.connector.max_response_bytes = bytes;
    }

    pub(crate) fn endpoint(&self) -> ClientEndpoint {
        self.connector.endpoint.lock().clone()
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.lock().keys().copied().collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    /// All nodes in the order in which to ask them: in turn, beginning after `last`, with the suspect ones at the end.
    pub(crate) fn in_turn(&self, last: Option<NodeId>) -> Vec<NodeId> {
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

    /// Makes a node that failed suspect: others are asked first for a while.
    pub(crate) fn suspect(&self, node: NodeId) {
        if let Some(slot) = self.lock().get(&node) {
            *slot.suspect_until() = Some(Instant::now() + SUSPICION);
        }
    }

    /// Tries in the background to reconnect to a suspect node, which ends the suspicion as soon as it is back.
    ///
    /// Only for a node that is said to lead. Most that fail are not needed again soon, and all clients would dial them
    /// just when they are busy connecting to the next leader.
    pub(crate) fn seek(&self, node: NodeId) {
        if let Some(slot) = self.lock().get(&node)
            && !slot.is_sought.swap(true, Ordering::Relaxed)
        {
            tokio::spawn(seek(Arc::downgrade(slot), self.connector.clone()));
        }
    }

    /// Whether there is a connection to the node.
    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|slot| slot.open_link().is_some())
    }

    /// Whether the connection to the node has ended, or the last attempt to make one has failed.
    pub(crate) fn was_lost(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|slot| match &*slot.reached() {
            Some(reached) => reached.link.is_closed(),
            None => slot.was_missed.load(Ordering::Relaxed),
        })
    }

    /// Why the node has refused a connection, if it is too early to try again.
    pub(crate) fn refusal(&self, node: NodeId) -> Option<String> {
        let slot = self.lock().get(&node).cloned()?;
        slot.refusal()
    }

    /// Whether the node has just refused a connection because it does not speak the protocol.
    pub(crate) fn lacks_protocol(&self, node: NodeId) -> bool {
        let Some(slot) = self.lock().get(&node).cloned() else { return false };
        let places = slot.places().in_order();
        slot.failures().refusal(&places).is_some_and(|cause| cause.lacks_protocol)
    }

    /// Whether the node has refused this end's certificate at the last attempt to connect.
    pub(crate) fn refuses_certificate(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|slot| slot.failures().is_certificate_refused())
    }

    /// Whether one of the node's host names is being looked up.
    pub(crate) fn is_looked_up(&self, node: NodeId) -> bool {
        let Some(slot) = self.lock().get(&node).cloned() else { return false };
        let addresses = slot.places().in_order();
        addresses.iter().any(|address| self.connector.lookups.is_under_way(address))
    }

    /// Whether the node failed lately, and has not been reached since.
    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|slot| slot.is_suspect())
    }

    /// Notes an address of the node that the user has given since the client was made.
    pub(crate) fn add(&self, node: NodeId, address: String) {
        let mut slots = self.lock();
        let mut places = slots.entry(node).or_insert_with(|| Slot::new(node, None)).places();
        (places.learned, places.heard_of) = (Some(address), None);
    }

    /// Notes that the node was found at an address that the user has given.
    pub(crate) fn configure(&self, node: NodeId, address: String) {
        let mut slots = self.lock();
        let mut places = slots.entry(node).or_insert_with(|| Slot::new(node, None)).places();
        places.configured = Some(address);
        places.heard_of = None;
    }

    /// Like [`add`](Self::add), but the address before stays in use until the node is reached at this one.
    pub(crate) fn relocate(&self, node: NodeId, address: String) {
        if let Some(slot) = self.lock().get(&node) {
            let mut places = slot.places();
            if places.former.is_none() {
                places.former = places.learned.clone().filter(|before| *before != address);
            }
        }
        self.add(node, address);
    }

    /// Notes an address of the node that another node has given. Returns whether it is new.
    pub(crate) fn learn(&self, node: NodeId, address: String) -> bool {
        if address.len() > LONGEST_ADDRESS {
            return false;
        }
        let mut slots = self.lock();
        let is_stranger = !slots.contains_key(&node);
        if is_stranger {
            make_room(&mut slots);
        }
        let mut places = slots.entry(node).or_insert_with(|| Slot::new(node, None)).places();
        if is_stranger || places.heard_of.is_some() {
            places.heard_of = Some(Instant::now());
        }
        let is_news = !places.in_order().contains(&address);
        places.learned = Some(address);
        is_news
    }

    /// Notes that the node that answers under this id may not be the member. If the learned address is another one than
    /// that of the link, the link is closed, and the learned address is tried first from now on.
    pub(crate) fn doubt(&self, node: NodeId) {
        let Some(slot) = self.lock().get(&node).cloned() else { return };
        let mut places = slot.places();
        let reached =
            slot.reached().take_if(|reached| places.learned.as_ref().is_some_and(|at| *at != reached.address));
        if let Some(Reached { link, .. }) = reached {
            places.learned_first = true;
            link.close("the node is somewhere else");
        }
    }

    /// The link to a node, if it takes a request for `group` now.
    pub(crate) fn ready_link(&self, node: NodeId, group: GroupId) -> Option<Arc<Link>> {
        let link = self.lock().get(&node)?.reached().as_ref()?.link.clone();
        link.is_ready(group).then_some(link)
    }

    /// The link to a node, made if need be.
    pub(crate) async fn link(&self, node: NodeId) -> Result<Arc<Link>, String> {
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
            let places = slot.places().in_order();
            if let Some(cause) = slot.failures().standing(&places, asked, Instant::now()) {
                return Err(cause.why.clone());
            }
            let (begun, outcome) =
                dialling.run(|| self.connector.clone().reach(slot.clone(), self.connector.timeout)).await;
            match outcome {
                Some(Ok(link)) => {
                    // A link from an attempt that began before this request may have been closed since: look again.
                    if begun >= asked {
                        return Ok(link);
                    }
                }
                Some(Err(failure)) => slot.failures().add(failure, rand::random()),
                None => return Err("the task that connects is gone".into()),
            }
        }
    }

    pub(crate) async fn close(&self) {
        self.close_links();
        // Only a courtesy: a node that is not told notices by itself that the client is gone.
        let _ = tokio::time::timeout(FAREWELL, self.endpoint().close()).await;
    }

    fn close_links(&self) {
        for slot in self.lock().values() {
            if let Some(Reached { link, .. }) = slot.reached().take() {
                link.close("the client was closed");
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Slot>>> {
        self.slots.lock()
    }
}

/// Forgets nodes until there is room for one more of those that [`HEARD_OF`] limits.
fn make_room(slots: &mut BTreeMap<NodeId, Arc<Slot>>) {
    let unlinked = slots.iter().filter(|(_, slot)| slot.open_link().is_none());
    let mut heard_of: Vec<_> = unlinked.filter_map(|(&id, slot)| Some((slot.places().heard_of?, id))).collect();
    heard_of.sort_unstable();
    for (_, id) in heard_of.iter().rev().skip(HEARD_OF - 1) {
        slots.remove(id);
    }
}

/// The links' tasks keep the links alive; only closing ends them.
impl Drop for Nodes {
    fn drop(&mut self) {
        self.close_links();
    }
}

impl Connector {
    /// Makes the slot's link, which ends a suspicion and a row of failures.
    async fn reach(self, slot: Arc<Slot>, timeout: Duration) -> Result<Arc<Link>, FailedDial> {
        let (begun, places) = (Instant::now(), slot.places().in_order());
        let outcome = self.dial(slot.node, places.clone(), timeout).await;
        slot.was_missed.store(outcome.is_err(), Ordering::Relaxed);
        match outcome {
            Ok((address, link)) => {
                slot.places().former.take_if(|former| *former != address);
                let before = std::mem::take(&mut *slot.failures());
                *slot.reached() = Some(Reached { address, link: link.clone(), begun, places, before });
                *slot.suspect_until() = None;
                Ok(link)
            }
            Err(cause) => Err(FailedDial { begun, ended: Instant::now(), places, cause }),
        }
    }

    /// Opens a link to the first of the addresses that answers, and returns both.
    async fn dial(
        &self,
        node: NodeId,
        addresses: Vec<String>,
        timeout: Duration,
    ) -> Result<(String, Arc<Link>), Unreachable> {
        let name = addresses.join(" or ");
        let dials = addresses.into_iter().map(|address| {
            let endpoint = self.endpoint.lock().clone();
            let lookups = self.lookups.clone();
            async move {
                let found = lookups.find(&endpoint, &address).await?;
                let connection = endpoint.connect_to_any(node, &address, found).await?;
                Ok((address, connection))
            }
        });
        let dial = async {
            let (address, connection) = race(dials).await.map_err(Unreachable::everywhere)?;
            let link = Link::open(node, connection.clone(), self.silence, self.max_response_bytes).await;
            Ok((address, link.map_err(|why| Unreachable::without_stream(&connection, why))?))
        };
        match tokio::time::timeout(timeout, dial).await {
            Ok(outcome) => outcome,
            Err(_) => Err(format!("{name} does not answer").into()),
        }
    }
}

/// Tries to reconnect to a node as long as it is suspect, which it is no longer once that succeeds.
async fn seek(slot: Weak<Slot>, connector: Connector) {
    let mut patience = FIRST_TRY.min(connector.timeout);
    while let Some(slot) = slot.upgrade() {
        if !slot.is_suspect() {
            slot.is_sought.store(false, Ordering::Relaxed);
            // The node may have failed again just now, and `Nodes::seek` have left it to this task.
            if !slot.is_suspect() || slot.is_sought.swap(true, Ordering::Relaxed) {
                return;
            }
        }
        let (begun, mut pause) = (Instant::now(), BETWEEN_TRIES);
        // Not if there is an open link, or a request is connecting already, which ends the suspicion as well.
        if let Ok(dialling) = slot.dialling.try_lock()
            && slot.open_link().is_none()
            && !dialling.is_under_way()
            && slot.refusal().is_none()
        {
            match connector.clone().reach(slot.clone(), patience).await {
                Ok(_) => {}
                Err(failure) if failure.cause.is_refusal => slot.failures().add(failure, rand::random()),
                // Requests have more patience, so this is no answer for them. An address that fails at once is tried no
                // more often than a silent one.
                Err(_) => pause = pause.max(patience.saturating_sub(begun.elapsed())),
            }
            patience = patience.saturating_mul(2).min(connector.timeout);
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
            was_missed: AtomicBool::new(false),
            reached: Mutex::new(None),
            dialling: tokio::sync::Mutex::default(),
            failures: Mutex::default(),
        })
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock()
    }

    fn failures(&self) -> MutexGuard<'_, FailedDials> {
        self.failures.lock()
    }

    fn refusal(&self) -> Option<String> {
        let places = self.places().in_order();
        self.failures().refusal(&places).map(|cause| cause.why.clone())
    }

    fn is_suspect(&self) -> bool {
        self.suspect_until().is_some_and(|until| until > Instant::now())
    }

    fn suspect_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.suspect_until.lock()
    }

    /// The link, if it is open. One that the node's service has refused becomes a failure here, before anybody dials.
    fn open_link(&self) -> Option<Arc<Link>> {
        let mut reached = self.reached();
        let link = &reached.as_ref()?.link;
        if !link.is_closed() {
            return Some(link.clone());
        }
        let (ended, why) = link.refusal()?;
        let Reached { begun, places, mut before, .. } = reached.take()?;
        before.add(FailedDial { begun, ended, places, cause: Unreachable::refusal(why) }, rand::random());
        *self.failures() = before;
        self.was_missed.store(true, Ordering::Relaxed);
        None
    }

    fn reached(&self) -> MutexGuard<'_, Option<Reached>> {
        self.reached.lock()
    }
}

impl Places {
    fn in_order(&self) -> Vec<String> {
        let mut all: Vec<String> = self.configured.iter().chain(&self.learned).cloned().collect();
        all.dedup();
        if self.learned_first {
            all.reverse();
        }
        all.extend(self.former.clone().filter(|former| !all.contains(former)));
        all
    }
}

#[cfg(test)]
pub(crate) mod tests;
