//! Gives each operation of an administrator's client its call of [`Shards`].

use std::sync::Arc;

use raft_node_remote::job::{JobState, Operation, Verdict};
use raft_node_replica::{ReplicaError, Replicated, VerifyError};

use crate::handle::Shards;
use crate::operation::{Destination, Origin, Transfer};

/// Returns the state in which the job ends.
pub(super) async fn carry_out<A: Replicated>(
    shards: &Shards<A>,
    operation: Operation,
    transfer: Arc<Transfer>,
) -> Result<JobState, ReplicaError> {
    match operation {
        Operation::Placement => JobState::done(&shards.placement().await?),
        Operation::Troubles => JobState::done(&shards.troubles()),
        Operation::LocalShards => JobState::done(&shards.local_shards()),
        Operation::Create { shard, copies } => JobState::done(&shards.create(shard, copies).await?),
        Operation::Delete { shard } => JobState::done(&shards.delete(shard).await?),
        Operation::MoveCopy { shard, from, to } => JobState::done(&shards.move_copy(shard, from, to).await?),
        Operation::Drain { node } => JobState::done(&shards.drain(node).await?),
        Operation::Undrain { node } => JobState::done(&shards.undrain(node).await?),
        Operation::Balance => JobState::done(&shards.balance().await?),
        Operation::AddNode { node, address } => JobState::done(&shards.add_node(node, &address).await?),
        Operation::ReplaceNode { old, new, address } => JobState::done(&shards.replace_node(old, new, &address).await?),
        Operation::RemoveNode { node } => JobState::done(&shards.remove_node(node).await?),
        Operation::Verify { shard } => JobState::done(&match shards.shard(shard).verify().await {
            Ok(index) => Verdict::Equal(index),
            Err(VerifyError::Differ { groups, .. }) => Verdict::Differ(groups),
            Err(VerifyError::NotCompared { nodes, .. }) => Verdict::NotCompared(nodes),
            Err(VerifyError::Replica(error)) => return Err(error),
            Err(other) => return Err(ReplicaError::Refused(other.to_string())),
        }),
        Operation::RepairCopy { shard } => JobState::done(&shards.repair_copy(shard).await?),
        Operation::BestCopy { shard } => JobState::done(&shards.best_copy(shard).await?),
        Operation::Recover { shard, copies } => JobState::done(&shards.recover(shard, copies).await?),
        Operation::RecoverFromOlderCopy { shard, copies } => {
            JobState::done(&shards.recover_from_older_copy(shard, copies).await?)
        }
        Operation::BeginEmpty { shard, copies } => JobState::done(&shards.begin_empty(shard, copies).await?),
        Operation::DiscardOlderCopies { shard } => JobState::done(&shards.discard_older_copies(shard).await?),
        Operation::BackUp { left_out } => {
            JobState::done(&shards.save_all(&Destination::Client(transfer), &left_out).await?)
        }
        Operation::BackUpLocalCopies { shards: ids } => {
            JobState::done(&shards.save_local_copies(&Destination::Client(transfer), ids).await?)
        }
        Operation::Restore { copies } => JobState::done(&shards.restore_from(&Origin::Client(transfer), copies).await?),
        Operation::RestoreShard { shard, copies } => {
            JobState::done(&shards.restore_shard_from(&Origin::Client(transfer), shard, copies).await?)
        }
    }
}
