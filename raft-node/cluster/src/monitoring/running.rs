//! The monitoring of one node, from before its start until after its end.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use raft_node_runtime::repair::Repair;
use raft_node_runtime::server::GroupService;
use raft_node_runtime::{LaunchedNode, Node, NodeSettings, StartError};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::application::Application;
use super::exporter;
use super::findings::{Findings, MonitoredNode};
use super::monitor::Monitor;
use super::status::WithFindings;

/// The monitor of a node, and its port for metrics and probes.
///
/// It exists before the node, because probes want an answer during a long start: until [`serve`](Self::serve) has returned,
/// they hear that the node is starting. The port stays open after the node has stopped, as during a repair, until this is
/// [closed](Self::close) or dropped.
pub struct Monitoring {
    findings: Arc<Findings>,
    /// The node's configured one, as a leader.
    priority: u8,
    address: Option<SocketAddr>,
    is_stopping: CancellationToken,
    is_closed: CancellationToken,
    port: TaskTracker,
}

impl Monitoring {
    /// For the node with these `settings`.
    ///
    /// # Errors
    /// Its identity, its certificate or its data directory is not set.
    pub fn new(settings: &mut NodeSettings, repair: Repair) -> Result<Self, StartError> {
        let first = settings.tls()?.clone();
        let node = MonitoredNode {
            id: settings.identity()?.node,
            cluster: settings.identity()?.cluster.clone(),
            data_dir: settings.data_dir()?.to_owned(),
            tls: settings.renewed_tls.clone().unwrap_or_else(|| watch::channel(first).1),
            repair,
        };
        Ok(Monitoring {
            findings: Findings::new(node),
            priority: settings.home_config()?.priority,
            address: None,
            is_stopping: CancellationToken::new(),
            is_closed: CancellationToken::new(),
            port: TaskTracker::new(),
        })
    }

    /// What the monitor has found, for other ports.
    pub fn findings(&self) -> &Arc<Findings> {
        &self.findings
    }

    /// Serves the findings over plain HTTP, on the calling Tokio runtime.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn listen(&mut self, address: SocketAddr) -> io::Result<()> {
        let listener = TcpListener::bind(address).await?;
        self.address = Some(listener.local_addr()?);
        self.port
            .spawn(self.is_closed.clone().run_until_cancelled_owned(exporter::serve(listener, self.findings.clone())));
        Ok(())
    }

    /// Where it [listens](Self::listen).
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Like [`LaunchedNode::serve`]. The node's status then has the findings, and a monitor looks after the node.
    pub async fn serve(
        &self,
        launched: LaunchedNode,
        service: Arc<dyn GroupService>,
        application: Arc<dyn Application>,
    ) -> Node {
        self.findings.application.get_or_init(|| application);
        let raft = launched.router().raft.clone();
        let service = WithFindings { service, metrics: raft.metrics().clone(), findings: self.findings.clone() };
        let node = launched.serve(Arc::new(service)).await;

        let mut monitor = Monitor::new(node.clone(), self.findings.clone(), self.priority);
        let is_stopping = self.is_stopping.clone();
        node.spawn(async move {
            is_stopping.run_until_cancelled(monitor.run(&raft)).await;
        });
        node
    }

    /// From now on, probes and statuses say that the node is stopping.
    pub fn report_stopping(&self) {
        self.is_stopping.cancel();
    }

    /// Closes the port, and returns when its address is free.
    pub async fn close(&self) {
        self.is_closed.cancel();
        self.port.close();
        self.port.wait().await;
    }
}

impl Drop for Monitoring {
    fn drop(&mut self) {
        self.is_closed.cancel();
    }
}
