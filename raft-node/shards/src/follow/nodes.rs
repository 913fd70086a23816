//! The tasks that write the map by themselves: each node describes itself, and the home group's leader plans.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft_core::{GroupId, Membership};
use raft_node_replica::{Leadership, ReplicaError, Replicated};
use tokio::time::sleep;

use super::retry::Retry;
use crate::host::Host;
use crate::map::{Command, MAX_SHARDS, Map};
use crate::placement;

/// Keeps this node's entry in the map up to date.
pub(super) async fn register<A: Replicated>(host: Arc<Host<A>>) {
    let mut news = host.known.subscribe();
    let mut retry = Retry::default();
    while news.wait_for(|known| known.is_confirmed).await.is_ok() {
        let map = news.borrow_and_update().map.clone();
        let Some(command) = registration(&host, &map) else {
            let _ = news.changed().await;
            continue;
        };
        match host.submit(command).await {
            Ok(_) => retry = Retry::default(),
            Err(error) => sleep(retry.after("enter this node into the map", None, &error)).await,
        }
    }
}

fn registration<A: Replicated>(host: &Host<A>, map: &Map) -> Option<Command> {
    let unlisted: BTreeSet<GroupId> = host.copies.unlisted(map).into_iter().take(MAX_SHARDS).collect();
    let entry = map.nodes.get(&host.own.id);
    if entry.is_some_and(|own| own.disk == Some(host.own.disk) && own.zone == host.zone && own.unlisted == unlisted) {
        return None;
    }
    Some(Command::Register { node: host.own.id, disk: host.own.disk, zone: host.zone.clone(), unlisted })
}

/// The task of the home group's leader: notes the nodes that have left that group, and carries out drains and balances.
pub(super) async fn plan<A: Replicated>(host: Arc<Host<A>>, leadership: Leadership<Map>) -> Result<(), ReplicaError> {
    let mut news = host.known.subscribe();
    let mut states = host.home.raft().watch();
    let mut warned_of = None;
    loop {
        news.mark_unchanged();
        // The map first. A node that has registered in it was a member before.
        let map = host.refresh().await?;
        let state = states.borrow_and_update().clone();
        warn_of_critical_zone(&map, &state.membership, &mut warned_of);
        let loss = loss(&map, &state.membership).filter(|_| state.is_membership_committed);
        let down = &map.nodes.keys().copied().collect::<BTreeSet<_>>() - &host.connected();
        match loss.or_else(|| placement::next_command(&map, &down)) {
            Some(command) => leadership.submit(command).await??,
            None => tokio::select! {
                _ = news.changed() => {}
                changed = states.changed() => changed.map_err(|_| ReplicaError::Stopped)?,
            },
        }
    }
}

/// Warns once each time that a zone becomes [critical](placement::critical_zone).
fn warn_of_critical_zone(map: &Map, home: &Membership, warned_of: &mut Option<String>) {
    let critical = placement::critical_zone(map, home.voters());
    if let Some(zone) = critical
        && critical != warned_of.as_deref()
    {
        tracing::warn!(
            zone,
            "this zone has half of the nodes or more: if it fails, no shard can move, and a restarted node serves \
             none; spread the nodes over the zones"
        );
    }
    *warned_of = critical.map(str::to_owned);
}

/// A founder has the identity 0, whatever its data directory is. Its successor has another.
fn loss(map: &Map, home: &Membership) -> Option<Command> {
    map.nodes.iter().find_map(|(node, entry)| {
        let disk = entry.disk?;
        let is_member = home.contains(*node) && [0, disk].contains(&home.identity(*node));
        (!is_member).then_some(Command::Lose { node: *node, disk })
    })
}
