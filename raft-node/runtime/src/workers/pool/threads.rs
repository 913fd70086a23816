//! The threads of a pool. They take turns of those [members](Member) that have work, in the order in which that has come.
//!
//! A turn lasts as long as its state machine takes. If all threads are stuck in turns while other members wait, a
//! watcher starts one more thread, which ends when it is no longer needed.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{self, Builder, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::member::{After, Member};

/// Interval at which a state machine is polled: whether its state has become durable, or a snapshot can be cut.
const POLL: Duration = Duration::from_millis(5);
/// The threads are stuck if members wait, and no turn begins for this long.
const STUCK_AFTER: Duration = Duration::from_millis(10);
/// Most threads beside the regular ones, and how long each of them waits for work before it ends.
const MAX_EXTRA_THREADS: usize = 256;
const EXTRA_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps the threads running. When it is dropped, they finish what is queued, and end.
pub(super) struct Threads(Arc<PoolShared>);

#[derive(Default)]
struct PoolShared {
    state: Mutex<ThreadsState>,
    has_work: Condvar,
    needs_watcher: Condvar,
}

#[derive(Default)]
struct ThreadsState {
    /// Members that wait for their turn.
    ready: VecDeque<Arc<Member>>,
    /// Members that get a turn at this time, even without work.
    polled: VecDeque<(Instant, Arc<Member>)>,
    /// How many turns have begun.
    turns: u64,
    /// How many threads wait for work.
    idle: usize,
    extra: usize,
    is_watched: bool,
    is_closed: bool,
    /// A turn has panicked outside of its state machine.
    is_broken: bool,
}

impl ThreadsState {
    fn has_waiting(&self) -> bool {
        !self.ready.is_empty() || !self.is_closed && !self.polled.is_empty()
    }

    fn queue_due_polls(&mut self) {
        if self.is_closed {
            self.polled.clear();
        }
        while let Some((_, member)) = self.polled.pop_front_if(|(due, _)| *due <= Instant::now()) {
            if member.poll() {
                self.ready.push_back(member);
            }
        }
    }
}

impl Threads {
    /// Starts so many regular threads, at least one, and the watcher.
    pub(super) fn spawn(regular: usize) -> io::Result<(Self, Vec<JoinHandle<()>>)> {
        let threads = Threads(Arc::default());
        let watched = threads.0.clone();
        let mut handles = vec![Builder::new().name("raft-watcher".into()).spawn(move || watched.watch())?];
        for _ in 0..regular.max(1) {
            let shared = threads.0.clone();
            handles.push(applier_thread().spawn(move || shared.work(None))?);
        }
        Ok((threads, handles))
    }

    /// Gives each of these members a turn. `false` if the pool is broken.
    pub(super) fn queue(&self, members: impl IntoIterator<Item = Arc<Member>>) -> bool {
        let mut state = self.0.state.lock();
        state.ready.extend(members);
        self.0.find_thread(&mut state);
        !state.is_broken
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.has_work.notify_all();
        self.0.needs_watcher.notify_all();
    }
}

fn applier_thread() -> Builder {
    Builder::new().name("raft-applier".into())
}

impl PoolShared {
    /// If members wait, wakes a thread for them, or else the watcher. A thread that is woken does the same for the rest.
    fn find_thread(&self, state: &mut ThreadsState) {
        if !state.has_waiting() {
            return;
        }
        if state.idle > 0 {
            self.has_work.notify_one();
        } else if !std::mem::replace(&mut state.is_watched, true) {
            self.needs_watcher.notify_one();
        }
    }

    /// The loop of a thread. It ends with the pool, or when it has had no turn for the `idle_timeout`.
    fn work(&self, idle_timeout: Option<Duration>) {
        let mut state = self.state.lock();
        while let Some(member) = self.next(&mut state, idle_timeout) {
            state.turns += 1;
            self.find_thread(&mut state);
            let turn = MutexGuard::unlocked(&mut state, || catch_unwind(AssertUnwindSafe(|| member.take_turn())));
            state.is_broken |= turn.is_err();
            // The member's end must still be reached after a panic.
            let After { is_ready, is_polled } = turn.unwrap_or_else(|_| member.end_turn(false, false));
            if is_polled {
                state.polled.push_back((Instant::now() + POLL, member.clone()));
            }
            if is_ready {
                state.ready.push_back(member);
            }
        }
        state.extra -= usize::from(idle_timeout.is_some());
        self.find_thread(&mut state);
    }

    fn next(&self, state: &mut MutexGuard<'_, ThreadsState>, idle_timeout: Option<Duration>) -> Option<Arc<Member>> {
        let end = idle_timeout.map(|timeout| Instant::now() + timeout);
        loop {
            state.queue_due_polls();
            if let Some(member) = state.ready.pop_front() {
                return Some(member);
            }
            // An extra thread is not needed beside an idle one.
            if state.is_closed || end.is_some_and(|end| state.idle > 0 || end <= Instant::now()) {
                return None;
            }
            state.idle += 1;
            match state.polled.front().map(|(due, _)| *due).into_iter().chain(end).min() {
                Some(due) => _ = self.has_work.wait_until(state, due),
                None => self.has_work.wait(state),
            }
            state.idle -= 1;
        }
    }

    /// The loop of the watcher. It sleeps while no member waits, and returns when the extra threads have ended.
    fn watch(&self) {
        thread::scope(|scope| {
            let mut state = self.state.lock();
            while !state.is_closed || state.has_waiting() {
                state.is_watched = state.has_waiting() && (state.idle == 0 || state.is_closed);
                if !state.is_watched {
                    self.needs_watcher.wait(&mut state);
                    continue;
                }
                let turns = state.turns;
                MutexGuard::unlocked(&mut state, || thread::sleep(STUCK_AFTER));
                if state.turns != turns || state.idle > 0 {
                    continue;
                }
                state.queue_due_polls();
                if !state.ready.is_empty() && state.extra < MAX_EXTRA_THREADS {
                    match applier_thread().spawn_scoped(scope, || self.work(Some(EXTRA_IDLE_TIMEOUT))) {
                        Ok(_) => state.extra += 1,
                        Err(error) => {
                            tracing::debug!(%error, "no further thread: groups wait for a slow state machine");
                        }
                    }
                }
            }
        });
    }
}
