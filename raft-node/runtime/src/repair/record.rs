//! What a node needs for a repair and cannot read from a damaged log: who it is, where the others are, and how far the
//! repair has come.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use raft_core::NodeId;
use raft_net::durable;
use raft_node_api::MemberInfo;
use serde::{Deserialize, Serialize};

use super::files::is_folder_name;
use crate::base::files::{layout, small_file};

/// Written by [`small_file::encode`].
const FILE: &str = layout::MEMBER;
const FORMAT: u8 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RepairRecord {
    pub(super) cluster: String,
    pub(super) id: NodeId,
    /// The identity by which the membership knows this node; `None` until it has been a member.
    pub(super) identity: Option<u64>,
    /// Index of the newest committed membership that it has seen. A leader that has committed less may be deposed.
    pub(super) seen: u64,
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// Whether the other voters are no majority.
    pub(super) is_needed: bool,
    pub(super) phase: Phase,
    /// The place that is kept for another node.
    pub(super) place: Option<Place>,
    /// Repairs that have set files aside.
    pub(super) count: u64,
    /// When the last one did so, and when one was last completed, in seconds since 1970.
    pub(super) started: u64,
    pub(super) finished: u64,
}

/// Each phase is durable before its work begins, so the next start goes on with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    #[default]
    Sound,
    /// The node asks for its removal.
    Leaving(Former),
    /// It is removed, and its files go into this folder.
    Moving(String, Option<Former>),
    /// It has begun anew, and asks to be added. Without a [`Former`], a person adds it.
    Joining(Option<Former>),
}

/// What a node was in the membership, and is to be again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Former {
    pub(super) info: MemberInfo,
    pub(super) votes: bool,
}

/// A member that leaves for a repair, and may add itself again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) node: NodeId,
    /// The identity with which it leaves.
    pub(super) identity: u64,
    pub(super) votes: bool,
    /// In seconds since 1970.
    pub(super) until: u64,
}

impl RepairRecord {
    /// The record of this node. It is empty if the file is missing, damaged or another node's.
    pub(super) fn read(dir: &Path, cluster: &str, id: NodeId) -> Self {
        let found = fs::read(dir.join(FILE)).ok().and_then(|bytes| Self::decode(&bytes));
        let own = found.filter(|record| record.cluster == cluster && record.id == id);
        own.unwrap_or_else(|| RepairRecord { cluster: cluster.to_owned(), id, ..RepairRecord::default() })
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let record: RepairRecord = small_file::decode(FORMAT, bytes)?;
        match &record.phase {
            // Any other name could lead out of the data directory.
            Phase::Moving(folder, _) if !is_folder_name(folder) => None,
            _ => Some(record),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        small_file::encode(FORMAT, self)
    }

    /// Replaces the file, atomically and durably.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        durable::write(&dir.join(FILE), self.encode(), durable::ORDINARY)
    }

    /// What the node is to be again, during a repair.
    pub(super) fn former(&self) -> Option<&Former> {
        match &self.phase {
            Phase::Sound => None,
            Phase::Leaving(former) => Some(former),
            Phase::Moving(_, former) | Phase::Joining(former) => former.as_ref(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_sends_no_files_out_of_the_directory() {
        for (folder, is_read) in [("set-aside-1", true), ("", false), ("/other", false), ("set-aside-1/../..", false)] {
            let record = RepairRecord { phase: Phase::Moving(folder.to_owned(), None), ..RepairRecord::default() };
            assert_eq!(RepairRecord::decode(&record.encode()).is_some(), is_read, "{folder}");
        }
    }

    #[test]
    fn a_damaged_record_or_that_of_another_node_gives_no_identity() {
        let dir = tempfile::tempdir().unwrap();
        let read = |cluster, id| RepairRecord::read(dir.path(), cluster, NodeId(id));
        let record = RepairRecord { identity: Some(u64::MAX), ..read("c", 1) };
        record.write(dir.path()).unwrap();
        assert_eq!(read("c", 1), record);
        assert_eq!((read("c", 2).identity, read("d", 1).identity), (None, None));
        let whole = fs::read(dir.path().join(FILE)).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 4;
            assert_eq!((RepairRecord::decode(&flipped), RepairRecord::decode(&whole[..at])), (None, None), "{at}");
        }
    }
}
