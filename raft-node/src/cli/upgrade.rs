//! `raft-node upgrade`, and the advice to run it.

use anyhow::{Result, bail};
use clap::Subcommand;
use raft_node::client::Client;
use raft_node::client::protocol::NodeStatus;
use raft_node_kv::commands::{Phase, request};
use serde_json::json;

use super::history::{TooOld, read, wait_until_on, write};
use super::{ClientArgs, Done, commands, output};
use crate::daemon::UNFINISHED_UPGRADE;

#[derive(Debug, Subcommand)]
pub(super) enum UpgradeCommand {
    /// Switch the store to its newest format, for good; all members must be running, and none with version 0.1.0
    ///
    /// Nothing is rewritten, and the cluster serves meanwhile. Afterwards no node can go back to version 0.1.0.
    Finish(ClientArgs),
}

impl UpgradeCommand {
    pub(super) fn client(&self) -> &ClientArgs {
        let UpgradeCommand::Finish(client) = self;
        client
    }
}

pub(super) fn run(command: &UpgradeCommand) -> Result<Done> {
    commands::with_client(command.client(), false, async |client| {
        commands::require_store(&client).await?;
        match finish(&client).await {
            Err(error) if error.is::<TooOld>() => bail!("a node runs version 0.1.0: upgrade all nodes first"),
            outcome => outcome?,
        }
        output::line(command.client(), &json!({ "format": 4 }), "the upgrade is finished: the store has format 4")?;
        Ok(Done::Ok)
    })
}

async fn finish(client: &Client) -> Result<()> {
    let phase = async || Ok(read(client, request::Upgrade).await?.1);
    if phase().await? == Phase::Off {
        write(client, request::PrepareUpgrade).await?;
    }
    wait_until_on(client, "the upgrade is finished", phase).await
}

/// What `status` says if a node's history lacks the newest format.
pub(super) fn advice<'a>(mut statuses: impl Iterator<Item = &'a NodeStatus>) -> Option<&'static str> {
    statuses.any(|status| status.metrics.contains_key(UNFINISHED_UPGRADE)).then_some(
        "note: the store has the format of version 0.1.0, which is slower. When all members are upgraded and none has to \
         go back, run `raft-node upgrade finish`",
    )
}
