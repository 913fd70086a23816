//! A file in the data directory that says why the node's state may be old. `backup` reads it: it has no certificate
//! with which to ask the node, and the node may be stopped.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_core::Status;
use raft_node_runtime::layout;

/// A node without a leader counts as cut off after this time, which is more than an election takes.
pub const CUT_OFF_AFTER: Duration = Duration::from_secs(1);
/// A node that is stopped sooner after it has lost its leader is taken to be stopped with its whole cluster.
const STOPPED_TOGETHER: Duration = Duration::from_secs(10);

/// Keeps the file up to date while the node runs.
pub(super) struct StaleFile {
    path: PathBuf,
    /// What the file says; `None` if there is none.
    says: Option<String>,
    is_removed: bool,
    /// When the node last knew a leader; `None` if it has known none since it was started.
    led_at: Option<Instant>,
    started_at: Instant,
}

impl StaleFile {
    pub(super) fn new(data_dir: &Path, now: Instant) -> Self {
        let says = read(data_dir);
        StaleFile { path: data_dir.join(layout::STALE), says, is_removed: false, led_at: None, started_at: now }
    }

    pub(super) fn update(&mut self, status: &Status, now: Instant) {
        let Status { id, identity, membership, .. } = status;
        self.is_removed = !membership.contains(*id) || membership.identity(*id) != *identity;
        if self.is_removed {
            self.set(Some("it is no member of the cluster"));
        } else if status.leader.is_some() {
            self.led_at = Some(now);
            self.set(None);
        } else if now >= self.led_at.unwrap_or(self.started_at) + CUT_OFF_AFTER {
            self.set(Some("it has no leader, so it is cut off from a majority, or was removed"));
        }
    }

    /// The node is stopped in order.
    pub(super) fn stop(&mut self, now: Instant) {
        if !self.is_removed && self.led_at.is_some_and(|at| now < at + STOPPED_TOGETHER) {
            self.set(None);
        }
    }

    fn set(&mut self, why: Option<&str>) {
        if self.says.as_deref() == why {
            return;
        }
        // On a full disk the file stays empty, which counts as well.
        let done = why.map_or_else(|| fs::remove_file(&self.path), |why| fs::write(&self.path, format!("{why}\n")));
        if let Err(error) = done {
            tracing::warn!(file = %self.path.display(), %error, "cannot note for `backup` whether this node is up to date");
        }
        self.says = why.map(str::to_owned);
    }
}

/// What the file says, if there is one.
pub fn read(data_dir: &Path) -> Option<String> {
    let text = fs::read(data_dir.join(layout::STALE)).ok()?;
    Some(match String::from_utf8_lossy(&text).trim() {
        "" => "it is cut off, or was removed".to_owned(),
        why => why.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use raft_core::{Config, Membership, NodeId, Raft, Recovered};

    use super::*;

    #[test]
    fn an_election_or_a_stop_of_the_whole_cluster_does_not_make_a_node_stale() {
        let (dir, begin) = (tempfile::tempdir().unwrap(), Instant::now());
        let founders = Recovered::fresh(Membership::of_voters([1, 2].map(NodeId)));
        let mut status = Raft::new(Config::new(NodeId(1), 0), founders, raft_core::Instant(0)).unwrap().status();
        let (mut file, at) = (StaleFile::new(dir.path(), begin), |millis| begin + Duration::from_millis(millis));
        for (millis, leader, is_stale) in
            [(0, Some(2), false), (900, None, false), (1000, None, true), (1100, Some(2), false), (2100, None, true)]
        {
            status.leader = leader.map(NodeId);
            file.update(&status, at(millis));
            assert_eq!(read(dir.path()).is_some(), is_stale, "{millis}");
        }
        file.stop(at(60_000));
        assert!(read(dir.path()).is_some(), "it was cut off long before");
        file.stop(at(3000));
        assert_eq!(read(dir.path()), None);
        (status.membership, status.leader) = (Membership::of_voters([NodeId(2)]).into(), Some(NodeId(2)));
        file.update(&status, at(3100));
        file.stop(at(3200));
        assert_eq!(read(dir.path()).as_deref(), Some("it is no member of the cluster"));
    }
}
