//! The limits that the operating system sets for a process that opens a data directory.

use std::sync::RwLock;
use std::thread;

use anyhow::{Context as _, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Threads that the process must be able to start: those that RocksDB has while it opens its files, and those of a node.
const THREADS: usize = 40;

/// Raises the limit of open files as far as allowed. The usual limit of 1024 is too low for a large store.
pub(super) fn raise_for_files() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%error, ?current, "cannot raise the limit of open files");
    }
}

/// Tries whether [`THREADS`] can run at a time. RocksDB aborts the process, or hangs, if it cannot start one.
pub(super) fn check_threads() -> Result<()> {
    let gate = RwLock::new(());
    thread::scope(|scope| {
        let closed = gate.write();
        let start = |started| {
            thread::Builder::new().spawn_scoped(scope, || drop(gate.read())).with_context(|| {
                format!(
                    "{THREADS} more threads are needed, but only {started} can be started: raise `ulimit -u`, systemd's \
                     `TasksMax`, or the container's limit of processes"
                )
            })
        };
        let threads: Vec<_> = (0..THREADS).map(start).collect::<Result<_>>()?;
        drop(closed);
        // The scope alone does not wait until they are gone.
        threads.into_iter().for_each(|thread| drop(thread.join()));
        Ok(())
    })
}
