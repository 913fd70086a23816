//! How the files that the process may open are divided.

/// Files that a node needs whatever the limit: its threads' pollers, listeners, locks, snapshots and dialled tunnels.
const OWN: usize = 64;
/// A process that may open so many files needs no limit for the store: they hold hundreds of gigabytes even if most
/// are tiny blob files.
const PLENTY: usize = 1 << 19;

/// The most files that each part of a node keeps open.
///
/// An eighth of the limit is left for the log, which `raft-storage` takes by itself, and a sixteenth for files that are
/// open only for a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFiles {
    /// The limit of the process.
    pub limit: usize,
    /// For the store's database. `None`: as many as it has.
    pub store: Option<usize>,
    /// Connections at all ports for metrics together.
    pub metrics: usize,
    /// Connections of the TCP fallback whose caller is not known yet. Those of peers count only until then.
    pub strangers: usize,
    /// Native clients that use the TCP fallback.
    pub native_clients: usize,
    /// Connections at the port of etcd's API.
    pub etcd_clients: usize,
}

impl OpenFiles {
    /// The budget for the present limit of this process.
    pub fn of_process() -> Self {
        #[cfg(unix)]
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        #[cfg(not(unix))]
        let limit: Option<u64> = None;
        Self::within(limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX)))
    }

    fn within(limit: usize) -> Self {
        let store = limit / 4;
        let for_ports = (limit - store - limit / 8 - limit / 16).saturating_sub(OWN);
        let metrics = (for_ports / 16).clamp(4, 256);
        let strangers = (for_ports / 16).clamp(4, 256);
        let native_clients = (for_ports / 8).max(4);
        let etcd_clients = for_ports.saturating_sub(metrics + strangers + native_clients).max(4);
        OpenFiles { limit, store: (limit < PLENTY).then_some(store), metrics, strangers, native_clients, etcd_clients }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_leave_files_for_log_and_store() {
        for limit in [256, 1024, 4096, 40_000, PLENTY, usize::MAX] {
            let files = OpenFiles::within(limit);
            let ports = files.metrics + files.strangers + files.native_clients + files.etcd_clients;
            assert!(ports + files.store.unwrap_or(limit / 4) + limit / 8 + OWN < limit, "{files:?}");
        }
        assert_eq!(OpenFiles::within(1024).etcd_clients, 384);
        assert!(OpenFiles::within(20_000).etcd_clients >= 8192, "the default of `etcd.max_connections`");
        assert_eq!(OpenFiles::within(0).etcd_clients, 4);
    }
}
