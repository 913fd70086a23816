//! A simulated server: its disk, its wake-up timer and, while it is up, its driver with the core.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::disk::Disk;
use super::outbox::Outbox;
use super::schedule::Dice;
use crate::driver::Driver;
use crate::raft::Raft;
use crate::types::{Config, ConfigError, Instant, Membership, NodeId, SnapshotId};

/// A server that can crash and come back.
#[derive(Debug)]
pub struct Node {
    id: NodeId,
    disk: Disk,
    /// `None` while the server is down. No clients wait for replies, hence `()`: the lab tests look at what is applied.
    driver: Option<Driver<(), ()>>,
    /// Number of the present life, or of the last one: each start begins a new one. Messages and completions for a
    /// former life are dropped.
    life: u64,
    /// Time of the scheduled wake-up, if there is one.
    alarm: Option<Instant>,
    pump_asked: bool,
    /// Snapshots that were received in this life; `snapshots` counts those of all lives, to number them.
    received: BTreeMap<SnapshotId, Bytes>,
    snapshots: u64,
}

impl Node {
    /// A server that has never run.
    pub fn new(id: NodeId, slowest_write: Duration, dice: Dice) -> Self {
        Node {
            id,
            disk: Disk::new(slowest_write, dice),
            driver: None,
            life: 0,
            alarm: None,
            pump_asked: false,
            received: BTreeMap::new(),
            snapshots: 0,
        }
    }

    /// Its core; `None` while it is down.
    pub fn raft(&self) -> Option<&Raft> {
        self.driver.as_ref().map(Driver::core)
    }

    /// Its driver; `None` while it is down.
    pub(crate) fn driver_mut(&mut self) -> Option<&mut Driver<(), ()>> {
        self.driver.as_mut()
    }

    /// Its disk.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Its disk.
    pub(crate) fn disk_mut(&mut self) -> &mut Disk {
        &mut self.disk
    }

    /// Number of its present life, counted from 1; `None` while it is down.
    pub fn life(&self) -> Option<u64> {
        self.driver.as_ref().map(|_| self.life)
    }

    /// Starts from what is durable. Each life has another seed, and so other election timeouts.
    pub(crate) fn start(&mut self, config: &Config, membership: Membership, now: Instant) -> Result<(), ConfigError> {
        self.life += 1;
        let config = Config { id: self.id, seed: config.seed.wrapping_add(self.life << 32), ..config.clone() };
        self.driver = Some(Driver::new(Raft::new(config, self.disk.recover(membership), now)?));
        self.alarm = None;
        self.pump_asked = false;
        Ok(())
    }

    /// Stops at once; what was not durable is lost.
    pub(crate) fn crash(&mut self) {
        self.driver = None;
        self.received.clear();
        self.disk.crash();
    }

    /// Keeps a received snapshot until the core asks for it or for a later one.
    pub(crate) fn keep_snapshot(&mut self, data: Bytes) -> SnapshotId {
        self.snapshots += 1;
        let id = SnapshotId(self.snapshots);
        self.received.insert(id, data);
        id
    }

    /// Takes out a received snapshot, and drops all earlier ones.
    pub(crate) fn take_snapshot(&mut self, id: SnapshotId) -> Option<Bytes> {
        let data = self.received.remove(&id);
        self.received.retain(|other, _| *other > id);
        data
    }

    /// What the driver hands out, if there is anything.
    pub(crate) fn turn(&mut self, now: Instant) -> Option<Outbox<(), ()>> {
        self.pump_asked = false;
        let mut outbox = Outbox::default();
        self.driver.as_mut()?.turn(now, &mut outbox).then_some(outbox)
    }

    /// Notes that the driver has work to hand out. Returns the present life if the caller must schedule an
    /// [`ClusterEvent::Pump`](super::cluster::ClusterEvent::Pump), or `None` if that was done already.
    pub(crate) fn ask_for_pump(&mut self) -> Option<u64> {
        let first = !self.pump_asked;
        self.pump_asked = true;
        self.life().filter(|_| first)
    }

    /// Takes in a wake-up of `life`. Returns whether the core's deadline has come: it may have moved since the wake-up
    /// was scheduled.
    pub(crate) fn is_due(&mut self, life: u64, now: Instant) -> bool {
        if self.life() != Some(life) || self.alarm.is_none_or(|at| at > now) {
            return false;
        }
        self.alarm = None;
        self.driver.as_ref().is_some_and(|driver| driver.deadline() <= now)
    }

    /// When to schedule the next wake-up, and for which life; `None` if none is needed, or the scheduled one comes
    /// early enough.
    pub(crate) fn next_alarm(&mut self) -> Option<(Instant, u64)> {
        let deadline = self.driver.as_ref()?.deadline();
        if deadline == Instant::NEVER || self.alarm.is_some_and(|at| at <= deadline) {
            return None;
        }
        self.alarm = Some(deadline);
        Some((deadline, self.life))
    }
}
