//! Snapshots: when a server compacts its log, and how a snapshot gets from one server to another.

use std::time::Duration;

use super::greeting::Greeting;
use super::replica::{EntryOutcome, Replica};
use super::server::Item;
use super::sessions::Refusal;
use super::sometimes::Situation;
use super::workload::Workload;
use super::world::{SwarmEvent, SwarmWorld};
use crate::sim::cluster::{id_of, index_of};
use crate::types::{Input, LogId, LogIndex, Membership, SendSnapshot, SnapshotMeta, SnapshotReceived};

/// A snapshot on its way to another server.
#[derive(Debug)]
pub(super) struct Transfer<W> {
    received: SnapshotReceived,
    replica: Replica<W>,
    greeting: Greeting,
    /// How many copies have yet to arrive.
    left: u32,
}

impl<W: Workload> SwarmWorld<'_, W> {
    /// Compacts the log of a server if it is longer than the [`Mix`](super::mix::Mix) allows. The entries that the
    /// durable state of the state machine covers are dropped, except for the last `keep`.
    pub(super) fn compact(&mut self, i: usize) {
        let Some(policy) = self.mix.compaction else { return };
        let now = self.now();
        let server = &mut self.servers[i];
        let Some(raft) = server.raft() else { return };
        if raft.applied_index() - raft.log_start().index <= policy.every + policy.keep {
            return;
        }
        if server.replica.applied.index - server.flushed.applied.index > policy.every / 2 {
            server.flushed = server.replica.clone();
        }
        let (saved, start) = (server.flushed.applied.index, raft_start(server));
        let up_to = LogIndex(saved - LogIndex(policy.keep));
        if let Some(driver) = server.driver.as_mut().filter(|_| up_to > start) {
            driver.compact(server.clock.read(now), up_to);
            if raft_start(server) == start {
                // The core does not know the membership at that index, and keeps the log.
                return;
            }
            self.checker.saved(id_of(i), saved);
            self.counts.saw(Situation::Compacted);
            self.note(format_args!("n{} forgets its log up to {up_to}", i + 1));
            self.ask_for_pump(i);
        }
    }

    /// Sends a snapshot: the durable state of the state machine, or its present one. That takes a while. The transfer
    /// may fail, the snapshot may arrive twice, and the confirmation may be lost.
    pub(super) fn send_snapshot(&mut self, i: usize, wanted: SendSnapshot) {
        let SendSnapshot { to, term, epoch, at_least } = wanted;
        let Some(server) = index_of(to).filter(|to| *to < self.servers.len() && *to != i) else {
            return self.failed(format!("n{} sends a snapshot to {to:?}", i + 1));
        };
        let policy = self.mix.compaction.unwrap_or_default();
        let healthy = self.healed.is_some();
        let dice = &mut self.snapshot_dice;
        let (kept, present) = (&self.servers[i].flushed, &self.servers[i].replica);
        let cut = if kept.applied.index >= at_least && dice.chance(1, 2) { kept } else { present };
        let replica = cut.transferred();
        let last = replica.applied;
        if last.index < at_least {
            return self
                .failed(format!("n{} has forgotten its log up to {at_least}, and its state ends at {last}", i + 1));
        }
        let slowest = if healthy { policy.transfer.1.min(Duration::from_millis(10)) } else { policy.transfer.1 };
        let time = dice.time(policy.transfer.0.min(slowest), slowest) + Duration::from_micros(last.index.0);
        let breaks = !healthy && dice.chance(policy.failing, 1000);
        let unheard = !healthy && dice.chance(policy.failing / 4, 1000);
        let again = (!healthy && dice.chance(1, 8)).then(|| time + dice.time(Duration::ZERO, Duration::from_secs(4)));
        self.note(format_args!("n{} -> n{}  t{term} snapshot up to {last}", i + 1, server + 1));
        self.counts.saw(Situation::SnapshotSent);
        let life = self.servers[i].life;
        let sent = |last| SwarmEvent::SnapshotSent { server: i, life, to, epoch, last };
        if breaks || self.network.is_cut(i, server) || self.network.is_cut(server, i) {
            return self.schedule.after(time / 2, sent(None));
        }
        let Some(membership) = self.members_as_of(i, &replica) else {
            return self.failed(format!("n{} does not know who belonged to the cluster at {last}", i + 1));
        };
        let meta = SnapshotMeta { last, membership };
        // The receiver assigns the id.
        let received = SnapshotReceived { from: id_of(i), term, epoch, meta, id: crate::SnapshotId(0) };
        self.sent_snapshots += 1;
        let transfer = self.sent_snapshots;
        let left = 1 + u32::from(again.is_some());
        let greeting = self.greeting(i, to, true);
        self.transfers.insert(transfer, Transfer { received, replica, greeting, left });
        let reported = if unheard { sent(None) } else { sent(Some(last)) };
        self.schedule.after(time, SwarmEvent::Snapshot { server, transfer, reported: Some(Box::new(reported)) });
        if let Some(again) = again {
            self.schedule.after(again, SwarmEvent::Snapshot { server, transfer, reported: None });
        }
    }

    /// The membership as of `cut`, a state of the state machine of server `i`.
    ///
    /// If `cut` has applied no membership, it is the first one. A founder knows that; a server that joined later knows
    /// it only from the snapshot with which it began.
    fn members_as_of(&self, i: usize, cut: &Replica<W>) -> Option<Membership> {
        let restored = || self.servers[i].restored.as_ref().map(|meta| meta.membership.clone());
        cut.membership.clone().or_else(restored).or_else(|| self.is_founder(i).then(|| self.founders()))
    }

    /// A snapshot has arrived, unless its receiver is down or the link was cut meanwhile. Its receiver may have restarted since it was sent.
    pub(super) fn snapshot_arrives(&mut self, i: usize, transfer: u64, reported: Option<Box<SwarmEvent>>) {
        let Some(mut found) = self.transfers.remove(&transfer) else { return };
        let from = index_of(found.received.from).unwrap_or_default();
        let Transfer { received: SnapshotReceived { from: sender, .. }, greeting, .. } = found;
        let there =
            self.servers[i].is_up() && self.is_reached(i, &greeting) && self.listens(i, sender, &greeting, false);
        let lost = !there || self.network.is_cut(from, i);
        if let Some(reported) = reported {
            let reported = match *reported {
                SwarmEvent::SnapshotSent { server, life, to, epoch, .. } if lost => {
                    SwarmEvent::SnapshotSent { server, life, to, epoch, last: None }
                }
                other => other,
            };
            self.schedule.after(Duration::from_micros(300), reported);
        }
        if !lost {
            let server = &mut self.servers[i];
            server.snapshots += 1;
            let id = crate::SnapshotId(server.snapshots);
            server.received.insert(id, found.replica.clone());
            let received = SnapshotReceived { id, ..found.received.clone() };
            self.note(format_args!("n{} <- {received:?}", i + 1));
            self.counts.add(Situation::SnapshotsInSuccession, u64::from(self.servers[i].restoring));
            self.servers[i].inbox.push_back(Item::Input(Input::SnapshotReceived(received)));
            self.ask_for_pump(i);
        }
        found.left -= 1;
        if found.left > 0 {
            self.transfers.insert(transfer, found);
        }
    }

    /// A sender hears how a transfer has ended.
    pub(super) fn snapshot_sent(&mut self, i: usize, life: u64, input: Input) {
        if let Input::SnapshotSent { last: None, .. } = input {
            self.counts.saw(Situation::SnapshotFailed);
        }
        if let Some(server) = self.lives(i, life) {
            server.inbox.push_back(Item::Input(input));
            self.ask_for_pump(i);
        }
    }

    /// If the state machine has installed a snapshot, checks that the snapshot is of committed entries.
    pub(super) fn look_at_restored(&mut self, i: usize) {
        if let Some(last) = self.servers[i].taken_over.take() {
            self.note(format_args!("the state machine of n{} has taken over a snapshot up to {last}", i + 1));
            let restored = self.checker.restored(id_of(i), last);
            self.check(restored);
        }
    }

    /// Checks that the state after each entry, and after each snapshot, is the same on all servers.
    pub(super) fn compare_states(&mut self, i: usize) {
        for (index, digest) in std::mem::take(&mut self.servers[i].trail) {
            let at = (index.0 as usize).saturating_sub(1);
            match self.states.get(at) {
                Some(known) if *known != digest => {
                    return self.failed(format!("n{} has another state after {index} than others", i + 1));
                }
                Some(_) => {}
                None if at == self.states.len() => self.states.push(digest),
                None => return self.failed(format!("n{} is at {index}, where nobody was before", i + 1)),
            }
        }
    }

    /// Checks and counts the outcomes of commands with tags on a server.
    pub(super) fn look_at_outcomes(&mut self, i: usize) {
        for applied in std::mem::take(&mut self.servers[i].outcomes) {
            match &applied.outcome {
                EntryOutcome::Refused(Refusal::Expired) => self.counts.saw(Situation::SessionEnded),
                EntryOutcome::Refused(Refusal::Late) => self.counts.saw(Situation::LateCopy),
                EntryOutcome::Done { first: Some(first), .. } => {
                    let restored = self.servers[i].restored.as_ref();
                    let heard = restored.is_some_and(|meta| first.index <= meta.last.index);
                    self.counts.add(Situation::KnownBySnapshot, u64::from(heard));
                }
                EntryOutcome::Done { .. } => {}
            }
            let once = self.once.applied(applied).map_err(|failure| format!("n{}: {failure}", i + 1));
            self.check(once);
        }
    }

    /// A core has reported that a snapshot is installed, and the log follows.
    pub(super) fn count_restored(&mut self, i: usize, last: LogId, kept: bool) {
        self.servers[i].restoring = false;
        self.counts.saw(if kept { Situation::InstallOvertaken } else { Situation::Installed });
        self.note(format_args!("the log of n{} begins after {last}", i + 1));
    }
}

fn raft_start<W: Workload>(server: &super::server::SwarmServer<W>) -> LogIndex {
    server.raft().map_or(LogIndex::ZERO, |raft| raft.log_start().index)
}

#[cfg(test)]
mod tests {
    use super::super::mix::Mix;
    use super::super::registers::Registers;
    use super::*;
    use crate::types::Term;

    #[test]
    fn who_belonged_at_first_is_known_to_founders_and_to_whom_a_snapshot_says_it() {
        let mix = (0..100).map(Mix::of).find(|mix| mix.servers > 1 && mix.slots() > mix.servers).unwrap();
        let (founder, added, replaced) = (0, mix.servers, 1);
        let mut world = SwarmWorld::<Registers>::new(0, mix, None);
        world.servers[replaced].identity = 1;
        let (founders, unchanged) = (world.founders(), Replica::default());
        assert_eq!(world.members_as_of(founder, &unchanged), Some(founders.clone()));
        for joined in [added, replaced] {
            assert_eq!(world.members_as_of(joined, &unchanged), None);
            let last = LogId::new(Term(1), LogIndex(185));
            world.servers[joined].restored = Some(SnapshotMeta { last, membership: founders.clone() });
            assert_eq!(world.members_as_of(joined, &unchanged), Some(founders.clone()));
            let later = Membership::of_voters([id_of(joined)]);
            let changed = Replica { membership: Some(later.clone()), ..Replica::default() };
            assert_eq!(world.members_as_of(joined, &changed), Some(later));
        }
    }
}
