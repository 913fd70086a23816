//! Phases without faults, in the middle of a run and at its end. At the end, the cluster must serve.

use super::{FINALE_ROUNDS, FuzzedCluster, FuzzedServer, SnapshotInFlight, id_of, index_of};
use crate::raft::Raft;
use crate::sim::checker::Violation;
use crate::types::{Envelope, LogIndex, Term};

impl FuzzedCluster {
    /// Lets everything go well for some rounds among the servers in the bit set `mask` (all, if it is empty).
    pub(super) fn settle(&mut self, mask: usize, rounds: usize) -> Result<(), Violation> {
        let everyone = (1 << self.servers.len()) - 1;
        let mask = if mask == 0 { everyone } else { mask };
        let inside = |i: usize| mask >> i & 1 == 1;
        for _ in 0..rounds {
            for i in (0..self.servers.len()).filter(|&i| inside(i)) {
                self.hold(i, false)?;
                self.complete(i, usize::MAX)?;
                self.answer_fetch(i, 0, usize::MAX)?;
                self.applied(i, false)?;
                self.take_over(i, true)?;
            }
            for n in (0..self.transfers.len()).rev() {
                let Some(SnapshotInFlight { from, wanted, .. }) = self.transfers.get(n) else { continue };
                if inside(*from) && index_of(wanted.to).is_some_and(inside) {
                    self.end_transfer(n, true, true)?;
                }
            }
            let arrives = |envelope: &mut Envelope| {
                [envelope.from, envelope.to].into_iter().all(|id| index_of(id).is_some_and(inside))
            };
            let messages: Vec<Envelope> = self.network.extract_if(.., arrives).collect();
            if messages.is_empty() {
                break;
            }
            messages.into_iter().try_for_each(|envelope| self.arrive(envelope))?;
        }
        Ok(())
    }

    /// A server that leads the newest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let rafts = self.servers.iter().enumerate().filter_map(|(i, server)| Some((i, server.raft.as_ref()?)));
        rafts.filter(|(_, raft)| raft.is_leader()).max_by_key(|(_, raft)| raft.current_term()).map(|(i, _)| i)
    }

    /// Starts all servers, loses nothing any more, and sets all clocks to one time. Then a leader must be elected soon,
    /// it must commit a command, and all members must apply that.
    pub(super) fn finale(&mut self) -> Result<(), Violation> {
        let now = self.servers.iter().map(|server| server.now).max().unwrap_or_default();
        self.servers.iter_mut().for_each(|server| server.now = now);
        (0..self.servers.len()).try_for_each(|i| self.start(i))?;
        let pairs = (0..self.servers.len()).flat_map(|i| (0..self.servers.len()).map(move |k| (i, k)));
        // If groups sleep, the transport must report lost links.
        let told = pairs.filter(|(i, k)| i != k && self.config.quiesce_after.is_some());
        told.collect::<Vec<_>>().into_iter().try_for_each(|(i, k)| self.link_reset(i, k))?;
        let mut asked: Option<(Term, LogIndex)> = None;
        for _ in 0..FINALE_ROUNDS {
            self.settle(0, 12)?;
            self.dismiss()?;
            if let Some((term, index)) = asked
                && self.everybody_knows(term, index)
            {
                return Ok(());
            }
            if let Some(i) = self.leader()
                && let Some(raft) = &mut self.servers[i].raft
                && asked.is_none_or(|(term, _)| term < raft.current_term())
                // If the leader is busy, time goes on: a heartbeat will find out what the entries in progress wait for.
                && let Ok(proposed) = raft.propose(now, &[b"the last word"])
            {
                asked = Some((proposed.term, proposed.last));
                self.pump(i)?;
                continue;
            }
            let deadlines = self.servers.iter().filter_map(|server| server.raft.as_ref().map(Raft::deadline));
            let Some(next) = deadlines.min() else { break };
            for i in 0..self.servers.len() {
                self.servers[i].now = self.servers[i].now.max(next);
                self.wake(i)?;
            }
        }
        Err("no leader, or no progress, although everything is well".to_owned())
    }

    /// Stops the servers that are no members any more. One stays up if its log has a newer membership, or if a newer
    /// one in any log contains it: that may still be committed.
    fn dismiss(&mut self) -> Result<(), Violation> {
        let (index, members) = self.checker.membership();
        if index == LogIndex::ZERO || members.is_joint() {
            return Ok(());
        }
        let newer = |server: &FuzzedServer| server.disk.live().memberships().into_iter().filter(|(at, _)| *at > index);
        let needed = |id| self.servers.iter().flat_map(newer).any(|(_, membership)| membership.contains(id));
        let gone = |i: &usize| {
            let id = id_of(*i);
            !members.contains(id) && !needed(id) && newer(&self.servers[*i]).next().is_none()
        };
        let gone: Vec<usize> = (0..self.servers.len()).filter(gone).collect();
        gone.into_iter().try_for_each(|i| self.crash(i, usize::MAX, None))
    }

    fn everybody_knows(&self, term: Term, index: LogIndex) -> bool {
        let Some(members) = self.leader().and_then(|i| self.servers[i].raft.as_ref()).map(Raft::status) else {
            return false;
        };
        let settled = !members.membership.is_joint() && members.membership_index <= members.commit_index;
        let rafts = self.servers.iter().filter_map(|server| server.raft.as_ref());
        settled
            && rafts.map(Raft::status).filter(|status| members.membership.contains(status.id)).all(|status| {
                let raft = index_of(status.id).and_then(|i| self.servers[i].raft.as_ref());
                raft.is_some_and(|raft| raft.term_at(index).is_none_or(|found| found == term))
                    && status.applied_index >= index
            })
            && self.servers.iter().filter(|server| server.raft.as_ref().is_some_and(Raft::is_leader)).count() == 1
    }
}
