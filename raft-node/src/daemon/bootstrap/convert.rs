//! Converts etcd's data within the folder `member`, which is never renamed: it may be a link or a mount point.
//!
//! 1. etcd's files are read and checked. Nothing has changed yet.
//! 2. The file `CONVERTING` is made, and then the node's files. etcd could still start here.
//! 3. etcd's folder `snap` goes into `member.etcd`. From then on the data are the node's.
//! 4. The placeholder is made, which keeps etcd from starting. Only then `wal` follows, and `CONVERTING` is deleted.
//!
//! A start that finds `CONVERTING` undoes step 2, or after step 3 repeats step 4.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use raft_net::durable;
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::{DropIn, PeerSchemes};
use raft_node::config::flags::is_same_address;
use raft_node_etcd::files::{DATABASE, Database, Directory, FOLDER, SNAP, V2Keys, WAL};
use raft_node_etcd::url::{address_of, has_https};
use raft_node_runtime::EmptyNode;
use raft_node_runtime::repair::Repair;
use raft_node_runtime::startup::{Marker, Stored};

use super::data_dir::{is_mount_point, made_by_conversion, sync};
use super::identity::{DEFAULT_ADDRESS, Identity};
use super::placeholder;
use crate::daemon::layout::{IDENTITY, KEPT_FOR_ETCD};
use crate::daemon::{schemes, stopped};

pub(super) const FLAG_HAS_NO_EFFECT: &str = "--force-new-cluster has no effect on a directory that was restored for \
    several members: this member waits for the others; to start alone, restore with an --initial-cluster of one";

/// Shows how far a conversion has come.
pub(crate) trait ShowProgress: Send + 'static {
    /// Runs `work`, which reads etcd's database or a snapshot from beginning to end.
    fn while_reading<T>(&self, work: impl FnOnce() -> T) -> T;
}

fn exists(dir: &Path, name: &str) -> bool {
    dir.join(name).symlink_metadata().is_ok()
}

/// Finishes or undoes a conversion in the data directory `dir` that was interrupted.
pub(super) fn settle(dir: &Path) -> Result<()> {
    if Stored::read(dir).has(Marker::Converting) { settle_flat(dir) } else { settle_folder(&dir.join(FOLDER)) }
}

fn settle_folder(folder: &Path) -> Result<()> {
    if !exists(&folder.join(KEPT_FOR_ETCD), SNAP) {
        return undo(folder);
    }
    if exists(folder, DATABASE) && !placeholder::is_in(folder)? {
        return Err(both(folder, &folder.join(KEPT_FOR_ETCD)));
    }
    finish(folder)
}

/// For a conversion by version 0.2.0. That made the node's files in the data directory itself, renamed the whole
/// folder `member`, and then put the file `member` in its place.
fn settle_flat(dir: &Path) -> Result<()> {
    if !exists(dir, KEPT_FOR_ETCD) {
        return undo(dir);
    }
    if dir.join(FOLDER).is_dir() {
        return Err(both(&dir.join(FOLDER), &dir.join(KEPT_FOR_ETCD)));
    }
    let identity = Identity::read(dir)?.with_context(|| format!("{} is missing", dir.join(IDENTITY).display()))?;
    let finished = Repair::create_record(dir, &identity.cluster, identity.id).and_then(|()| unmark(dir));
    finished.with_context(|| format!("cannot finish the conversion in {}", dir.display()))
}

fn unmark(dir: &Path) -> io::Result<()> {
    sync(dir)?;
    Marker::Converting.delete(dir)
}

fn undo(dir: &Path) -> Result<()> {
    let undo = || {
        for path in made_by_conversion().filter(|name| exists(dir, name)).map(|name| dir.join(name)) {
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
        // It is empty, or has not been made yet.
        let _ = fs::remove_dir(dir.join(KEPT_FOR_ETCD));
        unmark(dir)
    };
    undo().with_context(|| format!("cannot undo the conversion in {}", dir.display()))
}

fn finish(folder: &Path) -> Result<()> {
    let kept = folder.join(KEPT_FOR_ETCD);
    let finish = || -> Result<()> {
        sync(&kept)?;
        placeholder::write(folder)?;
        if !exists(&kept, WAL) {
            fs::rename(folder.join(WAL), kept.join(WAL))?;
        }
        sync(&kept)?;
        Ok(unmark(folder)?)
    };
    finish().with_context(|| format!("cannot finish the conversion in {}", folder.display()))
}

/// The refusal of a directory that has the path `own` of a node beside etcd's data in `folder`.
pub(super) fn both(folder: &Path, own: &Path) -> anyhow::Error {
    let folder = folder.display();
    anyhow!(
        "there are both etcd's files in {folder} and raft-node's {}; nothing was changed\n\
         move away either `{SNAP}` and `{WAL}` (and `member`, if empty then), or all of raft-node's files",
        own.display()
    )
}

/// Converts etcd's data in the folder `member`, which `config` has as its data directory. Returns the identity that the
/// node has from then on.
pub(super) fn convert(mut config: NodeConfig, drop_in: &DropIn, progress: &impl ShowProgress) -> Result<Identity> {
    let dir = config.data_dir.clone();
    let unusable = || format!("{} cannot be converted, and nothing was changed", dir.display());
    check_renames(&dir).with_context(unusable)?;
    let v2_keys = if drop_in.leaves_out_v2_keys { V2Keys::LeaveOut } else { V2Keys::Refuse };
    let found = Directory::open(&dir, v2_keys).with_context(unusable)?;
    let Founders { address, others, schemes } = founders(&found, drop_in).with_context(unusable)?;
    if drop_in.forces_new_cluster && !others.is_empty() {
        tracing::warn!("{FLAG_HAS_NO_EFFECT}");
    }
    let cluster_id = found.cluster_id;
    tracing::info!(dir = %dir.display(), "converting etcd's data");
    // Clients may know later revisions: those after the backup, or those of the other members.
    let is_restore = found.is_fresh || drop_in.forces_new_cluster;
    let (mut database, _lock) = progress.while_reading(|| found.read()).with_context(unusable)?;
    if is_restore {
        database.raise_later();
    }
    // Version 0.4.0 has called restored data `data`, too, and never raises them. Its members must get another cluster.
    let origin = format!("{} {cluster_id} {}", if is_restore { "restored" } else { "data" }, database.checksum());
    let identity = Identity::of_founder(&address, &others, &origin);
    let (keys, revision) = (database.keys(), database.revision());
    identity.apply(&mut config);

    if let Err(error) = progress.while_reading(|| build(&config, &identity, &schemes, database, cluster_id, is_restore))
    {
        if Stored::read(&dir).has(Marker::Converting) {
            undo(&dir)?;
        }
        return Err(error.context(unusable()));
    }
    let kept = dir.join(KEPT_FOR_ETCD);
    let renamed = durable::create_dir_all(&kept, 0o700).and_then(|()| fs::rename(dir.join(SNAP), kept.join(SNAP)));
    renamed.with_context(|| format!("cannot move {} into `{KEPT_FOR_ETCD}`", dir.join(SNAP).display()))?;
    finish(&dir)?;
    tracing::info!(
        keys,
        revision,
        "etcd's data are converted; its files are kept in `{FOLDER}/{KEPT_FOR_ETCD}`, until you delete them"
    );
    Ok(identity)
}

/// Fails if etcd's folders could not be moved into `member.etcd`.
pub(super) fn check_renames(folder: &Path) -> Result<()> {
    for name in [SNAP, WAL] {
        ensure!(
            !is_mount_point(&folder.join(name)),
            "`{name}` is a mount point\n\
             copy its files into a plain directory"
        );
        let is_taken = exists(&folder.join(KEPT_FOR_ETCD), name);
        ensure!(!is_taken, "`{KEPT_FOR_ETCD}` has the files of an earlier conversion\nmove it away");
    }
    Ok(())
}

/// The members with which the converted data begin.
pub(super) struct Founders {
    /// That of this node.
    address: String,
    others: Vec<String>,
    schemes: PeerSchemes,
}

/// Whether the converted member is the only one.
///
/// A restored directory of several members says what the operator wants now, and `--force-new-cluster` may be left over
/// from the directory before. If the flag counted, this member and the other restored ones would serve separate clusters.
pub(super) fn begins_alone(found: &Directory, drop_in: &DropIn) -> bool {
    let is_restored = found.is_fresh && !found.own_urls.is_empty();
    found.is_alone() || drop_in.forces_new_cluster && !is_restored
}

/// As in etcd, the directory says who the founders are, and not the flags. Only a lone member can be given another address.
pub(super) fn founders(found: &Directory, drop_in: &DropIn) -> Result<Founders> {
    if begins_alone(found, drop_in) {
        let stored = found.own_urls.first().and_then(|url| address_of(url).ok());
        let stays =
            stored.is_some_and(|it| drop_in.address == DEFAULT_ADDRESS || is_same_address(&it, &drop_in.address));
        return Founders::at(if stays { &found.own_urls } else { &drop_in.peer_urls }, &[]);
    }
    if found.own_urls.is_empty() || !found.is_fresh {
        bail!(
            "it belongs to one of several members, which cannot migrate one by one\n\
             use `etcdutl snapshot restore`: see docs/etcd/migrate.md"
        );
    }
    drop_in.peer_trust.check().map_err(anyhow::Error::msg)?;
    Founders::at(&found.own_urls, &found.other_urls)
}

impl Founders {
    /// From all peer URLs of this node, and the first one of each other founder.
    fn at(own_urls: &[String], other_urls: &[String]) -> Result<Self> {
        let address = |url: &String| address_of(url).map_err(|problem| anyhow!("the peer URL of a member {problem}"));
        let own = own_urls.first().context("this member has no peer URL")?;
        let schemes = PeerSchemes {
            http: other_urls.iter().filter(|url| !has_https(url)).map(address).collect::<Result<_>>()?,
            has_https: other_urls.iter().chain([own]).any(|url| has_https(url)),
            own_urls: own_urls.to_vec(),
        };
        Ok(Founders { address: address(own)?, others: other_urls.iter().map(address).collect::<Result<_>>()?, schemes })
    }
}

fn build(
    config: &NodeConfig,
    identity: &Identity,
    known: &PeerSchemes,
    database: Database,
    cluster_id: u64,
    is_restore: bool,
) -> Result<()> {
    let dir = &config.data_dir;
    let text = "etcd's data are being converted. The next start finishes that, or begins anew.";
    Marker::Converting.write(dir, text)?;
    identity.write(dir)?;
    schemes::write(config, known)?;
    let node = EmptyNode::new(stopped::settings(config), stopped::store(config)?);
    Ok(node.bootstrap_with(is_restore, |out| database.write_state(cluster_id, out))?)
}
