//! The rule of membership: what another node may ask at the port.
//!
//! A member of the home group may make any request to any group. A member of another group may make any request to that
//! group, since this node's home group may be behind. Any other node gets the status, and nothing else unless a
//! [repair](crate::repair) has kept its place.

use std::collections::BTreeMap;

use raft_core::NodeId;
use raft_node_api::protocol::{Request, Response};
use tokio::sync::watch;

use crate::handle::Raft;
use crate::repair::Repair;

pub(crate) struct Members {
    home: Raft,
    /// Of the home group's members.
    addresses: watch::Receiver<BTreeMap<NodeId, String>>,
    repair: Repair,
}

impl Members {
    pub(crate) fn new(home: Raft, repair: Repair) -> Self {
        Members { addresses: home.addresses(), home, repair }
    }

    /// Decides about a `request` of the node `caller`. `group` is the request's group, if that is open. An error is the
    /// response, which is not always a refusal.
    pub(super) fn admit(&self, caller: NodeId, request: &Request, group: Option<&Raft>) -> Result<(), Response> {
        let is_member = self.addresses.borrow().contains_key(&caller)
            || group.is_some_and(|group| group.watch().borrow().membership.contains(caller));
        let leads = || *self.home.leader().borrow() == Some(self.home.id());
        if let Request::Member { group, change } = request
            && *group == self.home.group()
            && let Some(verdict) = self.repair.judge_change(caller, is_member, leads(), change)
        {
            return verdict;
        }
        match request {
            _ if is_member => Ok(()),
            Request::Status { .. } => Ok(()),
            // `raft-node backup` has the node's own certificate, and the node may have been removed.
            Request::Backup { .. } if caller == self.home.id() => Ok(()),
            // Only the leader's refusal is final: another node may be behind.
            _ if leads() => Err(Response::BadRequest(format!("node {caller} is no member"))),
            _ => Err(Response::NotLeader { hint: None }),
        }
    }
}
