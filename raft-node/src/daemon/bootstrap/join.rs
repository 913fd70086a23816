//! The first start of a node that joins: it asks the members for the cluster's name, and for the id that it was given.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use raft_core::NodeId;
use raft_net::{ClientEndpoint, harmless};
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::DropIn;
use raft_node::config::flags::is_same_address;
use raft_node_api::facts::Facts;
use raft_node_etcd::url::{address_of, member_id};
use tokio::time::{Instant, sleep};

use super::identity::Identity;
use crate::daemon::drop_in::status_as_member;

const PAUSE: Duration = Duration::from_millis(200);
/// How long members may answer that this node is none. They may be behind, or it is added just now.
const ADDED_WITHIN: Duration = Duration::from_secs(10);
const WARN_EVERY: Duration = Duration::from_secs(30);

/// Who this node is, by the word of one member.
pub(super) struct OwnMembership {
    pub(super) identity: Identity,
    /// Whether all members have https, whatever this node's flags say.
    pub(super) has_only_https: bool,
    /// A member without a leader is believed last: it may be left over from a cluster that has been replaced.
    has_leader: bool,
}

/// Why one member has not said who this node is.
enum Obstacle {
    NotAdded,
    NoAnswer(String),
}

/// What a node does if no member answers.
#[derive(Clone, Copy)]
pub(super) enum IfSilent<'a> {
    Wait,
    /// It goes on with the identity that it has.
    Keep(&'a Identity),
}

/// Not that of this node's address: a member that has moved away may have that.
fn asking_id(drop_in: &DropIn) -> NodeId {
    member_id(&format!("joining.{}", drop_in.address))
}

pub(super) async fn ask_members(
    config: &NodeConfig,
    drop_in: &DropIn,
    members: &[String],
    if_silent: IfSilent<'_>,
) -> Result<OwnMembership> {
    let kept = match if_silent {
        IfSilent::Wait => None,
        IfSilent::Keep(identity) => {
            Some(OwnMembership { identity: identity.clone(), has_only_https: false, has_leader: false })
        }
    };
    if members.is_empty() {
        if let Some(kept) = kept {
            return Ok(kept);
        }
        bail!("--initial-cluster-state is existing, but --initial-cluster names no other member to join");
    }
    let holder = drop_in.holder(&config.cluster, asking_id(drop_in), config.listen);
    let tls = drop_in.peer_trust.identity(holder, &drop_in.initial_schemes)?;
    let endpoint = ClientEndpoint::of_node(&tls, config.net_settings())?;
    let (mut not_added_since, mut warned) = (None, None::<Instant>);
    loop {
        let mut asked: FuturesUnordered<_> =
            members.iter().map(async |address| (address, ask(&endpoint, config, drop_in, address).await)).collect();
        let (mut reasons, mut without_leader) = (Vec::new(), None);
        while let Some((address, answer)) = asked.next().await {
            match answer {
                Ok(found) if found.has_leader => return Ok(found),
                Ok(found) => without_leader = Some(found),
                Err(Obstacle::NotAdded) => _ = not_added_since.get_or_insert_with(Instant::now),
                Err(Obstacle::NoAnswer(why)) => reasons.push(format!("{address}: {}", harmless(&why))),
            }
        }
        if let Some(found) = without_leader {
            return Ok(found);
        }
        if not_added_since.is_none()
            && let Some(kept) = kept
        {
            return Ok(kept);
        }
        if not_added_since.is_some_and(|since| since.elapsed() >= ADDED_WITHIN) {
            let (name, urls) = (&drop_in.name, drop_in.peer_urls.join(","));
            bail!(
                "the cluster has no member at {}: run `etcdctl member add {name} --peer-urls {urls}`",
                drop_in.address
            );
        }
        if !reasons.is_empty() && warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            warned = Some(Instant::now());
            tracing::warn!(why = reasons.join("; "), "cannot join yet; members speak QUIC, over UDP or TCP");
        }
        sleep(PAUSE).await;
    }
}

async fn ask(
    endpoint: &ClientEndpoint,
    config: &NodeConfig,
    drop_in: &DropIn,
    address: &str,
) -> Result<OwnMembership, Obstacle> {
    let mut member = endpoint.ask_statement(address).await.map_err(Obstacle::NoAnswer)?;
    address.clone_into(&mut member.address);
    let status = status_as_member(config, drop_in, asking_id(drop_in), &member).await.map_err(Obstacle::NoAnswer)?;
    if status.members.is_empty() {
        return Err(Obstacle::NoAnswer("it is joining, too".to_owned()));
    }
    let has_only_https = Facts::of(&status).has_only_https_peers;
    let own: Vec<_> = drop_in.peer_urls.iter().filter_map(|url| address_of(url).ok()).collect();
    let peers: BTreeMap<_, _> = status.members.into_iter().map(|(id, it)| (id, it.address)).collect();
    let found = peers.iter().find(|(_, address)| own.iter().any(|own| is_same_address(own, address)));
    let id = *found.ok_or(Obstacle::NotAdded)?.0;
    let identity = Identity { cluster: member.cluster, id, peers, has_begun_alone: false };
    Ok(OwnMembership { identity, has_only_https, has_leader: status.leader.is_some() })
}
