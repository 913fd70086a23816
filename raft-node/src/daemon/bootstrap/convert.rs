//! Converts a data directory of etcd in place.
//!
//! 1. etcd's files are read and checked. Nothing has changed yet.
//! 2. The file `CONVERTING` is made, and then the node's files. etcd could still start here.
//! 3. etcd's folder is renamed. From then on the directory is the node's.
//! 4. The file `member` takes the folder's place, which keeps etcd from starting empty, and `CONVERTING` is deleted.
//!
//! A start that finds `CONVERTING` undoes step 2, or after step 3 repeats step 4.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::DropIn;
use raft_node_cluster::repair::Repair;
use raft_node_etcd::files::{Database, Directory, FOLDER};
use raft_node_etcd::url::address_of;
use raft_node_runtime::layout::{self, CONVERTING, IDENTITY, IDENTITY_UNFINISHED, KEPT_FOR_ETCD};

use super::identity::Identity;
use crate::daemon::stopped;

const THROUGH_A_SNAPSHOT: &str = "run `etcdctl snapshot save FILE` against etcd, and stop all members. On each, move the \
    data directory aside, make a new one with `etcdutl snapshot restore FILE` and the member's --name, --data-dir, \
    --initial-cluster and --initial-advertise-peer-urls, and start this program on that";

/// Shows how far a conversion has come.
pub(crate) trait ShowProgress: Send + 'static {
    /// Runs `work`, which reads etcd's database or a snapshot from beginning to end.
    fn while_reading<T>(&self, work: impl FnOnce() -> T) -> T;
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn exists(dir: &Path, name: &str) -> bool {
    dir.join(name).symlink_metadata().is_ok()
}

/// What a conversion makes.
fn own_names() -> impl Iterator<Item = &'static str> {
    layout::set_aside().chain([IDENTITY, IDENTITY_UNFINISHED])
}

/// Finishes or undoes a conversion that was interrupted.
pub(super) fn settle(dir: &Path) -> Result<()> {
    if !exists(dir, CONVERTING) {
        return Ok(());
    }
    if !exists(dir, KEPT_FOR_ETCD) {
        return undo(dir).with_context(|| format!("cannot undo the conversion in {}", dir.display()));
    }
    if dir.join(FOLDER).is_dir() {
        return Err(both(dir, KEPT_FOR_ETCD));
    }
    finish(dir, &Identity::read(dir)?.with_context(|| format!("{} is missing", dir.join(IDENTITY).display()))?)
}

fn undo(dir: &Path) -> io::Result<()> {
    for path in own_names().filter(|name| exists(dir, name)).map(|name| dir.join(name)) {
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    sync(dir)?;
    fs::remove_file(dir.join(CONVERTING))?;
    sync(dir)
}

fn finish(dir: &Path, identity: &Identity) -> Result<()> {
    let finish = || {
        Repair::create_record(dir, &identity.cluster, identity.id)?;
        fs::remove_file(dir.join(CONVERTING))?;
        sync(dir)
    };
    finish().with_context(|| format!("cannot finish the conversion in {}", dir.display()))
}

fn both(dir: &Path, other: &str) -> anyhow::Error {
    anyhow!(
        "{} has etcd's folder `{FOLDER}`, and `{other}` from an earlier start of raft-node. To go on with etcd's data, \
         move everything else out of the directory. To go on with raft-node's, move `{FOLDER}` out",
        dir.display()
    )
}

/// Converts the data directory, which has etcd's folder. Returns the identity that the node has from then on.
pub(super) fn convert(mut config: NodeConfig, drop_in: &DropIn, progress: &impl ShowProgress) -> Result<Identity> {
    let dir = config.data_dir.clone();
    if let Some(name) = own_names().chain([KEPT_FOR_ETCD]).find(|name| exists(&dir, name)) {
        return Err(both(&dir, name));
    }
    let unusable = || format!("etcd's data in {} cannot be converted, and nothing was changed", dir.display());
    let found = Directory::open(&dir.join(FOLDER)).with_context(unusable)?;
    let (address, others) = founders(&found, drop_in).with_context(unusable)?;
    let cluster_id = found.cluster_id;
    tracing::info!(dir = %dir.display(), "converting etcd's data");
    let (database, _lock) = progress.while_reading(|| found.read()).with_context(unusable)?;
    let identity = Identity::of_founder(&address, &others, &format!("data {cluster_id} {}", database.checksum()));
    let (keys, revision) = (database.keys(), database.revision());
    identity.apply(&mut config);

    if let Err(error) = progress.while_reading(|| build(&config, &identity, database, cluster_id)) {
        settle(&dir)?;
        return Err(error.context(unusable()));
    }
    let renamed = fs::rename(dir.join(FOLDER), dir.join(KEPT_FOR_ETCD)).and_then(|()| sync(&dir));
    renamed.with_context(|| format!("cannot rename {}", dir.join(FOLDER).display()))?;
    finish(&dir, &identity)?;
    tracing::info!(
        keys,
        revision,
        "etcd's data are converted; its files are kept in `{KEPT_FOR_ETCD}`, until you delete them"
    );
    Ok(identity)
}

/// This node's address, and those of the other founders. As in etcd, the directory says who these are, and not the flags.
fn founders(found: &Directory, drop_in: &DropIn) -> Result<(String, Vec<String>)> {
    if found.is_alone() || drop_in.forces_new_cluster {
        return Ok((drop_in.address.clone(), Vec::new()));
    }
    let Some(own) = found.own_url.as_ref().filter(|_| found.is_fresh) else {
        bail!(
            "they are those of one of several members, and members cannot be replaced one by one: {THROUGH_A_SNAPSHOT}"
        );
    };
    drop_in.peer_trust.check().map_err(anyhow::Error::msg)?;
    let address = |url: &String| address_of(url).map_err(|problem| anyhow!("the peer URL of a member {problem}"));
    Ok((address(own)?, found.other_urls.iter().map(address).collect::<Result<_>>()?))
}

fn build(config: &NodeConfig, identity: &Identity, database: Database, cluster_id: u64) -> Result<()> {
    let dir = &config.data_dir;
    let text = "etcd's data are being converted. The next start finishes that, or begins anew.\n";
    fs::write(dir.join(CONVERTING), text)
        .and_then(|()| sync(dir))
        .with_context(|| format!("cannot write in {}", dir.display()))?;
    identity.write(dir)?;
    Ok(stopped::node(config, stopped::store(config)?)?.found_with(|out| database.write_state(cluster_id, out))?)
}
