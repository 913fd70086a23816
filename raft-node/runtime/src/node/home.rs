//! A node's home group, and what the node has through it: the founding id, the comparison of digests, and the scrub.

use std::sync::Arc;

use raft_core::GroupId;
use raft_net::Transport;
use raft_node_api::StateMachine;

use super::{compare, scrub};
use crate::base::error::StartError;
use crate::event_loop::host::Host;
use crate::event_loop::open::{self, Opened, Plan, Reservation, Tools};
use crate::event_loop::wiring::Ends;
use crate::founding::binding::{self, Binding};
use crate::founding::inquiries::Inquiries;
use crate::handle::Raft;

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
        if let Some(inquiries) = bind(&tools, &mut opened)? {
            if is_reachable {
                host.listen_to(raft.foundings());
            }
            ends.runtime.spawn(inquiries.run());
        }
        host.install_home(opened).map_err(|_| StartError::Died)?;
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

/// Gives the group the node's binding to a founding id, unless the node has a transport of the user's. Returns the task
/// that belongs to the binding.
fn bind(tools: &Tools, home: &mut Opened) -> Result<Option<Inquiries>, StartError> {
    let (Some(dir), Some(reports)) = (&tools.data_dir, &tools.reports) else { return Ok(None) };
    let group = &mut home.group;
    let parts = binding::BindingParts {
        dir: dir.clone(),
        disk: tools.disk,
        transport: reports.foundings(),
        doorkeeper: tools.doorkeeper.clone(),
        writer: Arc::downgrade(&tools.writer),
    };
    let binding = Binding::open(parts, group.driver.core())?;
    let judge = binding.judge();
    group.binding = Some(Box::new(binding));
    Ok(Some(Inquiries {
        id: tools.id,
        disk: tools.disk,
        judge,
        reports: reports.clone(),
        addresses: group.raft.addresses(),
        standing: group.raft.standing(),
        inbox: tools.inbox.clone(),
    }))
}
