//! The leader raises the alarm `NOSPACE` while puts are refused, and clears its alarm when they no longer are.

use std::collections::BTreeMap;

use raft_node_runtime::disk::UsedUp;

use super::KvService;
use super::leading::{Setback, leading, propose};
use crate::commands::{Alarm, Command, State};

/// What an automatic alarm stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Disks,
    Quota,
}

/// The command with which the leader `own` comes closer to the `wanted` alarm. It adds none to a manual one.
fn next_command(
    own: u64,
    alarms: &BTreeMap<u64, Alarm>,
    quota_alarm: Option<u64>,
    wanted: Option<Cause>,
) -> Option<Command> {
    let cause_of = |node| if quota_alarm == Some(node) { Cause::Quota } else { Cause::Disks };
    let automatic = alarms.iter().find(|(_, alarm)| **alarm == Alarm::Automatic).map(|(node, _)| *node);
    if automatic.map(cause_of) == wanted {
        return None;
    }
    let node = automatic.or(alarms.is_empty().then_some(own))?;
    Some(match wanted {
        None => Command::Alarm { node, alarm: None },
        Some(Cause::Disks) => Command::Alarm { node, alarm: Some(Alarm::Automatic) },
        Some(Cause::Quota) => Command::QuotaAlarm { node },
    })
}

/// Takes one step, if this node leads.
pub(super) async fn update(service: &KvService, state: &State) -> Result<(), Setback> {
    if leading(service).is_none() {
        return Ok(());
    }
    let wanted = match service.budget.when_used_up() {
        UsedUp::Wait => None,
        UsedUp::AtQuota(_) if service.may_use_format_5() => Some(Cause::Quota),
        UsedUp::AtQuota(_) | UsedUp::Refuse(_) => Some(Cause::Disks),
    };
    let quota_alarm = service.progress().marks.and_then(|marks| marks.quota_alarm);
    match next_command(service.raft().id().0, &state.alarms, quota_alarm, wanted) {
        Some(command) => propose(service, &command).await,
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::Cause::{Disks, Quota};
    use super::*;
    use crate::commands::Alarm::{Automatic, Manual};

    #[test]
    fn the_automatic_alarm_follows_its_cause_and_a_manual_one_stays() {
        let set = |node, alarm| Some(Command::Alarm { node, alarm });
        // The alarm of node 2, whether it stands for the quota, the wanted one, and the command of node 1.
        for (alarm, is_for_quota, wanted, expected) in [
            (None, false, None, None),
            (None, false, Some(Disks), set(1, Some(Automatic))),
            (None, false, Some(Quota), Some(Command::QuotaAlarm { node: 1 })),
            (Some(Automatic), false, None, set(2, None)),
            (Some(Automatic), false, Some(Disks), None),
            (Some(Automatic), false, Some(Quota), Some(Command::QuotaAlarm { node: 2 })),
            (Some(Automatic), true, None, set(2, None)),
            (Some(Automatic), true, Some(Disks), set(2, Some(Automatic))),
            (Some(Automatic), true, Some(Quota), None),
            (Some(Manual), false, None, None),
            (Some(Manual), false, Some(Disks), None),
            (Some(Manual), false, Some(Quota), None),
        ] {
            let alarms = alarm.map(|alarm| (2, alarm)).into_iter().collect();
            let command = next_command(1, &alarms, is_for_quota.then_some(2), wanted);
            assert_eq!(command, expected, "{alarm:?}, {is_for_quota}, {wanted:?}");
        }
    }
}
