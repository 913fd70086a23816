//! What a start in place of etcd does with its data directory, before the node runs: it converts etcd's data, founds a
//! cluster or joins one, and so finds out which member of which cluster the node is.
//!
//! 1. `cli/etcd_flags` has translated etcd's settings into the `NodeConfig` that `raft-node serve` reads from its file.
//! 2. The certificates are checked first, so that a wrong one leaves the directory unchanged. Then the directory is
//!    locked, and an interrupted conversion or move is settled.
//! 3. `data_dir.rs` classifies the directory, and `found.rs` gives the result to the runtime's plan. The node's own
//!    data are resumed, and `convert.rs` converts etcd's. In an empty directory, `identity.rs` computes the id and the
//!    cluster's name for the state `new`, and `join.rs` asks the members for them for the state `existing`.
//! 4. `force.rs` carries out `--force-new-cluster`.
//! 5. From here on the start is that of `raft-node serve`, with `member` as the data directory.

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

mod found;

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
use raft_node_runtime::startup::{Force, Interrupted, Outcome, Refusal, Setup, Stored, plan};
use tokio::sync::oneshot;

pub(crate) use self::check::Report;
pub(crate) use self::convert::ShowProgress;
use self::found::Found;
pub(crate) use self::identity::{DEFAULT_ADDRESS, Identity};
use super::node::check_certificates;
use super::{layout, member_names, schemes, start};

/// Returns the settings with the node's id, cluster and peers, and with the folder of its files as the data directory.
/// `is_restart`: the process has started itself again, with flags that it has acted on already.
pub(crate) async fn prepare(
    mut config: NodeConfig,
    is_restart: bool,
    progress: impl ShowProgress,
) -> Result<NodeConfig> {
    let dir = config.data_dir.clone();
    let folder = dir.join(FOLDER);
    let drop_in = config.drop_in.clone().context("these are not the settings of etcd")?;
    let request = found::request(&drop_in, is_restart);
    force::arm(&data_dir::files_in(&dir), &request)?;
    // A wrong certificate must not leave a cluster founded, or etcd's data converted.
    check_certificates(&config)?;
    if !dir.is_dir() {
        layout::prepare(&dir)?;
    }
    let _lock = lock(&dir)?;
    // Several data directories may have a link to one folder.
    let _folder_lock = if folder.is_dir() { Some(lock(&folder)?) } else { None };
    while let Some(work) = found::interrupted(&dir, &request) {
        if work == Interrupted::Move { relocate::finish(&dir) } else { convert::settle(&dir) }?;
    }
    config.data_dir = data_dir::files_in(&dir);
    if drop_in.address != DEFAULT_ADDRESS {
        config.listen = source::advertised_listener(&drop_in).await.unwrap_or(config.listen);
    }

    let Found { mut stored, identity: known, lacks_database } = Found::read(&dir)?;
    let mut as_known = config.clone();
    if let Some(identity) = &known {
        identity.apply(&mut as_known);
        if !is_restart {
            let as_known = as_known.clone();
            stored = in_thread(move || Ok(first_start::read_log(&as_known, stored))).await?;
        }
    }
    let planned = plan(&stored, &request);
    match planned.outcome {
        // The node finds the fault again, and may repair itself.
        Outcome::Refuse(Refusal::Fault) if known.is_some() => {}
        Outcome::Refuse(why) => return Err(start::refusal(&as_known, &stored, why)),
        _ => {}
    }
    if lacks_database {
        tracing::warn!(
            "`{FOLDER}/{DATABASE}` is gone, but the data are not in it; to start empty, move all of {} aside",
            config.data_dir.display()
        );
    }
    if known.is_some() && config.data_dir == dir && relocate::into_folder(&dir)? {
        config.data_dir.clone_from(&folder);
    }
    let identity = match (planned.setup, known) {
        (Setup::None, Some(identity)) => identity,
        (Setup::Convert, _) => {
            let (config, drop_in) = (config.clone(), drop_in.clone());
            in_thread(move || convert::convert(config, &drop_in, &progress)).await?
        }
        (_, blank) => first_start::run(&config, &drop_in, blank).await?,
    };
    if config.data_dir == folder {
        placeholder::write(&folder)?;
    }
    let config = complete(config, drop_in, &identity).await?;
    if planned.force != Force::None {
        let config = config.clone();
        in_thread(move || force::carry_out(&config, planned.force)).await?;
    }
    Ok(config)
}

/// Adds to the settings what the data directory of the member with this `identity` says.
async fn complete(mut config: NodeConfig, mut drop_in: DropIn, identity: &Identity) -> Result<NodeConfig> {
    identity.apply(&mut config);
    for (id, address) in &identity.peers {
        member_names::note(*id, drop_in.initial_names.get(address).map_or("", String::as_str));
    }
    member_names::note(identity.id, &config.name);
    config.join = !Stored::read(&config.data_dir).asks_to_bootstrap();
    let is_initial_member = first_start::is_initial_member(identity, &drop_in);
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
    config.drop_in = Some(drop_in);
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
