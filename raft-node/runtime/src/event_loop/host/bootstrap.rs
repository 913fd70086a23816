//! What the loop does about bootstrap: whether a node with an empty disk may take part, or must stay out.

use raft_core::{GroupId, Instant, NodeId};
use raft_net::founding::{Answer, Foundings};
use raft_net::{CloseCode, Transport};

use super::{Host, activate};
use crate::base::error::Fatal;
use crate::event_loop::open::Tools;
use crate::founding::rules::Stop;
use crate::peers::status::{Participation, depends_on_others, is_empty_founder};
use crate::workers::new_cluster;
use crate::workers::writer::Order;

/// Logged for a group in which this node takes no part, because it has forgotten what it promised there.
pub(super) const BARRED: &str =
    "nothing is on the disk, and others know this node with another data directory: it takes no part";
/// Logged for a founder that would otherwise begin a second cluster.
const KEPT_OUT: &str = "nothing is on the disk, and a cluster that does not admit this node runs at this peer's address: \
    it begins no cluster";

impl<T: Transport> Host<T> {
    /// Has a lone founder listen for former members. To be called before the home group is installed.
    pub(crate) fn listen_to(&mut self, callers: Foundings) {
        self.reception.listen_to(callers);
    }

    /// Lets the groups go on that have waited for the node to be bound.
    pub(super) fn end_wait_for_home(&mut self, now: Instant) {
        self.awaits_home = false;
        self.reception.await_home(false);
        for group in self.groups.values_mut().filter(|group| group.participation == Participation::AwaitsHome) {
            group.participation = self.reception.participation(now, group.driver.core());
            if group.participation.is_free() {
                group.driver.restart_election_timer(now);
            }
            activate(&mut self.active, group);
        }
    }

    /// Handles the `answer` of the node at `address` to an inquiry.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        peer: NodeId,
        address: String,
        answer: Answer,
    ) -> Result<(), Fatal> {
        if let Some(group) = self.groups.get_mut(&GroupId::FIRST)
            && let Some(binding) = &mut group.binding
            && let Some(stop) = binding.hear(now, group.driver.core(), (peer, &address), answer)
        {
            return Err(Fatal::RecoveredElsewhere { address, is_certain: stop == Stop::ForGood });
        }
        self.check_kept_out(now);
        Ok(())
    }

    /// Keeps an empty founder from beginning a cluster beside another one, or lets it go on.
    fn check_kept_out(&mut self, now: Instant) {
        let Some(group) = self.groups.get_mut(&GroupId::FIRST) else { return };
        let Some(binding) = &group.binding else { return };
        // A lone founder is kept out by calls, whatever the callers answer when it asks them in turn.
        if group.participation.holds_outputs() {
            return;
        }
        let by = binding.kept_out_by(self.reception.accepted_by()).filter(|_| is_empty_founder(group.driver.core()));
        if !self.reception.keep_out(by) || group.participation == Participation::Barred {
            return;
        }
        if let Some(peer) = by {
            tracing::error!(%peer, "{KEPT_OUT}");
        }
        group.participation = self.reception.participation(now, group.driver.core());
        if group.participation.is_free() {
            group.driver.restart_election_timer(now);
        }
        activate(&mut self.active, group);
    }

    pub(super) fn accepted(&mut self, now: Instant, peer: NodeId) {
        self.reception.accepted(peer);
        if let Some(group) = self.groups.get_mut(&GroupId::FIRST)
            && let Some(binding) = &mut group.binding
        {
            binding.accepted_by(peer);
            // A leader may have waited for this peer before it draws the founding id.
            group.own.look_at_members = Instant(0);
            activate(&mut self.active, group);
        }
        self.check_kept_out(now);
        for group in self.groups.values_mut().filter(|group| !group.participation.is_free()) {
            activate(&mut self.active, group);
        }
    }

    pub(super) fn refused(&mut self, peer: NodeId, code: CloseCode, reason: String) {
        if !self.reception.refused(peer, code, reason) {
            return;
        }
        for (id, group) in &mut self.groups {
            if group.participation != Participation::Barred && depends_on_others(group.driver.core()) {
                group.participation = Participation::Barred;
                activate(&mut self.active, group);
                tracing::error!(group = %id.name(), %peer, "{BARRED}");
            }
        }
    }
}

/// Has the writer delete the operator's request for a new cluster, ahead of later writes of the log.
pub(super) fn forget_new_cluster(tools: &Tools) {
    if let (Some(dir), Some(_)) = (tools.data_dir.clone(), &tools.reports) {
        // If the writer is gone, the loop will hear of that.
        drop(tools.writer.send(Order::Peers(Box::new(move || new_cluster::delete(&dir)))));
    }
}
