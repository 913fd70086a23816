//! The whole store as a stream of bytes, and back.
//!
//! ```text
//! item   tag u8 | key length u32 | value length u32 | key | value
//! end    0 u8 | number of items u64
//! ```
//!
//! Keys and values are those of the database, without the space; tags ascend, and keys within a tag. Numbers are
//! big-endian. Changes below the compaction mark are left out, with the values that they have replaced. Older versions
//! refuse the items that they do not know.

use std::io::{self, Read, Write};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread::{Builder, JoinHandle};

use raft_core::GroupId;
use raft_node_api::Cut;
use raft_storage::background::yield_to_others;
use rocksdb::{DB, DBRawIterator, ReadOptions};

use super::walk::walk;
use super::{Backend, Tag};
use crate::base::monitor::KvMonitor;
use crate::buffer::{Buffer, Changed};
use crate::db::collector::Hold;
use crate::db::layout::{DATA, PREFIX, SESSION, group_key};
use crate::{MAX_KEY_BYTES, MAX_VALUE_BYTES};

/// Bytes that the thread of a cut hands over at a time.
const BATCH: usize = 256 << 10;
pub(crate) const END: u8 = 0;
/// Longest stored value that is accepted in a snapshot, in bytes: a revision and a value, or a session with all the
/// replies it may keep.
const MAX_STORED: usize = MAX_VALUE_BYTES + (1 << 20);

/// Says whether a key under a tag, with its value, belongs into a snapshot. It sees all of them, in order.
pub(crate) type Filter = Box<dyn FnMut(Tag, &[u8], &[u8]) -> bool + Send>;

impl Backend {
    /// The state as of the last flush that was begun, whether that is done or not. Without a `filter`, all tags are left
    /// out.
    pub(crate) fn cut(&self, filter: Option<Filter>) -> Box<dyn Cut> {
        let (db, buffer) = (self.db.clone(), self.flushing.clone());
        match KvCut::begin(db, self.space, buffer, filter, self.collector.hold(), self.monitor.clone()) {
            Ok(cut) => Box::new(cut),
            Err(error) => Box::new(NoCut(error)),
        }
    }
}

/// The database as it was when this was made: an iterator sees no later write, and keeps the files that it needs.
///
/// It is not one of RocksDB's snapshots. When such a one is released, RocksDB rewrites each file with nothing below it
/// whose keys still have sequence numbers: on the leader, at full speed, just when a follower needs the log.
///
/// The iterators are made one after the other. The only write that can come between them is that of the cut's
/// buffer, which counts before the database in either case.
struct PinnedIterator<'a> {
    data: DBRawIterator<'a>,
    history: [DBRawIterator<'a>; Tag::ALL.len()],
    sessions: DBRawIterator<'a>,
}

impl<'a> PinnedIterator<'a> {
    fn of(db: &'a DB, space: GroupId) -> Self {
        let of = |tag| db.raw_iterator_opt(range(space, tag));
        PinnedIterator { data: of(DATA), history: Tag::ALL.map(|tag| of(tag.byte())), sessions: of(SESSION) }
    }
}

/// The state at one point in time: a [`PinnedIterator`] of the database, and the buffer that was on its way there.
///
/// A view borrows the database, so each cut has a thread that owns both. It waits until the cut is to be written.
struct KvCut {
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
    /// Returns when the view of the database has been made.
    fn begin(
        db: Arc<DB>,
        space: GroupId,
        buffer: Option<Arc<Buffer>>,
        filter: Option<Filter>,
        hold: Hold,
        monitor: KvMonitor,
    ) -> io::Result<Self> {
        let (go, gone) = channel::<SyncSender<io::Result<Vec<u8>>>>();
        let (fixed, is_fixed) = channel();
        let thread = Builder::new().name("kv-cut".into()).spawn(move || {
            let view = PinnedIterator::of(&db, space);
            let _ = fixed.send(());
            // The cut was urgent; what follows is not.
            yield_to_others();
            // The cut was dropped, so nobody wants it any more.
            let Ok(out) = gone.recv() else { return };
            let mut stream = Stream { out, batch: Vec::with_capacity(BATCH), items: 0, monitor };
            if let Err(error) = stream.write_all(view, space, buffer.as_deref(), filter) {
                let _ = stream.out.send(Err(error));
            }
        })?;
        is_fixed.recv().map_err(|_| io::Error::other("the thread of the cut is gone"))?;
        Ok(KvCut { go: Some(go), thread: Some(thread), _hold: hold })
    }
}

/// A cut for which no thread could be started. Only writing it fails: it is no reason for the store to end.
struct NoCut(io::Error);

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
    monitor: KvMonitor,
}

impl Stream {
    fn write_all(
        &mut self,
        view: PinnedIterator<'_>,
        space: GroupId,
        buffer: Option<&Buffer>,
        mut filter: Option<Filter>,
    ) -> io::Result<()> {
        self.write_tag(DATA, view.data, space, buffer.into_iter().flat_map(Buffer::in_order), |_, _| true)?;
        let mut sessions = Some(view.sessions);
        for (tag, stored) in Tag::ALL.into_iter().zip(view.history) {
            if let Some(sessions) = sessions.take_if(|_| tag.byte() > SESSION) {
                self.write_sessions(sessions, space, buffer)?;
            }
            if let Some(keeps) = &mut filter {
                let changes = buffer.into_iter().flat_map(|buffer| buffer.tagged.in_order(tag.byte()));
                self.write_tag(tag.byte(), stored, space, changes, |key, value| keeps(tag, key, value))?;
            }
        }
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
        mut keeps: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        stored.seek(group_key(space, tag));
        let failed = walk(changes, &mut stored, |key, value| {
            if keeps(key, value)
                && let Err(error) = self.item(tag, key, value)
            {
                return ControlFlow::Break(error);
            }
            ControlFlow::Continue(())
        });
        failed.map_err(|error| self.unreadable(error))?.map_or(Ok(()), Err)
    }

    fn write_sessions(
        &mut self,
        mut stored: DBRawIterator<'_>,
        space: GroupId,
        buffer: Option<&Buffer>,
    ) -> io::Result<()> {
        let changed = buffer.map_or_default(Buffer::sessions);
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
        self.items += 1;
        add_item(&mut self.batch, tag, key, value);
        if self.batch.len() >= BATCH { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = std::mem::replace(&mut self.batch, Vec::with_capacity(BATCH));
        self.out.send(Ok(piece)).map_err(|_| io::Error::other("nobody wants it any more"))
    }
}

pub(crate) fn add_item(bytes: &mut Vec<u8>, tag: u8, key: &[u8], value: &[u8]) {
    bytes.push(tag);
    bytes.extend_from_slice(&(key.len() as u32).to_be_bytes());
    bytes.extend_from_slice(&(value.len() as u32).to_be_bytes());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value);
}

pub(crate) fn add_end(bytes: &mut Vec<u8>, items: u64) {
    bytes.push(END);
    bytes.extend_from_slice(&items.to_be_bytes());
}

fn range(space: GroupId, tag: u8) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_iterate_upper_bound(group_key(space, tag + 1));
    options
}

/// Reads the next item into `key` and `value`, and returns its tag. `None`: the [end](read_end) follows.
pub(crate) fn read_item(data: &mut dyn Read, key: &mut Vec<u8>, value: &mut Vec<u8>) -> io::Result<Option<u8>> {
    let mut tag = [0];
    data.read_exact(&mut tag)?;
    let tag = match tag {
        [END] => return Ok(None),
        [tag @ (DATA | SESSION)] => tag,
        [tag] if Tag::of(tag).is_some() => tag,
        [other] => return Err(invalid(format!("an item of unknown kind {other}"))),
    };
    let (key_len, value_len) = (number(data)?, number(data)?);
    // History escapes keys, and adds numbers to them.
    let longest_key = if Tag::of(tag).is_some() { 3 * MAX_KEY_BYTES } else { MAX_KEY_BYTES };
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
pub(crate) fn read_end(data: &mut dyn Read, items: u64) -> io::Result<()> {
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

pub(super) fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
