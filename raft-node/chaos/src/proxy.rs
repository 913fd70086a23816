//! The network between the nodes: a UDP proxy for each ordered pair, with a policy that can be changed at any time.
//!
//! Each node has one *gate*: the address that the log has for it, which is the same for all others. The gate tells
//! senders apart by their addresses.
//!
//! A node dials from the port at which it listens, and both directions of the connection use the same two addresses. So
//! each gate has a socket for each other node, its *back*, which the node behind the gate takes for the dialler. What
//! arrives at the gate leaves through the back, and the other way round.
//!
//! Each direction has a policy of its own.
//!
//! A node forwards requests from another port. The gate finds out whose that is, and opens a back for it with the same
//! policies. So what cuts a node off also cuts off the writes that it forwards.
//!
//! Which packets are hit depends on the seed and on the packets; the latter are never the same twice.

use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::{Mutex, MutexGuard};
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use rustix::net::SendFlags;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::ports::Processes;
use crate::tcp;

/// Most packets that wait to be delivered late. More are dropped, as by a router.
const MAX_WAITING: usize = 4096;
/// Longest wait of a packet for its turn on a slow link. Instead of waiting longer, it is dropped.
const MAX_BACKLOG: Duration = Duration::from_millis(500);
/// Shortest and longest extra delay of a packet that others are to overtake.
const OVERTAKEN_BY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(30));
/// Most ports of a node for which a gate keeps a back, beside the one at which the node listens.
const MAX_FORWARDERS: usize = 8;
/// How long a gate drops the packets from a port that is no other node's, before it looks for the port's owner again.
const STRANGER_FOR: Duration = Duration::from_secs(1);
/// Size of each socket's buffers that the kernel is asked for, in bytes: bursts must not be lost here by accident.
const SOCKET_BUFFER: usize = 4 << 20;

/// What happens to packets in one direction. Chances are in thousandths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    /// Nothing comes through.
    pub(crate) cut: bool,
    /// Chance to vanish.
    pub(crate) loss: u64,
    /// Chance to come twice.
    pub(crate) duplicate: u64,
    /// Chance to have some bits flipped.
    pub(crate) flip: u64,
    /// Chance to be overtaken by others.
    pub(crate) reorder: u64,
    /// Every packet takes a time in this range.
    pub(crate) delay: Option<(Duration, Duration)>,
    /// Bytes per second.
    pub(crate) rate: Option<u64>,
}

/// What was done to packets, all directions together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Totals {
    pub(crate) delivered: u64,
    pub(crate) cut: u64,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    pub(crate) flipped: u64,
    pub(crate) overtaken: u64,
    pub(crate) delayed: u64,
    pub(crate) overflowed: u64,
}

#[derive(Debug, Default)]
struct Counters {
    delivered: AtomicU64,
    cut: AtomicU64,
    lost: AtomicU64,
    duplicated: AtomicU64,
    flipped: AtomicU64,
    overtaken: AtomicU64,
    delayed: AtomicU64,
    overflowed: AtomicU64,
}

/// One direction between two nodes.
#[derive(Debug, Default)]
struct Path {
    policy: Mutex<Policy>,
    counters: Counters,
}

impl Path {
    fn policy(&self) -> MutexGuard<'_, Policy> {
        self.policy.lock()
    }
}

/// The path from one node to another.
type Paths = BTreeMap<(NodeId, NodeId), Arc<Path>>;

/// All proxies. Dropping it stops them.
pub(crate) struct Network {
    paths: Paths,
    /// Whoever starts a node enters it here.
    pub(crate) processes: Processes,
    /// Address where the others reach each node.
    gates: BTreeMap<NodeId, SocketAddr>,
    /// There in place of the UDP proxies, if only TCP is to pass.
    pub(crate) tcp: Option<tcp::Gates>,
    _tasks: JoinSet<()>,
}

impl Network {
    /// Opens the sockets and begins to forward between nodes that listen at `nodes`.
    pub(crate) fn start(nodes: &BTreeMap<NodeId, SocketAddr>, seed: u64) -> Result<Network> {
        let pairs = nodes.keys().flat_map(|&from| nodes.keys().map(move |&to| (from, to)));
        let paths: Paths = pairs.filter(|(from, to)| from != to).map(|pair| (pair, Arc::default())).collect();
        let (processes, mut gates, mut tasks) = (Processes::default(), BTreeMap::new(), JoinSet::new());
        for (&node, &address) in nodes {
            let (socket, paths, processes) = (Arc::new(socket()?), paths.clone(), processes.clone());
            gates.insert(node, socket.local_addr()?);
            let gate = Gate {
                node,
                address,
                socket,
                paths,
                processes,
                seed,
                forwarders: BTreeMap::new(),
                strangers: BTreeMap::new(),
            };
            let mut directions = BTreeMap::new();
            for (&other, &source) in nodes.iter().filter(|(other, _)| **other != node) {
                directions.insert(source, gate.open_back(other, source, &mut tasks)?);
            }
            tasks.spawn(Inlet { socket: gate.socket.clone(), directions }.run(Some(gate)));
        }
        Ok(Network { paths, processes, gates, tcp: None, _tasks: tasks })
    }

    /// Like [`start`](Self::start), for a network that passes only TCP. It has no policies.
    pub(crate) fn over_tcp(nodes: &BTreeMap<NodeId, SocketAddr>) -> Result<Network> {
        let mut tasks = JoinSet::new();
        let tcp = tcp::Gates::start(nodes, &mut tasks)?;
        let gates = tcp.addresses();
        Ok(Network { paths: Paths::new(), processes: Processes::default(), gates, tcp: Some(tcp), _tasks: tasks })
    }

    /// The gate of a node, where the others reach it.
    pub(crate) fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.gates.get(&node).copied()
    }

    /// Changes the policies of the directions (from, to) that `of` picks; the others stay.
    pub(crate) fn change(&self, of: impl Fn(NodeId, NodeId) -> bool, change: impl Fn(&mut Policy)) {
        for (&(from, to), path) in &self.paths {
            if of(from, to) {
                change(&mut path.policy());
            }
        }
    }

    /// Everything comes through again.
    pub(crate) fn heal(&self) {
        self.change(|_, _| true, |policy| *policy = Policy::default());
    }

    /// What was done so far.
    pub(crate) fn totals(&self) -> Totals {
        let sum = |pick: fn(&Counters) -> &AtomicU64| {
            self.paths.values().map(|path| pick(&path.counters).load(Ordering::Relaxed)).sum()
        };
        Totals {
            delivered: sum(|c| &c.delivered),
            cut: sum(|c| &c.cut),
            lost: sum(|c| &c.lost),
            duplicated: sum(|c| &c.duplicated),
            flipped: sum(|c| &c.flipped),
            overtaken: sum(|c| &c.overtaken),
            delayed: sum(|c| &c.delayed),
            overflowed: sum(|c| &c.overflowed),
        }
    }
}

fn socket() -> Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).context("cannot open a UDP socket")?;
    socket.set_nonblocking(true)?;
    // The kernel may allow less; then a burst is lost now and then, which is what networks do.
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size(&socket, SOCKET_BUFFER);
    let _ = rustix::net::sockopt::set_socket_send_buffer_size(&socket, SOCKET_BUFFER);
    Ok(UdpSocket::from_std(socket)?)
}

/// The way to a node that listens at `address`.
struct Gate {
    node: NodeId,
    address: SocketAddr,
    socket: Arc<UdpSocket>,
    paths: Paths,
    processes: Processes,
    seed: u64,
    /// The addresses from which each node has forwarded, the oldest first, each with the task of its back. A node uses
    /// several at a time, since it asks a node that is to be added from a port of its own.
    forwarders: BTreeMap<NodeId, VecDeque<(SocketAddr, JoinSet<()>)>>,
    /// When each of these addresses was found to be no other node's. That search is too slow to be made for each packet: the
    /// gate would fall behind, and then get only packets from ports that are closed by now.
    strangers: BTreeMap<SocketAddr, Instant>,
}

impl Gate {
    /// Passes answers on to `source`, a port of `sender`. Returns the direction for the packets from there.
    fn open_back(&self, sender: NodeId, source: SocketAddr, tasks: &mut JoinSet<()>) -> Result<Direction> {
        let direction = |from: NodeId, to: NodeId, socket: &Arc<UdpSocket>, target| {
            let outlet = Outlet { socket: socket.clone(), target };
            Direction::new(self.paths[&(from, to)].clone(), outlet, Dice::new(self.seed, 1000 * from.0 + to.0))
        };
        let back = Arc::new(socket()?);
        let directions = [(self.address, direction(self.node, sender, &self.socket, source))].into();
        tasks.spawn(Inlet { socket: back.clone(), directions }.run(None));
        Ok(direction(sender, self.node, &back, self.address))
    }

    /// Adds `source` to `directions` if it belongs to another node. That node's oldest address may have to give way.
    fn admit(&mut self, source: SocketAddr, directions: &mut BTreeMap<SocketAddr, Direction>) {
        self.strangers.retain(|_, since| since.elapsed() < STRANGER_FOR);
        if self.strangers.contains_key(&source) {
            return;
        }
        let mut task = JoinSet::new();
        if let Some(sender) = self.processes.owner(source.port()).filter(|sender| *sender != self.node)
            && let Ok(direction) = self.open_back(sender, source, &mut task)
        {
            let forwarders = self.forwarders.entry(sender).or_default();
            forwarders.push_back((source, task));
            if forwarders.len() > MAX_FORWARDERS
                && let Some((oldest, _)) = forwarders.pop_front()
            {
                directions.remove(&oldest);
            }
            directions.insert(source, direction);
        } else {
            self.strangers.insert(source, Instant::now());
        }
    }
}

/// Where the packets of a direction leave: through this socket, for this node.
struct Outlet {
    socket: Arc<UdpSocket>,
    target: SocketAddr,
}

/// A socket at which packets arrive, and the direction to which each sender's packets belong.
struct Inlet {
    socket: Arc<UdpSocket>,
    directions: BTreeMap<SocketAddr, Direction>,
}

impl Inlet {
    async fn run(mut self, mut gate: Option<Gate>) {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let due = self.directions.values().filter_map(Direction::due).min();
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    self.directions.values_mut().for_each(Direction::deliver_due);
                }
                received = self.socket.recv_from(&mut buffer) => {
                    // Packets of other senders are ignored, and an error on UDP concerns one packet.
                    let Ok((len, from)) = received else { continue };
                    if let Some(gate) = gate.as_mut().filter(|_| !self.directions.contains_key(&from)) {
                        gate.admit(from, &mut self.directions);
                    }
                    if let Some(direction) = self.directions.get_mut(&from) {
                        direction.take(&mut buffer[..len]);
                    }
                }
            }
        }
    }
}

/// What happens to packets on their way from one node to another.
struct Direction {
    path: Arc<Path>,
    outlet: Outlet,
    dice: Dice,
    /// Packets to be delivered later, in the order of their time; the number keeps those of the same moment apart.
    waiting: BTreeMap<(Instant, u64), Vec<u8>>,
    number: u64,
    /// When a slow link has sent everything that it took so far.
    busy_until: Instant,
}

impl Direction {
    fn new(path: Arc<Path>, outlet: Outlet, dice: Dice) -> Direction {
        Direction { path, outlet, dice, waiting: BTreeMap::new(), number: 0, busy_until: Instant::now() }
    }

    /// When the next packet is to be delivered that waits.
    fn due(&self) -> Option<Instant> {
        self.waiting.first_key_value().map(|((at, _), _)| *at)
    }

    /// Applies the policy to a packet: it is dropped, sent, or has to wait.
    fn take(&mut self, packet: &mut [u8]) {
        let policy = *self.path.policy();
        let path = self.path.clone();
        let count = |counter: &AtomicU64| {
            counter.fetch_add(1, Ordering::Relaxed);
        };
        if policy.cut {
            return count(&path.counters.cut);
        }
        if self.dice.chance(policy.loss, 1000) {
            return count(&path.counters.lost);
        }
        let copies = if self.dice.chance(policy.duplicate, 1000) { 2 } else { 1 };
        if copies > 1 {
            count(&path.counters.duplicated);
        }
        if self.dice.chance(policy.flip, 1000) && !packet.is_empty() {
            count(&path.counters.flipped);
            for _ in 0..self.dice.between(1, 4) {
                packet[self.dice.pick(packet.len())] ^= 1 << self.dice.between(0, 7);
            }
        }
        for _ in 0..copies {
            match self.delay(&policy, packet.len()) {
                None => count(&path.counters.overflowed),
                Some(Duration::ZERO) => self.send(packet),
                Some(_) if self.waiting.len() >= MAX_WAITING => count(&path.counters.overflowed),
                Some(wait) => {
                    self.number += 1;
                    self.waiting.insert((Instant::now() + wait, self.number), packet.to_vec());
                }
            }
        }
    }

    /// How long a packet takes; `None` if the link cannot take it.
    fn delay(&mut self, policy: &Policy, len: usize) -> Option<Duration> {
        let counters = &self.path.counters;
        let mut wait = Duration::ZERO;
        if let Some((low, high)) = policy.delay {
            counters.delayed.fetch_add(1, Ordering::Relaxed);
            wait += self.dice.time(low, high);
        }
        if self.dice.chance(policy.reorder, 1000) {
            counters.overtaken.fetch_add(1, Ordering::Relaxed);
            wait += self.dice.time(OVERTAKEN_BY.0, OVERTAKEN_BY.1);
        }
        if let Some(rate) = policy.rate {
            let now = Instant::now();
            let begin = self.busy_until.max(now);
            if begin - now > MAX_BACKLOG {
                return None;
            }
            self.busy_until = begin + Duration::from_secs_f64(len as f64 / rate.max(1) as f64);
            wait += self.busy_until - now;
        }
        Some(wait)
    }

    fn deliver_due(&mut self) {
        let now = Instant::now();
        while let Some(entry) = self.waiting.first_entry().filter(|entry| entry.key().0 <= now) {
            let packet = entry.remove();
            self.send(&packet);
        }
    }

    fn send(&self, packet: &[u8]) {
        // A full buffer loses the packet, as a network may.
        // Not through Tokio, which would drop it until it has seen that a new socket is writable.
        if rustix::net::sendto(&self.outlet.socket, packet, SendFlags::empty(), &self.outlet.target).is_ok() {
            self.path.counters.delivered.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    /// Sends 200 packets from A to B through a network with this policy for the direction. Returns what arrives, and
    /// the totals.
    async fn seen(change: impl Fn(&mut Policy)) -> (Vec<Vec<u8>>, Totals) {
        let (a, b) = (socket().unwrap(), socket().unwrap());
        let nodes = [(A, a.local_addr().unwrap()), (B, b.local_addr().unwrap())].into();
        let network = Network::start(&nodes, 7).unwrap();
        let mut buffer = [0; 200];
        a.send_to(b"first", network.address(B).unwrap()).await.unwrap();
        let (_, lower) = tokio::time::timeout(Duration::from_secs(5), b.recv_from(&mut buffer)).await.unwrap().unwrap();
        network.change(|from, to| (from, to) == (A, B), change);
        for i in 0..200u8 {
            a.send_to(&[i; 100], network.address(B).unwrap()).await.unwrap();
            tokio::time::sleep(Duration::from_micros(100)).await;
        }
        let mut packets = Vec::new();
        // It is over when each of these packets, and the first one, was delivered or dropped.
        let (begin, silence) = (Instant::now(), Duration::from_millis(600));
        let is_over = |t: Totals| t.cut + t.lost + t.overflowed + t.delivered > 200 + t.duplicated;
        loop {
            match tokio::time::timeout(silence, b.recv_from(&mut buffer)).await {
                Ok(received) => {
                    let (len, from) = received.unwrap();
                    assert_eq!(from, lower, "always the same");
                    packets.push(buffer[..len].to_vec());
                }
                Err(_) if is_over(network.totals()) || begin.elapsed() > Duration::from_secs(20) => break,
                Err(_) => {}
            }
        }
        // The policy does not affect the other direction.
        b.send_to(b"back", lower).await.unwrap();
        let (len, from) =
            tokio::time::timeout(Duration::from_secs(5), a.recv_from(&mut buffer)).await.unwrap().unwrap();
        assert_eq!((&buffer[..len], from), (&b"back"[..], network.address(B).unwrap()), "from where it was sent to");
        (packets, network.totals())
    }

    #[tokio::test]
    async fn a_gate_is_for_all_and_strangers_do_not_come_in() {
        let nodes = [socket().unwrap(), socket().unwrap(), socket().unwrap()];
        let addresses = (1..).map(NodeId).zip(nodes.iter().map(|node| node.local_addr().unwrap())).collect();
        let network = Network::start(&addresses, 7).unwrap();
        let gate = network.address(NodeId(3)).unwrap();
        let stranger = socket().unwrap();
        stranger.send_to(b"0", gate).await.unwrap();
        let mut backs = Vec::new();
        for name in [b"1", b"2"] {
            let (sender, mut buffer) = (&nodes[usize::from(name[0] - b'1')], [0; 9]);
            sender.send_to(name, gate).await.unwrap();
            let received = tokio::time::timeout(Duration::from_secs(5), nodes[2].recv_from(&mut buffer)).await;
            let (len, from) = received.unwrap().unwrap();
            assert_eq!(&buffer[..len], name);
            backs.push(from);
        }
        assert_ne!(backs[0], backs[1], "the senders can be told apart");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn what_a_node_forwards_has_the_policies_of_that_node() {
        let [a, b, forwarder] = [socket().unwrap(), socket().unwrap(), socket().unwrap()];
        let nodes = [(A, a.local_addr().unwrap()), (B, b.local_addr().unwrap())].into();
        let network = Network::start(&nodes, 7).unwrap();
        network.processes.insert(B, std::process::id());
        network.change(|from, _| from == B, |policy| policy.duplicate = 1000);
        let (gate, mut buffer) = (network.address(A).unwrap(), [0; 9]);
        let exchange = async {
            forwarder.send_to(b"write", gate).await.unwrap();
            let (_, back) = a.recv_from(&mut buffer).await.unwrap();
            a.send_to(b"done", back).await.unwrap();
            forwarder.recv_from(&mut buffer).await.unwrap()
        };
        assert_eq!(tokio::time::timeout(Duration::from_secs(20), exchange).await.unwrap(), (4, gate));
        assert_eq!(network.totals().duplicated, 1, "the request, and not the answer");
    }

    #[tokio::test]
    async fn a_node_forwards_from_several_ports_at_a_time() {
        let [a, b, first, second] = [(); 4].map(|()| socket().unwrap());
        let nodes = [(A, a.local_addr().unwrap()), (B, b.local_addr().unwrap())].into();
        let network = Network::start(&nodes, 7).unwrap();
        network.processes.insert(B, std::process::id());
        let back_of = async |forwarder: &UdpSocket| {
            forwarder.send_to(b"ask", network.address(A).unwrap()).await.unwrap();
            tokio::time::timeout(Duration::from_secs(20), a.recv_from(&mut [0; 9])).await.unwrap().unwrap().1
        };
        let backs = [back_of(&first).await, back_of(&second).await];
        assert_ne!(backs[0], backs[1]);
        assert_eq!([back_of(&first).await, back_of(&second).await], backs);
    }

    #[tokio::test]
    async fn without_a_policy_all_packets_pass_in_order() {
        let (packets, totals) = seen(|_| {}).await;
        assert!(packets.iter().enumerate().all(|(i, packet)| *packet == [i as u8; 100]), "in order");
        assert_eq!((packets.len(), totals.delivered), (200, 202), "and one before, and one after");
    }

    #[tokio::test]
    async fn each_policy_does_what_it_says_and_counts() {
        let (packets, totals) = seen(|policy| policy.cut = true).await;
        assert_eq!((packets.len(), totals.cut), (0, 200));
        let (packets, totals) = seen(|policy| policy.loss = 300).await;
        assert!((20..=100).contains(&totals.lost) && packets.len() as u64 == 200 - totals.lost, "{totals:?}");
        let (packets, totals) = seen(|policy| policy.duplicate = 300).await;
        assert!(totals.duplicated > 20 && packets.len() as u64 == 200 + totals.duplicated, "{totals:?}");
        let (packets, totals) = seen(|policy| policy.flip = 300).await;
        let damaged = packets.iter().filter(|packet| packet.iter().any(|byte| *byte != packet[50])).count();
        assert!(totals.flipped > 20 && damaged as u64 > totals.flipped / 2, "{totals:?}");
        let (packets, totals) = seen(|policy| policy.reorder = 300).await;
        assert!(totals.overtaken > 20 && packets.len() == 200 && !packets.is_sorted(), "{totals:?}");
    }

    #[tokio::test]
    async fn a_slow_link_takes_its_time_and_drops_what_is_too_much() {
        let begin = Instant::now();
        // 20 kB in all, which would take 20 s at this rate. Packets that would wait for more than half a second are
        // dropped.
        let (packets, totals) = seen(|policy| policy.rate = Some(1_000)).await;
        assert!(begin.elapsed() > Duration::from_millis(450), "{:?}", begin.elapsed());
        assert!(packets.len() < 200 && totals.overflowed > 0, "{totals:?}");
    }

    #[tokio::test]
    async fn delay_delays() {
        let begin = Instant::now();
        let late = Duration::from_millis(300);
        let (packets, totals) = seen(|policy| policy.delay = Some((late, late))).await;
        assert!(begin.elapsed() >= late && packets.len() == 200 && totals.delayed == 200, "{totals:?}");
    }
}
