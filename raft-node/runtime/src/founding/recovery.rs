//! How a stopped node leaves its cluster, and begins the next one alone. No I/O.

use std::time::SystemTime;

use raft_core::{Config, ConfigError, Instant, Raft as Core, Recovered, Term, Write};
use raft_net::founding::FoundingId;
use raft_node_api::MemberInfo;

use super::record::Record;
use super::start::{Log, at_start};
use crate::base::disk_id::DiskId;
use crate::base::raise;
use crate::peers::beginning::Beginning;
use crate::peers::member;

/// What a recovery or a restore finds at a stopped node.
pub(crate) struct Remains<'a> {
    pub(crate) config: Config,
    pub(crate) recovered: Recovered,
    pub(crate) disk: DiskId,
    pub(crate) record: Record,
    /// The node's address in its settings.
    pub(crate) address: Option<&'a str>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Occasion {
    /// A recovery at this time.
    Recovery(SystemTime),
    /// The state machine has just been restored from a backup, and its numbers are raised already.
    Restore,
}

/// The three durable steps by which the node becomes the only voter of a new cluster, in their order. After a crash
/// between them, the next start takes the new UUID if the log has it.
#[derive(Debug)]
pub(crate) struct NextCluster {
    /// Has the present UUID, and the next one.
    pub(crate) record_before: Record,
    pub(crate) write: Write,
    pub(crate) record_after: Record,
}

impl Remains<'_> {
    /// The steps to the cluster with the UUID `id`.
    pub(crate) fn next_cluster(self, id: FoundingId, occasion: Occasion) -> Result<NextCluster, ConfigError> {
        let Remains { config, recovered, disk, record, address } = self;
        let core = Core::new(config.clone(), recovered.clone(), Instant(0))?;
        let membership = core.membership().1;
        let is_initial_member = config.identity == 0;
        let log = Log::new(config.id, disk, is_initial_member, membership);
        let mut record_before = at_start(record, log);
        // Other members may be bound to a UUID that this node does not yet know to be committed.
        record_before.id = record_before.id.or(log.id);
        record_before.next = Some(id);
        let record_after = at_start(record_before.clone(), Log { id: Some(id), names_this_node: true, ..log });

        let (term, beginning) = match occasion {
            Occasion::Restore => (Term(core.current_term().0 + 1), Beginning::RESTORE),
            Occasion::Recovery(now) => {
                // A restored node that is still alone stays a restored one, or it would never meet its original.
                let former = log.id.and_then(|former| member::beginning(membership, former));
                let restore = former.filter(|former| former.is_restore && membership.members().len() == 1);
                (raise::term(core.current_term(), now), restore.unwrap_or(Beginning::at(now, false)))
            }
        };
        let mut info = membership.info(config.id);
        if let Some(address) = address.filter(|_| info.is_empty()) {
            info = MemberInfo::at(address).encode();
        }
        let founder = if is_initial_member { disk.identity() } else { 0 };
        let write = Core::recover_alone(config, recovered, term, member::recovered(&info, founder, id, beginning))?;
        Ok(NextCluster { record_before, write, record_after })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_core::{Membership, NodeId};

    use super::*;

    #[test]
    fn the_recovery_of_a_restored_node_stays_a_restore_until_that_has_got_other_members() {
        let (own, former, next) = (NodeId(1), FoundingId::random(), FoundingId::random());
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(100);
        let recovery = Beginning::at(now, false);
        let served = Beginning::at(SystemTime::UNIX_EPOCH, true);
        for (members, before, expected) in [
            (1, Beginning::RESTORE, Beginning::RESTORE),
            (1, served, served),
            (3, served, recovery),
            (1, Beginning::at(SystemTime::UNIX_EPOCH, false), recovery),
        ] {
            let info = member::recovered(&[], 0, former, before);
            let recovered = Recovered::fresh(Membership::of_voters((1..=members).map(NodeId)).with_info(own, info));
            let (config, record) = (Config::new(own, 0), Record::default());
            let remains = Remains { config, recovered, disk: DiskId(2), record, address: None };
            let steps = remains.next_cluster(next, Occasion::Recovery(now)).unwrap();
            let membership = Membership::decode(steps.write.entries.iter().next().unwrap().payload).unwrap();
            assert_eq!(member::beginning(&membership, next), Some(expected), "{members}, {before:?}");
            assert_eq!((steps.record_after.id, steps.record_after.recovered_from), (Some(next), vec![former]));
        }
    }
}
