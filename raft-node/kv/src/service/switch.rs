//! How a store gets history. The leader proposes [`Command::Upgrade`] if the store lacks format 4, and then
//! [`Command::Enable`] if history is off. So a store that has history in format 3 moves on by itself.

use std::time::Duration;

use raft_node_api::{Consistency, kv};
use tokio::time::timeout;

use super::leading::{INTERVAL, Setback, SetbackLog, leading, propose};
use super::{Duties, KvService};
use crate::commands::{Command, Phase, Progress, new_cluster_id};

/// How often a node that serves etcd's API checks whether a store without history has become empty.
const KEYS_CHECKED_EVERY: Duration = Duration::from_secs(2);

/// An entry of the switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SwitchStep {
    Upgrade,
    Enable,
}

/// What a store lacks next. History `is_wanted` by this node's settings; a user's request for it is in `progress`.
fn next_step(progress: &Progress, is_wanted: bool) -> Option<SwitchStep> {
    let needs_history = is_wanted || progress.phase != Phase::Off;
    match progress.upgrade {
        Phase::Off if needs_history => Some(SwitchStep::Upgrade),
        Phase::Prepared => Some(SwitchStep::Upgrade),
        Phase::On if needs_history && progress.phase != Phase::On => Some(SwitchStep::Enable),
        Phase::Off | Phase::On => None,
    }
}

/// Returns when the store has history in format 4.
pub(super) async fn run(duties: &Duties, service: &KvService) {
    let is_done = |progress: &Progress| progress.phase == Phase::On && progress.upgrade == Phase::On;
    let mut progress = service.progress.clone();
    let mut log = SetbackLog::default();
    while !is_done(&service.progress()) {
        log.note(advance(duties, service).await, "the store has not switched to history in its newest format yet");
        let before = service.progress();
        let is_due = next_step(&before, *service.is_switching.borrow()).is_some();
        let has_moved = |now: &Progress| (now.phase, now.upgrade) != (before.phase, before.upgrade) || is_done(now);
        let _ = timeout(if is_due { INTERVAL / 4 } else { KEYS_CHECKED_EVERY }, progress.wait_for(has_moved)).await;
    }
}

/// Proposes the entries that the store lacks, if this node leads.
async fn advance(duties: &Duties, service: &KvService) -> Result<(), Setback> {
    let mut is_wanted = false;
    if service.progress().phase == Phase::Off {
        is_wanted = duties.url.is_some() && (duties.founded || has_no_keys(service).await?);
        service.is_switching.send_replace(is_wanted);
    }
    if leading(service).is_none() {
        return Ok(());
    }
    let lacking = || next_step(&service.progress(), is_wanted);
    if lacking().is_some() {
        // A new leader may not have applied all of its log yet.
        service.state().await?;
    }
    if lacking() == Some(SwitchStep::Upgrade) {
        propose(service, &Command::Upgrade { cluster_id: new_cluster_id() }).await?;
        tracing::info!("the store has switched to its newest format");
    }
    if lacking() == Some(SwitchStep::Enable) {
        let is_new = !duties.takes_native_clients || service.progress().is_untouched;
        propose(service, &Command::Enable { is_new }).await?;
        tracing::info!("history is on");
    }
    Ok(())
}

async fn has_no_keys(service: &KvService) -> Result<bool, Setback> {
    let scan = kv::Query::Scan { start: b"", end: None, limit: 0 }.encode();
    let answer = service.raft().read(scan, Consistency::Linearizable).await?;
    Ok(matches!(kv::Answer::decode(&answer), Ok(kv::Answer::Items { more: false, .. })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_gets_the_format_and_then_history() {
        use Phase::{Off, On, Prepared};
        // History, the format, whether the settings want history, and the step.
        let cases = [
            (Off, Off, false, None),
            (Off, Off, true, Some(SwitchStep::Upgrade)),
            (Prepared, Off, false, Some(SwitchStep::Upgrade)),
            (On, Off, false, Some(SwitchStep::Upgrade)),
            (On, Prepared, false, Some(SwitchStep::Upgrade)),
            (Off, Prepared, false, Some(SwitchStep::Upgrade)),
            (Off, On, false, None),
            (Off, On, true, Some(SwitchStep::Enable)),
            (Prepared, On, false, Some(SwitchStep::Enable)),
            (On, On, true, None),
        ];
        for (phase, upgrade, is_wanted, step) in cases {
            let progress = Progress { phase, upgrade, ..Progress::default() };
            assert_eq!(next_step(&progress, is_wanted), step, "{phase:?}, {upgrade:?}");
        }
    }
}
