//! `raft-node snapshot` and `raft-node backup`.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt as _;

use anyhow::{Result, bail};
use bytes::Bytes;
use raft_core::NodeId;
use raft_node::client::protocol::NodeStatus;
use raft_node::client::{self, Client};
use raft_node::{Backup, Consistency};
use serde_json::json;

#[cfg(feature = "etcd")]
use super::etcd_snapshot;
use super::progress::{Progress, SNAPSHOT};
use super::{BackupArgs, BackupFormat, Done, MakeBackupArgs, SnapshotArgs, commands, offline, output, stale};
use crate::daemon::stopped;

pub(super) fn snapshot(args: &SnapshotArgs) -> Result<Done> {
    commands::with_client(&args.client, false, async |client| {
        let nodes = match args.node {
            Some(id) => vec![NodeId(id)],
            // Members that the configuration does not name are found by their answers.
            None => members(client.status_of_all().await),
        };
        let (mut made, mut failure) = (Vec::new(), None);
        for node in nodes {
            if args.node.is_some() && client.status(node).await.is_err() {
                // The node may have moved: the other nodes may know its address.
                client.status_of_all().await;
            }
            match snapshot_at(&client, node, args).await {
                Ok(index) => {
                    made.push(json!({ "node": node.0, "index": index }));
                    if !args.client.json {
                        output::text(&format!("node {node}: everything up to index {index}"))?;
                    }
                }
                // The other nodes make their snapshots all the same.
                Err(error) => {
                    made.push(json!({ "node": node.0, "error": super::told(&error) }));
                    failure = failure.or(Some(error));
                }
            }
        }
        if args.client.json {
            output::json(&json!({ "nodes": made }))?;
        }
        failure.map_or(Ok(Done::Ok), Err)
    })
}

/// Has one node make a snapshot: one with every write that has been acknowledged, unless old data are asked for.
async fn snapshot_at(client: &Client, node: NodeId, args: &SnapshotArgs) -> Result<u64> {
    if !args.stale {
        let status = client.status(node).await.map_err(|error| no_snapshot(node, error))?;
        let is_old = |why: &str| {
            format!("no snapshot at node {node}, whose data may be old ({why}; --stale takes them all the same)")
        };
        if status.members.get(&node).is_none_or(|member| member.identity != status.identity) {
            bail!(is_old("it is no member of the cluster"));
        }
        if let Err(error) = client.read_at(node, Bytes::new(), Consistency::Linearizable).await {
            let said = client.status(node).await.map(|status| status.not_ready).ok().filter(|why| !why.is_empty());
            let why = said.unwrap_or_else(|| "it is cut off, or far behind".to_owned());
            return Err(anyhow::Error::new(error).context(is_old(&why)));
        }
    }
    client.snapshot(node, args.wait).await.map_err(|error| no_snapshot(node, error))
}

fn no_snapshot(node: NodeId, error: client::Error) -> anyhow::Error {
    let what = match error {
        client::Error::OutcomeUnknown { .. } => {
            format!("node {node} may still be writing its snapshot; --wait gives it more time")
        }
        _ => format!("no snapshot at node {node}"),
    };
    anyhow::Error::new(error).context(what)
}

/// The members, according to the node with the newest membership; or all nodes that were asked, if none has answered.
fn members(answers: BTreeMap<NodeId, Result<NodeStatus, client::Error>>) -> Vec<NodeId> {
    let newest = answers.values().flatten().max_by_key(|status| status.membership_index);
    match newest.map(|status| status.members.keys().copied().collect::<Vec<_>>()) {
        Some(members) if !members.is_empty() => members,
        _ => answers.into_keys().collect(),
    }
}

pub(super) fn back_up(MakeBackupArgs { backup: args, stale, format }: &MakeBackupArgs) -> Result<Done> {
    let config = offline::config_with_data(&args.node, "Replica::back_up")?;
    if !stale && let Some(why) = stale::lasting(&config.data_dir) {
        bail!(
            "no backup at node {}, whose data may be old: {why}. Take another node; --stale takes them all the same",
            config.id
        );
    }
    let progress = Progress::new(args.node.json);
    let (made, next) = match format {
        BackupFormat::Native => {
            let steps = [(SNAPSHOT, "copying the snapshot"), (name(args), "verifying the backup")];
            let made = progress.of_reading(&steps, || raft_node::back_up(&config.data_dir, &args.file));
            (
                made.map_err(anyhow::Error::new),
                "a node with an empty data directory can begin a cluster with it: `raft-node restore`",
            )
        }
        #[cfg(feature = "etcd")]
        BackupFormat::Etcd => (
            etcd_snapshot::write(&config.data_dir, &args.file, progress),
            "`etcdutl snapshot restore` and `raft-node restore` take it; old revisions and sessions are not in it",
        ),
    };
    let Some(backup) = made? else {
        bail!(
            "node {id} has no snapshot: `raft-node snapshot --node {id}` makes one, which stays until the log is compacted beyond it",
            id = config.id
        );
    };
    if !stale && !args.node.json && !stopped::is_running(&config.data_dir) {
        output::hint(&format!(
            "warning: node {} is stopped, so the backup lacks whatever the cluster has written since",
            config.id
        ));
    }
    told(args, &backup, None, next)
}

/// The name of the backup's file, without its folder.
pub(super) fn name(args: &BackupArgs) -> &[u8] {
    args.file.file_name().unwrap_or(args.file.as_os_str()).as_bytes()
}

/// `revision` is that of a restored store with history.
pub(super) fn told(args: &BackupArgs, backup: &Backup, revision: Option<i64>, next: &str) -> Result<Done> {
    let Backup { last, bytes } = backup;
    if args.node.json {
        let mut document = json!({ "last_index": last.index.0, "last_term": last.term.0, "bytes": bytes });
        if let Some(revision) = revision {
            document["revision"] = revision.into();
        }
        output::json(&document)?;
    } else {
        let file = args.file.display();
        let revision = revision.map(|revision| format!("; the revision is {revision}")).unwrap_or_default();
        output::text(&format!(
            "{file}: {bytes} bytes, everything up to entry {} of term {}{revision}\n{next}",
            last.index, last.term
        ))?;
    }
    Ok(Done::Ok)
}
