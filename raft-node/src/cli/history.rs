//! `raft-node history`, and what the commands share that need history.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use raft_node::Consistency;
use raft_node::client::{self, Client};
use raft_node_kv::commands::{
    Command, Failure, MAX_OPERATIONS, Phase, Query, Request, Response, State, encode, is_marked, request,
};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::Instant;

use super::{ClientArgs, Done, commands, output};

/// Time between two looks at the cluster, for commands that wait.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
/// The least time for which a command waits for a switch of the store.
const SWITCH_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub(super) enum HistoryCommand {
    /// Show whether history is on, its revision, and how far it is compacted
    Status(ClientArgs),
    /// Switch history on, for good
    ///
    /// The keys stay. Writes then cost more, and old values take space until they are compacted.
    Enable(ClientArgs),
    /// Discard old revisions, and free their space
    Compact(CompactArgs),
    /// Skip revisions and discard all earlier ones, so that watches end and caches start over
    ///
    /// For a running cluster. `restore` and `recover` take --bump-revision, which acts before any client returns.
    Bump(BumpArgs),
}

#[derive(Debug, Args)]
pub(super) struct CompactArgs {
    /// The oldest revision that stays [default: no history stays]
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub(super) struct BumpArgs {
    /// How many: more than there can have been writes since the backup
    #[arg(long, value_name = "N", default_value_t = 1_000_000_000, value_parser = clap::value_parser!(u32).range(2..))]
    by: u32,
    #[command(flatten)]
    client: ClientArgs,
}

impl HistoryCommand {
    pub(super) fn client(&self) -> &ClientArgs {
        match self {
            HistoryCommand::Status(client)
            | HistoryCommand::Enable(client)
            | HistoryCommand::Compact(CompactArgs { client, .. })
            | HistoryCommand::Bump(BumpArgs { client, .. }) => client,
        }
    }
}

pub(super) fn run(command: &HistoryCommand) -> Result<Done> {
    commands::with_client(command.client(), false, async |client| {
        if !matches!(command, HistoryCommand::Status(_)) {
            commands::require_store(&client).await?;
        }
        match command {
            HistoryCommand::Status(_) => {}
            HistoryCommand::Enable(_) => enable(&client).await?,
            HistoryCommand::Compact(args) => {
                let hint = compact(&client, args.revision).await?;
                if !args.client.json {
                    output::hint(&hint);
                }
            }
            HistoryCommand::Bump(args) => write(&client, request::Bump { by: args.by }).await?.1,
        }
        let State { phase, revision, compacted, .. } = state(&client).await?;
        let oldest = compacted.max(1);
        let (document, text) = match phase {
            Phase::Off => (json!({ "history": "off" }), "history is off".to_owned()),
            Phase::Prepared => (json!({ "history": "switching" }), "history is being switched on".to_owned()),
            Phase::On => (
                json!({ "history": "on", "revision": revision, "oldest_revision": oldest }),
                format!("history is on: revisions {oldest} to {revision}"),
            ),
        };
        output::line(command.client(), &document, &text)?;
        Ok(Done::Ok)
    })
}

/// Returns what the user is told.
async fn compact(client: &Client, oldest: Option<i64>) -> Result<String> {
    const FREED: &str = "the nodes free their space now";
    if let Some(revision) = oldest {
        compact_before(client, revision).await?;
        return Ok(format!("gave up the revisions before {revision}; {FREED}"));
    }
    match write(client, request::CompactAll).await {
        Ok(_) => Ok(format!("gave up all history; {FREED}")),
        // The store cannot get the format for that command. Any other cause refuses the older command, too.
        Err(error) if matches!(error.downcast_ref(), Some(client::Error::BadRequest(_))) => {
            let revision = state(client).await?.revision;
            compact_before(client, revision).await?;
            Ok(format!(
                "gave up the revisions before {revision}; {FREED}\n\
                 to free what the last write replaced or deleted, repeat this as an administrator when all members \
                 are running and upgraded"
            ))
        }
        Err(error) => Err(error),
    }
}

/// Succeeds also if these revisions are gone already.
async fn compact_before(client: &Client, revision: i64) -> Result<()> {
    match write(client, request::Compact { revision }).await {
        Err(error) if error.downcast_ref() == Some(&Failure::Compacted) => Ok(()),
        outcome => outcome.map(drop),
    }
}

async fn enable(client: &Client) -> Result<()> {
    if state(client).await?.phase == Phase::Off {
        write(client, request::Prepare).await?;
    }
    wait_until_on(client, "history is switched on", async || Ok(state(client).await?.phase)).await
}

/// Waits while the leader does the rest of a switch. `what` will be so afterwards.
pub(super) async fn wait_until_on(client: &Client, what: &str, phase: impl AsyncFn() -> Result<Phase>) -> Result<()> {
    let end = Instant::now() + client.timeout().max(SWITCH_WITHIN);
    while phase().await? != Phase::On {
        if Instant::now() > end {
            let why = format!("{what} as soon as all members are up to date; `raft-node status` shows them");
            return Err(client::Error::OutcomeUnknown { why }.into());
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

pub(super) async fn state(client: &Client) -> Result<State> {
    Ok(read(client, request::State).await?.1)
}

/// Returns the revision after the command, and its reply.
pub(super) async fn write<R: Request<Message = Command>>(client: &Client, command: R) -> Result<(i64, R::Reply)> {
    let command = &command.into_message();
    command.check(MAX_OPERATIONS)?;
    decode(&client.write(encode(command)).await?)
}

/// Returns the current revision, and the answer.
pub(super) async fn read<R: Request<Message = Query>>(client: &Client, query: R) -> Result<(i64, R::Reply)> {
    let query = &query.into_message();
    decode(&client.read(encode(query), Consistency::Linearizable).await?)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(i64, T)> {
    ensure!(is_marked(bytes), "the cluster is no key-value store that can keep history");
    let response: Response<T> = raft_node_kv::commands::decode(bytes)?;
    Ok((response.revision, response.result?))
}

/// Whether a command that waits should try again after this error: the cluster may be back in a moment.
pub(super) fn may_pass(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(client::Error::Timeout { .. } | client::Error::OutcomeUnknown { .. }))
}
