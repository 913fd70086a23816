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
        let copies = &self.host.copies;
        let all = || copies.watch().borrow().keys().copied().collect::<Vec<_>>();
        let mut opened = copies.opened();
        let mut tasks = JoinSet::new();
        let mut attended = BTreeSet::new();
        let mut due = all();
        loop {
            for key @ (shard, generation) in due {
                let Some(CopyState::Open(copy)) = copies.state(shard, generation) else { continue };
                if !attended.contains(&key) && copy.raft().leader().has_changed().is_ok() {
                    let (node, task) = (self.clone(), task.clone());
                    attended.insert(key);
                    tasks.spawn(async move {
                        if node.may_serve(key, &copy).await {
                            copy.while_leading(|leadership| task(key.0, leadership)).await;
                        }
                        key
                    });
                }
            }
            due = tokio::select! {
                _ = self.raft().stopped() => return,
                next = opened.recv() => next.map_or_else(|_missed| all(), |key| vec![key]),
                // The copy may have been opened again meanwhile.
                Some(Ok(key)) = tasks.join_next() => {
                    attended.remove(&key);
                    vec![key]
                }
            };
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
