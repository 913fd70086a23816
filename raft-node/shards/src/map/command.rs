//! The changes of the map. Each can be repeated, and one that is refused changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{GroupId, NodeId};
use raft_node_api::ShardId;
use raft_node_replica::{App, ReplicaError};
use serde::{Deserialize, Serialize};

use super::{MAX_COPIES, MAX_IDS, MAX_NODES, MAX_SHARDS, Map, Reported, ShardEntry};

/// A change of the map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A node describes itself.
    Register {
        node: NodeId,
        disk: u64,
        zone: Option<String>,
        unlisted: BTreeSet<GroupId>,
    },
    /// This data directory is no member of the home group any more.
    Lose {
        node: NodeId,
        disk: u64,
    },
    /// Removes a lost node that has no copies.
    Forget {
        node: NodeId,
    },
    Drain {
        node: NodeId,
        is_draining: bool,
    },
    Balance,
    /// The balances that were asked for, up to this number, are done.
    Balanced {
        asked: u64,
    },
    Create {
        shard: ShardId,
        nodes: Vec<NodeId>,
    },
    Delete {
        shard: ShardId,
    },
    Move {
        shard: ShardId,
        from: NodeId,
        to: NodeId,
    },
    /// Names the copy that should lead.
    Prefer {
        shard: ShardId,
        node: NodeId,
    },
    Report {
        shard: ShardId,
        generation: u32,
        members: Reported,
    },
    /// Hands out a generation. This alone cannot be repeated, so that only one caller gets it.
    Reserve {
        generation: u32,
    },
    /// Keeps the ids of a backup's `shards` for it, and takes over the ids that were `deleted`.
    Restore {
        backup: u64,
        shards: BTreeSet<ShardId>,
        deleted: BTreeSet<ShardId>,
    },
    /// Begins a higher generation, or a shard that the map lacks, from a group that is on the disk of `founder`.
    Renew {
        shard: ShardId,
        /// The generation that it replaces. Another one may have acknowledged commands that the founder has not seen.
        after: Option<u32>,
        generation: u32,
        founder: NodeId,
        disk: u64,
        wanted: Vec<NodeId>,
    },
    /// Stores the number of shards. It needs version 1.
    StoreShardCount {
        count: u32,
    },
}

impl Command {
    /// Changes nothing. Once it is applied, so is each command that a leader had taken before, or that one never will be.
    pub(crate) const BARRIER: Command = Command::Balanced { asked: 0 };
}

/// Why the map refuses a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MapError {
    #[error("there is no shard {0}")]
    NoShard(ShardId),
    #[error("shard {0} was deleted, and its id cannot be used again")]
    Deleted(ShardId),
    #[error("shard {shard} exists already, with {copies} copies")]
    Exists { shard: ShardId, copies: usize },
    #[error("node {node} has a copy of shard {shard}, which the map lacks: recover the shard, or delete it")]
    Unlisted { shard: ShardId, node: NodeId },
    #[error("shard {shard} has generation {generation} already")]
    Superseded { shard: ShardId, generation: u32 },
    #[error("the generation has been handed out")]
    Reserved,
    #[error("shard {0} is yet to be restored from a backup: repeat that restore")]
    Restoring(ShardId),
    #[error(
        "the id of shard {0} is in use, or was: restore the backup in a new cluster, or one shard with \
         `raft-node shards restore-shard`"
    )]
    Used(ShardId),
    #[error("a shard has 1 to {MAX_COPIES} copies, each on another node")]
    Copies,
    #[error("shard {shard} needs {copies} nodes, but only {nodes} would take copies: add a node first")]
    TooFewNodes { shard: ShardId, copies: usize, nodes: usize },
    #[error("node {0} is not in the map: add it to the cluster, and start it")]
    NoNode(NodeId),
    #[error("node {0} takes no copies: it is drained, or has lost its data directory")]
    NoTarget(NodeId),
    #[error("node {node} has no copy of shard {shard}")]
    NoCopy { shard: ShardId, node: NodeId },
    #[error("node {node} has a copy of shard {shard}")]
    HasCopy { shard: ShardId, node: NodeId },
    #[error("node {0} is still a member of the cluster")]
    NotLost(NodeId),
    #[error("the map is full: it holds {MAX_NODES} nodes, {MAX_SHARDS} shards, and {MAX_IDS} ids with deleted ones")]
    Full,
    #[error("the cluster has {stored} shards, and that number cannot change")]
    OtherCount { stored: u32 },
    #[error("shard {shard} is outside `shard_count({count})`, which allows only lower ids")]
    OutOfRange { shard: ShardId, count: u32 },
    #[error(
        "there are shards, but shard {shard} is missing for `shard_count({count})`, so keys would change their shards"
    )]
    Missing { shard: ShardId, count: u32 },
}

impl From<MapError> for ReplicaError {
    fn from(error: MapError) -> Self {
        ReplicaError::Refused(error.to_string())
    }
}

impl App for Map {
    type Command = Command;
    type Reply = Result<(), MapError>;
    const VERSION: u32 = 1;

    fn needs(command: &Command) -> u32 {
        matches!(command, Command::StoreShardCount { .. }).into()
    }

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Register { node, disk, zone, unlisted } => self.register(node, disk, zone, unlisted)?,
            Command::Lose { node, disk } => {
                if let Some(entry) = self.nodes.get_mut(&node).filter(|entry| entry.disk == Some(disk)) {
                    entry.disk = None;
                    entry.unlisted.clear();
                }
            }
            Command::Forget { node } => self.forget(node)?,
            Command::Drain { node, is_draining } => self.drain(node, is_draining)?,
            Command::Balance => self.balances_asked += 1,
            Command::Balanced { asked } => self.balances_done = asked.clamp(self.balances_done, self.balances_asked),
            Command::Create { shard, nodes } => self.create(shard, nodes)?,
            Command::Delete { shard } => self.delete(shard)?,
            Command::Move { shard, from, to } => self.move_copy(shard, from, to)?,
            Command::Prefer { shard, node } => {
                let wanted = &self.entry(shard)?.wanted;
                let place = wanted.iter().position(|id| *id == node).ok_or(MapError::NoCopy { shard, node })?;
                self.change(shard, |entry| entry.wanted.swap(0, place))?;
            }
            Command::Report { shard, generation, members } => self.report(shard, generation, members)?,
            Command::Reserve { generation } if generation <= self.reserved_generation => {
                return Err(MapError::Reserved);
            }
            Command::Reserve { generation } if generation == ShardId::ANY_GENERATION => return Err(MapError::Full),
            Command::Reserve { generation } => self.reserved_generation = generation,
            Command::Restore { backup, shards, deleted } => self.begin_restore(backup, shards, deleted)?,
            Command::Renew { shard, after, generation, founder, disk, wanted } => {
                self.renew(shard, after, ShardEntry::new(generation, wanted, [(founder, disk)].into(), true))?;
            }
            Command::StoreShardCount { count } => {
                self.check_count(count)?;
                self.shard_count = Some(count);
            }
        }
        Ok(())
    }

    fn checksum(&self) -> Option<u64> {
        raft_node_replica::checksum(self)
    }
}

impl ShardEntry {
    fn new(generation: u32, wanted: Vec<NodeId>, founders: BTreeMap<NodeId, u64>, is_seeded: bool) -> Self {
        ShardEntry {
            generation,
            wanted,
            founders,
            departed: BTreeSet::new(),
            is_seeded,
            is_filling: is_seeded,
            served_before: 0,
            members: None,
        }
    }

    fn check_filled(&mut self) {
        let has_all = |members: &Reported| self.wanted.iter().all(|id| members.voters.contains(id));
        self.is_filling &= !self.members.as_ref().is_some_and(has_all);
    }
}

impl Map {
    pub(crate) fn entry(&self, shard: ShardId) -> Result<&ShardEntry, MapError> {
        match self.shards.get(&shard) {
            Some(entry) => Ok(entry),
            None if self.deleted.contains(&shard) => Err(MapError::Deleted(shard)),
            None => Err(MapError::NoShard(shard)),
        }
    }

    fn change(&mut self, shard: ShardId, change: impl FnOnce(&mut ShardEntry)) -> Result<(), MapError> {
        let mut entry = self.entry(shard)?.clone();
        change(&mut entry);
        self.shards.insert(shard, entry);
        Ok(())
    }

    /// The data directory of a node that may get a new copy.
    fn target_disk(&self, node: NodeId) -> Result<u64, MapError> {
        let entry = self.nodes.get(&node).ok_or(MapError::NoNode(node))?;
        entry.disk.filter(|_| entry.takes_copies()).ok_or(MapError::NoTarget(node))
    }

    fn register(
        &mut self,
        node: NodeId,
        disk: u64,
        zone: Option<String>,
        unlisted: BTreeSet<GroupId>,
    ) -> Result<(), MapError> {
        if !self.nodes.contains_key(&node) && self.nodes.len() >= MAX_NODES || unlisted.len() > MAX_SHARDS {
            return Err(MapError::Full);
        }
        let entry = self.nodes.entry(node).or_default();
        entry.disk = Some(disk);
        entry.zone = zone;
        entry.unlisted = unlisted;
        Ok(())
    }

    fn forget(&mut self, node: NodeId) -> Result<(), MapError> {
        if self.disk(node).is_some() {
            return Err(MapError::NotLost(node));
        }
        if let Some(shard) = self.shard_on(node) {
            return Err(MapError::HasCopy { shard, node });
        }
        self.nodes.remove(&node);
        Ok(())
    }

    /// Refuses a drain that could not end, or that would keep another from ending.
    fn drain(&mut self, node: NodeId, is_draining: bool) -> Result<(), MapError> {
        let nodes = self.targets().filter(|id| *id != node).count();
        let leaves = |id: &NodeId| *id == node || self.is_draining(*id);
        let lacks_nodes = |entry: &ShardEntry| entry.wanted.len() > nodes && entry.wanted.iter().any(leaves);
        if is_draining
            && !self.is_draining(node)
            && let Some((shard, entry)) = self.shards.iter().find(|(_, entry)| lacks_nodes(entry))
        {
            return Err(MapError::TooFewNodes { shard: *shard, copies: entry.wanted.len(), nodes });
        }
        self.nodes.get_mut(&node).ok_or(MapError::NoNode(node))?.is_draining = is_draining;
        Ok(())
    }

    fn create(&mut self, shard: ShardId, nodes: Vec<NodeId>) -> Result<(), MapError> {
        if let Some(entry) = self.shards.get(&shard) {
            let copies = entry.wanted.len();
            return if copies == nodes.len() { Ok(()) } else { Err(MapError::Exists { shard, copies }) };
        }
        self.check_new(shard, &nodes)?;
        if self.is_to_be_restored(shard) {
            return Err(MapError::Restoring(shard));
        }
        // An empty shard would hide the data of that copy.
        if let Some(node) = self.unlisted_holders(shard).next() {
            return Err(MapError::Unlisted { shard, node });
        }
        let founders = nodes.iter().map(|id| Ok((*id, self.target_disk(*id)?))).collect::<Result<_, MapError>>()?;
        self.shards.insert(shard, ShardEntry::new(1, nodes, founders, false));
        Ok(())
    }

    fn check_new(&self, shard: ShardId, nodes: &[NodeId]) -> Result<(), MapError> {
        self.check_in_range(shard)?;
        if self.deleted.contains(&shard) {
            return Err(MapError::Deleted(shard));
        }
        if !(1..=MAX_COPIES).contains(&nodes.len()) || BTreeSet::from_iter(nodes).len() < nodes.len() {
            return Err(MapError::Copies);
        }
        let is_full = self.shards.len() >= MAX_SHARDS || self.shards.len() + self.deleted.len() >= MAX_IDS;
        if is_full && !self.shards.contains_key(&shard) {
            return Err(MapError::Full);
        }
        nodes.iter().find(|id| !self.nodes.contains_key(id)).map_or(Ok(()), |id| Err(MapError::NoNode(*id)))
    }

    fn renew(&mut self, shard: ShardId, after: Option<u32>, mut new: ShardEntry) -> Result<(), MapError> {
        if let Some(old) =
            self.shards.get(&shard).filter(|old| old.generation >= new.generation || Some(old.generation) != after)
        {
            let is_repeated = old.generation == new.generation && old.is_seeded && old.founders == new.founders;
            return if is_repeated { Ok(()) } else { Err(MapError::Superseded { shard, generation: old.generation }) };
        }
        if !(1..ShardId::ANY_GENERATION).contains(&new.generation) {
            return Err(MapError::Full);
        }
        self.check_new(shard, &new.wanted)?;
        if let Some((node, _)) = new.founders.iter().find(|(node, disk)| self.disk(**node) != Some(**disk)) {
            return Err(MapError::NoTarget(*node));
        }
        new.served_before = self.shards.get(&shard).map_or(0, |old| old.last_served());
        self.shards.insert(shard, new);
        self.stop_restoring(shard);
        Ok(())
    }

    fn delete(&mut self, shard: ShardId) -> Result<(), MapError> {
        if self.deleted.contains(&shard) {
            return Ok(());
        }
        if self.shards.remove(shard).is_none() && self.unlisted_holders(shard).next().is_none() {
            return Err(MapError::NoShard(shard));
        }
        self.deleted.insert(shard);
        self.stop_restoring(shard);
        Ok(())
    }

    fn move_copy(&mut self, shard: ShardId, from: NodeId, to: NodeId) -> Result<(), MapError> {
        let wanted = &self.entry(shard)?.wanted;
        match (wanted.iter().position(|id| *id == from), wanted.contains(&to)) {
            (None, true) if self.nodes.contains_key(&from) => Ok(()),
            (None, _) => Err(MapError::NoCopy { shard, node: from }),
            (Some(_), true) => Err(MapError::HasCopy { shard, node: to }),
            (Some(place), false) => {
                self.target_disk(to)?;
                self.change(shard, |entry| {
                    entry.wanted[place] = to;
                    // After a move back to the founder the members stay as they are, and so no report comes.
                    entry.check_filled();
                })
            }
        }
    }

    /// A late report, of a deposed leader or of an older generation, is passed over.
    fn report(&mut self, shard: ShardId, generation: u32, members: Reported) -> Result<(), MapError> {
        self.change(shard, |entry| {
            if entry.generation == generation && entry.members.as_ref().is_none_or(|old| old.index < members.index) {
                entry.departed.extend(entry.founders.keys().filter(|id| !members.contains(**id)));
                entry.members = Some(members);
                entry.check_filled();
            }
        })
    }
}
