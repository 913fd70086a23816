//! Keeps a node from being recovered or restored beside a cluster that works, or that has better data.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::join_all;
use raft_core::{Membership, NodeId};
use raft_net::founding::FoundingId;
use raft_node::client::protocol::NodeStatus;
use raft_node::config::NodeConfig;
use raft_node::config::flags::is_same_address;
use raft_node::{MemberInfo, Survivor};
use raft_node_client::Dialler;
use raft_node_cluster::status;
use raft_node_runtime::founding::rules::{self, Recovery};
use tokio::time::{Instant, sleep};

use super::certificates::Certificates;
use super::errors::told;

const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How many election timeouts the other members get to elect a leader, if they are enough for that.
const ELECTIONS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(200);

/// What the other nodes have answered last.
#[derive(Default)]
struct Survey {
    addresses: BTreeMap<NodeId, String>,
    answers: Vec<NodeStatus>,
    /// The answers of nodes with another founding id than the survivor's.
    foreign: Vec<NodeStatus>,
}

/// Who asks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asker {
    /// A node that is to be recovered, with its founding id.
    Survivor(Option<FoundingId>),
    /// A node that is to be restored. Any cluster that answers may be the original.
    Restored,
}

impl Asker {
    fn is_foreign(self, answer: &NodeStatus) -> bool {
        let Asker::Survivor(Some(own)) = self else { return false };
        status::founding_id(answer).is_some_and(|id| id != own.0.get())
    }
}

impl Survey {
    fn leader(&self) -> Option<&NodeStatus> {
        self.answers.iter().find(|answer| answer.is_leader())
    }

    /// Names a node that has answered.
    fn name(&self, config: &NodeConfig, node: NodeId) -> String {
        let own = self.answers.iter().chain(&self.foreign).find(|answer| answer.node == node);
        let told = own.and_then(|own| own.members.get(&node)).map(|member| &member.address).filter(|at| !at.is_empty());
        let address = raft_net::harmless(told.or(self.addresses.get(&node)).map_or("", String::as_str));
        match config.drop_in {
            Some(_) => format!("member {:x} at {address}", node.0),
            None => format!("node {node} at {address}"),
        }
    }
}

/// Fails if a leader of the `survivor`'s cluster answers, a member that has been recovered already, or a node that knows
/// of committed entries which the survivor lacks. Must be called outside of a Tokio runtime.
pub(crate) fn check_recovery(config: &NodeConfig, survivor: &Survivor) -> Result<()> {
    let own = survivor.status();
    let survey = survey(config, &own.membership, Asker::Survivor(survivor.founding().id()));
    if let Some(leader) = survey.leader() {
        let way = match config.drop_in {
            Some(_) => "start this member without --force-new-cluster",
            None => "start this node as it is",
        };
        bail!(
            "{} leads this cluster, so nothing was changed. A recovery is for a cluster that has lost its majority: {way}, \
             or stop all other members first",
            survey.name(config, leader.node)
        );
    }
    if let Some(successor) = rules::successor(own, &survey.foreign) {
        bail!(
            "{} has been recovered or restored already, and goes on in place of this cluster, so nothing was changed. Add this \
             node to that cluster with an empty data directory, or stop that cluster first",
            survey.name(config, successor.node)
        );
    }
    if let Some(newer) = rules::newer_survivor(own, &survey.answers) {
        bail!(
            "{} has committed entries that this node lacks, up to entry {}, so nothing was changed. Stop that node, and \
             recover it instead. If you recover this node while that one is stopped, those writes are lost",
            survey.name(config, newer.node),
            newer.commit_index
        );
    }
    if survivor.founding().id().is_none() && own.membership.members().len() > 1 {
        tracing::warn!(
            "this node has no founding id yet, so the former members will not stop for it: keep them stopped"
        );
    }
    Ok(())
}

/// Fails if a cluster has a leader, and has or had a member at this node's address. `in_backup` are the members that the
/// backup names. Must be called outside of a Tokio runtime.
pub(crate) fn check_restore(config: &NodeConfig, in_backup: &Membership) -> Result<()> {
    let survey = survey(config, in_backup, Asker::Restored);
    let Some(leader) = survey.leader() else { return Ok(()) };
    let former = in_backup.members().into_iter().filter_map(|id| address_in(in_backup, id));
    let mut addresses = former.chain(leader.members.values().map(|member| member.address.clone()));
    if addresses.any(|address| is_own_address(config, &address)) {
        bail!(
            "{} leads a cluster that has or had a member at this node's address, so nothing was restored: clients would \
             reach both clusters. To go back to the backup, stop all members first. To give this node the cluster's data, \
             start it, and run `raft-node member replace {}`. For a drill, give the node an address of its own",
            survey.name(config, leader.node),
            config.id
        );
    }
    Ok(())
}

fn address_in(membership: &Membership, id: NodeId) -> Option<String> {
    MemberInfo::decode(&membership.info(id)).map(|info| info.address).filter(|address| !address.is_empty())
}

/// Whether this node would be reached at `address`. A node that was added may not have its own address in its settings.
fn is_own_address(config: &NodeConfig, address: &str) -> bool {
    let listen = config.listen;
    let is_local = |at: &SocketAddr| UdpSocket::bind((at.ip(), 0)).is_ok();
    let is_listened_at = |at: SocketAddr| {
        at.port() == listen.port() && (at.ip() == listen.ip() || listen.ip().is_unspecified() && is_local(&at))
    };
    config.peers.get(&config.id).is_some_and(|own| is_same_address(own, address))
        || address.to_socket_addrs().is_ok_and(|mut found| found.any(is_listened_at))
}

/// Asks the listed peers and the members of `membership`.
fn survey(config: &NodeConfig, membership: &Membership, asker: Asker) -> Survey {
    let mut addresses = config.peers.clone();
    addresses.extend(membership.members().into_iter().filter_map(|id| Some((id, address_in(membership, id)?))));
    let ask = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let survey = runtime.block_on(ask_until_decided(config, addresses, asker));
        // A name server that does not answer must not hold up the command.
        runtime.shutdown_background();
        survey
    };
    ask().unwrap_or_else(|error| {
        // Certificates that have expired are no reason to keep an operator from the data.
        tracing::warn!(error = told(&error), "cannot ask the other members whether they have a leader");
        Survey::default()
    })
}

/// Asks until a leader answers, or none is to be expected. Members that the answers name are asked, too.
async fn ask_until_decided(
    config: &NodeConfig,
    mut addresses: BTreeMap<NodeId, String>,
    asker: Asker,
) -> Result<Survey> {
    // A node may be restored under the id of a member that runs elsewhere.
    let is_other =
        |id: NodeId, address: &str| id != config.id || asker == Asker::Restored && !is_own_address(config, address);
    addresses.retain(|id, address| is_other(*id, address));
    if addresses.is_empty() {
        return Ok(Survey::default());
    }
    let tls = Certificates::load(config, None)?.current().borrow().clone();
    // It states no founding id, so a member that has been recovered answers, too.
    let forwarder = Dialler::new(config.net_settings(), tls).forwarder()?;
    // Where the settings have another address than the membership, both are tried.
    config.peers.iter().for_each(|(id, address)| forwarder.locate(*id, address.clone()));
    let end = Instant::now() + ASK_TIMEOUT + config.raft.election_timeout * ELECTIONS;
    loop {
        addresses.iter().for_each(|(id, address)| forwarder.locate(*id, address.clone()));
        let deadline = Instant::now() + ASK_TIMEOUT;
        let answers = join_all(addresses.keys().map(|id| status::fetch(&forwarder, *id, deadline))).await;
        let (foreign, answers): (Vec<_>, Vec<_>) = answers.into_iter().flatten().partition(|it| asker.is_foreign(it));
        let newest = answers.iter().max_by_key(|answer| answer.membership_index);
        let named = newest.into_iter().flat_map(|newest| &newest.members).filter(|(id, member)| {
            !member.address.is_empty() && addresses.get(id) != Some(&member.address) && is_other(**id, &member.address)
        });
        let unasked: Vec<_> = named.map(|(id, member)| (*id, member.address.clone())).collect();
        let is_decided = match rules::recovery(config.id, &answers) {
            Recovery::Refused(_) => true,
            Recovery::Undecided => false,
            Recovery::Allowed => unasked.is_empty(),
        };
        if is_decided || Instant::now() >= end {
            return Ok(Survey { addresses, answers, foreign });
        }
        addresses.extend(unasked);
        sleep(PAUSE).await;
    }
}
