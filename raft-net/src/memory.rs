//! A network in memory, for tests: the same trait as the real one, with links that can be cut.
//!
//! Its only events are messages and [`Inbound::LinkReset`]; every node is admitted. Unlike the real one it drops a link
//! reset when the inbox is full, so tests in which groups sleep need one with room. Messages name their sender's data
//! directory only after [`MemoryTransport::with_data_dir`].

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::{Envelope, GroupId, NodeId};
use tokio::sync::mpsc;

use crate::transport::{Inbound, Transport};
use crate::wire::snapshot::{OutgoingSnapshot, ReceiveError, SNAPSHOT_CHUNK, SendError, SnapshotReceiver};

/// The wires. Cheap to clone; all clones are the same network.
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork {
    state: Arc<Mutex<NetworkState>>,
}

// A panic leaves nothing half-done behind the locks: each critical section is a few assignments.
impl UnwindSafe for MemoryNetwork {}
impl RefUnwindSafe for MemoryNetwork {}
impl UnwindSafe for MemoryTransport {}
impl RefUnwindSafe for MemoryTransport {}

#[derive(Debug, Default)]
struct NetworkState {
    nodes: BTreeMap<NodeId, mpsc::Sender<Inbound>>,
    receivers: BTreeMap<NodeId, Arc<dyn SnapshotReceiver>>,
    /// Pairs that cannot talk, the lower id first.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// One for each transport that exists.
    outlets: Vec<(NodeId, Arc<Mutex<Outlet>>)>,
    /// Messages of transports that are gone.
    counts: Counts,
}

/// Where one transport's messages can go. Each has its own, so that nodes do not wait for each other when they send.
#[derive(Debug, Default)]
struct Outlet {
    reachable: Vec<(NodeId, mpsc::Sender<Inbound>)>,
    /// The sender's data directory, or 0.
    data_dir: u128,
    counts: Counts,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    delivered: u64,
    dropped: u64,
}

impl Counts {
    fn plus(self, other: Counts) -> Counts {
        Counts { delivered: self.delivered + other.delivered, dropped: self.dropped + other.dropped }
    }
}

impl Outlet {
    fn deliver(&mut self, to: NodeId, group: GroupId, messages: Vec<Envelope>) {
        let count = messages.len() as u64;
        let inbound = self.reachable.iter().find(|(node, _)| *node == to);
        let messages = Inbound::Messages { group, data_dir: self.data_dir, messages };
        let sent = inbound.is_some_and(|(_, inbound)| inbound.try_send(messages).is_ok());
        *(if sent { &mut self.counts.delivered } else { &mut self.counts.dropped }) += count;
    }
}

impl NetworkState {
    fn is_whole(&self, from: NodeId, to: NodeId) -> bool {
        self.nodes.contains_key(&from) && self.nodes.contains_key(&to) && !self.cut.contains(&pair(from, to))
    }

    /// Updates all outlets after a change of `nodes` or `cut`, and tells both ends of these links that they were reset.
    ///
    /// Nobody sends in between. So each message over a link as it was arrives before the reset, and each later one after
    /// it.
    fn rewire(&self, reset: impl IntoIterator<Item = (NodeId, NodeId)>) {
        let mut outlets: Vec<_> = self.outlets.iter().map(|(from, outlet)| (*from, outlet.lock())).collect();
        for (from, outlet) in &mut outlets {
            let reachable = self.nodes.iter().filter(|(to, _)| self.is_whole(*from, **to));
            outlet.reachable = reachable.map(|(to, inbound)| (*to, inbound.clone())).collect();
        }
        for (a, b) in reset {
            self.reset(a, b);
            self.reset(b, a);
        }
    }

    /// The links of a node to all others.
    fn links_of(&self, node: NodeId) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.nodes.keys().filter(move |peer| **peer != node).map(move |peer| (node, *peer))
    }

    fn counts(&self) -> Counts {
        self.outlets.iter().map(|(_, outlet)| outlet.lock().counts).fold(self.counts, Counts::plus)
    }

    /// Tells `node` that its link to `peer` was reset.
    fn reset(&self, node: NodeId, peer: NodeId) {
        if let Some(inbound) = self.nodes.get(&node) {
            let _ = inbound.try_send(Inbound::LinkReset { peer });
        }
    }
}

impl MemoryNetwork {
    /// A network without nodes.
    pub fn new() -> Self {
        MemoryNetwork::default()
    }

    /// Connects `node`, whose messages go to `inbound`, to all others. A second endpoint for the same node replaces
    /// the first: a restart.
    pub fn endpoint(&self, node: NodeId, inbound: mpsc::Sender<Inbound>) -> MemoryTransport {
        let mut state = self.state.lock();
        state.nodes.insert(node, inbound.clone());
        let outlet = Arc::<Mutex<Outlet>>::default();
        state.outlets.push((node, outlet.clone()));
        state.rewire(state.links_of(node));
        MemoryTransport { network: self.clone(), node, inbound, outlet }
    }

    /// Cuts the link between two nodes, in both directions.
    pub fn cut(&self, a: NodeId, b: NodeId) {
        let mut state = self.state.lock();
        if state.cut.insert(pair(a, b)) {
            state.rewire([(a, b)]);
        }
    }

    /// Mends the link between two nodes.
    pub fn heal(&self, a: NodeId, b: NodeId) {
        let mut state = self.state.lock();
        if state.cut.remove(&pair(a, b)) {
            state.rewire([(a, b)]);
        }
    }

    /// Cuts `node` off from everybody.
    pub fn isolate(&self, node: NodeId) {
        let others: Vec<NodeId> = self.state.lock().nodes.keys().copied().filter(|&other| other != node).collect();
        for other in others {
            self.cut(node, other);
        }
    }

    /// Mends all links.
    pub fn heal_all(&self) {
        let mut state = self.state.lock();
        let cut = std::mem::take(&mut state.cut);
        state.rewire(cut);
    }

    /// Messages delivered to an inbox.
    pub fn delivered(&self) -> u64 {
        self.state.lock().counts().delivered
    }

    /// Messages dropped: link cut, nobody there, or inbox full.
    pub fn dropped(&self) -> u64 {
        self.state.lock().counts().dropped
    }
}

fn pair(a: NodeId, b: NodeId) -> (NodeId, NodeId) {
    (a.min(b), a.max(b))
}

/// One node's end of a [`MemoryNetwork`]. Dropping it disconnects the node.
#[derive(Debug)]
pub struct MemoryTransport {
    network: MemoryNetwork,
    node: NodeId,
    inbound: mpsc::Sender<Inbound>,
    outlet: Arc<Mutex<Outlet>>,
}

impl MemoryTransport {
    /// Passes this `data_dir` on with all messages and snapshots of the node: the `incarnation()` of its storage. The
    /// other nodes then notice if it returns with another storage.
    #[must_use]
    pub fn with_data_dir(self, data_dir: u128) -> Self {
        self.outlet.lock().data_dir = data_dir;
        self
    }
}

impl Transport for MemoryTransport {
    fn send(&mut self, group: GroupId, messages: &mut Vec<Envelope>) {
        let mut outlet = self.outlet.lock();
        let mut messages = messages.drain(..).peekable();
        // Consecutive messages to one receiver arrive as one batch, as they do over a stream.
        while let Some(first) = messages.next() {
            let to = first.to;
            let mut batch = vec![first];
            while let Some(more) = messages.next_if(|next| next.to == to) {
                batch.push(more);
            }
            outlet.deliver(to, group, batch);
        }
    }

    /// Nothing to do: in memory every node can be reached by its id.
    fn set_peers(&mut self, _peers: &BTreeMap<NodeId, String>) {}

    /// Copies the snapshot chunk by chunk, on a thread of its own. Fails when the link is cut.
    fn send_snapshot(&mut self, mut outgoing: OutgoingSnapshot) {
        let (network, from) = (self.network.clone(), self.node);
        let data_dir = self.outlet.lock().data_dir;
        std::thread::spawn(move || {
            let done = carry(&network, from, data_dir, &mut outgoing);
            (outgoing.done)(done);
        });
    }

    fn receive_snapshots(&mut self, receiver: Arc<dyn SnapshotReceiver>) {
        self.network.state.lock().receivers.insert(self.node, receiver);
    }
}

fn carry(
    network: &MemoryNetwork,
    from: NodeId,
    data_dir: u128,
    outgoing: &mut OutgoingSnapshot,
) -> Result<(), SendError> {
    outgoing.begin();
    let OutgoingSnapshot { to, header, source, progress, .. } = outgoing;
    let is_whole = || {
        let whole = network.state.lock().is_whole(from, *to);
        if whole { Ok(()) } else { Err(SendError::Lost("the link is cut".into())) }
    };
    is_whole()?;
    let receiver = network.state.lock().receivers.get(to).cloned();
    let receiver = receiver.ok_or_else(|| SendError::Refused("no snapshots are taken there".into()))?;
    let refused = |reason: ReceiveError| SendError::Refused(reason.to_string());
    let (mut offset, mut sink) = receiver.begin_from(from, data_dir, header).map_err(refused)?;
    let mut chunk = vec![0; SNAPSHOT_CHUNK];
    while offset < header.end() {
        progress.reach(offset);
        is_whole()?;
        match source.read_at(offset, &mut chunk).map_err(SendError::Source)? {
            0 if header.is_growing => break,
            0 => return Err(SendError::Source(std::io::ErrorKind::UnexpectedEof.into())),
            n => {
                sink.write(&chunk[..n]).map_err(refused)?;
                offset += n as u64;
            }
        }
    }
    is_whole()?;
    progress.reach(offset);
    progress.ends_at(offset);
    sink.finish().map_err(refused)
}

impl Drop for MemoryTransport {
    fn drop(&mut self) {
        let mut state = self.network.state.lock();
        state.outlets.retain(|(_, outlet)| !Arc::ptr_eq(outlet, &self.outlet));
        state.counts = state.counts.plus(self.outlet.lock().counts);
        // After a restart the entry is the successor's.
        if state.nodes.get(&self.node).is_some_and(|current| current.same_channel(&self.inbound)) {
            state.nodes.remove(&self.node);
            state.receivers.remove(&self.node);
            state.rewire(state.links_of(self.node));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::{Heartbeat, LogIndex, Message, Term};

    fn envelope(from: u64, to: u64, round: u64) -> Envelope {
        let body = Message::Heartbeat(Heartbeat {
            epoch: 0,
            commit: LogIndex(0),
            round: Some(round),
            needed_after: LogIndex(0),
        });
        Envelope { from: NodeId(from), to: NodeId(to), term: Term(1), body }
    }

    fn drain(inbox: &mut mpsc::Receiver<Inbound>) -> Vec<Inbound> {
        std::iter::from_fn(|| inbox.try_recv().ok()).collect()
    }

    #[test]
    fn delivers_in_order_and_only_over_whole_links() {
        let network = MemoryNetwork::new();
        let (tx1, mut rx1) = mpsc::channel(16);
        let (tx2, mut rx2) = mpsc::channel(16);
        let mut one = network.endpoint(NodeId(1), tx1);
        let two = network.endpoint(NodeId(2), tx2);
        assert_eq!(drain(&mut rx1), [Inbound::LinkReset { peer: NodeId(2) }]);
        drain(&mut rx2);

        one.send(GroupId::FIRST, &mut vec![envelope(1, 2, 1), envelope(1, 2, 2), envelope(1, 3, 3)]);
        let messages = vec![envelope(1, 2, 1), envelope(1, 2, 2)];
        assert_eq!(drain(&mut rx2), [Inbound::Messages { group: GroupId::FIRST, data_dir: 0, messages }]);
        assert_eq!((network.delivered(), network.dropped()), (2, 1));

        network.cut(NodeId(2), NodeId(1));
        one.send(GroupId::FIRST, &mut vec![envelope(1, 2, 4)]);
        assert_eq!(drain(&mut rx2), [Inbound::LinkReset { peer: NodeId(1) }]);
        network.heal_all();
        one.send(GroupId::FIRST, &mut vec![envelope(1, 2, 5)]);
        assert_eq!(drain(&mut rx2).len(), 2);

        drain(&mut rx1);
        drop(two);
        assert_eq!(drain(&mut rx1), [Inbound::LinkReset { peer: NodeId(2) }]);
        one.send(GroupId::FIRST, &mut vec![envelope(1, 2, 6)]);
        assert_eq!((network.delivered(), network.dropped()), (3, 3));
    }

    #[test]
    fn messages_go_to_the_newest_endpoint_of_a_node_and_stay_counted() {
        let network = MemoryNetwork::new();
        let [(tx1, _rx1), (old_tx, mut old_rx), (new_tx, mut new_rx)] = std::array::from_fn(|_| mpsc::channel(16));
        let mut one = network.endpoint(NodeId(1), tx1);
        let old = network.endpoint(NodeId(2), old_tx);
        let _new = network.endpoint(NodeId(2), new_tx);
        drop(old);
        one.send(GroupId::FIRST, &mut vec![envelope(1, 2, 1), envelope(1, 3, 1)]);
        let reset = || Inbound::LinkReset { peer: NodeId(1) };
        let messages = Inbound::Messages { group: GroupId::FIRST, data_dir: 0, messages: vec![envelope(1, 2, 1)] };
        assert_eq!((drain(&mut old_rx), drain(&mut new_rx)), (vec![reset()], vec![reset(), messages]));
        assert!(old_rx.is_closed(), "nobody keeps the old inbox open");
        drop(one);
        assert_eq!((network.delivered(), network.dropped()), (1, 1));
    }

    /// A receiver must hear of a link that is back before it gets a message over it, and get none after it has heard of
    /// the cut.
    #[test]
    fn messages_of_another_thread_arrive_only_between_the_resets_of_a_whole_link() {
        let network = MemoryNetwork::new();
        let [(tx1, _rx1), (tx2, mut rx2)] = std::array::from_fn(|_| mpsc::channel(1 << 28));
        let mut one = network.endpoint(NodeId(1), tx1);
        let _two = network.endpoint(NodeId(2), tx2);
        std::thread::scope(|scope| {
            let cutter = scope.spawn(|| {
                let (mut rounds, begun) = (0, std::time::Instant::now());
                // Until the other thread has certainly sent meanwhile.
                while rounds < 2000 || network.delivered().min(network.dropped()) == 0 {
                    assert!(begun.elapsed().as_secs() < 60, "messages are never delivered, or never dropped");
                    network.cut(NodeId(1), NodeId(2));
                    network.heal_all();
                    rounds += 1;
                }
            });
            while !cutter.is_finished() {
                one.send(GroupId::FIRST, &mut vec![envelope(1, 2, 1)]);
            }
        });
        let mut is_whole = false;
        for inbound in drain(&mut rx2) {
            match inbound {
                Inbound::LinkReset { .. } => is_whole = !is_whole,
                _ => assert!(is_whole, "a message came over a link that was cut"),
            }
        }
    }

    #[test]
    fn a_full_inbox_drops() {
        let network = MemoryNetwork::new();
        let (tx1, _rx1) = mpsc::channel(16);
        let (tx2, _rx2) = mpsc::channel(1);
        let mut one = network.endpoint(NodeId(1), tx1);
        let _two = network.endpoint(NodeId(2), tx2);
        one.send(GroupId::FIRST, &mut vec![envelope(1, 2, 1)]);
        assert_eq!(network.dropped(), 1, "the link reset already fills it");
    }
}
