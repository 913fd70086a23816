//! Reading many [separate](super::Value::Separate) values at once: from the cache, the buffers or the database.

use bytes::Bytes;
use raft_core::GroupId;
use rocksdb::{DB, DBPinnableSlice, DEFAULT_COLUMN_FAMILY_NAME, ReadOptions};

use super::values::MISSING;
use super::{Record, Tag, ValueLocation, stored_key};
use crate::base::error::KvError;
use crate::base::monitor::KvMonitor;
use crate::buffer::value_cache::{LONGEST_CACHED, ValueCache};
use crate::commands::ChangeId;
use crate::db::layout::PREFIX;

/// Values that the database looks up together.
const AT_ONCE: usize = if cfg!(test) { 3 } else { 32 };
/// Least values that are worth an iterator, if they were put one after the other.
const SHORTEST_RUN: usize = if cfg!(test) { 3 } else { 32 };
/// One in so many reads of short values puts its blocks into RocksDB's cache. That keeps the index of the values there.
/// The blocks of the values themselves would push out keys and indexes, and the values have their own cache.
const FILLS_ONE_IN: u32 = 8;

/// A value that was read, where it has been found.
pub(crate) struct Fetched<'a> {
    /// Ends with the value.
    holder: Holder<'a>,
    length: usize,
}

enum Holder<'a> {
    Buffer(&'a [u8]),
    Database(DBPinnableSlice<'a>),
    Shared(Bytes),
}

impl Holder<'_> {
    fn bytes(&self) -> &[u8] {
        match self {
            Holder::Buffer(bytes) => bytes,
            Holder::Database(bytes) => bytes,
            Holder::Shared(bytes) => bytes,
        }
    }
}

impl Fetched<'_> {
    pub(crate) fn bytes(&self) -> &[u8] {
        let all = self.holder.bytes();
        &all[all.len() - self.length..]
    }
}

/// A value that is in neither the cache nor the buffers.
struct Wanted {
    id: ChangeId,
    is_short: bool,
    /// Its position in the batch.
    at: usize,
}

impl Wanted {
    /// Whether both are short, and probably no other value lies between them.
    fn adjoins(&self, next: &Wanted) -> bool {
        let in_same_revision = ChangeId { number: self.id.number.saturating_add(1), ..self.id };
        let in_next_revision = ChangeId::first_of(self.id.revision + 1);
        self.is_short && next.is_short && (next.id == in_same_revision || next.id == in_next_revision)
    }
}

/// Where values are that the buffers do not have.
pub(super) struct StoredValues<'a> {
    pub(super) db: &'a DB,
    pub(super) space: GroupId,
    pub(super) cache: &'a ValueCache,
    pub(super) monitor: &'a KvMonitor,
}

impl<'a> StoredValues<'a> {
    /// Reads the values at these places. `buffered` finds the record under a key in the buffers, and `missing` is the
    /// last resort.
    pub(super) fn fetch(
        &self,
        places: &[ValueLocation],
        buffered: impl Fn(&[u8]) -> Option<&'a [u8]>,
        missing: impl Fn(&[u8]) -> Result<Option<Vec<u8>>, KvError>,
    ) -> Result<Vec<Fetched<'a>>, KvError> {
        let ids: Vec<_> = places.iter().map(|place| place.id).collect();
        let mut holders: Vec<_> = places.iter().map(|_| None).collect();
        self.cache.get_all(&ids, |at, record| holders[at] = Some(Holder::Shared(record)));

        let mut wanted = Vec::new();
        for (at, place) in places.iter().enumerate() {
            if holders[at].is_none() && place.length > 0 {
                holders[at] = buffered(&place.id.encode()).map(Holder::Buffer);
                if holders[at].is_none() {
                    wanted.push(Wanted { id: place.id, is_short: place.length as usize <= LONGEST_CACHED, at });
                }
            }
        }
        self.read(wanted, &mut holders).map_err(|error| self.monitor.database("reading a key", error))?;

        let mut values = Vec::with_capacity(places.len());
        for (place, holder) in places.iter().zip(holders) {
            let length = place.length as usize;
            if length == 0 {
                values.push(Fetched { holder: Holder::Buffer(&[]), length });
                continue;
            }
            let holder = match holder {
                Some(holder) => Some(holder),
                None => missing(&place.id.encode())?.map(|record| Holder::Shared(record.into())),
            };
            let is_whole = |holder: &Holder<'_>| {
                Record::decode(holder.bytes()).is_some_and(|record| record.inline_value().len() == length)
            };
            let holder = holder.filter(is_whole).ok_or_else(|| self.monitor.damaged(MISSING))?;
            values.push(Fetched { holder, length });
        }
        Ok(values)
    }

    /// Gives each wanted value that the database has its holder.
    fn read(&self, mut wanted: Vec<Wanted>, holders: &mut [Option<Holder<'a>>]) -> Result<(), rocksdb::Error> {
        wanted.sort_unstable_by_key(|value| value.id);
        for run in wanted.chunk_by(Wanted::adjoins).filter(|run| run.len() >= SHORTEST_RUN) {
            self.read_run(run, holders)?;
        }
        wanted.retain(|value| holders[value.at].is_none());
        wanted.chunks(AT_ONCE).try_for_each(|values| self.look_up(values, holders))
    }

    /// Reads values that follow each other with one iterator. It gives up at the first key that is not wanted.
    fn read_run(&self, run: &[Wanted], holders: &mut [Option<Holder<'a>>]) -> Result<(), rocksdb::Error> {
        let [first, .., last] = run else { return Ok(()) };
        let mut options = options_for(run);
        options.set_iterate_upper_bound([&self.key(last.id)[..], &[0]].concat());
        let mut iterator = self.db.raw_iterator_opt(options);
        iterator.seek(self.key(first.id));
        for value in run {
            let is_wanted = |key: &[u8]| key.get(PREFIX..) == Some(&value.id.encode()[..]);
            let Some((_, record)) = iterator.item().filter(|(key, _)| is_wanted(key)) else { break };
            let copy = self.cache.keep(value.id, record).unwrap_or_else(|| Bytes::copy_from_slice(record));
            holders[value.at] = Some(Holder::Shared(copy));
            iterator.next();
        }
        iterator.status()
    }

    /// Looks up values whose ids ascend.
    fn look_up(&self, values: &[Wanted], holders: &mut [Option<Holder<'a>>]) -> Result<(), rocksdb::Error> {
        let options = options_for(values);
        let keys: Vec<_> = values.iter().map(|value| self.key(value.id)).collect();
        let records = match self.db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME) {
            Some(family) if keys.len() > 1 => self.db.batched_multi_get_cf_opt(family, &keys, true, &options),
            _ => keys.iter().map(|key| self.db.get_pinned_opt(key, &options)).collect(),
        };
        for (value, record) in values.iter().zip(records) {
            let Some(record) = record? else { continue };
            let copy = if value.is_short { self.cache.keep(value.id, &record) } else { None };
            holders[value.at] = Some(copy.map_or(Holder::Database(record), Holder::Shared));
        }
        Ok(())
    }

    fn key(&self, id: ChangeId) -> smallvec::SmallVec<u8, 128> {
        stored_key(self.space, Tag::Value.byte(), &id.encode())
    }
}

fn options_for(values: &[Wanted]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(values.iter().any(|value| !value.is_short) || rand::random_ratio(1, FILLS_ONE_IN));
    options
}
