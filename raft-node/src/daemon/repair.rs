//! Runs a node so that damage ends in a [repair](raft_node_runtime::repair) if one is possible.

use std::pin::pin;

use anyhow::Result;
use raft_net::TlsIdentity;
use raft_node::config::NodeConfig;
use raft_node_client::Dialler;
use raft_node_runtime::repair::Repair;
use tokio::sync::{oneshot, watch};

use super::errors::told;
use super::remedy::{self, NeedsRepair};
use super::signals::Signals;

/// How a node has ended without an error.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    Stopped,
    /// The program is to be started again, for a repair or a bootstrap.
    Restart,
}

/// Has `serve` run the node, whose certificate is in `tls`.
pub(super) async fn around(
    config: &NodeConfig,
    repair: &Repair,
    tls: watch::Receiver<TlsIdentity>,
    Signals { mut stop, reload }: Signals,
    serve: impl AsyncFnOnce(Signals) -> Result<End>,
) -> Result<End> {
    let (end, ends) = oneshot::channel();
    let mut serving = pin!(async {
        let served = serve(Signals { stop: ends, reload }).await;
        served.map_err(|error| remedy::add(config, error))
    });
    let found: NeedsRepair = tokio::select! {
        served = &mut serving => match served {
            Ok(end) => return Ok(end),
            Err(error) => error.downcast()?,
        },
        _ = &mut stop => {
            let _ = end.send(());
            return serving.await.map(|_| End::Stopped);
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
    let dialler = Dialler::new(config.net_settings(), tls.borrow().clone());
    let prepared = tokio::select! {
        biased;
        _ = stop => Err("it was asked to stop".to_owned()),
        prepared = repair.prepare(&dialler, found.cause()) => prepared,
    };
    if let Err(why) = prepared {
        tracing::error!("the node does not repair itself: {why}");
        return Err(found.into());
    }
    Ok(End::Restart)
}
