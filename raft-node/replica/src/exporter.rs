//! A replica's metrics, health and status page.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use raft_core::Status;
use raft_node_cluster::monitoring;
use raft_node_cluster::monitoring::{Application, Findings, Monitor};
use raft_node_runtime::{Checks, Raft, StartError};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use super::long_work::Work;
use super::shared::Shared;

/// What a replica adds to monitoring.
pub(super) struct Observer {
    shared: Arc<Shared>,
    /// Which snapshot is damaged, once the scrub or a transfer has found one.
    damage: OnceLock<String>,
}

impl Observer {
    pub(super) fn new(shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Observer { shared, damage: OnceLock::new() })
    }
}

impl Application for Observer {
    fn observe(&self, raft: &Raft, _: &Status, _: &Checks) {
        if let Some(cause) = raft.metrics().snapshots.damage() {
            self.damage.get_or_init(|| cause.to_owned());
        }
    }

    fn local_problem(&self, _: SystemTime) -> Option<String> {
        let Some(cause) = self.damage.get() else { return self.shared.reach.lock().problem.clone() };
        Some(format!("{cause}. If you trust the disk, make a new snapshot, and then restart the node"))
    }

    fn computes_checksum(&self) -> bool {
        self.shared.work.is_at(Work::Checksum)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.shared.counters()
    }
}

/// Answers from before the node's start until its end. Dropping it before the start ends it.
pub(super) struct Exporter {
    pub(super) findings: Arc<Findings>,
    address: SocketAddr,
    /// Takes the running node, and its priority as a leader.
    started: oneshot::Sender<(Raft, u8)>,
    /// Closes when the port has.
    open: watch::Receiver<()>,
}

impl Exporter {
    pub(super) async fn start(address: SocketAddr, node: monitoring::Node) -> Result<Self, StartError> {
        let failed = |error| StartError::Setting(format!("cannot listen at {address} for `metrics`: {error}"));
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let findings = Findings::new(node);
        let (started, starts) = oneshot::channel();
        let (is_open, open) = watch::channel(());
        let (served, watched) = (findings.clone(), findings.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = monitoring::serve(listener, served) => {}
                () = monitor(watched, starts) => {}
            }
            drop(is_open);
        });
        Ok(Exporter { findings, address, started, open })
    }

    /// Returns the address of the port, and a channel that closes with it.
    pub(super) fn attach(self, raft: Raft, priority: u8) -> (SocketAddr, watch::Receiver<()>) {
        // It fails only if the runtime ends.
        let _ = self.started.send((raft, priority));
        (self.address, self.open)
    }

    /// For a node that has not started. Returns when the port is free for the next attempt.
    pub(super) async fn close(mut self) {
        drop(self.started);
        let _ = self.open.changed().await;
    }
}

async fn monitor(findings: Arc<Findings>, starts: oneshot::Receiver<(Raft, u8)>) {
    let Ok((raft, priority)) = starts.await else { return };
    let mut monitor = Monitor::new(findings, priority);
    tokio::select! {
        never = monitor.run(&raft) => match never {},
        _ = raft.stopped() => {}
    }
    monitor.stop();
}
