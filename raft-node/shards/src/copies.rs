//! The copies that this node has, and their state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raft_core::GroupId;
use raft_node_api::ShardId;
use raft_node_replica::Replica;
use raft_node_runtime::cluster::trouble::FailureKind;
use tokio::sync::{broadcast, watch};

use crate::map::Map;

/// How many [opened](Copies::opened) copies a receiver may be behind before it misses some.
const OPENED_KEPT: usize = 1024;

pub(crate) enum CopyState<A> {
    Opening,
    Open(Replica<A>),
    /// It cannot be opened, or has stopped, for this reason.
    Failed(FailureKind, String),
    /// The shard has a newer generation. The files stay until the shard is deleted.
    SetAside,
}

/// By shard and generation.
pub(crate) type States<A> = BTreeMap<(ShardId, u32), CopyState<A>>;

/// Only the keeper of a shard changes the states of that shard's copies.
pub(crate) struct Copies<A> {
    states: watch::Sender<States<A>>,
    /// Whether the copies on the disk have been entered since the node's start.
    is_listed: AtomicBool,
    /// The copies that the map may lack. One that a map has known is known to all later maps.
    maybe_unlisted: Mutex<BTreeSet<(ShardId, u32)>>,
    opened: broadcast::Sender<(ShardId, u32)>,
}

impl<A> Copies<A> {
    pub(crate) fn new() -> Self {
        Copies {
            states: watch::Sender::default(),
            is_listed: AtomicBool::new(false),
            maybe_unlisted: Mutex::default(),
            opened: broadcast::Sender::new(OPENED_KEPT),
        }
    }

    /// Enters the copies that the node has found on its disk.
    pub(crate) fn list(&self, stored: &[(ShardId, u32)]) {
        self.states.send_modify(|states| states.extend(stored.iter().map(|key| (*key, CopyState::Opening))));
        self.maybe_unlisted.lock().extend(stored);
        self.is_listed.store(true, Ordering::Release);
    }

    pub(crate) fn watch(&self) -> watch::Receiver<States<A>> {
        self.states.subscribe()
    }

    /// Names each copy that is opened from now on.
    pub(crate) fn opened(&self) -> broadcast::Receiver<(ShardId, u32)> {
        self.opened.subscribe()
    }

    /// The copies that the `map` lacks, except those that are set aside. No map may be older than that of the call before.
    pub(crate) fn unlisted(&self, map: &Map) -> Vec<GroupId> {
        let mut keys = self.maybe_unlisted.lock();
        let states = self.states.borrow();
        keys.retain(|key @ (shard, generation)| states.contains_key(key) && map.lacks(shard.group(*generation)));
        let counted = keys.iter().filter(|key| !matches!(states.get(key), Some(CopyState::SetAside)));
        counted.map(|(shard, generation)| shard.group(*generation)).collect()
    }

    /// The copy of a shard that is open, with its generation. There is at most one.
    pub(crate) fn get(&self, shard: ShardId) -> Option<(u32, Replica<A>)> {
        self.states.borrow().range((shard, 0)..=(shard, u32::MAX)).find_map(|((_, generation), state)| match state {
            CopyState::Open(replica) => Some((*generation, replica.clone())),
            _ => None,
        })
    }

    pub(crate) fn state(&self, shard: ShardId, generation: u32) -> Option<CopyState<A>> {
        self.states.borrow().get(&(shard, generation)).cloned()
    }

    /// Whether the node may have such a copy, and cannot tell its state yet.
    pub(crate) fn is_opening(&self, shard: ShardId, generation: u32) -> bool {
        !self.is_listed.load(Ordering::Acquire)
            || matches!(self.states.borrow().get(&(shard, generation)), Some(CopyState::Opening))
    }

    pub(crate) fn all(&self) -> Vec<(GroupId, CopyState<A>)> {
        self.states
            .borrow()
            .iter()
            .map(|((shard, generation), state)| (shard.group(*generation), state.clone()))
            .collect()
    }

    pub(crate) fn set(&self, shard: ShardId, generation: u32, state: CopyState<A>) {
        let is_open = matches!(state, CopyState::Open(_));
        self.states.send_modify(|states| drop(states.insert((shard, generation), state)));
        self.maybe_unlisted.lock().insert((shard, generation));
        if is_open {
            // There may be no receiver.
            let _ = self.opened.send((shard, generation));
        }
    }

    /// Notes that a copy is being opened. One that has failed before counts as failed until it is open.
    pub(crate) fn begin(&self, shard: ShardId, generation: u32) {
        self.states.send_modify(|states| _ = states.entry((shard, generation)).or_insert(CopyState::Opening));
        self.maybe_unlisted.lock().insert((shard, generation));
    }

    pub(crate) fn generations(&self, shard: ShardId) -> BTreeSet<u32> {
        self.states.borrow().range((shard, 0)..=(shard, u32::MAX)).map(|((_, generation), _)| *generation).collect()
    }

    pub(crate) fn remove(&self, shard: ShardId, generation: u32) {
        self.states.send_if_modified(|states| states.remove(&(shard, generation)).is_some());
    }
}

impl<A> Clone for CopyState<A> {
    fn clone(&self) -> Self {
        match self {
            CopyState::Opening => CopyState::Opening,
            CopyState::Open(replica) => CopyState::Open(replica.clone()),
            CopyState::Failed(kind, why) => CopyState::Failed(*kind, why.clone()),
            CopyState::SetAside => CopyState::SetAside,
        }
    }
}
