//! Looks after a running node: finds out whether it can serve, says so, and has it hand over if another node would do
//! better.

mod certificate;
mod outage;
mod slow_disk;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use raft_core::{LogIndex, NodeId, Status};
use raft_net::Reports;
use raft_node_api::facts::names::STORE_BYTES;
use raft_node_runtime::disk::{Space, UsedUp};
use raft_node_runtime::{Node, Raft};
use tokio::task::JoinHandle;

use self::certificate::Certificate;
use self::outage::{Change, Outage};
use self::slow_disk::{SlowDisk, Totals};
use super::findings::{Findings, Problems};
use super::text::size;
use super::voters::{Progress, Report, Shortage, Syncs, Voters};

/// Time between two looks.
const INTERVAL: Duration = Duration::from_millis(200);
/// The same at an idle node. A look costs a measurement of the disk, and a report to each peer.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// A node is idle when it has had no new entry and no problem for so long.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// Pause after an attempt to hand over that has failed. Each attempt delays writes for a moment.
const HAND_OVER_AGAIN_AFTER: Duration = Duration::from_secs(3);

pub(super) struct Monitor {
    node: Node,
    /// The node's configured priority as a leader, and whether it is lowered to 0.
    priority: (u8, bool),
    findings: Arc<Findings>,
    certificate: Certificate,
    /// The last entry in the log and the last one applied, and since when the node has been at rest with them.
    resting: ([LogIndex; 2], Instant),
    progress: Progress,
    shortage: Shortage,
    outage: Outage,
    slow_disk: SlowDisk,
    /// The report that is sent next.
    report: Option<Report>,
    handing_over: Option<JoinHandle<()>>,
}

/// The node is about to be stopped, or has stopped.
impl Drop for Monitor {
    fn drop(&mut self) {
        let problem = Some("it is stopping".to_owned());
        self.findings.last.lock().problems = Problems { first: problem.clone(), besides_space: problem };
    }
}

impl Monitor {
    /// `priority` is the node's configured one, as a leader.
    pub(super) fn new(node: Node, findings: Arc<Findings>, priority: u8) -> Self {
        Monitor {
            node,
            priority: (priority, false),
            certificate: Certificate::new(findings.node.tls.clone()),
            findings,
            resting: ([LogIndex::ZERO; 2], Instant::now()),
            progress: Progress::default(),
            shortage: Shortage::default(),
            outage: Outage::default(),
            slow_disk: SlowDisk::default(),
            report: None,
            handing_over: None,
        }
    }

    /// Looks after the node until this future is dropped. From now on the node no longer counts as starting.
    pub(super) async fn run(&mut self, raft: &Raft) -> Infallible {
        self.findings.raft.get_or_init(|| raft.clone());
        let mut state = raft.watch();
        let entries = || raft.metrics().storage.as_ref().map(|log| log.entries());
        loop {
            state.mark_unchanged();
            let (looked_at, entries_before) = (Instant::now(), entries());
            // Otherwise the node is ending.
            if let Ok(status) = raft.status().await {
                self.look(raft, &status);
            }
            if let Some(shards) = self.findings.shards.get() {
                shards.set_fit_to_lead(!self.priority.1);
            }
            let is_idle = self.resting.1.elapsed() >= IDLE_AFTER;
            // A leader admits writes by the reports of the others, so those must be fresh as soon as there are entries.
            let is_still_idle = || entries() == entries_before && !state.has_changed().unwrap_or(true);
            tokio::time::sleep(INTERVAL).await;
            while is_idle && is_still_idle() && looked_at.elapsed() < IDLE_INTERVAL {
                tokio::time::sleep(INTERVAL).await;
            }
        }
    }

    fn look(&mut self, raft: &Raft, status: &Status) {
        let findings = self.findings.clone();
        let application = findings.application();
        let expires =
            findings.node.tls.borrow().valid_until().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        findings.last.lock().certificate_expires = Some(expires.as_secs());
        let (now, time) = (Instant::now(), SystemTime::now());
        let clock = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let checks = raft.checks();
        findings.last.lock().checks.clone_from(&checks);
        application.observe(raft, status, &checks);
        // If the directory is gone, the node is about to notice.
        let Ok((disk, needed)) = application.measure_disk(&findings.node.data_dir, status) else { return };
        self.node.keep_free(needed);
        let reserve = disk.reserve(needed);
        let room = disk.free.saturating_sub(reserve);
        application.set_short_of_space(disk.space(reserve).is_some_and(Space::is_short));

        let last = self.report.unwrap_or(Report { can_serve: true, room, clock, is_healthy: true, syncs: None });
        let report = Report { room, clock, ..last }.encode();
        let voters = Voters::new(status, &raft.reports().map_or_default(|it| it.exchange(&report)), clock);
        if application.computes_checksum() {
            self.progress.excuse_applying();
        }
        let not_applied = self.progress.not_applied(status, now);
        let unfit = self.certificate.problem(time).or_else(|| voters.wrong_clock(clock)).or(not_applied);
        let store_bytes = || application.counters().into_iter().find(|(name, _)| *name == STORE_BYTES).map(|it| it.1);
        let (for_writes, when_used_up, no_room) =
            voters.room(status.id, disk, reserve, application.advice_when_full(), store_bytes);
        let is_cluster_full = when_used_up != UsedUp::Wait;
        findings.last.lock().is_full_alone = no_room.is_some() && !is_cluster_full;
        let quota = application.quota();
        findings.last.lock().quota = quota;
        let over_quota = quota.filter(|quota| quota.left() == 0).map(|quota| {
            format!("the store of node {} has reached its quota of {}; {}", status.id, size(quota.limit), quota.advice)
        });
        let only_over_quota = over_quota.clone().filter(|_| !is_cluster_full);
        application.limit_writes(for_writes, only_over_quota.map_or(when_used_up, UsedUp::AtQuota));
        // Only the leader's quota refuses anything.
        let over_quota = over_quota.filter(|_| status.leader == Some(status.id));
        // Only an application with a store refuses writes for lack of space.
        let refuses_puts = (is_cluster_full || over_quota.is_some()) && store_bytes().is_some();
        let no_room = no_room.or(over_quota);
        findings.last.lock().space_left = Some(quota.map_or(room, |quota| quota.left().min(room)));
        let not_committed = self.progress.not_committed(status, now);
        let obstacle = not_committed.clone().or_else(|| refuses_puts.then(|| "no space for puts".to_owned()));
        self.log_outage(status, obstacle, now);
        let can_serve = unfit.is_none();
        let besides_space = unfit.clone().or_else(|| not_committed.clone()).or_else(|| Self::connections(raft));
        let problem = unfit.or(no_room).or(not_committed).or_else(|| Self::connections(raft));
        let faster = self.compare_disks(raft, status, &voters, now);
        let syncs = self.slow_disk.report();
        let report = *self.report.insert(Report { can_serve, room, clock, is_healthy: problem.is_none(), syncs });

        // Not in the report: the other nodes can still forward to this one.
        let slow = syncs.filter(|_| !faster.is_empty()).map(|Syncs { latency, .. }| {
            format!("it leads, and its disk takes {latency:.0?} for a sync, many times as long as the others")
        });
        let local = slow.or_else(|| application.local_problem(time));
        let problem = problem.or_else(|| local.clone()).or_else(|| voters.unhealthy_leader(status.leader));
        let indexes = [status.last_log.index, status.applied_index];
        if indexes != self.resting.0 || problem.is_some() || room < reserve {
            self.resting = (indexes, now);
        }
        let problems = Problems { first: problem.clone(), besides_space: besides_space.or(local) };
        findings.last.lock().disk = Some((disk, reserve));
        let before = std::mem::replace(&mut findings.last.lock().problems, problems);
        match (before.first, problem) {
            (None, Some(why)) => tracing::warn!("this node cannot serve: {why}"),
            (Some(_), None) => tracing::info!("this node can serve again"),
            _ => {}
        }
        if self.shortage.counts(report, is_cluster_full, now) {
            self.set_priority(raft, report, reserve);
            let better = voters.better_leaders(report);
            self.hand_over(raft, status, if better.is_empty() { faster } else { better });
        }
    }

    /// The log gets one line when writes stop and one when they resume, however many groups the node has.
    fn log_outage(&mut self, status: &Status, obstacle: Option<String>, now: Instant) {
        match self.outage.update(status, obstacle, now) {
            Some(Change::Stopped(why)) => tracing::warn!("writes have stopped at this node: {why}"),
            Some(Change::Resumed(after)) => tracing::info!("writes have resumed after {:.1} s", after.as_secs_f64()),
            None => {}
        }
    }

    /// Judges this node's disk. If it leads and is slow, returns the voters that would answer writes much sooner.
    fn compare_disks(&mut self, raft: &Raft, status: &Status, voters: &Voters, now: Instant) -> Vec<NodeId> {
        let traffic = raft.reports().map_or_default(Reports::traffic);
        let others = voters.write_times(|id| traffic.get(&id)?.round_trip);
        let metrics = raft.metrics();
        let totals = Totals {
            syncs: metrics.syncs.buckets().map(|(_, count)| count).sum(),
            time: metrics.syncs.sum(),
            bytes: metrics.storage.as_ref().map_or(0, |log| log.bytes_written()),
        };
        self.slow_disk.measure(totals, others.of_majority, now);
        let is_slow = self.slow_disk.report().is_some_and(|syncs| syncs.is_slow);
        let was_slow = std::mem::replace(&mut self.findings.last.lock().is_disk_slow, is_slow);
        match (was_slow, is_slow) {
            (false, true) => tracing::warn!("this node's disk is many times slower than the others: it will not lead"),
            (true, false) => tracing::info!("this node's disk no longer counts as slow"),
            _ => {}
        }
        if status.leader != Some(status.id) || others.of_majority.is_none() {
            return Vec::new();
        }
        others.of_successors.into_iter().filter(|(time, _)| self.slow_disk.yields_to(*time)).map(|(_, id)| id).collect()
    }

    fn connections(raft: &Raft) -> Option<String> {
        let limit = raft.metrics().net.as_ref()?.refuses_clients()?;
        Some(format!("no client can connect: all {limit} connections have a request in progress"))
    }

    /// With its usual priority, a node that has handed over might get the leadership back at once. So that is lowered,
    /// until it has room to spare, and its disk does not count as slow.
    fn set_priority(&mut self, raft: &Raft, report: Report, reserve: u64) {
        let (priority, is_lowered) = &mut self.priority;
        let is_slow = report.syncs.is_some_and(|syncs| syncs.is_slow);
        let is_fit = report.is_fit_to_lead(if *is_lowered { reserve } else { 0 }) && !is_slow;
        if is_fit == *is_lowered {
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
    tracing::warn!("this node cannot serve as the leader: transferring leadership");
    for to in candidates {
        match raft.transfer_leadership(Some(to)).await {
            Ok(_) => return,
            Err(error) => tracing::warn!(%error, "the leadership transfer has failed"),
        }
    }
    tokio::time::sleep(HAND_OVER_AGAIN_AFTER).await;
}
