//! Reads that run on other threads, beside each other and beside writes.
//!
//! The store only prepares such a read. It finds out which keys the read may look at, copies their records
//! from the active buffer, and makes a [`View`] of all else. From then on no write, flush, sweep or restore concerns the
//! read.
//!
//! The store first tries a range, or a transaction without writes, by itself. It gives up at about two dozen values or
//! five hundred keys, and at once for an old revision or more than 16 operations. A buffer that only views still keep
//! counts towards the memory for requests, once for all its readers. The ranges of a transaction that writes are never
//! long reads: the applier reads them in one piece.

mod list;
mod txn;

use std::collections::HashMap;

use bytes::Bytes;
use list::Lister;

use super::counts::Tally;
use super::layout::by_key;
use super::work::Work;
use super::{Mvcc, Stop};
use crate::backend::{Backend, Excerpt, Reach, View};
use crate::base::readers::{Allow, Halt, LongRead, Sink};
use crate::commands::{End, Failure, KeyRange, KeySet, MAX_WORK, Op, Range, RangeReply, Txn, TxnReply, check_revision};

/// Most work of adding up counts of blocks for one read, while writes wait. Further ranges are counted key by key.
const MAX_PLANNING: u64 = MAX_WORK / 16;
/// Most blocks whose counts are added up in microseconds.
const QUICKLY_ADDED: usize = 2048;

/// What the counts of blocks spare a read that wants only the first keys of a range, or none.
#[derive(Debug)]
struct Shortcut {
    /// Before this key, the range has more keys than its limit.
    enough_before: Option<Bytes>,
    tally: Tally,
}

/// What a [`Shortcut`] depends on.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Page {
    keys: KeyRange,
    revision: i64,
    limit: u64,
}

impl Page {
    /// `None`: the read has to look at all keys of the range.
    fn of(range: &Range, revision: i64) -> Option<Page> {
        let is_page = (range.count_only || range.is_page()) && !range.keys.is_one() && !range.keys.is_empty();
        is_page.then(|| Page { keys: range.keys.clone(), revision, limit: range.limit })
    }
}

impl Shortcut {
    /// The part of a range that has all keys of the reply, and one more if there is one.
    fn head(&self, range: &Range) -> KeyRange {
        let end = self.enough_before.as_ref().filter(|_| !range.has_filter()).unwrap_or(&range.keys.end);
        KeyRange { start: range.keys.start.clone(), end: end.clone() }
    }
}

/// A transaction that cannot write, and all that it needs of the store.
struct Prepared {
    txn: Txn,
    wants_counts: bool,
    shortcuts: HashMap<Page, Shortcut>,
    /// The present revision, and the compaction mark.
    revision: i64,
    compacted: i64,
    /// The revision of the view without the excerpt.
    saved: i64,
    /// Later revisions are only in the buffers.
    flushed: i64,
    excerpt: Excerpt,
    /// For the revisions that the view has by itself.
    no_excerpt: Excerpt,
    view: View,
}

/// Finds out which keys a transaction may look at, whichever branches it takes.
struct Planner<'a> {
    mvcc: &'a Mvcc,
    wants_counts: bool,
    work: Work,
    shortcuts: HashMap<Page, Shortcut>,
    /// The key before which all ranges end.
    end: End,
    /// The keys whose records are needed of the active buffer, and those whose changes are, too.
    present: KeySet,
    changed: KeySet,
}

impl Planner<'_> {
    fn add_txn(&mut self, txn: &Txn) {
        for compare in &txn.compare {
            self.add_range(&Range::of(compare.keys.clone()));
        }
        for op in txn.ops() {
            match op {
                Op::Range(range) => self.add_range(range),
                Op::Txn(nested) => self.add_txn(nested),
                Op::Put(_) | Op::Delete { .. } => {}
            }
        }
    }

    fn add_range(&mut self, range: &Range) {
        let Mvcc { state, counts, saved_revision, .. } = self.mvcc;
        let revision = if range.revision > 0 { range.revision } else { state.revision };
        if check_revision(revision, state.compacted, state.revision).is_err() {
            return;
        }
        self.end = End::of(&range.keys).max(self.end.clone());
        let mut needs = |keys: &KeyRange| {
            if revision > *saved_revision {
                self.present.insert(keys);
                if revision < state.revision {
                    self.changed.insert(keys);
                }
            }
        };
        let Some(page) = Page::of(range, revision).filter(|_| self.work.left().is_ok()) else {
            return needs(&range.keys);
        };
        let work = &mut self.work;
        let shortcut = self.shortcuts.entry(page).or_insert_with(|| Shortcut {
            enough_before: counts.behind(&range.keys, revision, range.limit, work),
            tally: if self.wants_counts { counts.tally(&range.keys, revision, work) } else { Tally::default() },
        });
        if !range.count_only {
            needs(&shortcut.head(range));
        }
        shortcut.tally.walks.iter().for_each(needs);
    }
}

impl Mvcc {
    /// See [`Query::View`](crate::commands::Query::View). `None`: with [`Reach::Memory`], that would take more than
    /// microseconds.
    pub(super) fn hand_over(
        &self,
        backend: &Backend,
        txn: Txn,
        wants_counts: bool,
        ticket: u64,
        reach: Reach,
    ) -> Result<Option<()>, Stop> {
        if reach == Reach::Memory && !self.is_quick_to_plan(&txn) {
            return Ok(None);
        }
        self.check_read(&txn)?;
        let mut planner = Planner {
            mvcc: self,
            wants_counts,
            work: Work::up_to(MAX_PLANNING),
            shortcuts: HashMap::new(),
            end: End::Before(Bytes::new()),
            present: KeySet::default(),
            changed: KeySet::default(),
        };
        planner.add_txn(&txn);
        if reach == Reach::Memory
            && (planner.changed.ranges().next().is_some() || !backend.is_excerpt_short(planner.present.ranges()))
        {
            return Ok(None);
        }
        let start = self.monitor.readers().take(ticket).ok_or(Failure::NoReader)?;
        let index = planner.changed.ranges().map(|(start, end)| (by_key::before(start), end.map(by_key::before)));
        start(Box::new(Prepared {
            txn,
            wants_counts,
            shortcuts: planner.shortcuts,
            revision: self.state.revision,
            compacted: self.state.compacted,
            saved: self.saved_revision,
            flushed: self.flushed_revision(backend),
            excerpt: backend.excerpt(planner.present.ranges(), index),
            no_excerpt: Excerpt::default(),
            view: backend.view(planner.end.key()),
        }));
        Ok(Some(()))
    }

    /// Only for one range. If that is a page, the plan may add up all blocks of keys.
    fn is_quick_to_plan(&self, txn: &Txn) -> bool {
        let ([], [Op::Range(range)], []) = (&txn.compare[..], &txn.success[..], &txn.failure[..]) else { return false };
        Page::of(range, range.revision).is_none() || self.counts.blocks() <= QUICKLY_ADDED
    }
}

impl Prepared {
    fn check_revision(&self, range: &Range) -> Result<(), Failure> {
        if range.revision == 0 { Ok(()) } else { check_revision(range.revision, self.compacted, self.revision) }
    }
}

impl LongRead for Prepared {
    fn view_bytes(&self) -> usize {
        self.excerpt.bytes() + self.view.bytes()
    }

    fn compacted(&self) -> i64 {
        self.compacted
    }

    fn txn(&self, allow: Allow<'_>) -> Result<TxnReply, Halt> {
        txn::read(self, allow)
    }

    fn range(&self, sink: &mut dyn Sink, allow: Allow<'_>) -> Result<RangeReply, Halt> {
        let [Op::Range(range)] = &self.txn.success[..] else { return Err(Failure::Malformed.into()) };
        self.check_revision(range)?;
        Lister::new(self, Work::unlimited(), usize::MAX, allow).list(range, sink)
    }
}
