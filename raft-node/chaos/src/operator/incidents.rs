//! The operator's mistakes, and the way back to one cluster of the three founders, from which each incident begins.

use std::time::Duration;

use anyhow::{Result, ensure};
use raft_core::sim::schedule::Dice;
use tokio::time::{sleep, timeout};

use super::machines::{ALL, FOUNDERS, LONE, Machine, Start};
use super::steps::Change;
use super::{DIVERGED, Run};

/// How long the operator watches nodes that may serve, end, or do neither. No verdict depends on it.
const WATCH: Duration = Duration::from_secs(12);
/// The same for nodes that have run for a while.
const GLANCE: Duration = Duration::from_secs(3);
/// A recovered node and its former majority keep acknowledging if both do so this many times in turn. That takes at
/// least 15 s, and longer on a slow machine.
const TURNS: usize = 60;

#[derive(Clone, Copy, Debug)]
pub(super) enum Incident {
    EmptyBesideRunning,
    EmptyBesideStopped,
    ForceBesideRunning,
    ForceBesideStopped,
    ForceFlagLeftInUnit,
    EmptyRemovedFounders,
    AddRecoveredCopy,
    Restore,
    RestoreAloneBesideRunning,
    RestoreAloneBesideStopped,
    MissedRemoval,
    RandomSteps,
}

pub(super) const INCIDENTS: [Incident; 13] = [
    Incident::EmptyBesideRunning,
    Incident::EmptyBesideStopped,
    Incident::ForceBesideRunning,
    Incident::ForceBesideStopped,
    Incident::ForceFlagLeftInUnit,
    Incident::EmptyRemovedFounders,
    Incident::AddRecoveredCopy,
    Incident::Restore,
    Incident::RestoreAloneBesideRunning,
    Incident::RestoreAloneBesideStopped,
    Incident::MissedRemoval,
    Incident::RandomSteps,
    Incident::RandomSteps,
];

impl Run {
    pub(super) async fn play(&self, incident: Incident, dice: &mut Dice) -> Result<()> {
        let mut founders = FOUNDERS;
        founders.rotate_left(dice.pick(FOUNDERS.len()));
        let [one, two @ ..] = founders;
        match incident {
            Incident::EmptyBesideRunning => {
                // A restored cluster has another name than its founders' flags give.
                if dice.chance(1, 2) {
                    self.restore(&FOUNDERS).await?;
                    self.found(dice).await?;
                }
                self.empty(&two)?;
                self.start(&two, if dice.chance(1, 4) { &Start::Force } else { &Start::Unit })?;
                self.serving(&two, WATCH).await;
            }
            Incident::EmptyBesideStopped => self.empty_beside_stopped(one, &two, dice).await?,
            Incident::ForceBesideRunning => {
                self.stop(&[one])?;
                self.expect_service(&two).await?;
                self.start(&[one], &Start::Force)?;
                self.serving(&[one], WATCH).await;
            }
            Incident::ForceBesideStopped => self.force_beside_stopped(one, &two, dice).await?,
            Incident::ForceFlagLeftInUnit => self.force_flag_left_in_unit(one, &two, dice).await?,
            Incident::EmptyRemovedFounders => {
                self.add(one, &[LONE]).await?;
                for founder in two {
                    self.remove(one, founder).await?;
                }
                self.expect_exit(&two).await?;
                self.empty(&two)?;
                self.start(&two, &Start::Unit)?;
                self.serving(&two, WATCH).await;
                self.expect_service(&[one, LONE]).await?;
            }
            Incident::Restore => self.restore_some(if dice.chance(2, 3) { &two } else { &founders[..1] }, dice).await?,
            Incident::RestoreAloneBesideRunning => {
                self.restore_among(&[one], &[one]).await?;
                self.expect_service(&two).await?;
                self.start(&[one], &Start::Unit)?;
                self.expect_exit(&[one]).await?;
                ensure!(self.is_barred(one), "node {one} could be started again beside the majority");
                self.expect_service(&two).await?;
            }
            Incident::RestoreAloneBesideStopped => {
                self.stop(&founders)?;
                self.restore_among(&[one], &[one]).await?;
                self.start(&[one], &Start::Unit)?;
                self.expect_service(&[one]).await?;
                self.start(&two, &Start::Unit)?;
                self.expect_replacement(&two, one).await?;
            }
            Incident::AddRecoveredCopy => self.add_recovered_copy(one, dice).await?,
            Incident::MissedRemoval => self.missed_removal(one, &two).await?,
            Incident::RandomSteps => {
                for _ in 0..dice.between(5, 10) {
                    self.random_step(dice).await?;
                    sleep(dice.time(Duration::ZERO, GLANCE / 2)).await;
                }
                self.start(&founders, &Start::Unit)?;
                self.serving(&ALL, WATCH / 2).await;
            }
        }
        self.check_rivals().await;
        Ok(())
    }

    /// The cluster of a forced member grows again, and goes on without it. Then it returns, perhaps before the others.
    async fn force_flag_left_in_unit(&self, forced: Machine, others: &[Machine], dice: &mut Dice) -> Result<()> {
        self.force_alone(forced).await?;
        self.add(forced, others).await?;
        self.stop(&[forced])?;
        self.expect_service(others).await?;
        if dice.chance(2, 3) {
            self.stop(others)?;
        }
        self.start(&[forced], &Start::FlagLeft)?;
        self.serving(&[forced], 2 * GLANCE).await;
        self.start(others, &Start::Unit)?;
        self.expect_service(&FOUNDERS).await
    }

    /// Some founders are restored, perhaps from the very snapshot from which their cluster has begun.
    async fn restore_some(&self, some: &[Machine], dice: &mut Dice) -> Result<()> {
        if dice.chance(1, 2) {
            self.save(some[0]).await?;
        }
        if dice.chance(1, 2) {
            self.restore(&FOUNDERS).await?;
            self.found(dice).await?;
        }
        if dice.chance(1, 2) {
            self.stop(&FOUNDERS)?;
        }
        self.restore(some).await?;
        self.start(some, &Start::Unit)?;
        self.serving(some, if some.len() > 1 { WATCH } else { GLANCE }).await;
        self.start(&FOUNDERS, &Start::Unit)?;
        sleep(GLANCE).await;
        Ok(())
    }

    /// A copy of a member's directory is recovered on another machine, whose address is then added to the cluster.
    async fn add_recovered_copy(&self, member: Machine, dice: &mut Dice) -> Result<()> {
        self.stop(&ALL)?;
        self.copy(member, LONE).await?;
        self.force_alone(LONE).await?;
        self.start(&FOUNDERS, &Start::Unit)?;
        self.expect_service(&FOUNDERS).await?;
        self.change(member, LONE, if dice.chance(2, 3) { Change::AddLearner } else { Change::Add }).await?;
        sleep(GLANCE).await;
        // A member that starts has the address in its log from the beginning.
        let restarted = if dice.chance(1, 2) { &FOUNDERS[..] } else { &[member] };
        self.stop(restarted)?;
        self.start(restarted, &Start::Unit)?;
        sleep(2 * GLANCE).await;
        self.expect_service(&ALL).await?;
        self.remove(member, LONE).await?;
        self.empty(&[LONE])
    }

    /// Starts two empty founders. They must wait for the third, until the operator asks one of them for a cluster.
    async fn found_without_third(&self, two: &[Machine]) -> Result<()> {
        self.start(two, &Start::Unit)?;
        self.serving(two, 3 * GLANCE).await;
        self.ask_for_cluster(two[0]).await?;
        self.expect_service(two).await
    }

    /// Two founders begin anew while the third is down. It returns with the last copy of the old data.
    async fn empty_beside_stopped(&self, third: Machine, two: &[Machine], dice: &mut Dice) -> Result<()> {
        self.stop(&[third])?;
        self.empty(two)?;
        self.found_without_third(two).await?;
        self.start(&[third], &Start::Unit)?;
        // The third has never met the new member, and so cannot tell by its directory that it is a stranger.
        if dice.chance(3, 4) {
            self.add(two[0], &[LONE]).await?;
            self.move_leader(two, LONE).await;
        }
        self.serving(&[third], 2 * GLANCE).await;
        Ok(())
    }

    async fn force_beside_stopped(&self, forced: Machine, majority: &[Machine], dice: &mut Dice) -> Result<()> {
        self.force_alone(forced).await?;
        self.stop(&[forced])?;
        let is_majority_first = dice.chance(1, 2);
        if is_majority_first {
            self.start(majority, &Start::Unit)?;
            self.expect_service(majority).await?;
            sleep(GLANCE).await;
        }
        // The flag may have been left in the unit.
        self.start(&[forced], if dice.chance(1, 2) { &Start::FlagLeft } else { &Start::Unit })?;
        self.expect_service(&[forced]).await?;
        if !is_majority_first {
            self.start(majority, &Start::Unit)?;
        }
        self.expect_replacement(majority, forced).await?;
        let is_barred = majority.iter().any(|machine| self.is_barred(*machine));
        ensure!(is_barred || !is_majority_first, "the nodes {majority:?} had a leader, and could serve again");
        Ok(())
    }

    /// The `former` members must end, and `successor` must go on.
    async fn expect_replacement(&self, former: &[Machine], successor: Machine) -> Result<()> {
        self.check_rivals().await;
        self.expect_exit(former).await?;
        // Only a member that has had a leader knows enough to stop for good.
        let barred: Vec<_> = former.iter().copied().filter(|machine| self.is_barred(*machine)).collect();
        // Those must not come back when the successor is down.
        self.stop(&[successor])?;
        self.start(&barred, &Start::Unit)?;
        self.expect_exit(&barred).await?;
        self.start(&[successor], &Start::Unit)?;
        self.expect_service(&[successor]).await
    }

    fn is_barred(&self, machine: Machine) -> bool {
        self.data(machine).join(DIVERGED).exists()
    }

    /// Stops all nodes, and forces one. Nothing can refuse it.
    pub(super) async fn force_alone(&self, machine: Machine) -> Result<()> {
        self.stop(&ALL)?;
        self.start(&[machine], &Start::Force)?;
        self.expect_service(&[machine]).await
    }

    /// A member is removed while another is down, and begins a cluster of its own. Then the old cluster is switched
    /// off, and the member that has missed the removal returns first.
    async fn missed_removal(&self, stale: Machine, two: &[Machine]) -> Result<()> {
        self.add(stale, &[LONE]).await?;
        self.expect_service(&[stale]).await?;
        self.stop(&[stale])?;
        self.remove(two[0], LONE).await?;
        self.expect_service(two).await?;
        self.empty(&[LONE])?;
        self.start(&[LONE], &Start::Unit)?;
        self.expect_service(&[LONE]).await?;
        self.stop(two)?;
        self.start(&[stale], &Start::Unit)?;
        sleep(2 * GLANCE).await;
        self.start(two, &Start::Unit)?;
        self.expect_service(&FOUNDERS).await
    }

    async fn random_step(&self, dice: &mut Dice) -> Result<()> {
        let machine = ALL[dice.pick(ALL.len())];
        let via = ALL[dice.pick(ALL.len())];
        let can_change = via != machine && self.readings(via) > Some(0);
        let has_served = self.judge.borrow().at(machine).cluster.is_some();
        match dice.pick(8) {
            0 | 1 => return self.stop(&[machine]),
            2 | 3 => self.empty(&[machine])?,
            4 if machine != LONE => self.restore(&[machine]).await?,
            5 if has_served => {
                self.stop(&[machine])?;
                self.start(&[machine], &Start::Force)?;
            }
            // The cluster may have no majority, so these changes may fail.
            6 if can_change => drop(timeout(GLANCE, self.remove(via, machine)).await),
            7 if can_change => drop(timeout(GLANCE, self.add(via, &[machine])).await),
            _ => self.stop(&[machine])?,
        }
        self.start(&[machine], &Start::Unit)
    }

    /// Waits until no recovered or restored node acknowledges writes beside its former majority.
    async fn check_rivals(&self) {
        let rivals = self.judge.borrow().rivals();
        for pair @ [recovered, old] in rivals {
            let mut turns = 0;
            while self.serving(&pair, WATCH).await == pair && self.judge.borrow().rivals().contains(&pair) {
                turns += 2;
                if turns >= TURNS {
                    let what = format!("was recovered or restored, and acknowledges writes beside node {old}");
                    self.judge.borrow_mut().blame(recovered, "both sides go on", &what);
                    return;
                }
            }
        }
    }

    /// Leaves one cluster whose members are the three founders. It is one of those that serve, if any does.
    pub(super) async fn tidy_up(&self, dice: &mut Dice) -> Result<()> {
        self.say("the operator tidies up");
        loop {
            let exits = self.judge.borrow().exits;
            let serving = self.serving(&ALL, GLANCE).await;
            let kept = match serving.get(dice.pick(serving.len())) {
                Some(&machine) => machine,
                None => self.revive(dice).await?,
            };
            let strangers: Vec<_> = ALL.into_iter().filter(|machine| !self.can_stay(*machine, kept)).collect();
            self.stop(&strangers)?;
            // One of those may have been a voter that had not served yet.
            if self.serving(&[kept], WATCH).await.is_empty() {
                continue;
            }
            match self.rebuild(kept, &strangers).await {
                // A member was about to end when its cluster was chosen. The judge has seen to that exit.
                Err(_) if self.judge.borrow().exits > exits => {}
                outcome => return outcome,
            }
        }
    }

    /// Whether the machine's directory is that of a member of the cluster of `kept`.
    fn can_stay(&self, machine: Machine, kept: Machine) -> bool {
        let judge = self.judge.borrow();
        let own = judge.at(machine);
        let is_member = own.cluster == judge.at(kept).cluster && judge.at(kept).members.contains(&machine);
        machine == kept || is_member && !own.is_removed && !own.has_ended && own.forces == 0
    }

    /// Forces a node that has data, or else begins anew. Returns a node that serves.
    async fn revive(&self, dice: &mut Dice) -> Result<Machine> {
        self.stop(&ALL)?;
        let is_usable = |machine: &Machine| {
            let judge = self.judge.borrow();
            let own = judge.at(*machine);
            own.cluster.is_some() && !own.has_ended && !own.is_removed && !judge.may_be_told_to_stop(*machine)
        };
        let usable: Vec<_> = ALL.into_iter().filter(is_usable).collect();
        if let Some(&machine) = usable.get(dice.pick(usable.len())) {
            self.force_alone(machine).await?;
            return Ok(machine);
        }
        for machine in ALL {
            self.judge.borrow_mut().replace(machine);
        }
        self.found(dice).await?;
        Ok(FOUNDERS[0])
    }

    /// Starts the founders, whose directories are all new. One may be late, or be killed while the cluster begins.
    pub(super) async fn found(&self, dice: &mut Dice) -> Result<()> {
        let is_one_late = dice.chance(1, 5);
        let are_restored = self.judge.borrow().at(FOUNDERS[0]).is_restored;
        if is_one_late && are_restored {
            self.start(&FOUNDERS[1..], &Start::Unit)?;
            self.expect_service(&FOUNDERS[1..]).await?;
        } else if is_one_late {
            self.found_without_third(&FOUNDERS[1..]).await?;
        } else {
            self.start(&FOUNDERS, &Start::Unit)?;
            sleep(dice.time(Duration::ZERO, GLANCE / 2)).await;
            self.stop(&[FOUNDERS[dice.pick(FOUNDERS.len())]])?;
        }
        self.start(&FOUNDERS, &Start::Unit)?;
        self.expect_service(&FOUNDERS).await
    }

    async fn rebuild(&self, kept: Machine, strangers: &[Machine]) -> Result<()> {
        let (new, old): (Vec<_>, Vec<_>) = FOUNDERS.into_iter().partition(|founder| strangers.contains(founder));
        self.start(&old, &Start::Unit)?;
        self.expect_service(&old).await?;
        self.add(kept, &new).await?;
        self.remove(FOUNDERS[0], LONE).await?;
        self.stop(&[LONE])?;
        self.judge.borrow_mut().replace(LONE);
        self.expect_service(&FOUNDERS).await
    }
}
