//! Extra shards, beside those of the load, for the rounds that lose commands by design. Each knows exactly which of its
//! commands must survive.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;

use super::nodes::Nodes;
use super::orders::{Map, Order, no_op};
use crate::disk_app::{Command, Items, Reply};

/// What must become of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// It is applied once.
    Kept,
    /// Neither the surviving copy nor the backup has it. It is applied once in the first generation, and in no other.
    FirstGenerationOnly,
    /// The client was told that it has no effect.
    Absent,
    /// Its outcome is unknown.
    AtMostOnce,
}

pub(super) struct Extra<'a> {
    nodes: &'a Nodes<'a>,
    pub(super) shard: u32,
    /// By the keys of their counters.
    commands: RefCell<BTreeMap<String, Expected>>,
}

impl<'a> Extra<'a> {
    /// Creates a shard, and moves its copies to the `holders`.
    pub(super) async fn create(nodes: &'a Nodes<'a>, shard: u32, holders: &[u64]) -> Result<Extra<'a>> {
        nodes.insist::<()>(1, Order::Create { shard, copies: holders.len() }).await?;
        let map: Map = nodes.insist(1, Order::Map).await?;
        let present = map.wanted.get(&shard).with_context(|| format!("the map lacks the new shard {shard}"))?;
        let surplus = present.iter().filter(|id| !holders.contains(id));
        for (&from, &to) in surplus.zip(holders.iter().filter(|id| !present.contains(id))) {
            nodes.insist::<()>(1, Order::Move { shard, from, to }).await?;
        }
        Ok(Extra { nodes, shard, commands: RefCell::default() })
    }

    /// Has node `id` submit a new command. Returns whether it was acknowledged, in which case it is `expected` so.
    pub(super) async fn try_write(&self, id: u64, expected: Expected) -> bool {
        let counter = format!("{}-at-node-{id}", self.commands.borrow().len());
        // This future may be dropped before the reply comes.
        self.commands.borrow_mut().insert(counter.clone(), Expected::AtMostOnce);
        let command = Command::Counted { counter: counter.clone(), command: Box::new(no_op(String::new())) };
        let (is_acknowledged, expected) = match self.nodes.orders.call(id, &Order::Submit(self.shard, command)).await {
            Reply::Mismatch { .. } => (true, expected),
            Reply::NotDone => (false, Expected::Absent),
            _ => (false, Expected::AtMostOnce),
        };
        self.commands.borrow_mut().insert(counter, expected);
        is_acknowledged
    }

    /// Has node `id` submit new commands, until a few are acknowledged.
    pub(super) async fn write(&self, id: u64, expected: Expected) -> Result<()> {
        let what = format!("shard {} takes a command at node {id}", self.shard);
        for _ in 0..3 {
            self.nodes.wait_until(&what, async || self.try_write(id, expected).await.then_some(())).await?;
        }
        Ok(())
    }

    /// Returns when the copy at node `id` has applied all that is acknowledged.
    pub(super) async fn read_at(&self, id: u64) -> Result<Items> {
        self.nodes.insist(id, Order::Contents(self.shard)).await
    }

    /// Compares each copy with what is expected. The copies must be where the `map` says.
    pub(super) async fn check(&self, map: &Map) -> Result<()> {
        let shard = self.shard;
        let holders = map.wanted.get(&shard).with_context(|| format!("the map has lost shard {shard}"))?;
        let generation = map.generations[&shard];
        for (id, items) in holders.iter().zip(try_join_all(holders.iter().map(|id| self.read_at(*id))).await?) {
            let counts = items.into_iter().map(|(key, item)| Ok((key, item.value.parse()?))).collect::<Result<_>>()?;
            let wrong = mismatches(&self.commands.borrow(), &counts, generation).join("; ");
            ensure!(wrong.is_empty(), "shard {shard}, generation {generation}, at node {id}: {wrong}");
        }
        self.nodes.insist(holders[0], Order::Verify(shard)).await
    }
}

/// How the `counts` of applications in a copy of this `generation` differ from what is expected of the `commands`.
fn mismatches(commands: &BTreeMap<String, Expected>, counts: &BTreeMap<String, u64>, generation: u32) -> Vec<String> {
    let unknown = counts.keys().filter(|key| !commands.contains_key(*key));
    let mut wrong: Vec<String> = unknown.map(|key| format!("nobody has submitted the command {key}")).collect();
    for (key, expected) in commands {
        let count = counts.get(key).copied().unwrap_or(0);
        let is_right = match expected {
            Expected::Kept => count == 1,
            Expected::FirstGenerationOnly => count == u64::from(generation == 1),
            Expected::Absent => count == 0,
            Expected::AtMostOnce => count <= 1,
        };
        if !is_right {
            wrong.push(format!("the command {key} must be {expected:?}, and was applied {count} times"));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_expected_counts_pass() {
        // What is expected, the generation, and whether the counts 0, 1 and 2 pass.
        let cases = [
            (Expected::Kept, 1, [false, true, false]),
            (Expected::Kept, 2, [false, true, false]),
            (Expected::FirstGenerationOnly, 1, [false, true, false]),
            (Expected::FirstGenerationOnly, 2, [true, false, false]),
            (Expected::Absent, 1, [true, false, false]),
            (Expected::AtMostOnce, 2, [true, true, false]),
        ];
        for (expected, generation, verdicts) in cases {
            let commands = [("a".to_owned(), expected)].into();
            let passes = |count| {
                let counts = (count > 0).then(|| ("a".to_owned(), count)).into_iter().collect();
                mismatches(&commands, &counts, generation).is_empty()
            };
            assert_eq!([0, 1, 2].map(passes), verdicts, "{expected:?} in generation {generation}");
        }
        assert_eq!(mismatches(&BTreeMap::new(), &[("a".to_owned(), 1)].into(), 1).len(), 1);
    }
}
