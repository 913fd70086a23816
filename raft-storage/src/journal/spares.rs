//! Prepares the next segment on a background thread, while the current one is being written: from an obsolete segment,
//! or as a new file.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use super::FIRST_CAPACITY;
use super::file::{Fill, SegmentFile, sync_dir};
use crate::error::StorageError;
use crate::rocks::room;

/// An order to the background thread.
enum Order {
    /// Make the file of segment `number`, with `capacity` bytes.
    Prepare { number: u64, capacity: u64 },
    /// This segment is obsolete: reuse its file, or remove it.
    Retired(Arc<SegmentFile>),
}

/// Pause after each part of a file that is filled, as a multiple of the time that the part took. It leaves the disk to
/// the log.
const RESTS: u32 = 4;
/// Longest such pause: after the disk has stalled, filling should go on.
const LONGEST_REST: Duration = Duration::from_millis(100);

/// Bytes of a removed file that are freed at a time, unless much is waiting. At least a [`PAUSE`] follows each.
///
/// With the mount option `discard`, the disk is told at once to discard what is freed, and lets all syncs wait
/// meanwhile. (Measured: 0.3 ms for such a piece, about as long as a sync takes; 1.5 ms for 4 MiB, 50 ms for 64 MiB.)
const PIECE: u64 = 512 << 10;
const PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// Bytes that are freed at a time instead, while more than [`MUCH`] is waiting, or a sixteenth of the free space.
const LARGE_PIECE: u64 = 4 << 20;
/// A log that was kept for a follower becomes obsolete all at once, before that has caught up. It is to be freed slowly.
const MUCH: u64 = 2 << 30;

/// Whether a file is filled further, as the writer's thread sets it.
#[derive(Debug, Default)]
struct FillControl {
    /// The file is wanted at once: what is not filled yet is only allocated.
    hurry: AtomicBool,
    /// The storage is being closed: give up.
    over: AtomicBool,
}

impl FillControl {
    /// Pauses after a part that `took` this long, and says how to go on. Who sets a flag ends the pause.
    fn rest(&self, took: Duration) -> Fill {
        if self.fill() == Fill::On {
            std::thread::park_timeout(took.saturating_mul(RESTS).min(LONGEST_REST));
        }
        self.fill()
    }

    fn fill(&self) -> Fill {
        match (self.over.load(Ordering::Relaxed), self.hurry.load(Ordering::Relaxed)) {
            (true, _) => Fill::Never,
            (false, true) => Fill::Allocate,
            (false, false) => Fill::On,
        }
    }
}

/// Handle to the thread that prepares segments.
#[derive(Debug)]
pub(super) struct Spares {
    orders: Option<Sender<Order>>,
    ready: Receiver<Result<SegmentFile, StorageError>>,
    pace: Arc<FillControl>,
    thread: Option<JoinHandle<()>>,
}

impl Spares {
    /// Starts the thread. It keeps at most `most` obsolete files for reuse.
    pub(super) fn start(dir: PathBuf, most: usize) -> Result<Spares, StorageError> {
        let (orders, queue) = channel();
        let (sender, ready) = channel();
        let pace = Arc::new(FillControl::default());
        let its_pace = pace.clone();
        let thread = Builder::new()
            .name("raft-segments".into())
            .spawn(move || run(&dir, most, &queue, &sender, &its_pace))
            .map_err(|error| StorageError::engine("start the thread that prepares segments", error))?;
        Ok(Spares { orders: Some(orders), ready, pace, thread: Some(thread) })
    }

    /// Orders the next segment, once the one before has been taken. New blocks of it are filled with zeros only if
    /// `filled`, and only until [`hurry`](Self::hurry) is called.
    pub(super) fn prepare(&self, number: u64, capacity: u64, filled: bool) {
        self.pace.hurry.store(!filled, Ordering::Relaxed);
        self.order(Order::Prepare { number, capacity });
    }

    /// Has the segment that was ordered finished as soon as possible. Does not wait, and is cheap to repeat.
    pub(super) fn hurry(&self) {
        if !self.pace.hurry.swap(true, Ordering::Relaxed) {
            self.wake();
        }
    }

    /// Whether new blocks of the segment that was ordered are still filled with zeros.
    #[cfg(test)]
    pub(super) fn fills(&self) -> bool {
        self.pace.fill() == Fill::On
    }

    fn wake(&self) {
        self.thread.iter().for_each(|thread| thread.thread().unpark());
    }

    pub(super) fn retired(&self, file: Arc<SegmentFile>) {
        self.order(Order::Retired(file));
    }

    /// Returns the segment that was ordered with `prepare`, and waits for it if necessary.
    ///
    /// # Errors
    /// The file could not be made, or the thread is gone.
    pub(super) fn take(&self) -> Result<SegmentFile, StorageError> {
        self.hurry();
        let gone = || StorageError::engine("prepare a segment", "the thread that does it is gone");
        self.ready.recv().unwrap_or_else(|_| Err(gone()))
    }

    fn order(&self, order: Order) {
        // If the thread is gone, `take` reports it.
        let _ = self.orders.as_ref().map(|orders| orders.send(order));
    }
}

impl Drop for Spares {
    fn drop(&mut self) {
        self.orders = None;
        self.pace.over.store(true, Ordering::Relaxed);
        self.wake();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that prepares segments panicked");
        }
    }
}

/// Largest size of a new segment, in bytes, when `room` bytes are free: what else is on a nearly full disk needs room,
/// too.
fn fair_share(room: u64) -> u64 {
    (room / 8).max(FIRST_CAPACITY)
}

/// Removed files whose space is still being freed, and the bytes that each still has.
#[derive(Default)]
struct Leaving(Vec<(Arc<SegmentFile>, u64)>);

impl Leaving {
    fn add(&mut self, file: Arc<SegmentFile>) {
        let size = file.capacity;
        self.0.push((file, size));
    }

    /// Frees one piece after the other until the next order arrives. `None` when the storage is being closed: then the
    /// files are dropped, which frees the rest at once.
    fn until_next(&mut self, queue: &Receiver<Order>, room: impl Fn() -> u64) -> Option<Order> {
        let mut pause = PAUSE;
        while !self.0.is_empty() {
            match queue.recv_timeout(pause) {
                Ok(order) => return Some(order),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => {
                    let room = room();
                    self.make_room(room);
                    self.give_back(self.piece(room));
                    pause = self.pause(room);
                }
            }
        }
        queue.recv().ok()
    }

    /// Frees a whole file at once if only `room` bytes are free and that is little: a full disk is worse than a slow
    /// one.
    fn make_room(&mut self, room: u64) {
        /// There is enough room if this many times the size of the file is free.
        const PLENTY: u64 = 4;
        if let Some((_, size)) = self.0.last_mut().filter(|(_, size)| room / PLENTY < *size) {
            let whole = *size;
            self.give_back(whole);
        }
    }

    /// What is waiting, as a multiple of what is much when `room` bytes are free. Others may be refused for lack of it.
    fn urgency(&self, room: u64) -> f64 {
        let waiting: u64 = self.0.iter().map(|(_, size)| size).sum();
        waiting as f64 / (room / 16).clamp(1, MUCH) as f64
    }

    /// Bytes to free next.
    fn piece(&self, room: u64) -> u64 {
        if self.urgency(room) > 1.0 { LARGE_PIECE } else { PIECE }
    }

    /// The less is waiting, the fewer syncs have to meet a piece in a second.
    fn pause(&self, room: u64) -> Duration {
        PAUSE.div_f64(self.urgency(room).clamp(PAUSE.div_duration_f64(LONGEST_PAUSE), 1.0))
    }

    /// Frees `piece` bytes of a file.
    fn give_back(&mut self, piece: u64) {
        let Some((file, size)) = self.0.last_mut() else { return };
        *size = size.saturating_sub(piece);
        let cut = file.cut(*size);
        if let Err(error) = &cut {
            tracing::debug!(path = %file.path().display(), %error, "removed in one piece");
        }
        if *size == 0 || cut.is_err() {
            self.0.pop();
        }
    }
}

fn run(
    dir: &Path,
    most: usize,
    queue: &Receiver<Order>,
    ready: &Sender<Result<SegmentFile, StorageError>>,
    pace: &FillControl,
) {
    // Obsolete files. They are reused and removed in the order of their numbers, so that there is no gap between the
    // segments on the disk at any time.
    let mut pool: VecDeque<Arc<SegmentFile>> = VecDeque::new();
    let mut leaving = Leaving::default();
    while let Some(order) = leaving.until_next(queue, || room(dir)) {
        match order {
            Order::Retired(file) => {
                pool.push_back(file);
                while pool.len() > most
                    && let Some(file) = pool.pop_front()
                {
                    if let Err(error) = file.remove() {
                        // Later files must stay as well, or there would be a gap. The next retired segment is an
                        // occasion to try again.
                        tracing::warn!(path = %file.path().display(), %error, "cannot remove a segment");
                        pool.push_front(file);
                        break;
                    }
                    // So that the files vanish in this order after a power failure, too.
                    if let Err(error) = sync_dir(dir) {
                        tracing::warn!(dir = %dir.display(), %error, "cannot sync the directory of the segments");
                        // After a power failure the file may have its name again, and must be whole then: do not free
                        // its space.
                        continue;
                    }
                    leaving.add(file);
                }
            }
            Order::Prepare { number, capacity } => {
                leaving.make_room(room(dir));
                let capacity = capacity.min(fair_share(room(dir)));
                let made = match pool.pop_front() {
                    Some(file) => match file.rename(dir, number) {
                        Ok(mut file) => {
                            if let Err(error) = file.extend(capacity, |took| pace.rest(took))
                                && !pace.over.load(Ordering::Relaxed)
                            {
                                tracing::warn!(path = %file.path().display(), %error, "cannot enlarge a segment; it is used as it is");
                            }
                            Ok(file)
                        }
                        Err(error) => {
                            if file.path().exists() {
                                pool.push_front(file);
                            }
                            Err(error)
                        }
                    },
                    None => SegmentFile::create(dir, number, capacity, |took| pace.rest(took)),
                };
                let made = made.map_err(|error| StorageError::engine("prepare a segment", error));
                if ready.send(made).is_err() {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use testkit::eventually_blocking;

    use super::super::file::list;
    use super::*;

    #[test]
    fn what_is_out_of_use_is_used_again_or_removed() {
        let dir = tempfile::tempdir().unwrap();
        let numbers = || list(dir.path()).unwrap().0;
        let spares = Spares::start(dir.path().to_owned(), 2).unwrap();
        for number in 1..=4 {
            spares.prepare(number, 4096, true);
        }
        let files: Vec<_> = (0..4).map(|_| Arc::new(spares.take().unwrap())).collect();
        assert_eq!(numbers(), [1, 2, 3, 4]);
        files[..3].iter().for_each(|file| spares.retired(file.clone()));
        spares.prepare(5, 8192, true);
        let next = spares.take().unwrap();
        assert_eq!((next.number, next.capacity), (5, 8192), "as large as it is to be");
        assert_eq!(numbers(), [3, 4, 5], "one was too many, the next has a new name");
        // Without the directory no file can be made, and `take` reports it.
        drop(dir);
        spares.prepare(6, 4096, true);
        assert!(spares.take().is_err());
    }

    /// Otherwise all syncs would wait until the disk has discarded a whole segment.
    #[test]
    fn what_is_removed_is_given_back_in_pieces() {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(SegmentFile::create(dir.path(), 1, 2 * PIECE + 4096, |_| Fill::On).unwrap());
        let (orders, queue) = channel();
        let mut leaving = Leaving::default();
        leaving.add(file.clone());
        orders.send(Order::Retired(file.clone())).unwrap();
        let plenty = || u64::MAX;
        assert!(leaving.until_next(&queue, plenty).is_some(), "what is ordered comes first");
        let mut size = file.capacity;
        while !leaving.0.is_empty() {
            assert_eq!(file.size(), size);
            leaving.give_back(PIECE);
            size = size.saturating_sub(PIECE);
        }
        assert_eq!(file.size(), 0);
        (0..2).for_each(|_| leaving.add(file.clone()));
        leaving.make_room(4 * file.capacity);
        assert_eq!(leaving.0.len(), 2, "that is plenty");
        leaving.make_room(file.capacity);
        assert_eq!(leaving.0.len(), 1, "a full disk is worse than a slow one");
        leaving.make_room(file.capacity);
        drop(orders);
        assert!(leaving.until_next(&queue, plenty).is_none());
    }

    #[test]
    fn pieces_are_large_while_much_is_waiting_or_room_is_scarce() {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(SegmentFile::create(dir.path(), 1, PIECE, |_| Fill::Allocate).unwrap());
        let mut leaving = Leaving::default();
        (0..MUCH / PIECE).for_each(|_| leaving.add(file.clone()));
        assert_eq!([16 * MUCH, 15 * MUCH].map(|room| leaving.piece(room)), [PIECE, LARGE_PIECE]);
        leaving.add(file);
        assert_eq!(leaving.piece(u64::MAX), LARGE_PIECE);
    }

    #[test]
    fn the_less_is_waiting_and_the_more_room_there_is_the_longer_are_the_pauses() {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(SegmentFile::create(dir.path(), 1, 4096, |_| Fill::Allocate).unwrap());
        let millis = |(waiting, room)| (Leaving(vec![(file.clone(), waiting)]).pause(room).as_micros() + 500) / 1000;
        let cases = [(0, u64::MAX), (MUCH / 4, u64::MAX), (MUCH / 4, 8 * MUCH), (2 * MUCH, u64::MAX), (1, 0)];
        assert_eq!(cases.map(millis), [100, 40, 20, 10, 10]);
    }

    /// A slow machine only makes the pause longer.
    #[test]
    fn a_small_file_is_freed_with_the_longest_pauses() {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(SegmentFile::create(dir.path(), 1, 2 * PIECE, |_| Fill::Allocate).unwrap());
        let (mut leaving, (orders, queue)) = (Leaving::default(), channel());
        leaving.add(file.clone());
        let begin = std::time::Instant::now();
        // An order ends the call after the second piece.
        let room = || {
            if file.size() == PIECE {
                orders.send(Order::Retired(file.clone())).unwrap();
            }
            u64::MAX
        };
        leaving.until_next(&queue, room);
        assert!(file.size() == 0 && begin.elapsed() >= LONGEST_PAUSE);
    }

    #[test]
    fn the_room_decides_how_much_is_freed_between_two_pauses() {
        const SIZE: u64 = 2 * LARGE_PIECE;
        let dir = tempfile::tempdir().unwrap();
        for (number, room, piece) in [(1, u64::MAX, PIECE), (2, 8 * SIZE, LARGE_PIECE)] {
            let file = Arc::new(SegmentFile::create(dir.path(), number, SIZE, |_| Fill::Allocate).unwrap());
            let (mut leaving, (orders, queue)) = (Leaving::default(), channel());
            leaving.add(file.clone());
            // The order ends the call after the first piece.
            leaving.until_next(&queue, || orders.send(Order::Retired(file.clone())).map(|()| room).unwrap());
            assert_eq!(file.size(), SIZE - piece);
        }
    }

    #[test]
    fn what_is_out_of_use_is_given_back_though_somebody_still_holds_it() {
        let dir = tempfile::tempdir().unwrap();
        let spares = Spares::start(dir.path().to_owned(), 0).unwrap();
        spares.prepare(1, 2 * PIECE + 4096, true);
        let file = Arc::new(spares.take().unwrap());
        spares.retired(file.clone());
        eventually_blocking("the file is empty", || file.size() == 0);
        assert_eq!(list(dir.path()).unwrap().0, [] as [u64; 0]);
    }

    /// If the directory could not be synced, a removed file may have its name again after a power failure, and must be
    /// whole then.
    #[test]
    fn what_was_perhaps_not_removed_is_not_cut_off() {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(SegmentFile::create(dir.path(), 1, 2 * PIECE, |_| Fill::On).unwrap());
        // This directory does not exist, so it cannot be synced.
        let spares = Spares::start(dir.path().join("gone"), 0).unwrap();
        spares.retired(file.clone());
        eventually_blocking("the file is removed", || !file.path().exists());
        std::thread::sleep(20 * PAUSE);
        assert_eq!(file.size(), 2 * PIECE);
    }

    /// A disk that has become full has no room for a larger one.
    #[test]
    fn a_segment_that_cannot_be_enlarged_is_used_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let spares = Spares::start(dir.path().to_owned(), 1).unwrap();
        spares.prepare(1, 4096, true);
        spares.retired(Arc::new(spares.take().unwrap()));
        // Makes the enlargement fail.
        spares.pace.over.store(true, Ordering::Relaxed);
        spares.prepare(2, 8192, true);
        let next = spares.take().unwrap();
        assert_eq!((next.number, next.capacity), (2, 4096));
    }

    /// With a small one the writer would soon wait again, and small ones are not worth keeping for reuse.
    #[test]
    fn who_waits_for_a_segment_gets_a_whole_one() {
        let dir = tempfile::tempdir().unwrap();
        let spares = Spares::start(dir.path().to_owned(), 1).unwrap();
        spares.prepare(1, 16 << 20, true);
        assert_eq!(spares.take().unwrap().size(), 16 << 20);
        assert!(!spares.fills(), "nobody waits for zeros");
    }
}
