//! One cluster, on one file system and with one store, under load and power cuts; and the checks at the end.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use raft_core::sim::schedule::Dice;
use tokio::time::sleep;

use super::Options;
use super::nodes::Nodes;
use crate::arena::RECOVERY_WITHIN;
use crate::clients::{self, LEDGER, Load, TALLY, Told};
use crate::deck::Deck;
use crate::history::{Did, Record, Seen};
use crate::journal::{Journal, human};
use crate::report::{Report, without_service};

/// The longest time of service between two cuts, and the longest time without power.
const LONGEST_SERVICE: Duration = Duration::from_millis(1500);
const LONGEST_OUTAGE: Duration = Duration::from_millis(1500);
/// The longest time from a start to a cut that is meant to hit the recovery from the cut before.
const LONGEST_START: Duration = Duration::from_millis(400);

/// Who loses power.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// Only here can a missing sync lose an acknowledged write on every node.
    All,
    /// All nodes, and all of them again while they start.
    AllTwice,
    Leader,
    Follower,
    /// The leader, and as many followers as make a majority with it.
    Majority,
}

/// However short a round is meant to be, it has each of these.
const CUTS: &[Cut] = &[Cut::All, Cut::All, Cut::AllTwice, Cut::Leader, Cut::Follower, Cut::Majority];

impl Cut {
    fn name(self) -> &'static str {
        match self {
            Cut::All => "power cut of all",
            Cut::AllTwice => "power cut of all, twice",
            Cut::Leader => "power cut of the leader",
            Cut::Follower => "power cut of a follower",
            Cut::Majority => "power cut of a majority",
        }
    }

    fn victims(self, nodes: &[u64], leader: u64, dice: &mut Dice) -> Vec<u64> {
        let mut followers: Vec<u64> = nodes.iter().copied().filter(|id| *id != leader).collect();
        let first = dice.pick(followers.len());
        followers.rotate_left(first);
        match self {
            Cut::All | Cut::AllTwice => nodes.to_vec(),
            Cut::Leader => vec![leader],
            Cut::Follower => vec![followers[0]],
            Cut::Majority => [&[leader], &followers[..nodes.len() / 2]].concat(),
        }
    }
}

pub(super) struct Round<'a> {
    /// Such as `xfs, journal`.
    pub(super) name: String,
    pub(super) nodes: Nodes<'a>,
    pub(super) options: &'a Options,
    pub(super) journal: &'a Journal,
    /// The report of all rounds, to which this one adds.
    pub(super) report: &'a mut Report,
}

impl Round<'_> {
    /// Cuts power for `length`. An error means that the cluster has not come up, or that a check could not be made.
    pub(super) async fn run(mut self, length: Duration) -> Result<()> {
        self.nodes.ids().into_iter().try_for_each(|id| self.nodes.start(id))?;
        self.nodes.settle().await.context("the cluster does not come up")?;
        let load = self.nodes.load(self.journal.origin())?;
        load.next_write(RECOVERY_WITHIN).await?;
        let endured = self.cut_again_and_again(&load, length).await;

        let (gap, gap_began) = load.longest_gap();
        if gap.as_millis() as u64 > self.report.longest_without_a_write_ms {
            self.report.longest_without_a_write_ms = gap.as_millis() as u64;
            self.report.longest_began_s = gap_began.as_secs_f64();
        }
        self.report.without_service_s += without_service(&load.samples()).as_secs_f64();
        // A node is down then, and the clients would wait for it in vain.
        endured?;
        let told = load.finish().await;
        self.check(told).await
    }

    async fn cut_again_and_again(&mut self, load: &Load, length: Duration) -> Result<()> {
        let (mut dice, mut deck) = (Dice::new(self.options.seed, 9), Deck::new(CUTS));
        let begin = Instant::now();
        let (mut turns, mut disks_cut, mut disks_emptied) = (0, 0, 0);
        while turns < CUTS.len() || begin.elapsed() < length {
            turns += 1;
            sleep(dice.time(LONGEST_SERVICE / 5, LONGEST_SERVICE)).await;
            let cut = deck.deal(&mut dice);
            let leader = self.nodes.settle().await?;
            let victims = cut.victims(&self.nodes.ids(), leader, &mut dice);
            self.journal.say(&format!("{}: {}: nodes {victims:?}", self.name, cut.name()));
            *self.report.faults.entry(cut.name().to_owned()).or_default() += 1;
            if matches!(cut, Cut::AllTwice) {
                disks_emptied += self.nodes.cut_power(&victims).await?;
                disks_cut += victims.len();
                victims.iter().try_for_each(|id| self.nodes.start(*id))?;
                sleep(dice.time(Duration::ZERO, LONGEST_START)).await;
            }
            disks_emptied += self.nodes.cut_power(&victims).await?;
            disks_cut += victims.len();
            if matches!(cut, Cut::Leader | Cut::Follower) {
                // The others go on meanwhile, and may compact their logs beyond the victim's.
                sleep(dice.time(Duration::ZERO, LONGEST_OUTAGE)).await;
            }
            victims.iter().try_for_each(|id| self.nodes.start(*id))?;
            self.recover(load).await?;
        }
        self.report.endured_s += begin.elapsed().as_secs_f64();
        self.report.figures.push(format!(
            "{}: {turns} cuts in {}; {disks_emptied} of {disks_cut} disks lost the files that were left unsynced",
            self.name,
            human(begin.elapsed())
        ));
        ensure!(disks_emptied > 0, "no cut has lost a file that was not synced, which proves nothing");
        Ok(())
    }

    /// Waits for a leader and a write. The report gets the longest of these waits.
    async fn recover(&mut self, load: &Load) -> Result<()> {
        let (started, last_write) = (Instant::now(), load.last_write());
        self.nodes.settle().await?;
        self.report.agreement_ms = self.report.agreement_ms.max(Some(started.elapsed().as_millis() as u64));
        if load.last_write() == last_write {
            let served = load.next_write(RECOVERY_WITHIN).await;
            self.nodes.check_processes()?;
            served?;
        }
        self.report.recovery_ms = self.report.recovery_ms.max(Some(started.elapsed().as_millis() as u64));
        Ok(())
    }

    /// Checks the histories of the clients, and what each node has in the end.
    async fn check(mut self, mut told: Told) -> Result<()> {
        let now = || self.journal.origin().elapsed().as_nanos() as u64;
        let mut problems = told.violations;
        for id in self.nodes.ids() {
            let start = now();
            let mut found = BTreeMap::new();
            for (key, item) in self.nodes.contents(id).await.with_context(|| format!("node {id} cannot be read"))? {
                let value = clients::number(&item.value).with_context(|| format!("{key} of node {id}"))?;
                found.insert(key, Seen { revision: item.revision, value });
            }
            for key in told.history.keys() {
                let did = Did::Get { found: found.get(&key).copied() };
                told.history.push(&key, Record { did, start, end: Some(now()) });
            }
            let with_prefix = |prefix| {
                let entries = found.iter().filter(|(key, _)| key.starts_with(prefix));
                entries.map(|(key, seen)| (key.clone(), seen.value)).collect()
            };
            let lost = told.ledger.check(&with_prefix(LEDGER));
            self.report.ledger_problems += lost.len();
            let miscounted = told.tallies.check(&with_prefix(TALLY));
            problems.extend(lost.iter().chain(&miscounted).map(|problem| format!("node {id}: {problem}")));
        }
        self.nodes.check_processes()?;
        let findings = told.history.check();
        if told.ledger.acknowledged.is_empty() || findings.explained == 0 {
            problems.push("too little was written and explained for this round to prove anything".to_owned());
        }
        let report = self.report;
        report.linearizable &= findings.violations.is_empty();
        report.keys_explained += findings.explained;
        report.keys_open += findings.open;
        report.ledger_entries += told.ledger.acknowledged.len();
        report.operations.ok += told.outcomes.ok;
        report.operations.failed += told.outcomes.failed;
        report.operations.unknown += told.outcomes.unknown;
        let violations = problems.iter().chain(&findings.violations);
        report.violations.extend(violations.map(|violation| format!("{}: {violation}", self.name)));
        Ok(())
    }
}
