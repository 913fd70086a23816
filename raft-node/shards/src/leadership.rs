//! A task for each shard that this node leads.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use raft_node_api::ShardId;
use raft_node_replica::{Leadership, Replica, Replicated};
use tokio::task::JoinSet;

use crate::copies::CopyState;
use crate::handle::Shards;

impl<A: Replicated> Shards<A> {
    /// Runs `task` for each shard, each time this node becomes its leader, until the node stops or the future is dropped.
    /// Spawn this on every node. The rules of [`Replica::while_leading`] hold for each shard.
    pub async fn while_leading<F, E>(self, task: impl Fn(ShardId, Leadership<A>) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + Send + 'static,
    {
        let task = Arc::new(task);
        let mut states = self.host.copies.watch();
        let mut tasks = JoinSet::new();
        let mut attended = BTreeSet::new();
        loop {
            for (key, state) in &*states.borrow_and_update() {
                let CopyState::Open(copy) = state else { continue };
                if !attended.contains(key) && copy.raft().leader().has_changed().is_ok() {
                    let (node, key, copy, task) = (self.clone(), *key, copy.clone(), task.clone());
                    attended.insert(key);
                    tasks.spawn(async move {
                        if node.may_serve(key, &copy).await {
                            copy.while_leading(|leadership| task(key.0, leadership)).await;
                        }
                        key
                    });
                }
            }
            tokio::select! {
                _ = self.raft().stopped() => return,
                _ = states.changed() => {}
                Some(Ok(key)) = tasks.join_next() => drop(attended.remove(&key)),
            }
        }
    }

    /// Waits until the map lets a copy serve. Returns `false` if the copy stops before.
    async fn may_serve(&self, (shard, generation): (ShardId, u32), copy: &Replica<A>) -> bool {
        let mut news = self.host.known.subscribe();
        let voters = || copy.raft().watch().borrow().membership.voters().len();
        tokio::select! {
            outcome = news.wait_for(|known| known.lets_serve(shard, generation, voters())) => outcome.is_ok(),
            _ = copy.stopped() => false,
        }
    }
}
