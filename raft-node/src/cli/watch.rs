//! `raft-node watch`: prints the changes of keys. It asks for them again and again, so any node can answer the next time.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use raft_node::client::Client;
use raft_node_kv::commands::{Change, Changes, Failure, KeyRange, Phase, request};

use super::history::{self, PAUSE};
use super::{ClientArgs, Done, commands, output};

/// How long a node may take for a large revision.
const LARGE_WITHIN: Duration = Duration::from_mins(5);

#[derive(Debug, Args)]
pub(super) struct WatchArgs {
    /// The key [default: all keys]
    #[arg(allow_negative_numbers = true)]
    key: Option<OsString>,
    /// All keys that begin with this
    #[arg(long, conflicts_with = "key", allow_negative_numbers = true)]
    prefix: Option<OsString>,
    /// Begin with the changes of this revision [default: with the next change]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    from: Option<i64>,
    /// Exit after this many changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) fn run(args: &WatchArgs) -> Result<Done> {
    let keys = match &args.key {
        Some(key) => KeyRange::one(key.as_encoded_bytes().to_vec()),
        None => KeyRange::prefix(args.prefix.as_deref().unwrap_or_default().as_encoded_bytes()),
    };
    ensure!(!keys.start.is_empty(), "the key is empty");
    let mut config = commands::client_config(&args.client)?;
    config.sessions = false;
    config.tcp_at_once = args.client.tcp;
    // An answer has whole revisions, and one of them may delete all that the store holds.
    config.max_answer_bytes = usize::MAX;
    let make = || Client::new(config);
    commands::with_own_client(make, async |client| {
        let state = history::state(&client).await?;
        ensure!(state.phase == Phase::On, Failure::Off);
        let (mut from, mut left) = (args.from.unwrap_or(state.revision + 1), args.count.unwrap_or(u64::MAX));
        ensure!(from >= state.compacted, "revision {from} is compacted: the oldest is {}", state.compacted);
        let mut is_connected = true;
        let mut newest = state.revision;
        loop {
            let (revision, Changes { changes, next }) =
                match read(&client, request::Changes { keys: keys.clone(), from }).await {
                    Ok(answer) => answer,
                    Err(error) if history::may_pass(&error) => {
                        if std::mem::take(&mut is_connected) {
                            output::notice(&args.client, "waiting", &super::told(&error));
                        }
                        continue;
                    }
                    Err(error) => {
                        return Err(error.context(format!("the changes from revision {from} on cannot be read")));
                    }
                };
            ensure!(
                revision >= newest,
                "the cluster has gone back from revision {newest} to {revision}: changes are lost"
            );
            newest = revision;
            for change in &changes {
                left -= 1;
                match writeln!(io::stdout(), "{}", line(change, args.client.json)) {
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => left = 0,
                    written => written.context("cannot write to standard output")?,
                }
                if left == 0 {
                    return Ok(Done::Ok);
                }
            }
            (from, is_connected) = (next, true);
            if from > revision {
                tokio::time::sleep(PAUSE).await;
            }
        }
    })
}

/// Reads changes. If they do not come in time although the cluster serves, they are taken to be large.
async fn read(client: &Client, query: request::Changes) -> Result<(i64, Changes)> {
    match history::read(client, query.clone()).await {
        Err(error) if history::may_pass(&error) => {
            history::state(client).await?;
            history::read(&client.with_timeout(LARGE_WITHIN.max(client.timeout())), query).await
        }
        answer => answer,
    }
}

/// Like a line of `scan`, with the kind of change before it.
fn line(change: &Change, json: bool) -> String {
    let (kind, item) = (if change.is_delete() { "delete" } else { "put" }, &change.current);
    let revision = item.mod_revision.cast_unsigned();
    if !json {
        return format!("{kind}\t{}", output::row(&item.key, revision, &item.value));
    }
    let mut object = output::key_value(&item.key, revision, &item.value);
    object["type"] = kind.into();
    if let Some(fields) = object.as_object_mut().filter(|_| change.is_delete()) {
        fields.remove("value");
    }
    output::json_line(&object)
}
