//! What monitoring adds to the status of a node: its counters, and why it cannot serve.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use raft_core::GroupId;
use raft_net::Reports;
use raft_node_api::facts::names::{
    APP_CLOCK, APP_TIME, DIFFERS_FROM, DIGEST_INDEX, SCARCE_INODES, SHARED_PROBLEM, STORE_QUOTA, STORE_QUOTA_USED,
};
use raft_node_api::protocol::{Request, Response};
use raft_node_runtime::request_log::Summary;
use raft_node_runtime::server::{Batch, GroupService, ServiceStatus};
use raft_node_runtime::{Checks, Metrics, Raft};

use super::findings::Findings;
use super::shards::LOCAL_TROUBLES;

type Counters = BTreeMap<String, u64>;

/// The service of a home group, whose status has the findings.
pub(super) struct WithFindings {
    pub(super) service: Arc<dyn GroupService>,
    pub(super) metrics: Metrics,
    pub(super) findings: Arc<Findings>,
}

impl GroupService for WithFindings {
    fn serve(self: Arc<Self>, batch: Batch) {
        self.service.clone().serve(batch);
    }

    /// The findings have the application's counters, too.
    fn status(&self, caller: &str, request: &Request) -> Result<ServiceStatus, Response> {
        let of_service = self.service.status(caller, request)?;
        let mut found = status(&self.metrics, &self.findings);
        found.not_ready = found.not_ready.or(of_service.not_ready);
        Ok(found)
    }

    fn resolve(&self, caller: &str, request: &Request) -> Result<GroupId, Response> {
        self.service.resolve(caller, request)
    }

    fn summarize(&self, request: &Request) -> Option<Summary> {
        self.service.summarize(request)
    }

    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        self.service.clone().run()
    }
}

pub(super) fn status(metrics: &Metrics, findings: &Findings) -> ServiceStatus {
    ServiceStatus::new(counters(metrics, findings), not_ready(findings))
}

/// Why the node cannot serve, beside what its Raft knows.
fn not_ready(findings: &Findings) -> Option<String> {
    let is_repaired = findings.node.repair.is_running();
    let repair = is_repaired.then(|| "it is being repaired, and comes back by itself".to_owned());
    repair.into_iter().chain(findings.problems().first).reduce(|first, second| format!("{first}; {second}"))
}

/// With a peer's id behind it, the name of a counter: 1 while the link to that peer travels over TCP, otherwise 0.
const OVER_TCP: &str = "net.over_tcp.";

/// The id of each peer, and whether the link to it travels over TCP.
pub(super) fn links(counters: &BTreeMap<String, u64>) -> impl Iterator<Item = (u64, bool)> {
    counters.iter().filter_map(|(name, value)| Some((name.strip_prefix(OVER_TCP)?.parse().ok()?, *value != 0)))
}

/// By how many seconds the agreed time is ahead of the node's clock. Negative if it is behind.
pub(super) fn agreed_time_offset(counters: &BTreeMap<String, u64>) -> Option<f64> {
    let nanos = i128::from(*counters.get(APP_TIME)?) - i128::from(*counters.get(APP_CLOCK)?);
    Some(nanos as f64 / 1e9)
}

fn counters(metrics: &Metrics, findings: &Findings) -> Counters {
    // First, so that the checks are no older than what the application has concluded from them.
    let of_application = findings.application().counters();
    let mut counters = of_last_look(findings);
    let mut add = |name: &str, value: u64| {
        counters.insert(name.to_owned(), value);
    };
    of_application.into_iter().for_each(|(name, value)| add(name, value));
    findings.node.repair.counters().into_iter().for_each(|(name, value)| add(name, value));
    if let Some(overview) = findings.overview() {
        add(LOCAL_TROUBLES, overview.local_troubles as u64);
    }
    let authorities =
        [findings.node.tls.borrow().authority_valid_until(), findings.application().authority_valid_until()];
    if let Some(end) = authorities.into_iter().flatten().min() {
        add("authority.expires", end.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs());
    }
    if let Some(log) = &metrics.storage {
        add("log.writes", log.writes());
        add("log.syncs", log.syncs());
        add("log.entries", log.entries());
        add("log.bytes_written", log.bytes_written());
    }
    let snapshots = metrics.snapshots.snapshot();
    add("snapshot.made", snapshots.made);
    add("snapshot.sent", snapshots.sent);
    add("snapshot.failed", snapshots.failed);
    add("snapshot.received", snapshots.received);
    add("snapshot.restored", snapshots.restored);
    add("snapshot.newest", snapshots.newest);
    add("log.compactions", snapshots.compactions);
    for (way, transfers) in [("to", snapshots.outgoing), ("from", snapshots.incoming)] {
        for (id, (done, total)) in transfers {
            add(&format!("snapshot.{way}.{id}.bytes"), done);
            add(&format!("snapshot.{way}.{id}.total"), total);
        }
    }
    for (stage, times) in metrics.timings.iter().flat_map(|timings| timings.snapshot()) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        for (what, value) in [
            ("count", times.count),
            ("p50_ns", nanos(times.p50)),
            ("p99_ns", nanos(times.p99)),
            ("max_ns", nanos(times.max)),
        ] {
            add(&format!("timings.{}.{what}", stage.name()), value);
        }
    }
    if let Some(net) = &metrics.net {
        let net = net.snapshot();
        let [sent, received] = [net.sent, net.received].map(|both| both.iter().map(|t| t.frames).sum());
        add("net.frames_sent", sent);
        add("net.frames_received", received);
        let dropped = net.dropped_unconnected + net.dropped_full + net.dropped_oversized + net.dropped_disconnected;
        add("net.frames_dropped", dropped);
        add("net.peers_connected", net.peers_connected);
        add("net.clients_connected", net.clients_connected);
        add("net.rejected", net.rejected.iter().sum());
        add("net.udp_bytes_sent", net.udp_bytes_sent);
        add("net.udp_bytes_received", net.udp_bytes_received);
        add("net.udp_datagrams_sent", net.udp_datagrams_sent);
        add("net.udp_datagrams_received", net.udp_datagrams_received);
        add("net.udp_sends", net.udp_sends);
    }
    let reports = findings.raft.get().and_then(Raft::reports);
    for (peer, traffic) in reports.map_or_default(Reports::traffic) {
        add(&format!("{OVER_TCP}{peer}"), u64::from(traffic.is_over_tcp));
    }
    counters
}

fn of_last_look(findings: &Findings) -> Counters {
    let is_repaired = findings.node.repair.is_running();
    let last = findings.last.lock();
    let mut counters = of_checks(&last.checks);
    let mut add = |name: &str, value: u64| {
        counters.insert(name.to_owned(), value);
    };
    if let Some((disk, reserve)) = last.disk {
        add("disk.size_bytes", disk.size);
        add("disk.free_bytes", disk.free);
        add("disk.reserved_bytes", reserve);
        add("disk.slow", u64::from(last.is_disk_slow));
        if let Some(inodes) = disk.scarce_inodes {
            add(SCARCE_INODES, inodes);
        }
    }
    if let Some(quota) = last.quota {
        add(STORE_QUOTA, quota.limit);
        add(STORE_QUOTA_USED, quota.used);
    }
    if last.has_only_shared_problem() && !is_repaired {
        add(SHARED_PROBLEM, 1);
    }
    if let Some(left) = last.space_left {
        add("space.left_bytes", left);
    }
    if let Some(expires) = last.certificate_expires {
        add("certificate.expires", expires);
    }
    counters
}

fn of_checks(checks: &Checks) -> Counters {
    let finished = checks.scrub_finished.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    let always = [
        ("scrub.passes", checks.scrub_passes),
        ("scrub.bytes", checks.scrub_bytes),
        ("scrub.finished", finished.unwrap_or_default().as_secs()),
        (DIGEST_INDEX, checks.equal.values().max().map_or(0, |index| index.0)),
        ("digest.differing_peers", checks.differing.len() as u64),
        ("digest.uncompared_peers", checks.uncompared.len() as u64),
    ];
    let differing = checks.differing.iter().map(|(id, index)| (format!("{DIFFERS_FROM}{id}"), index.0));
    always.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(differing).collect()
}
