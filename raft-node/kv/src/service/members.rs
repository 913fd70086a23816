//! Keeps the [records of members](crate::commands::Members) up to date, and gives the votes that were asked for.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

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
    let mut changes = service.changes();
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
            changes.next(INTERVAL).await;
        } else {
            sleep(INTERVAL).await;
        }
    }
}

/// Never returns.
pub(super) async fn promote(service: &KvService) {
    let mut changes = service.changes();
    loop {
        sleep(INTERVAL).await;
        if leading(service).is_none() {
            changes.next(Duration::ZERO).await;
            continue;
        }
        let Ok(records) = service.member_records().await else { continue };
        // No channel tells when a learner has caught up.
        if records.values().all(|record| !record.wants_vote) {
            changes.next(Duration::ZERO).await;
        }
        for (node, _) in records.into_iter().filter(|(_, record)| record.wants_vote) {
            let Some(state) = leading(service) else { break };
            let (id, membership) = (NodeId(node), &state.membership);
            let goal = Goal { id, votes: true, ..Goal::default() };
            if membership.is_voter(id) && !membership.is_joint() && state.is_membership_committed {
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
