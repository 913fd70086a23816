//! Makes a stopped node the only voter of its cluster.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use raft_node::config::NodeConfig;
use raft_node::{Replies, StateMachine as _, Survivor};

use super::stopped;

/// The context of an error after which a recovery may or may not have taken effect.
pub(crate) const UNKNOWN: &str = "it is not known whether that was written: look again";

/// Returns the new revision. The write that makes the node the only voter also logs the `commands`, so nodes that join
/// apply them, too. They are applied here, because a node answers stale reads before it has applied its log.
pub(crate) fn recover_with(survivor: Survivor, config: &NodeConfig, commands: &[Bytes]) -> Result<i64> {
    let mut store = stopped::store(config)?;
    let unapplied = survivor.recover_with(commands).context(UNKNOWN)?;
    let apply = || {
        for entries in unapplied {
            store.apply(&entries?, &mut Replies::new(false))?;
        }
        anyhow::Ok(store.flush()?)
    };
    apply().context("the node is the only voter now, but its log cannot be applied: repeat the command")?;
    let revision = store.monitor().progress().borrow().revision;
    Ok(revision)
}
