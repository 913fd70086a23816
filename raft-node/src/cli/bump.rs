//! `--bump-revision` of `restore` and `recover`, by which clients notice that the cluster has gone back in time.

use bytes::Bytes;
use clap::Args;
use raft_node_kv::commands;
use raft_node_kv::commands::Command;
use serde_json::json;

use super::{OfflineArgs, output};

/// Most revisions that are skipped at once: those of a month with 385 000 writes a second.
const MOST: i64 = 1_000_000_000_000;

#[derive(Debug, Args)]
pub(super) struct RevisionArgs {
    /// Skip so many revisions and give up all before, so that watches end and caches start over; needs history. Take
    /// more than the writes that may be lost, like 1000000000
    #[arg(long = "bump-revision", value_name = "N", value_parser = clap::value_parser!(i64).range(1..=MOST))]
    pub(super) by: Option<i64>,
}

/// Advises the flag, to somebody who has not given it.
pub(super) fn advise(args: &OfflineArgs) {
    let text = "history is on, and clients may know revisions that are lost, so their watches could miss changes in \
                silence. `--bump-revision 1000000000` prevents that; `raft-node recover --force` takes it as long as \
                the node is stopped";
    let line = if args.json { json!({ "warning": text }).to_string() } else { output::labelled("warning", text) };
    output::hint(&line);
}

/// The commands that skip so many revisions together.
pub(super) fn commands(mut by: i64) -> Vec<Bytes> {
    let mut commands = Vec::new();
    while by > 0 {
        let step = u32::try_from(by).unwrap_or(u32::MAX);
        commands.push(commands::encode(&Command::Bump { by: step }));
        by -= i64::from(step);
    }
    commands
}
