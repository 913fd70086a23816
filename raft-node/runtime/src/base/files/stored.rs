//! The one reader of a data directory's markers, and of which small files it has.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use raft_core::{GroupId, LogIndex, NodeId};
use raft_storage::{Engine, RecoveredLog, Storage, StorageError};

use super::layout::{IDENTITY, LOG, MARK, MEMBER, REPLICA};
use super::marker::Marker;

/// What a data directory holds, as far as a start depends on that. The default is an empty directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stored {
    /// The markers that exist, each with its text. That is empty if it cannot be read.
    pub markers: BTreeMap<Marker, String>,
    /// The log of the home group.
    pub log: LogState,
    /// Whether the node has been part of a cluster, whatever its log says. A node that repairs itself has an empty log,
    /// but keeps the file `member`.
    pub has_served: bool,
    /// Whether the file `log.mark` exists. It outlasts a log that was deleted.
    pub has_log_mark: bool,
    /// Whether the file `identity` exists, as it does in etcd mode.
    pub has_identity: bool,
    /// Whether the file `replica` exists, so that the state machine is that of a `Replica` or of `Shards`.
    pub is_replica: bool,
    /// What the directory has of etcd, or of a node in etcd mode.
    pub etcd: EtcdFolder,
}

/// How far a log has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogState {
    /// There is no log, or nothing is stored in it.
    #[default]
    Missing,
    /// There is a log, and it has not been opened.
    Unread,
    /// It has only the node's role. The node has promised nothing to anybody.
    Blank(Role),
    /// It has a term or a vote, but no entry.
    Voted(Role),
    /// It has entries, or begins after a snapshot.
    Entries {
        /// Whether the newest membership has no other voter and no learner.
        is_alone: bool,
    },
}

/// How a node has entered its cluster. Its first start stores that in the log, and later settings do not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// It bootstraps the cluster with the other initial members.
    InitialMember,
    /// It waits to be added.
    Joiner,
}

/// What the folder `member` of a data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum EtcdFolder {
    /// No data, or there is no such folder.
    #[default]
    Nothing,
    /// The files of a node in etcd mode.
    Member,
    /// The files of etcd itself.
    Data,
}

impl Stored {
    /// Reads `dir`, which need not exist. It takes no lock and changes nothing, so the log stays
    /// [unread](LogState::Unread).
    pub fn read(dir: &Path) -> Self {
        let read_marker = |marker: Marker| {
            let path = marker.path(dir);
            path.symlink_metadata().ok()?;
            let text = fs::read(path).unwrap_or_default();
            Some((marker, String::from_utf8_lossy(&text).trim().to_owned()))
        };
        let member = dir.join(MEMBER);
        let etcd = if member.join(IDENTITY).exists() {
            EtcdFolder::Member
        } else if ["snap", "wal"].iter().any(|name| member.join(name).is_dir()) {
            EtcdFolder::Data
        } else {
            EtcdFolder::Nothing
        };
        Stored {
            markers: Marker::ALL.into_iter().filter_map(read_marker).collect(),
            log: Engine::found_in(dir.join(LOG)).map_or(LogState::Missing, |_| LogState::Unread),
            has_served: member.is_file(),
            has_log_mark: dir.join(MARK).exists(),
            has_identity: dir.join(IDENTITY).exists(),
            is_replica: dir.join(REPLICA).exists(),
            etcd,
        }
    }

    /// Whether the `marker` exists.
    pub fn has(&self, marker: Marker) -> bool {
        self.markers.contains_key(&marker)
    }

    /// The same directory with one more marker.
    #[must_use]
    pub fn with(mut self, marker: Marker) -> Self {
        self.markers.entry(marker).or_default();
        self
    }

    /// Whether a marker makes a node in etcd mode an initial member.
    pub fn asks_to_bootstrap(&self) -> bool {
        self.has(Marker::NewCluster) || self.has(Marker::FirstStart)
    }
}

impl LogState {
    /// The state of the home group's log in the open `storage` of the node `own`.
    pub(crate) fn read(storage: &mut impl Storage, own: NodeId) -> Result<Self, StorageError> {
        let log = match storage.recover(GroupId::FIRST) {
            Err(StorageError::Deleted { .. }) => return Ok(LogState::Missing),
            log => log?,
        };
        Ok(LogState::of(&log, storage.founders(GroupId::FIRST)?.as_deref(), own))
    }

    /// The state of a `log` beside which these `initial_members` are stored.
    pub(crate) fn of(log: &RecoveredLog, initial_members: Option<&[NodeId]>, own: NodeId) -> Self {
        if log.last_index > LogIndex::ZERO {
            let newest = log.changes.last().map(|(_, membership)| membership).or(log.membership.as_ref());
            let is_alone = newest.map_or(initial_members == Some(&[own]), |newest| newest.members() == [own]);
            return LogState::Entries { is_alone };
        }
        let Some(initial_members) = initial_members else { return LogState::Missing };
        let role = if initial_members.is_empty() { Role::Joiner } else { Role::InitialMember };
        if *log == RecoveredLog::default() { LogState::Blank(role) } else { LogState::Voted(role) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_marker_is_read_with_its_first_text_until_it_is_deleted() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        assert_eq!(Stored::read(&dir.join("missing")), Stored::default());
        for marker in Marker::ALL {
            for text in ["first", "second"] {
                marker.write(dir, text).unwrap();
            }
            assert_eq!(Stored::read(dir).markers, [(marker, "first".to_owned())].into());
            for _ in 0..2 {
                marker.delete(dir).unwrap();
            }
            assert_eq!(Stored::read(dir), Stored::default());
        }
    }
}
