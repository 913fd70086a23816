//! Holds back a command until all members have the version of the application that it needs.
//!
//! When they have, an entry puts that on record, ahead of the command. From then on nobody is asked any more, so the
//! command also works while a member is down, and a node that goes back stops before it meets the command.
//!
//! An application that [migrates](crate::DiskApp::MIGRATES) changes its state at that entry, so its leader proposes the entry
//! without waiting for a command.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node_api::facts::Facts;
use raft_node_api::protocol::Request;
use raft_node_runtime::cluster::route::{Attempts, Repeat, Router};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::members::settled;
use super::route::catch_up;
use super::status::status_of;
use crate::application::format::Entry;
use crate::error::ReplicaError;
use crate::state::shared::Shared;

/// Time between two surveys of the members, while a migration is pending.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// How long one attempt at a migration may take. It outlasts the wait for a member that is down.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The version of each member, or why it is not known.
type Versions = BTreeMap<NodeId, Result<u32, String>>;

#[derive(Default)]
pub(crate) struct Gate {
    /// The last answers, and when the members were asked for them. Commands that wait together share one survey.
    last: Mutex<Option<(Instant, Versions)>>,
}

impl Gate {
    /// Returns once the log requires `version`, or a later one.
    pub(crate) async fn require(
        &self,
        mut attempts: Attempts<'_>,
        shared: &Shared,
        version: u32,
    ) -> Result<(), ReplicaError> {
        let called = Instant::now();
        // The entry may be in the log, and not applied here yet.
        catch_up(&mut attempts).await?;
        let late = |_| ReplicaError::Unavailable("the members have not told their versions in time".to_owned());
        let mut last = timeout_at(attempts.end, self.last.lock()).await.map_err(late)?;
        if shared.events.required_version() >= version {
            return Ok(());
        }
        last.take_if(|(asked, _)| *asked < called);
        let (_, versions) = match &mut *last {
            Some(known) => known,
            none => none.insert((Instant::now(), survey(attempts.aside(), shared).await?)),
        };
        let is_new_cluster = shared.awaits_first_migration();
        // Another node may have written the entry while this one waited for a member that is down.
        if shared.events.required_version() >= version {
            return Ok(());
        }
        if is_new_cluster {
            // A new cluster works as soon as a quorum runs. A member that turns out to be older stops at the entry.
            versions.retain(|_, version| version.is_ok());
        }
        check(versions, version)?;
        let oldest = versions.values().flatten().copied().min();
        let version = oldest.filter(|_| shared.migrates).unwrap_or(version);
        let request = Request::Write { group: attempts.router.raft.group(), command: Entry::require_version(version) };
        attempts.at_leader(&request, &attempts.router.raft).await?;
        catch_up(&mut attempts).await.map(drop)
    }
}

/// While this node leads, has the log require each version that all members have. Ends at the `own` version, or with the node.
pub(crate) async fn migrate(router: &Router, shared: &Shared, own: u32) {
    let gate = Gate::default();
    let mut leader = router.raft.leader();
    let mut obstacle = None;
    while shared.events.required_version() < own
        && leader.wait_for(|leader| *leader == Some(router.raft.id())).await.is_ok()
    {
        let mut attempts = router.begin(Repeat::Harmless);
        attempts.end = Instant::now() + MIGRATION_TIMEOUT;
        let next = own.min(shared.events.required_version().saturating_add(1));
        let attempt = async {
            if let Err(why) = gate.require(attempts, shared, next).await {
                if obstacle.replace(why.clone()).as_ref() != Some(&why) {
                    tracing::info!(group = %router.raft.group(), %why, "the migration to version {next} is pending");
                }
                sleep(SURVEY_INTERVAL).await;
            }
        };
        tokio::select! {
            () = attempt => {}
            _ = router.raft.stopped() => return,
        }
    }
}

/// The lowest version among the members.
pub(crate) async fn oldest(attempts: Attempts<'_>, shared: &Shared) -> Result<u32, ReplicaError> {
    let versions = survey(attempts, shared).await?;
    Ok(versions.into_values().map(Result::unwrap_or_default).min().unwrap_or(0))
}

/// In the home group of a node with shards, these are the versions of the map.
async fn survey(attempts: Attempts<'_>, shared: &Shared) -> Result<Versions, ReplicaError> {
    let version = |facts: Facts| if shared.home.is_some() { facts.map_version } else { facts.app_version.unwrap_or(0) };
    let members = facts_of_members(attempts, shared).await?;
    Ok(members.into_iter().map(|(member, facts)| (member, facts.map(version))).collect())
}

/// What each present member says of itself, or why that is not known.
pub(crate) async fn facts_of_members(
    attempts: Attempts<'_>,
    shared: &Shared,
) -> Result<BTreeMap<NodeId, Result<Facts, String>>, ReplicaError> {
    let router = attempts.router;
    let members = settled(attempts).await?.membership;
    let ask = async |member| {
        let status = status_of(router, shared, &members, member).await;
        (member, status.map(|status| Facts::of(&status)))
    };
    Ok(join_all(members.members().into_iter().map(ask)).await.into_iter().collect())
}

fn check(versions: &Versions, needed: u32) -> Result<(), ReplicaError> {
    let lacking: Vec<_> = versions
        .iter()
        .filter_map(|(member, version)| match version {
            Ok(version) if *version >= needed => None,
            Ok(version) => Some(format!("node {member} has version {version}")),
            Err(why) => Some(format!("the version of node {member} is not known ({why})")),
        })
        .collect();
    if lacking.is_empty() {
        return Ok(());
    }
    let lacking = lacking.join(", and ");
    Err(ReplicaError::Refused(format!("the command needs version {needed} on all members, but {lacking}")))
}
