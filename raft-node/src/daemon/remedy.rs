//! Tells damage from other errors, and says what to do about it.

use std::sync::Arc;

use raft_core::NodeId;
use raft_node::config::NodeConfig;
use raft_node::kv::KvError;
use raft_node::{Fatal, StartError};
use raft_node_runtime::repair::Cause;

use super::errors::told;

const IN_PLACE_OF_ETCD: &str = "Move its data directory aside, and replace the member: `etcdctl member remove`, `etcdctl \
    member add`, and a start with the flags that this prints. Without a majority of sound members: --force-new-cluster at \
    one of them, or `etcdutl snapshot restore`. --force-new-cluster also accepts a copy that was taken while the member ran \
    (docs/in-place-of-etcd.md)";

const TWO_HISTORIES_IN_PLACE_OF_ETCD: &str = "Keep its files, and choose. For the history of the others: `etcdctl member \
    remove` if they list it, move its data directory aside, `etcdctl member add`, and a start with the flags that this \
    prints. For its own: stop the others, delete the file DIVERGED, and start it, with --force-new-cluster unless it has a \
    majority (docs/in-place-of-etcd.md)";

/// Damage of which there is only a description.
#[derive(Debug, thiserror::Error)]
#[error("damaged data: {0}")]
pub(super) struct Damaged(pub(super) String);

/// The message of an error about damaged data, with what has to be done.
#[derive(Debug, thiserror::Error)]
#[error("{cause}. {remedy}")]
pub(crate) struct NeedsRepair {
    cause: Cause,
    remedy: String,
}

/// If a node's error is about damaged data, adds what has to be done.
pub(crate) fn add(config: &NodeConfig, error: anyhow::Error) -> anyhow::Error {
    match add_native(config.id, error).downcast::<NeedsRepair>() {
        Ok(found) if config.drop_in.is_some() => {
            let is_divergence = matches!(found.cause, Cause::Divergence(_));
            let remedy = if is_divergence { TWO_HISTORIES_IN_PLACE_OF_ETCD } else { IN_PLACE_OF_ETCD };
            NeedsRepair { remedy: remedy.to_owned(), ..found }.into()
        }
        Ok(found) => found.into(),
        Err(error) => error,
    }
}

fn add_native(id: NodeId, error: anyhow::Error) -> anyhow::Error {
    if error.chain().any(is_divergence) {
        let remedy = format!(
            "Keep its files, and choose. For the history of the others: `raft-node member remove {id}` if they list it, move its data \
             directory aside, start it with --join, and `raft-node member add {id} ADDRESS`. For its own: see \"Two histories\" \
             in docs/operations.md"
        );
        return anyhow::Error::new(NeedsRepair { cause: Cause::Divergence(told(&error)), remedy });
    }
    if !error.chain().any(is_damage) {
        return error;
    }
    let remedy = format!(
        "Replace the node as if its disk was lost: move its data directory aside, start it with --join, and `raft-node member \
         replace {id}` (or `raft-node member remove {id}`, to go on without it). Without a majority of sound nodes: \
         `raft-node recover` at one of them, or `raft-node restore`. `recover --force` also accepts a copy that was taken \
         while the node ran (docs/operations.md)"
    );
    anyhow::Error::new(NeedsRepair { cause: Cause::Damage(told(&error)), remedy })
}

impl NeedsRepair {
    pub(super) fn cause(&self) -> &Cause {
        &self.cause
    }

    /// Adds why the node does not repair itself.
    pub(super) fn not_repaired(self, why: &str) -> Self {
        NeedsRepair { remedy: format!("The node does not repair itself: {why}. {}", self.remedy), ..self }
    }
}

fn is_divergence(error: &(dyn std::error::Error + 'static)) -> bool {
    matches!(error.downcast_ref(), Some(StartError::Diverged(_)))
        || error.downcast_ref::<Arc<Fatal>>().is_some_and(|fatal| fatal.is_divergence())
}

fn is_damage(error: &(dyn std::error::Error + 'static)) -> bool {
    error.is::<Damaged>()
        || error.downcast_ref().is_some_and(StartError::is_damage)
        || error.downcast_ref().is_some_and(KvError::is_damage)
        || error.downcast_ref::<Arc<Fatal>>().is_some_and(|fatal| fatal.is_damage())
}

#[cfg(test)]
mod tests {
    use raft_storage::StorageError;

    use super::*;

    #[test]
    fn damage_has_a_remedy_at_the_start_and_later_and_a_full_disk_has_not() {
        let log = || StorageError::Damaged { place: "log".into(), what: "a bit".into() };
        let store = || KvError::Damaged { dir: "kv".into(), what: "a bit".into() };
        let running = |fatal: Fatal| anyhow::Error::new(Arc::new(fatal)).context("the node has stopped");
        let has_remedy = |error| add_native(NodeId(3), error).to_string().contains("`raft-node member remove 3`");
        assert!(has_remedy(StartError::Storage(log()).into()) && has_remedy(store().into()));
        assert!(has_remedy(running(Fatal::Storage(log()))) && has_remedy(running(Fatal::StateMachine(store().into()))));
        let full = StorageError::engine("write", std::io::Error::from(std::io::ErrorKind::StorageFull));
        assert!(!has_remedy(running(Fatal::Storage(full))));
    }

    #[test]
    fn two_histories_are_told_from_damage_by_the_type_of_the_error() {
        let dir = tempfile::tempdir().unwrap();
        let cause_with = |record: &str, text: &str| {
            std::fs::write(dir.path().join(record), text).unwrap();
            let error = raft_node::prepare_data_dir(dir.path()).unwrap_err();
            add_native(NodeId(3), error.into()).downcast::<NeedsRepair>().unwrap().cause
        };
        assert!(matches!(cause_with("DAMAGED", "a bit"), Cause::Damage(_)));
        assert!(matches!(cause_with("DIVERGED", "a bit"), Cause::Divergence(_)));
    }
}
