//! `raft-node restore`: bootstraps a one-node cluster from the state in a backup.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use raft_core::Membership;
use raft_net::durable;
use raft_node::Backup;
use raft_node::config::NodeConfig;
use raft_node_kv::commands::{Phase, new_cluster_id};
use raft_node_kv::convert_snapshot;
use raft_node_runtime::{EmptyNode, NewBackup, Raise};
use serde_json::json;

use super::backup_file::{self, BackupFile};
use super::progress::{Progress, SNAPSHOT};
use super::{BackupArgs, Done, RestoreArgs, etcd_snapshot, offline, output};
use crate::daemon::recovery::check_restore;
use crate::daemon::{refuse_etcd_data, stopped};

pub(super) fn run(RestoreArgs { backup: args, engine, bump, others }: &RestoreArgs) -> Result<Done> {
    let has_config_on_stdin = args.node.config.as_deref() == Some(Path::new("/dev/stdin"));
    ensure!(
        !(has_config_on_stdin && matches!(args.file, BackupFile::Stream)),
        "the configuration and the backup cannot both come from standard input\nName a file for one of them."
    );
    offline::prepare(&args.node)?;
    let advice = "its own program calls `ReplicaBuilder::restore`. For `Shards`, run `raft-node shards restore`";
    let mut config = offline::config(&args.node, advice)?;
    config.engine = engine.map(Into::into).or(config.engine);
    let id = config.id;
    refuse_etcd_data(&config)?;
    let received;
    let file = match &args.file {
        BackupFile::Path(path) => path.as_path(),
        BackupFile::Stream => {
            received = receive(&config.data_dir, args.node.json)?;
            received.part()
        }
    };
    // The restore itself refuses a node that runs, and says so.
    if !stopped::is_running(&config.data_dir) {
        check_restore(&config, &members_in(file), others.assume_lost)?;
    }
    let steps = [(name(file), "reading the backup"), (SNAPSHOT, "loading the state")];
    let (backup, stored) = Progress::new(args.node.json).of_reading(&steps, || {
        if raft_node_etcd::files::Database::is_snapshot(file) {
            return etcd_snapshot::restore(&config, file, bump.raise());
        }
        restore_native(&config, file, bump.raise())
    })?;
    // Without history, the revision of a key is the index of its last change.
    let revision = if stored.phase == Phase::On { stored.revision } else { stored.index.cast_signed() };
    let next =
        format!("node {id} is the only voter now. Start it, and add the other nodes with `raft-node member add`.");
    told(args, &backup, Some(revision), &next)
}

/// A backup is verified before anything is changed, and so is read twice. The copy is kept in the data directory, because
/// the directory for temporary files is often small, or in memory.
fn receive(data_dir: &Path, json: bool) -> Result<NewBackup> {
    let input = backup_file::stdin()?;
    durable::create_dir_all(data_dir, 0o700).with_context(|| format!("cannot create {}", data_dir.display()))?;
    backup_file::spool(input, data_dir, json)
}

/// The members that a backup names. A snapshot of etcd names none of ours, and the restore reports a file that is damaged.
fn members_in(file: &Path) -> Membership {
    raft_node_runtime::members_in_backup(file).unwrap_or_default()
}

/// Also returns what the store has then.
fn restore_native(
    config: &NodeConfig,
    file: &Path,
    raise: Raise,
) -> Result<(Backup, raft_node_kv::commands::Progress)> {
    let store = stopped::store(config)?;
    let stored = store.monitor().progress();
    // The node's first snapshot has the new id and revision. So no start, and no node that joins, sees the old ones.
    let cluster_id = new_cluster_id();
    let restored = EmptyNode::new(stopped::settings(config), store)
        .restore_backup(file, raise, |data, out| convert_snapshot(data, out, cluster_id, raise));
    let backup = restored.map_err(|error| stopped::explain(config, error))?;
    Ok((backup, *stored.borrow()))
}

/// The name of the backup's file, without its folder.
fn name(file: &Path) -> &[u8] {
    file.file_name().unwrap_or(file.as_os_str()).as_bytes()
}

/// `revision` is that of a restored store with history.
fn told(args: &BackupArgs, backup: &Backup, revision: Option<i64>, next: &str) -> Result<Done> {
    let Backup { last, bytes, .. } = backup;
    if args.node.json {
        let mut document = json!({ "last_index": last.index.0, "last_term": last.term.0, "bytes": bytes });
        if let Some(revision) = revision {
            document["revision"] = revision.into();
        }
        output::json(&document)?;
    } else {
        let file = args.file.input_name().display();
        let revision = revision.map_or_default(|revision| format!("; the revision is {revision}"));
        output::text(&format!(
            "{file}: {bytes} bytes, everything up to entry {} of term {}{revision}\n{next}",
            last.index, last.term
        ))?;
    }
    Ok(Done::Ok)
}
