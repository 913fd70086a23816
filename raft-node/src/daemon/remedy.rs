//! Tells damage from other errors, and says what to do about it.

use std::sync::Arc;

use raft_core::NodeId;
use raft_node::config::NodeConfig;
use raft_node::kv::KvError;
use raft_node::{Fatal, StartError};
use raft_node_runtime::repair::Cause;

use super::errors::told;

const CORRUPTION: &str = "docs/server/corruption.md";

/// Damage of which there is only a description.
#[derive(Debug, thiserror::Error)]
#[error("corrupt data: {0}")]
pub(super) struct Damaged(pub(super) String);

/// An error that no restart fixes, with what has to be done: corruption, divergence or a split brain.
#[derive(Debug, thiserror::Error)]
#[error("{cause}\n{remedy}")]
pub(crate) struct NeedsRepair {
    cause: Cause,
    remedy: String,
}

/// If a node's error is about damaged data, adds what has to be done.
pub(crate) fn add(config: &NodeConfig, error: anyhow::Error) -> anyhow::Error {
    add_for(config.id, config.drop_in.is_some(), error)
}

fn add_for(id: NodeId, is_etcd_mode: bool, error: anyhow::Error) -> anyhow::Error {
    // The second line is for the remedy that is added here.
    let cause = told(&error).replace('\n', "; ");
    let (cause, remedy) = if let Some(remedy) = error.chain().find_map(remedy_for_divergence) {
        (Cause::Divergence(cause), remedy.to_owned())
    } else if !error.chain().any(is_damage) {
        return error;
    } else if is_etcd_mode {
        (Cause::Damage(cause), format!("replace the member with `etcdctl`, or see {CORRUPTION}"))
    } else {
        (
            Cause::Damage(cause),
            format!("move its data aside, start it, and run `raft-node member replace {id}`; see {CORRUPTION}"),
        )
    };
    NeedsRepair { cause, remedy }.into()
}

impl NeedsRepair {
    pub(super) fn cause(&self) -> &Cause {
        &self.cause
    }
}

fn remedy_for_divergence(error: &(dyn std::error::Error + 'static)) -> Option<&'static str> {
    const DIVERGENCE: &str = "keep its files, which may have unique writes: docs/server/corruption.md";
    if let Some(StartError::Diverged(_)) = error.downcast_ref() {
        return Some("keep its files, and see docs/server/troubleshooting.md");
    }
    match &**error.downcast_ref::<Arc<Fatal>>()? {
        // Nothing is on record, but a restart without the other members would only find the same again.
        Fatal::RecoveredElsewhere { is_certain: false, .. } => {
            Some("keep its files; if that node had been removed, start this one with the other members")
        }
        Fatal::RecoveredElsewhere { .. } | Fatal::OriginalGoesOn { .. } => {
            Some("keep its files, and see docs/server/disaster-recovery.md")
        }
        fatal => fatal.is_divergence().then_some(DIVERGENCE),
    }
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
        let has_remedy = |error| add_for(NodeId(3), false, error).to_string().contains("`raft-node member replace 3`");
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
            add_for(NodeId(3), false, error.into()).downcast::<NeedsRepair>().unwrap().cause
        };
        assert!(matches!(cause_with("DAMAGED", "a bit"), Cause::Damage(_)));
        assert!(matches!(cause_with("DIVERGED", "a bit"), Cause::Divergence(_)));
    }
}
