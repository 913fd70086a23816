//! Raft's safety properties (paper, Figure 3), checked from outside and after every event, on what all servers wrote,
//! sent, committed and applied.
//!
//! Everything is checked where it changes, so the cost of an event does not grow with the log. That is enough: a log changes by writes
//! only, and if every entry of a given term and index has the same content and the same predecessor wherever it is written, then
//! logs that share an entry share everything before it.

use std::collections::{BTreeMap, BTreeSet};

use super::disk::{Disk, Image};
use super::members::Members;
use crate::types::{
    Anomaly, AppendAck, EntryKind, Envelope, Event, HardState, HeartbeatReply, LogId, LogIndex, Membership, Message,
    NO_EPOCH, NodeId, Role, Segment, Status, Term, Write,
};

/// Which property is broken, in words.
pub type Violation = String;

/// Watches all servers of one cluster.
#[derive(Debug, Default)]
pub struct Checker {
    /// Every entry that was ever written: its predecessor and its content.
    entries: BTreeMap<LogId, (LogId, Segment)>,
    /// The leader of each term.
    leaders: BTreeMap<Term, NodeId>,
    /// What was committed at each index, from 1 on, and in which term that was first known.
    committed: Vec<(LogId, Term)>,
    /// What was last seen of each server.
    views: BTreeMap<NodeId, ObservedServer>,
    /// The latest term in which each server acknowledged entries, and up to where. A crash does not take that back.
    acknowledged: BTreeMap<NodeId, (Term, LogIndex)>,
    /// The latest vote that each server has sent, or asked for.
    votes: BTreeMap<NodeId, (Term, NodeId)>,
    /// The last entry of each candidate, by the term in which it has stood.
    candidacies: BTreeMap<(Term, NodeId), LogId>,
    /// Servers whose disks have been reverted.
    reverted: BTreeSet<NodeId>,
    /// Ids of such servers that were replaced since, and of servers that have deleted their logs. Their last answers may
    /// still reach a leader.
    reverted_before: BTreeSet<NodeId>,
    searches: BTreeMap<NodeId, ConflictSearch>,
    members: Members,
    most_round_trips: u64,
}

/// How many round trips the leader of a term needs to find where one follower's log parts from its own.
///
/// A rejection does not count as a round trip if its append was sent before the previous rejection came back, or if the
/// append had only overtaken another one that it follows on. Nor does the refusal of an append of an older term.
#[derive(Debug, Default)]
struct ConflictSearch {
    term: Term,
    /// Sequence number of the latest append.
    sent: u64,
    /// Appends in flight that will arrive: sequence number and last index.
    on_their_way: BTreeMap<u64, LogIndex>,
    /// Appends that overtook one that they follow on, or that follow on such an append: sequence number and last index.
    excused: BTreeMap<u64, LogIndex>,
    /// Rejections of appends up to this sequence number do not count any more.
    counted: u64,
    round_trips: u64,
}

/// What was seen of a server. When it stops, all but `hard_state` and `saved` is reset.
#[derive(Clone, Debug, Default)]
struct ObservedServer {
    hard_state: HardState,
    alive: bool,
    leads: bool,
    commit: LogIndex,
    applied: LogIndex,
    /// Last entry that its state machine has durably. A crash does not take that back.
    saved: LogIndex,
}

impl Checker {
    /// A server has handed out a write, and `disk` has just taken it.
    ///
    /// # Errors
    /// Log Matching is broken: the entry is known with another content or another predecessor. Or the server truncates
    /// or compacts what it must keep: committed entries, and those that it has acknowledged in the same term. A crash
    /// before the rest of the write is durable would lose them.
    pub fn wrote(&mut self, id: NodeId, write: &Write, disk: &Disk) -> Result<(), Violation> {
        for entry in write.entries.iter() {
            let (Some(prev), Some(segment)) = (disk.live().id_at(entry.index.prev()), disk.live().entry(entry.index))
            else {
                return Err(format!("{id:?} wrote {} and does not have it", entry.id()));
            };
            let (known_prev, known) = self.entries.entry(entry.id()).or_insert_with(|| (prev, segment.clone()));
            if *known_prev != prev || known != segment {
                return Err(format!(
                    "log matching: {id:?} wrote another {} after {prev} (not {known_prev})",
                    entry.id()
                ));
            }
        }
        self.forgot(id, write, disk)?;
        self.members.wrote(id, write, disk);
        match write.truncate_from {
            Some(from) if from <= self.views.entry(id).or_default().commit => {
                Err(format!("{id:?} truncates committed entries from {from}"))
            }
            Some(from) if self.has_acknowledged(id, disk.live().hard_state().current_term, from) => {
                Err(format!("{id:?} truncates from {from} what it has acknowledged in the same term"))
            }
            _ => Ok(()),
        }
    }

    /// Checks a write that moves the start of the log.
    ///
    /// The state machine must have the compacted entries durably, and the new start must be a committed entry. A log
    /// that begins anew must not lose entries that are committed or acknowledged.
    fn forgot(&self, id: NodeId, write: &Write, disk: &Disk) -> Result<(), Violation> {
        let Some(start) = &write.log_start else { return Ok(()) };
        let (last, live) = (start.last, disk.live());
        let view = self.views.get(&id).cloned().unwrap_or_default();
        if last.index > view.saved {
            return Err(format!(
                "{id:?} forgets its log up to {last}, and its state machine only keeps {}",
                view.saved
            ));
        }
        if self.committed_id(last.index) != Some(last) {
            let known = self.committed_id(last.index);
            return Err(format!("{id:?} begins its log after {last}, and {known:?} is what was committed there"));
        }
        let end = live.last().index;
        if view.commit > end || self.has_acknowledged(id, live.hard_state().current_term, end.next()) {
            return Err(format!("{id:?} drops its log behind {last}, committed up to {}: {write:?}", view.commit));
        }
        Ok(())
    }

    /// What was committed at `index`, if that is known.
    fn committed_id(&self, index: LogIndex) -> Option<LogId> {
        let Some(at) = (index.0 as usize).checked_sub(1) else { return Some(LogId::ZERO) };
        self.committed.get(at).map(|(id, _)| *id)
    }

    /// The entry that a log has at `index`; if it is compacted, the one that was committed there.
    fn id_at(&self, image: &Image, index: LogIndex) -> Option<LogId> {
        if index < image.start().index { self.committed_id(index) } else { image.id_at(index) }
    }

    /// Whether a log has this entry, or had it before it was compacted.
    pub(crate) fn holds(&self, image: &Image, id: LogId) -> bool {
        self.id_at(image, id.index) == Some(id)
    }

    fn has_acknowledged(&self, id: NodeId, term: Term, index: LogIndex) -> bool {
        self.acknowledged.get(&id).is_some_and(|(when, up_to)| *when == term && index <= *up_to)
    }

    /// A server sends a message. What the message promises must be durable already.
    ///
    /// # Errors
    /// It is not, or the message comes from a leader that was not elected in its term.
    pub fn said(&mut self, id: NodeId, envelope: &Envelope, disk: &Disk) -> Result<(), Violation> {
        let vote = match &envelope.body {
            Message::RequestVote(_) => Some((envelope.term, id)),
            Message::RequestVoteReply(reply) if reply.granted => Some((reply.election, envelope.to)),
            _ => None,
        };
        if let Message::RequestVote(request) = &envelope.body {
            self.candidacies.insert((envelope.term, id), request.last_log);
        }
        // A candidate votes for itself, so this also covers a server that stands.
        if let Some(last) = vote.and_then(|vote| self.candidacies.get(&vote)).filter(|last| **last < disk.former_last) {
            return Err(format!("{id:?} votes for a log up to {last}, and has deleted one up to {}", disk.former_last));
        }
        if let Some(vote) = vote.max(self.votes.get(&id).copied()) {
            self.votes.insert(id, vote);
        }
        let durable = disk.durable();
        let kept = match &envelope.body {
            Message::RequestVote(request) => disk.has_voted(envelope.term, id) && self.holds(durable, request.last_log),
            Message::RequestVoteReply(reply) => !reply.granted || disk.has_voted(reply.election, envelope.to),
            // The durable entry must be the one in the server's current log: an older one at the same index may still
            // have to be truncated on disk. (An acknowledgement of an earlier term was true then, and is sent late.)
            Message::AppendAck(AppendAck { match_index, .. })
            | Message::HeartbeatReply(HeartbeatReply { match_index, .. }) => {
                let told = self.acknowledged.entry(id).or_default();
                *told = (*told).max((envelope.term, *match_index));
                *match_index <= durable.last().index
                    && (disk.live().hard_state().current_term > envelope.term
                        || self.id_at(durable, *match_index) == self.id_at(disk.live(), *match_index)
                        // Compacted, and this checker has not seen what was committed there.
                        || (*match_index < disk.live().start().index && self.committed_id(*match_index).is_none()))
            }
            Message::AppendEntries(append) => {
                self.leaders.get(&envelope.term) == Some(&id)
                    && (append.entries.is_empty() || append.entries.first_index() == Some(append.prev_log.index.next()))
            }
            Message::Heartbeat(_) => self.leaders.get(&envelope.term) == Some(&id),
            _ => true,
        };
        if kept { Ok(()) } else { Err(format!("{id:?} says what its disk does not back: {envelope:?}")) }
    }

    /// A server hands an entry to its state machine.
    ///
    /// # Errors
    /// State Machine Safety is broken: this is not what was committed there; or an entry was skipped or repeated.
    pub fn applied(&mut self, id: NodeId, entry: LogId) -> Result<(), Violation> {
        let view = self.views.entry(id).or_default();
        if entry.index != view.applied.next() {
            return Err(format!("{id:?} applies {entry} after {}", view.applied));
        }
        view.applied = entry.index;
        // The checker may see the entry before the commit index that covers it. Then `committed` makes the comparison.
        match self.committed.get(entry.index.0 as usize - 1) {
            Some((committed, _)) if *committed != entry => {
                Err(format!("state machine safety: {id:?} applies {entry}, committed is {committed}"))
            }
            _ => Ok(()),
        }
    }

    /// The state machine of a server has everything up to `index` durably, and nothing after it.
    pub fn saved(&mut self, id: NodeId, index: LogIndex) {
        self.views.entry(id).or_default().saved = index;
    }

    /// The state machine of a server has durably replaced its state by a snapshot that ends with `last`.
    ///
    /// # Errors
    /// `last` is not the entry that was committed there, or the state machine had applied it already.
    pub fn restored(&mut self, id: NodeId, last: LogId) -> Result<(), Violation> {
        let known = self.committed_id(last.index);
        let view = self.views.entry(id).or_default();
        if known != Some(last) {
            return Err(format!("state machine safety: {id:?} takes over {last}, and {known:?} was committed there"));
        }
        if last.index <= view.applied {
            return Err(format!("{id:?} takes over a snapshot up to {last}, and has applied {}", view.applied));
        }
        (view.applied, view.saved) = (last.index, last.index);
        Ok(())
    }

    /// The core of a server reports an event.
    ///
    /// # Errors
    /// The server has rejected an input, or reports a conflict or lost entries, which never happens between correct and
    /// undamaged servers; or it leads a term that has another leader.
    pub fn heard(&mut self, id: NodeId, event: &Event) -> Result<(), Violation> {
        match event {
            Event::Rejected { reason: Anomaly::CommitBeyondLog, .. } | Event::EntriesLost { .. }
                if self.reverted.contains(&id) =>
            {
                Ok(())
            }
            Event::FollowerLostEntries { follower, .. }
                if self.reverted.contains(follower) || self.reverted_before.contains(follower) =>
            {
                Ok(())
            }
            Event::EntriesLost { .. } | Event::FollowerLostEntries { .. } | Event::CommittedConflict { .. } => {
                Err(format!("{id:?} reports {event:?}"))
            }
            Event::Rejected { from, reason } => Err(format!("{id:?} was offended by {from:?}: {reason:?}")),
            Event::BecameLeader { term } => self.elected(id, *term),
            _ => Ok(()),
        }
    }

    /// A server has started, with a state machine that remembers everything up to `applied`.
    pub fn started(&mut self, id: NodeId, applied: LogIndex) {
        self.views.entry(id).or_default().applied = applied;
        self.members.restarted(id);
    }

    /// The disk of a stopped server has gone back to an older state, in which its state machine keeps `saved`. From now
    /// on its earlier acknowledgements do not bind it, and it may be reported to have lost entries.
    pub fn reverted(&mut self, id: NodeId, saved: LogIndex) {
        self.reverted.insert(id);
        self.acknowledged.remove(&id);
        self.saved(id, saved);
    }

    /// A stopped server has deleted its log and its state. Its votes still bind it.
    pub(crate) fn vacated(&mut self, id: NodeId) {
        self.reverted_before.insert(id);
        self.acknowledged.remove(&id);
        self.searches.remove(&id);
        self.saved(id, LogIndex::ZERO);
    }

    /// Checks that the disk with which a server starts backs the last vote and acknowledgement that it has sent.
    pub(crate) fn remembers(&self, id: NodeId, disk: &Disk) -> Result<(), Violation> {
        if let Some((term, candidate)) = self.votes.get(&id).filter(|(term, to)| !disk.has_voted(*term, *to)) {
            return Err(format!("{id:?} has forgotten its vote for {candidate:?} in term {term}"));
        }
        let kept = (disk.durable().hard_state().current_term, disk.durable().last().index);
        // The refusal of an older term's heartbeat acknowledges nothing, and does not wait for the disk.
        match self.acknowledged.get(&id).filter(|told| told.1 > LogIndex::ZERO && **told > kept) {
            Some((term, index)) => Err(format!("{id:?} has forgotten that it acknowledged {index} in term {term}")),
            None => Ok(()),
        }
    }

    /// The disk of this server is lost. A server that takes its place under the same id counts as another member.
    pub(crate) fn bury(&mut self, id: NodeId, disk: &Disk) {
        self.members.bury(id, disk);
    }

    /// The newest committed membership, and all that may still be committed.
    pub(crate) fn memberships(&self) -> impl Iterator<Item = &Membership> {
        self.members.may_count()
    }

    /// Another server with an empty disk has taken the place of this one, under the same id. It is not bound by the
    /// votes and acknowledgements of the old one.
    pub fn replaced(&mut self, id: NodeId, identity: u64) {
        self.members.replaced(id, identity);
        self.views.remove(&id);
        self.acknowledged.remove(&id);
        self.votes.remove(&id);
        self.reverted_before.extend(self.reverted.take(&id));
        self.searches.remove(&id);
        self.members.restarted(id);
    }

    /// A server has stopped; its disk keeps what was durable.
    pub fn stopped(&mut self, id: NodeId) {
        let view = self.views.entry(id).or_default();
        *view = ObservedServer { hard_state: view.hard_state, saved: view.saved, ..ObservedServer::default() };
        self.members.restarted(id);
    }

    /// A message is sent, and `arrives` or does not.
    pub fn posted(&mut self, envelope: &Envelope, arrives: bool) {
        let Message::AppendEntries(append) = &envelope.body else { return };
        let search = self.searches.entry(envelope.to).or_default();
        if search.term < envelope.term {
            *search = ConflictSearch { term: envelope.term, ..ConflictSearch::default() };
        }
        if search.term == envelope.term {
            search.sent = append.seq;
            if arrives {
                search.on_their_way.insert(append.seq, append.prev_log.index + append.entries.len() as u64);
            }
        }
    }

    /// A message has arrived and is about to be handled, if its receiver is still up.
    ///
    /// Returns how many round trips the leader needed to find the match, if this is the acknowledgement that shows that
    /// it has found it; otherwise 0.
    pub fn delivered(&mut self, envelope: &Envelope) -> u64 {
        let follower = match &envelope.body {
            Message::AppendEntries(_) => envelope.to,
            _ => envelope.from,
        };
        let Some(search) = self.searches.get_mut(&follower).filter(|search| search.term == envelope.term) else {
            return 0;
        };
        match &envelope.body {
            Message::AppendEntries(append) => {
                search.on_their_way.remove(&append.seq);
                let fresh = search.counted.saturating_add(1).min(append.seq);
                // The newest first: if any is missing, it is likely to be that one.
                let excused = search.excused.range(fresh..append.seq).rev();
                let mut missing = search.on_their_way.range(..append.seq).chain(excused);
                if missing.any(|(_, last)| *last >= append.prev_log.index) {
                    search.excused.insert(append.seq, append.prev_log.index + append.entries.len() as u64);
                }
            }
            Message::AppendReject(reject) if reject.epoch != NO_EPOCH && reject.seq > search.counted => {
                search.counted = search.sent;
                search.round_trips += u64::from(!search.excused.contains_key(&reject.seq));
                self.most_round_trips = self.most_round_trips.max(search.round_trips);
            }
            Message::AppendAck(_) => return std::mem::take(&mut search.round_trips),
            _ => {}
        }
        0
    }

    /// The greatest number of round trips that any leader needed to find where a follower's log parts from its own.
    pub fn most_round_trips(&self) -> u64 {
        self.most_round_trips
    }

    /// Checks a server after an event. `disks` are those of all servers, stopped ones included, by position: server n
    /// at n-1.
    ///
    /// # Errors
    /// Which property is broken, and by which server.
    pub fn observe<'d>(
        &mut self,
        status: &Status,
        disk: &Disk,
        disks: impl Iterator<Item = &'d Disk>,
    ) -> Result<(), Violation> {
        let id = status.id;
        self.check_cursors(status, disk)?;
        self.check_hard_state(status, disk)?;
        self.members.observe(status, disk)?;
        if status.role == Role::Leader {
            self.elected(id, status.current_term)?;
        }
        let view = self.views.entry(id).or_default();
        let newly_leads = status.role == Role::Leader && !view.leads;
        let old_commit = view.commit;
        view.alive = true;
        view.leads = status.role == Role::Leader;
        view.commit = status.commit_index;
        if status.commit_index < old_commit {
            return Err(format!("{id:?} takes back its commit index {old_commit} to {}", status.commit_index));
        }
        if status.commit_index > old_commit {
            self.committed(status, old_commit, disk, disks)?;
        } else if self.members.may_deadlock() && !self.has_committed_in(status.current_term) {
            self.members.check_no_deadlock(&disks.collect::<Vec<_>>())?;
        }
        if newly_leads { self.check_completeness(status, disk) } else { Ok(()) }
    }

    /// Whether an entry of this term or a later one is committed. From then on a majority has outdone all entries that
    /// earlier leaders left behind.
    fn has_committed_in(&self, term: Term) -> bool {
        self.committed.last().is_some_and(|(entry, _)| entry.term >= term)
    }

    /// Checks that `log start <= applied <= min(commit, durable) <= last`, that the core's log is the one on disk, and
    /// that what the core takes for durable is durable. An installed snapshot may be ahead of the log.
    fn check_cursors(&self, status: &Status, disk: &Disk) -> Result<(), Violation> {
        let view = self.views.get(&status.id).cloned().unwrap_or_default();
        let applied = view.applied;
        let ordered = status.log_start.index <= status.applied_index
            && status.applied_index <= applied
            && status.applied_index <= status.commit_index.min(status.durable_index.max(status.log_start.index))
            && (applied <= status.commit_index.min(status.durable_index) || applied == view.saved)
            && status.commit_index <= status.last_log.index
            && status.durable_index <= status.last_log.index;
        if !ordered {
            return Err(format!("cursors out of order (handed out to apply: {applied}): {status:?}"));
        }
        if status.last_log != disk.live().last() {
            return Err(format!("the log ends at {}, what was written at {}", status.last_log, disk.live().last()));
        }
        if status.log_start != disk.live().start() {
            return Err(format!("the log begins after {}, on disk after {}", status.log_start, disk.live().start()));
        }
        let durable = self.id_at(disk.durable(), status.durable_index);
        if durable.is_none() || durable != self.id_at(disk.live(), status.durable_index) {
            return Err(format!("{:?} is wrong about what is durable: {status:?}", status.id));
        }
        Ok(())
    }

    /// Checks that term and vote never go back, and that they have been written.
    fn check_hard_state(&mut self, status: &Status, disk: &Disk) -> Result<(), Violation> {
        let now = HardState { current_term: status.current_term, voted_for: status.voted_for };
        let view = self.views.entry(status.id).or_default();
        let old = if view.alive { view.hard_state } else { disk.durable().hard_state() };
        let changed_vote =
            now.current_term == old.current_term && old.voted_for.is_some() && now.voted_for != old.voted_for;
        if now.current_term < old.current_term || changed_vote {
            return Err(format!("{:?} takes back its term or vote: {old:?} to {now:?}", status.id));
        }
        if disk.live().hard_state() != now {
            return Err(format!("{:?} has not written {now:?} but {:?}", status.id, disk.live().hard_state()));
        }
        view.hard_state = now;
        Ok(())
    }

    /// Election Safety: at most one leader a term.
    fn elected(&mut self, id: NodeId, term: Term) -> Result<(), Violation> {
        match self.leaders.entry(term).or_insert(id) {
            leader if *leader != id => Err(format!("election safety: {leader:?} and {id:?} both lead term {term}")),
            _ => Ok(()),
        }
    }

    /// Leader Completeness for a new leader: it has all that was committed in earlier terms. With Log Matching, having the last such
    /// entry is enough.
    fn check_completeness(&self, status: &Status, disk: &Disk) -> Result<(), Violation> {
        let count = self.committed.partition_point(|(_, term)| *term < status.current_term);
        match self.committed[..count].last() {
            Some((last, _)) if !self.holds(disk.live(), *last) => {
                Err(format!("leader completeness: {:?} leads term {} without {last}", status.id, status.current_term))
            }
            _ => Ok(()),
        }
    }

    /// The commit index of a server has moved from `old`.
    fn committed<'d>(
        &mut self,
        status: &Status,
        old: LogIndex,
        disk: &Disk,
        disks: impl Iterator<Item = &'d Disk>,
    ) -> Result<(), Violation> {
        let (id, term) = (status.id, status.current_term);
        let Some(last) = disk.live().id_at(status.commit_index) else {
            return Err(format!("{id:?} commits {} beyond its log", status.commit_index));
        };
        // A leader does not commit entries of earlier terms by counting, but only along with one of its own term
        // (paper, section 5.4.2). The entries in a snapshot were committed before.
        if status.role == Role::Leader && last.term != term && last != disk.live().start() {
            return Err(format!("{id:?} commits {last} by counting, in term {term}"));
        }
        let mut first_time = false;
        for index in old.0 + 1..=status.commit_index.0 {
            let Some(entry) = self.id_at(disk.live(), LogIndex(index)) else {
                return Err(format!("{id:?} takes {index} for committed, has forgotten it, and nobody committed it"));
            };
            match self.committed.get(index as usize - 1) {
                Some((known, _)) if *known != entry => {
                    return Err(format!(
                        "state machine safety: {id:?} commits {entry}, and {known} was committed before"
                    ));
                }
                Some(_) => {}
                None => {
                    self.committed.push((entry, term));
                    if let Some(membership) = self.membership_in(entry) {
                        self.members.committed(entry.index, membership);
                    }
                    first_time = true;
                }
            }
        }
        let disks: Vec<&Disk> = disks.collect();
        self.members.check_kept(status, last, first_time, &disks)?;
        if first_time {
            self.members.check_electable(last, &disks)?;
        }
        // Leader Completeness for servers that already lead a later term.
        for (other, view) in self.views.iter().filter(|(_, view)| view.leads && view.hard_state.current_term > term) {
            let disk = (other.0 as usize).checked_sub(1).and_then(|i| disks.get(i));
            if disk.is_none_or(|disk| !self.holds(disk.live(), last)) {
                return Err(format!(
                    "leader completeness: {other:?} leads, lacks {last}, and {id:?} commits it: {view:?}"
                ));
            }
        }
        Ok(())
    }

    /// The content of the entry that was committed at `index`.
    pub fn committed_entry(&self, index: LogIndex) -> Option<&Segment> {
        let (id, _) = self.committed.get((index.0 as usize).checked_sub(1)?)?;
        self.entries.get(id).map(|(_, segment)| segment)
    }

    /// The membership in an entry, if it has one.
    fn membership_in(&self, id: LogId) -> Option<Membership> {
        let entry = self.entries.get(&id).and_then(|(_, segment)| segment.get(id.index))?;
        (entry.kind == EntryKind::Membership).then(|| Membership::decode(entry.payload).ok())?
    }

    /// The newest membership that is committed, and the index of its entry.
    pub fn membership(&self) -> (LogIndex, &Membership) {
        self.members.newest_committed()
    }

    /// Number of committed commands.
    pub fn committed_commands(&self) -> usize {
        let is_command = |(id, _): &&(LogId, Term)| {
            self.entries.get(id).and_then(|(_, s)| s.get(id.index)).is_some_and(|e| e.kind == EntryKind::Command)
        };
        self.committed.iter().filter(is_command).count()
    }
}

#[cfg(test)]
mod tests;
