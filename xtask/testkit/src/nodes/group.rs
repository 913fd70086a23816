//! Operations on a group that outlast changes of its leader.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{ChangeError, MembershipChange, NodeId};
use raft_node_runtime::{Applied, Consistency, GroupOptions, Raft, RequestError};

use crate::machines::List;
use crate::{eventually, soon};

/// The handles of one group on several nodes. Handles that have stopped are ignored.
#[derive(Clone, Debug)]
pub struct Group(Vec<Raft>);

impl FromIterator<Raft> for Group {
    fn from_iter<I: IntoIterator<Item = Raft>>(members: I) -> Group {
        Group(Vec::from_iter(members))
    }
}

impl Deref for Group {
    type Target = [Raft];

    fn deref(&self) -> &[Raft] {
        &self.0
    }
}

impl Group {
    /// The same group with one more handle.
    #[must_use]
    pub fn with(&self, raft: &Raft) -> Group {
        self.iter().chain([raft]).cloned().collect()
    }

    /// The same group without the handle of a node.
    #[must_use]
    pub fn without(&self, id: NodeId) -> Group {
        self.iter().filter(|raft| raft.id() != id).cloned().collect()
    }

    /// Waits until one of the nodes leads.
    pub async fn leader(&self) -> Raft {
        eventually("the group has a leader", async || {
            for raft in &self.0 {
                if raft.status().await.is_ok_and(|status| status.leader == Some(raft.id())) {
                    return Some(raft.clone());
                }
            }
            None
        })
        .await
    }

    /// Transfers leadership to a node, and returns its handle.
    pub async fn lead(&self, id: NodeId) -> Raft {
        eventually("leadership is transferred", async || {
            let leader = self.leader().await;
            if leader.id() == id {
                return Ok(leader);
            }
            Err(leader.transfer_leadership(Some(id)).await)
        })
        .await
    }

    /// Proposes a command until it is acknowledged. After an unknown outcome it may be applied more than once.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Applied {
        let command = command.into();
        eventually("a command is acknowledged", async || self.leader().await.propose(command.clone()).await).await
    }

    /// [Proposes](Self::propose) a number.
    pub async fn write(&self, number: u64) {
        self.propose(command(number)).await;
    }

    /// Repeats a change of the membership until it is made, or refused because a node belongs to another group.
    pub async fn change(&self, change: MembershipChange) -> Result<(), ChangeError> {
        eventually("the membership changes", async || {
            match self.leader().await.change_membership(change.clone()).await {
                Ok(_) | Err(RequestError::Change(ChangeError::NothingChanges)) => Ok(Ok(())),
                Err(RequestError::Change(error @ ChangeError::FoundedApart(_))) => Ok(Err(error)),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Calls [`Raft::add_voter`] for a running node, and again if the leader changes meanwhile.
    pub async fn add_voter(&self, new: &Raft) -> Result<(), ChangeError> {
        let identity = new.status().await.expect("the new node runs").identity;
        let address = new.address().map_or_else(|| format!("memory:{}", new.id()), |address| address.to_string());
        eventually("a voter is added or refused", async || {
            let leader = self.leader().await;
            match tokio::time::timeout(Duration::from_secs(5), leader.add_voter(new.id(), identity, &address)).await {
                Ok(Ok(())) => Ok(Ok(())),
                Ok(Err(RequestError::Change(error))) => Ok(Err(error)),
                other => Err(other),
            }
        })
        .await
    }
}

/// The options of a group with these initial voters.
pub fn bootstrapped_by(voters: impl IntoIterator<Item = NodeId>) -> GroupOptions {
    GroupOptions::new().founders(voters)
}

/// Waits until this node knows a leader.
pub async fn elected(raft: &Raft) {
    soon("a leader is known", raft.leader().wait_for(Option::is_some)).await.expect("the group runs");
}

/// The command that adds a number to a [`List`].
pub fn command(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// The numbers with which the commands in the answer of a [`List`] begin.
pub fn numbers(answer: &[u8]) -> BTreeSet<u64> {
    let number = |command: &[u8]| u64::from_be_bytes(*command.first_chunk().expect("a number"));
    List::decode(answer).into_iter().map(number).collect()
}

/// Asserts that a linearizable read of a [`List`] at this node finds exactly these numbers.
pub async fn assert_has(raft: &Raft, expected: impl IntoIterator<Item = u64>) {
    let answer = eventually("a read is answered", async || raft.read("", Consistency::Linearizable).await).await;
    assert_eq!(numbers(&answer), BTreeSet::from_iter(expected), "at node {}", raft.id());
}

/// Waits until this node's own copy of a [`List`] has exactly these numbers.
pub async fn catches_up(raft: &Raft, expected: impl IntoIterator<Item = u64>) {
    let expected = BTreeSet::from_iter(expected);
    eventually(&format!("node {} has {expected:?}", raft.id()), async || {
        let found = raft.read("", Consistency::Stale).await.map(|answer| numbers(&answer));
        (found.as_ref() == Ok(&expected)).ok_or(found)
    })
    .await;
}
