//! Runs a node so that damage ends in a [repair](raft_node::repair) if one is possible.

use std::os::unix::process::CommandExt as _;
use std::pin::pin;
use std::process::Command;

use anyhow::Result;
use raft_node::config::NodeConfig;
use raft_node::repair::Repair;
use tokio::sync::oneshot;

use super::Done;
use super::remedy::{self, NeedsRepair};
use super::settings::Settings;
use super::signals::Signals;

/// Runs `serve`. Returns `None` if the program is to be [started again](restart).
pub(super) async fn around(
    mut config: NodeConfig,
    Signals { mut stop, reload }: Signals,
    serve: impl AsyncFnOnce(NodeConfig, Signals, Repair) -> Result<Done>,
) -> Result<Option<Done>> {
    let (id, tls) = (config.id, config.tls.clone());
    let repair = Repair::open(&config.data_dir, &config.cluster, id, config.repair)?;
    config.join |= repair.joins();
    let (end, ends) = oneshot::channel();
    let mut serving = pin!(async {
        let served = serve(config, Signals { stop: ends, reload }, repair.clone()).await;
        served.map_err(|error| remedy::add(id, error))
    });
    let error = tokio::select! {
        served = &mut serving => match served {
            Err(error) if error.is::<NeedsRepair>() => error,
            served => return served.map(Some),
        },
        _ = &mut stop => {
            let _ = end.send(());
            return serving.await.map(Some);
        }
        () = repair.restart_wanted() => {
            let _ = end.send(());
            // The files are set aside however the node ends.
            if let Err(error) = serving.await {
                tracing::warn!(error = %super::told(&error), "while stopping for a repair");
            }
            return Ok(stop.try_recv().is_ok().then_some(Done::Ok));
        }
    };
    let prepared =
        async { repair.prepare(&tls.load().map_err(|error| error.to_string())?, remedy::cause(&error)).await };
    let prepared = tokio::select! {
        biased;
        _ = stop => Err("it was asked to stop".to_owned()),
        prepared = prepared => prepared,
    };
    prepared.map(|()| None).map_err(|why| remedy::not_repaired(error, &why))
}

/// Replaces the process by a new start of the program, with the same process id. So no thread of the former node is left
/// that could touch the new files. Returns only if that fails.
pub(super) fn restart(settings: &Settings) -> anyhow::Error {
    // After an upgrade, only the second path leads to this version.
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut words = std::env::args_os();
    let mut program = Command::new(program);
    program.arg0(words.next().unwrap_or_default()).args(words);
    let error = match settings.hand_over(&mut program) {
        Ok(_open) => program.exec(),
        Err(error) => error,
    };
    anyhow::Error::new(error).context("cannot start the program again; its next start goes on with the repair")
}
