//! Keeps a node from being recovered beside a cluster that works.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node::config::NodeConfig;
use raft_node::{MemberInfo, Survivor};
use raft_node_client::Forwarder;
use raft_node_cluster::status;
use raft_node_runtime::founding::rules::{self, Recovery};
use tokio::time::{Instant, sleep};

use super::certificates::Certificates;
use super::errors::told;

const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How many election timeouts the other members get to elect a leader, if they are enough for that.
const ELECTIONS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(200);

/// Fails if a leader of the `survivor`'s cluster answers. Must be called outside of a Tokio runtime.
pub(crate) fn refuse_beside_leader(config: &NodeConfig, survivor: &Survivor) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start tokio")?;
    let found = runtime.block_on(find_leader(config, survivor));
    // A name server that does not answer must not hold up the recovery.
    runtime.shutdown_background();
    match found {
        Ok(Some((leader, address))) => {
            let (node, way) = match config.drop_in {
                Some(_) => (format!("member {:x}", leader.0), "start this member without --force-new-cluster"),
                None => (format!("node {leader}"), "start this node as it is"),
            };
            bail!(
                "{node} at {address} leads this cluster, so nothing was changed. A recovery is for a cluster that has lost \
                 its majority: {way}, or stop all other members first"
            )
        }
        Ok(None) if survivor.founding().id().is_none() && survivor.status().membership.members().len() > 1 => {
            tracing::warn!(
                "this node has no founding id yet, so the former members will not stop for it: keep them stopped"
            );
        }
        Ok(None) => {}
        // Certificates that have expired are no reason to keep an operator from the data.
        Err(error) => tracing::warn!(error = told(&error), "cannot ask the other members whether they have a leader"),
    }
    Ok(())
}

/// The leader and its address. Members that the answers name are asked, too.
async fn find_leader(config: &NodeConfig, survivor: &Survivor) -> Result<Option<(NodeId, String)>> {
    let membership = &survivor.status().membership;
    let address = |id: NodeId| {
        let logged = MemberInfo::decode(&membership.info(id)).map(|info| info.address);
        Some((id, logged.filter(|address| !address.is_empty()).or_else(|| config.peers.get(&id).cloned())?))
    };
    let known = membership.members().into_iter().chain(config.peers.keys().copied());
    let mut addresses: BTreeMap<_, _> = known.filter_map(address).collect();
    addresses.remove(&config.id);
    if addresses.is_empty() {
        return Ok(None);
    }
    let tls = Certificates::load(config, None)?.current().borrow().clone();
    let forwarder = Forwarder::new(&tls)?.stating(survivor.founding());
    let end = Instant::now() + ASK_TIMEOUT + config.raft.election_timeout * ELECTIONS;
    loop {
        addresses.iter().for_each(|(id, address)| forwarder.locate(*id, address.clone()));
        let deadline = Instant::now() + ASK_TIMEOUT;
        let answers = join_all(addresses.keys().map(|id| status::fetch(&forwarder, *id, deadline))).await;
        let answers: Vec<_> = answers.into_iter().flatten().collect();
        match rules::recovery(config.id, &answers) {
            Recovery::Refused(leader) => return Ok(Some((leader, addresses.remove(&leader).unwrap_or_default()))),
            Recovery::Undecided if Instant::now() < end => sleep(PAUSE).await,
            Recovery::Undecided | Recovery::Allowed => return Ok(None),
        }
        let newest = answers.into_iter().max_by_key(|answer| answer.membership_index).unwrap_or_default();
        let named = newest.members.into_iter().filter(|(id, member)| *id != config.id && !member.address.is_empty());
        addresses.extend(named.map(|(id, member)| (id, member.address)));
    }
}
