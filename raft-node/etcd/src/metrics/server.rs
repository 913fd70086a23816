//! The state of the node under the names that etcd's alerts and dashboard use. What has no counterpart here is absent.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use raft_core::{NodeId, Status};
use raft_net::PeerTraffic;
use raft_node_cluster::monitoring::DurationHistogram;
use raft_node_kv::service::KvService;
use raft_node_runtime::Raft;

use crate::base::VERSION;

/// Time between two samples of the round trips.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);

/// A batch of entries that takes longer to apply is slow. etcd has the same limit for one entry.
const SLOW_APPLY: Duration = Duration::from_millis(100);

type Label = [(&'static str, String); 1];

/// etcd writes ids in hexadecimal.
fn label(name: &'static str, id: NodeId) -> Label {
    [(name, format!("{:x}", id.0))]
}

fn gauge(value: u64) -> ConstGauge {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

fn traffic(raft: &Raft) -> BTreeMap<NodeId, PeerTraffic> {
    raft.reports().map_or_default(raft_net::Reports::traffic)
}

/// What must be followed between two scrapes.
#[derive(Debug)]
pub(crate) struct ServerMetrics {
    leader_changes: Counter,
    round_trips: Family<Label, Histogram, fn() -> Histogram>,
}

impl ServerMetrics {
    pub(crate) fn new() -> Self {
        let round_trips =
            Family::<_, _, fn() -> _>::new_with_constructor(|| Histogram::new(exponential_buckets(0.000_1, 2.0, 16)));
        ServerMetrics { leader_changes: Counter::default(), round_trips }
    }

    /// Returns when the node has stopped.
    pub(crate) async fn follow(&self, raft: &Raft) {
        let count_leaders = async {
            let mut leader = raft.leader();
            leader.mark_changed();
            while leader.changed().await.is_ok() {
                self.leader_changes.inc_by(leader.borrow_and_update().is_some().into());
            }
        };
        tokio::select! {
            () = count_leaders => {}
            () = self.sample_round_trips(raft) => {}
        }
    }

    async fn sample_round_trips(&self, raft: &Raft) {
        let mut before = BTreeMap::new();
        loop {
            let now = traffic(raft);
            for gone in before.into_keys().filter(|peer| !now.contains_key(peer)) {
                self.round_trips.remove(&label("To", gone));
            }
            for (peer, traffic) in &now {
                // Also a peer that is not connected yet has a histogram, so the metric is there from the start.
                let histogram = self.round_trips.get_or_create(&label("To", *peer));
                if let Some(round_trip) = traffic.round_trip {
                    histogram.observe(round_trip.as_secs_f64());
                }
            }
            before = now;
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
    }

    pub(crate) fn register(&self, registry: &mut Registry, kv_service: &KvService, status: &Status) {
        let (store, progress) = (kv_service.store(), kv_service.progress());
        let (size, is_learner) = (store.size(), status.membership.learners().contains(&status.id));
        let gauges = [
            ("server_has_leader", "Whether the node knows a leader: 1 or 0", status.leader.is_some().into()),
            ("server_is_leader", "Whether the node leads: 1 or 0", (status.leader == Some(status.id)).into()),
            ("server_is_learner", "Whether the node is a learner: 1 or 0", is_learner.into()),
            ("server_proposals_pending", "Writes that wait for the leader", kv_service.proposals.pending.load(Relaxed)),
            (
                "server_quota_backend_bytes",
                "The quota; without one, the store's size plus the free space above the reserve",
                kv_service.largest_size(),
            ),
            ("mvcc_db_total_size_in_bytes", "Size of the store's files and buffers, without the log", size),
            (
                "mvcc_db_total_size_in_use_in_bytes",
                "Size of the store without obsolete values",
                store.size_in_use().min(size),
            ),
            ("debugging_mvcc_current_revision", "The current revision", progress.revision.max(0).cast_unsigned()),
            ("debugging_mvcc_compact_revision", "The oldest revision", progress.compacted.max(0).cast_unsigned()),
        ];
        let etcd = registry.sub_registry_with_prefix("etcd");
        for (name, help, value) in gauges {
            etcd.register(name, help, gauge(value));
        }
        if let Some(keys) = kv_service.key_count() {
            etcd.register("debugging_mvcc_keys_total", "Keys at their last count", gauge(keys));
        }
        let slow_batches = store.batches().buckets().filter(|(end, _)| *end > SLOW_APPLY).map(|(_, count)| count).sum();
        for (name, help, value) in [
            ("server_slow_apply", "Batches of entries that took over 100 ms to apply", slow_batches),
            ("server_leader_changes_seen", "How often the node has got a leader", self.leader_changes.get()),
            ("server_proposals_committed", "Last entry that is committed", status.commit_index.0),
            ("server_proposals_applied", "Last entry that is applied", status.applied_index.0),
            (
                "server_proposals_failed",
                "Writes that no leader has carried out in time",
                kv_service.proposals.failed.load(Relaxed),
            ),
            ("mvcc_put", "Puts that the node has applied", store.operations().puts.load(Relaxed)),
            ("mvcc_delete", "Deletes that the node has applied", store.operations().deletes.load(Relaxed)),
        ] {
            etcd.register(name, help, ConstCounter::new(value));
        }
        let minor_version = VERSION.rsplit_once('.').map_or(VERSION, |(minor, _)| minor);
        for (name, help, value) in [
            ("server_id", "1, with the node's id", format!("{:x}", status.id.0)),
            ("server_version", "1, with the version of etcd whose API is served", VERSION.to_owned()),
            (
                "cluster_version",
                "1, with the major and minor version of etcd whose API is served",
                minor_version.to_owned(),
            ),
        ] {
            let family = Family::<Label, Gauge>::default();
            family.get_or_create(&[(name, value)]).set(1);
            etcd.register(name, help, family);
        }
        let syncs = DurationHistogram(kv_service.raft().metrics().syncs.clone());
        etcd.register("disk_wal_fsync_duration_seconds", "How long a sync of the log takes", syncs);
        let batches = DurationHistogram(store.batches().clone());
        etcd.register("disk_backend_commit_duration_seconds", "How long it takes to apply a batch of entries", batches);
        self.register_peers(etcd.sub_registry_with_prefix("network"), kv_service.raft());
        register_process(registry.sub_registry_with_prefix("process"));
    }

    fn register_peers(&self, registry: &mut Registry, raft: &Raft) {
        let [sent, received, dropped] = [(); 3].map(|()| Family::<Label, Counter>::default());
        let active = Family::<[(&'static str, String); 2], Gauge>::default();
        for (peer, traffic) in traffic(raft) {
            let ([local], [remote]) = (label("Local", raft.id()), label("Remote", peer));
            active.get_or_create(&[local, remote]).set(traffic.round_trip.is_some().into());
            sent.get_or_create(&label("To", peer)).inc_by(traffic.sent_bytes);
            received.get_or_create(&label("From", peer)).inc_by(traffic.received_bytes);
            dropped.get_or_create(&label("To", peer)).inc_by(traffic.dropped);
        }
        registry.register("active_peers", "Whether a peer is connected: 1 or 0", active);
        let registry = registry.sub_registry_with_prefix("peer");
        registry.register("sent_bytes", "Bytes of messages to a peer", sent);
        registry.register("received_bytes", "Bytes of messages from a peer", received);
        registry.register("sent_failures", "Messages for a peer that were dropped", dropped);
        registry.register(
            "round_trip_time_seconds",
            "Round trip to a peer, sampled once a second",
            self.round_trips.clone(),
        );
    }
}

/// Without `/proc` there are none.
fn register_process(registry: &mut Registry) -> Option<()> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // By their numbers in proc_pid_stat(5). The second is the program's name, which may have blanks.
    let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let seconds = (field(14)? + field(15)?) as f64 / rustix::param::clock_ticks_per_second() as f64;
    registry.register("cpu_seconds", "Processor time", ConstCounter::new(seconds));
    registry.register("resident_memory_bytes", "Memory in use", gauge(field(24)? * rustix::param::page_size() as u64));
    registry.register("open_fds", "Open files", gauge(fs::read_dir("/proc/self/fd").ok()?.count() as u64));
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current?;
    registry.register("max_fds", "Limit of open files", gauge(limit));
    Some(())
}
