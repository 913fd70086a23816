//! The server's stage of the [plan](raft_node_runtime::startup::plan) of a start, and the words for its refusals.

use anyhow::{Result, anyhow, ensure};
use raft_node::config::NodeConfig;
use raft_node_runtime::startup::{self, EtcdFolder, Marker, Mode, Outcome, Refusal, Request, Start, Stored};

use super::{layout, stopped};

pub(crate) const START_A_REPLICA: &str = "its own program calls `ReplicaBuilder::start` or `ShardsBuilder::start`";

/// What a node with these settings will do with its data directory, as far as that shows without opening the log.
///
/// # Errors
/// The start is refused. A [fault](Refusal::Fault) is no error here: the node finds it again, and may repair itself.
pub(crate) fn plan(config: &NodeConfig, has_join_flag: bool) -> Result<Start> {
    let stored = Stored::read(&config.data_dir);
    let start = startup::plan(&stored, &Request::new(Mode::Native { has_join_flag }, config.join));
    match start.outcome {
        Outcome::Refuse(why) if why != Refusal::Fault => Err(refusal(config, &stored, why)),
        _ => Ok(start),
    }
}

/// Says `why` the data directory is refused, and what to do.
pub(super) fn refusal(config: &NodeConfig, stored: &Stored, why: Refusal) -> anyhow::Error {
    let dir = &config.data_dir;
    let folder = dir.join(layout::MEMBER);
    match why {
        Refusal::Replica => of_replica(config, START_A_REPLICA),
        Refusal::EtcdMember => anyhow!(
            "{} holds the data of a node that is started as etcd\nuse `raft-node etcd`, or another data directory",
            folder.display()
        ),
        Refusal::EtcdData => anyhow!(
            "{} holds the data of etcd\n\
             convert them with `raft-node etcd`, or give `raft-node restore` a snapshot of etcd and another data directory",
            folder.display()
        ),
        Refusal::OtherCluster => {
            let caller = stored.markers.get(&Marker::OtherCluster).map_or("", String::as_str);
            other_cluster(config, &raft_net::harmless(caller))
        }
        // The runtime has the words for a fault.
        _ => match layout::prepare(dir) {
            Err(fault) => stopped::explain(config, fault),
            Ok(()) => anyhow!("{} has changed during the start\nstart the node again", dir.display()),
        },
    }
}

/// For a node that has bootstrapped although the cluster of the member at `caller` has it as a member.
pub(super) fn other_cluster(config: &NodeConfig, caller: &str) -> anyhow::Error {
    anyhow!(
        "split brain: this node has bootstrapped, but the cluster at {caller} has it as a member\n\
         replace the member there; only if that cluster is obsolete, stop it and delete {}",
        Marker::OtherCluster.path(&config.data_dir).display()
    )
}

fn of_replica(config: &NodeConfig, advice: &str) -> anyhow::Error {
    anyhow!(
        "the data directory is that of a `Replica` or of `Shards`, as {} says, and has no key-value store\n{advice}",
        config.data_dir.join(layout::REPLICA).display()
    )
}

/// For a command: fails, with this `advice`, if the state machine in the data directory is not the key-value store.
pub(crate) fn refuse_replica(config: &NodeConfig, advice: &str) -> Result<()> {
    ensure!(!Stored::read(&config.data_dir).is_replica, of_replica(config, advice));
    Ok(())
}

/// For a command: fails if the data directory has the data of etcd, or of a node in etcd mode.
pub(crate) fn refuse_etcd_data(config: &NodeConfig) -> Result<()> {
    let stored = Stored::read(&config.data_dir);
    match stored.etcd {
        EtcdFolder::Nothing => Ok(()),
        EtcdFolder::Member => Err(refusal(config, &stored, Refusal::EtcdMember)),
        _ => Err(refusal(config, &stored, Refusal::EtcdData)),
    }
}
