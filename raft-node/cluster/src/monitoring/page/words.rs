//! Figures and counters in words.

use raft_node_api::facts::Facts;
use raft_node_api::facts::names::{DIGEST_INDEX, LAST_BACKUP, SCARCE_INODES, STORE_QUOTA, STORE_QUOTA_USED};
use raft_node_api::protocol::NodeStatus;
use raft_node_runtime::disk::Disk;

use crate::monitoring::status::links;
use crate::monitoring::text::size;

/// One of the node's counters. One that it does not have is 0.
pub(super) fn counter(status: &NodeStatus, key: &str) -> u64 {
    status.metrics.get(key).copied().unwrap_or(0)
}

/// The node's links that travel over TCP, if there are any.
pub(super) fn tcp_links(status: &NodeStatus) -> Option<String> {
    let over_tcp = links(&status.metrics).filter(|(_, is_over_tcp)| *is_over_tcp);
    let peers: Vec<_> = over_tcp.map(|(peer, _)| format!("node {peer}")).collect();
    (!peers.is_empty()).then(|| format!("to {}; slower than UDP when packets are lost", peers.join(", ")))
}

/// Like "1 day" and "2 days".
fn count(count: u64, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

pub(super) fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Both times are in seconds since 1970.
pub(super) fn ago(then: u64, now: u64) -> String {
    format!("{} ago", span(now.saturating_sub(then)))
}

pub(super) fn latency(seconds: f64) -> String {
    if seconds < 1.0 { format!("{} ms", short(seconds * 1e3)) } else { format!("{} s", short(seconds)) }
}

pub(super) fn per_second(rate: f64) -> String {
    format!("{}/s", short(rate))
}

pub(super) fn bytes_per_second(rate: f64) -> String {
    format!("{}/s", size(rate as u64))
}

/// With the decimals that matter.
fn short(value: f64) -> String {
    let scale = match value {
        ..1.0 => 100.0,
        1.0..10.0 => 10.0,
        _ => 1.0,
    };
    ((value * scale).round() / scale).to_string()
}

pub(super) fn disk(status: &NodeStatus) -> Option<Disk> {
    let scarce_inodes = status.metrics.get(SCARCE_INODES).copied();
    Some(Disk {
        size: *status.metrics.get("disk.size_bytes")?,
        free: counter(status, "disk.free_bytes"),
        scarce_inodes,
    })
}

/// How full the disk is: in words, and in percent if that is known.
pub(super) fn disk_usage(disk: Disk) -> (String, Option<u64>) {
    if let Some(inodes) = disk.scarce_inodes {
        return (format!("only {} free", count(inodes, "inode")), None);
    }
    if disk.size == u64::MAX {
        return ("its size is not known".to_owned(), None);
    }
    let used = percent(disk.size.saturating_sub(disk.free), disk.size);
    (format!("{used} % used; {} of {} free", size(disk.free), size(disk.size)), Some(used))
}

/// The used part of the store's quota, in percent.
pub(super) fn quota_usage(status: &NodeStatus) -> Option<u64> {
    Some(percent(*status.metrics.get(STORE_QUOTA_USED)?, *status.metrics.get(STORE_QUOTA)?))
}

/// Rounded down.
fn percent(part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(part) * 100 / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}

/// `None` for a node that sends no backups.
pub(super) fn backup(status: &NodeStatus, now: u64) -> Option<String> {
    Some(match *status.metrics.get(LAST_BACKUP)? {
        0 => "none from this node since its start".to_owned(),
        finished => ago(finished, now),
    })
}

pub(super) fn certificate(status: &NodeStatus, now: u64) -> Option<String> {
    Some(expiry(*status.metrics.get("certificate.expires")?, now))
}

pub(super) fn expiry(end: u64, now: u64) -> String {
    if end > now { format!("expires in {}", span(end - now)) } else { format!("expired {}", ago(end, now)) }
}

/// The nodes that have applied other entries than this one, if there are any.
pub(super) fn differing(status: &NodeStatus) -> Option<String> {
    let named: Vec<_> = Facts::of(status).diverged_peers.iter().map(|id| format!("node {id}")).collect();
    match counter(status, "digest.differing_peers") {
        0 => None,
        all if named.is_empty() => Some(count(all, "node")),
        _ => Some(named.join(" and ")),
    }
}

pub(super) fn comparison(status: &NodeStatus) -> String {
    let found = match (differing(status), counter(status, DIGEST_INDEX)) {
        (Some(others), _) => format!("differs from {others}"),
        (None, 0) => return "not compared with any node".to_owned(),
        (None, index) => format!("equal up to entry {index}"),
    };
    match counter(status, "digest.uncompared_peers") {
        0 => found,
        others => format!("{found}; not compared with {}", count(others, "node")),
    }
}

pub(super) fn scrub(status: &NodeStatus, now: u64) -> String {
    match (counter(status, "scrub.finished"), counter(status, "scrub.bytes")) {
        (0, 0) => "none yet".to_owned(),
        (0, bytes) => format!("under way, {} read", size(bytes)),
        (finished, _) => format!("finished {}", ago(finished, now)),
    }
}

pub(super) fn repair(status: &NodeStatus, now: u64) -> String {
    let [running, started, finished, all, set_aside] = ["running", "started", "finished", "count", "set_aside_bytes"]
        .map(|key| counter(status, &format!("repair.{key}")));
    let mut parts = vec![match (running, finished) {
        (0, 0) => "none".to_owned(),
        (0, _) => format!("finished {}", ago(finished, now)),
        _ => format!("under way, begun {}", ago(started, now)),
    }];
    parts.extend((all > 1).then(|| format!("{all} in all")));
    parts.extend((set_aside > 0).then(|| format!("{} set aside", size(set_aside))));
    parts.join("; ")
}
