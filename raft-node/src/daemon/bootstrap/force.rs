//! `--force-new-cluster`: a member goes on as the only one.
//!
//! The flag acts once. It is *armed* until a start with it has succeeded, and *spent* from then on: the file `FORCED` says
//! so. A flag that stays in a unit would otherwise recover the member after each power failure, without the writes that
//! only the others have. Any start without the flag arms it again.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, Result, bail};
use raft_core::LogIndex;
use raft_net::durable;
use raft_node::Conflict;
use raft_node::config::NodeConfig;
use raft_node_kv::commands::{self, Command};
use raft_node_runtime::Raise;

use crate::daemon::layout::FORCED;
use crate::daemon::{recovery, stopped};

/// What a start with the flag does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// It goes on as without the flag.
    Ignore,
    /// There is nothing to recover, and the flag is spent all the same.
    Spend,
    /// It makes the member the only one, and then the flag is spent.
    Recover,
}

/// `is_first_start`: the member has no data, or this start has made them of etcd's.
fn action(is_spent: bool, is_first_start: bool) -> Action {
    match (is_spent, is_first_start) {
        (true, _) => Action::Ignore,
        (false, true) => Action::Spend,
        (false, false) => Action::Recover,
    }
}

/// For a start without the flag, also one that is refused later. `dir` has the member's files.
pub(super) fn arm(dir: &Path) -> Result<()> {
    let file = dir.join(FORCED);
    // This start will be refused, and the unit of the member that runs still has the flag.
    if !file.exists() || stopped::is_running(dir) {
        return Ok(());
    }
    let deleted = fs::remove_file(&file).and_then(|()| durable::sync_name(&file));
    deleted.with_context(|| format!("cannot delete {}", file.display()))
}

/// For a start with the flag.
pub(super) fn apply(config: &NodeConfig, is_first_start: bool) -> Result<()> {
    let file = config.data_dir.join(FORCED);
    let action = action(file.exists(), is_first_start);
    if action == Action::Recover {
        recover(config)?;
    }
    if action != Action::Ignore {
        spend(&file).with_context(|| format!("cannot write {}", file.display()))?;
    }
    let what = match action {
        Action::Ignore => "--force-new-cluster is ignored, because an earlier start has used it up",
        Action::Spend | Action::Recover => "--force-new-cluster is used up by this start, and later starts ignore it",
    };
    tracing::warn!("{what}. To force this member again, start it once without the flag, or delete {}", file.display());
    Ok(())
}

fn spend(file: &Path) -> io::Result<()> {
    fs::write(file, "--force-new-cluster has acted. While this file is here, the flag is ignored.\n")?;
    durable::sync(file)
}

/// Makes this node the only member, and raises its revision: even the directory of a lone member may be an old copy.
fn recover(config: &NodeConfig) -> Result<()> {
    stopped::roll_back_copy(config)?;
    let node = stopped::node(config)?;
    if node.status().last_log.index == LogIndex::ZERO {
        bail!("--force-new-cluster: this member remembers nothing, so there is nothing to begin with");
    }
    let shortfall = node.shortfall();
    let assumes_lost = config.drop_in.as_ref().is_some_and(|drop_in| drop_in.assumes_lost);
    let new_id = commands::encode(&Command::SetClusterId { cluster_id: commands::new_cluster_id() });
    let revision = match recovery::recover(config, node, assumes_lost, &[new_id], Raise::as_of_now()) {
        Err(error) if error.is::<Conflict>() => return Err(error.context("--force-new-cluster is refused")),
        recovered => recovered?,
    };
    if let Some(shortfall) = shortfall {
        tracing::warn!("{shortfall}");
    }
    tracing::warn!(revision, "this is the only member now");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_recovers_a_member_only_while_it_is_armed() {
        for (case, is_spent, is_first_start, expected) in [
            ("the operator has just added it", false, false, Action::Recover),
            ("it has stayed in the unit", true, false, Action::Ignore),
            ("it is in the unit from the first start on", false, true, Action::Spend),
            ("the first start is repeated", true, true, Action::Ignore),
        ] {
            assert_eq!(action(is_spent, is_first_start), expected, "{case}");
        }
    }
}
