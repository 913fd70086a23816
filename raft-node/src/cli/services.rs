//! What a node runs for history: its duties, and etcd's API.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use raft_net::TlsIdentity;
use raft_node::Raft;
use raft_node::config::NodeConfig;
#[cfg(feature = "etcd")]
use raft_node::etcd;
use raft_node::history::{Duties, History};
use raft_node::kv::KvMonitor;
use raft_node::kv::history::Phase;
use tokio::sync::watch;

use super::admission::Disks;
use super::founding;
use super::monitor::Findings;

/// Adds the metrics of history and of the API.
pub(super) type Register = Box<dyn Fn(&mut Registry) + Send + Sync>;

/// Made before the node starts, so that a port that is taken or a wrong certificate changes nothing.
pub(super) struct Services {
    config: NodeConfig,
    duties: Duties,
    store: Arc<std::sync::OnceLock<KvMonitor>>,
    #[cfg(feature = "etcd")]
    port: Option<etcd::Port>,
    #[cfg(feature = "etcd")]
    server: Option<etcd::Server>,
}

/// Checks what a start would need for `[etcd]`.
pub(super) fn check(config: &NodeConfig) -> Result<()> {
    let Some(etcd) = &config.etcd else { return Ok(()) };
    anyhow::ensure!(
        cfg!(feature = "etcd"),
        "`[etcd]` cannot listen at {}: this build lacks the feature `etcd`",
        etcd.listen
    );
    #[cfg(feature = "etcd")]
    etcd.tls.iter().try_for_each(etcd::check_certificates).context("the certificates of `[etcd]` cannot be used")?;
    Ok(())
}

impl Services {
    pub(super) fn prepare(config: &NodeConfig) -> Result<Self> {
        check(config)?;
        let (retention, election_timeout) = (config.history_retention, config.raft.election_timeout);
        let duties =
            Duties { url: None, founded: !config.join && !founding::has_log(config), retention, election_timeout };
        #[cfg(feature = "etcd")]
        let port = config.etcd.as_ref().map(etcd::Port::bind).transpose()?;
        #[cfg(feature = "etcd")]
        let duties = Duties { url: port.as_ref().map(etcd::Port::url), ..duties };
        Ok(Services {
            config: config.clone(),
            duties,
            store: Arc::default(),
            #[cfg(feature = "etcd")]
            port,
            #[cfg(feature = "etcd")]
            server: None,
        })
    }

    pub(super) fn metrics(&self) -> Register {
        let store = self.store.clone();
        #[cfg(feature = "etcd")]
        let api = self.port.as_ref().map(etcd::Port::metrics);
        Box::new(move |registry| {
            #[cfg(feature = "etcd")]
            api.iter().for_each(|api| api.register(registry));
            let Some(now) = store.get().map(|store| *store.progress().borrow()).filter(|now| now.phase == Phase::On)
            else {
                return;
            };
            for (name, help, value) in [
                ("history_revision", "The current revision", now.revision),
                ("history_compacted_revision", "The oldest revision that can be read", now.compacted),
                ("history_leases", "Leases that exist", now.leases.try_into().unwrap_or(i64::MAX)),
                ("history_alarm", "Whether the alarm NOSPACE is raised: 1 or 0", now.has_alarm.into()),
            ] {
                registry.register(name, help, ConstGauge::new(value));
            }
        })
    }

    pub(super) fn start(
        &mut self,
        raft: &Raft,
        store: KvMonitor,
        tls: watch::Receiver<TlsIdentity>,
        findings: &Arc<Findings>,
    ) -> Result<()> {
        let mut progress = self.store.get_or_init(|| store.clone()).progress();
        let disks = Disks { findings: findings.clone(), store: store.clone(), data_dir: self.config.data_dir.clone() };
        let (raft, room, duties) = (raft.clone(), Arc::new(disks), self.duties.clone());
        let found = findings.clone();
        let start = move || {
            let history =
                History::start(raft, store, tls, room, duties).context("cannot start the duties of history")?;
            found.history.get_or_init(|| Arc::downgrade(&history));
            anyhow::Ok(history)
        };
        #[cfg(feature = "etcd")]
        if let Some(port) = self.port.take() {
            let NodeConfig { cluster, data_dir, access, raft, .. } = self.config.clone();
            let findings = findings.clone();
            let (problem, election_timeout) = (Box::new(move || findings.last().problem), raft.election_timeout);
            self.server = Some(port.serve(etcd::Node {
                history: start()?,
                cluster,
                data_dir,
                access,
                election_timeout,
                problem,
            })?);
            return Ok(());
        }
        // A node without history needs no socket for forwarding.
        let node = self.config.id;
        tokio::spawn(async move {
            if progress.wait_for(|progress| progress.phase != Phase::Off).await.is_ok()
                && let Err(error) = start()
            {
                tracing::error!(%node, error = super::told(&error), "leases will not expire while this node leads: restart it");
            }
        });
        Ok(())
    }

    /// Before the node stops, so that the requests in progress get their answers.
    #[cfg_attr(not(feature = "etcd"), expect(clippy::unused_async))]
    pub(super) async fn stop(&self) {
        #[cfg(feature = "etcd")]
        if let Some(server) = &self.server {
            server.stop().await;
        }
    }
}
