//! `raft-node recover`: one node goes on alone when a majority of the others is lost for good.

use anyhow::{Result, bail};
use raft_core::{EntryKind, LogIndex, NodeId, Status};
use raft_node::kv::KvStore;
use raft_node::{Shortfall, StartError};
use raft_node_kv::auth::{AuthChange, Caller};
use raft_node_kv::commands::{Command, Phase, Progress};
use raft_node_kv::{auth, commands};
use raft_node_runtime::StoppedNode;
use raft_node_runtime::startup::{LogState, Marker, Stored};
use serde_json::json;

use super::{Done, RecoverArgs, offline, output};
use crate::daemon::{recovery, stopped};

pub(super) fn run(args: &RecoverArgs) -> Result<Done> {
    offline::prepare(&args.node)?;
    let advice = "its own program calls `ReplicaBuilder::survivor` or `ShardsBuilder::survivor_async`. For one shard, run \
                  `raft-node shards recover`";
    let config = offline::config_with_data(&args.node, advice)?;
    let (id, dir) = (config.id, config.data_dir.display().to_string());
    let found_on_disk = Stored::read(&config.data_dir);
    if found_on_disk.log == LogState::Missing {
        bail!("there is no log of a node in {dir}");
    }
    if args.force {
        stopped::roll_back_copy(&config)?;
    }
    let survivor = stopped::node(&config)?;
    let status = survivor.status().clone();
    if status.last_log.index == LogIndex::ZERO {
        bail!("node {id} has no data in {dir}, so there is nothing to recover");
    }
    let stored = *survivor.machine.monitor().progress().borrow();
    let Switches { has_history, is_upgraded } =
        switches(&stored, &survivor).map_err(|error| stopped::explain(&config, error))?;
    if args.disable_auth && !(has_history && is_upgraded) {
        bail!("node {id} has no users, and authentication is off: leave out --disable-auth");
    }
    let is_alone = survivor.is_alone();
    let shortfall = survivor.shortfall();
    let is_bumped = args.bump.by.is_some_and(|by| by > 0);
    let loses_learners = args.force && !lost(&status).is_empty();
    let is_interrupted = found_on_disk.has(Marker::Recovering);
    let is_needed = !is_alone || loses_learners || is_bumped || args.disable_auth || is_interrupted;
    let mut revision = None;
    if args.force {
        let mut commands = Vec::new();
        if is_needed && is_upgraded {
            commands.push(commands::encode(&Command::SetClusterId { cluster_id: commands::new_cluster_id() }));
        }
        if args.disable_auth {
            commands.push(auth::AuthCommand::Change(AuthChange::Disable).encode());
        }
        if is_upgraded {
            commands = commands.iter().map(|command| auth::wrap(&Caller::Node, command)).collect();
        }
        // The directory of a lone node may be a copy from earlier, so it gets a new founding id and revision, too.
        revision = Some(recovery::recover(&config, survivor, args.others.assume_lost, &commands, args.bump.raise())?);
        if args.disable_auth {
            record_disabled_auth();
        }
    }
    let done = if is_needed && !args.force { Done::DryRun } else { Done::Ok };
    if args.node.json {
        let mut document = found(&status, is_alone, is_needed && args.force);
        if let Some(revision) = revision {
            document["revision"] = revision.into();
        }
        if let Some(Shortfall { last_index, had_applied, .. }) = shortfall {
            document["shortfall"] =
                json!({ "last_index": last_index.0, "had_applied": had_applied.map(|index| index.0) });
        }
        output::json(&document)?;
        return Ok(done);
    }
    let outcome = match (is_needed, args.force) {
        (false, _) => format!("Node {id} is the only voter already. Its keys are as they were: start it."),
        (true, true) => format!("Node {id} is the only voter now. Start it, and add others:\n{}", others(&status)),
        (true, false) => format!("{}\nNothing was changed. With --force it is done.", outlook(&status)),
    };
    let revision = revision.map_or_default(|revision| format!("The revision is {revision} now.\n"));
    let auth = if args.disable_auth && args.force { "Authentication is off now.\n" } else { "" };
    let shortfall = shortfall.map_or_default(|shortfall| format!("Warning: {shortfall}.\n"));
    output::text(&format!("{}\n{shortfall}{revision}{auth}{outcome}", describe(&status, &dir)))?;
    Ok(done)
}

/// Writes the security event. The log of an offline command shows only warnings, and no targets: hence the span.
fn record_disabled_auth() {
    let user = format!("uid {}", rustix::process::getuid().as_raw());
    let _span = tracing::warn_span!("audit").entered();
    tracing::warn!(target: "audit", user, change = "authentication is disabled by `recover`", "change made");
}

/// What a store has switched on at the end of its node's log.
struct Switches {
    has_history: bool,
    is_upgraded: bool,
}

fn switches(stored: &Progress, survivor: &StoppedNode<KvStore>) -> Result<Switches, StartError> {
    let mut found = Switches { has_history: stored.phase == Phase::On, is_upgraded: stored.upgrade == Phase::On };
    for entries in survivor.unapplied() {
        for entry in entries?.iter().filter(|entry| entry.kind == EntryKind::Command) {
            match commands::decode(auth::unwrap(entry.payload).1) {
                Ok(Command::Enable { .. }) => found.has_history = true,
                Ok(Command::Upgrade { .. }) => found.is_upgraded = true,
                _ => {}
            }
        }
    }
    Ok(found)
}

/// The other members, as far as this node knows.
fn lost(status: &Status) -> Vec<NodeId> {
    status.membership.members().into_iter().filter(|id| *id != status.id).collect()
}

fn list(ids: &[NodeId]) -> String {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    if ids.is_empty() { "none".to_owned() } else { ids.join(", ") }
}

fn describe(status: &Status, dir: &str) -> String {
    let Status { id, current_term, last_log, applied_index, membership, membership_index, .. } = status;
    let mut voters = list(membership.voters());
    if membership.is_joint() {
        voters = format!("{voters} (in place of {}: that change is not complete)", list(membership.outgoing()));
    }
    let mut text = format!(
        "Node {id}, in {dir}\n  term           {current_term}\n  last entry     {} of term {}\n  applied        {applied_index}\n  \
         voters         {voters}\n  learners       {}\n  known since    entry {membership_index}\n",
        last_log.index,
        last_log.term,
        list(membership.learners()),
    );
    if !membership.is_voter(*id) || membership.identity(*id) != status.identity {
        text += "This node is no voter: it was removed, or has not caught up. It may be far behind.\n";
    }
    text
}

/// Describes what the recovery would lead to.
fn outlook(status: &Status) -> String {
    let Status { id, last_log, applied_index, .. } = status;
    let uncertain = if last_log.index > *applied_index {
        format!(
            "Entries {} to {} count as committed then, whether they were or not.",
            applied_index.next(),
            last_log.index
        )
    } else {
        "All entries of this node are known to be committed.".to_owned()
    };
    format!(
        "Use this only after permanent quorum loss. Of the surviving nodes, take the one whose last entry has the \
         highest term, and then the highest index.\n\
         Node {id} would be the only voter.\n\
         - What it does not have is lost, acknowledged or not.\n\
         - {uncertain}\n\
         {}",
        others(status)
    )
}

fn others(status: &Status) -> String {
    format!(
        "- The others ({}) belong to the old cluster. They stop when they find this node at its address, and keep \
         their files.\n\
         - To add a node, under an old id or a new one, move its data directory aside, start it, and run \
         `raft-node member add ID ADDRESS`.\n\
         - If its settings have `join = false`, remove that first, or nodes without data may bootstrap a second \
         cluster (split brain).",
        list(&lost(status))
    )
}

fn found(status: &Status, is_alone: bool, recovered: bool) -> serde_json::Value {
    let Status { id, current_term, last_log, applied_index, membership, membership_index, .. } = status;
    let ids = |ids: &[NodeId]| ids.iter().map(|id| id.0).collect::<Vec<_>>();
    json!({
        "node": id.0, "term": current_term.0, "last_term": last_log.term.0, "last_index": last_log.index.0, "applied_index": applied_index.0,
        "membership_index": membership_index.0, "voters": ids(membership.voters()), "outgoing": ids(membership.outgoing()),
        "learners": ids(membership.learners()), "lost": ids(&lost(status)), "only_voter": is_alone || recovered, "recovered": recovered
    })
}
