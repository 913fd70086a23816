//! Starts the parts of a node, and stops them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use raft_net::TlsIdentity;
use raft_net::renewal::Renewal;
use raft_node::config::NodeConfig;
use raft_node::kv::{KvIdentity, KvStore};
use raft_node::{Damage, Fatal, Node};
use raft_node_cluster::monitoring::{Health, Monitoring};
use raft_node_kv::commands::Phase;
use raft_node_kv::service::{KvService, Rules};
use raft_node_runtime::NodeSettings;
use raft_node_runtime::repair::{Repair, Repairs};
use raft_node_runtime::startup::{Interrupted, Marker, Outcome};
use tokio::sync::{oneshot, watch};

use super::application::KvApplication;
use super::certificates;
use super::drop_in::InPlaceOfEtcd;
use super::repair::{self, End};
use super::services::{self, Services};
use super::signals::Signals;
use super::{advice, damage, layout, recovery, secret_peers, start, systemd};

/// Runs a node until it is told to stop, fails, or is to start again. `joins` is whether the command line says so.
pub(crate) async fn run(mut config: NodeConfig, joins: bool, signals: Signals) -> Result<End> {
    let obsolete = start::plan(&config, joins)?.obsolete;
    config.tcp = listens_on_tcp(&config)?;
    let in_place = InPlaceOfEtcd::new(&config);
    let certificates = certificates::of_node(&config, Some(in_place.other_cluster()))?;
    obsolete.into_iter().try_for_each(|marker| marker.delete(&config.data_dir))?;
    let repairs = if config.repair { Repairs::WithRestarts } else { Repairs::Never };
    let repair = Repair::open(&config.data_dir, layout::LAYOUT, &config.cluster, config.id, repairs)?;
    config.join |= repair.joins();
    if joins || repair.joins() {
        config.initial_members.clear();
    }
    let tls = certificates.current();
    let mut settings = node_settings(&config, tls.clone());
    // It outlasts the node, so that probes are answered while a repair is prepared.
    let mut monitoring = Monitoring::new(&mut settings, repair.clone())?;
    let parts = Parts { settings, repair: repair.clone(), monitoring: &mut monitoring, in_place, certificates };
    let serve = async |signals| Box::pin(serve(&config, parts, signals)).await;
    repair::around(&config, &repair, tls, signals, serve).await
}

/// What exists before the node is started.
struct Parts<'a> {
    settings: NodeSettings,
    repair: Repair,
    monitoring: &'a mut Monitoring,
    in_place: InPlaceOfEtcd,
    certificates: Renewal<TlsIdentity>,
}

/// Reads the certificates that a start would read, and returns what it would warn of.
pub(crate) fn check(config: &NodeConfig) -> Result<Vec<String>> {
    listens_on_tcp(config)?;
    check_certificates(config)
}

/// Whether QUIC gets its TCP port. The port of etcd's API comes first, even while that is closed.
fn listens_on_tcp(config: &NodeConfig) -> Result<bool> {
    let mut for_peers = config.drop_in.iter().flat_map(|drop_in| &drop_in.peer_listeners).chain([&config.listen]);
    let overlaps = |one: &SocketAddr, other: SocketAddr| {
        let has_host = one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
        has_host && one.port() == other.port() && one.port() != 0
    };
    let for_clients =
        config.etcd.iter().flat_map(|etcd| &etcd.options.listeners).filter_map(|listen| listen.address.tcp());
    let taken = for_peers.find(|own| for_clients.clone().any(|other| overlaps(own, other)));
    let Some(address) = taken.filter(|_| config.tcp) else { return Ok(config.tcp) };
    anyhow::ensure!(
        config.drop_in.is_some(),
        "`node.tcp` needs TCP {address}, but `etcd.listen` has that port\ngive one of the two another"
    );
    tracing::warn!(%address, "clients have this TCP port, so peers reach this member over UDP only");
    Ok(false)
}

/// The part of [`check`] that does not look at the data directory.
pub(crate) fn check_certificates(config: &NodeConfig) -> Result<Vec<String>> {
    Ok([certificates::of_node(config, None)?.warnings(), services::check(config)?].concat())
}

async fn serve(config: &NodeConfig, parts: Parts<'_>, Signals { mut stop, reload }: Signals) -> Result<End> {
    let Parts { settings, repair, monitoring, in_place, certificates } = parts;
    let data_dir = config.data_dir.clone();
    // A repair may have set files aside since the first plan.
    let outcome = start::plan(config, false)?.outcome;
    let has_request = outcome == Outcome::Bootstrap { is_requested: true };
    let mut services = Services::prepare(config, outcome)?;
    if let Some(address) = config.metrics_listen {
        monitoring.listen(address).await.with_context(|| format!("cannot listen at `metrics.listen`, {address}"))?;
    }
    services.serve_probes(monitoring.findings())?;
    let starting = launch(config, outcome, settings, repair.clone(), monitoring, &services);
    let (node, application) = tokio::select! {
        started = starting => started?,
        // Reading a large log or restoring a snapshot can take minutes. No request has been answered yet, so the node
        // need not be stopped in an orderly way.
        _ = &mut stop => {
            tracing::info!("stopped during its start");
            return Ok(End::Stopped);
        }
    };
    let kv_service = &application.kv_service;
    let (raft, store) = (kv_service.raft().clone(), kv_service.store().clone());
    services.start(kv_service.clone(), monitoring.findings().clone(), repair.clone());
    node.spawn(secret_peers::follow(config.clone(), application.clone(), certificates.sender()));
    services.keep_certificates(&node, certificates, reload);
    // In etcd mode, `in_place` notifies systemd and the log when the member serves, as etcd does.
    if config.drop_in.is_none() {
        node.spawn(systemd::notify_ready());
        let health = Health::new(raft.clone(), monitoring.findings().clone());
        node.spawn(async move {
            health.until_ready().await;
            tracing::info!("ready to serve clients");
        });
    }
    let bootstrap = config.bootstrap();
    let mut end = End::Stopped;
    let failure = tokio::select! {
        biased;
        ended = raft.stopped() => ended.err().map(anyhow::Error::new),
        failure = damage::watch(&raft, &store, &data_dir) => {
            tracing::error!(error = %failure, "the node stops");
            Some(failure)
        }
        ended = in_place.watch(&raft, &application, &repair) => ended.err(),
        failure = services.cannot_serve() => Some(failure),
        _ = stop => None,
        () = bootstrap.requested(&raft), if !has_request => {
            end = End::Restart;
            None
        }
    };
    monitoring.report_stopping();
    services.stop().await;
    kv_service.stop();
    node.shutdown_gracefully().await;
    let stopped = raft.stopped().await;
    // Whichever part has noticed that first. Without a record, a restart would begin anew in an empty directory.
    if data_dir.join(layout::LOG).try_exists().is_ok_and(|exists| !exists) {
        let gone = Arc::new(Fatal::LogGone(data_dir.join(layout::LOG)));
        if layout::prepare(&data_dir).is_ok() {
            Damage::record(&data_dir, &gone.to_string());
        }
        return Err(gone).context("the node has stopped");
    }
    // Damage may have been found since the last check.
    let late = damage::check(&raft, &store, &data_dir);
    failure.map_or(late, Err).context("the node has stopped")?;
    stopped.context("the node did not stop cleanly")?;
    tracing::info!("stopped");
    Ok(end)
}

/// Opens the store on a thread of its own, so that signals and `/health` are answered meanwhile.
async fn open_store(config: &NodeConfig, outcome: Outcome) -> Result<KvStore> {
    let identity = KvIdentity { cluster: config.cluster.clone(), node: config.id };
    let config = config.clone();
    let open = move || {
        layout::prepare(&config.data_dir)?;
        if outcome == Outcome::Finish(Interrupted::Recovery) {
            recovery::finish_interrupted(&config)?;
        }
        Ok(KvStore::open(config.data_dir.join(layout::KV), &identity, &config.kv)?)
    };
    let (opened, store) = oneshot::channel();
    thread::Builder::new().name("kv-open".into()).spawn(move || drop(opened.send(open())))?;
    store.await.context("the thread that opens the store is gone")?
}

async fn launch(
    config: &NodeConfig,
    outcome: Outcome,
    mut settings: NodeSettings,
    repair: Repair,
    monitoring: &Monitoring,
    services: &Services,
) -> Result<(Node, Arc<KvApplication>)> {
    if !settings.tls()?.names_own_host() {
        tracing::warn!(
            "the certificate for peers does not name the host of this member's peer URL, so they will refuse it"
        );
    }
    let store = open_store(config, outcome).await?;
    let watched = store.monitor();
    settings.scrub_also = Some(Box::new(store.scrub()));
    if config.etcd.is_some() || watched.progress().borrow().phase != Phase::Off {
        // Watchers at the followers wait for this news.
        settings.change_home(|home| home.tune(|config| config.commit_notification_delay = Duration::ZERO));
    }
    let rules = Rules {
        access: config.access.clone(),
        max_value_bytes: config.limits.max_value_bytes,
        quota_bytes: config.quota_bytes,
    };
    let launched = Node::launch(settings, repair, store, KvService::policy(config.raft.election_timeout)).await?;
    let kv_service = KvService::new(launched.router(), watched, rules, services.duties.clone(), config.bootstrap());
    let application = Arc::new(services.application(kv_service.clone()));
    let node = monitoring.serve(launched, kv_service.clone(), application.clone()).await;

    let (raft, id) = (kv_service.raft(), config.id);
    let address = raft.address().unwrap_or(config.listen);
    let told = config.peers.get(&id).and_then(|address| address.parse::<SocketAddr>().ok());
    if let Some(told) = told.filter(|told| told.ip() == address.ip() && told.port() != address.port()) {
        tracing::warn!(%told, %address, "the others are told another port than the one where this node listens: see `advertise`, or its own entry in `[peers]`");
    }
    // The log has the node's role by now.
    if let Err(error) = Marker::FirstStart.delete(&config.data_dir) {
        raft.shutdown();
        // If the node has failed by itself, that is the cause.
        raft.stopped().await.context("the node has stopped")?;
        return Err(error.into());
    }
    tracing::info!(%address, node = %id, cluster = config.cluster, version = env!("CARGO_PKG_VERSION"), "node started");
    if raft.status().await.is_ok_and(|status| status.membership.members().is_empty()) {
        tracing::info!("{}", advice::of(config).awaits_cluster(id));
    }
    Ok((node, application))
}

/// Describes the node, except for what depends on its store.
fn node_settings(config: &NodeConfig, tls: watch::Receiver<TlsIdentity>) -> NodeSettings {
    let mut node = NodeSettings::default();
    config.describe(&mut node, tls);
    if let Some(drop_in) = &config.drop_in {
        node.listen_at_each.clone_from(&drop_in.peer_listeners);
        node.is_unreachable = drop_in.peer_trust.check().is_err();
    }
    node.advice = advice::of(config);
    node
}
