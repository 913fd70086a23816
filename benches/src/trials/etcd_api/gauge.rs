//! The measured part of a round.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::task::JoinSet;

use crate::meter::Meter;
use crate::probe::{Cpu, Memory, disk_bytes_read};
use crate::scenario::Repetition;

/// Time under load before the measured part.
pub(super) const WARM_UP: Duration = Duration::from_millis(250);
/// Time limit for what is under way when a round ends.
pub(super) const ANSWERED_WITHIN: Duration = Duration::from_mins(1);

/// How a round is made.
pub(super) struct Plan {
    /// How long it measures.
    pub(super) time: Duration,
    /// Its number, from 0.
    pub(super) round: u32,
    /// Most keys of a list.
    pub(super) list_keys: u32,
    /// Puts a second for the watchers.
    pub(super) rate: u32,
    /// The processes under load.
    pub(super) own: Vec<u32>,
    /// Those of the other cluster.
    pub(super) waiting: Vec<u32>,
}

impl Plan {
    /// Measures until `part` has ended. The errors are left out, since there may be more afterwards.
    pub(super) async fn measure(&self, meter: &Meter, part: impl Future<Output = ()>) -> Repetition {
        let read = || Cpu::read(&self.own).with_waiting(&self.waiting);
        let read_before = disk_bytes_read(&self.own);
        let (before, done, begin) = (read(), meter.done(), Instant::now());
        meter.set_measuring(true);
        part.await;
        meter.set_measuring(false);
        let (seconds, operations) = (begin.elapsed().as_secs_f64(), meter.done() - done);
        let (cpu, memory) = (read().since(&before), Memory::read(&self.own));
        let each = |micros: Option<f64>| micros.filter(|_| operations > 0).map(|micros| micros / operations as f64);
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        Repetition {
            operations,
            throughput: operations as f64 / seconds,
            latency: meter.latency(),
            node_cpu: each(cpu.nodes),
            loader_cpu: each(cpu.loader),
            foreign_cpu: cpu.others().map(|micros| micros / (seconds * 1e6 * cores)),
            disk_bytes_read: each(disk_bytes_read(&self.own).zip(read_before).map(|(now, then)| (now - then) as f64)),
            resident: memory.resident,
            anonymous: memory.anonymous,
            ..Repetition::default()
        }
    }
}

/// Waits for the last answers.
pub(super) async fn drain(tasks: JoinSet<()>) -> Result<()> {
    tokio::time::timeout(ANSWERED_WITHIN, tasks.join_all()).await.map(drop).context("requests stay without an answer")
}
