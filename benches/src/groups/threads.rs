//! The processor time of a node process, by the kind of its threads.

use anyhow::Result;
use procfs::process::Process;

/// The name of the threads of the Tokio runtime, on which the clients and the typed layer's tasks run.
pub(crate) const APPLICATION: &str = "application";

/// The title of each kind, and the beginning of its threads' names. The last kind takes all other threads.
pub(crate) const KINDS: [(&str, &str); 5] = [
    ("event loop", "raft-node-"),
    ("log writer", "raft-writer"),
    ("appliers", "raft-applier"),
    ("clients' runtime", APPLICATION),
    ("other threads", ""),
];

/// Milliseconds for each of the [`KINDS`], of the threads that still run.
pub(crate) fn times() -> Result<Vec<u64>> {
    let mut times = vec![0; KINDS.len()];
    // A thread may end while it is being read.
    for stat in Process::myself()?.tasks()?.flatten().filter_map(|task| task.stat().ok()) {
        if let Some(kind) = KINDS.iter().position(|(_, name)| stat.comm.starts_with(name)) {
            times[kind] += (stat.utime + stat.stime) * 1000 / procfs::ticks_per_second();
        }
    }
    Ok(times)
}
