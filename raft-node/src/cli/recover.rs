//! `raft-node recover`: one node goes on alone when a majority of the others is lost for good.

use anyhow::{Context as _, Result, bail};
use raft_core::{LogIndex, NodeId, Status};
use raft_node::repair::Repair;
use raft_storage::Engine;
use serde_json::json;

use super::{Done, RecoverArgs, offline, output};

pub(super) fn run(args: &RecoverArgs) -> Result<Done> {
    offline::prepare(&args.node)?;
    let config = offline::config(&args.node)?;
    let (id, dir) = (config.id, config.data_dir.display().to_string());
    if Engine::found_in(config.data_dir.join("log")).is_none() {
        bail!("there is no log of a node in {dir}");
    }
    let (data_dir, cluster) = (config.data_dir.clone(), config.cluster.clone());
    let survivor = offline::node(config)?.survivor().map_err(|error| offline::explain(id, error))?;
    let status = survivor.status().clone();
    if status.last_log.index == LogIndex::ZERO {
        bail!("node {id} remembers nothing in {dir}: there is nothing to begin with");
    }
    let (is_alone, forced) = (survivor.is_alone(), args.force);
    if forced {
        Repair::forget(&data_dir, &cluster, id).context("cannot give up the repair that was under way")?;
    }
    if forced && !is_alone {
        survivor.recover().context("it is not known whether that was written: look again")?;
    }
    let done = if is_alone || forced { Done::Ok } else { Done::DryRun };
    if args.node.json {
        output::json(&found(&status, is_alone, forced && !is_alone))?;
        return Ok(done);
    }
    let outcome = match (is_alone, forced) {
        (true, _) => format!("Node {id} is the only voter already. Nothing was changed: start it."),
        (false, true) => format!("Node {id} is the only voter now. Start it, and add others:\n{}", others(&status)),
        (false, false) => format!("{}\nNothing was changed. With --force it is done.", outlook(&status)),
    };
    output::text(&format!("{}\n{outcome}", describe(&status, &dir)))?;
    Ok(done)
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
        text += "This node has no vote there: it was removed, or has not caught up. It may lack much.\n";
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
        "All that it has was committed.".to_owned()
    };
    format!(
        "Only for when a majority of the voters is lost for good. Of several nodes that are left take the one whose last entry has the highest term, and of these the highest index.\n\
         Node {id} would be the only voter.\n- What it does not have is lost, acknowledged or not.\n- {uncertain}\n{}",
        others(status)
    )
}

fn others(status: &Status) -> String {
    format!(
        "- What is in the data directories of the others ({}) must never be used again: they would go on as the cluster that was.\n\
         - Whoever is to belong to the cluster, under an old id or a new one, begins with an empty directory: `raft-node serve --join`, then `raft-node member add ID ADDRESS`. \
         Without --join, those with empty directories may begin another cluster.",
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
