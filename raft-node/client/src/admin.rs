//! Administration: members, leadership, status, snapshots and backups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, NodeId};
use raft_net::harmless;
use raft_node_api::Consistency;
use raft_node_api::protocol::{BackupPiece, MemberChange, NodeStatus, Request};

use crate::attempt::{AGAIN, ONCE};
use crate::retry::{Failure, Repeat, Retry, Rules, WaitsOut, next};
use crate::span::Span;
use crate::{Client, Error};

/// How often a [`Client::snapshot`] request is sent at most. Making a snapshot may outlast the connection, so the
/// request is repeated; but each copy may start another snapshot.
const SNAPSHOT_ATTEMPTS: u32 = 5;

/// Neither a home group nor a shard has this id.
const NO_SHARD: GroupId = GroupId(0);

impl Client {
    /// Changes the membership, and waits until the change is complete. Returns the index of the entry that completed
    /// it.
    ///
    /// Not repeated when the outcome is unknown: look at the [`status`](Self::status).
    ///
    /// # Errors
    /// [`Error::ChangeRefused`] says why it cannot be done, or not yet; otherwise see [`Error`].
    pub async fn change_membership(&self, change: MemberChange) -> Result<u64, Error> {
        if let Some((id, _)) = change
            .info
            .iter()
            .find(|(_, info)| [&info.address, &info.name].into_iter().any(|text| harmless(text) != *text))
        {
            let why = format!("the address or name of node {id} contains a control character");
            return Err(Error::ChangeRefused { later: false, why });
        }
        let request = Request::Member { group: self.inner.group, change: Box::new(change) };
        let (body, _) = self.run(&request, Repeat::Never, self.span()).await?;
        postcard::from_bytes(&body).map_err(|e| Error::BadAnswer(format!("{e:?}")))
    }

    /// Transfers leadership to `to`, or to the node that can take over soonest. Returns the new leader.
    ///
    /// # Errors
    /// [`Error::BadRequest`] says why it was refused, or that it did not succeed in time. [`Error::OutcomeUnknown`]
    /// when there was no answer: the transfer may yet happen. With a node named, the request was repeated until the
    /// time was over; without one it was not, since the new leader would hand over again.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, Error> {
        let repeat = if to.is_some() { Repeat::Recognised } else { Repeat::Never };
        let (body, _) = self.run(&Request::Transfer { group: self.inner.group, to }, repeat, self.span()).await?;
        match <[u8; 8]>::try_from(&body[..]) {
            Ok(leader) => {
                let leader = NodeId(u64::from_le_bytes(leader));
                self.inner.leader.set(leader);
                Ok(leader)
            }
            Err(_) => Err(Error::BadAnswer("no node is named as the leader".into())),
        }
    }

    /// Asks one node for its status.
    ///
    /// # Errors
    /// [`Error::Timeout`] when it cannot be reached.
    pub async fn status(&self, node: NodeId) -> Result<NodeStatus, Error> {
        let body = self.ask(node, &Request::Status { group: self.inner.group }, self.span(), ONCE).await?;
        decode_status(&body)
    }

    /// The status of a member that has applied all that was committed before the call. So its members are the present ones.
    ///
    /// # Errors
    /// As for a linearizable [`read`](Self::read).
    pub async fn current_status(&self) -> Result<NodeStatus, Error> {
        let span = self.span();
        let read =
            Request::Read { group: self.inner.group, consistency: Consistency::Linearizable, query: Bytes::new() };
        loop {
            self.run(&read, Repeat::Harmless, span).await?;
            // The node that has answered, unless another request has turned from it since.
            let Some(node) = self.inner.contact.get() else { continue };
            let given_up = match self.persist(node, &Request::Status { group: self.inner.group }, span, ONCE).await {
                Ok(body) => return decode_status(&body),
                Err(given_up) => given_up,
            };
            match next(Rules::new(Repeat::Harmless, WaitsOut::Refusals), &given_up.failure, 0, span.left()) {
                Retry::Reroute | Retry::After(_) => tokio::time::sleep(AGAIN).await,
                _ => return Err(self.error_at(node, given_up, span)),
            }
        }
    }

    /// Has one node make a snapshot of what it has applied, and compact its log. Returns the index of the last entry in
    /// it.
    ///
    /// `wait` takes the place of [`ClientConfig::timeout`](crate::ClientConfig::timeout), since writing all of the state takes longer than other
    /// requests.
    ///
    /// # Errors
    /// [`Error::BadRequest`] says why there is no snapshot; [`Error::Timeout`] when the node cannot be reached;
    /// [`Error::OutcomeUnknown`] when it takes longer than `wait`: the node goes on all the same.
    pub async fn snapshot(&self, node: NodeId, wait: Duration) -> Result<u64, Error> {
        let rules = Rules { repeat: Repeat::Recognised, max_in_doubt: SNAPSHOT_ATTEMPTS, ..ONCE };
        let body = self.ask(node, &Request::Snapshot { group: self.inner.group }, Span::from_now(wait), rules).await?;
        let index = <[u8; 8]>::try_from(&body[..]).map_err(|_| Error::BadAnswer("no index".into()))?;
        Ok(u64::from_le_bytes(index))
    }

    /// Asks `node` for a piece of a backup, for so long at most. The piece after the last is empty.
    ///
    /// # Errors
    /// [`Error::BadRequest`] says why the node sends no backup. [`Error::Timeout`] if it cannot be reached, or has no
    /// leader that tells it which writes were acknowledged.
    pub async fn backup_piece(&self, node: NodeId, piece: BackupPiece, wait: Duration) -> Result<Bytes, Error> {
        let request = Request::Backup { group: self.inner.group, piece };
        self.ask(node, &request, Span::from_now(wait), Rules::new(Repeat::Harmless, WaitsOut::Refusals)).await
    }

    /// Sends a `command` that `node` carries out itself, and of which it recognises a second copy.
    ///
    /// # Errors
    /// [`Error::Timeout`] if it cannot be reached; otherwise see [`Error`].
    pub async fn write_at(&self, node: NodeId, command: Bytes) -> Result<Bytes, Error> {
        let request = Request::Write { group: self.inner.group, command };
        self.ask(node, &request, self.span(), Rules::at_one_node(Repeat::Recognised, WaitsOut::Refusals)).await
    }

    /// Whether `node` is one of `Shards`. Nodes of every version answer this, to every client.
    ///
    /// # Errors
    /// [`Error::Timeout`] if the node cannot be reached.
    pub async fn has_shards(&self, node: NodeId) -> Result<bool, Error> {
        let span = self.span();
        let Err(given_up) = self.persist(node, &Request::Status { group: NO_SHARD }, span, ONCE).await else {
            return Ok(false);
        };
        match given_up.failure {
            // Only a node with shards looks for a group that is not open: it finds the id wrong, or is still starting.
            Failure::BadRequest(_) | Failure::NotLeader(..) => Ok(true),
            Failure::NoGroup(_) => Ok(false),
            _ => Err(self.error_at(node, given_up, span)),
        }
    }

    /// The status of whichever node the client reaches first. The next request goes to that node, too.
    ///
    /// # Errors
    /// [`Error::Timeout`] when no node can be reached.
    pub async fn status_of_any(&self) -> Result<NodeStatus, Error> {
        let (body, _) = self.run(&Request::Status { group: self.inner.group }, Repeat::Harmless, self.span()).await?;
        decode_status(&body)
    }

    /// Asks all nodes for their status, at the same time.
    ///
    /// Then it asks the members of which only these answers tell: those that were added since this client was
    /// configured, or that have another address now.
    pub async fn status_of_all(&self) -> BTreeMap<NodeId, Result<NodeStatus, Error>> {
        let (mut all, mut asked_again) = (BTreeMap::new(), BTreeSet::new());
        loop {
            let unasked = self.nodes().into_iter().filter(|node| !all.contains_key(node));
            let asked: Vec<_> = unasked
                .map(|node| {
                    let client = self.clone();
                    (node, tokio::spawn(async move { client.status(node).await }))
                })
                .collect();
            if asked.is_empty() {
                return all;
            }
            for (node, answer) in asked {
                all.insert(node, answer.await.unwrap_or_else(|e| Err(Error::BadAnswer(e.to_string()))));
            }
            for node in self.learn_members(&all) {
                if asked_again.insert(node) {
                    self.inner.nodes.doubt(node);
                    all.remove(&node);
                }
            }
        }
    }

    /// Learns the members' addresses from the status with the newest membership. Returns the members to ask again:
    /// those for which another node with the same id has answered, and those that did not answer but have a new
    /// address.
    fn learn_members(&self, answers: &BTreeMap<NodeId, Result<NodeStatus, Error>>) -> Vec<NodeId> {
        let newest = answers.values().flatten().max_by_key(|status| status.membership_index);
        let members = newest.into_iter().flat_map(|status| &status.members);
        let moved = members.filter(|(id, member)| {
            let is_news = !member.address.is_empty() && self.inner.nodes.learn(**id, member.address.clone());
            match answers.get(id) {
                Some(Ok(status)) => status.identity != member.identity,
                Some(Err(_)) => is_news,
                None => false,
            }
        });
        moved.map(|(&id, _)| id).collect()
    }
}

fn decode_status(body: &[u8]) -> Result<NodeStatus, Error> {
    postcard::from_bytes(body).map(printable).map_err(|error| Error::BadAnswer(format!("{error:?}")))
}

/// The status with all its texts made [`harmless`].
pub(crate) fn printable(mut status: NodeStatus) -> NodeStatus {
    let NodeStatus { cluster, version, role, not_ready, members, unsent_snapshots, refusals, metrics, .. } =
        &mut status;
    let members = members.values_mut().flat_map(|member| [&mut member.role, &mut member.address, &mut member.name]);
    let reasons = unsent_snapshots.values_mut().chain(refusals.values_mut());
    for text in [cluster, version, role, not_ready].into_iter().chain(members).chain(reasons) {
        *text = harmless(text);
    }
    *metrics = metrics.iter().map(|(name, count)| (harmless(name), *count)).collect();
    status
}
