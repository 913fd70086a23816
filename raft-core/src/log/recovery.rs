//! Checks the recovered state when a server starts.

use crate::types::{ConfigError, LogIndex, Recovered, SnapshotMeta, Term};

/// Checks that the recovered state is consistent.
///
/// Returns the snapshot that the state machine has taken over and the log has not heard of, if a crash came between the
/// two.
///
/// # Errors
/// The state contradicts itself. Then none of it can be trusted: for example, a state machine has applied more than the
/// log holds, and no snapshot explains it.
pub(crate) fn check(recovered: &Recovered) -> Result<Option<SnapshotMeta>, ConfigError> {
    let Recovered { hard_state, log_start, runs, last_index, applied, changes, restored, .. } = recovered;
    let installed = restored.as_ref().filter(|meta| {
        // An entry before the start of the log was in it once.
        let in_log = meta.last.index < log_start.index || term_at(recovered, meta.last.index) == Some(meta.last.term);
        !in_log
    });
    let problem = if last_index < &log_start.index {
        "the log ends before it begins"
    } else if applied < &log_start.index {
        "the state machine lacks entries that are no longer in the log: its files are lost or outdated. Put them \
         back, or replace this node as after a lost disk"
    } else if installed.is_some_and(|meta| meta.last.index <= log_start.index || *applied != meta.last.index) {
        "the state machine has taken over a snapshot that contradicts the log"
    } else if applied > last_index && installed.is_none() {
        "the state machine has applied entries that are not in the log: the log is lost or outdated. Put it back, or \
         replace this node as after a lost disk"
    } else if runs
        .iter()
        .any(|run| run.index <= log_start.index || run.index > *last_index || run.term < log_start.term)
    {
        "a term begins outside the log"
    } else if runs.windows(2).any(|w| w[0].term >= w[1].term || w[0].index >= w[1].index) {
        "terms do not ascend"
    } else if last_index > &log_start.index && runs.first().is_none_or(|run| run.index != log_start.index.next()) {
        "the terms of the entries are missing"
    } else if changes.windows(2).any(|w| w[0].0 >= w[1].0)
        || changes.iter().any(|(index, _)| *index <= log_start.index || index > last_index)
    {
        "a membership is not in the log, or they do not ascend"
    } else if runs.last().unwrap_or(log_start).term > hard_state.current_term {
        "an entry has a term above the current term"
    } else if hard_state.current_term > Term::MAX
        || last_index > &LogIndex::MAX
        || installed.is_some_and(|meta| meta.last.term > Term::MAX || meta.last.index > LogIndex::MAX)
    {
        "a term or an index is out of range"
    } else {
        return Ok(installed.cloned());
    };
    Err(ConfigError::Recovered(problem))
}

/// The term of the entry at `index`, if the log holds that entry or begins right after it.
fn term_at(recovered: &Recovered, index: LogIndex) -> Option<Term> {
    let Recovered { log_start, runs, last_index, .. } = recovered;
    if index > *last_index {
        return None;
    }
    let run = runs.iter().rev().find(|run| run.index <= index);
    run.or(Some(log_start).filter(|start| start.index == index)).map(|run| run.term)
}
