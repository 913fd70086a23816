//! Log entries in their packed form: encoded once, then shared by the cache, the disk, the network and the state machine.
//!
//! A leader copies the payloads of one batch of proposals into one contiguous [`Segment`]. From there on the same bytes are
//! the record that is written to disk, the tail of every AppendEntries frame, the record that the follower writes, and what
//! the state machine reads. Nothing is encoded again, and a segment is only copied where disk and network put pieces
//! together. Cloning and slicing a segment costs one reference count, however many entries it holds.
//!
//! # Layout of an entry
//!
//! ```text
//! crc32c u32 LE | payload length u32 LE | term u64 LE | kind u8 | payload
//! ```
//!
//! The checksum covers the entry's index (u64 LE, not stored: it follows from the position) and everything after
//! the checksum itself. So an entry that was moved to another index, or damaged anywhere between the leader's memory and
//! this one, is noticed.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::types::{LogId, LogIndex, Term};

/// Bytes that an entry takes in addition to its payload.
pub const ENTRY_HEADER: usize = 17;
/// Most entries of a batch for which [`Segment::unpack`] reserves memory in advance.
const LIKELY_ENTRIES: usize = 512;

/// What an entry is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// A command for the state machine.
    Command = 0,
    /// Nothing: appended by a new leader so that it has an entry of its own term to commit (paper, section 8).
    NoOp = 1,
    /// A cluster membership.
    Membership = 2,
}

impl TryFrom<u8> for EntryKind {
    type Error = u8;
    fn try_from(byte: u8) -> Result<Self, u8> {
        match byte {
            0 => Ok(EntryKind::Command),
            1 => Ok(EntryKind::NoOp),
            2 => Ok(EntryKind::Membership),
            other => Err(other),
        }
    }
}

/// One entry, borrowed from its segment.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct EntryRef<'a> {
    /// Its position.
    pub index: LogIndex,
    /// The term in which it was proposed.
    pub term: Term,
    /// What it is for.
    pub kind: EntryKind,
    /// The command, exactly as proposed; empty for a no-op.
    pub payload: &'a [u8],
}

impl<'a> EntryRef<'a> {
    #[inline]
    fn new(index: LogIndex, head: &[u8], payload: &'a [u8]) -> Self {
        // Validated when the segment was made.
        let kind = EntryKind::try_from(head[16]).unwrap_or(EntryKind::NoOp);
        EntryRef { index, term: Term(le_u64(&head[8..16])), kind, payload }
    }

    /// Term and index.
    pub fn id(&self) -> LogId {
        LogId::new(self.term, self.index)
    }
}

impl fmt::Debug for EntryRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}[{}]", self.id(), self.kind, self.payload.len())
    }
}

/// Why bytes are not a segment. The bytes come from a disk or a peer: refuse the record or the frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The bytes end within an entry.
    #[error("entry {0} is cut short")]
    Truncated(LogIndex),
    /// The checksum does not fit the content.
    #[error("entry {0} fails its checksum")]
    Checksum(LogIndex),
    /// The kind is none that this version knows.
    #[error("entry {index} is of unknown kind {kind}")]
    Kind {
        /// Index of the entry.
        index: LogIndex,
        /// The byte that was found.
        kind: u8,
    },
    /// The entry's term is below its predecessor's, or above [`Term::MAX`].
    #[error("entry {0} has a term below its predecessor's, or out of range")]
    Term(LogIndex),
    /// More than 4 GiB, an index beyond [`LogIndex::MAX`], or the first index zero.
    #[error("segment at {0} is out of range")]
    Range(LogIndex),
}

/// One or more consecutive entries in packed form. Cheap to clone and to slice.
///
/// Invariants: it consists of the entries `lo..=lo + more` of `packed`, which have `bytes` bytes; the first of them has
/// index `first`; terms never decrease; every entry has been validated (or was packed here).
#[derive(Clone)]
pub struct Segment {
    packed: Arc<Packed>,
    first: LogIndex,
    lo: u32,
    more: u32,
    bytes: usize,
}

/// Entries as they were packed or received, shared by all segments that are slices of them. Segments are moved much
/// more often than read, so they have a single reference count, and hold what is asked of them all the time.
struct Packed {
    buf: Bytes,
    /// How many entries there are.
    count: u32,
    /// Offset in `buf` of each entry but the first: a lone entry needs no list.
    inner: Vec<u32>,
    /// The term of all of them, if they have the same.
    term: Option<Term>,
    /// Whether one of them is a membership. This and `term` are needed with every append, so they are computed once.
    has_memberships: bool,
}

impl Packed {
    /// Where the entry in this slot begins, or the one before it ends.
    #[inline]
    fn offset(&self, slot: u32) -> usize {
        if slot == 0 {
            0
        } else if slot >= self.count {
            self.buf.len()
        } else {
            self.inner[slot as usize - 1] as usize
        }
    }
}

impl Segment {
    /// Packs `payloads` as consecutive entries of `term` and `kind` that begin at `first`. `None` when there are none, or
    /// when they make more than 4 GiB together.
    pub fn pack<P: AsRef<[u8]>>(first: LogIndex, term: Term, kind: EntryKind, payloads: &[P]) -> Option<Segment> {
        let total: usize = payloads.iter().map(|p| ENTRY_HEADER + p.as_ref().len()).sum();
        if payloads.is_empty() || u32::try_from(total).is_err() {
            return None;
        }
        let mut buf = Vec::with_capacity(total);
        let mut inner = Vec::with_capacity(payloads.len() - 1);
        for (i, payload) in payloads.iter().enumerate() {
            let payload = payload.as_ref();
            let len = payload.len() as u32;
            let crc = checksum(first + i as u64, len, term.0, kind as u8, payload);
            if i > 0 {
                inner.push(buf.len() as u32);
            }
            buf.extend_from_slice(&(u64::from(crc) | u64::from(len) << 32).to_le_bytes());
            buf.extend_from_slice(&term.0.to_le_bytes());
            buf.push(kind as u8);
            buf.extend_from_slice(payload);
        }
        let (count, has_memberships) = (payloads.len() as u32, kind == EntryKind::Membership);
        Some(Segment::whole(first, Packed { buf: buf.into(), count, inner, term: Some(term), has_memberships }))
    }

    fn whole(first: LogIndex, packed: Packed) -> Segment {
        Segment { first, lo: 0, more: packed.count - 1, bytes: packed.buf.len(), packed: Arc::new(packed) }
    }

    /// The `1 + more` entries after the first `skipped`, all of which are in here.
    fn part(&self, skipped: u32, more: u32) -> Segment {
        let (first, lo) = (self.first + u64::from(skipped), self.lo + skipped);
        let bytes = self.offset(lo + more + 1) - self.offset(lo);
        Segment { first, lo, more, bytes, ..self.clone() }
    }

    /// Reads packed entries, the first of which has index `first`, and verifies every one of them: shape, kind,
    /// checksum, and that terms do not decrease. `Ok(None)` when `buf` is empty.
    ///
    /// # Errors
    /// The bytes are not what was packed: refuse the record or the frame that they came in.
    pub fn unpack(first: LogIndex, buf: Bytes) -> Result<Option<Segment>, EntryError> {
        if buf.is_empty() {
            return Ok(None);
        }
        if u32::try_from(buf.len()).is_err() || first == LogIndex::ZERO {
            return Err(EntryError::Range(first));
        }
        let (mut inner, mut count, mut has_memberships) = (Vec::new(), 0, false);
        let (mut at, mut index, mut term, mut first_term) = (0usize, first, Term(0), Term(0));
        while at < buf.len() {
            if index > LogIndex::MAX {
                return Err(EntryError::Range(index));
            }
            let rest = &buf[at..];
            let Some((head, body)) = rest.split_at_checked(ENTRY_HEADER) else {
                return Err(EntryError::Truncated(index));
            };
            let (len, this) = (le_u32(&head[4..8]), Term(le_u64(&head[8..16])));
            let Some(payload) = body.get(..len as usize) else {
                return Err(EntryError::Truncated(index));
            };
            if le_u32(&head[..4]) != checksum(index, len, this.0, head[16], payload) {
                return Err(EntryError::Checksum(index));
            }
            let kind = EntryKind::try_from(head[16]).map_err(|kind| EntryError::Kind { index, kind })?;
            if this < term || this > Term::MAX {
                return Err(EntryError::Term(index));
            }
            term = this;
            if count == 0 {
                first_term = term;
                // Most entries of a batch are about as large as its first.
                inner.reserve(((body.len() - payload.len()) / (ENTRY_HEADER + payload.len())).min(LIKELY_ENTRIES));
            } else {
                inner.push(at as u32);
            }
            has_memberships |= kind == EntryKind::Membership;
            at += ENTRY_HEADER + payload.len();
            count += 1;
            index = index.next();
        }
        let term = (first_term == term).then_some(term);
        Ok(Some(Segment::whole(first, Packed { buf, count, inner, term, has_memberships })))
    }

    /// Index of the first entry.
    #[inline]
    pub fn first_index(&self) -> LogIndex {
        self.first
    }

    /// Index of the last entry.
    #[inline]
    pub fn last_index(&self) -> LogIndex {
        self.first + u64::from(self.more)
    }

    /// Number of entries; never zero.
    #[expect(clippy::len_without_is_empty, reason = "a segment is never empty")]
    pub fn len(&self) -> usize {
        self.more as usize + 1
    }

    /// Size in bytes, headers included.
    #[inline]
    pub fn byte_len(&self) -> usize {
        self.bytes
    }

    /// The packed entries, to be written or sent as they are. No copy is made.
    pub fn bytes(&self) -> Bytes {
        self.packed.buf.slice(self.place())
    }

    /// Term of the first entry.
    pub fn first_term(&self) -> Term {
        self.term_of(self.lo)
    }

    /// Term of the last entry.
    pub fn last_term(&self) -> Term {
        self.term_of(self.lo + self.more)
    }

    /// Term of the entry at `index`, if it is in here.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        (index >= self.first && index <= self.last_index()).then(|| self.term_of(self.lo + (index - self.first) as u32))
    }

    /// The entry at `index`, if it is in here.
    pub fn get(&self, index: LogIndex) -> Option<EntryRef<'_>> {
        (index >= self.first && index <= self.last_index()).then(|| self.entry(self.lo + (index - self.first) as u32))
    }

    /// The payload of the entry at `index` as owned bytes that share this segment's buffer.
    pub fn payload(&self, index: LogIndex) -> Option<Bytes> {
        self.get(index).map(|entry| self.packed.buf.slice_ref(entry.payload))
    }

    /// The entries of one kind, in order. Looks at one byte of each of the others; when asked for memberships, as a rule
    /// at none.
    pub fn of_kind(&self, kind: EntryKind) -> impl Iterator<Item = EntryRef<'_>> {
        let some = kind != EntryKind::Membership || self.may_have_memberships();
        let slots = self.lo..if some { self.lo + self.more + 1 } else { self.lo };
        slots.filter(move |slot| self.packed.buf[self.offset(*slot) + 16] == kind as u8).map(|slot| self.entry(slot))
    }

    /// The entries in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        // Each entry tells where the next one begins: reading that costs less than looking up both ends of each.
        let mut rest = &self.packed.buf[self.place()];
        let mut next_index = self.first;
        std::iter::from_fn(move || {
            let (head, body) = rest.split_first_chunk::<ENTRY_HEADER>()?;
            let (payload, next) = body.split_at_checked(le_u32(&head[4..8]) as usize)?;
            let index = next_index;
            (rest, next_index) = (next, index.next());
            Some(EntryRef::new(index, head, payload))
        })
    }

    /// The part from `from` to `to`, both included, as far as it is in here.
    pub fn slice(&self, from: LogIndex, to: LogIndex) -> Option<Segment> {
        let from = from.max(self.first);
        let to = to.min(self.last_index());
        (from <= to).then(|| self.part((from - self.first) as u32, (to - from) as u32))
    }

    /// The longest prefix of at most `max_bytes`, but at least one entry: an entry that is larger than the limit travels
    /// alone, it is never skipped.
    #[must_use]
    pub fn prefix(&self, max_bytes: usize) -> Segment {
        let base = self.offset(self.lo);
        // Where each entry but the last ends: that is where the next one begins.
        let ends = &self.packed.inner[self.lo as usize..][..self.more as usize];
        let mut fit = ends.partition_point(|&end| end as usize - base <= max_bytes);
        fit += usize::from(fit == ends.len() && self.byte_len() <= max_bytes);
        self.part(0, fit.saturating_sub(1) as u32)
    }

    /// Where the entries lie in the shared buffer.
    #[inline]
    fn place(&self) -> Range<usize> {
        let start = self.offset(self.lo);
        start..start + self.byte_len()
    }

    #[inline]
    fn offset(&self, slot: u32) -> usize {
        self.packed.offset(slot)
    }

    #[inline]
    fn term_of(&self, slot: u32) -> Term {
        self.packed.term.unwrap_or_else(|| {
            let at = self.offset(slot);
            Term(le_u64(&self.packed.buf[at + 8..at + 16]))
        })
    }

    /// The term of all entries, if they have the same.
    #[inline]
    pub(crate) fn one_term(&self) -> Option<Term> {
        let first = self.first_term();
        (self.packed.term.is_some() || first == self.last_term()).then_some(first)
    }

    /// Whether there may be entries that are memberships.
    pub(crate) fn may_have_memberships(&self) -> bool {
        self.packed.has_memberships
    }

    fn entry(&self, slot: u32) -> EntryRef<'_> {
        let (at, end) = (self.offset(slot), self.offset(slot + 1));
        let (head, payload) = self.packed.buf[at..end].split_at(ENTRY_HEADER);
        EntryRef::new(self.first + u64::from(slot - self.lo), head, payload)
    }
}

impl PartialEq for Segment {
    fn eq(&self, other: &Self) -> bool {
        self.first == other.first && self.bytes() == other.bytes()
    }
}
impl Eq for Segment {}

impl Hash for Segment {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.first.hash(state);
        self.bytes().hash(state);
    }
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..={}@{}..{}", self.first, self.last_index(), self.first_term(), self.last_term())
    }
}

/// Consecutive entries: a rope of segments, possibly empty. Cheap to clone.
///
/// Invariants: each segment begins right after the one before it, and terms never decrease across segments.
#[derive(Clone, Default)]
pub struct Entries {
    segments: Segments,
}

impl Entries {
    /// No entries.
    pub const fn new() -> Self {
        Entries { segments: Segments::None }
    }

    /// Reads and verifies packed entries as [`Segment::unpack`] does. There are none if `buf` is empty.
    ///
    /// # Errors
    /// The bytes are not what was packed: refuse the record or the frame that they came in.
    #[inline]
    pub fn unpack(first: LogIndex, buf: Bytes) -> Result<Entries, EntryError> {
        Ok(Segment::unpack(first, buf)?.map_or_default(Entries::from))
    }

    /// Appends a segment.
    ///
    /// # Errors
    /// Returns the segment unless it begins right after the present end, with no lower term.
    pub fn push(&mut self, segment: Segment) -> Result<(), Segment> {
        match self.segments.last() {
            Some(last)
                if last.last_index().next() != segment.first_index() || segment.first_term() < last.last_term() =>
            {
                Err(segment)
            }
            _ => {
                self.segments.push(segment);
                Ok(())
            }
        }
    }

    /// The segments, in order.
    pub fn segments(&self) -> &[Segment] {
        &self.segments
    }

    /// The segment, if there is just one.
    #[inline]
    pub(crate) fn only(&self) -> Option<&Segment> {
        if let Segments::One(only) = &self.segments { Some(only) } else { None }
    }

    /// Takes the segment out, if there is just one.
    pub(crate) fn take_only(&mut self) -> Option<Segment> {
        self.segments.take_only()
    }

    /// The segments, in order, to keep.
    pub fn into_segments(self) -> impl Iterator<Item = Segment> {
        self.segments.into_iter()
    }

    /// Whether there are no entries.
    #[inline]
    pub fn is_empty(&self) -> bool {
        matches!(self.segments, Segments::None)
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.segments.iter().map(Segment::len).sum()
    }

    /// Size in bytes, headers included.
    #[inline]
    pub fn byte_len(&self) -> usize {
        self.only().map_or_else(|| self.segments.iter().map(Segment::byte_len).sum(), Segment::byte_len)
    }

    /// Index of the first entry.
    pub fn first_index(&self) -> Option<LogIndex> {
        self.segments.first().map(Segment::first_index)
    }

    /// Index of the last entry.
    #[inline]
    pub fn last_index(&self) -> Option<LogIndex> {
        self.segments.newest().map(Segment::last_index)
    }

    /// Term of the last entry.
    pub fn last_term(&self) -> Option<Term> {
        self.segments.last().map(Segment::last_term)
    }

    /// The entries, in order.
    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        self.segments.iter().flat_map(Segment::iter)
    }

    /// Drops every entry before `index`.
    pub fn skip_to(&mut self, index: LogIndex) {
        if self.first_index().is_none_or(|first| first >= index) {
            return;
        }
        let segments = std::mem::take(&mut self.segments).into_iter();
        self.segments = segments.filter_map(|segment| segment.slice(index, LogIndex::MAX)).collect();
    }
}

impl From<Segment> for Entries {
    fn from(segment: Segment) -> Self {
        Entries { segments: Segments::One(segment) }
    }
}

/// Content counts, not how it is cut into segments.
impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.byte_len() == other.byte_len() && self.iter().eq(other.iter())
    }
}
impl Eq for Entries {}

impl Hash for Entries {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.byte_len().hash(state);
        self.iter().for_each(|entry| entry.hash(state));
    }
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.segments()).finish()
    }
}

/// Checksum of an entry: of its index, of its header after the checksum field, and of its payload.
fn checksum(index: LogIndex, len: u32, term: u64, kind: u8, payload: &[u8]) -> u32 {
    /// In aligned words of 8 bytes, as the checksum function reads it: any other load would wait for the stores.
    #[repr(align(8))]
    struct Front([u8; 24]);
    // Index and header in one piece: each call of the checksum function costs more than these few bytes.
    let mut front = Front([0; 24]);
    front.0[..8].copy_from_slice(&index.0.to_le_bytes());
    front.0[8..16].copy_from_slice(&(u64::from(len) | term << 32).to_le_bytes());
    front.0[16..].copy_from_slice(&(term >> 32 | u64::from(kind) << 32).to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&front.0[..8 + ENTRY_HEADER - 4]), payload)
}

/// The first four bytes; the caller has checked the length.
fn le_u32(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// The first eight bytes; the caller has checked the length.
fn le_u64(bytes: &[u8]) -> u64 {
    u64::from(le_u32(bytes)) | u64::from(le_u32(&bytes[4..])) << 32
}

/// A list of segments, made for the usual case of a single one: commands that are proposed together travel together.
///
/// A single segment is held without a `Vec`, because entries are passed on, inspected and dropped a dozen times for
/// each batch.
///
/// Invariant: a `List` has at least two.
#[derive(Clone, Default)]
enum Segments {
    #[default]
    None,
    One(Segment),
    List(Vec<Segment>),
}

impl Segments {
    pub(crate) fn push(&mut self, segment: Segment) {
        *self = match std::mem::take(self) {
            Segments::None => Segments::One(segment),
            Segments::One(first) => Segments::List(vec![first, segment]),
            Segments::List(mut list) => {
                list.push(segment);
                Segments::List(list)
            }
        }
    }

    /// As `last` of the slice, without making one.
    #[inline]
    pub(crate) fn newest(&self) -> Option<&Segment> {
        match self {
            Segments::None => None,
            Segments::One(one) => Some(one),
            Segments::List(list) => list.last(),
        }
    }

    /// Takes the segment out, if there is exactly one.
    pub(crate) fn take_only(&mut self) -> Option<Segment> {
        match std::mem::take(self) {
            Segments::One(only) => Some(only),
            others => {
                *self = others;
                None
            }
        }
    }

    pub(crate) fn into_iter(self) -> impl Iterator<Item = Segment> {
        let (one, list) = match self {
            Segments::None => (None, Vec::new()),
            Segments::One(one) => (Some(one), Vec::new()),
            Segments::List(list) => (None, list),
        };
        one.into_iter().chain(list)
    }
}

impl Deref for Segments {
    type Target = [Segment];

    #[inline]
    fn deref(&self) -> &[Segment] {
        match self {
            Segments::None => &[],
            Segments::One(one) => std::slice::from_ref(one),
            Segments::List(list) => list,
        }
    }
}

impl FromIterator<Segment> for Segments {
    fn from_iter<T: IntoIterator<Item = Segment>>(all: T) -> Self {
        let mut segments = Segments::None;
        all.into_iter().for_each(|segment| segments.push(segment));
        segments
    }
}

#[cfg(test)]
mod tests;
