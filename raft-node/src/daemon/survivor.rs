//! Makes a stopped node the only voter of its cluster, and raises its revision.
//!
//! That takes several durable steps. The recovery comes first, because only then may the store apply entries that were
//! not committed. Without history a revision is an index, so the store and the log then skip to a higher index. The
//! file `RECOVERING` spans all steps: a start that finds it raises the revision before the node serves.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use raft_node::config::NodeConfig;
use raft_node::{Replies, StateMachine as _, Survivor};
use raft_node_runtime::Raise;
use raft_node_runtime::recovery_mark::{is_marked, mark, unmark};

use super::stopped;

/// The context of an error after which a recovery may or may not have taken effect.
const UNKNOWN: &str = "it is not known whether that was written: look again";

/// Returns the new revision. The write that makes the node the only voter also logs the `commands`. They are applied
/// here, because a node answers stale reads before it has applied its log.
pub(crate) fn recover(survivor: Survivor, config: &NodeConfig, commands: &[Bytes], raise: Raise) -> Result<i64> {
    let dir = &config.data_dir;
    let mut store = stopped::store(config)?;
    if raise != Raise::Keep {
        mark(dir).with_context(|| format!("cannot write in {}", dir.display()))?;
    }
    let alone = survivor.recover_with(commands, raise).context(UNKNOWN)?;
    let finish = || {
        if let Some(end) = alone.skipped_log() {
            store.skip_to(end, Raise::Keep)?;
        }
        for entries in alone.unapplied() {
            store.apply(&entries?, &mut Replies::new(false))?;
        }
        store.flush()?;
        if raise != Raise::Keep {
            let start = alone.raised_end(raise)?;
            store.skip_to(&start, raise)?;
            alone.skip_to(start)?;
        }
        anyhow::Ok(unmark(dir)?)
    };
    finish().context("the node is the only voter now, but its recovery is not finished: repeat the command")?;
    Ok(store.last_revision())
}

/// Whether a recovery was interrupted, perhaps before it had raised the revision.
pub(crate) fn is_interrupted(config: &NodeConfig) -> bool {
    is_marked(&config.data_dir)
}

/// Finishes a recovery that was interrupted after it had made the node the only voter.
pub(super) fn finish_interrupted(config: &NodeConfig) -> Result<()> {
    if !is_interrupted(config) {
        return Ok(());
    }
    let survivor = stopped::node(config, stopped::store(config)?).survivor_despite_gap();
    let survivor = survivor.map_err(|error| stopped::explain(config, error))?;
    if !survivor.is_alone() || !survivor.status().membership.learners().is_empty() {
        tracing::warn!("a recovery was interrupted before it took effect, so this node is a member as before");
        return unmark(&config.data_dir).with_context(|| format!("cannot write in {}", config.data_dir.display()));
    }
    let revision = recover(survivor, config, &[], Raise::as_of_now())?;
    tracing::warn!(revision, "a recovery was interrupted, and is finished now");
    Ok(())
}
