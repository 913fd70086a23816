//! `raft-node backup` and `raft-node restore`.

use anyhow::{Context as _, Result, bail};
use raft_node::Backup;
use serde_json::json;

use super::{BackupArgs, Done, RestoreArgs, offline, output, serve};

pub(super) fn back_up(args: &BackupArgs) -> Result<Done> {
    let config = offline::config(&args.node)?;
    let Some(backup) = raft_node::back_up(&config.data_dir, &args.file)? else {
        bail!(
            "node {id} has no snapshot: `raft-node snapshot --node {id}` makes one, which stays until the log is compacted beyond it",
            id = config.id
        );
    };
    told(args, &backup, "a node with an empty data directory can begin a cluster with it: `raft-node restore`")
}

pub(super) fn restore(RestoreArgs { backup: args, engine }: &RestoreArgs) -> Result<Done> {
    offline::prepare(&args.node)?;
    let mut config = offline::config(&args.node)?;
    config.engine = engine.map(Into::into).or(config.engine);
    let id = config.id;
    serve::create_durably(&config.data_dir).context("cannot create the data directory")?;
    let backup = offline::node(config)?.restore(&args.file).map_err(|error| offline::explain(id, error))?;
    told(
        args,
        &backup,
        &format!(
            "node {id} is the only voter now: start it, and add others, which begin with `raft-node serve --join`"
        ),
    )
}

fn told(args: &BackupArgs, backup: &Backup, next: &str) -> Result<Done> {
    let Backup { last, bytes } = backup;
    if args.node.json {
        output::json(&json!({ "last_index": last.index.0, "last_term": last.term.0, "bytes": bytes }))?;
    } else {
        let file = args.file.display();
        output::text(&format!(
            "{file}: {bytes} bytes, everything up to entry {} of term {}\n{next}",
            last.index, last.term
        ))?;
    }
    Ok(Done::Ok)
}
