//! A node's home group, and what the node has through it: the founding id, the comparison of digests, and the scrub.

use raft_core::GroupId;
use raft_net::Transport;
use raft_net::founding::FoundingId;
use raft_node_api::StateMachine;

use super::{compare, scrub};
use crate::base::error::StartError;
use crate::event_loop::host::Host;
use crate::event_loop::open::{self, Opened, Plan, Reservation, Tools};
use crate::event_loop::wiring::Ends;
use crate::founding::record::Record;
use crate::handle::Raft;
use crate::lifecycle::HomeStart;

/// [`open::open`] for a state machine whose type the node's builder does not know.
pub(super) type OpenMachine = Box<dyn FnOnce(&Tools, Reservation, Plan) -> Result<Opened, StartError> + Send>;

pub(super) fn opener(machine: impl StateMachine) -> OpenMachine {
    Box::new(|tools, reservation, plan| open::open(tools, reservation, machine, plan))
}

/// A home group that is yet to be opened.
pub(super) struct Home {
    pub(super) machine: OpenMachine,
    pub(super) plan: Plan,
    pub(super) scrub: scrub::Settings,
    /// Whether former members could call the node.
    pub(super) is_reachable: bool,
}

impl Home {
    /// Opens the group before the node's loop runs, and so before any peer is let in.
    pub(super) fn open<T: Transport>(self, host: &mut Host<T>, ends: &Ends) -> Result<Raft, StartError> {
        let Home { machine, mut plan, scrub, is_reachable } = self;
        let (tools, reservation) = host.reserve(GroupId::FIRST).map_err(|_| StartError::Died)?;
        plan.home_log.clone_from(&ends.log);
        let mut opened = machine(&tools, reservation, plan)?;
        let raft = opened.group.raft.clone().ends_with(ends.stopped.clone());
        opened.group.raft = raft.clone();
        let digest = opened.digest.clone();
        let start = start_of(&tools, is_reachable)?;
        host.install_home(opened, start).map_err(|_| StartError::Died)?;
        // Sending does not fail: the caller has the other end.
        if let (Some(digest), Some(reports)) = (digest, &tools.reports) {
            let _ = ends.periodic.send(compare::spawn(raft.clone(), digest, reports, tools.inbox.clone())?);
        }
        if let (Some(log), 1..) = (ends.log.clone(), scrub.bytes_per_second) {
            let _ = ends.periodic.send(scrub::spawn(raft.clone(), scrub, log, tools.requests, tools.inbox)?);
        }
        Ok(raft)
    }
}

/// What the node's lifecycle needs to bind the node to a cluster UUID. `None` with a transport of the user's.
fn start_of(tools: &Tools, is_reachable: bool) -> Result<Option<HomeStart>, StartError> {
    let (Some(dir), Some(_)) = (&tools.data_dir, &tools.reports) else { return Ok(None) };
    let record = Record::read(dir).map_err(|error| StartError::data_dir(dir, error))?;
    Ok(Some(HomeStart { record, disk: tools.disk, unused_id: FoundingId::random(), is_reachable }))
}
