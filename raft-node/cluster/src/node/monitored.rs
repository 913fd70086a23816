//! The monitor of a node, and its port for metrics.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use raft_node_runtime::Raft;
use raft_node_runtime::disk::Disk;
use raft_node_runtime::server::Service;
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::ClusterNode;
use crate::monitoring::{self, Application, Findings, Monitor, Shards};

pub(super) struct Monitored {
    findings: Arc<Findings>,
    is_stopping: Arc<Notify>,
}

impl ClusterNode {
    /// Has a [`Monitor`] look after the node once it has started. Until then the findings say that it is starting.
    pub fn monitor(&self, application: Arc<dyn Application>) -> Arc<Findings> {
        let node = monitoring::Node {
            id: self.settings.id,
            cluster: self.settings.cluster.clone(),
            data_dir: self.settings.data_dir.clone(),
            tls: self.settings.tls.clone(),
            repair: Some(self.repair.clone()),
            application,
        };
        let monitored = Monitored { findings: Findings::new(node), is_stopping: Arc::default() };
        self.monitored.get_or_init(|| monitored).findings.clone()
    }

    /// Has the monitor look after these `shards`, too, if the node has one.
    pub fn monitor_shards(&self, shards: Arc<dyn Shards>) {
        if let Some(monitored) = self.monitored.get() {
            monitored.findings.add_shards(shards);
        }
    }

    /// Serves the `findings` over plain HTTP until the node is closed, and returns where.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn serve_metrics(&self, address: SocketAddr, findings: Arc<Findings>) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        self.spawn(monitoring::serve(listener, findings));
        Ok(address)
    }

    /// From now on, probes and statuses say that the node is stopping.
    pub fn report_stopping(&self) {
        if let Some(monitored) = self.monitored.get() {
            monitored.is_stopping.notify_one();
        }
    }

    pub(super) fn with_findings(&self, port: Service, raft: &Raft) -> Service {
        match self.monitored.get() {
            Some(monitored) => monitoring::with_findings(port, raft, monitored.findings.clone()),
            None => port,
        }
    }

    /// Tells how many bytes must stay free on a disk. Only a monitor knows what the application needs there.
    pub(super) fn monitored_reserve(&self) -> impl Fn(Disk) -> u64 + use<> {
        let findings = self.monitored.get().map(|monitored| monitored.findings.clone());
        move |disk| findings.as_ref().and_then(|findings| findings.reserve()).unwrap_or(disk.reserve(0))
    }

    /// `priority` is the node's configured one, as a leader.
    pub(super) fn start_monitor(&self, raft: &Raft, priority: u8) {
        let Some(monitored) = self.monitored.get() else { return };
        let mut monitor = Monitor::new(monitored.findings.clone(), priority);
        let (raft, is_stopping) = (raft.clone(), monitored.is_stopping.clone());
        self.spawn(async move {
            tokio::select! {
                never = monitor.run(&raft) => match never {},
                _ = raft.stopped() => {}
                () = is_stopping.notified() => {}
            }
            monitor.stop();
        });
    }
}
