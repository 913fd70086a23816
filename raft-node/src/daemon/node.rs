//! Starts the parts of a node, and stops them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use raft_net::TlsIdentity;
use raft_node::client::{Service, ServiceLimits};
use raft_node::config::NodeConfig;
use raft_node::kv::{KvIdentity, KvStore};
use raft_node::{Damage, Fatal, Raft};
use raft_node_cluster::disk::Disk;
use raft_node_cluster::monitoring;
use raft_node_cluster::monitoring::{Findings, Monitor};
use raft_node_cluster::repair::Repair;
use raft_node_kv::commands::Phase;
use raft_node_kv::service::{Duties, KvService, Rules};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use super::application::KvApplication;
use super::certificates::Certificates;
use super::drop_in::InPlaceOfEtcd;
use super::repair::{self, End};
use super::services::{self, Services};
use super::signals::Signals;
use super::{advice, damage, layout, new_cluster, survivor};

const START_A_REPLICA: &str = "its own program calls `ReplicaBuilder::start`";

/// Runs a node until it is told to stop, fails, or is to be repaired. `joins` is whether the command line says so.
pub(crate) async fn run(mut config: NodeConfig, joins: bool, signals: Signals) -> Result<End> {
    refuse_replica(&config, START_A_REPLICA)?;
    refuse_etcd_data(&config)?;
    config.tcp = listens_on_tcp(&config)?;
    if joins {
        new_cluster::unmark(&config.data_dir)?;
    }
    let serve = async |config, signals, repair| Box::pin(serve(config, signals, repair)).await;
    repair::around(config, signals, serve).await
}

/// Reads the certificates that a start would read, and returns what it would warn of.
pub(crate) fn check(config: &NodeConfig) -> Result<Vec<String>> {
    refuse_replica(config, START_A_REPLICA)?;
    refuse_etcd_data(config)?;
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
        "`node.tcp` needs TCP {address}, but `etcd.listen` has that port: give one of the two another"
    );
    tracing::warn!(%address, "clients have this TCP port, so peers reach this member over UDP only");
    Ok(false)
}

/// The part of [`check`] that does not look at the data directory.
pub(crate) fn check_certificates(config: &NodeConfig) -> Result<Vec<String>> {
    Certificates::load(config, None)?;
    services::check(config)
}

/// Fails if the data directory has the folder `member` of etcd, or of a node in its place. A node would begin empty there.
pub(crate) fn refuse_etcd_data(config: &NodeConfig) -> Result<()> {
    let folder = config.data_dir.join(layout::MEMBER);
    anyhow::ensure!(
        !folder.join(layout::IDENTITY).exists(),
        "{} holds the data of a node that is started as etcd: use `raft-node etcd`, or another data directory",
        folder.display()
    );
    anyhow::ensure!(
        !["snap", "wal"].iter().any(|name| folder.join(name).is_dir()),
        "{} holds the data of etcd: `raft-node etcd` converts them. Or give `raft-node restore` a snapshot of etcd, and \
         another data directory",
        folder.display()
    );
    Ok(())
}

/// Fails, with this `advice`, if the data directory says that its state machine is not the key-value store.
pub(crate) fn refuse_replica(config: &NodeConfig, advice: &str) -> Result<()> {
    let file = config.data_dir.join(layout::REPLICA);
    anyhow::ensure!(
        !file.exists(),
        "the data directory is that of a `Replica`, as {} says, and has no key-value store: {advice}",
        file.display()
    );
    Ok(())
}

async fn serve(config: NodeConfig, Signals { mut stop, reload }: Signals, repair: Repair) -> Result<()> {
    let in_place = InPlaceOfEtcd::new(&config)?;
    let certificates = Certificates::load(&config, Some(in_place.other_cluster()))?;
    let (tls, data_dir) = (certificates.current(), config.data_dir.clone());
    let mut services = Services::prepare(&config)?;
    let application = services.application.clone();
    let secret_peers = super::secret_peers::follow(config.clone(), application.clone(), certificates.sender());
    let findings = Findings::new(monitoring::Node {
        id: config.id,
        cluster: config.cluster.clone(),
        data_dir: data_dir.clone(),
        tls: tls.clone(),
        max_connections: config.limits.service.connections,
        repair: Some(repair.clone()),
        application: application.clone(),
    });
    if let Some(address) = config.metrics_listen {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("cannot listen at `metrics.listen`, {address}"))?;
        tokio::spawn(monitoring::serve(listener, findings.clone()));
    }
    services.serve_probes(&findings)?;
    let starting = async {
        let store = open_store(&config).await?;
        let monitor = Monitor::new(findings.clone(), config.raft.priority);
        let parts = Parts {
            application: application.clone(),
            duties: services.duties.clone(),
            findings: findings.clone(),
            repair: repair.clone(),
        };
        let kv_service = start(config, store, tls, parts).await?;
        services.start(kv_service.clone(), findings, repair.clone());
        anyhow::Ok((kv_service, monitor))
    };
    let (kv_service, mut monitor) = tokio::select! {
        started = starting => started?,
        // Reading a large log or restoring a snapshot can take minutes. No request has been answered yet, so the node
        // need not be stopped in an orderly way.
        _ = &mut stop => {
            tracing::info!("stopped before it was ready");
            return Ok(());
        }
    };
    let (raft, store) = (kv_service.raft().clone(), kv_service.store().clone());
    tokio::spawn(repair.clone().run(raft.clone(), true));
    tokio::spawn(secret_peers);
    services.keep_certificates(certificates, reload);
    let failure = tokio::select! {
        biased;
        ended = raft.stopped() => ended.err().map(anyhow::Error::new),
        failure = damage::watch(&raft, &store, &data_dir) => {
            tracing::error!(error = %failure, "the node stops");
            Some(failure)
        }
        ended = in_place.watch(&raft, &application, &repair) => ended.err(),
        failure = services.cannot_serve() => Some(failure),
        never = monitor.run(&raft) => match never {},
        _ = stop => None,
    };
    monitor.stop();
    services.stop().await;
    kv_service.stop();
    raft.shutdown();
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
    Ok(())
}

/// Opens the store on a thread of its own, so that signals and `/health` are answered meanwhile.
async fn open_store(config: &NodeConfig) -> Result<KvStore> {
    let identity = KvIdentity { cluster: config.cluster.clone(), node: config.id };
    let config = config.clone();
    let open = move || {
        layout::prepare(&config.data_dir)?;
        survivor::finish_interrupted(&config)?;
        Ok(KvStore::open(config.data_dir.join(layout::KV), &identity, &config.kv)?)
    };
    let (opened, store) = oneshot::channel();
    thread::Builder::new().name("kv-open".into()).spawn(move || drop(opened.send(open())))?;
    store.await.context("the thread that opens the store is gone")?
}

/// What the client service consults, beside the node itself.
struct Parts {
    application: Arc<KvApplication>,
    duties: Duties,
    findings: Arc<Findings>,
    repair: Repair,
}

async fn start(
    config: NodeConfig,
    store: KvStore,
    tls: watch::Receiver<TlsIdentity>,
    parts: Parts,
) -> Result<Arc<KvService>> {
    let net_settings = config.net_settings();
    let advice = advice::of(&config);
    let NodeConfig { id, cluster, name, data_dir, listen, join, peers, raft: mut settings, limits, access, .. } =
        config;
    let (snapshot, timings) = (config.snapshot, config.timings);
    let mut storage = raft_storage::StoreOptions::default();
    storage.engine = config.engine;
    storage.journal.direct_io = config.direct_io;
    let first = tls.borrow().clone();
    let told = peers.get(&id).and_then(|address| address.parse::<SocketAddr>().ok());
    if !first.names_own_host() {
        tracing::warn!(
            "the certificate for peers does not name the host of this member's peer URL, so they will refuse it"
        );
    }
    Disk::of(&data_dir).context("cannot tell the size of the disk")?.fit(&mut storage);

    let Parts { application, duties, findings, repair } = parts;
    let rules = Rules { access, max_value_bytes: limits.max_value_bytes };
    let (service_cluster, watched) = (cluster.clone(), store.monitor());
    let runtime = tokio::runtime::Handle::current();
    let (made, kv_service) = oneshot::channel();
    if config.etcd.is_some() || watched.progress().borrow().phase != Phase::Off {
        // Watchers at the followers wait for this news.
        settings.commit_notification_delay = Duration::ZERO;
    }
    let scrub = store.scrub();
    let is_unreachable = config.drop_in.as_ref().is_some_and(|drop_in| drop_in.peer_trust.check().is_err());
    let raft = Raft::builder(store)
        .scrub(config.scrub_bytes_per_second, config.scrub_pause)
        .scrub_also(scrub)
        .identity(id, cluster.clone())
        .data_dir(&data_dir)
        .listen(listen)
        .listen_at_each(config.drop_in.map(|drop_in| drop_in.peer_listeners).unwrap_or_default())
        .net_settings(net_settings)
        .peers(peers)
        .name(name)
        .join(join)
        .unreachable(is_unreachable)
        .tls(first)
        .renewed_tls(tls)
        .snapshot_policy(snapshot)
        .storage_options(storage)
        .timings(timings)
        .tune(move |config| {
            // The seed of the timeouts stays the one that the builder drew.
            let seed = config.seed;
            // Another node may forward a transaction that is longer than any native command.
            let max_entry_bytes = settings.max_entry_bytes.max(config.max_entry_bytes);
            *config = raft_core::Config { seed, max_entry_bytes, ..settings };
        })
        .advice(advice)
        .accept_forwarding()
        .serve_clients(move |raft, clients| {
            // The duties stay off the thread of the node's loop.
            let _entered = runtime.enter();
            let started = KvService::start(raft, watched, rules, duties);
            let serving = started.as_ref().ok().map(|kv_service| {
                application.kv_service.get_or_init(|| kv_service.clone());
                service(kv_service.clone(), service_cluster, limits.service, findings, &repair).run(clients)
            });
            // Otherwise the start was given up.
            let _ = made.send(started);
            async {
                if let Some(serving) = serving {
                    serving.await;
                }
            }
        })
        .start()
        .await?;
    let address = raft.address().unwrap_or(listen);
    if let Some(told) = told.filter(|told| told.ip() == address.ip() && told.port() != address.port()) {
        tracing::warn!(%told, %address, "the others are told another port than the one where this node listens: see `advertise`, or its own entry in `[peers]`");
    }
    if let Err(error) = new_cluster::end_first_start(&data_dir) {
        raft.shutdown();
        // If the node has failed by itself, that is the cause.
        raft.stopped().await.context("the node has stopped")?;
        return Err(error);
    }
    tracing::info!(%address, node = %id, cluster, version = env!("CARGO_PKG_VERSION"), "ready");
    if raft.status().await.is_ok_and(|status| status.membership.members().is_empty()) {
        tracing::info!("{}", advice.awaits_cluster(id));
    }
    let started = kv_service.await.context("the node has stopped")?;
    Ok(started.inspect_err(|_| raft.shutdown())?)
}

fn service(
    kv_service: Arc<KvService>,
    cluster: String,
    limits: ServiceLimits,
    findings: Arc<Findings>,
    repair: &Repair,
) -> Service {
    let (raft, admitting) = (kv_service.raft().clone(), kv_service.clone());
    let admission = repair.admission(&raft, Arc::new(move |name, request| admitting.admit(name, request)));
    let service = Service::new(raft.clone(), cluster, limits)
        .admission(admission)
        .handler(move |name, request| kv_service.handle(name, request));
    monitoring::with_findings(service, &raft, findings)
}
