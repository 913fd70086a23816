//! `raft-node backup`: writes the state of a cluster into a file or a stream, with every write that was acknowledged before.

// Each module imports only those above it.
mod inspect;
mod stdout;

mod file;

mod origin;

mod running;
mod stopped;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueHint};
use raft_core::LogId;
use raft_node_cluster::monitoring::text::one_line;
use raft_node_runtime::Provenance;
use serde_json::{Value, json};

use self::file::{Finished, Format, Saved, Target};
use self::inspect::{Contents, Store};
use self::origin::Origin;
use super::backup_file::BackupFile;
use super::{ClientArgs, Done, OfflineArgs, node_or_client, offline, output, parse_duration};

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct MakeBackupArgs {
    /// TOML file of a client or of a node [default: a node's variables, or else a client's, such as `RAFT_CLIENT_CONFIG`]
    #[arg(long, value_name = "FILE", env = "RAFT_NODE_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// Overrides `node.data_dir`. For a stopped member in etcd mode, no other settings are needed
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Accept a node that is stopped, partitioned, removed or corrupt. Its data may lack acknowledged writes
    #[arg(long)]
    stale: bool,
    /// The format of the file [default: etcd for a member in etcd mode, otherwise native]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Verify an existing backup, and print its date, cluster, revision, keys and size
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
    /// A new file, or `-` for standard output. With --inspect: an existing file, or `-` for standard input
    #[arg(value_name = "BACKUP", value_parser = BackupFile::parser(), value_hint = ValueHint::FilePath)]
    file: BackupFile,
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
        let contents = match &args.file {
            BackupFile::Path(path) => inspect::file(path, args.json)?,
            BackupFile::Stream => inspect::stdin(args.json)?,
        };
        return report(args, &contents);
    }
    offline::keep_files_private();
    let (client, node) = (args.as_client(), args.as_node());
    let origin = Origin::find(&client, &node)?;
    let format = args.format.unwrap_or(origin.usual_format());
    let target = Target::create(&args.file, format, origin.cluster(), origin.running_dir(), args.json)?;
    let Saved { last, caveat } = match origin {
        Origin::Cluster(config) => running::from_cluster(&client, *config, args.stale, &target)?,
        Origin::Running(config) => running::from_node(&config, args.timeout, args.stale, &target)?,
        Origin::Stopped(directory) => {
            offline::prepare(&node)?;
            stopped::from_directory(&directory, args.stale, &target)?
        }
    };
    let finished = target.finish()?;
    if let Some(caveat) = caveat {
        output::notice(&client, "warning", &caveat);
    }
    match finished {
        Finished::File(contents) => report(args, &Contents { last: Some(last), ..contents }),
        Finished::Stdout { bytes } => {
            output::hint(&if args.json {
                output::json_line(&summary(matches!(format, Format::Native), bytes, Some(last)))
            } else {
                format!("standard output: {bytes} bytes, {}", up_to(last))
            });
            Ok(Done::Ok)
        }
    }
}

fn report(args: &MakeBackupArgs, contents: &Contents) -> Result<Done> {
    if args.json {
        output::json(&as_json(contents))?;
    } else {
        output::text(&describe(args.file.input_name(), contents))?;
    }
    Ok(Done::Ok)
}

/// What is known of a backup without reading it.
fn summary(is_native: bool, bytes: u64, last: Option<LogId>) -> Value {
    let mut document = json!({ "format": if is_native { "native" } else { "etcd" }, "bytes": bytes });
    if let Some(last) = last {
        document["last_index"] = last.index.0.into();
        document["last_term"] = last.term.0.into();
    }
    document
}

fn as_json(contents: &Contents) -> Value {
    let mut document = summary(contents.is_native, contents.bytes, contents.last);
    if let Some(Store { revision, keys }) = contents.store {
        document["revision"] = revision.into();
        document["keys"] = keys.into();
    }
    document["created"] = contents.provenance.as_ref().map(created).into();
    document["cluster"] = contents.provenance.as_ref().and_then(Provenance::cluster).into();
    document
}

fn describe(file: &Path, Contents { is_native, store, bytes, last, provenance }: &Contents) -> String {
    let entries = last.map_or_default(|last| format!(", {}", up_to(last)));
    let (held, verified, next) = match store {
        None => (
            "no key-value store that this version reads, but maybe the state of a `Replica`".to_owned(),
            "checksums verified",
            "Only its own program can restore it, with `ReplicaBuilder::restore` or `Builder::restore`.",
        ),
        Some(Store { revision, keys }) => (
            format!("{keys} keys, revision {revision}"),
            "verified",
            if *is_native {
                "Restore it with `raft-node restore`."
            } else {
                "Restore it with `etcdutl snapshot restore` or `raft-node restore`."
            },
        ),
    };
    let unknown = || "unknown".to_owned();
    let created = provenance.as_ref().map_or_else(unknown, created);
    let cluster = provenance.as_ref().and_then(Provenance::cluster).map_or_else(unknown, one_line);
    let file = file.display();
    format!("{file}: {bytes} bytes, {held}{entries}; {verified}\ncreated: {created}\ncluster: {cluster}\n{next}")
}

fn up_to(last: LogId) -> String {
    format!("everything up to entry {} of term {}", last.index, last.term)
}

fn created(provenance: &Provenance) -> String {
    humantime::format_rfc3339_seconds(provenance.created()).to_string()
}
