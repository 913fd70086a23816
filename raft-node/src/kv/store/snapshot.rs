//! The whole store as a stream of bytes, and back.
//!
//! ```text
//! item   tag u8 | key length u32 | value length u32 | key | value
//! end    0 u8 | number of items u64
//! ```
//!
//! Keys and values are those of the database, without the space; tags ascend, and keys within a tag. Numbers are
//! big-endian. Changes below the compaction mark are left out. Versions without history refuse its tags.

use std::io::{self, Read, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread::{Builder, JoinHandle};

use raft_core::{GroupId, LogId, LogIndex, Membership, SnapshotMeta, Term};
use raft_storage::background::yield_to_others;
use rocksdb::{DB, DBRawIterator, ReadOptions, WriteBatch};

use super::scan::walk;
use super::{KvStore, history, load_session};
use crate::kv::base::error::KvError;
use crate::kv::base::identity::KvIdentity;
use crate::kv::base::monitor::KvMonitor;
use crate::kv::buffer::{Buffer, Changed};
use crate::kv::db::collector::Hold;
use crate::kv::db::files::Files;
use crate::kv::db::layout::{
    BY_KEY, CHANGE, DATA, HISTORY, META, PREFIX, SESSION, STATE_KEY, applied_entry, group_key, write_options,
};
use crate::kv::db::open::{KvOptions, allows_history, encode_identity, identity_key};
use crate::kv::db::record::{ChangeId, Record, by_key};
use crate::kv::db::tables::{FILE_BYTES, TableError, Tables};
use crate::kv::db::tuning::database_options;
use crate::kv::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use crate::sessions::{SessionLimits, Sessions};
use crate::{Cut, RestoreError};

/// Key of the record that says which space counts, and which snapshot the state came from.
pub(super) const RESTORED_KEY: [u8; PREFIX] = [0, 0, 0, 0, 0, 0, 0, 0, b'r'];
/// The spaces of restored states begin here; the numbers of groups are below.
const RESTORED_SPACES: u64 = 1 << 63;
/// Bytes that the thread of a cut hands over at a time.
const BATCH: usize = 256 << 10;
const END: u8 = 0;
/// Longest stored value that is accepted in a snapshot, in bytes: a revision and a value, or a session with all the
/// replies it may keep.
const MAX_STORED: usize = MAX_VALUE_BYTES + (1 << 20);

/// The database as it was when this was made: an iterator sees no later write, and keeps the files that it needs.
///
/// It is not one of RocksDB's snapshots. When such a one is released, RocksDB rewrites each file with nothing below it
/// whose keys still have sequence numbers: on the leader, at full speed, just when a follower needs the log.
///
/// The iterators are made one after the other. The only write that can come between them is that of the cut's
/// buffer, which counts before the database in either case.
struct View<'a> {
    data: DBRawIterator<'a>,
    history: [DBRawIterator<'a>; HISTORY.len()],
    sessions: DBRawIterator<'a>,
}

impl<'a> View<'a> {
    fn of(db: &'a DB, space: GroupId) -> Self {
        let of = |tag| db.raw_iterator_opt(range(space, tag));
        View { data: of(DATA), history: HISTORY.map(of), sessions: of(SESSION) }
    }
}

/// The state at one point in time: a [`View`] of the database, and the buffer that was on its way there.
///
/// A view borrows the database, so each cut has a thread that owns both. It waits until the cut is to be written.
pub(super) struct KvCut {
    /// Tells the thread to write, and where to. `None` once the cut is being dropped.
    go: Option<Sender<SyncSender<io::Result<Vec<u8>>>>>,
    thread: Option<JoinHandle<()>>,
    _hold: Hold,
}

/// Waits for the thread, which holds the database: as long as it lives, nobody else can open that.
impl Drop for KvCut {
    fn drop(&mut self) {
        self.go = None;
        // If the thread has panicked, that has been printed, and `write_to` has returned an error.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl KvCut {
    /// Returns when the view of the database has been made. Without a compaction mark, history is left out.
    pub(super) fn begin(
        db: Arc<DB>,
        space: GroupId,
        buffer: Option<Arc<Buffer>>,
        compacted: Option<i64>,
        hold: Hold,
        monitor: KvMonitor,
    ) -> io::Result<Self> {
        let (go, gone) = channel::<SyncSender<io::Result<Vec<u8>>>>();
        let (fixed, is_fixed) = channel();
        let thread = Builder::new().name("kv-cut".into()).spawn(move || {
            let view = View::of(&db, space);
            let _ = fixed.send(());
            // The cut was urgent; what follows is not.
            yield_to_others();
            // The cut was dropped, so nobody wants it any more.
            let Ok(out) = gone.recv() else { return };
            let mut stream = Stream { out, batch: Vec::with_capacity(BATCH), items: 0, compacted, monitor };
            if let Err(error) = stream.write_all(view, space, buffer.as_deref()) {
                let _ = stream.out.send(Err(error));
            }
        })?;
        is_fixed.recv().map_err(|_| io::Error::other("the thread of the cut is gone"))?;
        Ok(KvCut { go: Some(go), thread: Some(thread), _hold: hold })
    }
}

/// A cut for which no thread could be started. Only writing it fails: it is no reason for the store to end.
pub(super) struct NoCut(pub(super) io::Error);

impl Cut for NoCut {
    fn write_to(self: Box<Self>, _: &mut dyn Write) -> io::Result<()> {
        Err(self.0)
    }
}

impl Cut for KvCut {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        // Two pieces on their way: reading and writing overlap, and memory stays small.
        let (sender, pieces): (_, Receiver<io::Result<Vec<u8>>>) = sync_channel(2);
        let gone = || io::Error::other("the thread of the cut is gone");
        self.go.as_ref().ok_or_else(gone)?.send(sender).map_err(|_| gone())?;
        let mut ended = false;
        for piece in pieces {
            let piece = piece?;
            ended = piece.is_empty();
            out.write_all(&piece)?;
        }
        if ended { Ok(()) } else { Err(io::Error::other("the thread of the cut is gone")) }
    }
}

struct Stream {
    out: SyncSender<io::Result<Vec<u8>>>,
    batch: Vec<u8>,
    items: u64,
    /// `None`: all of history is left out.
    compacted: Option<i64>,
    monitor: KvMonitor,
}

impl Stream {
    fn write_all(&mut self, view: View<'_>, space: GroupId, buffer: Option<&Buffer>) -> io::Result<()> {
        self.write_tag(DATA, view.data, space, buffer.into_iter().flat_map(Buffer::in_order))?;
        for (tag, stored) in HISTORY.into_iter().zip(view.history) {
            if self.compacted.is_none() {
                break;
            }
            self.write_tag(
                tag,
                stored,
                space,
                buffer.into_iter().flat_map(|buffer| buffer.tagged.range(tag, &[], None)),
            )?;
        }
        self.write_sessions(view.sessions, space, buffer)?;
        add_end(&mut self.batch, self.items);
        self.flush()?;
        // An empty piece says that this was all.
        self.flush()
    }

    fn write_tag<'a>(
        &mut self,
        tag: u8,
        mut stored: DBRawIterator<'_>,
        space: GroupId,
        changes: impl Iterator<Item = Changed<'a>>,
    ) -> io::Result<()> {
        stored.seek(group_key(space, tag));
        let failed = walk(changes, &mut stored, |key, value| match self.item(tag, key, value) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => ControlFlow::Break(error),
        });
        failed.map_err(|error| self.unreadable(error))?.map_or(Ok(()), Err)
    }

    fn write_sessions(
        &mut self,
        mut stored: DBRawIterator<'_>,
        space: GroupId,
        buffer: Option<&Buffer>,
    ) -> io::Result<()> {
        let changed = buffer.map(Buffer::sessions).unwrap_or_default();
        let mut sessions: std::collections::BTreeMap<Vec<u8>, Vec<u8>> = std::collections::BTreeMap::new();
        stored.seek(group_key(space, SESSION));
        while let Some((key, value)) = stored.item() {
            sessions.insert(key.get(PREFIX..).unwrap_or_default().to_vec(), value.to_vec());
            stored.next();
        }
        stored.status().map_err(|error| self.unreadable(error))?;
        for (id, state) in changed {
            let key = id.to_be_bytes().to_vec();
            match state {
                Some(bytes) => drop(sessions.insert(key, bytes.clone())),
                None => drop(sessions.remove(&key)),
            }
        }
        sessions.iter().try_for_each(|(key, value)| self.item(SESSION, key, value))
    }

    /// A store that cannot be read has failed: every later snapshot would fail as well.
    fn unreadable(&self, error: rocksdb::Error) -> io::Error {
        io::Error::other(self.monitor.database("reading it for a snapshot", error))
    }

    fn item(&mut self, tag: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        let revision = match tag {
            CHANGE => ChangeId::decode(key).map(|change| change.revision),
            BY_KEY => by_key::revision(key),
            _ => None,
        };
        if revision.is_some_and(|revision| Some(revision) < self.compacted) {
            return Ok(());
        }
        self.items += 1;
        add_item(&mut self.batch, tag, key, value);
        if self.batch.len() >= BATCH { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = std::mem::replace(&mut self.batch, Vec::with_capacity(BATCH));
        self.out.send(Ok(piece)).map_err(|_| io::Error::other("nobody wants it any more"))
    }
}

pub(super) fn add_item(bytes: &mut Vec<u8>, tag: u8, key: &[u8], value: &[u8]) {
    bytes.push(tag);
    bytes.extend_from_slice(&(key.len() as u32).to_be_bytes());
    bytes.extend_from_slice(&(value.len() as u32).to_be_bytes());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value);
}

pub(super) fn add_end(bytes: &mut Vec<u8>, items: u64) {
    bytes.push(END);
    bytes.extend_from_slice(&items.to_be_bytes());
}

fn range(space: GroupId, tag: u8) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_iterate_upper_bound(group_key(space, tag + 1));
    options
}

/// The space after this one, for a restored state.
pub(super) fn next_space(space: GroupId) -> GroupId {
    GroupId((space.0 | RESTORED_SPACES).wrapping_add(1) | RESTORED_SPACES)
}

/// Makes files of the snapshot in `data`, with keys in `space`.
///
/// That space does not count yet: if the node crashes after the database has taken over the files, and before the
/// [`switch`], the next start clears them away.
pub(super) fn read(
    dir: &Path,
    options: &KvOptions,
    space: GroupId,
    data: &mut dyn Read,
) -> Result<Files, RestoreError<KvError>> {
    let failed = |error| match error {
        TableError::NotAscending => senseless(error.to_string()),
        _ => RestoreError::Machine(error.of_store(dir, "restoring")),
    };
    let options = database_options(options).map_err(|error| failed(error.into()))?;
    let mut tables = Tables::create(&options, dir, FILE_BYTES).map_err(|error| failed(error.into()))?;
    let mut items = 0u64;
    let (mut name, mut key, mut value) = (Vec::new(), Vec::new(), Vec::new());
    while let Some(tag) = read_item(data, &mut name, &mut value)? {
        key.clear();
        key.extend_from_slice(&group_key(space, tag));
        key.extend_from_slice(&name);
        // After the switch it would be too late: the store could not even be opened again.
        if tag == SESSION && !load_session(&mut Sessions::new(SessionLimits::default()), &key, &value) {
            return Err(senseless("a session cannot be decoded".into()));
        }
        let is_valid = match tag {
            DATA => Record::decode(&value).is_some(),
            _ => tag == SESSION || history::is_valid(tag, &key[PREFIX..], &value),
        };
        if !is_valid {
            return Err(senseless(format!("an item of kind {tag} cannot be decoded")));
        }
        tables.put(&key, &value).map_err(failed)?;
        items += 1;
    }
    read_end(data, items)?;
    tables.finish().map_err(failed)
}

/// Reads the next item into `key` and `value`, and returns its tag. `None`: the [end](read_end) follows.
pub(super) fn read_item(data: &mut dyn Read, key: &mut Vec<u8>, value: &mut Vec<u8>) -> io::Result<Option<u8>> {
    let mut tag = [0];
    data.read_exact(&mut tag)?;
    let tag = match tag {
        [END] => return Ok(None),
        [tag @ (DATA | SESSION)] => tag,
        [tag] if HISTORY.contains(&tag) => tag,
        [other] => return Err(invalid(format!("an item of unknown kind {other}"))),
    };
    let (key_len, value_len) = (number(data)?, number(data)?);
    // History escapes keys, and adds numbers to them.
    let longest_key = if HISTORY.contains(&tag) { 3 * MAX_KEY_BYTES } else { MAX_KEY_BYTES };
    if key_len > longest_key || value_len > MAX_STORED || (tag == DATA && value_len < 8) {
        return Err(invalid(format!("an item with a key of {key_len} and a value of {value_len} bytes")));
    }
    key.resize(key_len, 0);
    data.read_exact(key)?;
    value.resize(value_len, 0);
    data.read_exact(value)?;
    Ok(Some(tag))
}

/// Checks that the snapshot ends here, after so many `items`.
pub(super) fn read_end(data: &mut dyn Read, items: u64) -> io::Result<()> {
    let mut count = [0; 8];
    data.read_exact(&mut count)?;
    if u64::from_be_bytes(count) != items {
        return Err(invalid(format!("{items} items instead of {}", u64::from_be_bytes(count))));
    }
    if data.read(&mut [0])? > 0 {
        return Err(invalid("something behind the end".into()));
    }
    Ok(())
}

fn number(data: &mut dyn Read) -> io::Result<usize> {
    let mut bytes = [0; 4];
    data.read_exact(&mut bytes)?;
    Ok(u32::from_be_bytes(bytes) as usize)
}

fn senseless(what: String) -> RestoreError<KvError> {
    RestoreError::Data(invalid(what))
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Makes `space` the one that counts, durably. One batch says so, together with the applied index.
///
/// There is no write-ahead log, so what is flushed after the data is durable after them. The directory's format is
/// raised, since an older version could not know which space counts.
pub(super) fn switch(
    store: &KvStore,
    identity: &KvIdentity,
    space: GroupId,
    meta: &SnapshotMeta,
) -> Result<(), KvError> {
    let mut batch = WriteBatch::default();
    let (key, value) = applied_entry(space, meta.last);
    batch.put(key, value);
    batch.put(RESTORED_KEY, encode_restored(space, meta));
    let failed = |e| store.database("switching to what was restored", e);
    let has_history = store.db.get_pinned([&group_key(space, META), STATE_KEY].concat()).map_err(failed)?.is_some();
    batch.put(identity_key(), encode_identity(identity, has_history || allows_history(&store.db).map_err(failed)?));
    store.db.write_opt(batch, &write_options()).map_err(failed)?;
    store.db.flush().map_err(failed)
}

fn encode_restored(space: GroupId, meta: &SnapshotMeta) -> Vec<u8> {
    let mut value = space.0.to_be_bytes().to_vec();
    value.extend_from_slice(&meta.last.term.0.to_be_bytes());
    value.extend_from_slice(&meta.last.index.0.to_be_bytes());
    value.extend_from_slice(&meta.membership.encode());
    value
}

pub(super) fn decode_restored(value: &[u8]) -> Option<(GroupId, SnapshotMeta)> {
    let (space, rest) = value.split_first_chunk()?;
    let (term, rest) = rest.split_first_chunk()?;
    let (index, rest) = rest.split_first_chunk()?;
    let last = LogId::new(Term(u64::from_be_bytes(*term)), LogIndex(u64::from_be_bytes(*index)));
    let membership = Membership::decode(rest).ok()?;
    Some((GroupId(u64::from_be_bytes(*space)), SnapshotMeta { last, membership }))
}

/// Deletes all spaces that do not count: the state before the last [`switch`], or a restore that a crash ended.
pub(super) fn clear_other_spaces(db: &DB, space: GroupId) -> Result<(), rocksdb::Error> {
    let mut batch = WriteBatch::default();
    let mut iter = db.raw_iterator();
    // Space 0 is no space: its keys are about the store as a whole.
    iter.seek(1u64.to_be_bytes());
    while let Some(found) = iter.key().and_then(|key| key.first_chunk::<8>()).map(|bytes| u64::from_be_bytes(*bytes)) {
        if found != space.0 {
            clear(&mut batch, GroupId(found));
        }
        let Some(next) = found.checked_add(1) else { break };
        iter.seek(next.to_be_bytes());
    }
    iter.status()?;
    if batch.is_empty() { Ok(()) } else { db.write_opt(batch, &write_options()) }
}

/// Removes the files that hold only data of spaces that do not count. Otherwise they would stay until a compaction.
pub(super) fn drop_files_of_other_spaces(db: &DB, space: GroupId) -> Result<(), rocksdb::Error> {
    db.delete_file_in_range(1u64.to_be_bytes(), space.0.to_be_bytes())?;
    match space.0.checked_add(1) {
        Some(next) => db.delete_file_in_range(next.to_be_bytes(), [u8::MAX; 8]),
        None => Ok(()),
    }
}

fn clear(batch: &mut WriteBatch, space: GroupId) {
    batch.delete_range(group_key(space, 0), group_key(space, u8::MAX));
}

#[cfg(test)]
mod tests;
