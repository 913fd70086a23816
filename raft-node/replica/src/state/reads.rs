//! Lends the state to a query, without blocking the caller's thread for as long as a restore or a checksum takes.

use std::time::Duration;

use super::long_work::LongWork;
use crate::application::replicated::{Application, State};
use crate::error::ReplicaError;

/// How long a thread waits for the lock at a time. Only a thread that waits gets its turn between two transactions.
const BLOCKS_FOR: Duration = Duration::from_millis(10);

pub(crate) async fn read<A: Application, T>(
    state: &State<A>,
    work: &LongWork,
    query: impl FnOnce(&A::State) -> T,
) -> Result<T, ReplicaError> {
    let run = |state: &Option<A>| state.as_ref().map(|app| app.read(query)).ok_or(ReplicaError::Stopped);
    // An `App` can be read while its next state is restored.
    if let Some(state) = state.try_read() {
        return run(&state);
    }
    loop {
        work.ended().await;
        // If all readers blocked for a long transaction, the runtime's other tasks would not run, the probes among them.
        let is_call_long = work.call_duration().is_some_and(|duration| duration >= BLOCKS_FOR);
        let turn = if is_call_long { Some(work.turn.lock().await) } else { None };
        if let Some(state) = state.try_read_for(BLOCKS_FOR) {
            drop(turn);
            return run(&state);
        }
        tokio::task::yield_now().await;
    }
}
