//! `raft-node backup`: writes the state of a cluster into a file, with every write that was acknowledged before.

// Each module imports only those above it.
mod inspect;

mod file;

mod origin;

mod running;
mod stopped;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use raft_core::LogId;
use serde_json::json;

use self::file::{Format, Saved, Target};
use self::inspect::{Contents, Store};
use self::origin::Origin;
use super::{ClientArgs, Done, OfflineArgs, node_or_client, offline, output, parse_duration};

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct MakeBackupArgs {
    /// TOML file of a client or of a node [default: a node's variables, or else a client's, such as `RAFT_CLIENT_CONFIG`]
    #[arg(long, value_name = "FILE", env = "RAFT_NODE_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// Instead of `node.data_dir`. That of a stopped member that was started as etcd needs no settings
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Also from a node that is stopped, cut off, removed or damaged, whose data may lack acknowledged writes
    #[arg(long)]
    stale: bool,
    /// The format of the file [default: etcd for a member that was started as etcd, otherwise native]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Make no backup: verify the file, and print its revision, keys and size
    #[arg(long, conflicts_with_all = ["stale", "format", "data_dir"])]
    inspect: bool,
    /// How long a node may take to begin the backup, like 5 (seconds) or 2m [default: 5s, or `timeout_ms` of a client's file]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// With a client's file: connect over TCP at once, and not only when UDP brings no answer
    #[arg(long)]
    tcp: bool,
    /// Print JSON, errors too
    #[arg(long)]
    pub(super) json: bool,
    /// The backup: a regular file
    #[arg(value_name = "BACKUP")]
    file: PathBuf,
}

impl MakeBackupArgs {
    /// Whether the command can do without the settings of a node.
    pub(super) fn needs_no_node(&self) -> bool {
        self.inspect || node_or_client::needs_no_node(&self.as_node())
    }

    fn as_client(&self) -> ClientArgs {
        ClientArgs { config: self.config.clone(), timeout: self.timeout, tcp: self.tcp, json: self.json }
    }

    fn as_node(&self) -> OfflineArgs {
        OfflineArgs { config: self.config.clone(), data_dir: self.data_dir.clone(), json: self.json }
    }
}

pub(super) fn run(args: &MakeBackupArgs) -> Result<Done> {
    if args.inspect {
        return report(args, &inspect::file(&args.file, true, args.json)?, None);
    }
    offline::keep_files_private();
    let (client, node) = (args.as_client(), args.as_node());
    let origin = Origin::find(&client, &node)?;
    let format = args.format.unwrap_or(origin.usual_format());
    let target = Target::create(&args.file, format, origin.running_dir(), args.json)?;
    let Saved { last, caveat, is_store } = match origin {
        Origin::Cluster(config) => running::from_cluster(&client, *config, args.stale, &target)?,
        Origin::Running(config) => running::from_node(&config, args.timeout, args.stale, &target)?,
        Origin::Stopped(directory) => {
            offline::prepare(&node)?;
            stopped::from_directory(&directory, args.stale, &target)?
        }
    };
    let contents = target.finish(is_store)?;
    if let Some(caveat) = caveat {
        output::notice(&client, "warning", &caveat);
    }
    report(args, &contents, Some(last))
}

/// `made` is the last entry in a backup that has just been made.
fn report(args: &MakeBackupArgs, contents: &Contents, made: Option<LogId>) -> Result<Done> {
    let Contents { is_native, store, bytes, last } = *contents;
    let last = made.or(last);
    if args.json {
        let format = if is_native { "native" } else { "etcd" };
        let mut document = json!({ "format": format, "bytes": bytes });
        if let Some(Store { revision, keys }) = store {
            document["revision"] = revision.into();
            document["keys"] = keys.into();
        }
        if let Some(last) = last {
            document["last_index"] = last.index.0.into();
            document["last_term"] = last.term.0.into();
        }
        output::json(&document)?;
    } else {
        output::text(&describe(&args.file, contents, last))?;
    }
    Ok(Done::Ok)
}

fn describe(file: &Path, &Contents { is_native, store, bytes, .. }: &Contents, last: Option<LogId>) -> String {
    let entries = last.map(|last| format!(", everything up to entry {} of term {}", last.index, last.term));
    let held = store.map_or_else(
        || "the state of a `Replica`".to_owned(),
        |it| format!("{} keys, revision {}", it.keys, it.revision),
    );
    let next = if store.is_none() {
        "its own program can begin a cluster with it: `ReplicaBuilder::restore`"
    } else if is_native {
        "a node with an empty data directory can begin a cluster with it: `raft-node restore`"
    } else {
        "`etcdutl snapshot restore` and `raft-node restore` take it"
    };
    format!("{}: {bytes} bytes, {held}{}; verified\n{next}", file.display(), entries.unwrap_or_default())
}
