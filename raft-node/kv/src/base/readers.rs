//! How the store hands a long read over to another thread.
//!
//! An answer to a query is only bytes. So the reader first leaves a function with [`Readers`], and names the ticket for
//! that function in its [`Query::View`](crate::commands::Query::View). The store calls the function with the read.

use std::collections::HashMap;
use std::fmt;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::error::KvError;
use crate::commands::{Failure, KeyValue, RangeReply, TxnReply};

/// Least and most reads that run at a time. There are more of them than cores, so that a few very long reads do not
/// hold up all others.
const FEWEST_THREADS: usize = 8;
const MOST_THREADS: usize = 64;

/// Takes the keys of a range, in the order of the reply.
pub trait Sink {
    /// The item comes without its value, so that the sink can copy the value from where the store has it.
    fn push(&mut self, item: KeyValue, value: &[u8]);
}

impl Sink for Vec<KeyValue> {
    fn push(&mut self, item: KeyValue, value: &[u8]) {
        Vec::push(self, KeyValue { value: Bytes::copy_from_slice(value), ..item });
    }
}

/// Keys that a read has in memory or has given to its sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Their number.
    pub keys: usize,
    /// Of these keys and their values.
    pub bytes: usize,
}

impl std::ops::Add for Size {
    type Output = Size;

    fn add(self, other: Size) -> Size {
        Size { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }
}

/// Is asked before each step of a read whether the read may go on, and grow to this size.
pub(crate) type Allow<'a> = &'a mut dyn FnMut(Size) -> bool;

/// Why a long read has no result.
#[derive(Debug)]
pub(crate) enum Halt {
    Refused(Failure),
    /// The store has failed, and its monitor knows why.
    Failed(KvError),
    /// The read was not [allowed](Allow) to go on, or the store is being closed.
    Abandoned,
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Self {
        Halt::Refused(failure)
    }
}

impl From<KvError> for Halt {
    fn from(error: KvError) -> Self {
        Halt::Failed(error)
    }
}

/// A transaction that cannot write, with a view of the store at one revision. A store that is being closed waits until
/// this is dropped.
pub(crate) trait LongRead: Send {
    /// The reply that the store would have given at that revision.
    fn txn(&self, allow: Allow<'_>) -> Result<TxnReply, Halt>;

    /// For a transaction that is just one range. The keys go to the `sink` and not into the reply, and the limits of
    /// transactions do not apply.
    fn range(&self, sink: &mut dyn Sink, allow: Allow<'_>) -> Result<RangeReply, Halt>;
}

/// Runs on the store's thread, so it must only pass the read on.
pub(crate) type Start = Box<dyn FnOnce(Box<dyn LongRead>) + Send>;

/// The readers that wait for their views.
pub(crate) struct Readers {
    /// Each long read has a permit, from before it gets its view. That limits the threads, and the memory of views.
    pub(crate) turns: Arc<Semaphore>,
    waiting: Mutex<HashMap<u64, Start>>,
    tickets: AtomicU64,
}

/// Its reader waits until this is dropped.
pub(crate) struct Ticket<'a> {
    readers: &'a Readers,
    pub(crate) number: u64,
}

impl Readers {
    pub(crate) fn enter(&self, start: Start) -> Ticket<'_> {
        let number = self.tickets.fetch_add(1, Relaxed);
        self.waiting.lock().insert(number, start);
        Ticket { readers: self, number }
    }

    /// `None`: the reader has left.
    pub(crate) fn take(&self, ticket: u64) -> Option<Start> {
        self.waiting.lock().remove(&ticket)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.readers.take(self.number);
    }
}

impl Default for Readers {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let turns = Arc::new(Semaphore::new((2 * cores).clamp(FEWEST_THREADS, MOST_THREADS)));
        Readers { turns, waiting: Mutex::default(), tickets: AtomicU64::new(0) }
    }
}

impl fmt::Debug for Readers {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Readers").field("turns", &self.turns).finish_non_exhaustive()
    }
}
