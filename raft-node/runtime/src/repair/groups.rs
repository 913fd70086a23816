//! How a node leaves its shards, before it leaves the home group.
//!
//! The folders in the data directory say which shards those are, since the log that they share may be unreadable.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{StreamExt as _, TryStreamExt as _};
use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::{NodeStatus, Request, Response};
use raft_node_api::{Consistency, joining};
use raft_node_client::Forwarder;
use tokio::time::{Instant, sleep};

use super::plan::is_settled;
use super::shared::PAUSE;
use crate::base::files::layout;

/// How long a node may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Groups that are left at a time.
const AT_A_TIME: usize = 32;

/// The groups beside the home group that have a folder in the data directory `dir`.
pub(super) fn stored(dir: &Path) -> io::Result<BTreeSet<GroupId>> {
    let folders = match fs::read_dir(dir.join(layout::GROUPS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        folders => folders?,
    };
    let mut groups = BTreeSet::new();
    for folder in folders {
        groups.extend(folder?.file_name().to_str().and_then(|name| name.parse().ok()).map(GroupId));
    }
    Ok(groups)
}

/// A node that leaves groups. It is a member of the home group, and its copies of these groups do not run.
pub struct Departure<'a> {
    pub id: NodeId,
    pub forwarder: &'a Forwarder,
    /// The other members of the home group.
    pub others: Vec<NodeId>,
    /// How long it waits for each group.
    pub timeout: Duration,
}

/// What the other nodes say of a group.
enum GroupSurvey {
    /// The status of its leader, with a committed membership that is no older than the question.
    Leader(Box<NodeStatus>),
    /// Its shard is deleted, or has gone on in a new generation.
    Gone,
}

impl Departure<'_> {
    /// Checks that each of the `groups` works without this node. Changes nothing.
    ///
    /// # Errors
    /// Names a shard that does not.
    pub async fn check(&self, groups: &BTreeSet<GroupId>) -> Result<(), String> {
        self.for_each(groups, false).await
    }

    /// Returns when each of the `groups` has committed the removal of this node. So a majority of each has every
    /// acknowledged command without it.
    ///
    /// # Errors
    /// Names a shard that has not. Others may have.
    pub async fn leave(&self, groups: &BTreeSet<GroupId>) -> Result<(), String> {
        self.for_each(groups, true).await
    }

    async fn for_each(&self, groups: &BTreeSet<GroupId>, leaves: bool) -> Result<(), String> {
        let groups = stream::iter(groups.clone()).map(Ok);
        groups.try_for_each_concurrent(AT_A_TIME, |group| self.deal_with(group, leaves)).await
    }

    async fn deal_with(&self, group: GroupId, leaves: bool) -> Result<(), String> {
        let end = Instant::now() + self.timeout;
        loop {
            let why = match self.find(group).await {
                Some(GroupSurvey::Leader(leader)) if leaves && leader.members.contains_key(&self.id) => {
                    let removal = Request::Member { group, change: Box::new(joining::removal(self.id)) };
                    match self.ask(leader.node, &removal).await {
                        Some(Response::Done(_)) if Instant::now() < end => continue,
                        Some(Response::Refused { why, .. } | Response::BadRequest(why)) => {
                            format!("does not remove this node's copy: {why}")
                        }
                        _ => "has not committed the removal of this node's copy".to_owned(),
                    }
                }
                Some(_) => return Ok(()),
                None => {
                    "has no majority without this node, whose copy may be the only one with all commands".to_owned()
                }
            };
            if Instant::now() >= end {
                return Err(format!("{:#} {why}", group.name()));
            }
            sleep(PAUSE).await;
        }
    }

    async fn find(&self, group: GroupId) -> Option<GroupSurvey> {
        let mut asked: FuturesUnordered<_> = self.others.iter().map(|node| self.find_at(*node, group)).collect();
        while let Some(answer) = asked.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    async fn find_at(&self, node: NodeId, group: GroupId) -> Option<GroupSurvey> {
        // A status alone proves nothing: a leader that sleeps does not know whether it still has a majority.
        let read = Request::Read { group, consistency: Consistency::Linearizable, query: Bytes::new() };
        match self.ask(node, &read).await? {
            Response::Done(_) => {}
            Response::Refused { later: false, .. } => return Some(GroupSurvey::Gone),
            _ => return None,
        }
        let Response::Done(status) = self.ask(node, &Request::Status { group }).await? else { return None };
        postcard::from_bytes(&status).ok().filter(|status| is_settled(status, 0)).map(Box::new).map(GroupSurvey::Leader)
    }

    async fn ask(&self, node: NodeId, request: &Request) -> Option<Response> {
        self.forwarder.ask(node, request, Instant::now() + ANSWER_WITHIN).await.ok()
    }
}
