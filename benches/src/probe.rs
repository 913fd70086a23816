//! What the operating system and the nodes themselves count: CPU time, memory, syncs, bytes.

use std::collections::BTreeMap;
use std::fs;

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
            nodes: pids.iter().map(|pid| process(&pid.to_string())).sum(),
            waiting: 0.0,
            loader: process("self"),
            machine: machine.map(|ticks| ticks.busy as f64 * tick()),
            stolen: machine.map(|ticks| ticks.stolen as f64 * tick()),
        }
    }

    /// Adds the CPU time of `pids`, the processes of waiting clusters. A process that has ended uses nothing more.
    pub(crate) fn with_waiting(self, pids: &[u32]) -> Self {
        Cpu { waiting: pids.iter().filter_map(|pid| process(&pid.to_string())).sum(), ..self }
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

/// CPU time of a process so far, in microseconds.
fn process(name: &str) -> Option<f64> {
    parse_process(&fs::read_to_string(format!("/proc/{name}/stat")).ok()?)
}

/// Microseconds of a clock tick of `/proc`.
#[cfg(unix)]
fn tick() -> f64 {
    1e6 / rustix::param::clock_ticks_per_second().max(1) as f64
}

#[cfg(not(unix))]
fn tick() -> f64 {
    1e4
}

/// utime and stime of `/proc/PID/stat`. The name of the program, in parentheses, may contain anything.
fn parse_process(stat: &str) -> Option<f64> {
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split(' ').skip(11);
    let mut next = || fields.next()?.parse::<u64>().ok();
    Some((next()? + next()?) as f64 * tick())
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
    /// Reads them from `/proc/stat`; `None` where there is none.
    pub(crate) fn read() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    /// The first line has user, nice, system, idle, iowait, irq, softirq, steal. Further fields are contained in these.
    fn parse(stat: &str) -> Option<Self> {
        let line = stat.lines().next()?.strip_prefix("cpu ")?;
        let fields: Vec<u64> = line.split_whitespace().take(8).map_while(|field| field.parse().ok()).collect();
        let busy = [0, 1, 2, 5, 6].into_iter().map(|at| fields.get(at)).sum::<Option<u64>>()?;
        // A machine that is not virtual may not have it.
        let stolen = fields.get(7).copied().unwrap_or(0);
        Some(Ticks { busy, stolen, all: fields.iter().sum() })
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
    /// The most that was ever resident, summed over nodes.
    pub(crate) peak: Option<u64>,
}

impl Memory {
    /// Sums over the processes `pids`.
    pub(crate) fn read(pids: &[u32]) -> Self {
        let texts: Option<Vec<String>> =
            pids.iter().map(|pid| fs::read_to_string(format!("/proc/{pid}/status")).ok()).collect();
        let sum = |key| texts.as_ref()?.iter().map(|text| parse_memory(text, key)).sum();
        Memory { resident: sum("VmRSS:"), anonymous: sum("RssAnon:"), peak: sum("VmHWM:") }
    }
}

fn parse_memory(status: &str, key: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(key))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1024)
}

/// Bytes that the processes `pids` caused to be written to disks, all files included.
pub(crate) fn disk_bytes(pids: &[u32]) -> Option<u64> {
    let of = |pid| {
        let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        text.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse::<u64>().ok()
    };
    pids.iter().map(of).sum()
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
    fn a_process_may_have_any_name() {
        let stat = "12 (a) b (c) S 1 12 12 0 -1 4194304 100 0 0 0 700 300 0 0 20 0 4 0 99 1000 20 18446744073709551615";
        assert_eq!(parse_process(stat), Some(1000.0 * tick()));
        assert_eq!(parse_process("12 (short) S 1 2"), None);
    }

    #[test]
    fn idle_time_is_not_work() {
        let stat = "cpu  100 10 50 9999 7777 3 2 55 70 0\ncpu0 1 1 1 1\n";
        assert_eq!(Ticks::parse(stat), Some(Ticks { busy: 165, stolen: 55, all: 17_996 }));
        assert_eq!(Ticks::parse("cpu  1 2 3\n"), None);
        assert_eq!(Ticks::parse("intr 1 2 3\n"), None);
    }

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
    fn memory_is_given_in_kib() {
        assert_eq!(parse_memory("Name:\tx\nVmHWM:\t  2048 kB\nVmRSS:\t 1024 kB\n", "VmRSS:"), Some(1 << 20));
        assert_eq!(parse_memory("Name:\tx\n", "VmRSS:"), None);
    }

    #[cfg(target_os = "linux")]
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
