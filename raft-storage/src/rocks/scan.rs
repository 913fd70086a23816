//! Verifies a whole database when it is opened, and collects what recovery needs.

use std::collections::BTreeMap;

use raft_core::{GroupId, LogIndex, WriteError};
use rocksdb::{DB, IteratorMode, ReadOptions};

use super::bounds::Bounds;
use super::meta::{self, Tag};
use super::positions::Positions;
use super::record::{Generation, HEADER, Key, NO_LINK, Record};
use super::waste::Ledger;
use super::{META, Options, RECORDS, check_iterator, column, read_error};
use crate::error::{RecordDamage, StorageError};
use crate::outline::{self, Outline};

/// What the writer knows about a group.
#[derive(Debug)]
pub(super) struct GroupState {
    pub(super) outline: Outline,
    /// Checksum of the last record. If there is none, the one that the first record is to name.
    pub(super) link: u32,
    pub(super) bounds: Bounds,
    pub(super) positions: Positions,
}

impl Default for GroupState {
    fn default() -> Self {
        GroupState {
            outline: Outline::default(),
            link: NO_LINK,
            bounds: Bounds::default(),
            positions: Positions::default(),
        }
    }
}

/// What a database holds.
pub(super) struct Scanned {
    /// The groups that have begun.
    pub(super) groups: BTreeMap<GroupId, GroupState>,
    pub(super) ledger: Ledger,
    /// Later than that of any record or cut.
    pub(super) generation: Generation,
}

/// Reads and verifies the whole database.
pub(super) fn scan(db: &DB, options: &Options) -> Result<Scanned, StorageError> {
    let (mut groups, mut ledger) = (scan_meta(db)?, Ledger::default());
    let cuts = groups.values().filter_map(|state| state.bounds.cuts.last());
    let mut newest = cuts.map(|cut| cut.before).max().unwrap_or_default();
    let mut read = ReadOptions::default();
    read.fill_cache(false);
    read.set_readahead_size(options.scan_readahead_bytes);
    let mut iter = db.raw_iterator_cf_opt(column(db, RECORDS)?, read);
    iter.seek_to_first();
    while let Some((key, value)) = iter.item() {
        let at = Key::parse(key)?;
        let state = groups.entry(at.group).or_default();
        newest = newest.max(at.generation);
        // No record ever had an index that even the widest bounds exclude: such a one is not obsolete, but damaged.
        if state.bounds.contain(at) || !Bounds::default().contain(at) {
            add(state, at, &Record::parse(key, value)?, &mut ledger)?;
        } else {
            let bytes = value.len().saturating_sub(HEADER) as u64;
            ledger.store(at.generation, bytes);
            ledger.release(at.generation, bytes);
        }
        iter.next();
    }
    check_iterator(&iter)?;
    if newest > Generation::MAX {
        let what = format!("its generation {} is out of range", newest.0);
        return Err(StorageError::Damaged { place: "the log".to_owned(), what });
    }
    Ok(Scanned { groups, ledger, generation: newest.next() })
}

fn scan_meta(db: &DB) -> Result<BTreeMap<GroupId, GroupState>, StorageError> {
    let mut groups: BTreeMap<GroupId, GroupState> = BTreeMap::new();
    for item in db.iterator_cf(column(db, META)?, IteratorMode::Start) {
        let (key, value) = item.map_err(|error| read_error("the column family `meta`", error))?;
        let (group, tag) = meta::parse_key(&key)?;
        match tag {
            Tag::HardState => {
                groups.entry(group).or_default().outline.hard_state = meta::decode_hard_state(&key, group, &value)?;
            }
            Tag::LogStart => {
                let start = meta::decode_log_start(&key, group, &value)?;
                let state = groups.entry(group).or_default();
                (state.link, state.bounds.first) = (start.link, start.first);
                state.outline.log_start = start.id;
                state.outline.last_index = start.id.index;
                state.outline.membership = start.membership;
            }
            Tag::Cuts => groups.entry(group).or_default().bounds.cuts = meta::decode_cuts(&key, group, &value)?,
            // Compared when the group is started. A group with founders has begun, even if it has not written anything
            // yet.
            Tag::Founders => {
                meta::decode_founders(&key, group, &value)?;
                groups.entry(group).or_default();
            }
            // Only verified here, and read again when they are needed.
            Tag::Peers => drop(meta::decode_peers(&key, group, &value)?),
            // Verified when the database was opened.
            Tag::Identity => {}
        }
    }
    for (group, GroupState { outline, bounds, .. }) in &mut groups {
        if outline::is_deleted(outline) {
            *bounds = Bounds::NOTHING;
        }
        let (start, term) = (outline.log_start.term, outline.hard_state.current_term);
        if start > term {
            return Err(lost_hard_state(*group, format!("it has term {term}, but the log begins in term {start}")));
        }
    }
    Ok(groups)
}

/// The error for a hard state that is older than the log. Every write keeps them in order, so a newer one existed and
/// is lost, and maybe a vote with it.
fn lost_hard_state(group: GroupId, what: String) -> StorageError {
    StorageError::Damaged { place: format!("{:#}: the hard state", group.name()), what }
}

fn add(state: &mut GroupState, key: Key, record: &Record<'_>, ledger: &mut Ledger) -> Result<(), StorageError> {
    let (group, outline) = (key.group, &mut state.outline);
    let begin = outline.last_index.next();
    // The log may begin within its first record, or, after a truncation, right behind it.
    let opens = state.positions.newest().is_none();
    record.follows(if opens { state.bounds.first } else { begin }, state.link)?;
    if opens && record.last().next() < begin {
        return Err(StorageError::Gap { group, expected: begin, found: record.last().next() });
    }
    let damaged = |what| StorageError::Record { group, first: record.first(), what };
    let whole = record.segment()?;
    state.positions.push(key.generation, key.first, whole.byte_len() as u64, ledger);
    state.link = record.link;
    let Some(segment) = whole.slice(begin, LogIndex::MAX) else {
        state.positions.skip(whole.byte_len() as u64);
        return Ok(());
    };
    state.positions.skip((whole.byte_len() - segment.byte_len()) as u64);
    let current_term = outline.hard_state.current_term;
    if segment.last_term() > current_term {
        let last = segment.last_term();
        return Err(lost_hard_state(
            group,
            format!("it has term {current_term}, but the log has entries of term {last}"),
        ));
    }
    outline.append(&segment).map_err(|misfit| match misfit {
        WriteError::Membership(index, error) => damaged(RecordDamage::Membership { index, error }),
        _ => damaged(RecordDamage::Term),
    })?;
    outline.bytes = state.positions.bytes();
    Ok(())
}
