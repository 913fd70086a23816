//! Writes snapshots to files, on threads of its own, while the state machines go on.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{Builder, JoinHandle};

use parking_lot::Mutex;
use raft_core::SnapshotMeta;
use raft_node_api::{Cut, Stager};

use super::directory::Directory;
use super::event::{Events, SnapshotEvent};
use super::file::FileWriter;
use super::source::PANICKED;
use crate::base::error::SnapshotError;
use crate::base::metrics::{SnapshotMetrics, count};
use crate::base::threads::cancel::CallOff;
use crate::base::threads::liveness::Presence;

/// An order for a snapshot file. It can be cancelled until a keeper thread begins with it.
#[derive(Clone)]
pub(crate) struct SnapshotOrder(Arc<Mutex<Option<Make>>>);

/// A snapshot file to be written: a view of the state, its last entry and members, and where it goes.
pub(crate) struct Make {
    pub(crate) cut: Box<dyn Cut>,
    pub(crate) meta: SnapshotMeta,
    pub(crate) to: Shelf,
    /// Cancels the writing when the group is stopped: the log still has all entries that are in the state.
    pub(crate) call_off: CallOff,
}

impl SnapshotOrder {
    pub(crate) fn new(make: Make) -> Self {
        SnapshotOrder(Arc::new(Mutex::new(Some(make))))
    }

    /// Cancels the order, because the group is being stopped. It may still be queued behind a large file of another
    /// group.
    pub(crate) fn call_off(&self) {
        drop(self.take());
    }

    fn take(&self) -> Option<Make> {
        self.0.lock().take()
    }
}

/// Where a group's snapshots are kept, and which callback and metrics hear of them.
#[derive(Clone, Debug)]
pub(crate) struct Shelf {
    pub(crate) directory: Option<Arc<Directory>>,
    pub(crate) events: Events,
    pub(crate) metrics: Arc<SnapshotMetrics>,
    /// Stages a snapshot while it is still arriving; `None` if the state machine cannot do that.
    pub(crate) stager: Option<Arc<dyn Stager>>,
    /// Keeps the group from counting as stopped while one of its files is being written or read. Declared last, so that
    /// it is dropped last.
    pub(crate) presence: Presence,
}

/// Number of keeper threads, and so of groups whose files are written at the same time. A file of gigabytes takes
/// minutes, and the other groups must not wait for it.
const AT_A_TIME: usize = 4;

/// Starts the keeper threads. They end when all senders are dropped and all orders are carried out.
pub(crate) fn spawn() -> std::io::Result<(Sender<SnapshotOrder>, Vec<JoinHandle<()>>)> {
    let (sender, orders) = channel::<SnapshotOrder>();
    let orders = Arc::new(Mutex::new(orders));
    let start = |_| {
        let orders = orders.clone();
        Builder::new().name("raft-snapshots".into()).spawn(move || run(&orders))
    };
    let threads = (0..AT_A_TIME).map(start).collect::<std::io::Result<_>>()?;
    Ok((sender, threads))
}

fn run(orders: &Mutex<Receiver<SnapshotOrder>>) {
    crate::base::threads::background::yield_to_others();
    // One idle thread waits for the next order while it holds the lock; the other idle threads wait for the lock.
    while let Ok(order) = { orders.lock().recv() } {
        let Some(make) = order.take() else { continue };
        let (presence, events) = (make.to.presence.clone(), make.to.events.clone());
        // A state machine that panics must not end this thread, which also writes the snapshots of other groups.
        if catch_unwind(AssertUnwindSafe(|| make.carry_out())).is_err() {
            tracing::error!("{PANICKED}");
            events.send(SnapshotEvent::Made(Err(SnapshotError::Failed(PANICKED.to_owned()))));
        }
        drop(presence);
    }
}

impl Make {
    fn carry_out(self) {
        let Make { cut, meta, to: Shelf { directory, events, metrics, .. }, call_off, .. } = self;
        let Some(directory) = directory else {
            return events.send(SnapshotEvent::Made(Err(SnapshotError::Unsupported)));
        };
        directory.remove_damaged(&call_off);
        let (last, begin) = (meta.last, std::time::Instant::now());
        let write = |file: &mut FileWriter| {
            // Followers that wait for this snapshot are sent the file while it grows.
            events.send(SnapshotEvent::Begun(file.growth.clone()));
            cut.write_to(&mut call_off.watch(file))
        };
        let made = directory.make(meta, write).map_err(|error| {
            tracing::warn!(%error, "no snapshot");
            SnapshotError::Failed(error.to_string())
        });
        if let Ok(stored) = &made {
            count(&metrics.made);
            let millis = begin.elapsed().as_millis() as u64;
            tracing::info!(group = %directory.group().name(), %last, bytes = stored.size, millis, "snapshot made");
        }
        // A compaction may follow.
        directory.measure_room();
        events.send(SnapshotEvent::Made(made));
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use raft_core::{GroupId, LogId, LogIndex, Membership, NodeId, Term};

    use super::*;

    struct State(bool);

    const LAST: LogIndex = LogIndex(AT_A_TIME as u64 + 2);

    impl Cut for State {
        fn write_to(self: Box<Self>, out: &mut dyn io::Write) -> io::Result<()> {
            assert!(self.0, "this machine is broken");
            out.write_all(b"state")
        }
    }

    #[test]
    fn a_state_machine_that_panics_does_not_keep_others_from_their_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let (sender, events) = Events::channel();
        let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
        let shelf = Shelf {
            directory: Some(directory),
            events: sender,
            metrics: Arc::default(),
            stager: None,
            presence: Presence::default(),
        };
        let (orders, threads) = spawn().unwrap();
        // More state machines that panic than there are threads, and then one that works.
        let all = (1..).map(LogIndex).take(AT_A_TIME + 2);
        for index in all {
            let last = LogId::new(Term(1), index);
            let meta = SnapshotMeta { last, membership: Membership::of_voters([NodeId(1)]) };
            let (to, call_off) = (shelf.clone(), CallOff::default());
            let cut = Box::new(State(index == LAST));
            orders.send(SnapshotOrder::new(Make { cut, meta, to, call_off })).unwrap();
        }
        drop(orders);
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let (mut made, mut failed, mut begun) = (Vec::new(), 0, 0);
        while let Ok(news) = events.try_recv() {
            match news {
                SnapshotEvent::Made(Ok(stored)) => made.push(stored.index()),
                SnapshotEvent::Made(Err(SnapshotError::Failed(_))) => failed += 1,
                SnapshotEvent::Begun(_) => begun += 1,
                _ => panic!("the loop was told something else"),
            }
        }
        assert_eq!((made, failed, begun), (vec![LAST], AT_A_TIME + 1, AT_A_TIME + 2));
    }
}
