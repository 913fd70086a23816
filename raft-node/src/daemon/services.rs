//! What a node runs for history: its duties, and etcd's API.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use raft_net::TlsIdentity;
use raft_net::renewal::Renewal;
use raft_net::tcp::ServerIdentity;
use raft_node::Node;
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::DropIn;
use raft_node_cluster::monitoring::Findings;
use raft_node_etcd as etcd;
use raft_node_kv::commands::Failure;
use raft_node_kv::commands::Phase;
use raft_node_kv::service::{Announcement, Duties, KvService};
use raft_node_runtime::repair::Repair;
use raft_node_runtime::startup::Outcome;
use tokio::sync::Notify;

use super::application::KvApplication;
use super::certificates;
use super::checks::StoreComparison;

/// Made before the node starts, so that a port that is taken or a wrong certificate changes nothing.
pub(super) struct Services {
    config: NodeConfig,
    pub(super) duties: Duties,
    /// Those of `[etcd]`, until they are [kept](Self::keep_certificates).
    certificates: Option<Renewal<ServerIdentity>>,
    port: Option<etcd::Port>,
    server: Option<etcd::Server>,
}

/// Checks what a start would need for `[etcd]`, and returns what it would warn of.
pub(super) fn check(config: &NodeConfig) -> Result<Vec<String>> {
    let of_certificates = port_certificates(config)?.map_or_default(|it| it.warnings());
    Ok([access_warnings(config), of_certificates].concat())
}

fn port_certificates(config: &NodeConfig) -> Result<Option<Renewal<ServerIdentity>>> {
    let Some(etcd) = &config.etcd else { return Ok(None) };
    let whose = if config.drop_in.is_some() { "for clients" } else { "of `[etcd]`" };
    let advertised = match &config.drop_in {
        Some(drop_in) => drop_in.client_urls.iter().filter(|url| url.starts_with("https://")).cloned().collect(),
        None => vec![etcd.advertise.clone()],
    };
    let loaded = etcd.options.tls.clone().map(|settings| certificates::of_port(settings, advertised)).transpose();
    let loaded = loaded.with_context(|| format!("the certificates {whose} cannot be used"))?;
    if config.drop_in.is_some() {
        return Ok(loaded);
    }
    let url = etcd.advertise.clone();
    Ok(loaded.map(|renewal| renewal.warn_also(move |certificate| certificates::lacks_host(certificate, &url))))
}

/// Names in `[access]` that can be meant for the port, but are more likely mistakes.
fn access_warnings(config: &NodeConfig) -> Vec<String> {
    let has_tls = config.etcd.as_ref().is_some_and(|etcd| etcd.options.tls.is_some());
    if has_tls && config.drop_in.is_none() { config.access_warnings() } else { Vec::new() }
}

fn announcement(config: &NodeConfig) -> Announcement {
    match config.drop_in.clone() {
        Some(DropIn { name, client_urls, peer_urls, .. }) => Announcement { name, client_urls, peer_urls },
        // Its name and its URL are listed from elsewhere. This only says that it has started.
        None => Announcement { name: format!("node-{}", config.id), ..Announcement::default() },
    }
}

impl Services {
    pub(super) fn prepare(config: &NodeConfig, outcome: Outcome) -> Result<Self> {
        let certificates = port_certificates(config)?;
        for warning in access_warnings(config) {
            tracing::warn!("{warning}");
        }
        let (retention, election_timeout) = (config.history_retention, config.raft.election_timeout);
        let duties = Duties {
            url: None,
            founded: matches!(outcome, Outcome::Bootstrap { .. }),
            retention,
            kept_revisions: config.drop_in.as_ref().and_then(|drop_in| drop_in.kept_revisions),
            takes_native_clients: config.drop_in.is_none(),
            announcement: announcement(config),
            election_timeout,
        };
        let port =
            config.etcd.as_ref().map(|etcd| etcd::Port::bind(etcd.into(), certificates.as_ref().map(Renewal::current)));
        let port = port.transpose()?;
        let duties = Duties { url: port.as_ref().map(etcd::Port::url), ..duties };
        Ok(Services { config: config.clone(), duties, certificates, port, server: None })
    }

    /// To be called before the services [start](Self::start).
    pub(super) fn application(&self, kv_service: Arc<KvService>) -> KvApplication {
        KvApplication {
            kv_service,
            port_certificate: self.certificates.as_ref().map(Renewal::current),
            port_metrics: self.port.as_ref().map(etcd::Port::metrics),
            is_ready_only_when_listed: self.config.drop_in.is_some(),
            has_only_https_peers: false.into(),
            comparison: StoreComparison::default(),
        }
    }

    /// Listens at `--listen-metrics-urls`.
    pub(super) fn serve_probes(&self, findings: &Arc<Findings>) -> Result<()> {
        if let Some(drop_in) = &self.config.drop_in {
            let certificate = self.certificates.as_ref().map(Renewal::current);
            let served = etcd::serve_probes(&drop_in.metrics, findings, certificate.as_ref());
            served.context("metrics cannot be served (--listen-metrics-urls)")?;
        }
        Ok(())
    }

    /// Opens the port of etcd's API, if there is one.
    pub(super) fn start(&mut self, kv_service: Arc<KvService>, findings: Arc<Findings>, repair: Repair) {
        if let Some(port) = self.port.take() {
            let health = raft_node_cluster::monitoring::Health::new(kv_service.raft().clone(), findings.clone());
            let progress = kv_service.store().progress();
            let NodeConfig { cluster, data_dir, access, raft, drop_in, .. } = self.config.clone();
            let peer_scheme = drop_in.as_ref().and_then(|own| own.peer_urls.first()?.split_once("://"));
            let lacks_history = move || (progress.borrow().phase != Phase::On).then(|| Failure::Off.to_string());
            self.server = Some(port.serve(etcd::Node {
                kv_service,
                cluster,
                data_dir,
                access,
                is_etcd_mode: drop_in.is_some(),
                election_timeout: raft.election_timeout,
                health: health.with_condition(lacks_history),
                findings,
                repair: Some(repair),
                announcement: drop_in.is_some().then(|| announcement(&self.config)),
                peer_scheme: peer_scheme.map_or("quic", |(scheme, _)| scheme).to_owned(),
                obstacle_to_peers: drop_in.as_ref().and_then(|own| own.peer_trust.check().err()),
                exports_snapshots: drop_in.is_some(),
                setting_names: if drop_in.is_some() { etcd::SettingNames::FLAGS } else { etcd::SettingNames::KEYS },
            }));
        }
    }

    /// Watches the files of the node's `own` certificate, and those of `[etcd]`. Both are read at once on a `reload`.
    pub(super) fn keep_certificates(&mut self, node: &Node, own: Renewal<TlsIdentity>, reload: Arc<Notify>) {
        let (for_node, for_port) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        node.spawn(own.keep(for_node.clone()));
        if let Some(port) = self.certificates.take() {
            node.spawn(port.keep(for_port.clone()));
        }
        node.spawn(async move {
            loop {
                reload.notified().await;
                for_node.notify_one();
                for_port.notify_one();
            }
        });
    }

    /// Returns if the node is started as etcd, and its port cannot open. Such a node has no other way to serve clients.
    pub(super) async fn cannot_serve(&mut self) -> anyhow::Error {
        if let Some(server) = self.server.as_mut().filter(|_| self.config.drop_in.is_some()) {
            return server.cannot_open().await.into();
        }
        std::future::pending().await
    }

    /// Before the node stops, so that the requests in progress get their answers.
    pub(super) async fn stop(&self) {
        if let Some(server) = &self.server {
            server.stop().await;
        }
    }
}
