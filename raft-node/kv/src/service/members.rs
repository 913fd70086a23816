//! Keeps the [records of members](crate::commands::Members) up to date, and gives the votes that were asked for.

use std::sync::atomic::Ordering::Relaxed;

use raft_core::NodeId;
use raft_node_api::joining::Goal;
use raft_node_api::protocol::Member;
use tokio::time::sleep;

use super::KvService;
use super::leading::{INTERVAL, leading, propose};
use crate::commands::{Command, MemberEdit, Members, request};

/// What a node says of itself in etcd's list of members.
#[derive(Clone, Debug, Default)]
pub struct Announcement {
    /// Not empty.
    pub name: String,
    pub client_urls: Vec<String>,
    /// Without any, the node says nothing unless it has a record.
    pub peer_urls: Vec<String>,
}

impl KvService {
    /// The records that this node has applied.
    pub async fn member_records(&self) -> Result<Members, super::Error> {
        Ok(self.peek(None, request::Members).await?.value)
    }
}

/// Never returns.
pub(super) async fn announce(service: &KvService, own: &Announcement) {
    let Announcement { name, client_urls, peer_urls } = own.clone();
    let node = service.raft().id().0;
    let command = request::Member { node, edit: MemberEdit::Announce { name, client_urls, peer_urls } };
    loop {
        let mut is_announced = false;
        if let Ok(records) = service.member_records().await {
            is_announced = match records.get(&node) {
                Some(record) => (&record.name, &record.client_urls) == (&own.name, &own.client_urls),
                None => own.peer_urls.is_empty(),
            };
        }
        if !is_announced {
            match service.write(None, command.clone()).await {
                Ok(_) => is_announced = true,
                Err(error) => tracing::debug!(%error, "this node's name and URLs are not listed yet"),
            }
        }
        if is_announced {
            service.is_announced.store(true, Relaxed);
        }
        sleep(INTERVAL).await;
    }
}

/// Never returns.
pub(super) async fn promote(service: &KvService) {
    loop {
        sleep(INTERVAL).await;
        let records = service.member_records().await.unwrap_or_default();
        for (node, _) in records.into_iter().filter(|(_, record)| record.wants_vote) {
            let Some(status) = leading(service).await else { break };
            let (id, membership) = (NodeId(node), &status.membership);
            let goal = Goal { id, votes: true, ..Goal::default() };
            if membership.is_voter(id) && !membership.is_joint() && status.membership_index <= status.commit_index {
                if let Err(error) = propose(service, &Command::Member { node, edit: MemberEdit::Promoted }).await {
                    tracing::debug!(node, %error, "a new member votes, but its record does not say so yet");
                }
            } else if let Ok(Some(change)) = goal.next_change(&Member::all_of(membership)) {
                // The core refuses until the node has caught up. One with an identity was added in another way.
                match service.raft().change_membership(change.into()).await {
                    Ok(_) => tracing::info!(node, "a new member has caught up, and votes now"),
                    Err(error) => tracing::debug!(node, %error, "a new member does not vote yet"),
                }
            }
        }
    }
}
