//! Work on a state machine that neither an entry nor a client has asked for: see [`Raft::upkeep`](crate::Raft::upkeep).

use std::any::{Any, type_name};
use std::fmt;

use raft_node_api::StateMachine;
use tokio::sync::oneshot;

type MachineError = Box<dyn std::error::Error + Send + Sync>;
type Work = dyn FnOnce(&mut dyn Any) -> Result<(), MachineError> + Send;

/// Hides the type of the machine, which neither the handle nor the loop knows.
pub(crate) struct Upkeep(Box<Work>);

impl Upkeep {
    /// The channel gets the result of the `work`, or closes.
    pub(crate) fn new<M: StateMachine, T: Send + 'static>(
        work: impl FnOnce(&mut M) -> Result<T, M::Error> + Send + 'static,
    ) -> (Self, oneshot::Receiver<T>) {
        let (done, outcome) = oneshot::channel();
        let on_any = move |machine: &mut dyn Any| -> Result<(), MachineError> {
            let machine = machine.downcast_mut().ok_or_else(|| format!("it got upkeep for a {}", type_name::<M>()))?;
            // The caller may be gone.
            let _ = done.send(work(machine)?);
            Ok(())
        };
        (Upkeep(Box::new(on_any)), outcome)
    }

    pub(crate) fn run(self, machine: &mut impl StateMachine) -> Result<(), MachineError> {
        (self.0)(machine)
    }
}

impl fmt::Debug for Upkeep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Upkeep")
    }
}
