//! The rounds in which one node, the *mover*, has copies moved, and a fault strikes while they move.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::try_join_all;
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use tokio::time::{sleep, timeout};

use super::nodes::{IDS, NODES};
use super::orders::{COPIES, Map, Order, Unmet};
use super::placement::settle;
use super::rounds::{Stage, choose};
use crate::journal::human;

pub(super) const MOVED: &str = "copy moved";
pub(super) const RETURNED: &str = "copy returned";
pub(super) const DRAINED: &str = "node drained";
pub(super) const WIPED: &str = "node wiped";
pub(super) const KILLED: &str = "kill -9";
pub(super) const MOVER_KILLED: &str = "mover killed in mid-move";
pub(super) const CUT: &str = "cut off";
pub(super) const LINKS_CUT: &str = "links cut in mid-move";

/// Copies that are moved together, each of another shard.
const MOVES: usize = 8;
/// A fault waits this long for the map to show a move, and then strikes within the second time.
const MOVE_SEEN_WITHIN: Duration = Duration::from_secs(3);
const STRIKES_WITHIN: Duration = Duration::from_millis(100);
const FAULT_LASTS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(1500));

#[derive(Clone, Copy, Debug)]
pub(super) enum Deed {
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
pub(super) enum Fault {
    KillMover,
    /// One node, two, or all.
    Kill,
    /// One node or two, in both directions.
    Cut,
    /// One node hears the others, but they do not hear it.
    CutOneWay,
    /// Up to three links, each in both directions.
    CutLinks,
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
    stage: Stage<'a>,
    mover: u64,
    /// Whether the mover has answered all orders of the round.
    is_done: Cell<bool>,
}

/// Plays one round. Afterwards no fault is left.
pub(super) async fn play(stage: Stage<'_>, deed: Deed, fault: Fault, map: &Map, mut dice: Dice) -> Result<()> {
    let round = Round { stage, mover: dice.between(1, NODES), is_done: Cell::new(false) };
    stage.say(&format!("the mover is node {}", round.mover));
    let (deed_dice, fault_dice) = (Dice::new(dice.number(), 0), Dice::new(dice.number(), 0));
    tokio::try_join!(round.act(deed, map, deed_dice), round.strike(fault, fault_dice)).map(drop)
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
        let ask = async |planned: &Move| match self.stage.nodes.give(self.mover, &planned.order()).await {
            Ok(()) => Ok(true),
            Err(Unmet::Unsent | Unmet::ForNow(_)) => Ok(false),
            Err(Unmet::Refused(why) | Unmet::ForGood(why)) => bail!("{:?} fails: {why}", planned.order()),
        };
        let acknowledged = try_join_all(moves.iter().map(ask)).await?;
        self.is_done.set(true);
        let map = settle(self.stage.nodes).await?;
        for (Move { shard, from, to }, is_acknowledged) in moves.iter().zip(acknowledged) {
            let nodes = &map.wanted[shard];
            if nodes.contains(to) && !nodes.contains(from) {
                self.stage.deed(MOVED);
            } else if is_acknowledged {
                bail!("shard {shard} is on the nodes {nodes:?}, after its move from {from} to {to} was acknowledged");
            }
        }
        Ok(())
    }

    async fn move_and_return(&self, planned: Move, turns_after: Option<Duration>) -> Result<()> {
        let Some(pause) = turns_after else {
            self.order(planned.order()).await?;
            self.stage.deed(MOVED);
            self.order(planned.back().order()).await?;
            self.stage.deed(RETURNED);
            return Ok(());
        };
        let (there, back) = (planned.order(), planned.back().order());
        let overtake = async {
            sleep(pause).await;
            self.stage.nodes.give::<()>(self.mover, &back).await
        };
        // Either move may overtake the other, which is then refused. The map decides where the copy must end up.
        let _ = tokio::join!(self.stage.nodes.give::<()>(self.mover, &there), overtake);
        Ok(())
    }

    async fn drain(&self, node: u64) -> Result<()> {
        self.stage.say(&format!("draining node {node}"));
        self.order(Order::Drain(node)).await?;
        let map: Map = self.stage.nodes.insist(self.mover, Order::Map).await?;
        if let Some((shard, _)) = map.wanted.iter().find(|(_, nodes)| nodes.contains(&node)) {
            bail!("node {node} is drained, but the map wants shard {shard} there");
        }
        self.stage.deed(DRAINED);
        self.order(Order::Undrain(node)).await?;
        self.order(Order::Balance).await
    }

    async fn wipe(&self, node: u64, dice: &mut Dice) -> Result<()> {
        let address = self.stage.nodes.gates[&node];
        let orders = if dice.chance(1, 2) {
            vec![Order::ReplaceNode(node, address)]
        } else {
            vec![Order::RemoveNode(node), Order::AddNode(node, address), Order::Balance]
        };
        self.stage.say(&format!("wiping node {node}, and then: {orders:?}"));
        self.stage.nodes.wipe(node)?;
        self.stage.nodes.start(node)?;
        for order in orders {
            self.order(order).await?;
        }
        self.stage.deed(WIPED);
        Ok(())
    }

    async fn order(&self, order: Order) -> Result<()> {
        self.stage.nodes.insist(self.mover, order).await
    }

    async fn strike(&self, fault: Fault, mut dice: Dice) -> Result<()> {
        let has_begun = timeout(MOVE_SEEN_WITHIN, self.wait_for_a_move()).await.is_ok();
        sleep(dice.time(Duration::ZERO, STRIKES_WITHIN)).await;
        let lasts = dice.time(FAULT_LASTS.0, FAULT_LASTS.1);
        let victims = match fault {
            Fault::CutLinks => {
                self.cut_links(lasts, has_begun, dice).await;
                return Ok(());
            }
            Fault::KillMover => vec![self.mover],
            Fault::Kill => choose(IDS, [1, 2, 2, NODES as usize][dice.pick(4)], &mut dice),
            Fault::Cut => choose(IDS, 1 + dice.pick(2), &mut dice),
            Fault::CutOneWay => choose(IDS, 1, &mut dice),
        };
        self.stage.say(&format!("{fault:?}: nodes {victims:?}, for {}", human(lasts)));
        if matches!(fault, Fault::Cut | Fault::CutOneWay) {
            let is_victim = |node: NodeId| victims.contains(&node.0);
            let is_cut = |from, to| is_victim(from) || is_victim(to) && fault == Fault::Cut;
            self.stage.nodes.network.change(is_cut, |policy| policy.cut = true);
            self.stage.fault(CUT);
            sleep(lasts).await;
            self.stage.nodes.network.heal();
            return Ok(());
        }
        victims.iter().try_for_each(|id| self.stage.nodes.kill(*id))?;
        self.stage.fault(KILLED);
        if has_begun && !self.is_done.get() && victims.contains(&self.mover) {
            self.stage.fault(MOVER_KILLED);
        }
        sleep(lasts).await;
        victims.iter().try_for_each(|id| self.stage.nodes.start(*id))
    }

    async fn cut_links(&self, lasts: Duration, has_begun: bool, mut dice: Dice) {
        let pairs = IDS.flat_map(|one| (one + 1..=NODES).map(move |other| (one, other)));
        let links = choose(pairs, 1 + dice.pick(3), &mut dice);
        self.stage.say(&format!("CutLinks: {links:?}, for {}", human(lasts)));
        for (one, other) in links {
            self.stage.nodes.cut_between(&[one], &[other]);
        }
        if has_begun && !self.is_done.get() {
            self.stage.fault(LINKS_CUT);
        }
        sleep(lasts).await;
        self.stage.nodes.network.heal();
    }

    async fn wait_for_a_move(&self) {
        while !self.stage.nodes.give(self.mover, &Order::Map).await.is_ok_and(|map: Map| !map.moving.is_empty()) {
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
