//! The scenario `tcp`: the nodes reach each other only through TCP proxies, whose connections are cut or hang.
//!
//! Each node has a *gate*, as in [`proxy`](crate::proxy). Nothing answers UDP there, so every link begins with the
//! fallback. A caller states the port at which it listens, and may be dialled there. So the gate replaces that port by
//! the port of the caller's gate.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::arena::{Arena, RECOVERY_WITHIN};
use crate::deck::Deck;
use crate::journal::human;

/// Bytes of a caller's preface before its port.
const BEFORE_PORT: usize = 10;

/// What happens to the bytes of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Passes,
    /// They wait, and the connection stays open.
    Hangs,
    Cut,
}

/// A connection between two nodes.
struct Passage {
    ends: [NodeId; 2],
    flow: watch::Sender<Flow>,
}

#[derive(Default)]
struct State {
    passages: Vec<Passage>,
    /// New connections of this node hang from the beginning.
    stalled: Option<NodeId>,
    made: u64,
}

/// Where a node listens, and its gate.
#[derive(Clone, Copy)]
struct Place {
    own: SocketAddr,
    gate: SocketAddr,
}

/// The proxies of all nodes. Clones share them.
#[derive(Clone)]
pub(crate) struct Gates {
    places: Arc<BTreeMap<NodeId, Place>>,
    state: Arc<Mutex<State>>,
}

impl Gates {
    /// Opens a gate for each of the nodes that listen at `nodes`.
    pub(crate) fn start(nodes: &BTreeMap<NodeId, SocketAddr>, tasks: &mut JoinSet<()>) -> Result<Gates> {
        let place = |(&node, &own)| Ok((node, Place { own, gate: xtask_cluster::free_tcp_address()? }));
        let gates = Gates { places: Arc::new(nodes.iter().map(place).collect::<Result<_>>()?), state: Arc::default() };
        for (node, gate) in gates.addresses() {
            let listener = std::net::TcpListener::bind(gate).context("cannot open a TCP socket")?;
            listener.set_nonblocking(true)?;
            tasks.spawn(gates.clone().accept(node, TcpListener::from_std(listener)?));
        }
        Ok(gates)
    }

    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, SocketAddr> {
        self.places.iter().map(|(node, place)| (*node, place.gate)).collect()
    }

    async fn accept(self, node: NodeId, listener: TcpListener) {
        let mut carriers = JoinSet::new();
        while let Ok((caller, _)) = listener.accept().await {
            carriers.spawn(self.clone().carry(node, caller));
            // Errors are those of nodes that were killed, or have given up.
            while carriers.try_join_next().is_some() {}
        }
    }

    async fn carry(self, node: NodeId, mut caller: TcpStream) -> io::Result<()> {
        let mut magic = [0; BEFORE_PORT];
        caller.read_exact(&mut magic).await?;
        let port = caller.read_u16_le().await?;
        // Clients have the nodes' own addresses.
        let Some((&from, place)) = self.places.iter().find(|(_, place)| place.own.port() == port) else {
            return Ok(());
        };
        let mut called = TcpStream::connect(self.places[&node].own).await?;
        caller.set_nodelay(true)?;
        called.set_nodelay(true)?;
        called.write_all(&[&magic[..], &place.gate.port().to_le_bytes()].concat()).await?;
        let mut flow = self.add([from, node]);
        let mut copy = std::pin::pin!(copy_bidirectional(&mut caller, &mut called));
        loop {
            let now = *flow.borrow_and_update();
            if now == Flow::Cut {
                return Ok(());
            }
            tokio::select! {
                copied = &mut copy, if now == Flow::Passes => return copied.map(drop),
                changed = flow.changed() => changed.map_err(io::Error::other)?,
            }
        }
    }

    fn add(&self, ends: [NodeId; 2]) -> watch::Receiver<Flow> {
        let mut state = self.state.lock();
        let hangs = state.stalled.is_some_and(|node| ends.contains(&node));
        let (flow, receiver) = watch::channel(if hangs { Flow::Hangs } else { Flow::Passes });
        state.passages.retain(|passage| !passage.flow.is_closed());
        state.passages.push(Passage { ends, flow });
        state.made += 1;
        receiver
    }

    /// Changes the open connections of `node`, and returns their number.
    fn set(&self, node: NodeId, flow: Flow) -> usize {
        let state = self.state.lock();
        let own = state.passages.iter().filter(|passage| passage.ends.contains(&node));
        own.filter(|passage| passage.flow.send(flow).is_ok()).count()
    }
}

/// What is done to the connections of one node.
#[derive(Clone, Copy)]
enum Fault {
    Cut,
    /// They hang until the nodes have given them up. New ones work.
    Hang,
    /// Old and new ones hang for a while, and then deliver what has waited.
    Stall,
    Kill,
}

impl Fault {
    const ALL: [Fault; 4] = [Fault::Cut, Fault::Hang, Fault::Stall, Fault::Kill];

    fn name(self) -> &'static str {
        match self {
            Fault::Cut => "TCP cut",
            Fault::Hang => "TCP hangs",
            Fault::Stall => "TCP stalls",
            Fault::Kill => "kill -9",
        }
    }
}

/// Waits until every node says that its links to all others use TCP.
async fn all_linked(arena: &Arena) -> Result<()> {
    let (ids, end) = (arena.cluster.ids(), Instant::now() + RECOVERY_WITHIN);
    let is_linked = |id: &NodeId| {
        let Some(status) = arena.monitor.status(*id) else { return false };
        ids.iter().all(|peer| peer == id || status.metrics.get(&format!("net.over_tcp.{peer}")) == Some(&1))
    };
    arena.monitor.forget();
    while !ids.iter().all(is_linked) {
        ensure!(Instant::now() < end, "not all nodes are linked over TCP: {}", arena.monitor.describe());
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// One fault after the other for the time `length`, and each kind at least once.
pub(crate) async fn run(arena: &mut Arena, length: Duration) -> Result<()> {
    let gates = arena.network.tcp.clone().context("the network has no TCP proxies")?;
    let (mut dice, mut deck) = (Dice::new(arena.seed(), 7), Deck::new(&Fault::ALL));
    let (ids, end) = (arena.cluster.ids(), Instant::now() + length);
    let (mut faults, mut hit) = (0, 0);
    while faults < Fault::ALL.len() || Instant::now() < end {
        all_linked(arena).await?;
        let leader = arena.monitor.leader().filter(|_| dice.chance(1, 2));
        let (node, fault) = (leader.unwrap_or(ids[dice.pick(ids.len())]), deck.deal(&mut dice));
        let lasts = dice.time(Duration::from_millis(300), Duration::from_secs(5));
        arena.journal.say(&format!("{} at node {node}, then {} until the next step", fault.name(), human(lasts)));
        arena.notes.count(fault.name());
        faults += 1;
        match fault {
            Fault::Cut => hit += gates.set(node, Flow::Cut),
            Fault::Hang => hit += gates.set(node, Flow::Hangs),
            Fault::Stall => {
                gates.state.lock().stalled = Some(node);
                hit += gates.set(node, Flow::Hangs);
            }
            Fault::Kill => arena.cluster.kill(node)?,
        }
        sleep(lasts).await;
        if gates.state.lock().stalled.take().is_some() {
            gates.set(node, Flow::Passes);
        }
        arena.restart_stopped()?;
        arena.cluster.start_all()?;
        arena.load.next_write(RECOVERY_WITHIN).await?;
    }
    all_linked(arena).await?;
    ensure!(hit > 0, "no fault has met a connection, which proves nothing");
    let made = gates.state.lock().made;
    arena.notes.figures.push(format!("TCP connections between nodes: {made} made, {hit} cut or held up"));
    Ok(())
}
