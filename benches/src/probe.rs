//! What the operating system and the nodes themselves count: CPU time, memory, syncs, bytes.

use std::collections::BTreeMap;

use procfs::process::{Process, Status};
use procfs::{CurrentSI as _, KernelStats};
use raft_core::NodeId;
use raft_node::client::protocol::NodeStatus;

/// Names of counters in a node's status.
mod counter {
    /// Synced batches of the log.
    pub(super) const SYNCS: &str = "log.syncs";
    /// Bytes handed to the log's write-ahead log.
    pub(super) const LOG_BYTES: &str = "log.bytes_written";
    /// UDP payload sent, to peers and clients.
    pub(super) const UDP_BYTES: &str = "net.udp_bytes_sent";
    /// System calls that sent UDP datagrams.
    pub(super) const UDP_SENDS: &str = "net.udp_sends";
}

/// CPU time of processes and of the machine at one moment, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Cpu {
    /// All nodes together, user and system; `None` when one of them cannot be looked at.
    pub(crate) nodes: Option<f64>,
    /// Nodes of other clusters of the same run, which wait for their turn.
    pub(crate) waiting: f64,
    /// This process.
    pub(crate) loader: Option<f64>,
    /// All that the machine did, idle time left out.
    pub(crate) machine: Option<f64>,
    /// What the host of a virtual machine gave to others though there was something to do ("steal").
    pub(crate) stolen: Option<f64>,
}

impl Cpu {
    /// Reads the CPU time of the processes `pids`, of this process, and of the machine.
    pub(crate) fn read(pids: &[u32]) -> Self {
        let machine = Ticks::read();
        Cpu {
            nodes: pids.iter().map(|pid| cpu_time(*pid)).sum(),
            waiting: 0.0,
            loader: cpu_time(std::process::id()),
            machine: machine.map(|ticks| ticks.busy as f64 * tick()),
            stolen: machine.map(|ticks| ticks.stolen as f64 * tick()),
        }
    }

    /// Adds the CPU time of `pids`, the processes of waiting clusters. A process that has ended uses nothing more.
    pub(crate) fn with_waiting(self, pids: &[u32]) -> Self {
        Cpu { waiting: pids.iter().filter_map(|pid| cpu_time(*pid)).sum(), ..self }
    }

    /// What was used since `earlier`.
    pub(crate) fn since(&self, earlier: &Cpu) -> Cpu {
        let difference = |now: Option<f64>, then: Option<f64>| Some(now? - then?);
        Cpu {
            nodes: difference(self.nodes, earlier.nodes),
            waiting: (self.waiting - earlier.waiting).max(0.0),
            loader: difference(self.loader, earlier.loader),
            machine: difference(self.machine, earlier.machine),
            stolen: difference(self.stolen, earlier.stolen),
        }
    }

    /// CPU time of other programs and of the host: neither that of this process nor of a node of any cluster in the
    /// run.
    pub(crate) fn others(&self) -> Option<f64> {
        Some((self.machine? - self.nodes? - self.waiting - self.loader?).max(0.0) + self.stolen?.max(0.0))
    }
}

/// The process with this id, if it exists.
fn process(pid: u32) -> Option<Process> {
    Process::new(pid.try_into().ok()?).ok()
}

/// CPU time of a process so far, in microseconds.
fn cpu_time(pid: u32) -> Option<f64> {
    let stat = process(pid)?.stat().ok()?;
    Some((stat.utime + stat.stime) as f64 * tick())
}

/// Microseconds of a clock tick.
fn tick() -> f64 {
    1e6 / procfs::ticks_per_second() as f64
}

/// Time of all processors of the machine since it started, in clock ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticks {
    pub(crate) busy: u64,
    /// What the host of a virtual machine gave to others.
    pub(crate) stolen: u64,
    /// Busy, stolen and idle.
    pub(crate) all: u64,
}

impl Ticks {
    /// `None` if the kernel does not tell.
    pub(crate) fn read() -> Option<Self> {
        let time = KernelStats::current().ok()?.total;
        let busy = time.user + time.nice + time.system + time.irq.unwrap_or(0) + time.softirq.unwrap_or(0);
        let stolen = time.steal.unwrap_or(0);
        Some(Ticks { busy, stolen, all: busy + stolen + time.idle + time.iowait.unwrap_or(0) })
    }
}

/// Memory of the nodes in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    /// Resident now.
    pub(crate) resident: Option<u64>,
    /// Resident memory without pages of files. A file that is mapped into memory counts as resident, one that is read
    /// does not.
    pub(crate) anonymous: Option<u64>,
}

impl Memory {
    /// Sums over the processes `pids`.
    pub(crate) fn read(pids: &[u32]) -> Self {
        let all: Option<Vec<Status>> = pids.iter().map(|pid| process(*pid)?.status().ok()).collect();
        let sum = |kib: fn(&Status) -> Option<u64>| Some(all.as_ref()?.iter().map(kib).sum::<Option<u64>>()? << 10);
        Memory { resident: sum(|one| one.vmrss), anonymous: sum(|one| one.rssanon) }
    }
}

/// Bytes that the processes `pids` caused to be written to disks, all files included.
pub(crate) fn disk_bytes(pids: &[u32]) -> Option<u64> {
    pids.iter().map(|pid| Some(process(*pid)?.io().ok()?.write_bytes)).sum()
}

/// Bytes that the processes `pids` caused to be read from disks: what the page cache did not have.
pub(crate) fn disk_bytes_read(pids: &[u32]) -> Option<u64> {
    pids.iter().map(|pid| Some(process(*pid)?.io().ok()?.read_bytes)).sum()
}

/// Counters of all nodes together; `None` when a node does not have one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    /// Synced batches of the log.
    pub(crate) syncs: Option<u64>,
    /// Bytes of log records.
    pub(crate) log_bytes: Option<u64>,
    /// UDP payload sent.
    pub(crate) udp_bytes: Option<u64>,
    /// Payload sent between nodes, where a node counts that by itself.
    pub(crate) peer_bytes: Option<u64>,
    /// System calls that sent UDP datagrams.
    pub(crate) udp_sends: Option<u64>,
    /// Bytes written to disks, of whatever file.
    pub(crate) disk_bytes: Option<u64>,
}

impl Counters {
    /// Sums over all nodes.
    pub(crate) fn read(status: &BTreeMap<NodeId, NodeStatus>, pids: &[u32]) -> Self {
        let sum = |name: &str| status.values().map(|node| node.metrics.get(name).copied()).sum();
        Counters {
            syncs: sum(counter::SYNCS),
            log_bytes: sum(counter::LOG_BYTES),
            udp_bytes: sum(counter::UDP_BYTES),
            peer_bytes: None,
            udp_sends: sum(counter::UDP_SENDS),
            disk_bytes: disk_bytes(pids),
        }
    }

    /// What was counted since `earlier`. A counter that went back belongs to a process that was restarted.
    pub(crate) fn since(&self, earlier: &Counters) -> Counters {
        let difference = |now: Option<u64>, then: Option<u64>| now?.checked_sub(then?);
        Counters {
            syncs: difference(self.syncs, earlier.syncs),
            log_bytes: difference(self.log_bytes, earlier.log_bytes),
            udp_bytes: difference(self.udp_bytes, earlier.udp_bytes),
            peer_bytes: difference(self.peer_bytes, earlier.peer_bytes),
            udp_sends: difference(self.udp_sends, earlier.udp_sends),
            disk_bytes: difference(self.disk_bytes, earlier.disk_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_waits_is_no_other_program() {
        let before = Cpu { nodes: Some(5.0), waiting: 7.0, loader: Some(1.0), machine: Some(20.0), stolen: Some(0.0) };
        let after =
            Cpu { nodes: Some(35.0), waiting: 47.0, loader: Some(21.0), machine: Some(120.0), stolen: Some(2.0) };
        assert_eq!(after.since(&before).others(), Some(12.0));
        // The processes of the waiting cluster have ended.
        assert_eq!(Cpu { waiting: 0.0, ..after }.since(&before).others(), Some(52.0));
    }

    #[test]
    fn this_process_can_be_looked_at() {
        let own = std::process::id();
        let (before, begin, mut turns) = (Cpu::read(&[own]), std::time::Instant::now(), 0u64);
        // On a shared machine this may take a while.
        let used = loop {
            (0..1_000_000).for_each(|_| turns += std::hint::black_box(1));
            let used = Cpu::read(&[own]).since(&before);
            if used.nodes.is_none_or(|micros| micros >= 10_000.0) || begin.elapsed().as_secs() >= 30 {
                break used;
            }
        };
        assert!(turns > 0 && used.nodes.is_some_and(|micros| micros >= 10_000.0), "{used:?}");
        assert!(Memory::read(&[own]).resident.is_some_and(|bytes| bytes > 100_000));
        assert_eq!(Cpu::read(&[u32::MAX]).nodes, None);
    }

    #[test]
    fn a_counter_that_one_node_lacks_is_unknown() {
        let (now, then) = (Counters { syncs: Some(7), ..Counters::default() }, Counters::default());
        assert_eq!(now.since(&then).syncs, None);
        let then = Counters { syncs: Some(9), ..Counters::default() };
        assert_eq!(now.since(&then).syncs, None, "a restarted process");
        let then = Counters { syncs: Some(3), ..Counters::default() };
        assert_eq!(now.since(&then).syncs, Some(4));
    }
}
