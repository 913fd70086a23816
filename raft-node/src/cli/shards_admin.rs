//! `raft-node shards`: administers a cluster of `Shards`, whatever its application is.

mod args;
mod show;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node::client::Client;
use raft_node::{Backup, ReplicaError, ShardId, ShardsAdmin};
use serde_json::json;

pub(super) use self::args::ShardsArgs;
use self::args::{Change, Destructive, Renewed, ShardsCommand, Target, shards_in};
use self::show::Meter;
use super::progress::Amount;
use super::{ClientArgs, Done, commands, output, verify};

/// Shards that are created at a time.
const AT_A_TIME: usize = 8;
/// For a shard that the map lacks.
const COPIES: usize = 3;

pub(super) fn run(args: &ShardsArgs) -> Result<Done> {
    commands::with_client(&args.client, false, async |client| Box::pin(carry_out(args, &client)).await)
}

async fn carry_out(args: &ShardsArgs, client: &Client) -> Result<Done> {
    let admin = ShardsAdmin::new(client);
    let admin = if let Some(wait) = args.wait { admin.wait(wait) } else { admin };
    // The bar is erased when the operator is dropped, which is before anything is printed.
    let operator = || Operator::new(&args.client, admin.clone());
    match &args.command {
        ShardsCommand::Placement => show::placement(&args.client, &admin.placement().await?),
        ShardsCommand::Troubles => show::troubles(&args.client, client, &admin).await,
        ShardsCommand::Verify { shard } => verify::shards(&args.client, client, *shard, args.wait).await,
        ShardsCommand::Backup { directory, except, local } => {
            let saved = operator().back_up(directory, except, *local).await?;
            if let Some(node) = local {
                let caveat = format!("the copies at node {node} may lack acknowledged commands");
                output::notice(&args.client, "warning", &caveat);
            }
            show::backup(&args.client, directory, &saved)
        }
        ShardsCommand::Change(change) => {
            commands::report_interruption(&args.client);
            let made = operator().change(change).await?;
            tell(&args.client, Outcome::Made(made))
        }
        ShardsCommand::Destructive(change) => {
            commands::report_interruption(&args.client);
            let outcome = operator().give_up_data(change).await?;
            tell(&args.client, outcome)
        }
    }
}

/// What has come of a command that changes the cluster.
enum Outcome {
    Made(String),
    /// It would give up the data that this text names, and `--force` is missing.
    Unconfirmed(String),
}

fn tell(args: &ClientArgs, outcome: Outcome) -> Result<Done> {
    let (text, done) = match outcome {
        Outcome::Made(text) => (text, Done::Ok),
        Outcome::Unconfirmed(loss) => (format!("{loss}\nNothing was changed. With --force it is done."), Done::DryRun),
    };
    output::line(args, &json!({ "done": done == Done::Ok, "message": text }), &text)?;
    Ok(done)
}

struct Operator {
    admin: ShardsAdmin,
    meter: Arc<Meter>,
}

impl Operator {
    fn new(args: &ClientArgs, admin: ShardsAdmin) -> Self {
        let meter = Arc::new(Meter::new(args));
        let shown = meter.clone();
        Operator { admin: admin.on_progress(move |progress| shown.of_call(progress)), meter }
    }

    async fn change(&self, command: &Change) -> Result<String> {
        let admin = &self.admin;
        Ok(match command {
            Change::Create { shards, copies } => self.create(shards, *copies).await?,
            Change::Move { shard, from, to } => {
                admin.move_copy(*shard, *from, *to).await?;
                format!("shard {shard} has moved from node {from} to node {to}")
            }
            Change::Drain { node } => admin.drain(*node).await.map(|()| format!("node {node} is drained"))?,
            Change::Undrain { node } => {
                admin.undrain(*node).await?;
                format!("node {node} takes copies again: `raft-node shards balance` gives it some")
            }
            Change::Balance => admin.balance().await.map(|()| "the shards are balanced".to_owned())?,
            Change::AddNode { id, address } => {
                admin.add_node(*id, address).await?;
                format!("node {id} is a member: `raft-node shards balance` gives it copies")
            }
            Change::ReplaceNode { old, new, address } => {
                admin.replace_node(*old, *new, address).await?;
                format!("node {new} has replaced node {old}, and all shards have their copies")
            }
            Change::RemoveNode { id } => {
                admin.remove_node(*id).await?;
                format!("node {id} is no member, and can be stopped")
            }
            Change::Repair { shard, node } => {
                admin.repair_copy(*node, *shard).await?;
                format!("node {node} has a new copy of shard {shard}")
            }
            Change::Restore { directory, copies } => {
                let restored = match copies {
                    Some(copies) => admin.restore_with_copies(directory, *copies).await?,
                    None => admin.restore(directory).await?,
                };
                let directory = directory.display();
                match restored[..] {
                    [] => {
                        format!("no shard was left to restore: the cluster has been restored from {directory} already")
                    }
                    [shard] => format!("shard {shard} is restored from {directory}"),
                    _ => format!("{} shards are restored from {directory}", restored.len()),
                }
            }
        })
    }

    async fn give_up_data(&self, command: &Destructive) -> Result<Outcome> {
        let admin = &self.admin;
        match command {
            Destructive::Delete { target: target @ Target { shard, .. } } => {
                let loss =
                    format!("Shard {shard} would be deleted with all its data, and its id could not be used again.");
                confirmed(target, loss, admin.delete(*shard), format!("shard {shard} is deleted")).await
            }
            Destructive::DiscardOlderCopies { target: target @ Target { shard, .. }, node } => {
                let loss = format!(
                    "Node {node} would delete its older copies of shard {shard}. They may hold commands that the recovery has lost."
                );
                let made = format!("node {node} has no older copy of shard {shard}");
                confirmed(target, loss, admin.discard_older_copies(*node, *shard), made).await
            }
            Destructive::Recover { renewed, node, from_older_copy } => {
                self.recover(renewed, *node, *from_older_copy).await
            }
            Destructive::BeginEmpty { renewed } => {
                let (shard, copies) = (renewed.target.shard, self.copies(renewed).await?);
                let loss = format!(
                    "Shard {shard} would begin again with {copies} empty copies. All its commands would be lost."
                );
                let made = format!("shard {shard} has begun again, with {copies} empty copies");
                confirmed(&renewed.target, loss, admin.begin_empty(shard, copies), made).await
            }
            Destructive::RestoreShard { directory, renewed } => {
                let (shard, copies) = (renewed.target.shard, self.copies(renewed).await?);
                let loss = format!(
                    "Shard {shard} would go back to the backup, with {copies} copies. All later commands would be lost."
                );
                let made = format!("shard {shard} is restored, with {copies} copies");
                confirmed(&renewed.target, loss, admin.restore_shard(directory, shard, copies), made).await
            }
        }
    }

    async fn create(&self, ranges: &[RangeInclusive<u32>], copies: usize) -> Result<String> {
        let shards = Vec::from_iter(shards_in(ranges));
        // The bar shows the number of shards, and not the progress of each.
        let admin = self.admin.clone().on_progress(drop);
        let mut created = 0;
        for some in shards.chunks(AT_A_TIME) {
            self.meter.show(&format!("{created} of {} shards are created", shards.len()), Amount::Unknown);
            let outcomes = join_all(some.iter().map(|shard| admin.create(*shard, copies))).await;
            created += outcomes.iter().flatten().count();
            let failures = some.iter().zip(outcomes).filter_map(|(shard, outcome)| Some((shard, outcome.err()?)));
            if let Some((shard, error)) = failures.min_by_key(|(_, error)| !error.may_have_effect()) {
                // The exit code of an unavailable cluster would say that nothing was changed.
                let is_partial = created > 0 && matches!(error, ReplicaError::Unavailable(_));
                let error = error.after(is_partial.then_some("other shards were created"));
                return Err(error).context(format!("shard {shard} ({created} of {} are created)", shards.len()));
            }
        }
        Ok(format!("{created} shards are created, each with {copies} copies"))
    }

    async fn recover(&self, renewed: &Renewed, node: Option<NodeId>, from_older_copy: bool) -> Result<Outcome> {
        let (shard, copies) = (renewed.target.shard, self.copies(renewed).await?);
        let node = match node {
            Some(node) => node,
            None => self.admin.best_copy(shard).await?.with_context(|| {
                format!(
                    "no node that answers has a copy of shard {shard}\n\
                     start one that has, name one with a set-aside copy with --node, or run `raft-node shards \
                     restore-shard` or `raft-node shards begin-empty`"
                )
            })?,
        };
        let loss = format!(
            "Shard {shard} would continue from the copy at node {node}, with {copies} copies. Commands that this copy \
             lacks would be lost, acknowledged or not."
        );
        let made = format!("shard {shard} continues from the copy at node {node}, with {copies} copies");
        if from_older_copy {
            confirmed(&renewed.target, loss, self.admin.recover_from_older_copy(node, shard, copies), made).await
        } else {
            confirmed(&renewed.target, loss, self.admin.recover(node, shard, copies), made).await
        }
    }

    async fn copies(&self, renewed: &Renewed) -> Result<usize> {
        if let Some(copies) = renewed.copies {
            return Ok(copies);
        }
        Ok(self.admin.placement().await?.shards.get(&renewed.target.shard).map_or(COPIES, |shard| shard.wanted.len()))
    }

    async fn back_up(
        &self,
        directory: &Path,
        except: &[RangeInclusive<u32>],
        local: Option<NodeId>,
    ) -> Result<BTreeMap<ShardId, Backup>, ReplicaError> {
        let left_out = shards_in(except);
        let Some(node) = local else { return self.admin.back_up_except(directory, left_out).await };
        let shards = self.admin.local_shards(node).await?.into_iter().filter(|shard| !left_out.contains(shard));
        self.admin.back_up_local_copies(node, directory, shards).await
    }
}

/// Makes the `call` only with `--force`.
async fn confirmed(
    target: &Target,
    loss: String,
    call: impl Future<Output = Result<(), ReplicaError>>,
    made: String,
) -> Result<Outcome> {
    if !target.force {
        return Ok(Outcome::Unconfirmed(loss));
    }
    call.await?;
    Ok(Outcome::Made(made))
}
