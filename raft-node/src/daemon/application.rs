//! What the key-value store adds to the monitoring of its node.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use raft_core::Status;
use raft_net::tcp::ServerIdentity;
use raft_node::{Checks, Raft};
use raft_node_api::facts::names::{HAS_HISTORY, LAST_BACKUP, ONLY_HTTPS, STORE_BYTES, STORE_KEYS};
use raft_node_cluster::monitoring::Application;
use raft_node_kv::commands::Phase;
use raft_node_kv::service::{ALARM, KvService};
use raft_node_runtime::disk::{Disk, Quota, UsedUp};
use tokio::sync::watch;

use super::checks::StoreComparison;

/// What the monitor and the services share.
pub(super) struct KvApplication {
    /// The certificate of `[etcd]`, if there is one.
    pub(super) port_certificate: Option<watch::Receiver<ServerIdentity>>,
    pub(super) port_metrics: Option<Arc<raft_node_etcd::Metrics>>,
    /// Whether the node is not ready until its port is open and the list of members has its name.
    pub(super) is_ready_only_when_listed: bool,
    /// See [`ONLY_HTTPS`].
    pub(super) has_only_https_peers: AtomicBool,
    pub(super) kv_service: Arc<KvService>,
    pub(super) comparison: StoreComparison,
}

impl KvApplication {
    /// See [`LAST_BACKUP`].
    fn last_backup(&self) -> u64 {
        let since_1970 =
            self.kv_service.last_backup().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        since_1970.unwrap_or_default().as_secs()
    }
}

impl Application for KvApplication {
    fn measure_disk(&self, data_dir: &Path, status: &Status) -> io::Result<(Disk, u64)> {
        self.kv_service.measure_disk(data_dir, status)
    }

    fn quota(&self) -> Option<Quota> {
        self.kv_service.quota()
    }

    fn set_short_of_space(&self, is_short: bool) {
        self.kv_service.set_short_of_space(is_short);
    }

    fn limit_writes(&self, bytes: u64, when_used_up: UsedUp) {
        self.kv_service.limit_writes(bytes, when_used_up);
    }

    fn advice_when_full(&self) -> &'static str {
        self.kv_service.advice_when_full()
    }

    fn observe(&self, raft: &Raft, status: &Status, checks: &Checks) {
        self.comparison.look(raft, &status.membership, checks, self.kv_service.store());
    }

    fn local_problem(&self, time: SystemTime) -> Option<String> {
        let expired = self.port_certificate.as_ref().and_then(|certificate| certificate.borrow().check_at(time).err());
        if let Some(why) = expired.map(|error| error.to_string()).or_else(|| self.port_metrics.as_ref()?.obstacle()) {
            return Some(format!("no client can connect to its etcd port: {why}"));
        }
        let why = "etcd's clients refuse its etcd port: the CA of that port's certificate has expired";
        (self.authority_valid_until()? < time).then(|| why.to_owned())
    }

    fn authority_valid_until(&self) -> Option<SystemTime> {
        self.port_certificate.as_ref()?.borrow().authority_valid_until()
    }

    fn alarm(&self) -> Option<String> {
        self.kv_service.progress().has_alarm.then(|| ALARM.to_owned())
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.comparison.counters();
        counters.push((STORE_BYTES, self.kv_service.store().size()));
        counters.push((LAST_BACKUP, self.last_backup()));
        counters.extend(self.kv_service.key_count().map(|keys| (STORE_KEYS, keys)));
        if let Some(certificate) = &self.port_certificate {
            let expires = certificate.borrow().valid_until().duration_since(SystemTime::UNIX_EPOCH);
            counters.push(("etcd.certificate.expires", expires.unwrap_or_default().as_secs()));
        }
        if self.kv_service.progress().phase == Phase::On {
            counters.push((HAS_HISTORY, 1));
        }
        if self.has_only_https_peers.load(Ordering::Relaxed) {
            counters.push((ONLY_HTTPS, 1));
        }
        counters
    }

    /// Tools list the members as soon as a node in place of etcd is ready.
    fn lacks(&self) -> Option<String> {
        let is_open = self.port_metrics.as_ref().is_some_and(|port| port.is_open());
        let is_listed = self.kv_service.is_announced();
        (self.is_ready_only_when_listed && !(is_open && is_listed)).then(|| "it does not serve clients yet".to_owned())
    }

    fn register_unprefixed(
        &self,
        registry: &mut Registry,
        status: &Status,
        _: &std::collections::BTreeMap<String, u64>,
    ) {
        if let Some(port) = &self.port_metrics {
            port.register_as_etcd(registry, &self.kv_service, status);
        }
    }

    fn register(&self, registry: &mut Registry) {
        self.port_metrics.iter().for_each(|api| api.register(registry));
        let seconds = self.last_backup();
        let help = "When the node last sent a complete backup; 0 if it has not since its start";
        registry.register("backup_timestamp_seconds", help, ConstGauge::new(seconds.cast_signed()));
        let now = self.kv_service.progress();
        if now.phase != Phase::On {
            return;
        }
        for (name, help, value) in [
            ("history_revision", "The current revision", now.revision),
            ("history_compacted_revision", "The oldest revision that can be read", now.compacted),
            ("history_leases", "Leases that exist", now.leases.try_into().unwrap_or(i64::MAX)),
            ("history_alarm", "Whether the alarm NOSPACE is raised: 1 or 0", now.has_alarm.into()),
        ] {
            registry.register(name, help, ConstGauge::new(value));
        }
    }
}
