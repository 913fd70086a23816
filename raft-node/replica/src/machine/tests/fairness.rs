//! A read that waits for the application is served next.

use std::sync::mpsc;
use std::thread::{self, Scope, ScopedJoinHandle};

use testkit::eventually_blocking;

use super::*;

/// With an unfair lock, the waiting thread still comes first now and then.
const TRIALS: usize = 30;

/// Spawns a thread, and returns once that sleeps: it waits for a lock then.
fn spawn_waiting<'scope, T: Send + 'scope>(
    threads: &'scope Scope<'scope, '_>,
    wait: impl FnOnce() -> T + Send + 'scope,
) -> ScopedJoinHandle<'scope, T> {
    let (sender, receiver) = mpsc::channel();
    let waiting = threads.spawn(move || {
        sender.send(std::fs::canonicalize("/proc/thread-self/stat").unwrap()).unwrap();
        wait()
    });
    let stat = receiver.recv().unwrap();
    let sleeps = || {
        thread::sleep(Duration::from_millis(1));
        std::fs::read_to_string(&stat).unwrap().contains(") S ")
    };
    // More than once, since a thread may also sleep for a moment in the allocator.
    eventually_blocking("the thread sleeps", || (0..3).all(|_| sleeps()));
    waiting
}

#[test]
fn no_transaction_passes_a_waiting_read() {
    let log = history(&mut StdRng::seed_from_u64(0)).log;
    for _ in 0..TRIALS {
        let disk = Arc::<Mutex<Disk>>::default();
        let mut machine = open::<1>(&disk).unwrap();
        let state = machine.state.clone();
        let transactions = || (1..=log.len()).for_each(|end| drop(apply(&mut machine, &log, end).unwrap()));
        let read = || {
            let _state = state.read();
            disk.lock().unsynced.len()
        };
        let busy_disk = disk.lock();
        let commits = busy_disk.unsynced.len();
        thread::scope(|threads| {
            spawn_waiting(threads, transactions);
            let read = spawn_waiting(threads, read);
            drop(busy_disk);
            assert_eq!(read.join().unwrap(), commits + 1);
        });
    }
}

#[test]
fn no_read_passes_a_waiting_read() {
    for _ in 0..TRIALS {
        let app = OnDisk::new(Journal::<1> { disk: Arc::default(), transaction: None }, None);
        let order = Mutex::new(Vec::new());
        thread::scope(|threads| {
            app.read(|_| spawn_waiting(threads, || app.read(|_| order.lock().push("waiting"))));
            app.read(|_| order.lock().push("later"));
        });
        assert_eq!(order.into_inner(), ["waiting", "later"]);
    }
}
