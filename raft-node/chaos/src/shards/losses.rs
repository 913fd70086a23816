//! The rounds in which two nodes, the *victims*, fail together, and take the majority of some [extra shards](Extra) along.
//!
//! The third copy of those shards is at the *survivor*. Before the failure, the victims acknowledge commands that the
//! survivor does not get, so it is known exactly what a recovery keeps. No shard of the load has a copy on both victims.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use raft_core::GroupId;
use raft_core::sim::schedule::Dice;
use raft_node::ShardId;
use tokio::time::sleep;

use super::extras::{Expected, Extra};
use super::nodes::{IDS, NODES, PAUSE};
use super::operator::converge;
use super::orders::{Holdings, Map, Order, SHARDS, Unmet};
use super::placement::settle;
use super::remedies::Facts;
use super::rounds::{Stage, choose};
use crate::journal::human;

pub(super) const MAJORITY_RETURNED: &str = "recover interrupted, majority returned";
pub(super) const MAJORITY_LOST: &str = "recover interrupted, majority lost";
pub(super) const BEST_COPY: &str = "recovered from the better of two copies";
pub(super) const RESTORED: &str = "all copies lost, shard restored";
pub(super) const BEGUN_EMPTY: &str = "all copies lost, shard begun empty";
pub(super) const OTHERS_BACKED_UP: &str = "backup without lost shards";
pub(super) const BACK_RESTARTED: &str = "removed nodes restarted";
pub(super) const BACK_NEVER_STOPPED: &str = "removed nodes reconnected";

/// The shards that are on both victims and on the survivor.
const RECOVERED_SHARDS: u32 = 4;
/// Each round has so many ids for its extra shards, since that of a deleted shard cannot be used again.
const IDS_PER_ROUND: u32 = 10;
/// The calls of `recover` begin within this time, so that one interruption finds them at different steps.
const CALLS_BEGIN_WITHIN: Duration = Duration::from_millis(300);
/// The interruption comes within this time after a call has begun to write its new generation.
const INTERRUPTED_WITHIN: Duration = Duration::from_millis(20);

/// What becomes of the victims.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fate {
    /// They start again after an interrupted `recover`.
    Return,
    /// They lose their disks, and a `recover` is interrupted. Further shards had no other copy, or two others.
    Wiped,
    /// Their shards are recovered, and they are removed. Then they start on their old directories.
    RemovedAndRestarted,
    /// The same, but they were only cut off, and have gone on with the old generation meanwhile.
    RemovedWhileRunning,
}

struct Loss<'a> {
    stage: Stage<'a>,
    victims: [u64; 2],
    survivor: u64,
    /// A node without a copy of the recovered shards.
    bystander: u64,
    next_shard: Cell<u32>,
}

/// Afterwards all five nodes are members again, and the extra shards are deleted.
pub(super) async fn play(stage: Stage<'_>, round: u32, fate: Fate, map: &Map, mut dice: Dice) -> Result<()> {
    let ids = choose(IDS, NODES as usize, &mut dice);
    let first_shard = SHARDS + round * IDS_PER_ROUND;
    let loss =
        Loss { stage, victims: [ids[0], ids[1]], survivor: ids[2], bystander: ids[3], next_shard: first_shard.into() };
    stage.say(&format!("the victims are the nodes {:?}, and node {} survives", loss.victims, loss.survivor));
    loss.separate_victims(map, &mut dice).await?;
    let survivors = [loss.survivor];
    let extras = try_join_all((0..RECOVERED_SHARDS).map(|_| loss.create_extra(&survivors))).await?;
    match fate {
        Fate::Return => loss.return_after_interruption(&extras, dice).await?,
        Fate::Wiped => loss.lose_disks(&extras, round, dice).await?,
        Fate::RemovedAndRestarted => loss.restart_after_removal(&extras).await?,
        Fate::RemovedWhileRunning => loss.reconnect_after_removal(&extras).await?,
    }
    let deletions = (first_shard..loss.next_shard.get()).map(|shard| loss.order(Order::Delete(shard)));
    try_join_all(deletions).await.map(drop)
}

impl<'a> Loss<'a> {
    async fn return_after_interruption(&self, extras: &[Extra<'a>], mut dice: Dice) -> Result<()> {
        let nodes = self.stage.nodes;
        self.leave_survivor_behind(extras).await?;
        self.kill_victims()?;
        let start_victims = || self.victims.iter().try_for_each(|id| nodes.start(*id));
        let was_interrupted = self.interrupt_recoveries(extras, &mut dice, start_victims).await?;
        // A new generation may still wait in the home group's log for a majority. This command, which changes nothing,
        // comes after it there; a read could overtake it.
        self.order(Order::Undrain(self.bystander)).await?;
        // Where the map has not got the new generation, the old one goes on. The survivor may still be down.
        let map: Map = nodes.insist(self.bystander, Order::Map).await?;
        let unchanged = extras.iter().filter(|extra| map.generations[&extra.shard] == 1);
        try_join_all(unchanged.map(|extra| extra.write(self.victims[0], Expected::Kept))).await?;
        nodes.network.heal();
        self.converge_and_check(extras, &Facts::default()).await?;
        if was_interrupted {
            self.stage.fault(MAJORITY_RETURNED);
        }
        Ok(())
    }

    async fn lose_disks(&self, extras: &[Extra<'a>], round: u32, mut dice: Dice) -> Result<()> {
        let nodes = self.stage.nodes;
        let restored = self.create_extra(&[]).await?;
        restored.write(self.survivor, Expected::Kept).await?;
        let backup = self.back_up(&format!("backup-{round}"), Vec::new()).await?;
        let two_others = [self.survivor, self.bystander];
        let (emptied, of_four) = tokio::try_join!(self.create_extra(&[]), self.create_extra(&two_others))?;
        self.leave_survivor_behind(extras).await?;
        tokio::try_join!(
            restored.write(self.victims[0], Expected::FirstGenerationOnly),
            emptied.write(self.victims[0], Expected::FirstGenerationOnly),
            // Each majority of four includes a copy that is left, so a recovery from the better one loses nothing.
            of_four.write(self.victims[0], Expected::Kept),
        )?;

        self.kill_victims()?;
        let are_back_empty = dice.chance(1, 2);
        self.stage
            .say(&format!("the victims lose their disks{}", if are_back_empty { ", and start empty" } else { "" }));
        self.victims.iter().try_for_each(|id| nodes.wipe(*id))?;
        self.victims.iter().filter(|_| are_back_empty).try_for_each(|id| nodes.start(*id))?;
        let all: Vec<&Extra> = extras.iter().chain([&restored, &emptied, &of_four]).collect();
        let without_majority = all.iter().map(|extra| extra.shard).collect();
        let (_, others) = self.back_up(&format!("backup-{round}-of-the-others"), without_majority).await?;
        ensure!(others == (0..SHARDS).collect(), "the backup without the lost shards has the shards {others:?}");
        self.stage.deed(OTHERS_BACKED_UP);

        let was_interrupted = self.interrupt_recoveries(extras, &mut dice, || Ok(())).await?;
        nodes.network.heal();
        let facts =
            Facts { lost: self.victims.into(), backup: Some(backup), is_hasty: dice.chance(1, 2), ..Facts::default() };
        let map = self.converge_and_check(all, &facts).await?;
        for (extra, kind) in [(restored, RESTORED), (emptied, BEGUN_EMPTY), (of_four, BEST_COPY)] {
            ensure!(map.generations[&extra.shard] > 1, "shard {} goes on without its majority", extra.shard);
            self.stage.deed(kind);
        }
        if was_interrupted {
            self.stage.fault(MAJORITY_LOST);
        }
        Ok(())
    }

    async fn restart_after_removal(&self, extras: &[Extra<'a>]) -> Result<()> {
        self.leave_survivor_behind(extras).await?;
        self.kill_victims()?;
        self.recover_and_remove_victims(extras).await?;
        self.stage.say("the victims start on their old directories");
        for id in self.victims {
            self.stage.nodes.start(id)?;
        }
        try_join_all(self.victims.map(|id| self.stage.nodes.insist::<Holdings>(id, Order::Holdings))).await?;
        self.retire_victims(extras).await?;
        self.stage.fault(BACK_RESTARTED);
        Ok(())
    }

    async fn reconnect_after_removal(&self, extras: &[Extra<'a>]) -> Result<()> {
        let nodes = self.stage.nodes;
        self.leave_survivor_behind(extras).await?;
        self.stage.say("the victims are cut off together");
        nodes.cut_off(&self.victims);
        self.recover_and_remove_victims(extras).await?;
        // No node that could tell reaches the old generation, so that still acknowledges commands.
        try_join_all(extras.iter().map(|extra| extra.write(self.victims[1], Expected::FirstGenerationOnly))).await?;

        self.stage.say("the victims reach the cluster again");
        nodes.network.heal();
        let healed = Instant::now();
        for id in self.victims {
            let has_closed = async || {
                let holdings: Holdings = nodes.give(id, &Order::Holdings).await.ok()?;
                extras.iter().all(|extra| !holdings.voting.contains(&extra.shard)).then_some(())
            };
            nodes.wait_until(&format!("the removed node {id} closes its superseded copies"), has_closed).await?;
        }
        let figure = format!(
            "removed nodes closed their superseded copies {} after they were reconnected",
            human(healed.elapsed())
        );
        self.stage.notes.borrow_mut().figures.push(figure);
        self.retire_victims(extras).await?;
        self.stage.fault(BACK_NEVER_STOPPED);
        Ok(())
    }

    async fn order(&self, order: Order) -> Result<()> {
        self.stage.nodes.insist(self.bystander, order).await
    }

    /// Moves one copy of each shard of the load that is on both victims.
    async fn separate_victims(&self, map: &Map, dice: &mut Dice) -> Result<()> {
        let on_both = map.wanted.iter().filter(|(_, nodes)| self.victims.iter().all(|id| nodes.contains(id)));
        let moves = on_both.zip(self.victims.into_iter().cycle()).map(|((&shard, nodes), from)| {
            let to = choose(IDS.filter(|id| !nodes.contains(id)), 1, dice)[0];
            self.order(Order::Move { shard, from, to })
        });
        try_join_all(moves).await.map(drop)
    }

    /// An extra shard with copies on both victims and on the `others`.
    async fn create_extra(&self, others: &[u64]) -> Result<Extra<'a>> {
        let shard = self.next_shard.replace(self.next_shard.get() + 1);
        Extra::create(self.stage.nodes, shard, &[&self.victims, others].concat()).await
    }

    /// Returns the directory of a new backup, and the shards in it.
    async fn back_up(&self, name: &str, except: Vec<u32>) -> Result<(PathBuf, BTreeSet<u32>)> {
        let to = self.stage.dir.join(name);
        let shards = self.stage.nodes.insist(self.bystander, Order::BackUp { to: to.clone(), except }).await?;
        Ok((to, shards))
    }

    /// Writes commands that the survivor has, cuts its links to the victims, and writes commands that it lacks.
    async fn leave_survivor_behind(&self, extras: &[Extra<'a>]) -> Result<()> {
        settle(self.stage.nodes).await?;
        try_join_all(extras.iter().map(|extra| extra.write(self.bystander, Expected::Kept))).await?;
        try_join_all(extras.iter().map(|extra| extra.read_at(self.survivor))).await?;
        self.stage.say("the links between the survivor and the victims are cut");
        self.stage.nodes.cut_between(&[self.survivor], &self.victims);
        try_join_all(extras.iter().map(|extra| extra.write(self.victims[0], Expected::FirstGenerationOnly))).await?;
        Ok(())
    }

    fn kill_victims(&self) -> Result<()> {
        self.stage.say("the victims are killed");
        self.victims.iter().try_for_each(|id| self.stage.nodes.kill(*id))?;
        self.stage.nodes.network.heal();
        Ok(())
    }

    /// Calls `recover` at the survivor, once.
    async fn recover(&self, shard: u32) -> Result<(), Unmet> {
        let outcome = self.stage.nodes.give(self.survivor, &Order::Recover(shard)).await;
        self.stage.say(&format!("Recover({shard}) at node {}: {outcome:?}", self.survivor));
        outcome
    }

    /// Calls `recover` for the `extras`, kills the survivor or cuts it off meanwhile, and then runs `after_strike`.
    /// Returns when all calls have ended, and tells whether the strike has ended any. The fault is not undone.
    async fn interrupt_recoveries(
        &self,
        extras: &[Extra<'a>],
        dice: &mut Dice,
        after_strike: impl FnOnce() -> Result<()>,
    ) -> Result<bool> {
        let nodes = self.stage.nodes;
        let has_struck = Cell::new(false);
        let calls_left = Cell::new(extras.len());
        let recover = async |shard: u32, delay: Duration| {
            sleep(delay).await;
            // A call fails while the home group elects a leader, and is refused while a connection to a victim lasts.
            let has_ended = async || match self.recover(shard).await {
                Err(Unmet::Refused(_) | Unmet::ForNow(_)) if !has_struck.get() => None,
                outcome => Some(outcome),
            };
            let outcome = nodes.wait_until(&format!("the recovery of shard {shard} begins"), has_ended).await?;
            calls_left.set(calls_left.get() - 1);
            match outcome {
                Err(Unmet::ForGood(why)) => bail!("the recovery of shard {shard} fails: {why}"),
                outcome => Ok(matches!(outcome, Err(Unmet::ForNow(_)))),
            }
        };
        let calls = extras.iter().map(|extra| recover(extra.shard, dice.time(Duration::ZERO, CALLS_BEGIN_WITHIN)));
        let calls = try_join_all(calls);

        let begun_before_strike = 1 + dice.pick(extras.len());
        let strike = async {
            while self.new_generations_on_disk(extras)? < begun_before_strike && calls_left.get() > 0 {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(dice.time(Duration::ZERO, INTERRUPTED_WITHIN)).await;
            has_struck.set(true);
            if dice.chance(1, 2) {
                nodes.kill(self.survivor)?;
                self.stage.say("the survivor is killed");
            } else {
                nodes.cut_off(&[self.survivor]);
                self.stage.say("the survivor is cut off");
            }
            after_strike()
        };
        let (interrupted, ()) = tokio::try_join!(calls, strike)?;
        Ok(interrupted.contains(&true))
    }

    /// For how many of the `extras` the survivor has begun to write a new generation.
    fn new_generations_on_disk(&self, extras: &[Extra<'a>]) -> Result<usize> {
        let names = self.stage.nodes.stored_groups(self.survivor)?;
        let groups =
            names.iter().flatten().filter_map(|name| ShardId::of(GroupId(name.split('.').next()?.parse().ok()?)));
        let renewed: BTreeSet<u32> = groups.filter(|(_, generation)| *generation > 1).map(|(id, _)| id.0).collect();
        Ok(extras.iter().filter(|extra| renewed.contains(&extra.shard)).count())
    }

    async fn recover_and_remove_victims(&self, extras: &[Extra<'a>]) -> Result<()> {
        let nodes = self.stage.nodes;
        let recover = async |extra: &Extra<'a>| {
            let is_recovered = async || {
                let _ = self.recover(extra.shard).await;
                // A call whose outcome is unknown may have reached the map, and then the next one would be refused.
                let map: Map = nodes.give(self.survivor, &Order::Map).await.ok()?;
                (map.generations[&extra.shard] > 1).then_some(())
            };
            nodes.wait_until(&format!("shard {} is recovered", extra.shard), is_recovered).await?;
            extra.write(self.bystander, Expected::Kept).await
        };
        try_join_all(extras.iter().map(recover)).await?;
        self.stage.say("the victims are removed");
        nodes.orders.removed.lock().extend(self.victims);
        // Together, since the copies of one would otherwise wait for the other.
        try_join_all(self.victims.map(|id| self.order(Order::Drain(id)))).await?;
        for id in self.victims {
            self.order(Order::RemoveNode(id)).await?;
        }
        Ok(())
    }

    /// The removed victims run, and reach the cluster. Whatever they acknowledge must be in the new generation. Once the
    /// operator has dealt with them, they are added again with empty directories.
    async fn retire_victims(&self, extras: &[Extra<'a>]) -> Result<()> {
        let nodes = self.stage.nodes;
        join_all(extras.iter().flat_map(|extra| self.victims.map(|id| extra.try_write(id, Expected::Kept)))).await;
        self.converge_and_check(extras, &Facts { removed: self.victims.into(), ..Facts::default() }).await?;
        self.stage.say("the victims are added again");
        for id in self.victims {
            nodes.wipe(id)?;
            nodes.start(id)?;
        }
        for id in self.victims {
            self.order(Order::AddNode(id, nodes.gates[&id])).await?;
        }
        self.order(Order::Balance).await
    }

    /// Lets the operator work while commands are submitted, and then checks what the `extras` have.
    async fn converge_and_check<'e>(
        &self,
        extras: impl IntoIterator<Item = &'e Extra<'a>>,
        facts: &Facts,
    ) -> Result<Map>
    where
        'a: 'e,
    {
        let extras: Vec<&Extra> = extras.into_iter().collect();
        let keep_writing = async |extra: &Extra<'a>| {
            for id in IDS.cycle() {
                extra.try_write(id, Expected::Kept).await;
                sleep(2 * PAUSE).await;
            }
        };
        let map = tokio::select! {
            map = converge(self.stage, facts) => map?,
            _ = join_all(extras.iter().map(|extra| keep_writing(extra))) => bail!("the writers have ended"),
        };
        try_join_all(extras.iter().map(|extra| extra.write(self.bystander, Expected::Kept))).await?;
        try_join_all(extras.iter().map(|extra| extra.check(&map))).await?;
        let generations: Vec<_> = extras.iter().map(|extra| (extra.shard, map.generations[&extra.shard])).collect();
        self.stage.say(&format!("the extra shards have what they must, in the generations {generations:?}"));
        Ok(map)
    }
}
