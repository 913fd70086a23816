//! A recovery after which the log goes on at a raised index, for a state machine that has snapshots.
//!
//! Otherwise new entries would get the indexes of the entries that were lost, and clients may know those.

use raft_node_api::{Replies, StateMachine};

use super::{Alone, Survivor};
use crate::base::error::StartError;
use crate::base::raise::{self, Raise};
use crate::node::builder::Builder;
use crate::node::shortfall::IfGap;
use crate::peers::beginning::Beginning;

impl<M: StateMachine> Builder<M> {
    /// Like [`survivor`](Self::survivor). The recovery also applies the whole log, and makes a snapshot with a raised
    /// index, from which the node starts. So the state must not contain its own index.
    ///
    /// # Errors
    /// As there.
    #[doc(hidden)]
    pub fn survivor_with_raised_index(self) -> Result<Survivor, StartError> {
        let next_term = |term| raise::term(term, std::time::SystemTime::now());
        let (survivor, machine) = self.survivor_and_machine(Beginning::now(false), IfGap::Refuse, next_term)?;
        Ok(survivor.finished_by(move |alone| raise_index(alone, machine)))
    }
}

fn raise_index<M: StateMachine>(alone: Alone, mut machine: M) -> Result<(), StartError> {
    let failed = |error: M::Error| StartError::StateMachine(Box::new(error));
    for entries in alone.unapplied() {
        machine.apply(&entries?, &mut Replies::new(false)).map_err(failed)?;
    }
    let start = alone.raised_end(Raise::as_of_now())?;
    let (Some(cut), Some(snapshots)) = (machine.cut().map_err(failed)?, alone.snapshots()) else {
        return Err(StartError::StateMachine("it takes no snapshots, so the log's index cannot be raised".into()));
    };
    snapshots.make(start.clone(), |file| cut.write_to(file))?;
    Ok(alone.skip_to(start)?)
}
