//! The rounds of a run. In each, one node, the *mover*, has copies moved, and a fault strikes while they move.
//!
//! A round begins when all copies are where the map says. So a wipe never takes a second copy of a shard.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use futures_util::future::try_join_all;
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use tokio::time::{sleep, timeout};

use super::nodes::{IDS, NODES, Nodes};
use super::orders::{COPIES, Map, Order, Unmet};
use crate::arena::Notes;
use crate::deck::Deck;
use crate::journal::{Journal, human};

const MOVED: &str = "copy moved";
const RETURNED: &str = "copy returned";
const DRAINED: &str = "node drained";
const WIPED: &str = "node wiped";
const KILLED: &str = "kill -9";
const MOVER_KILLED: &str = "mover killed in mid-move";
const CUT: &str = "cut off";
/// A run proves nothing unless each of these has happened. No name is the beginning of another.
pub(crate) const REQUIRED: [&str; 7] = [MOVED, RETURNED, DRAINED, WIPED, KILLED, MOVER_KILLED, CUT];

/// A run goes on beyond its length until it has had all that is required, but only up to this many rounds.
const MOST_ROUNDS_OVERTIME: u64 = 16;
/// Copies that are moved together, each of another shard.
const MOVES: usize = 8;
/// A fault waits this long for the map to show a move, and then strikes within the second time.
const MOVE_SEEN_WITHIN: Duration = Duration::from_secs(3);
const STRIKES_WITHIN: Duration = Duration::from_millis(100);
const FAULT_LASTS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(1500));

#[derive(Clone, Copy, Debug)]
enum Deed {
    /// Each move is asked for once. It must end even if the mover does not live to see it.
    Moves,
    /// Each copy goes back at once: when it has arrived, or while it is still on its way.
    Returns,
    /// A node is drained, and gets copies again from a balance.
    Drain,
    /// A node loses its disk, and comes back with an empty one.
    Wipe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    KillMover,
    /// One node, two, or all.
    Kill,
    /// One node or two, in both directions.
    Cut,
    /// One node hears the others, but they do not hear it.
    CutOneWay,
}

#[derive(Clone, Copy)]
struct Move {
    shard: u32,
    from: u64,
    to: u64,
}

impl Move {
    fn order(self) -> Order {
        Order::Move { shard: self.shard, from: self.from, to: self.to }
    }

    fn back(self) -> Move {
        Move { from: self.to, to: self.from, ..self }
    }
}

struct Round<'a> {
    nodes: &'a Nodes<'a>,
    journal: &'a Journal,
    notes: &'a RefCell<Notes>,
    mover: u64,
    /// Whether the mover has answered all orders of the round.
    is_done: Cell<bool>,
}

/// Plays rounds for `length`. Afterwards no fault is left, and the copies are where the map says.
pub(super) async fn play(
    nodes: &Nodes<'_>,
    journal: &Journal,
    notes: &RefCell<Notes>,
    seed: u64,
    length: Duration,
) -> Result<()> {
    let mut deeds = Deck::new(&[Deed::Moves, Deed::Returns, Deed::Drain, Deed::Wipe]);
    let mut faults = Deck::new(&[Fault::KillMover, Fault::Kill, Fault::Cut, Fault::CutOneWay]);
    let mut dice = Dice::new(seed, 2);
    let mut map = nodes.settle().await?;
    let begin = Instant::now();
    for number in 0.. {
        if begin.elapsed() >= length && (has_all(&notes.borrow()) || number >= MOST_ROUNDS_OVERTIME) {
            break;
        }
        let (deed, fault) = (deeds.deal(&mut dice), faults.deal(&mut dice));
        let round = Round { nodes, journal, notes, mover: dice.between(1, NODES), is_done: Cell::new(false) };
        journal.say(&format!("round {number}: {deed:?} at node {}, with {fault:?}", round.mover));
        let (deed_dice, fault_dice) = (Dice::new(dice.number(), 0), Dice::new(dice.number(), 0));
        tokio::try_join!(round.act(deed, &map, deed_dice), round.strike(fault, fault_dice))?;
        map = nodes.settle().await?;
    }
    Ok(())
}

fn has_all(notes: &Notes) -> bool {
    REQUIRED.iter().all(|kind| notes.faults.contains_key(*kind) || notes.deeds.contains_key(*kind))
}

impl Round<'_> {
    async fn act(&self, deed: Deed, map: &Map, mut dice: Dice) -> Result<()> {
        let other = choose(IDS.filter(|id| *id != self.mover), 1, &mut dice)[0];
        match deed {
            Deed::Moves => self.move_copies(&plan_moves(map, &mut dice)).await?,
            Deed::Returns => {
                let moves = plan_moves(map, &mut dice).into_iter().enumerate();
                let returns = moves.map(|(place, planned)| {
                    let turns_after = dice.time(Duration::ZERO, 3 * STRIKES_WITHIN);
                    self.move_and_return(planned, (place % 2 == 1).then_some(turns_after))
                });
                try_join_all(returns).await?;
            }
            Deed::Drain => self.drain(dice.between(1, NODES)).await?,
            Deed::Wipe => self.wipe(other, &mut dice).await?,
        }
        self.is_done.set(true);
        Ok(())
    }

    async fn move_copies(&self, moves: &[Move]) -> Result<()> {
        let ask = async |planned: &Move| match self.nodes.give(self.mover, &planned.order()).await {
            Ok(()) => Ok(true),
            Err(Unmet::Unsent | Unmet::ForNow(_)) => Ok(false),
            Err(Unmet::ForGood(why)) => bail!("{:?} fails: {why}", planned.order()),
        };
        let acknowledged = try_join_all(moves.iter().map(ask)).await?;
        self.is_done.set(true);
        let map = self.nodes.settle().await?;
        for (Move { shard, from, to }, is_acknowledged) in moves.iter().zip(acknowledged) {
            let nodes = &map.wanted[shard];
            if nodes.contains(to) && !nodes.contains(from) {
                self.notes.borrow_mut().deed(MOVED);
            } else if is_acknowledged {
                bail!("shard {shard} is on the nodes {nodes:?}, after its move from {from} to {to} was acknowledged");
            }
        }
        Ok(())
    }

    async fn move_and_return(&self, planned: Move, turns_after: Option<Duration>) -> Result<()> {
        let Some(pause) = turns_after else {
            self.order(planned.order()).await?;
            self.notes.borrow_mut().deed(MOVED);
            self.order(planned.back().order()).await?;
            self.notes.borrow_mut().deed(RETURNED);
            return Ok(());
        };
        let (there, back) = (planned.order(), planned.back().order());
        let overtake = async {
            sleep(pause).await;
            self.nodes.give::<()>(self.mover, &back).await
        };
        // Either move may overtake the other, which is then refused. The map decides where the copy must end up.
        let _ = tokio::join!(self.nodes.give::<()>(self.mover, &there), overtake);
        Ok(())
    }

    async fn drain(&self, node: u64) -> Result<()> {
        self.journal.say(&format!("draining node {node}"));
        self.order(Order::Drain(node)).await?;
        let map: Map = self.nodes.insist(self.mover, Order::Map).await?;
        if let Some((shard, _)) = map.wanted.iter().find(|(_, nodes)| nodes.contains(&node)) {
            bail!("node {node} is drained, but the map wants shard {shard} there");
        }
        self.notes.borrow_mut().deed(DRAINED);
        self.order(Order::Undrain(node)).await?;
        self.order(Order::Balance).await
    }

    async fn wipe(&self, node: u64, dice: &mut Dice) -> Result<()> {
        let address = self.nodes.gates[&node];
        let orders = if dice.chance(1, 2) {
            vec![Order::ReplaceNode(node, address)]
        } else {
            vec![Order::RemoveNode(node), Order::AddNode(node, address), Order::Balance]
        };
        self.journal.say(&format!("wiping node {node}, and then: {orders:?}"));
        self.nodes.wipe(node)?;
        for order in orders {
            self.order(order).await?;
        }
        self.notes.borrow_mut().deed(WIPED);
        Ok(())
    }

    async fn order(&self, order: Order) -> Result<()> {
        self.nodes.insist(self.mover, order).await
    }

    async fn strike(&self, fault: Fault, mut dice: Dice) -> Result<()> {
        let has_begun = timeout(MOVE_SEEN_WITHIN, self.wait_for_a_move()).await.is_ok();
        sleep(dice.time(Duration::ZERO, STRIKES_WITHIN)).await;
        let victims = match fault {
            Fault::KillMover => vec![self.mover],
            Fault::Kill => choose(IDS, [1, 2, 2, NODES as usize][dice.pick(4)], &mut dice),
            Fault::Cut => choose(IDS, 1 + dice.pick(2), &mut dice),
            Fault::CutOneWay => choose(IDS, 1, &mut dice),
        };
        let lasts = dice.time(FAULT_LASTS.0, FAULT_LASTS.1);
        self.journal.say(&format!("{fault:?}: nodes {victims:?}, for {}", human(lasts)));
        if matches!(fault, Fault::Cut | Fault::CutOneWay) {
            let is_victim = |node: NodeId| victims.contains(&node.0);
            let is_cut = |from, to| is_victim(from) || is_victim(to) && fault == Fault::Cut;
            self.nodes.network.change(is_cut, |policy| policy.cut = true);
            self.notes.borrow_mut().count(CUT);
            sleep(lasts).await;
            self.nodes.network.heal();
            return Ok(());
        }
        victims.iter().try_for_each(|id| self.nodes.kill(*id))?;
        self.notes.borrow_mut().count(KILLED);
        if has_begun && !self.is_done.get() && victims.contains(&self.mover) {
            self.notes.borrow_mut().count(MOVER_KILLED);
        }
        sleep(lasts).await;
        victims.iter().try_for_each(|id| self.nodes.start(*id))
    }

    async fn wait_for_a_move(&self) {
        while !self.nodes.give(self.mover, &Order::Map).await.is_ok_and(|map: Map| !map.moving.is_empty()) {
            sleep(STRIKES_WITHIN / 5).await;
        }
    }
}

fn plan_moves(map: &Map, dice: &mut Dice) -> Vec<Move> {
    let plan = |(shard, nodes): (&u32, &Vec<u64>)| {
        let to = choose(IDS.filter(|id| !nodes.contains(id)), 1, dice)[0];
        Move { shard: *shard, from: nodes[dice.pick(COPIES)], to }
    };
    let moves: Vec<Move> = map.wanted.iter().map(plan).collect();
    choose(moves, MOVES, dice)
}

/// `count` different ones of the `candidates`, of which there must be enough.
fn choose<T>(candidates: impl IntoIterator<Item = T>, count: usize, dice: &mut Dice) -> Vec<T> {
    let mut left: Vec<T> = candidates.into_iter().collect();
    (0..count).map(|_| left.swap_remove(dice.pick(left.len()))).collect()
}
