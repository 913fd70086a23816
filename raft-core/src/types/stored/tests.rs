use super::*;
use crate::types::{Entries, NodeId, WriteSeq};

fn write(term: u64, from: Option<u64>, first: u64, terms: &[u64]) -> Write {
    let mut entries = Entries::new();
    for (i, &t) in terms.iter().enumerate() {
        let at = LogIndex(first + i as u64);
        entries.push(Segment::pack(at, Term(t), EntryKind::Command, &[b"x"]).unwrap()).unwrap();
    }
    let hard_state = Some(HardState { current_term: Term(term), voted_for: None });
    Write { seq: WriteSeq(1), hard_state, log_start: None, truncate_from: from.map(LogIndex), entries }
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

#[test]
fn runs_follow_appends_and_truncations() {
    let mut o = RecoveredLog::default();
    o.advance(&write(3, None, 1, &[1, 1, 2, 3, 3])).unwrap();
    assert_eq!(o.runs, [id(1, 1), id(2, 3), id(3, 4)]);
    o.advance(&write(4, Some(4), 4, &[4])).unwrap();
    assert_eq!((o.runs.clone(), o.last()), (vec![id(1, 1), id(2, 3), id(4, 4)], id(4, 4)));
    o.advance(&write(4, Some(1), 1, &[])).unwrap();
    assert_eq!((o.runs.len(), o.last()), (0, LogId::ZERO));
    o.advance(&write(4, None, 1, &[0])).unwrap();
    assert_eq!(o.runs, [id(0, 1)]);
}

#[test]
fn every_rule_is_kept() {
    let good = write(3, None, 1, &[1, 2]);
    let refuses = |bad: Write, why: &str| {
        let mut o = RecoveredLog::default();
        o.advance(&good).unwrap();
        let error = o.advance(&bad).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    };
    refuses(write(3, None, 4, &[3]), "follow");
    refuses(write(3, None, 2, &[3]), "follow");
    refuses(write(3, Some(4), 4, &[3]), "follow");
    refuses(write(3, None, 3, &[1]), "lower term");
    refuses(write(3, None, 3, &[4]), "above the hard state");
    refuses(write(2, None, 3, &[]), "current term");
    refuses(write(3, Some(0), 1, &[]), "start of the log");
    let most = LogIndex::MAX.0;
    refuses(starting(3, (3, most + 1)), "highest index");
    refuses(Write { entries: write(3, None, most + 1, &[3]).entries, ..starting(3, (3, most)) }, "highest index");
}

fn starting(term: u64, last: (u64, u64)) -> Write {
    let meta = SnapshotMeta { last: id(last.0, last.1), membership: Membership::of_voters([NodeId(last.1)]) };
    Write { log_start: Some(meta), ..write(term, None, 1, &[]) }
}

fn membership(voter: u64) -> Vec<u8> {
    Membership::of_voters([NodeId(voter)]).encode().to_vec()
}

/// Terms 1, 1, 2, 3, 3; memberships at 2 and 4.
fn five() -> RecoveredLog {
    let mut o = RecoveredLog::default();
    o.advance(&write(3, None, 1, &[1])).unwrap();
    for (index, term, payload) in [(2, 1, Some(12)), (3, 2, None), (4, 3, Some(14)), (5, 3, None)] {
        let kind = if payload.is_some() { EntryKind::Membership } else { EntryKind::Command };
        let payload = payload.map_or(b"x".to_vec(), membership);
        let mut next = write(3, None, index, &[]);
        next.entries = Segment::pack(LogIndex(index), Term(term), kind, &[payload]).unwrap().into();
        assert!(!o.advance(&next).unwrap());
    }
    o
}

fn changes(o: &RecoveredLog) -> Vec<u64> {
    o.changes.iter().map(|(index, _)| index.0).collect()
}

#[test]
fn a_log_that_holds_the_new_start_loses_what_is_before_it() {
    type Case<'a> = ((u64, u64), &'a [LogId], &'a [u64]);
    let cases: [Case<'_>; 6] = [
        ((0, 0), &[id(1, 1), id(2, 3), id(3, 4)], &[2, 4]),
        ((1, 1), &[id(1, 2), id(2, 3), id(3, 4)], &[2, 4]),
        ((1, 2), &[id(2, 3), id(3, 4)], &[4]),
        ((2, 3), &[id(3, 4)], &[4]),
        ((3, 4), &[id(3, 5)], &[]),
        ((3, 5), &[], &[]),
    ];
    for (last, runs, left) in cases {
        let mut o = five();
        assert_eq!(changes(&o), [2, 4]);
        assert!(!o.advance(&starting(3, last)).unwrap(), "{last:?}");
        assert_eq!((o.runs.as_slice(), changes(&o).as_slice()), (runs, left), "{last:?}");
        assert_eq!((o.log_start, o.last_index), (id(last.0, last.1), LogIndex(5)));
        assert_eq!(o.membership, Some(Membership::of_voters([NodeId(last.1)])));
        o.advance(&write(3, None, 6, &[3])).unwrap();
        assert_eq!(o.last(), id(3, 6));
    }
}

#[test]
fn a_log_that_does_not_hold_the_new_start_is_gone() {
    for last in [(3, 7), (2, 5), (3, 2), (3, 6)] {
        let mut o = five();
        assert!(o.advance(&starting(3, last)).unwrap(), "{last:?}");
        assert_eq!((o.log_start, o.last()), (id(last.0, last.1), id(last.0, last.1)));
        assert_eq!((o.runs.len(), o.changes.len()), (0, 0));
        // The start comes first, then what else is in the write.
        let mut o = five();
        let mut both = write(3, Some(last.1 + 1), last.1 + 1, &[3]);
        both.log_start = starting(3, last).log_start;
        o.advance(&both).unwrap();
        assert_eq!((o.runs, o.last_index.0), (vec![id(3, last.1 + 1)], last.1 + 1));
    }
}

#[test]
fn the_start_keeps_its_rules_too() {
    let refuses = |bad: Write, why: &str| {
        let mut o = five();
        o.advance(&starting(3, (2, 3))).unwrap();
        let error = o.advance(&bad).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    };
    refuses(starting(3, (1, 2)), "start of the log back");
    refuses(starting(3, (3, 3)), "another entry where the log begins");
    refuses(starting(3, (4, 9)), "log's start is above");
    refuses(write(3, Some(3), 3, &[]), "truncates below the start");
    let mut broken = write(3, None, 6, &[]);
    broken.entries = Segment::pack(LogIndex(6), Term(3), EntryKind::Membership, &[b"none"]).unwrap().into();
    refuses(broken, "holds none");
    let mut o = five();
    o.advance(&write(3, Some(4), 4, &[])).unwrap();
    assert_eq!(changes(&o), [2], "truncated");
}

#[test]
fn a_vote_stands() {
    let state = |term, vote: u64| HardState { current_term: Term(term), voted_for: (vote > 0).then_some(NodeId(vote)) };
    assert!(check_hard_state(state(1, 0), state(1, 2)).is_ok());
    assert!(check_hard_state(state(1, 2), state(1, 2)).is_ok());
    assert!(check_hard_state(state(1, 2), state(2, 0)).is_ok());
    assert!(check_hard_state(state(1, 2), state(1, 3)).is_err());
    assert!(check_hard_state(state(1, 2), state(1, 0)).is_err());
}
