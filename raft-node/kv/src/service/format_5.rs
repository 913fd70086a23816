//! When the commands of format 5 may be proposed. Version 0.4.0 would pass over them, and diverge in silence.
//!
//! They may once every member is connected and reports that it knows them. The first of them gives the store format 5,
//! which no older version opens, so from then on no report is needed. Until one is used, a node can go back.

use raft_core::NodeId;
use tokio::time::sleep;

use super::KvService;
use super::leading::{INTERVAL, SetbackLog, leading, propose};
use crate::base::identity::MARKS;
use crate::commands::{Command, Phase, Progress};

/// `newest_formats` has what each other member reports, or `None` for one that is not connected.
fn is_allowed(progress: &Progress, newest_formats: impl IntoIterator<Item = Option<u32>>) -> bool {
    let has_format_4 = progress.phase == Phase::On && progress.upgrade == Phase::On;
    progress.marks.is_some() || has_format_4 && newest_formats.into_iter().all(|format| format >= Some(MARKS))
}

impl KvService {
    pub(super) fn may_use_format_5(&self) -> bool {
        let formats = self.reported_formats();
        is_allowed(&self.progress(), self.other_members().iter().map(|id| formats.get(id).copied()))
    }

    fn other_members(&self) -> Vec<NodeId> {
        let mut members = self.raft().watch().borrow().membership.members();
        members.retain(|id| *id != self.raft().id());
        members
    }
}

/// Switches a cluster with a quota to format 5 as soon as it can. A member may be down when the quota is reached.
pub(super) async fn enter_for_quota(service: &KvService) {
    if service.rules.quota_bytes.is_none() || service.progress().marks.is_some() {
        return;
    }
    let mut changes = service.changes();
    let mut log = SetbackLog::default();
    while service.progress().marks.is_none() {
        if leading(service).is_none() || service.other_members().is_empty() {
            changes.next(INTERVAL).await;
            continue;
        }
        if service.may_use_format_5() {
            log.note(propose(service, &Command::EnterFormat5).await, "the store has not switched to format 5 yet");
        }
        // No channel tells when a report arrives.
        sleep(INTERVAL).await;
    }
    tracing::info!("the store has format 5, which version 0.4.0 cannot open");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Marks;

    #[test]
    fn the_first_command_of_format_5_needs_the_report_of_every_member() {
        let format_3 = Progress { phase: Phase::On, ..Progress::default() };
        let format_4 = Progress { upgrade: Phase::On, ..format_3 };
        let format_5 = Progress { marks: Some(Marks::default()), ..format_4 };
        for (progress, others, expected) in [
            (format_4, &[][..], true),
            (format_4, &[Some(5), Some(6)], true),
            (format_4, &[Some(5), Some(4)], false),
            (format_4, &[Some(5), None], false),
            (format_5, &[Some(5), None], true),
            (format_3, &[Some(5), Some(5)], false),
            (Progress { phase: Phase::Off, ..format_4 }, &[], false),
        ] {
            assert_eq!(is_allowed(&progress, others.iter().copied()), expected, "{progress:?}, {others:?}");
        }
    }
}
