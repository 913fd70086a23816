//! The checker's part for memberships: which one each server must use, how one may follow on another, and that no
//! server can be elected that lacks a committed entry, whatever membership each server uses.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::checker::Violation;
use super::disk::{Disk, Image};
use crate::types::{EntryKind, LogId, LogIndex, Membership, NodeId, Role, Status, Term, Write};

/// The memberships of one cluster.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// The first membership of the cluster.
    founders: Arc<Membership>,
    /// The newest committed membership; `committed_at` is the index of its entry.
    committed: Arc<Membership>,
    committed_at: LogIndex,
    /// The membership that each server uses, according to its disk and to its status.
    views: BTreeMap<NodeId, MembershipView>,
    /// Memberships that any server has ever written after `committed_at`: each may still be committed.
    proposed: BTreeMap<LogId, Arc<Membership>>,
    /// The identity of the server that has each id now; 0 if there is none here.
    identities: BTreeMap<NodeId, u64>,
    /// Last contents of lost disks, by id and identity.
    ///
    /// They still count when a majority must hold a committed entry: losing a disk is a fault of the environment, not
    /// of Raft.
    graves: BTreeMap<(NodeId, u64), Image>,
    /// Whether a log, or who may stand, may have changed since the last search for a deadlock.
    has_changed: bool,
}

#[derive(Debug, Default)]
struct MembershipView {
    /// Index of the newest membership in its log; `None` if there is none.
    written: Option<LogIndex>,
    said: Option<(LogIndex, Arc<Membership>)>,
    /// Memberships that it has used since an observation last found no change, with the one before them.
    lately: Vec<Arc<Membership>>,
    /// Index of the newest membership that it has written since the last observation.
    new: Option<LogIndex>,
    /// Whether it knows that the membership which it uses is committed, and an entry of the last term in its log.
    is_settled: bool,
    /// Whether its log is behind one that it has deleted, so that it must not stand.
    is_returning: bool,
}

impl Members {
    /// A server has started or stopped.
    pub(super) fn restarted(&mut self, id: NodeId) {
        self.views.remove(&id);
        // A crash may have taken entries.
        self.has_changed = true;
    }

    /// A server has handed out a write, and `disk` has just taken it.
    pub(super) fn wrote(&mut self, id: NodeId, write: &Write, disk: &Disk) {
        let changes = write.entries.segments().iter().flat_map(|segment| segment.of_kind(EntryKind::Membership));
        let changes: Vec<_> =
            changes.filter_map(|entry| Some((entry.id(), Arc::new(Membership::decode(entry.payload).ok()?)))).collect();
        let newer = changes.iter().filter(|(entry, _)| entry.index > self.committed_at);
        self.proposed.extend(newer.cloned());
        self.has_changed |= !write.entries.is_empty();
        let Some(view) = self.views.get_mut(&id) else { return };
        if write.truncate_from.is_some_and(|from| view.written.is_some_and(|at| at >= from))
            || write.log_start.is_some()
        {
            view.written = newest(disk.live());
        }
        for (entry, membership) in changes {
            (view.written, view.new) = (Some(entry.index), Some(entry.index));
            view.lately.push(membership);
        }
    }

    /// The disk of this server is lost. Keeps its last contents.
    pub(super) fn bury(&mut self, id: NodeId, disk: &Disk) {
        let identity = self.identities.get(&id).copied().unwrap_or(0);
        self.graves.insert((id, identity), disk.durable().clone());
    }

    /// The disk contents of the server that `membership` means by `id`; the last ones, if that disk is lost.
    fn image<'d>(&'d self, membership: &Membership, id: NodeId, disks: &[&'d Disk]) -> Option<&'d Image> {
        self.grave(membership, id)
            .or_else(|| disk_of(disks, id).filter(|_| self.means(membership, id)).map(Disk::durable))
    }

    /// The last disk contents of the server that `membership` means by `id`; `None` if that disk is not lost.
    fn grave(&self, membership: &Membership, id: NodeId) -> Option<&Image> {
        self.graves.get(&(id, membership.identity(id)))
    }

    /// The newest committed membership, and all that may still be committed.
    pub(super) fn may_count(&self) -> impl Iterator<Item = &Membership> {
        self.proposed.values().chain([&self.committed]).map(|membership| &**membership)
    }

    /// Another server, with this identity, has the id now.
    pub(super) fn replaced(&mut self, id: NodeId, identity: u64) {
        self.identities.insert(id, identity);
        self.views.remove(&id);
    }

    /// Whether `membership` means the server that has this id now, and not a former one.
    fn means(&self, membership: &Membership, id: NodeId) -> bool {
        membership.identity(id) == self.identities.get(&id).copied().unwrap_or(0)
    }

    /// Checks the membership of a server after an event.
    ///
    /// # Errors
    /// The server does not use the newest membership in its log; or it stands for election without a vote; or, as the
    /// leader, it has written a membership that must not follow on the one before.
    pub(super) fn observe(&mut self, status: &Status, disk: &Disk) -> Result<(), Violation> {
        if self.founders.voters().is_empty() && status.membership_index == LogIndex::ZERO {
            self.founders = status.membership.clone();
            self.committed = status.membership.clone();
        }
        let view = self
            .views
            .entry(status.id)
            .or_insert_with(|| MembershipView { written: newest(disk.live()), ..MembershipView::default() });
        view.is_returning = disk.live().last() < disk.former_last;
        let right = match view.written {
            Some(index) => status.membership_index == index,
            None => status.membership_index <= status.log_start.index,
        };
        if !right {
            let (at, newest) = (status.membership_index, view.written);
            return Err(format!(
                "{:?} uses the membership of {at}, the newest in its log is that of {newest:?}",
                status.id
            ));
        }
        // A server may stand although the newest membership in its log takes its vote away, until that one is committed
        // (thesis, Figure 4.6), and an entry of the term in which its log ends.
        let confirmed = disk.live().id_at(status.commit_index).is_some_and(|id| id.term == status.last_log.term);
        let settled = status.membership_index <= status.commit_index && confirmed;
        self.has_changed |= std::mem::replace(&mut view.is_settled, settled) != settled;
        let identity = self.identities.get(&status.id).copied().unwrap_or(0);
        let votes = status.membership.is_voter(status.id) && status.membership.identity(status.id) == identity;
        if matches!(status.role, Role::PreCandidate | Role::Candidate) && settled && !votes {
            return Err(format!("{:?} stands for election, and has no vote: {status:?}", status.id));
        }
        if view
            .said
            .as_ref()
            .is_some_and(|(index, said)| *index == status.membership_index && said == &status.membership)
        {
            view.lately.clear();
            return Ok(());
        }
        view.lately.extend(view.said.take().map(|(_, before)| before));
        view.said = Some((status.membership_index, status.membership.clone()));
        if let Some(index) = view.written
            && decoded(disk.live(), index).as_ref() != Some(&*status.membership)
        {
            return Err(format!(
                "{:?} does not use the membership that it has written at {index}: {status:?}",
                status.id
            ));
        }
        let new = view.new.take();
        match new.and_then(|index| disk.live().id_at(index)) {
            Some(made) if status.role == Role::Leader && made.term == status.current_term => {
                self.check_made(status, disk, made)
            }
            _ => Ok(()),
        }
    }

    /// Checks a membership that a leader has written: one change at a time, only as a voter, not before an entry of its
    /// term is committed, and by joint consensus if the voters change.
    fn check_made(&self, status: &Status, disk: &Disk, made: LogId) -> Result<(), Violation> {
        let (id, new) = (status.id, &status.membership);
        let own_term = disk.live().id_at(status.commit_index).is_some_and(|id| id.term == made.term);
        let in_log = disk.live().memberships();
        let before = in_log.iter().rev().find(|(index, _)| *index < made.index);
        let first = disk.live().start_membership().unwrap_or(&self.founders);
        let (at, before) = before.map_or((disk.live().start().index, first), |(index, before)| (*index, before));
        if at > status.commit_index {
            return Err(format!("{id:?} changes the membership at {made} while the change at {at} is not committed"));
        }
        if before.is_joint() {
            let follows = !new.is_joint() && new.voters() == before.voters();
            return if follows { Ok(()) } else { Err(format!("{id:?} leaves {before:?} for {new:?}")) };
        }
        if !before.is_voter(id) {
            return Err(format!("{id:?} changes the membership at {made}, and has no vote in {before:?}"));
        }
        if !own_term {
            return Err(format!(
                "{id:?} changes the membership at {made} before it has committed anything in its term"
            ));
        }
        let follows = if new.is_joint() { new.outgoing() } else { new.voters() };
        if follows == before.voters() { Ok(()) } else { Err(format!("{id:?} goes from {before:?} to {new:?}")) }
    }

    /// This membership is committed at `index`.
    pub(super) fn committed(&mut self, index: LogIndex, membership: Membership) {
        (self.committed_at, self.committed) = (index, Arc::new(membership));
        self.proposed.retain(|entry, _| entry.index > index);
    }

    pub(super) fn newest_committed(&self) -> (LogIndex, &Membership) {
        (self.committed_at, &self.committed)
    }

    /// Checks that a committed entry is on the disks of a majority: of the leader's configuration (or configurations)
    /// when the leader commits it, and of the newest committed voters whenever another server learns of it.
    ///
    /// # Errors
    /// The entry is not on the disks of a majority.
    pub(super) fn check_kept(
        &self,
        status: &Status,
        last: LogId,
        first_time: bool,
        disks: &[&Disk],
    ) -> Result<(), Violation> {
        let kept_by = |members: &Membership| {
            members.all_voters().has_quorum(|id| self.image(members, id, disks).is_some_and(|image| holds(image, last)))
        };
        let leads = first_time && status.role == Role::Leader;
        let lately = self.views.get(&status.id).map_or(&[][..], |view| &view.lately);
        // Without the outgoing voters: the configuration that follows the joint one may be in use already.
        let mut voters = Membership::of_voters(self.committed.voters().iter().copied());
        for id in self.committed.voters() {
            voters = voters.with_identity(*id, self.committed.identity(*id));
        }
        // The entry may have been committed before the membership changed, in the same step.
        let kept = if leads {
            kept_by(&status.membership) || lately.iter().any(|members| kept_by(members))
        } else {
            kept_by(&voters)
        };
        if kept {
            return Ok(());
        }
        let have: Vec<bool> = disks.iter().map(|disk| holds(disk.durable(), last)).collect();
        let members = if leads { &*status.membership } else { &voters };
        Err(format!("{:?} commits {last}, which is durable on {have:?}, in {members:?}", status.id))
    }

    /// Checks Leader Completeness before there is an election.
    ///
    /// A server that lacks the committed entry `last` must not be able to win one. It could if, in the membership that
    /// it uses, a majority had logs that are no more up-to-date than its own.
    ///
    /// # Errors
    /// Such a server could be elected.
    pub(super) fn check_electable(&self, last: LogId, disks: &[&Disk]) -> Result<(), Violation> {
        for (id, view) in &self.views {
            let (Some((_, members)), Some(disk)) = (&view.said, disk_of(disks, *id)) else { continue };
            if holds(disk.live(), last) || members.voters().is_empty() || view.is_returning {
                continue;
            }
            let own = disk.live().last();
            let grants = |voter: NodeId| {
                let no_newer = |disk: &Disk| disk.durable().last().max(disk.former_last) <= own;
                self.means(members, voter) && (voter == *id || disk_of(disks, voter).is_some_and(no_newer))
            };
            if members.all_voters().has_quorum(grants) {
                return Err(format!(
                    "leader completeness: {id:?} lacks {last}, which is committed, and could be elected by {members:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that the cluster would not stay without a leader if any one server were lost for good now.
    ///
    /// Only where the others are a majority in every membership that counts or may come to count. A run in which all
    /// servers come back in the end would not show such a deadlock.
    ///
    /// # Errors
    /// Without some server, all that may stand would be refused for their logs.
    pub(super) fn check_no_deadlock(&mut self, disks: &[&Disk]) -> Result<(), Violation> {
        self.has_changed = false;
        let ids = || (1..=disks.len() as u64).map(NodeId);
        let is_buried = |id: NodeId| self.graves.contains_key(&(id, self.identities.get(&id).copied().unwrap_or(0)));
        let last = |id: NodeId| {
            disk_of(disks, id).filter(|_| !is_buried(id)).map(|disk| disk.live().last().max(disk.former_last))
        };
        let candidates: Vec<_> =
            ids().zip(disks).filter_map(|(id, disk)| Some((id, self.stands_in(id, disk)?))).collect();
        for lost in ids() {
            let has_quorum = |members: &Membership, up_to: LogId| {
                let grants = |id| id != lost && self.means(members, id) && last(id).is_some_and(|last| last <= up_to);
                members.all_voters().has_quorum(grants)
            };
            let wins = |(id, members): &(NodeId, Membership)| {
                *id != lost && last(*id).is_some_and(|own| has_quorum(members, own))
            };
            let any = LogId::new(Term::MAX, LogIndex::MAX);
            if self.may_count().all(|members| has_quorum(members, any)) && !candidates.iter().any(wins) {
                let logs: Vec<_> = ids().map(last).collect();
                return Err(format!("deadlock: without {lost:?} none of {candidates:?} can win; logs end at {logs:?}"));
            }
        }
        Ok(())
    }

    /// Whether [`check_no_deadlock`](Self::check_no_deadlock) may find something new. It takes a membership that is not
    /// committed.
    pub(super) fn may_deadlock(&self) -> bool {
        self.has_changed && !self.proposed.is_empty()
    }

    /// The newest membership in the log of a server, if it has a vote in that, or in the one before while it does not
    /// know that the newest is committed.
    fn stands_in(&self, id: NodeId, disk: &Disk) -> Option<Membership> {
        let mut all = vec![disk.live().start_membership().unwrap_or(&self.founders).clone()];
        all.extend(disk.live().memberships().into_iter().map(|(_, members)| members));
        let counted = if self.views.get(&id).is_some_and(|view| view.is_settled) { 1 } else { 2 };
        let votes = all.iter().rev().take(counted).any(|members| members.is_voter(id) && self.means(members, id));
        all.pop().filter(|_| votes && disk.live().last() >= disk.former_last)
    }
}

fn disk_of<'d>(disks: &[&'d Disk], id: NodeId) -> Option<&'d Disk> {
    disks.get((id.0 as usize).checked_sub(1)?).copied()
}

/// Whether a log has this entry, or had it before it was compacted.
fn holds(image: &Image, id: LogId) -> bool {
    id.index < image.start().index || image.id_at(id.index) == Some(id)
}

fn newest(image: &Image) -> Option<LogIndex> {
    image.memberships().last().map(|(index, _)| *index)
}

fn decoded(image: &Image, index: LogIndex) -> Option<Membership> {
    let segment = image.entry(index)?;
    segment.get(index).and_then(|entry| Membership::decode(entry.payload).ok())
}
