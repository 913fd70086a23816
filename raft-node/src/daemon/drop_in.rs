//! What a node does only in place of etcd: it tells systemd and the log when it serves, and ends when it cannot be a member.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::join_all;
use raft_core::{NodeId, Status};
use raft_net::hosts::{OtherCluster, Statement};
use raft_node::Raft;
use raft_node::client::protocol::NodeStatus;
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::DropIn;
use raft_node::config::flags::is_same_address;
use raft_node_client::Dialler;
use raft_node_cluster::monitoring::Application as _;
use raft_node_runtime::cluster::status;
use raft_node_runtime::exit;
use raft_node_runtime::repair::Repair;
use raft_node_runtime::startup::Marker;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::advice::AS_ETCD;
use super::application::KvApplication;
use super::{member_names, start, systemd};

const INTERVAL: Duration = Duration::from_millis(200);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node without data is refused before it ends. A peer that is behind may refuse one that was added again.
const REFUSED_FOR: Duration = Duration::from_secs(5);

/// How a member returns with a new data directory.
const REPLACE: &str = "move its data aside, then run `etcdctl member remove` and `member add`";

/// Lines of etcd's log that wrappers wait for. The first is true here too. The others stand beside our own message.
const READY: &str = "ready to serve client requests";
const ACCEPTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Asks the node that has stated `other` for its status, as node `id` of that cluster.
pub(crate) async fn status_as_member(
    config: &NodeConfig,
    drop_in: &DropIn,
    id: NodeId,
    other: &Statement,
) -> Result<NodeStatus, String> {
    let holder = drop_in.holder(&other.cluster, id, config.listen);
    let tls = drop_in.peer_trust.identity(holder, &drop_in.initial_schemes).map_err(|error| error.to_string())?;
    let forwarder = Dialler::new(config.net_settings(), tls).forwarder().map_err(|error| error.to_string())?;
    forwarder.locate(other.node, other.address.clone());
    status::fetch(&forwarder, other.node, Instant::now() + ASK_TIMEOUT).await.map_err(|miss| miss.to_string())
}

/// Does nothing for a node that is not started as etcd.
pub(super) struct InPlaceOfEtcd {
    config: NodeConfig,
    /// The last caller from another cluster.
    caller: watch::Sender<Option<Statement>>,
}

impl InPlaceOfEtcd {
    pub(super) fn new(config: &NodeConfig) -> Self {
        InPlaceOfEtcd { config: config.clone(), caller: watch::Sender::default() }
    }

    /// Notes a caller from another cluster, and says why the names differ. The second part of a name is a hash of the founders.
    pub(super) fn other_cluster(&self) -> OtherCluster {
        let founders = |cluster: &str| cluster.split('-').nth(1).map(str::to_owned);
        let (own, last) = (founders(&self.config.cluster), self.caller.clone());
        Arc::new(move |caller| {
            last.send_replace(Some(caller.clone()));
            let why = if founders(&caller.cluster) == own {
                "they were bootstrapped with different data or tokens; initial members must all restore the same snapshot, or none"
            } else {
                "they were bootstrapped with different members in --initial-cluster"
            };
            why.to_owned()
        })
    }

    /// Returns when the node is to end: without an error if it was removed.
    pub(super) async fn watch(&self, raft: &Raft, application: &KvApplication, repair: &Repair) -> Result<()> {
        let Some(drop_in) = &self.config.drop_in else { return std::future::pending().await };
        let ready = async {
            while application.lacks().is_some() {
                // With a leader, the rest takes a moment. An error means that the node is ending.
                let _ = raft.leader().wait_for(Option::is_some).await;
                sleep(INTERVAL / 10).await;
            }
            tracing::info!("{READY}");
            systemd::notify_ready().await;
        };
        let signs = async {
            tokio::join!(ready, log_when_accepted(raft, application));
            std::future::pending().await
        };
        tokio::select! {
            never = signs => never,
            ended = self.watch_membership(drop_in, raft, application, repair) => ended,
        }
    }

    async fn watch_membership(
        &self,
        drop_in: &DropIn,
        raft: &Raft,
        application: &KvApplication,
        repair: &Repair,
    ) -> Result<()> {
        let mut refused_since = None;
        let (mut state, mut standing, mut callers) = (raft.watch(), raft.standing(), self.caller.subscribe());
        while let Ok(own) = raft.status().await {
            member_names::note_all(&own.membership);
            if own.membership.members().len() > 1 {
                drop_in.peer_trust.check().map_err(anyhow::Error::msg)?;
            } else if drop_in.has_begun_alone {
                self.check_caller(drop_in).await?;
            }
            // A node that repairs itself has no data for a while, and is no member.
            if repair.is_running() {
                refused_since = None;
            } else if let Some(why) = why_refused(raft, &own) {
                if refused_since.get_or_insert_with(Instant::now).elapsed() >= REFUSED_FOR {
                    tracing::warn!("to bootstrap anew or to restore all members, stop all of them first");
                    bail!(why);
                }
            } else {
                refused_since = None;
                let others = ask_others_in_doubt(raft, application, &own).await;
                let stated = *raft.foundings().own().borrow();
                if exit::is_removed(&own, stated, &others) && !repair.is_running() {
                    let again = AS_ETCD.join(own.id);
                    tracing::warn!(
                        etcd_msg = REMOVED,
                        "this member has been removed, and exits; to add it again, {again}"
                    );
                    return Ok(());
                }
                follow_moves(raft, &own, &others);
            }
            sleep(INTERVAL).await;
            if !is_in_doubt(&own) && refused_since.is_none() && !repair.is_running() {
                tokio::select! {
                    _ = state.changed() => {}
                    _ = standing.changed() => {}
                    _ = callers.changed() => {}
                }
            }
        }
        std::future::pending().await
    }

    /// Fails if the last caller is from an older cluster, whose leader still has a member at this node's address.
    async fn check_caller(&self, drop_in: &DropIn) -> Result<()> {
        let NodeConfig { id, data_dir, .. } = &self.config;
        let mut caller = None;
        // Taking it is no news.
        self.caller.send_if_modified(|last| {
            caller = last.take();
            false
        });
        let Some(caller) = caller else { return Ok(()) };
        let leader = status_of_leader(&self.config, drop_in, *id, caller.clone()).await;
        let is_own_address = |address: &str| is_same_address(address, &drop_in.address);
        if leader.is_some_and(|leader| exit::stops_lone_founder(&leader, is_own_address)) {
            if let Err(error) = Marker::OtherCluster.write(data_dir, &caller.address) {
                tracing::warn!("{error}");
            }
            return Err(start::other_cluster(&self.config, &caller.address));
        }
        Ok(())
    }
}

/// The status of the node that a `member` of another cluster follows, or of that member if it leads.
async fn status_of_leader(
    config: &NodeConfig,
    drop_in: &DropIn,
    id: NodeId,
    mut member: Statement,
) -> Option<NodeStatus> {
    let status = status_as_member(config, drop_in, id, &member).await.ok()?;
    if status.is_leader() {
        return Some(status);
    }
    member.node = status.leader?;
    member.address.clone_from(&status.members.get(&member.node)?.address);
    status_as_member(config, drop_in, id, &member).await.ok()
}

/// Why this node cannot be a member with the data directory that it has, and what to do.
fn why_refused(raft: &Raft, own: &Status) -> Option<String> {
    let standing = raft.standing().borrow().clone();
    let member = own.id.0;
    if exit::is_shut_out(own, &standing) {
        return Some(format!(
            "member {member:x} has already been bootstrapped with another data directory (disk not mounted?)\n\
             if that is lost, {REPLACE}"
        ));
    }
    let peer = standing.kept_out_by?;
    if own.membership.members().len() == 1 {
        return Some(format!(
            "member {member:x} has already been bootstrapped in the cluster of {}\nto return to it, {REPLACE}",
            AS_ETCD.name(peer)
        ));
    }
    let address = raft.addresses().borrow().get(&peer)?.clone();
    Some(format!(
        "the cluster at {address} has already been bootstrapped, and does not admit this empty member (disk not \
         mounted?)\nto join it, {REPLACE}"
    ))
}

/// Whether this node may have missed a change of the membership.
fn is_in_doubt(own: &Status) -> bool {
    own.leader.is_none() || !own.membership.contains(own.id)
}

/// The statuses of the others whose membership is committed, if this node is in doubt.
async fn ask_others_in_doubt(raft: &Raft, application: &KvApplication, own: &Status) -> Vec<NodeStatus> {
    if !is_in_doubt(own) {
        return Vec::new();
    }
    let mut others = ask_others(raft, application).await;
    others.retain(|other| other.commit_index >= other.membership_index);
    others
}

/// The statuses of the other members that answer.
async fn ask_others(raft: &Raft, application: &KvApplication) -> Vec<NodeStatus> {
    let kv_service = &application.kv_service;
    let others: Vec<_> = raft.addresses().borrow().keys().copied().filter(|id| *id != raft.id()).collect();
    let (forwarder, end) = (kv_service.forwarder(), Instant::now() + ASK_TIMEOUT);
    let answers = join_all(others.into_iter().map(|id| status::fetch(&forwarder, id, end))).await;
    answers.into_iter().flatten().collect()
}

/// Returns once a peer is connected, and the newest membership among the others has this node. A connection alone is not
/// enough: a peer that is behind admits a removed member too.
async fn log_when_accepted(raft: &Raft, application: &KvApplication) {
    // A member that is alone may stay so.
    drop(raft.watch().wait_for(|state| state.membership.members().len() > 1).await);
    loop {
        if let Some(peer) = raft.reports().and_then(|reports| reports.connected_peers().pop_first()) {
            let newest = ask_others(raft, application).await.into_iter().max_by_key(|other| other.membership_index);
            if newest.is_some_and(|other| other.members.contains_key(&raft.id())) {
                return tracing::info!(%peer, etcd_msg = ACCEPTED, "a peer has accepted this member");
            }
        }
        sleep(INTERVAL).await;
    }
}

/// A member that has moved while this node was away is refused at its new host, and it may be the leader.
fn follow_moves(raft: &Raft, own: &Status, others: &[NodeStatus]) {
    let newest = others.iter().max_by_key(|other| other.membership_index);
    let Some(newer) = newest.filter(|other| other.membership_index > own.membership_index.0) else { return };
    let known = raft.addresses().borrow().clone();
    for (id, member) in newer.members.iter().filter(|(id, _)| **id != own.id) {
        if known.get(id).is_some_and(|address| *address != member.address) {
            raft.introduce(*id, member.address.clone());
        }
    }
}
