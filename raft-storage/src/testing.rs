//! What the unit tests share.

use raft_core::{EntryKind, HardState, LogIndex, Segment, Term, Write, WriteSeq};

/// Appends the entry with this `index` in term 1, a command of so many `bytes`.
pub(crate) fn append(index: u64, bytes: usize) -> Write {
    let entries = Segment::pack(LogIndex(index), Term(1), EntryKind::Command, &[vec![7; bytes]]).unwrap().into();
    let hard_state = Some(HardState { current_term: Term(1), voted_for: None });
    Write { seq: WriteSeq(index), hard_state, log_start: None, truncate_from: None, entries }
}
