//! Reading keys on the store's own thread: for entries, for short reads, and for clients of the native port, which
//! ask for each slice.

use bytes::Bytes;

use super::scan::{RangeHead, Scanner, most_values, places_of, work_of};
use super::work::Work;
use super::{Mvcc, Stop};
use crate::backend::{Backend, Reach, Record};
use crate::base::error::KvError;
use crate::commands::{Failure, Range, Slice, check_revision};

impl Mvcc {
    pub(super) fn scanner<'a>(&self, backend: &'a Backend) -> Scanner<'a, Backend> {
        Scanner { source: backend, revision: self.state.revision, flushed: self.flushed_revision(backend) }
    }

    /// Reads one key at the current revision. `None`: that is beyond `reach`.
    pub(super) fn present_key(
        &self,
        backend: &mut Backend,
        range: &Range,
        reach: Reach,
    ) -> Result<Option<Slice>, KvError> {
        let key = &range.keys.start;
        let slice = |record: Option<Record<'_>>| {
            let admitted = record.filter(|record| range.admits(record.create_revision, record.mod_revision));
            let item = admitted.map(|record| {
                let value = if range.needs_values() { record.inline_value() } else { &[] };
                record.to_key_value(key, Bytes::copy_from_slice(value))
            });
            let count = record.is_some().into();
            Slice { revision: self.state.revision, items: item.into_iter().collect(), count, next: None }
        };
        if range.needs_values() {
            backend.read(key, reach, slice)
        } else {
            backend.look_up_record(key, reach, true, slice)
        }
    }

    pub(super) fn checked_slice(&self, backend: &Backend, range: &Range, continues: bool) -> Result<Slice, Stop> {
        let oldest = if continues { self.whole_from } else { self.state.compacted };
        if range.revision > 0 {
            self.check_revision(range.revision, oldest)?;
        }
        Ok(self.query_slice(backend, range, &mut Work::unlimited())?)
    }

    pub(super) fn check_revision(&self, revision: i64, oldest: i64) -> Result<(), Failure> {
        check_revision(revision, oldest, self.state.revision)
    }

    /// Reads the beginning of a range whose revision has been checked. If that uses up the `work`, the slice lacks
    /// values and must not be used.
    pub(super) fn slice(&self, backend: &Backend, range: &Range, work: &mut Work) -> Result<Slice, KvError> {
        let scanner = self.scanner(backend);
        let RangeHead { mut items, count, next } = scanner.scan(range, &mut None, work)?;
        if items.len() > most_values(range) && range.needs_values() {
            let mut order: Vec<_> = (0..items.len()).collect();
            order.sort_by(|a, b| range.compare(&items[*a].key_value, &items[*b].key_value));
            for &cut_off in &order[most_values(range)..] {
                items[cut_off].place = None;
            }
        }
        work.add(work_of(&places_of(&items)));
        if work.left().is_ok() {
            scanner.load(&mut items)?;
        }
        let items = items.into_iter().map(|item| item.key_value).collect();
        Ok(Slice { revision: scanner.revision_of(range), items, count, next })
    }
}
