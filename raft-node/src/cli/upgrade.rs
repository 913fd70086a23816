//! `raft-node upgrade`.

use anyhow::Result;
use clap::Subcommand;
use raft_node::client::Client;
use raft_node_kv::commands::{Phase, request};
use serde_json::json;

use super::history::{read, wait_until_on, write};
use super::{ClientArgs, Done, commands, output};

#[derive(Debug, Subcommand)]
pub(super) enum UpgradeCommand {
    /// Wait until the store has its newest format
    ///
    /// A cluster with history switches to that format by itself. Nothing is rewritten, and the cluster serves meanwhile.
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
        finish(&client).await?;
        output::line(command.client(), &json!({ "format": 4 }), "the upgrade is finished")?;
        Ok(Done::Ok)
    })
}

async fn finish(client: &Client) -> Result<()> {
    let phase = async || Ok(read(client, request::Upgrade).await?.1);
    // A leader of version 0.3.0 switches only on request.
    if phase().await? == Phase::Off {
        write(client, request::PrepareUpgrade).await?;
    }
    wait_until_on(client, "the upgrade is finished", phase).await
}
