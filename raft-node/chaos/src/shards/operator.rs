//! The operator, who reads `troubles()` at each node and applies only the [remedies](super::remedies) that those name.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{sleep_until, timeout_at};

use super::nodes::IDS;
use super::orders::{Finding, Map, Order, TroubleKind, Unmet};
use super::placement::differences;
use super::remedies::{Facts, Remedy};
use super::rounds::Stage;
use crate::arena::RECOVERY_WITHIN;
use crate::disk_app::Reply;

const READING_INTERVAL: Duration = Duration::from_millis(250);
/// Most lines of what is wrong that an error quotes.
const MOST_QUOTED: usize = 20;

struct Operator<'a> {
    stage: Stage<'a>,
    facts: &'a Facts,
    /// A call that is repeated with the same outcome appears in the journal once.
    said: RefCell<BTreeSet<String>>,
}

/// What the running nodes list at one time.
#[derive(Default)]
struct Listed {
    texts: Vec<String>,
    remedies: BTreeSet<Remedy>,
    /// Whether an intact node says that a shard is out of service.
    has_outage: bool,
}

/// Applies remedies until no node lists a trouble, the copies are where the map says, and each shard takes a command.
/// Returns that map. The time limit begins anew with each remedy that succeeds for the first time.
pub(super) async fn converge(stage: Stage<'_>, facts: &Facts) -> Result<Map> {
    let operator = &Operator { stage, facts, said: RefCell::default() };
    // One remedy may wait for another, so the operator goes on reading troubles while calls are in progress.
    let mut calls = FuturesUnordered::new();
    let mut in_progress = BTreeSet::new();
    let mut succeeded = BTreeSet::new();
    let mut last_progress = Instant::now();
    loop {
        stage.nodes.check_processes()?;
        let Listed { texts: mut wrong, remedies, has_outage } = operator.read_troubles().await?;
        wrong.extend(in_progress.iter().map(|remedy| format!("{remedy:?} has not ended")));
        if wrong.is_empty() {
            match operator.inspect().await? {
                Ok(map) => return Ok(map),
                Err(found) => wrong = found,
            }
        }
        let quoted = wrong[..wrong.len().min(MOST_QUOTED)].join("; ");
        ensure!(last_progress.elapsed() < RECOVERY_WITHIN, "the cluster does not converge: {quoted}");
        for remedy in facts.first(remedies, has_outage) {
            if in_progress.insert(remedy) {
                calls.push(async move { (remedy, operator.apply(remedy).await) });
            }
        }
        let next_reading = tokio::time::Instant::now() + READING_INTERVAL;
        while let Ok(Some((remedy, has_succeeded))) = timeout_at(next_reading, calls.next()).await {
            in_progress.remove(&remedy);
            if has_succeeded? && succeeded.insert(remedy) {
                last_progress = Instant::now();
            }
        }
        sleep_until(next_reading).await;
    }
}

impl Operator<'_> {
    fn intact(&self) -> impl Iterator<Item = u64> {
        IDS.filter(|id| self.facts.is_intact(*id))
    }

    /// A node for the calls that work at any node. The calls about different `subject`s go to different ones.
    fn any_node(&self, subject: u32) -> Result<u64> {
        let running: Vec<u64> = self.intact().filter(|id| self.stage.nodes.is_running(*id)).collect();
        running.into_iter().cycle().nth(subject as usize).context("no intact node runs")
    }

    async fn read_troubles(&self) -> Result<Listed> {
        let nodes = self.stage.nodes;
        let is_any_down = self.intact().any(|id| !nodes.is_running(id));
        let mut listed = Listed::default();
        for id in IDS.filter(|id| nodes.is_running(*id)) {
            for Finding { shard, kind, text } in nodes.insist::<Vec<Finding>>(id, Order::Troubles).await? {
                // `repair_copy` would hide this.
                ensure!(!matches!(kind, TroubleKind::Unexplained), "no fault explains that at node {id}, {text}");
                let is_outage = matches!(kind, TroubleKind::NoCopies | TroubleKind::NoMajority { .. });
                listed.has_outage |= is_outage && self.facts.is_intact(id);
                listed.remedies.extend(self.facts.remedy(id, shard, &kind, is_any_down));
                listed.texts.push(format!("at node {id}, {text}"));
            }
        }
        Ok(listed)
    }

    /// The map if the cluster follows it and serves, or else what is wrong. A node's list of troubles may be a second old.
    async fn inspect(&self) -> Result<Result<Map, Vec<String>>> {
        let nodes = self.stage.nodes;
        let map: Map = match nodes.give(self.any_node(0)?, &Order::Map).await {
            Ok(map) => map,
            Err(unmet) => return Ok(Err(vec![format!("there is no map: {unmet:?}")])),
        };
        let members = IDS.filter(|id| !self.facts.removed.contains(id));
        let mut wrong = differences(nodes, &map, members.clone()).await?;
        let overlooked = self.facts.removed.iter().filter(|id| nodes.is_running(**id));
        wrong.extend(overlooked.map(|id| format!("node {id} was removed, and lists no trouble")));
        if wrong.is_empty() {
            let probes = map
                .wanted
                .keys()
                .zip(members.cycle())
                .map(async |(shard, id)| (shard, id, nodes.probe(id, *shard).await));
            for (shard, id, outcome) in join_all(probes).await {
                match outcome {
                    Ok(()) => {}
                    Err(Reply::Failed(why)) => bail!("a command for shard {shard} fails at node {id}: {why}"),
                    Err(reply) => wrong.push(format!("shard {shard} takes no command at node {id}: {reply:?}")),
                }
            }
        }
        Ok(if wrong.is_empty() { Ok(map) } else { Err(wrong) })
    }

    /// Returns whether the remedy has succeeded.
    async fn apply(&self, remedy: Remedy) -> Result<bool> {
        let nodes = self.stage.nodes;
        match remedy {
            Remedy::StartNodes => self.intact().try_for_each(|id| self.start(id)).map(|()| true),
            Remedy::Retire(id) => {
                self.stage.say(&format!("operator: stops node {id}, and empties its directory"));
                nodes.wipe(id).map(|()| true)
            }
            Remedy::Recover(shard) => self.recover(shard).await,
            Remedy::Restore(shard) => self.restore(shard).await,
            Remedy::ReplaceNodes => {
                let mut are_replaced = true;
                for id in self.facts.lost.iter().copied() {
                    self.start(id)?;
                    are_replaced &= self.call(self.any_node(0)?, Order::ReplaceNode(id, nodes.gates[&id])).await?;
                }
                Ok(are_replaced)
            }
            Remedy::DiscardOlderCopies { node, shard } => self.call(node, Order::DiscardOlderCopies(shard)).await,
        }
    }

    fn start(&self, id: u64) -> Result<()> {
        if self.stage.nodes.is_running(id) {
            return Ok(());
        }
        self.stage.say(&format!("operator: starts node {id}"));
        self.stage.nodes.start(id)
    }

    /// Calls `recover` at all nodes with a copy at once. The nodes must find the best copy themselves.
    async fn recover(&self, shard: u32) -> Result<bool> {
        let Ok(map) = self.stage.nodes.give::<Map>(self.any_node(shard)?, &Order::Map).await else { return Ok(false) };
        let wanted = map.wanted.get(&shard).with_context(|| format!("the map has lost shard {shard}"))?;
        let holders: Vec<u64> = self.intact().filter(|id| wanted.contains(id)).collect();
        if holders.is_empty() {
            return self.restore(shard).await;
        }
        Ok(try_join_all(holders.into_iter().map(|id| self.call(id, Order::Recover(shard)))).await?.contains(&true))
    }

    async fn restore(&self, shard: u32) -> Result<bool> {
        let order = match &self.facts.backup {
            Some((backup, shards)) if shards.contains(&shard) => Order::RestoreShard(shard, backup.clone()),
            _ => Order::BeginEmpty(shard),
        };
        self.call(self.any_node(shard)?, order).await
    }

    /// Makes a call once. It may be refused, since the trouble may be over. If it is not, the nodes go on listing it.
    async fn call(&self, id: u64, order: Order) -> Result<bool> {
        let outcome = self.stage.nodes.give::<()>(id, &order).await;
        let line = format!("operator: {order:?} at node {id}: {outcome:?}");
        if self.said.borrow_mut().insert(line.clone()) {
            self.stage.say(&line);
        }
        match outcome {
            Err(Unmet::ForGood(why)) => bail!("{order:?} fails at node {id}: {why}"),
            outcome => Ok(outcome.is_ok()),
        }
    }
}
