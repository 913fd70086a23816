//! Looks after a running node: finds out whether it can serve, says so, and has it hand over if another node would do
//! better.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use raft_core::{LogIndex, NodeId, Status};
use raft_net::TlsIdentity;
use raft_net::tcp::ServerIdentity;
use raft_node::config::{Limits, NodeConfig};
use raft_node::history::History;
use raft_node::kv::KvMonitor;
use raft_node::monitoring::stale::StaleFile;
use raft_node::monitoring::{Disk, Health, Problems};
use raft_node::{Damage, Raft};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::checks::{Found, StoreComparison};
use super::health::{Progress, Report, Shortage, Voters};
use super::space::{Quota, needed_bytes};

/// Time between two looks.
const INTERVAL: Duration = Duration::from_millis(200);
/// A certificate counts as expired so much earlier, so that a leader has handed over by then.
const EXPIRY_MARGIN: Duration = Duration::from_secs(2);
/// Pause after an attempt to hand over that has failed. Each attempt delays writes for a moment.
const HAND_OVER_AGAIN_AFTER: Duration = Duration::from_secs(3);
/// Least time between two compactions of the log on a disk that is short of space.
const COMPACT_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// A compaction removes the snapshots before it. A new one is kept for a backup for so long, while there is any room.
const SNAPSHOT_STAYS: Duration = Duration::from_mins(10);

/// What the monitor has found at its last look, for the client service and the exporter.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) quota: Quota,
    pub(super) checks: Found,
    pub(super) history: OnceLock<Weak<History>>,
    pub(super) repair: OnceLock<raft_node::repair::Repair>,
    /// There once the node runs.
    pub(super) health: OnceLock<Health>,
    /// What `health` goes by.
    pub(super) problems: watch::Sender<Problems>,
    /// The certificate of `[etcd]`, if there is one.
    pub(super) port_certificate: OnceLock<watch::Receiver<ServerIdentity>>,
    last: watch::Sender<Look>,
    /// In seconds since 1970; `None` before the first look.
    pub(super) certificate_expires: watch::Sender<Option<u64>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Look {
    /// Why clients cannot use the node, apart from what the node knows itself.
    pub(super) problem: Option<String>,
    /// The disk, and the bytes that must stay free on it; `None` before the first look.
    pub(super) disk: Option<(Disk, u64)>,
}

impl Findings {
    pub(super) fn last(&self) -> Look {
        self.last.borrow().clone()
    }

    /// In seconds since 1970.
    pub(super) fn port_certificate_expires(&self) -> Option<u64> {
        let expires = self.port_certificate.get()?.borrow().valid_until();
        Some(expires.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs())
    }
}

pub(super) struct Monitor {
    data_dir: PathBuf,
    limits: Limits,
    /// The node's configured priority as a leader, and whether it is lowered to 0.
    priority: (u8, bool),
    tls: watch::Receiver<TlsIdentity>,
    store: KvMonitor,
    findings: Arc<Findings>,
    progress: Progress,
    shortage: Shortage,
    /// `None` once the node stops.
    stale: Arc<Mutex<Option<StaleFile>>>,
    updating_stale: Option<JoinHandle<()>>,
    comparison: StoreComparison,
    /// The report that is sent next.
    report: Option<Report>,
    handing_over: Option<JoinHandle<()>>,
    /// When the log was last compacted for lack of space, and what was applied then.
    compacted: Option<(Instant, LogIndex)>,
    /// How many snapshots have been made, and until when the last one is kept.
    snapshots: (u64, Instant),
}

impl Monitor {
    pub(super) fn new(
        config: &NodeConfig,
        tls: watch::Receiver<TlsIdentity>,
        store: KvMonitor,
        findings: Arc<Findings>,
    ) -> Self {
        Monitor {
            data_dir: config.data_dir.clone(),
            limits: config.limits,
            priority: (config.raft.priority, false),
            tls,
            store,
            findings,
            progress: Progress::default(),
            shortage: Shortage::default(),
            stale: Arc::new(Mutex::new(Some(StaleFile::new(&config.data_dir, Instant::now())))),
            updating_stale: None,
            comparison: StoreComparison::default(),
            report: None,
            handing_over: None,
            compacted: None,
            snapshots: (0, Instant::now()),
        }
    }

    /// Returns only when the node must be stopped, with the reason.
    pub(super) async fn run(&mut self, raft: &Raft) -> anyhow::Error {
        loop {
            if let Err(error) = self.check(raft) {
                return error;
            }
            // Otherwise the node is ending.
            if let Ok(status) = raft.status().await {
                self.look(raft, &status);
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Checks that neither the store nor a snapshot has turned out to be damaged.
    pub(super) fn check(&self, raft: &Raft) -> anyhow::Result<()> {
        self.store.check()?;
        let Some(cause) = raft.metrics().snapshots.damage() else { return Ok(()) };
        let cause = format!(
            "{cause}; store and log were not found damaged, so if you trust the disk, delete DAMAGED in the data directory"
        );
        Damage::record(&self.data_dir, &cause);
        Err(super::remedy::Damaged(cause).into())
    }

    /// The node is about to be stopped.
    pub(super) fn stop(&mut self) {
        let problem = Some("it is stopping".to_owned());
        self.findings.last.send_modify(|look| look.problem.clone_from(&problem));
        self.findings.problems.send_replace(Problems { first: problem.clone(), besides_space: problem });
        if let Some(mut stale) = self.stale.lock().take() {
            stale.stop(Instant::now());
        }
    }

    fn look(&mut self, raft: &Raft, status: &Status) {
        let expires = self.tls.borrow().valid_until().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.findings.certificate_expires.send_replace(Some(expires.as_secs()));
        let (now, time) = (Instant::now(), SystemTime::now());
        let clock = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        self.update_stale(status, now);
        self.comparison.look(raft, &status.membership, &self.store, &self.findings.checks);
        // If the directory is gone, the node is about to notice.
        let Ok(disk) = Disk::of(&self.data_dir) else { return };
        let reserve = disk.reserve(needed_bytes(self.store.needed_bytes(), self.limits.max_value_bytes));
        let room = disk.free.saturating_sub(reserve);
        self.free_space(raft, status, (room, reserve), now);

        let last = self.report.unwrap_or(Report { can_serve: true, room, clock, is_healthy: true });
        let report = Report { room, clock, ..last }.encode();
        let voters = Voters::new(status, &raft.reports().map(|it| it.exchange(&report)).unwrap_or_default(), clock);
        let not_applied = self.progress.not_applied(status, now);
        let unfit = self.certificate(time).or_else(|| voters.wrong_clock(clock)).or(not_applied);
        let (for_puts, when_used_up, no_room) = voters.room(status.id, disk, reserve);
        self.findings.quota.renew(for_puts, when_used_up);
        let not_committed = self.progress.not_committed(status, now);
        let can_serve = unfit.is_none();
        let besides_space = unfit.clone().or_else(|| not_committed.clone()).or_else(|| self.connections(raft));
        let problem = unfit.or(no_room).or(not_committed).or_else(|| self.connections(raft));
        let report = *self.report.insert(Report { can_serve, room, clock, is_healthy: problem.is_none() });

        // Not in the report: the other nodes forward to this one without that port.
        let port = self.port_certificate(time);
        let problem = problem.or_else(|| port.clone()).or_else(|| voters.unhealthy_leader(status.leader));
        self.findings.problems.send_replace(Problems { first: problem.clone(), besides_space: besides_space.or(port) });
        let before = self.findings.last.send_replace(Look { problem: problem.clone(), disk: Some((disk, reserve)) });
        match (before.problem, problem) {
            (None, Some(why)) => tracing::warn!("this node cannot serve: {why}"),
            (Some(_), None) => tracing::info!("what kept this node from serving is over"),
            _ => {}
        }
        if self.shortage.counts(report, self.findings.quota.is_full(), now) {
            self.set_priority(raft, report, reserve);
            self.hand_over(raft, status, voters.better_leaders(report));
        }
    }

    /// Writes on another thread: this one also serves the metrics port, which must answer while the disk hangs.
    fn update_stale(&mut self, status: &Status, now: Instant) {
        if self.updating_stale.as_ref().is_none_or(JoinHandle::is_finished) {
            let (stale, status) = (self.stale.clone(), status.clone());
            self.updating_stale = Some(tokio::task::spawn_blocking(move || {
                if let Some(stale) = &mut *stale.lock() {
                    stale.update(&status, now);
                }
            }));
        }
    }

    fn port_certificate(&self, time: SystemTime) -> Option<String> {
        let error = self.findings.port_certificate.get()?.borrow().check_at(time).err()?;
        Some(format!("no client can connect to its etcd port: {error}"))
    }

    fn certificate(&self, time: SystemTime) -> Option<String> {
        let tls = self.tls.borrow();
        let error = tls.check_at(time).and_then(|()| tls.check_at(time + EXPIRY_MARGIN)).err()?;
        Some(format!("no client can connect: {error}"))
    }

    fn connections(&self, raft: &Raft) -> Option<String> {
        let (open, limit) =
            (raft.metrics().net.as_ref()?.snapshot().clients_connected, self.limits.service.connections);
        (open >= limit as u64).then(|| format!("no client can connect: all {limit} connections are in use"))
    }

    /// Has what is deleted or applied removed from store and log, well before the `room` beyond the `reserve` is used up.
    fn free_space(&mut self, raft: &Raft, status: &Status, (room, reserve): (u64, u64), now: Instant) {
        self.store.set_short_of_space(room < reserve);
        let made = raft.metrics().snapshots.snapshot().made;
        if made > self.snapshots.0 {
            self.snapshots = (made, now + SNAPSHOT_STAYS);
        }
        let is_needed = room == 0 || room < reserve && now >= self.snapshots.1;
        let is_due =
            |(at, applied): (Instant, LogIndex)| now >= at + COMPACT_AGAIN_AFTER && status.applied_index > applied;
        if is_needed && status.applied_index > status.log_start.index && self.compacted.is_none_or(is_due) {
            self.compacted = Some((now, status.applied_index));
            raft.compact_log();
        }
    }

    /// With its usual priority, a node that has handed over might get the leadership back at once. So that is lowered,
    /// until it has room to spare.
    fn set_priority(&mut self, raft: &Raft, report: Report, reserve: u64) {
        let (priority, is_lowered) = &mut self.priority;
        if report.is_fit_to_lead(if *is_lowered { reserve } else { 0 }) == *is_lowered {
            *is_lowered = !*is_lowered;
            raft.set_priority(if *is_lowered { 0 } else { *priority });
        }
    }

    fn hand_over(&mut self, raft: &Raft, status: &Status, better: Vec<NodeId>) {
        let is_free = self.handing_over.as_ref().is_none_or(JoinHandle::is_finished);
        if is_free && status.leader == Some(status.id) && !better.is_empty() {
            self.handing_over = Some(tokio::spawn(hand_over(raft.clone(), better)));
        }
    }
}

async fn hand_over(raft: Raft, candidates: Vec<NodeId>) {
    tracing::warn!("this node cannot serve as the leader: handing over");
    for to in candidates {
        match raft.transfer_leadership(Some(to)).await {
            Ok(_) => return,
            Err(error) => tracing::warn!(%error, "handing over"),
        }
    }
    tokio::time::sleep(HAND_OVER_AGAIN_AFTER).await;
}
