//! The round in which a node is cut off from the other two copies of a shard, but not from the home group, and calls
//! `recover`. Those copies are a working majority, so the call must be refused.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use tokio::time::sleep;

use super::orders::{Map, Order, SHARDS, Unmet};
use super::rounds::{Stage, choose};

pub(super) const REFUSED: &str = "recover refused beside a majority";

/// The call comes within this time after the cut, so before or after the node has noticed the cut.
const CALLED_WITHIN: Duration = Duration::from_secs(3);

pub(super) async fn play(stage: Stage<'_>, map: &Map, mut dice: Dice) -> Result<()> {
    let nodes = stage.nodes;
    let leader = async || nodes.give::<Option<u64>>(1, &Order::HomeLeader).await.ok().flatten();
    let leader = nodes.wait_until("the home group has a leader", leader).await?;
    // The shard is one of the load, whose history would show a lost command.
    let shard = dice.pick(SHARDS as usize) as u32;
    let mut majority = choose(map.wanted[&shard].iter().copied(), 3, &mut dice);
    majority.sort_by_key(|id| *id == leader);
    let caller = majority.pop().context("the shard has no copy")?;

    // Of a link that is cut in one direction only, the caller still gets the packets.
    let deaf = majority[..[0, 1, 2, 2][dice.pick(4)]].to_vec();
    stage.say(&format!("nodes {majority:?} do not hear node {caller}, which does not hear nodes {deaf:?}"));
    nodes.cut_between(&[caller], &deaf);
    let is_cut = |from: NodeId, to: NodeId| from.0 == caller && majority.contains(&to.0);
    nodes.network.change(is_cut, |policy| policy.cut = true);

    let serves = async || nodes.probe(majority[0], shard).await.ok();
    let serves = nodes.wait_until("the majority beside the cut links takes a command", serves);
    let recover = async {
        sleep(dice.time(Duration::ZERO, CALLED_WITHIN)).await;
        Ok(nodes.give::<()>(caller, &Order::Recover(shard)).await)
    };
    let ((), outcome) = tokio::try_join!(serves, recover)?;
    stage.say(&format!("Recover({shard}) at node {caller}: {outcome:?}"));
    nodes.network.heal();
    match outcome {
        Ok(()) => bail!("node {caller} has recovered shard {shard}, although its majority {majority:?} works"),
        Err(Unmet::ForGood(why)) => bail!("the recovery of shard {shard} fails at node {caller}: {why}"),
        Err(Unmet::Refused(_)) => stage.deed(REFUSED),
        // The home group has elected a leader that the caller does not reach.
        Err(Unmet::Unsent | Unmet::ForNow(_)) => {}
    }
    Ok(())
}
