//! Puts the changes of members that arrive at the native port on the [record](audit).

use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::MemberChange;

use crate::base::logging::audit;
use crate::base::logging::request_log::{Requester, shown_name};
use crate::base::requests::reply::{Outcome, ReplySink, RequestError};

/// Most nodes of each kind that a line names.
const SHOWN: usize = 16;

/// Passes the outcome of one change on to the client's sink.
pub(super) struct AuditedChange {
    change: Mutex<Option<audit::Change>>,
    sink: Arc<dyn ReplySink>,
}

impl AuditedChange {
    pub(super) fn new(
        requester: Requester<'_>,
        group: GroupId,
        change: &MemberChange,
        sink: Arc<dyn ReplySink>,
    ) -> Arc<Self> {
        let change = audit::Change::begin(requester, describe(group, change));
        Arc::new(AuditedChange { change: Mutex::new(Some(change)), sink })
    }
}

impl ReplySink for AuditedChange {
    fn reply(&self, token: u64, outcome: Outcome<'_>) {
        if let Some(change) = self.change.lock().take() {
            change.end(match outcome {
                Outcome::Failed(RequestError::OutcomeUnknown) => audit::ChangeOutcome::Unknown,
                Outcome::Failed(_) => audit::ChangeOutcome::Refused,
                Outcome::Applied { .. } | Outcome::Answered { .. } => audit::ChangeOutcome::Made,
            });
        }
        self.sink.reply(token, outcome);
    }

    fn flush(&self) {
        self.sink.flush();
    }
}

fn describe(group: GroupId, change: &MemberChange) -> String {
    let each = |ids: &[NodeId], what: &str| -> Vec<String> {
        ids.iter().take(SHOWN).map(|id| format!("{} {what}", audit::member(id.0))).collect()
    };
    let mut parts = each(&change.voters, "becomes a voter");
    parts.extend(each(&change.learners, "becomes a learner"));
    parts.extend(each(&change.removed, "is removed"));
    for (id, info) in change.info.iter().take(SHOWN) {
        parts.push(format!("{} has the address `{}`", audit::member(id.0), shown_name(&info.address)));
    }
    let mut text = if parts.is_empty() { "the identities of members change".to_owned() } else { parts.join(", ") };
    if change.forced {
        text.push_str(" (forced)");
    }
    if group == GroupId::FIRST { text } else { format!("in {:#}: {text}", group.name()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hashed_id_is_written_as_at_the_etcd_port() {
        let change = MemberChange { learners: vec![NodeId(12), NodeId(0xab_0000_0001)], ..MemberChange::default() };
        assert_eq!(
            describe(GroupId::FIRST, &change),
            "member 12 becomes a learner, member ab00000001 becomes a learner"
        );
    }

    #[test]
    fn a_change_in_a_shard_names_the_shard() {
        let change = MemberChange { removed: vec![NodeId(2)], ..MemberChange::default() };
        let group = raft_node_api::ShardId(3).group(1);
        assert_eq!(describe(group, &change), "in shard 3 (generation 1): member 2 is removed");
    }
}
