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
use raft_node_runtime::layout::LOST_AND_FOUND;
use raft_node_runtime::startup::{LogState, Marker, Role, Stored};

use super::data_dir::sync;
use super::identity::Identity;
use super::join::{self, IfSilent};
use crate::daemon::{layout, schemes, stopped};

/// Finds out whether a member that has not served is blank, and notes that in what is `stored`. One whose files cannot be
/// read is not.
pub(super) fn read_log(config: &NodeConfig, mut stored: Stored) -> Stored {
    if stored.has_served {
        return stored;
    }
    if stored.log == LogState::Missing {
        // The log may have been lost.
        let is_unused = stopped::store(config).is_ok_and(|store| store.applied() == LogIndex::ZERO);
        stored.has_served = !is_unused || stored.has_log_mark;
    } else if let Ok(node) = stopped::node(config) {
        let status = node.status();
        let voters = status.membership.voters();
        // The only voter shows a vote for itself as soon as its log is opened.
        let has_voted = status.voted_for.is_some() && voters != [status.id];
        if status.last_log.index == LogIndex::ZERO && !has_voted && node.shortfall().is_none() {
            stored.log = LogState::Blank(if voters.is_empty() { Role::Joiner } else { Role::InitialMember });
        }
    }
    stored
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
        [Marker::NewCluster, Marker::FirstStart].into_iter().try_for_each(|marker| marker.delete(dir))?;
    } else if !drop_in.joins && Stored::read(dir).log == LogState::Missing {
        Marker::FirstStart
            .write(dir, "This member is about to store the initial voters, and then deletes this file.")?;
    }
    schemes::write(&config, &known)?;
    identity.write(dir)?;
    Ok(identity)
}

/// Deletes the files of a blank member that name its cluster or its id. The folders stay, since they may be mount points.
fn discard(dir: &Path) -> io::Result<()> {
    for name in [layout::MARK, layout::DIGEST, layout::FOUNDING] {
        match fs::remove_file(dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    Marker::NewCluster.delete(dir)?;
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
