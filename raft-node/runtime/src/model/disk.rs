//! A data directory in memory. Its state machine is a list of commands, and is durable at once.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::{
    Config, Entries, EntryKind, Instant, LogId, LogIndex, Membership, NodeId, Raft as Core, Recovered, RecoveredLog,
    Segment, SnapshotMeta, Write,
};
use raft_net::founding::FoundingId;
use raft_storage::StorageError;

use crate::base::disk_id::DiskId;
use crate::event_loop::open;
use crate::founding::record::Record;
use crate::peers::known_disks::KnownDisks;
use crate::peers::member;
use crate::peers::roster::Addresses;
use crate::startup::Marker;

/// A client's write. It names the cluster that its leader was bound to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Command {
    pub(super) cluster: Option<FoundingId>,
    pub(super) serial: u64,
}

impl Command {
    pub(super) fn encode(self) -> Vec<u8> {
        [self.cluster.map_or(0, |id| id.0.get()).to_le_bytes(), self.serial.to_le_bytes()].concat()
    }

    /// The commands in a segment, each with its entry.
    fn all_in(segment: &Segment) -> impl Iterator<Item = (LogId, Command)> {
        segment.of_kind(EntryKind::Command).map(|entry| {
            let [cluster, serial] = [0, 1].map(|at| u64::from_le_bytes(entry.payload.as_chunks().0[at]));
            (entry.id(), Command { cluster: NonZeroU64::new(cluster).map(FoundingId), serial })
        })
    }
}

/// Commands in the order in which they were applied.
pub(super) type History = Vec<(LogId, Command)>;

/// A snapshot, or a backup.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) meta: SnapshotMeta,
    pub(super) state: History,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Known(Arc<Mutex<BTreeMap<NodeId, DiskId>>>);

impl KnownDisks for Known {
    fn all(&self) -> Vec<(NodeId, DiskId)> {
        self.0.lock().clone().into_iter().collect()
    }

    fn record(&self, peer: NodeId, disk: DiskId) -> Result<(), StorageError> {
        assert_eq!(*self.0.lock().entry(peer).or_insert(disk), disk);
        Ok(())
    }

    fn forget(&self, peers: &[NodeId]) -> Result<(), StorageError> {
        self.0.lock().retain(|peer, _| !peers.contains(peer));
        Ok(())
    }
}

/// The marker files that exist.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Markers {
    pub(super) new_cluster: bool,
    pub(super) recovering: bool,
    pub(super) forced: bool,
    pub(super) diverged: bool,
}

impl Markers {
    pub(super) fn each(&mut self) -> [(Marker, &mut bool); 4] {
        [
            (Marker::NewCluster, &mut self.new_cluster),
            (Marker::Recovering, &mut self.recovering),
            (Marker::Forced, &mut self.forced),
            (Marker::Diverged, &mut self.diverged),
        ]
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) id: DiskId,
    /// `None` before the first start, and empty for a node that joins.
    pub(super) initial_members: Option<Vec<NodeId>>,
    pub(super) log: RecoveredLog,
    segments: Vec<Segment>,
    pub(super) known: Known,
    pub(super) record: Record,
    pub(super) markers: Markers,
    pub(super) state: History,
    pub(super) applied: LogId,
    pub(super) restored: Option<SnapshotMeta>,
    pub(super) created_at: Instant,
    /// Since when a running node has had a command here.
    pub(super) has_data_since: Option<Instant>,
    /// Whether the log or the state has changed since the checks last looked.
    pub(super) is_unchecked: bool,
}

impl Disk {
    pub(super) fn empty(id: DiskId, now: Instant) -> Disk {
        Disk { id, created_at: now, ..Disk::default() }
    }

    /// A copy that shares nothing with this disk.
    pub(super) fn copy(&self) -> Disk {
        Disk { known: Known(Arc::new(Mutex::new(self.known.0.lock().clone()))), ..self.clone() }
    }

    /// What a core is made of, for a node with these `listed` peers.
    pub(super) fn recover(&self, mut config: Config, listed: &Addresses) -> (Config, Recovered) {
        let initial = self.initial_members.as_deref().unwrap_or_default();
        config.identity = open::identity(initial, self.id);
        let founders = member::founders(initial, listed);
        (config, self.log.clone().into_recovered(founders, self.applied.index, self.restored.clone()))
    }

    pub(super) fn core(&self, now: Instant, config: Config, listed: &Addresses) -> Core {
        let (config, recovered) = self.recover(config, listed);
        Core::new(config, recovered, now).unwrap()
    }

    /// The newest membership in the log, with its index. `None` if the log has only the initial one.
    pub(super) fn membership(&self) -> Option<(LogIndex, &Membership)> {
        let changed = self.log.changes.last().map(|(index, membership)| (*index, membership));
        changed.or(self.log.membership.as_ref().map(|membership| (self.log.log_start.index, membership)))
    }

    pub(super) fn write(&mut self, write: &Write) {
        let kept = write.truncate_from.map_or(self.log.last_index, LogIndex::prev);
        if self.log.advance(write).unwrap() {
            self.segments.clear();
        }
        if write.truncate_from.is_some() || write.log_start.is_some() {
            self.segments = self.entries(self.log.log_start.index.next(), kept).into_segments().collect();
        }
        self.segments.extend_from_slice(write.entries.segments());
        self.is_unchecked = true;
    }

    pub(super) fn entries(&self, first: LogIndex, last: LogIndex) -> Entries {
        let mut entries = Entries::new();
        for segment in &self.segments {
            let (from, to) = (first.max(segment.first_index()), last.min(segment.last_index()));
            if from <= to {
                entries.push(segment.slice(from, to).unwrap()).unwrap();
            }
        }
        entries
    }

    /// The commands in the log that the state machine has not applied.
    pub(super) fn unapplied(&self) -> impl Iterator<Item = (LogId, Command)> {
        let segments = self.segments.iter().rev().take_while(|segment| segment.last_index() > self.applied.index);
        let segments: Vec<_> = segments.collect();
        segments.into_iter().rev().flat_map(Command::all_in).filter(|(entry, _)| entry.index > self.applied.index)
    }

    pub(super) fn apply(&mut self, entries: &Entries) {
        if let Some((term, index)) = entries.last_term().zip(entries.last_index()) {
            self.state.extend(entries.segments().iter().flat_map(Command::all_in));
            self.applied = LogId::new(term, index);
            self.is_unchecked = true;
        }
    }

    pub(super) fn restore(&mut self, snapshot: Snapshot) {
        self.state = snapshot.state;
        self.applied = snapshot.meta.last;
        self.restored = Some(snapshot.meta);
        self.is_unchecked = true;
    }
}
