//! A backup from the data directory of a node that does not run.
//!
//! The store may lack the end of the log, and opening either changes its files. So the work is done in a
//! copy: the directory stays as it is, and may be read-only or belong to another user.

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use anyhow::{Context as _, Result, ensure};
use raft_core::{LogIndex, NodeId, SnapshotMeta};
use raft_node::kv::{KvIdentity, KvOptions, KvStore};
use raft_node::{Damage, Divergence, Replies, StateMachine as _};
use raft_node_runtime::startup::{Marker, Stored};
use raft_node_runtime::{NodeSettings, Reserve, StoppedNode, View};
use raft_storage::{Engine, Identity};

use super::file::{Saved, Target, may_be_old};
use super::origin::Directory;
use crate::cli::progress::{Amount, Progress, SNAPSHOT};
use crate::daemon::layout;
use crate::daemon::stopped::{RENUMBERING, is_running};

/// Saves the state after the node's whole log. That has all acknowledged writes only if the node is the only voter.
pub(super) fn from_directory(directory: &Directory, stale: bool, target: &Target) -> Result<Saved> {
    let Directory { path, id, .. } = directory;
    let fault = recorded_fault(path).map(|why| accept_old(*id, &why, stale)).transpose()?;
    let scratch = target.scratch()?;
    let copy = scratch.path().join("data");
    copy_files(path, &copy, target.json)
        .with_context(|| format!("cannot copy {} into {}", path.display(), scratch.path().display()))?;
    match save(directory, &copy, stale, target) {
        Ok(saved) => Ok(Saved { caveat: fault.or(saved.caveat), ..saved }),
        Err(failure) if fault.is_some() => target.save_snapshot_after(failure, path),
        Err(failure) => Err(failure),
    }
}

/// Refuses the data of a node that may be old, unless the backup may be `stale`. Then it returns the warning.
fn accept_old(id: NodeId, why: &str, stale: bool) -> Result<String> {
    ensure!(stale, may_be_old(id, why));
    Ok(format!("the data of node {id} may lack acknowledged writes: {why}"))
}

/// Why the node has stopped for good, if its directory says so.
fn recorded_fault(dir: &Path) -> Option<String> {
    if let Err(divergence) = Divergence::check(dir) {
        return Some(format!("it has stopped, since {}", divergence.cause));
    }
    if Stored::read(dir).has(Marker::OtherCluster) {
        return Some("it has bootstrapped a cluster although it is a member of another one".to_owned());
    }
    let damage = [dir.to_owned(), dir.join(layout::KV)].into_iter().find_map(|dir| Damage::check(&dir).err())?;
    Some(format!("it has stopped, since {damage}"))
}

/// Applies the rest of the log to the store in the `copy`, and saves that store.
fn save(directory: &Directory, copy: &Path, stale: bool, target: &Target) -> Result<Saved> {
    let Directory { path, cluster, id, peers, .. } = directory;
    let unreadable = || format!("the data of node {id}, copied from {}, cannot be read", path.display());
    let no_data = || format!("node {id} has no data in {}", path.display());
    let identity = KvIdentity { cluster: cluster.clone(), node: *id };
    let mut settings = NodeSettings::default();
    settings.identity = Some(Identity::new(cluster, *id));
    settings.data_dir = Some(copy.to_owned());
    settings.peers.clone_from(peers);
    settings.storage.engine = Some(Engine::found_in(copy.join(layout::LOG)).with_context(no_data)?);
    let store = KvStore::open(copy.join(layout::KV), &identity, &KvOptions::default()).with_context(unreadable)?;
    let mut node = StoppedNode::open(&mut settings, store, RENUMBERING).with_context(unreadable)?;

    let status = node.status().clone();
    ensure!(status.last_log.index > LogIndex::ZERO && !status.membership.voters().is_empty(), no_data());
    let has_gap = node.machine.applied() != status.applied_index;
    ensure!(!has_gap, "{}: the log begins later than the store ends", unreadable());
    let doubt = match node.shortfall() {
        Some(shortfall) => Some(shortfall.to_string()),
        None if node.is_alone() => None,
        None => Some("it is stopped, and the others may have gone on".to_owned()),
    };
    let caveat = doubt.map(|why| accept_old(*id, &why, stale)).transpose()?;

    let progress = Progress::new(target.json);
    let unapplied = node.unapplied();
    let store = &mut node.machine;
    for entries in unapplied {
        progress.show("applying the log", Amount::Entries { done: store.applied().0, total: status.last_log.index.0 });
        store.apply(&entries.with_context(unreadable)?, &mut Replies::new(false)).with_context(unreadable)?;
    }
    drop(progress);
    let meta = SnapshotMeta { last: status.last_log, membership: (*status.membership).clone() };
    let view = View::of(store.cut()?.with_context(no_data)?, meta.clone());
    let last = view.read(|state| Ok(target.save(meta, true, state)))??;
    Ok(Saved { last, caveat })
}

/// A file to be copied.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Listed {
    /// Within the data directory.
    name: PathBuf,
    bytes: u64,
    modified: SystemTime,
}

fn copy_files(from: &Path, to: &Path, json: bool) -> Result<()> {
    let files = list(from)?;
    let total = files.iter().map(|file| file.bytes).sum();
    fs::create_dir(to)?;
    Reserve::fair(to)?.check(to, total)?;
    let (progress, mut done) = (Progress::new(json), 0);
    let copied = files.iter().try_for_each(|Listed { name, bytes, .. }| {
        progress.show("copying the node's files", Amount::Bytes { done, total });
        done += bytes;
        let target = to.join(name);
        fs::create_dir_all(target.parent().unwrap_or(to))?;
        // Not `fs::copy`, which would keep a file read-only.
        io::copy(&mut fs::File::open(from.join(name))?, &mut fs::File::create_new(target)?).map(drop)
    });
    ensure!(!is_running(from) && list(from)? == files, "the node was started during the backup\nRepeat the command.");
    Ok(copied?)
}

/// The files with the node's state, without the records of damage.
fn list(dir: &Path) -> io::Result<Vec<Listed>> {
    let own = [layout::LOG, layout::MARK, layout::KV, layout::SNAPSHOTS, layout::DIGEST, layout::FOUNDING];
    let mut unvisited = Vec::from(own.map(PathBuf::from));
    let mut files = Vec::new();
    while let Some(name) = unvisited.pop() {
        let found = match fs::metadata(dir.join(&name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found?,
        };
        if found.is_dir() {
            for entry in fs::read_dir(dir.join(&name))? {
                let child = entry?.file_name();
                // The folder of the snapshots may have files of others, and even this backup.
                let is_foreign = name == Path::new(layout::SNAPSHOTS) && !is_snapshot(child.as_encoded_bytes());
                if !is_foreign && child != Marker::Damaged.name() {
                    unvisited.push(name.join(child));
                }
            }
        } else if found.is_file() {
            files.push(Listed { name, bytes: found.len(), modified: found.modified()? });
        }
    }
    files.sort();
    Ok(files)
}

fn is_snapshot(name: &[u8]) -> bool {
    name.starts_with(SNAPSHOT) && !name.contains(&b'.')
}
