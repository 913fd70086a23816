//! A member's first start, which decides from the flags which member of which cluster it is.
//!
//! A member is *blank* until it has an entry or has voted. It has promised nothing to anybody, so each of its starts is a
//! first start, and flags that were wrong can be corrected.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, Result, anyhow};
use raft_core::LogIndex;
use raft_node::StateMachine as _;
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::{DropIn, PeerSchemes};
use raft_node_runtime::founding;
use raft_node_runtime::layout::LOST_AND_FOUND;

use super::data_dir::sync;
use super::identity::Identity;
use super::join::{self, IfSilent};
use crate::daemon::{layout, new_cluster, schemes, stopped};

/// Whether the member with these settings is blank. One whose files cannot be read is not.
pub(super) fn is_blank(config: &NodeConfig) -> bool {
    let dir = &config.data_dir;
    let is_unused = || -> Result<bool> {
        if !new_cluster::has_log(config) {
            return Ok(stopped::store(config)?.applied() == LogIndex::ZERO && !dir.join(layout::MARK).exists());
        }
        let survivor = stopped::node(config)?;
        let status = survivor.status();
        // The only voter shows a vote for itself as soon as its log is opened.
        let has_voted = status.voted_for.is_some() && status.membership.voters() != [status.id];
        Ok(status.last_log.index == LogIndex::ZERO && !has_voted && survivor.shortfall().is_none())
    };
    !has_served(dir) && is_unused().unwrap_or(false)
}

/// The identity that the flags give to an initial member.
fn founder(drop_in: &DropIn, others: &[String]) -> Identity {
    Identity::of_founder(&drop_in.address, others, &format!("token {}", drop_in.token))
}

/// Whether the member may bootstrap its cluster when it is asked to. Some start scripts say `existing` from the second
/// start on, also to an initial member that still waits for the others.
pub(super) fn is_initial_member(identity: &Identity, drop_in: &DropIn) -> bool {
    !drop_in.joins || drop_in.initial_peers.as_ref().is_ok_and(|others| identity.is_like(&founder(drop_in, others)))
}

/// Whether the member in `dir` has been part of a cluster. One that repairs itself has an empty log, but keeps these files.
pub(super) fn has_served(dir: &Path) -> bool {
    dir.join(layout::MEMBER).exists() || !founding::stored(dir).is_ok_and(|it| it.id().is_none())
}

/// Joins a cluster or bootstraps one, and stores the identity that the member has there. `blank` is the identity that a
/// blank member has had so far.
pub(super) async fn run(config: &NodeConfig, drop_in: &DropIn, blank: Option<Identity>) -> Result<Identity> {
    let dir = &config.data_dir;
    let others = drop_in.initial_peers.as_ref().map_err(|why| anyhow!("{why}"))?;
    if !others.is_empty() {
        drop_in.peer_trust.check().map_err(anyhow::Error::msg)?;
    }
    layout::prepare(dir).map_err(|error| stopped::explain(config, error))?;
    let mut known = drop_in.initial_schemes.clone();
    let founder = founder(drop_in, others);
    let identity = if drop_in.joins {
        // Some start scripts say `existing` whenever there is a data directory. Initial members must then still listen.
        let unchanged = blank.as_ref().filter(|blank| blank.is_like(&founder));
        let if_silent = unchanged.map_or(IfSilent::Wait, IfSilent::Keep);
        let join::OwnMembership { identity, has_only_https, .. } =
            join::ask_members(config, drop_in, others, if_silent).await?;
        if has_only_https {
            known = PeerSchemes { http: [].into(), has_https: true, ..known };
        }
        identity
    } else {
        Identity { has_begun_alone: others.is_empty(), ..founder }
    };
    let (identity, is_new) = match blank {
        // Its peers may have met its log, and would take another for a lost disk.
        Some(blank) if blank.is_like(&identity) => (blank, false),
        Some(_) => {
            tracing::info!("this member has no data yet, so it takes its corrected flags");
            discard(dir).with_context(|| format!("cannot delete the files of the first start in {}", dir.display()))?;
            (identity, true)
        }
        None => (identity, true),
    };
    let mut config = config.clone();
    identity.apply(&mut config);
    if drop_in.joins && is_new {
        new_cluster::unmark(dir)?;
    } else if !drop_in.joins && !new_cluster::has_log(&config) {
        new_cluster::mark_first_start(dir).with_context(|| format!("cannot write in {}", dir.display()))?;
    }
    schemes::write(&config, &known)?;
    identity.write(dir)?;
    Ok(identity)
}

/// Deletes the files of a blank member that name its cluster or its id. The folders stay, since they may be mount points.
fn discard(dir: &Path) -> io::Result<()> {
    let files = [layout::MARK, layout::DIGEST, layout::FOUNDING, layout::NEW_CLUSTER].map(|name| dir.join(name));
    files.iter().filter(|file| file.exists()).try_for_each(fs::remove_file)?;
    sync(dir)?;
    for folder in [layout::KV, layout::LOG].map(|name| dir.join(name)).iter().filter(|folder| folder.exists()) {
        for entry in fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()? {
            if entry.file_type()?.is_file() {
                fs::remove_file(entry.path())?;
            } else if entry.file_name() != LOST_AND_FOUND {
                fs::remove_dir_all(entry.path())?;
            }
        }
        sync(folder)?;
    }
    Ok(())
}
