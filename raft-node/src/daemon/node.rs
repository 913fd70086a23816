//! Starts the parts of a node, and stops them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use raft_net::TlsIdentity;
use raft_node::client::Service;
use raft_node::config::{Limits, NodeConfig};
use raft_node::kv::history::Phase;
use raft_node::kv::{KvIdentity, KvStore};
use raft_node::monitoring::Disk;
use raft_node::monitoring::page::Page;
use raft_node::repair::Repair;
use raft_node::{Damage, Fatal, Metrics, Raft};
use tokio::sync::{oneshot, watch};

use super::admission::{Admission, Disks, through_history};
use super::certificates::Certificates;
use super::monitor::{Findings, Monitor};
use super::repair::{self, End};
use super::services::{self, Services};
use super::signals::Signals;
use super::{exporter, founding};

/// Runs a node until it is told to stop, fails, or is to be repaired. `joins` is whether the command line says so.
pub(crate) async fn run(config: NodeConfig, joins: bool, signals: Signals) -> Result<End> {
    let serve = async |config, signals, repair| Box::pin(serve(config, joins, signals, repair)).await;
    repair::around(config, signals, serve).await
}

/// Reads the certificates that a start would read, and returns what it would warn of.
pub(crate) fn check(config: &NodeConfig) -> Result<Vec<String>> {
    Certificates::load(config.tls.clone(), &config.cluster, config.id)?;
    services::check(config)
}

async fn serve(config: NodeConfig, joins: bool, Signals { mut stop, reload }: Signals, repair: Repair) -> Result<()> {
    let certificates = Certificates::load(config.tls.clone(), &config.cluster, config.id)?;
    let (tls, data_dir) = (certificates.current(), config.data_dir.clone());
    let (findings, (running, seen)) = (Arc::<Findings>::default(), watch::channel(None));
    let mut services = Services::prepare(&config)?;
    let repair = findings.repair.get_or_init(|| repair).clone();
    if let Some(address) = config.metrics_listen {
        let (page, found) = (Page::new(&config, tls.clone()), findings.clone());
        let counters = move |raft: &Raft| counters(raft.metrics(), &found);
        let node = exporter::Node {
            raft: seen,
            findings: findings.clone(),
            counters: Box::new(counters),
            page,
            more: services.metrics(),
        };
        tokio::spawn(exporter::serve(exporter::bind(address).await?, node));
    }
    let starting = async {
        let store = open_store(&config).await?;
        let monitor = Monitor::new(&config, tls.clone(), store.monitor(), findings.clone());
        let watched = store.monitor();
        let raft = start(config, joins, store, tls.clone(), findings.clone()).await?;
        services.start(&raft, watched, tls, &findings)?;
        anyhow::Ok((raft, monitor))
    };
    let (raft, mut monitor) = tokio::select! {
        started = starting => started?,
        // Reading a large log or restoring a snapshot can take minutes. No request has been answered yet, so the node
        // need not be stopped in an orderly way.
        _ = &mut stop => {
            tracing::info!("stopped before it was ready");
            return Ok(());
        }
    };
    tokio::spawn(repair.run(raft.clone(), certificates.current(), true));
    services.keep_certificates(certificates, reload);
    running.send_replace(Some(raft.clone()));
    let failure = tokio::select! {
        biased;
        ended = raft.stopped() => ended.err().map(anyhow::Error::new),
        failure = monitor.run(&raft) => {
            tracing::error!(error = %failure, "the node stops");
            Some(failure)
        }
        _ = stop => None,
    };
    monitor.stop();
    services.stop().await;
    raft.shutdown();
    let stopped = raft.stopped().await;
    // Whichever part has noticed that first. Without a record, a restart would begin anew in an empty directory.
    if data_dir.join("log").try_exists().is_ok_and(|exists| !exists) {
        let gone = Arc::new(Fatal::LogGone(data_dir.join("log")));
        if raft_node::prepare_data_dir(&data_dir).is_ok() {
            Damage::record(&data_dir, &gone.to_string());
        }
        return Err(gone).context("the node has stopped");
    }
    // Damage may have been found since the monitor's last look.
    let late = monitor.check(&raft);
    failure.map_or(late, Err).context("the node has stopped")?;
    stopped.context("the node did not stop cleanly")?;
    tracing::info!("stopped");
    Ok(())
}

/// Opens the store on a thread of its own, so that signals and `/health` are answered meanwhile.
async fn open_store(config: &NodeConfig) -> Result<KvStore> {
    let identity = KvIdentity { cluster: config.cluster.clone(), node: config.id };
    let (data_dir, options) = (config.data_dir.clone(), config.kv.clone());
    let open = move || {
        raft_node::prepare_data_dir(&data_dir)?;
        Ok(KvStore::open(data_dir.join("kv"), &identity, &options)?)
    };
    let (opened, store) = oneshot::channel();
    thread::Builder::new().name("kv-open".into()).spawn(move || drop(opened.send(open())))?;
    store.await.context("the thread that opens the store is gone")?
}

async fn start(
    config: NodeConfig,
    joins: bool,
    store: KvStore,
    tls: watch::Receiver<TlsIdentity>,
    findings: Arc<Findings>,
) -> Result<Raft> {
    let net_limits = config.net_limits();
    let NodeConfig { id, cluster, name, data_dir, listen, join, peers, raft: settings, limits, access, .. } = config;
    let (snapshot, timings) = (config.snapshot, config.timings);
    let mut storage = raft_storage::StoreOptions::default();
    storage.engine = config.engine;
    storage.journal.direct_io = config.direct_io;
    let first = tls.borrow().clone();
    let told = peers.get(&id).and_then(|address| address.parse::<SocketAddr>().ok());
    Disk::of(&data_dir).context("cannot tell the size of the disk")?.fit(&mut storage);

    let (service_cluster, progress) = (cluster.clone(), store.monitor().progress());
    let disks = Disks { findings, store: store.monitor(), data_dir: data_dir.clone() };
    let scrub = store.scrub();
    let raft = Raft::builder(store)
        .scrub(config.scrub_bytes_per_second, config.scrub_pause)
        .scrub_also(scrub)
        .identity(id, cluster.clone())
        .data_dir(&data_dir)
        .listen(listen)
        .net_limits(net_limits)
        .peers(peers)
        .name(name)
        .join(join)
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
        .accept_forwarding()
        .serve_clients(move |raft, clients| {
            // This runs before any peer is let in.
            if let Some(reports) = raft.reports().filter(|_| progress.borrow().phase != Phase::Off) {
                reports.require_upgraded_peers();
            }
            let (leader, max_value_bytes) = (raft.leader(), limits.max_value_bytes);
            service(Admission { raft, leader, access, max_value_bytes, disks, progress }, service_cluster, limits)
                .run(clients)
        })
        .start()
        .await?;
    let address = raft.address().unwrap_or(listen);
    if let Some(told) = told.filter(|told| told.ip() == address.ip() && told.port() != address.port()) {
        tracing::warn!(%told, %address, "the others are told another port than the one where this node listens: see `advertise`, or its own entry in `[peers]`");
    }
    if let Err(error) = founding::finish(&raft, &data_dir, joins).await {
        raft.shutdown();
        // If the node has failed by itself, that is the cause.
        raft.stopped().await.context("the node has stopped")?;
        return Err(error);
    }
    tracing::info!(%address, node = %id, cluster, version = env!("CARGO_PKG_VERSION"), "ready");
    Ok(raft)
}

fn service(admission: Admission, cluster: String, limits: Limits) -> Service {
    let (raft, findings) = (admission.raft.clone(), admission.disks.findings.clone());
    let mut admission: raft_node_runtime::server::Admission =
        Arc::new(move |name, request| admission.admit(name, request));
    if let Some(repair) = findings.repair.get() {
        admission = repair.admission(&raft, admission);
    }
    let (metrics, found) = (raft.metrics().clone(), findings.clone());
    Service::new(raft, cluster, limits.service)
        .admission(admission)
        .handler({
            let findings = findings.clone();
            move |request| through_history(&findings, request)
        })
        .metrics(Arc::new(move || counters(&metrics, &found)))
        .not_ready(move || not_ready(&findings))
}

/// Why the node cannot serve, beside what its Raft knows.
fn not_ready(findings: &Findings) -> Option<String> {
    let is_repaired = findings.repair.get().is_some_and(Repair::is_running);
    let repair = is_repaired.then(|| "it is being repaired, and comes back by itself".to_owned());
    repair.into_iter().chain(findings.last().problem).reduce(|first, second| format!("{first}; {second}"))
}

fn counters(metrics: &Metrics, findings: &Findings) -> BTreeMap<String, u64> {
    let mut counters = findings.checks.counters();
    let mut add = |name: &str, value: u64| {
        counters.insert(name.to_owned(), value);
    };
    if let Some((disk, reserve)) = findings.last().disk {
        add("disk.size_bytes", disk.size);
        add("disk.free_bytes", disk.free);
        add("disk.reserved_bytes", reserve);
    }
    findings.repair.get().into_iter().flat_map(Repair::counters).for_each(|(name, value)| add(name, value));
    if let Some(log) = &metrics.storage {
        add("log.writes", log.writes());
        add("log.syncs", log.syncs());
        add("log.entries", log.entries());
        add("log.bytes_written", log.bytes_written());
    }
    if let Some(expires) = *findings.certificate_expires.borrow() {
        add("certificate.expires", expires);
    }
    if let Some(expires) = findings.port_certificate_expires() {
        add("etcd.certificate.expires", expires);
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
    counters
}
