//! The state that the parts of a repair share, and how a start takes it up.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::sync::Notify;

use super::files;
use super::record::{Phase, RepairRecord};
use crate::base::error::StartError;
use crate::base::files::layout::Layout;

/// Time between two attempts, and between two looks at the running node.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

/// When a node repairs itself. In any case it keeps the record that a repair needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repairs {
    Never,
    /// When its user calls [`Repair::prepare`].
    AfterDamage,
    /// Also when its disk was reverted or emptied. Its user then restarts it, at [`Repair::restart_wanted`].
    WithRestarts,
}

/// The repairs of one node, for one start. Clones share them.
#[derive(Clone, Debug)]
pub struct Repair(pub(super) Arc<Shared>);

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) dir: PathBuf,
    pub(super) id: NodeId,
    pub(super) repairs: Repairs,
    pub(super) record: Mutex<RepairRecord>,
    /// What the file says. Locked while that is written.
    stored: Mutex<RepairRecord>,
    /// The record as it was when it was last written, or that failed.
    pub(super) tried: Mutex<RepairRecord>,
    pub(super) set_aside_bytes: AtomicU64,
    pub(super) restart: Notify,
    /// Tells the task that writes the record that another node has got a place in it.
    pub(super) place_given: Notify,
}

impl Repair {
    /// To be called before anything in `dir` is opened. Sets the files aside if that is due, whatever `repairs` says.
    ///
    /// # Errors
    /// The files cannot be moved.
    pub fn open(dir: &Path, layout: Layout, cluster: &str, id: NodeId, repairs: Repairs) -> Result<Self, StartError> {
        let mut record = RepairRecord::read(dir, cluster, id);
        if matches!(record.phase, Phase::Moving(..)) {
            record = begin_anew(dir, layout, cluster, id).map_err(|error| {
                StartError::Setting(format!("cannot set the files in {} aside for a repair: {error}", dir.display()))
            })?;
        }
        Ok(Repair(Arc::new(Shared {
            dir: dir.to_owned(),
            id,
            repairs,
            stored: Mutex::new(record.clone()),
            tried: Mutex::new(record.clone()),
            record: Mutex::new(record),
            set_aside_bytes: files::bytes(dir).into(),
            restart: Notify::new(),
            place_given: Notify::new(),
        })))
    }

    /// Gives up a repair that is under way in `dir`, whose node is to begin a cluster from its own files.
    pub(crate) fn forget(dir: &Path, cluster: &str, id: NodeId) -> io::Result<()> {
        let record = RepairRecord::read(dir, cluster, id);
        if record.phase == Phase::Sound { Ok(()) } else { RepairRecord { phase: Phase::Sound, ..record }.write(dir) }
    }

    /// Writes the record of a node that has yet to start in `dir`, unless there is one.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn create_record(dir: &Path, cluster: &str, id: NodeId) -> io::Result<()> {
        RepairRecord::read(dir, cluster, id).write(dir)
    }

    /// Whether the node must be started to join, whatever its settings say.
    pub fn joins(&self) -> bool {
        matches!(self.0.record.lock().phase, Phase::Joining(_))
    }

    /// Whether the node is leaving for a repair, or has not yet got its place back.
    pub fn is_running(&self) -> bool {
        self.0.record.lock().former().is_some()
    }

    /// For the node's status. Times are in seconds since 1970, and 0 for never.
    pub fn counters(&self) -> [(&'static str, u64); 5] {
        let record = self.0.record.lock();
        [
            ("repair.count", record.count),
            ("repair.started", record.started),
            ("repair.finished", record.finished),
            ("repair.running", record.former().is_some().into()),
            ("repair.set_aside_bytes", self.0.set_aside_bytes.load(Ordering::Relaxed)),
        ]
    }

    pub(super) fn record(&self) -> RepairRecord {
        self.0.record.lock().clone()
    }

    /// Takes up what another process may have written.
    pub(super) fn read_again(&self) {
        let mut stored = self.0.stored.lock();
        *stored = RepairRecord::read(&self.0.dir, &stored.cluster, self.0.id);
        self.0.record.lock().clone_from(&stored);
    }

    /// Changes the record, and waits until that is durable.
    pub(super) async fn update(&self, change: impl FnOnce(&mut RepairRecord)) -> Result<(), String> {
        change(&mut self.0.record.lock());
        if self.0.stored.try_lock().is_some_and(|stored| *stored == self.record()) {
            return Ok(());
        }
        let this = self.clone();
        let written = tokio::task::spawn_blocking(move || {
            let (mut stored, record) = (this.0.stored.lock(), this.record());
            let written = record.write(&this.0.dir);
            this.0.tried.lock().clone_from(&record);
            written.map(|()| *stored = record)
        });
        let written = written.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|error| format!("cannot write the file `member` in {}: {error}", self.0.dir.display()))
    }
}

fn begin_anew(dir: &Path, layout: Layout, cluster: &str, id: NodeId) -> io::Result<RepairRecord> {
    let _lock = files::lock(dir)?;
    let mut record = RepairRecord::read(dir, cluster, id);
    if let Phase::Moving(folder, former) = record.phase.clone() {
        files::set_aside(dir, layout, &folder)?;
        (record.phase, record.identity, record.is_needed, record.place) = (Phase::Joining(former), None, false, None);
        record.write(dir)?;
        tracing::warn!(folder = %dir.join(folder).display(), "the node begins anew; its former files are set aside");
    }
    Ok(record)
}

/// Seconds since 1970.
pub(super) fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repair_that_is_given_up_moves_no_files() {
        let (dir, id) = (tempfile::tempdir().unwrap(), NodeId(1));
        let dir = dir.path();
        std::fs::create_dir(dir.join("log")).unwrap();
        let phase = Phase::Moving("set-aside-1".into(), None);
        RepairRecord { phase, ..RepairRecord::read(dir, "c", id) }.write(dir).unwrap();
        Repair::forget(dir, "c", id).unwrap();
        assert!(
            !Repair::open(dir, Layout::default(), "c", id, Repairs::AfterDamage).unwrap().joins()
                && dir.join("log").exists()
        );
    }
}
