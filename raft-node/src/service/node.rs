//! The life of a node's process: start, bootstrap on request, repair, and an orderly end.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;

use raft_net::TlsIdentity;
use raft_node_replica::AppError;
use raft_node_runtime::StartError;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::error::ServiceError;
use super::kind::ServiceBuilder;
use super::signals::catch_signals;
use crate::config::NodeConfig;

/// Runs the node that a configuration file describes, until SIGTERM or SIGINT. It is meant to be the last call of `main`,
/// since it [takes over the signals](catch_signals) of the process.
///
/// `builder` gives the application and the rights of its clients, and is called for each start. The file gives the id, the
/// addresses, the data directory, the certificate, the limits of the network, the scrub and the port for metrics. Its `[raft]`
/// and `[snapshot]` replace the builder's `tune` and `snapshot_policy` if they change a default. A key that only the key-value
/// store has is an error.
///
/// - A node without data waits for `raft-node new-cluster`, or to be added, unless the file has `join = false`.
/// - The certificate and the CRL are read again when their files are replaced, and at SIGHUP.
/// - A node whose log is corrupt is [repaired](crate::Replica::start_with_repair), unless the file has `repair = false`.
///
/// # Errors
/// The node cannot start, or has failed and cannot be repaired.
pub async fn run<B: ServiceBuilder>(config: impl AsRef<Path>, builder: impl FnMut() -> B) -> Result<(), ServiceError> {
    run_with(config, builder, async |_| Ok(())).await
}

/// Like [`run`], and also runs a `task` with the node's handle, such as a server for your own API.
///
/// A bootstrap or a repair starts the node again. The task is then dropped, and is called with the new handle. If the task
/// returns `Ok`, the node goes on without it.
///
/// # Errors
/// As for `run`. An error of the task shuts the node down.
pub async fn run_with<B: ServiceBuilder>(
    config: impl AsRef<Path>,
    mut builder: impl FnMut() -> B,
    mut task: impl AsyncFnMut(B::Node) -> Result<(), AppError>,
) -> Result<(), ServiceError> {
    let config = NodeConfig::of_service(config.as_ref())?;
    let renewal = config.certificate()?;
    let tls = renewal.current();
    let reload = Arc::new(Notify::new());
    // Nothing is logged at the second signal, since the log may be what hangs.
    let mut stop = catch_signals(reload.clone(), |_| ()).map_err(ServiceError::Signals)?;
    let mut renewing = JoinSet::new();
    renewing.spawn(renewal.keep(reload));

    let bootstrap = config.bootstrap();
    loop {
        let is_requested = bootstrap.is_requested();
        let node = tokio::select! {
            biased;
            // No request has been answered yet, so the node need not be stopped in an orderly way.
            _ = &mut stop => return Ok(()),
            started = Box::pin(start(&config, &tls, is_requested, &mut builder)) => started?,
        };
        let raft = B::raft(&node);
        if raft.status().await.is_ok_and(|status| status.membership.members().is_empty()) {
            tracing::info!("the node belongs to no cluster yet: it waits for `raft-node new-cluster`, or to be added");
        }
        let task_failure = async {
            match task(node.clone()).await {
                Ok(()) => pending().await,
                Err(error) => ServiceError::Task(error),
            }
        };
        // `None` asks for another start.
        let end = tokio::select! {
            biased;
            _ = &mut stop => Some(Ok(())),
            stopped = B::stopped(&node) => match stopped {
                Err(fatal) if fatal.is_damage() && config.repair => {
                    tracing::error!(error = %fatal, "the node has stopped, and starts again to repair itself");
                    continue;
                }
                stopped => return stopped.map_err(ServiceError::Stopped),
            },
            error = task_failure => Some(Err(error)),
            () = bootstrap.requested(raft), if !is_requested => None,
        };
        // A task also fails because its node does, and then that failure is the cause.
        match (B::shutdown(&node).await, end) {
            (Err(fatal), Some(Err(_))) if fatal.is_damage() && config.repair => {}
            (Err(fatal), _) => return Err(ServiceError::Stopped(fatal)),
            (Ok(()), Some(end)) => return end,
            (Ok(()), None) => {}
        }
    }
}

async fn start<B: ServiceBuilder>(
    config: &NodeConfig,
    tls: &watch::Receiver<TlsIdentity>,
    is_requested: bool,
    mut builder: impl FnMut() -> B,
) -> Result<B::Node, StartError> {
    let mut configured = || {
        builder().metrics(config.metrics_listen).node_settings(|node| {
            config.describe(node, tls.clone());
            node.bootstrap = Some(config.bootstrap());
            node.change_home(|home| home.join(config.join && !is_requested));
        })
    };
    if config.repair { B::start_with_repair(configured).await } else { configured().start().await }
}
