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
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::KvError;
use crate::commands::{BRIEF_WORK, Failure, KeyValue, RangeReply, TxnReply};

/// Least and most reads of each [`Weight`] that run at a time.
const FEWEST_THREADS: usize = 8;
const MOST_THREADS: usize = 64;
/// Most work of a light read: some 4000 values, or 60 000 keys without them.
const LIGHT_WORK: u64 = 4 * BRIEF_WORK;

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

/// Is asked before each step of a read whether the read may go on, and grow to this size. The second argument is the
/// [work](crate::commands::MAX_WORK) that the read has done so far.
pub(crate) type Allow<'a> = &'a mut dyn FnMut(Size, u64) -> bool;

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
    /// The memory of the records that were copied for the view. It grows while the read goes on: a buffer that only views
    /// still keep counts for one of them.
    fn view_bytes(&self) -> usize;

    /// The compaction mark when the view was made.
    fn compacted(&self) -> i64;

    /// The reply that the store would have given at that revision.
    fn txn(&self, allow: Allow<'_>) -> Result<TxnReply, Halt>;

    /// For a transaction that is just one range. The keys go to the `sink` and not into the reply, and the limits of
    /// transactions do not apply.
    fn range(&self, sink: &mut dyn Sink, allow: Allow<'_>) -> Result<RangeReply, Halt>;
}

/// Runs on the store's thread, so it must only pass the read on.
pub(crate) type Start = Box<dyn FnOnce(Box<dyn LongRead>) + Send>;

/// Each weight has its own turns, so that no number of heavy reads shuts out the light ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Weight {
    /// Every read begins as a light one.
    Light,
    /// The read has done more than [`LIGHT_WORK`].
    Heavy,
}

/// The right to a thread and a view.
pub(crate) struct ReadPermit {
    permit: OwnedSemaphorePermit,
    heavy_turns: Arc<Semaphore>,
    weight: Weight,
}

impl ReadPermit {
    /// Whether a read that has done so much work may go on. For that a light turn may have to become a heavy one. If no
    /// heavy turn is free, the read must give up its turn and its view, and begin again as a heavy read.
    pub(crate) fn covers(&mut self, work: u64) -> bool {
        if self.weight == Weight::Light && work > LIGHT_WORK {
            let Ok(permit) = self.heavy_turns.clone().try_acquire_owned() else { return false };
            self.permit = permit;
            self.weight = Weight::Heavy;
        }
        true
    }
}

/// The readers that wait for their views.
pub(crate) struct Readers {
    /// Each long read has a permit of one of these, from before it gets its view. That limits threads and views.
    light_turns: Arc<Semaphore>,
    heavy_turns: Arc<Semaphore>,
    waiting: Mutex<HashMap<u64, Start>>,
    tickets: AtomicU64,
}

/// Its reader waits until this is dropped.
pub(crate) struct Ticket<'a> {
    readers: &'a Readers,
    pub(crate) number: u64,
}

impl Readers {
    /// Waits for a turn. The caller must not have another.
    pub(crate) async fn turn(&self, weight: Weight) -> ReadPermit {
        let turns = match weight {
            Weight::Light => &self.light_turns,
            Weight::Heavy => &self.heavy_turns,
        };
        let permit = turns.clone().acquire_owned().await.expect("the semaphores are never closed");
        ReadPermit { permit, heavy_turns: self.heavy_turns.clone(), weight }
    }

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
        let turns = || Arc::new(Semaphore::new((2 * cores).clamp(FEWEST_THREADS, MOST_THREADS)));
        Readers { light_turns: turns(), heavy_turns: turns(), waiting: Mutex::default(), tickets: AtomicU64::new(0) }
    }
}

impl fmt::Debug for Readers {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Readers")
            .field("light_turns", &self.light_turns)
            .field("heavy_turns", &self.heavy_turns)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn heavy_reads_leave_all_light_turns_free() {
        let readers = Readers::default();
        let turns = readers.light_turns.available_permits();
        let light_turn = || readers.turn(Weight::Light).now_or_never().unwrap();
        let mut heavy: Vec<_> = (0..turns).map(|_| light_turn()).collect();
        assert!(heavy.iter_mut().all(|turn| turn.covers(LIGHT_WORK + 1) && turn.covers(u64::MAX)));

        let mut light: Vec<_> = (0..turns).map(|_| light_turn()).collect();
        assert!(light.iter_mut().all(|turn| turn.covers(LIGHT_WORK) && !turn.covers(LIGHT_WORK + 1)));

        let mut waiting = Box::pin(readers.turn(Weight::Heavy));
        assert!(waiting.as_mut().now_or_never().is_none());
        heavy.pop();
        assert!(!light[0].covers(LIGHT_WORK + 1), "the read that has waited comes first");
        assert!(waiting.now_or_never().unwrap().covers(u64::MAX));
    }
}
