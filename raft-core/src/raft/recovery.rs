//! Recovery: after a crash in the middle of taking over a snapshot, and after a disaster.
//!
//! In a disaster, a cluster goes on with one server when a majority of the voters is lost for good.
//!
//! No rule of Raft allows that: what the others had committed without this server is lost, and nothing tells what that
//! was. So a running server never does it. An operator does it to a stopped one, knowing that the others will not be
//! back.

use bytes::Bytes;

use crate::log::Memberships;
use crate::raft::Raft;
use crate::state::Belonging;
use crate::types::{
    Config, ConfigError, EntryKind, HardState, Instant, LogIndex, Membership, Recovered, Segment, SnapshotMeta, Term,
    Write,
};

impl Raft {
    /// Makes the log begin after a snapshot that the state machine had taken over before a crash, but the log had not.
    /// The first write makes this durable.
    pub(super) fn finish_install(&mut self, start: SnapshotMeta) {
        let last = start.last;
        // The term of the leader that sent the snapshot may have been lost in the same crash.
        if last.term > self.hard_state.current_term {
            self.hard_state = HardState { current_term: last.term, voted_for: None };
            self.durability.hard_state_changed();
        }
        self.durability.restarts_after(start.clone(), self.log.start().index);
        self.memberships = Memberships::new(last.index, start.membership, Vec::new());
        let is_member = self.memberships.current().has_member(self.config.id, self.config.identity);
        self.belonging = Belonging { checked: last.index, is_member };
        self.log.restart(last);
    }

    /// Returns the write that makes a stopped server the only voter from its next start on.
    ///
    /// Once that is durable, nothing else is needed: the server then elects itself, and its whole log is committed.
    /// `config` and `recovered` are what the server would be [started](Raft::new) with; `info` is stored with it in the
    /// membership.
    ///
    /// `term` must be above every term that the others may have reached. [`Term::after_recovery`] of the server's own
    /// term is.
    ///
    /// The write holds that term, in which the server has voted for itself, and one entry after the end of the log: a
    /// membership of this server alone, under its present identity. If the state machine had taken over a snapshot
    /// before a crash, but the log had not, the write also makes the log begin after the snapshot.
    ///
    /// **This may lose acknowledged commands**, if they were only on the disks of the others, and may commit entries
    /// that had not been committed. None of the others may ever be started again with its old data.
    ///
    /// # Errors
    /// The server could not be started with these arguments either; `term` is not above its own; no term or index is
    /// left; or the membership is too large for an entry.
    pub fn recover_alone(config: Config, recovered: Recovered, term: Term, info: Bytes) -> Result<Write, ConfigError> {
        let mut raft = Raft::new(config, recovered, Instant(0))?;
        // It may be the only voter already, and must not stand in the output below.
        raft.reset_election_timer();
        let (own, identity) = (raft.config.id, raft.config.identity);
        let index = raft.log.last_index().next();
        if term <= raft.hard_state.current_term {
            return Err(ConfigError::Recovered("the term of the recovery is not above the server's own"));
        }
        if term > Term::MAX || index > LogIndex::MAX {
            return Err(ConfigError::Recovered("no term or no index is left"));
        }
        raft.hard_state = HardState { current_term: term, voted_for: Some(own) };
        raft.durability.hard_state_changed();
        let membership = Membership::of_voters([own]).with_info(own, info).with_identity(own, identity);
        let segment = Segment::pack(index, term, EntryKind::Membership, &[membership.encode()]);
        let segment = segment.ok_or(ConfigError::Recovered("the membership is too large for an entry"))?;
        raft.log.append(segment);
        raft.memberships.push(index, membership);
        raft.take_output().write.ok_or(ConfigError::Recovered("there is nothing to write"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Input, LogId, NodeId};

    const NEW: Term = Term(1_000_000_007);

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), LogIndex(index))
    }

    fn of(voters: &[u64]) -> Membership {
        Membership::of_voters(voters.iter().copied().map(NodeId))
    }

    /// Server 3: its log begins after entry 4, holds a change of the voters in progress, and ends with entries that may
    /// or may not be committed.
    fn found() -> Recovered {
        let joint = of(&[1, 2, 3]).with_lists([2, 3, 4].map(NodeId).to_vec(), vec![NodeId(5)]);
        Recovered {
            hard_state: HardState { current_term: Term(7), voted_for: Some(NodeId(2)) },
            log_start: id(2, 4),
            runs: vec![id(2, 5), id(6, 8)],
            last_index: LogIndex(9),
            applied: LogIndex(6),
            changes: vec![(LogIndex(8), joint)],
            ..Recovered::fresh(of(&[1, 2, 3]))
        }
    }

    fn config() -> Config {
        Config { identity: 33, ..Config::new(NodeId(3), 0) }
    }

    /// The state that the next start finds after `write`.
    fn after(mut recovered: Recovered, write: &Write) -> Recovered {
        if let Some(start) = write.log_start.clone() {
            recovered = Recovered {
                hard_state: recovered.hard_state,
                log_start: start.last,
                last_index: start.last.index,
                applied: recovered.applied,
                ..Recovered::fresh(start.membership)
            };
        }
        recovered.hard_state = write.hard_state.expect("a new term");
        for entry in write.entries.iter() {
            assert_eq!((entry.index, entry.kind), (recovered.last_index.next(), EntryKind::Membership));
            recovered.runs.push(entry.id());
            recovered.last_index = entry.index;
            recovered.changes.push((entry.index, Membership::decode(entry.payload).expect("a membership")));
        }
        recovered
    }

    /// Starts the server, and gives it time to be elected, if it needs no other votes.
    fn started(recovered: Recovered) -> Raft {
        let mut raft = Raft::new(config(), recovered, Instant(0)).expect("what was written makes sense");
        for _ in 0..8 {
            raft.step(raft.deadline().min(Instant::from_millis(5000)), Input::Wake);
            if let Some(write) = raft.take_output().write {
                raft.step(raft.now, Input::Persisted(write.seq));
            }
        }
        raft
    }

    #[test]
    fn the_only_voter_begins_no_election_while_it_is_recovered() {
        let write =
            Raft::recover_alone(Config::new(NodeId(3), 0), Recovered::fresh(of(&[3])), NEW, Bytes::new()).unwrap();
        assert_eq!(write.hard_state.unwrap().current_term, NEW);
    }

    #[test]
    fn whoever_is_left_leads_alone_and_all_that_it_has_is_committed() {
        assert!(!started(found()).is_leader(), "it needs the others");
        let write =
            Raft::recover_alone(config(), found(), Term(7).after_recovery(), Bytes::from_static(b"three")).unwrap();
        assert_eq!((write.log_start.clone(), write.truncate_from, write.entries.len()), (None, None, 1));
        let hard_state = write.hard_state.unwrap();
        assert_eq!(hard_state.voted_for, Some(NodeId(3)), "nobody else has led in that term");
        assert!(hard_state.current_term > Term(1_000_000), "the others may have gone on for a while");
        assert!(hard_state.current_term.is_after_recovery() && !found().hard_state.current_term.is_after_recovery());
        let recovered = after(found(), &write);
        let alone = of(&[3]).with_info(NodeId(3), Bytes::from_static(b"three")).with_identity(NodeId(3), 33);
        assert_eq!(recovered.changes.last(), Some(&(LogIndex(10), alone)));
        let raft = started(recovered);
        assert!(raft.is_leader() && raft.current_term() > hard_state.current_term);
        assert_eq!((raft.commit_index(), raft.membership().0), (raft.log.last_index(), LogIndex(10)));
        assert!(raft.commit_index() >= LogIndex(10));
    }

    #[test]
    fn a_snapshot_that_the_log_has_not_heard_of_is_where_it_begins() {
        let meta = SnapshotMeta { last: id(7, 20), membership: of(&[1, 3, 4]) };
        let found = Recovered { applied: LogIndex(20), restored: Some(meta.clone()), ..found() };
        let write = Raft::recover_alone(config(), found.clone(), NEW, Bytes::new()).unwrap();
        assert_eq!((write.log_start.clone(), write.entries.first_index()), (Some(meta), Some(LogIndex(21))));
        let raft = started(after(found, &write));
        assert!(raft.is_leader() && raft.commit_index() > LogIndex(20));
    }

    #[test]
    fn what_could_not_be_started_is_not_recovered() {
        let refused = |recovered| Raft::recover_alone(config(), recovered, NEW, Bytes::new()).unwrap_err().to_string();
        let lacking = Recovered { applied: LogIndex(3), ..found() };
        assert!(refused(lacking).contains("the state machine lacks entries"));
        let later = HardState { current_term: NEW, voted_for: None };
        assert!(refused(Recovered { hard_state: later, ..found() }).contains("not above the server's own"));
        let beyond = Raft::recover_alone(config(), found(), Term::MAX.after_recovery(), Bytes::new());
        assert!(beyond.unwrap_err().to_string().contains("no term"));
    }
}
