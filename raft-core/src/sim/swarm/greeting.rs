//! Admission of peers: tells a member from a server that uses the member's id but has lost its disk.
//!
//! Servers tell one another their identities when they connect. The rule is the one that real nodes follow. A server
//! accepts a peer whose identity is the one that its own log names for the peer's id. It also accepts a peer that
//! belongs to a newer membership: then the former owner of the id was removed and this peer was added, and the own log
//! has yet to learn of it. Until then the peer may stand and lead, but counts for no majority here. Only committed
//! memberships prove anything: others may still give way to what another leader has decided.

use super::sometimes::Situation;
use super::workload::Workload;
use super::world::SwarmWorld;
use crate::sim::cluster::id_of;
use crate::types::{LogIndex, Message, NodeId};

/// The identities of sender and receiver, as the sender knows them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Greeting {
    /// Identity of the sender.
    identity: u64,
    /// If the sender is a member according to its own log: the index up to which the memberships in that log are final.
    belongs_at: Option<LogIndex>,
    /// The identity that the sender's log names for the receiver's id, with the index up to which its memberships are
    /// final. `None` in an answer.
    means: Option<(LogIndex, u64)>,
}

impl<W: Workload> SwarmWorld<'_, W> {
    /// The greeting that goes with a message from server `i`. With `asks`, it names the identity of the receiver; an
    /// answer names none, because it goes to the server that has asked.
    pub(super) fn greeting(&self, i: usize, to: NodeId, asks: bool) -> Greeting {
        if !self.replaced {
            // No id has passed to another server yet, so all identities are 0.
            return Greeting { means: asks.then_some((LogIndex::ZERO, 0)), ..Greeting::default() };
        }
        let means = if asks { self.means(i, to) } else { None };
        Greeting { identity: self.servers[i].identity, belongs_at: self.belongs_at(i), means }
    }

    /// The identity that the log of server `i` names for an id, with the index up to which its memberships are final.
    /// For a server that has left, the last identity that it had as a member: it has yet to be told that it was
    /// removed.
    fn means(&self, i: usize, id: NodeId) -> Option<(LogIndex, u64)> {
        let raft = self.servers[i].raft()?;
        let (_, membership) = raft.membership();
        if membership.contains(id) {
            return Some((raft.membership_settled(), membership.identity(id)));
        }
        let known = self.servers[i].disk.live().memberships().into_iter().rev().find(|(_, known)| known.contains(id));
        Some(known.map_or((LogIndex::ZERO, 0), |(index, known)| (index, known.identity(id))))
    }

    /// If server `i` is a member according to its own log: the index up to which the memberships in that log are final.
    fn belongs_at(&self, i: usize) -> Option<LogIndex> {
        let raft = self.servers[i].raft()?;
        let belongs = raft.membership().1.has_member(id_of(i), self.servers[i].identity);
        belongs.then(|| raft.membership_settled())
    }

    /// Whether a message reaches server `i`: it must be the one that the sender means, or a member according to a newer
    /// membership than the sender knows.
    pub(super) fn is_reached(&mut self, i: usize, greeting: &Greeting) -> bool {
        let own = self.servers[i].identity;
        let reached = greeting.means.is_none_or(|(at, identity)| identity == own || self.belongs_at(i) > Some(at));
        if !reached {
            // The committed membership still means the predecessor, whose disk is lost.
            let refused = !self.is_meant(self.checker.membership().1, i);
            self.counts.add(Situation::WipedRefused, u64::from(refused));
            self.counts.saw(Situation::MeantAnother);
        }
        reached
    }

    /// Whether server `i` accepts a message from a peer. `counts`: the message counts for a majority.
    pub(super) fn listens(&mut self, i: usize, from: NodeId, greeting: &Greeting, counts: bool) -> bool {
        let Some(raft) = self.servers[i].raft().filter(|_| self.replaced) else { return true };
        let (_, membership) = raft.membership();
        // An older identity is accepted: messages of a server that is gone may still be on their way.
        if !membership.contains(from) || greeting.identity <= membership.identity(from) {
            return true;
        }
        if greeting.belongs_at <= Some(raft.membership_settled()) {
            return false;
        }
        self.counts.saw(Situation::Newcomer);
        !counts
    }
}

/// Whether a message answers another one.
pub(super) fn is_answer(message: &Message) -> bool {
    crate::sim::network::answers(message).is_some() || matches!(message, Message::ReadIndexReply(_))
}
