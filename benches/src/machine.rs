//! The machine and the build with which figures were measured.

use std::fs;
use std::path::Path;

use procfs::process::{MountInfo, Process};
use procfs::{CpuInfo, Current as _, Meminfo};
use serde::{Deserialize, Serialize};

/// A machine and the software on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    /// Model of the processor.
    pub(crate) cpu: String,
    /// Processors that this program may use.
    pub(crate) cores: usize,
    /// Whether a hypervisor lies between us and the processor.
    pub(crate) is_virtual: bool,
    /// Memory in bytes.
    pub(crate) memory: u64,
    /// Operating system and its version.
    pub(crate) kernel: String,
    /// File system under the nodes' data, with its device.
    pub(crate) filesystem: String,
    /// For how many microseconds an idle processor of a virtual machine polls for work before it halts, at most. 0 if it
    /// does not, or if that is not known.
    #[serde(default)]
    pub(crate) halt_poll_us: u64,
}

/// The kernel's setting for [`Machine::halt_poll_us`], in nanoseconds.
const HALT_POLL_NS: &str = "/sys/module/haltpoll/parameters/guest_halt_poll_ns";
/// Names the rule for idle processors that is in force.
const IDLE_GOVERNOR: &str = "/sys/devices/system/cpu/cpuidle/current_governor";

impl Machine {
    /// Collects the description from the system. What cannot be found out is "unknown", or 0.
    pub(crate) fn find_out(data_dir: &Path) -> Self {
        let cpu = |name| Some(CpuInfo::current().ok()?.get_field(0, name)?.to_owned());
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        let mounts = Process::myself().and_then(|own| own.mountinfo()).map_or_default(|all| all.0);
        let real = data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned());
        let unknown = || "unknown".to_owned();
        Machine {
            cpu: cpu("model name").unwrap_or_else(unknown),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            is_virtual: cpu("flags").is_some_and(|flags| flags.split(' ').any(|flag| flag == "hypervisor")),
            memory: Meminfo::current().map_or(0, |memory| memory.mem_total),
            kernel: format!("{} {release}", std::env::consts::OS),
            filesystem: filesystem(&mounts, &real).unwrap_or_else(unknown),
            halt_poll_us: halt_poll_us(&read(IDLE_GOVERNOR), &read(HALT_POLL_NS)).unwrap_or(0),
        }
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Machine { cpu, cores, memory, kernel, filesystem, .. } = self;
        let kind = if self.is_virtual { "virtual " } else { "" };
        let gib = *memory as f64 / (1u64 << 30) as f64;
        write!(f, "{cores} {kind}cores of {cpu}, {gib:.1} GiB, {kernel}, {filesystem}")?;
        match self.halt_poll_us {
            0 => Ok(()),
            micros => write!(f, ", idle cores poll for {micros} us"),
        }
    }
}

/// The text of a file of the system; empty if it cannot be read.
fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Guest halt polling in microseconds, from the contents of [`IDLE_GOVERNOR`] and [`HALT_POLL_NS`]. `None` if the kernel
/// does not use it: the setting exists then, too, and has no effect.
fn halt_poll_us(governor: &str, nanos: &str) -> Option<u64> {
    let nanos: u64 = nanos.trim().parse().ok()?;
    (governor.trim() == "haltpoll").then_some(nanos.div_ceil(1000))
}

/// Type and device of the file system that holds `path`, with a note if it is mounted with `discard`: then each removed
/// file delays the syncs of others.
fn filesystem(mounts: &[MountInfo], path: &Path) -> Option<String> {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.mount_point));
    // Of several mounts at the same place, the last one covers the others.
    let mount = above.max_by_key(|mount| mount.mount_point.components().count())?;
    let note = if mount.super_options.contains_key("discard") { " (discard)" } else { "" };
    Some(format!("{} on {}{note}", mount.fs_type, mount.mount_source.as_deref()?))
}

/// The commit that this program, and those that it measures, were built from; `+dirty` when something in them was changed since.
pub(crate) fn commit() -> String {
    env!("RAFT_COMMIT").to_owned()
}

/// Warning to print beside figures of a debug build.
pub(crate) fn warning() -> Option<&'static str> {
    cfg!(debug_assertions).then_some("warning: the load generator was built without optimisation")
}

/// The current time as a [`timestamp`].
pub(crate) fn now() -> String {
    timestamp(time::OffsetDateTime::now_utc())
}

/// Formats a time so that the text sorts like time, and can be part of a file's name.
pub(crate) fn timestamp(at: time::OffsetDateTime) -> String {
    let (year, month, day) = at.to_calendar_date();
    let (hour, minute, second) = at.to_hms();
    format!("{year:04}{:02}{day:02}T{hour:02}{minute:02}{second:02}Z", u8::from(month))
}

/// Bytes free on the file system of `path`, for an ordinary user.
pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(path).ok()?;
    Some(stat.f_bavail * stat.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_counts() {
        let mountinfo = "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
                         30 22 0:25 / /tmp rw,nosuid shared:2 - tmpfs tmpfs rw\n\
                         31 22 8:2 / /data rw - xfs /dev/sdb1 rw,discard\n";
        let mounts: Vec<_> = mountinfo.lines().map(|line| MountInfo::from_line(line).unwrap()).collect();
        let of = |path: &str| filesystem(&mounts, Path::new(path)).unwrap();
        assert_eq!(of("/home/x"), "ext4 on /dev/sda1");
        assert_eq!(of("/data/y"), "xfs on /dev/sdb1 (discard)");
        assert_eq!(of("/tmpfoo"), "ext4 on /dev/sda1");
        assert_eq!(filesystem(&[], Path::new("/")), None);
    }

    #[test]
    fn halt_polling_counts_only_where_it_is_in_force() {
        assert_eq!(halt_poll_us("haltpoll\n", "200000\n"), Some(200));
        assert_eq!(halt_poll_us("haltpoll\n", "0\n"), Some(0));
        assert_eq!(halt_poll_us("menu\n", "200000\n"), None);
        assert_eq!(halt_poll_us("haltpoll\n", ""), None);
    }

    #[test]
    fn a_machine_that_polls_says_so_and_an_older_result_is_one_that_does_not() {
        let polls = Machine { halt_poll_us: 200, ..Machine::default() };
        assert_eq!(polls.to_string(), format!("{}, idle cores poll for 200 us", Machine::default()));
        let mut older = serde_json::to_value(polls).unwrap();
        older.as_object_mut().unwrap().remove("halt_poll_us").unwrap();
        assert_eq!(serde_json::from_value::<Machine>(older).unwrap(), Machine::default());
    }

    #[test]
    fn this_machine_has_cores() {
        let machine = Machine::find_out(Path::new("."));
        assert!(machine.cores > 0 && !machine.kernel.is_empty(), "{machine}");
    }

    #[test]
    fn timestamps_sort_like_time() {
        let at = time::OffsetDateTime::from_unix_timestamp(1_700_000_000).unwrap();
        assert_eq!(timestamp(at), "20231114T221320Z");
    }
}
