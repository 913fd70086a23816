//! Runs a node so that damage ends in a [repair](raft_node_cluster::repair) if one is possible.

use std::pin::pin;

use anyhow::Result;
use raft_node::config::NodeConfig;
use raft_node_client::Dialler;
use raft_node_cluster::repair::Repair;
use tokio::sync::oneshot;

use super::certificates::Certificates;
use super::errors::told;
use super::layout::LAYOUT;
use super::remedy::{self, NeedsRepair};
use super::signals::Signals;

/// How a node has ended without an error.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    Stopped,
    /// The program is to be started again, for a repair.
    Restart,
}

/// Runs `serve`.
pub(super) async fn around(
    mut config: NodeConfig,
    Signals { mut stop, reload }: Signals,
    serve: impl AsyncFnOnce(NodeConfig, Signals, Repair) -> Result<()>,
) -> Result<End> {
    let (id, settings) = (config.id, config.clone());
    let repair = Repair::open(&config.data_dir, LAYOUT, &config.cluster, id, config.repair)?;
    config.join |= repair.joins();
    let (end, ends) = oneshot::channel();
    let mut serving = pin!(async {
        let served = serve(config, Signals { stop: ends, reload }, repair.clone()).await;
        served.map_err(|error| remedy::add(&settings, error))
    });
    let found: NeedsRepair = tokio::select! {
        served = &mut serving => match served {
            Ok(()) => return Ok(End::Stopped),
            Err(error) => error.downcast()?,
        },
        _ = &mut stop => {
            let _ = end.send(());
            return serving.await.map(|()| End::Stopped);
        }
        () = repair.restart_wanted() => {
            let _ = end.send(());
            // The files are set aside however the node ends.
            if let Err(error) = serving.await {
                tracing::warn!(error = %told(&error), "while stopping for a repair");
            }
            return Ok(if stop.try_recv().is_ok() { End::Stopped } else { End::Restart });
        }
    };
    let prepared = async {
        let tls = Certificates::load(&settings, None).map_err(|error| told(&error))?.current().borrow().clone();
        repair.prepare(&Dialler::new(settings.net_settings(), tls), found.cause()).await
    };
    let prepared = tokio::select! {
        biased;
        _ = stop => Err("it was asked to stop".to_owned()),
        prepared = prepared => prepared,
    };
    prepared.map(|()| End::Restart).map_err(|why| found.not_repaired(&why).into())
}
