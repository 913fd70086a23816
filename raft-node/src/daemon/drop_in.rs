//! What a node does only in place of etcd: it tells systemd when it serves, and ends when it cannot be a member.

use std::fs;
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{self, UnixDatagram};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft_core::{LogIndex, NodeId, Status};
use raft_net::CloseCode;
use raft_net::hosts::{OtherCluster, Statement};
use raft_node::client::protocol::{Member, NodeStatus};
use raft_node::cluster::status;
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::DropIn;
use raft_node::config::flags::is_same_address;
use raft_node::monitoring::Application as _;
use raft_node::repair::Repair;
use raft_node::{Raft, Standing};
use raft_node_client::Forwarder;
use raft_node_runtime::layout::OTHER_CLUSTER;
use tokio::time::{Instant, sleep};

use super::application::KvApplication;

const INTERVAL: Duration = Duration::from_millis(200);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node without data is refused before it ends. A peer that is behind may refuse one that was added again.
const REFUSED_FOR: Duration = Duration::from_secs(5);

const ADD_AGAIN: &str = "run `etcdctl member remove` and `etcdctl member add` for it against the others, and start it with \
    an empty data directory and the flags that this prints";

/// Asks the node that has stated `other` for its status, as node `id` of that cluster.
pub(crate) async fn status_as_member(
    drop_in: &DropIn,
    id: NodeId,
    listen: SocketAddr,
    other: &Statement,
) -> Result<NodeStatus, String> {
    let tls =
        drop_in.peer_trust.identity(drop_in.holder(&other.cluster, id, listen)).map_err(|error| error.to_string())?;
    let forwarder = Forwarder::new(&tls).map_err(|error| error.to_string())?;
    forwarder.locate(other.node, other.address.clone());
    status::fetch(&forwarder, other.node, Instant::now() + ASK_TIMEOUT).await.map_err(|miss| miss.to_string())
}

fn has_other_cluster(data_dir: &Path, caller: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "this node has begun a new cluster, but the member at {caller} knows it as one of its own: was its disk lost? To \
         return to that cluster, {ADD_AGAIN}. To keep the new one, stop the former members, and delete {}",
        data_dir.join(OTHER_CLUSTER).display()
    )
}

/// Does nothing for a node that is not started as etcd.
pub(super) struct InPlaceOfEtcd {
    config: NodeConfig,
    /// The last caller from another cluster.
    caller: Arc<Mutex<Option<Statement>>>,
}

impl InPlaceOfEtcd {
    /// Fails once a member of another cluster has called. Otherwise each start would serve the wrong data for a moment.
    pub(super) fn new(config: &NodeConfig) -> Result<Self> {
        if let Ok(caller) = fs::read_to_string(config.data_dir.join(OTHER_CLUSTER)) {
            return Err(has_other_cluster(&config.data_dir, &raft_net::harmless(caller.trim())));
        }
        Ok(InPlaceOfEtcd { config: config.clone(), caller: Arc::default() })
    }

    /// Notes such a caller, and says why the names differ. The second part of a name is a hash of the founders.
    pub(super) fn other_cluster(&self) -> OtherCluster {
        let founders = |cluster: &str| cluster.split('-').nth(1).map(str::to_owned);
        let (own, last) = (founders(&self.config.cluster), self.caller.clone());
        Arc::new(move |caller| {
            *last.lock() = Some(caller.clone());
            let why = if founders(&caller.cluster) == own {
                "they have begun with different data or tokens. Founders must all restore the same snapshot, or none"
            } else {
                "they were founded with different members in --initial-cluster"
            };
            why.to_owned()
        })
    }

    /// Returns when the node is to end: without an error if it was removed.
    pub(super) async fn watch(&self, raft: &Raft, application: &KvApplication, repair: &Repair) -> Result<()> {
        let Some(drop_in) = &self.config.drop_in else { return std::future::pending().await };
        let ready = async {
            while application.lacks().is_some() {
                sleep(INTERVAL / 10).await;
            }
            notify_systemd();
            std::future::pending().await
        };
        tokio::select! {
            never = ready => never,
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
        while let Ok(own) = raft.status().await {
            if own.membership.members().len() > 1 {
                drop_in.peer_trust.check().map_err(anyhow::Error::msg)?;
            } else if drop_in.has_begun_alone {
                self.check_caller(drop_in).await?;
            }
            // A node that repairs itself has no data for a while, and is no member.
            if repair.is_running() {
                refused_since = None;
            } else if is_shut_out(&raft.standing().borrow(), &own) {
                if refused_since.get_or_insert_with(Instant::now).elapsed() >= REFUSED_FOR {
                    bail!(
                        "member {:x} has already been bootstrapped: the others know it with another data directory (is \
                         its disk mounted?). If that is lost, {ADD_AGAIN}. To empty or restore all members, stop all of \
                         them first",
                        own.id.0
                    );
                }
            } else {
                refused_since = None;
                let others = ask_others_in_doubt(raft, application, &own).await;
                if is_removed(&own, &others) && !repair.is_running() {
                    let dir = self.config.data_dir.display();
                    tracing::warn!("this member has been removed, and ends; to add it again, first empty all of {dir}");
                    return Ok(());
                }
                follow_moves(raft, &own, &others);
            }
            sleep(INTERVAL).await;
        }
        std::future::pending().await
    }

    /// Fails if the last caller from another cluster has seen a member run at this node's address. One that merely lists
    /// this node's address, perhaps by mistake, must not stop it.
    async fn check_caller(&self, drop_in: &DropIn) -> Result<()> {
        let NodeConfig { id, listen, data_dir, .. } = &self.config;
        let Some(caller) = self.caller.lock().take() else { return Ok(()) };
        let status = status_as_member(drop_in, *id, *listen, &caller).await;
        // A member's name gets into the log when it first connects.
        let is_own = |member: &Member| is_same_address(&member.address, &drop_in.address) && !member.name.is_empty();
        if status.is_ok_and(|status| status.members.values().any(is_own)) {
            if let Err(error) = fs::write(data_dir.join(OTHER_CLUSTER), format!("{}\n", caller.address)) {
                tracing::warn!(%error, "cannot write the file {OTHER_CLUSTER}");
            }
            return Err(has_other_cluster(data_dir, &caller.address));
        }
        Ok(())
    }
}

/// Whether this node is known with another data directory: by anybody if it has no data, or by too many for a majority.
fn is_shut_out(standing: &Standing, own: &Status) -> bool {
    let is_unknown = |id: &&NodeId| standing.refusals.get(id).is_some_and(|it| it.code == CloseCode::WrongIncarnation);
    let voters = own.membership.voters();
    let lacks_majority = own.leader.is_none() && 2 * voters.iter().filter(is_unknown).count() >= voters.len().max(1);
    lacks_majority || own.last_log.index == LogIndex::ZERO && standing.barred.is_some()
}

/// The statuses of the others whose membership is committed, if this node may have missed a change.
async fn ask_others_in_doubt(raft: &Raft, application: &KvApplication, own: &Status) -> Vec<NodeStatus> {
    let is_in_doubt = own.leader.is_none() || !own.membership.contains(own.id);
    let Some(history) = application.history.get().and_then(Weak::upgrade).filter(|_| is_in_doubt) else {
        return Vec::new();
    };
    let others: Vec<_> = raft.addresses().borrow().keys().copied().filter(|id| *id != own.id).collect();
    let (forwarder, end) = (history.forwarder(), Instant::now() + ASK_TIMEOUT);
    let answers = join_all(others.into_iter().map(|id| status::fetch(&forwarder, id, end))).await;
    answers.into_iter().flatten().filter(|other| other.commit_index >= other.membership_index).collect()
}

/// Only a leader's word counts: the log of a node that catches up lacks it, too.
fn is_removed(own: &Status, others: &[NodeStatus]) -> bool {
    others
        .iter()
        .any(|other| other.is_leader() && other.term >= own.last_log.term.0 && !other.members.contains_key(&own.id))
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

/// For a unit with `Type=notify`: see `sd_notify(3)`.
fn notify_systemd() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return };
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => net::SocketAddr::from_abstract_name(name),
        None => net::SocketAddr::from_pathname(&socket),
    };
    let send = |address| {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to_addr(b"READY=1", &address)
    };
    if let Err(error) = address.and_then(send) {
        tracing::warn!(%error, "cannot tell systemd that the node is ready");
    }
}
