//! What a start in place of etcd does with its data directory, before the node runs: it converts etcd's data, founds a
//! cluster or joins one, and so finds out which member of which cluster the node is.

// Each module imports only those above it.
mod identity;
mod placeholder;

mod data_dir;

mod convert;
mod force;
mod join;
mod refusal;
mod relocate;
mod source;

mod check;
mod first_start;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::thread;

use anyhow::{Context as _, Result, ensure};
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::DropIn;
use raft_node_etcd::files::{DATABASE, FOLDER};
use raft_node_etcd::url::address_of;
use tokio::sync::oneshot;

pub(crate) use self::check::Report;
pub(crate) use self::convert::ShowProgress;
use self::data_dir::DataDir;
pub(crate) use self::identity::{DEFAULT_ADDRESS, Identity};
use super::node::check_certificates;
use super::{layout, member_names, new_cluster, schemes};

/// Returns the settings with the node's id, cluster and peers, and with the folder of its files as the data directory.
/// `is_restart`: the process has started itself again, with flags that it has acted on already.
pub(crate) async fn prepare(
    mut config: NodeConfig,
    is_restart: bool,
    progress: impl ShowProgress,
) -> Result<NodeConfig> {
    let dir = config.data_dir.clone();
    let folder = dir.join(FOLDER);
    let mut drop_in = config.drop_in.clone().context("these are not the settings of etcd")?;
    if !drop_in.forces_new_cluster {
        force::arm(&data_dir::files_in(&dir))?;
    }
    // A wrong certificate must not leave a cluster founded, or etcd's data converted.
    check_certificates(&config)?;
    if !dir.is_dir() {
        layout::prepare(&dir)?;
    }
    let _lock = lock(&dir)?;
    // Several data directories may have a link to one folder.
    let _folder_lock = if folder.is_dir() { Some(lock(&folder)?) } else { None };
    convert::settle_flat(&dir)?;
    convert::settle(&folder)?;
    relocate::finish(&dir)?;
    config.data_dir = data_dir::files_in(&dir);
    if drop_in.address != DEFAULT_ADDRESS {
        config.listen = source::advertised_listener(&drop_in).await.unwrap_or(config.listen);
    }
    let mut is_first_start = true;
    let identity = match data_dir::classify(&dir)? {
        DataDir::Empty => first_start::run(&config, &drop_in, None).await?,
        DataDir::OfMember { identity, lacks_database } => {
            if lacks_database {
                tracing::warn!(
                    "`{FOLDER}/{DATABASE}` is gone, but the data are not in it: to begin without them, move all of {} aside",
                    config.data_dir.display()
                );
            }
            if config.data_dir == dir && relocate::into_folder(&dir)? {
                config.data_dir.clone_from(&folder);
            }
            let mut stored = config.clone();
            identity.apply(&mut stored);
            let is_blank = !is_restart && in_thread(move || Ok(first_start::is_blank(&stored))).await?;
            is_first_start = is_blank || !new_cluster::has_log(&config);
            // As in etcd, later starts may leave out --initial-cluster. Its default would bootstrap a cluster of one.
            if is_blank && !drop_in.initial_names.is_empty() {
                first_start::run(&config, &drop_in, Some(identity)).await?
            } else {
                identity
            }
        }
        DataDir::OfEtcd => {
            let config = config.clone();
            let drop_in = drop_in.clone();
            in_thread(move || convert::convert(config, &drop_in, &progress)).await?
        }
        DataDir::Unusable(why) => return Err(refusal::of(&why, &dir)),
    };
    if config.data_dir == folder {
        placeholder::write(&folder)?;
    }
    identity.apply(&mut config);
    for (id, address) in &identity.peers {
        member_names::note(*id, drop_in.initial_names.get(address).map_or("", String::as_str));
    }
    member_names::note(identity.id, &config.name);
    config.join = !new_cluster::is_marked(&config.data_dir);
    let is_initial_member = first_start::is_initial_member(&identity, &drop_in);
    config.initial_members = if is_initial_member { identity.peers.clone() } else { BTreeMap::new() };
    drop_in.has_begun_alone = identity.has_begun_alone;
    // etcd needs `--initial-advertise-peer-urls` only at the first start.
    if let Some(own) = identity.peers.get(&identity.id).filter(|_| drop_in.address == DEFAULT_ADDRESS) {
        drop_in.address.clone_from(own);
        if own != DEFAULT_ADDRESS {
            config.listen = source::advertised_listener(&drop_in).await.unwrap_or(config.listen);
        }
    }
    drop_in.peer_urls = own_urls(&config, &drop_in)?;
    let is_forced = drop_in.forces_new_cluster && !is_restart;
    config.drop_in = Some(drop_in);
    if is_forced {
        let config = config.clone();
        in_thread(move || force::apply(&config, is_first_start)).await?;
    }
    Ok(config)
}

/// The peer URLs of this member. As in etcd, the data directory knows these better than the flags.
fn own_urls(config: &NodeConfig, drop_in: &DropIn) -> Result<Vec<String>> {
    if let Some(stored) = schemes::read(config)?.filter(|stored| !stored.own_urls.is_empty()) {
        return Ok(stored.own_urls);
    }
    // Version 0.2.0 has stored only the address.
    if drop_in.peer_urls.first().is_some_and(|url| address_of(url).is_ok_and(|address| address == drop_in.address)) {
        return Ok(drop_in.peer_urls.clone());
    }
    let scheme = if drop_in.initial_schemes.has_https { "https" } else { "http" };
    Ok(vec![format!("{scheme}://{}", drop_in.address)])
}

/// Keeps two starts from preparing one directory at once.
fn lock(dir: &Path) -> Result<File> {
    let file = File::open(dir).with_context(|| format!("cannot open {}", dir.display()))?;
    let is_taken = matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
    ensure!(!is_taken, "{} is in use by another process", dir.display());
    Ok(file)
}

/// Runs `work` on its own thread, so that signals are still handled.
async fn in_thread<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let (done, result) = oneshot::channel();
    thread::Builder::new().name("prepare".into()).spawn(move || drop(done.send(work())))?;
    result.await.context("the thread that prepares the data directory is gone")?
}
