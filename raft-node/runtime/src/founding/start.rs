//! Which record a node starts with, by what it finds in its log.

use raft_core::{Membership, NodeId};
use raft_net::founding::FoundingId;

use super::record::Record;
use crate::base::disk_id::DiskId;
use crate::peers::member;

/// Most earlier foundings that a recovered node remembers.
const MOST_RECOVERIES: usize = 16;

/// What a node finds in its log when that is opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Log {
    pub(crate) disk: DiskId,
    pub(crate) is_founder: bool,
    /// The id in the newest membership.
    pub(crate) id: Option<FoundingId>,
    /// Whether that membership names this node's data directory.
    pub(crate) names_this_node: bool,
}

impl Log {
    /// For the node `own`, whose newest `membership` this is.
    pub(crate) fn new(own: NodeId, disk: DiskId, is_founder: bool, membership: &Membership) -> Self {
        let names_this_node = member::identity(membership, own) == disk.identity();
        Log { disk, is_founder, id: member::founding(membership), names_this_node }
    }
}

/// The record with which a node starts.
pub(crate) fn at_start(stored: Record, log: Log) -> Record {
    // A repair gives a node a new log, with which it joins its cluster again. A founder with a new log begins anew.
    let is_left_over = log.is_founder && stored.disk != log.disk;
    let mut record = if is_left_over { Record::default() } else { stored };
    let is_same_log = std::mem::replace(&mut record.disk, log.disk) == log.disk;
    if !is_same_log {
        record.admitted = None;
    }
    if let Some(next) = record.next.take().filter(|next| log.id == Some(*next)) {
        record.recovered_from.extend(record.id.replace(next));
        // The oldest ids are those of the original cluster, whose members may yet return.
        if record.recovered_from.len() > MOST_RECOVERIES {
            record.recovered_from.remove(MOST_RECOVERIES / 2);
        }
    }
    // The node has run an earlier version, whose leader has dropped the id. The cluster may have drawn another since.
    if is_same_log && log.names_this_node && log.id != record.id {
        record.id = None;
    }
    record
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;

    const A: FoundingId = FoundingId(NonZeroU64::MIN);
    const B: FoundingId = FoundingId(NonZeroU64::MAX);

    #[test]
    fn a_start_keeps_the_binding_and_finishes_a_recovery() {
        let bound = Record { disk: DiskId(1), id: Some(A), ..Record::default() };
        let recovering = Record { next: Some(B), ..bound.clone() };
        let restoring = Record { id: None, ..recovering.clone() };
        let founder = Log { disk: DiskId(1), is_founder: true, id: Some(A), names_this_node: true };
        let emptied = Log { disk: DiskId(2), id: None, names_this_node: false, ..founder };
        let recovered = Log { id: Some(B), ..founder };
        for (case, stored, log, id, recovered_from) in [
            ("a restart", &bound, founder, Some(A), &[][..]),
            ("a repair", &bound, Log { is_founder: false, ..emptied }, Some(A), &[]),
            ("a founder with a new log", &bound, emptied, None, &[]),
            ("an id in the log is no binding yet", &Record::default(), founder, None, &[]),
            (
                "a joiner has replayed another id",
                &bound,
                Log { is_founder: false, names_this_node: false, ..recovered },
                Some(A),
                &[],
            ),
            ("an earlier version has dropped the id", &bound, Log { id: None, ..founder }, None, &[]),
            ("and the cluster has drawn another", &bound, recovered, None, &[]),
            ("a recovery that did not reach the log", &recovering, founder, Some(A), &[]),
            ("a recovery that did", &recovering, recovered, Some(B), &[A]),
            ("a restore", &restoring, recovered, Some(B), &[]),
        ] {
            let expected =
                Record { disk: log.disk, id, next: None, recovered_from: recovered_from.to_vec(), admitted: None };
            assert_eq!(at_start(stored.clone(), log), expected, "{case}");
        }
        let often =
            at_start(Record { recovered_from: vec![B; MOST_RECOVERIES], ..recovering }, recovered).recovered_from;
        assert_eq!((often.len(), often.last()), (MOST_RECOVERIES, Some(&A)));
    }
}
