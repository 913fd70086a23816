//! Who belongs to the cluster, and what makes a majority of it.

#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use std::collections::BTreeMap;
use std::fmt;

use bytes::{Buf, BufMut, Bytes};

use crate::types::{NodeId, Voters};

/// The members of a cluster. While a change is under way the cluster is *joint*: decisions need a majority of `voters` and
/// one of `outgoing` (paper, section 6).
///
/// It travels in the log, as the payload of an entry of kind [`EntryKind::Membership`](crate::EntryKind::Membership), and in snapshots. With each member goes
/// *information* that means nothing to Raft: its address and name, say, so that everyone who has the log knows how to reach everyone.
///
/// A server that has lost its disk has forgotten its votes and acknowledgements. So it counts as another server, even
/// if it comes back under the same id. To tell them apart, each member has an *identity*: 0 for founders, and otherwise
/// a number that is drawn for each empty disk. A server that finds its id in a membership with another identity is not
/// the member that is meant. The transport must check this, too: a message for one identity must not reach another,
/// and one from another identity must not [count for a majority](crate::Message::counts_for_a_majority).
///
/// Invariants: every list is sorted and free of duplicates and of node 0; a learner is not among the `voters` (but
/// while joint, it may be one of the `outgoing`, which becomes a learner afterwards); only members have information,
/// and an identity other than 0.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct Membership(Box<Lists>);

/// The contents of a [`Membership`]. Boxed to keep [`Write`](crate::Write) small: that has a field for one, is moved
/// often, and rarely holds any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
struct Lists {
    voters: Vec<NodeId>,
    outgoing: Vec<NodeId>,
    learners: Vec<NodeId>,
    /// Information by member, without empty ones.
    info: BTreeMap<NodeId, Bytes>,
    /// Identities by member, without those that are 0.
    identities: BTreeMap<NodeId, u64>,
}

/// Why bytes cannot be decoded as a [`Membership`]. They are damaged, or of another version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The format is not known.
    #[error("format {0} of a membership is not known; a newer version may have written it")]
    Format(u8),
    /// The bytes end too early, or go on.
    #[error("a membership has the wrong length")]
    Length,
    /// A list is out of order, or the lists contradict one another.
    #[error("the lists of a membership contradict one another")]
    Lists,
}

/// Version of the encoding.
const FORMAT: u8 = 1;

impl Membership {
    /// Largest encoded size of a membership, in bytes. A change that would exceed it is refused, because snapshots
    /// carry the membership in a header of a megabyte at most.
    pub const MAX_BYTES: usize = 1_000_000;

    /// A cluster of voters only.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Lists { voters: tidy(voters), ..Lists::default() }.into()
    }

    /// The voters of the (new) configuration, in order.
    pub fn voters(&self) -> &[NodeId] {
        &self.0.voters
    }

    /// Whether `id` votes, in the new configuration or in the one that is being left.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.all_voters().contains(id)
    }

    /// Whether `id` belongs to the cluster at all.
    pub fn contains(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.0.learners.binary_search(&id).is_ok()
    }

    /// The voters of the configuration that is being left; empty unless the cluster is joint.
    pub fn outgoing(&self) -> &[NodeId] {
        &self.0.outgoing
    }

    /// The members that get the log and have no vote, in order.
    pub fn learners(&self) -> &[NodeId] {
        &self.0.learners
    }

    /// Whether a change is under way.
    pub fn is_joint(&self) -> bool {
        !self.0.outgoing.is_empty()
    }

    /// The information stored with a member, for example its address; empty if there is none.
    pub fn info(&self, id: NodeId) -> Bytes {
        self.0.info.get(&id).cloned().unwrap_or_default()
    }

    /// Replaces the information about a member. Empty `info` removes it; for non-members, nothing is stored.
    #[must_use]
    pub fn with_info(mut self, id: NodeId, info: Bytes) -> Self {
        if self.contains(id) && !info.is_empty() {
            self.0.info.insert(id, info);
        } else {
            self.0.info.remove(&id);
        }
        self
    }

    /// The identity of a member, which tells servers that have had the same id apart. 0 for founders.
    pub fn identity(&self, id: NodeId) -> u64 {
        self.0.identities.get(&id).copied().unwrap_or(0)
    }

    /// Replaces the identity of a member; for non-members, nothing is stored.
    #[must_use]
    pub fn with_identity(mut self, id: NodeId, identity: u64) -> Self {
        if self.contains(id) && identity > 0 {
            self.0.identities.insert(id, identity);
        } else {
            self.0.identities.remove(&id);
        }
        self
    }

    /// Whether the server with this id and this identity votes.
    pub(crate) fn has_voter(&self, id: NodeId, identity: u64) -> bool {
        self.is_voter(id) && self.identity(id) == identity
    }

    /// Whether the server with this id and this identity is a member.
    pub(crate) fn has_member(&self, id: NodeId, identity: u64) -> bool {
        self.contains(id) && self.identity(id) == identity
    }

    /// The next configuration, with these voters and learners; joint if the voters change.
    pub(crate) fn with_lists(&self, voters: Vec<NodeId>, learners: Vec<NodeId>) -> Membership {
        let (voters, learners) = (tidy(voters), tidy(learners));
        let outgoing = if voters == self.0.voters { Vec::new() } else { self.0.voters.clone() };
        Membership::from(Lists { voters, outgoing, learners, ..(*self.0).clone() }).of_members()
    }

    /// The configuration that follows a joint one: the outgoing voters are gone, unless they are voters or learners in
    /// it.
    pub(crate) fn left(&self) -> Membership {
        Membership::from(Lists { outgoing: Vec::new(), ..(*self.0).clone() }).of_members()
    }

    /// Drops the information and identities of non-members.
    fn of_members(mut self) -> Membership {
        let (mut info, mut identities) = (std::mem::take(&mut self.0.info), std::mem::take(&mut self.0.identities));
        info.retain(|id, _| self.contains(*id));
        identities.retain(|id, _| self.contains(*id));
        (self.0.info, self.0.identities) = (info, identities);
        self
    }

    /// How many members there are.
    pub(crate) fn size(&self) -> usize {
        self.members().len()
    }

    /// Encodes the membership.
    ///
    /// The format is: `format u8 = 1`; then voters, outgoing and learners, each as `count u32` and the ids, `u64` each;
    /// then `count u32` and the information, each as `id u64, length u32, bytes`; then `count u32` and the identities,
    /// each as `id u64, identity u64`. Numbers are big-endian.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_u8(FORMAT);
        for list in [&self.0.voters, &self.0.outgoing, &self.0.learners] {
            // A list of more than u32::MAX members does not fit into memory.
            out.put_u32(list.len() as u32);
            list.iter().for_each(|id| out.put_u64(id.0));
        }
        out.put_u32(self.0.info.len() as u32);
        for (id, info) in &self.0.info {
            out.put_u64(id.0);
            out.put_u32(info.len() as u32);
            out.put_slice(info);
        }
        out.put_u32(self.0.identities.len() as u32);
        for (id, identity) in &self.0.identities {
            out.put_u64(id.0);
            out.put_u64(*identity);
        }
        out.into()
    }

    /// Decodes what [`encode`](Self::encode) has written.
    ///
    /// # Errors
    /// The bytes are damaged or of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, MembershipError> {
        let short = |_| MembershipError::Length;
        let mut rest = bytes;
        let format = rest.try_get_u8().map_err(short)?;
        if format != FORMAT {
            return Err(MembershipError::Format(format));
        }
        let mut list = || -> Result<Vec<NodeId>, MembershipError> {
            let count = rest.try_get_u32().map_err(short)?;
            (0..count).map(|_| rest.try_get_u64().map(NodeId).map_err(short)).collect()
        };
        let (voters, outgoing, learners) = (list()?, list()?, list()?);
        let mut membership = Membership::from(Lists { voters, outgoing, learners, ..Lists::default() });
        let count = rest.try_get_u32().map_err(short)?;
        for _ in 0..count {
            let id = NodeId(rest.try_get_u64().map_err(short)?);
            let length = rest.try_get_u32().map_err(short)? as usize;
            let info = rest.get(..length).ok_or(MembershipError::Length)?;
            rest.advance(length);
            if info.is_empty() || membership.0.info.last_key_value().is_some_and(|(last, _)| *last >= id) {
                return Err(MembershipError::Lists);
            }
            membership.0.info.insert(id, Bytes::copy_from_slice(info));
        }
        let count = rest.try_get_u32().map_err(short)?;
        for _ in 0..count {
            let id = NodeId(rest.try_get_u64().map_err(short)?);
            let identity = rest.try_get_u64().map_err(short)?;
            if membership.0.identities.last_key_value().is_some_and(|(last, _)| *last >= id) {
                return Err(MembershipError::Lists);
            }
            membership.0.identities.insert(id, identity);
        }
        if !rest.is_empty() {
            return Err(MembershipError::Length);
        }
        membership.checked()
    }

    /// Refuses a membership from outside whose invariants do not hold.
    fn checked(self) -> Result<Self, MembershipError> {
        if self.is_sound() { Ok(self) } else { Err(MembershipError::Lists) }
    }

    /// Whether the invariants hold.
    fn is_sound(&self) -> bool {
        let ascending = |ids: &[NodeId]| ids.windows(2).all(|w| w[0] < w[1]) && ids.first().is_none_or(|id| id.0 > 0);
        [&self.0.voters, &self.0.outgoing, &self.0.learners].into_iter().all(|ids| ascending(ids))
            && self.0.learners.iter().all(|id| self.0.voters.binary_search(id).is_err())
            && (self.0.outgoing.is_empty() || !self.0.voters.is_empty())
            && self.0.info.iter().all(|(&id, info)| self.contains(id) && !info.is_empty())
            && self.0.identities.iter().all(|(&id, identity)| self.contains(id) && *identity > 0)
    }

    /// All members, in order.
    pub fn members(&self) -> Vec<NodeId> {
        tidy([&self.0.voters, &self.0.outgoing, &self.0.learners].into_iter().flatten().copied())
    }

    /// The voters of both configurations, for what majorities decide.
    pub(crate) fn all_voters(&self) -> Voters<'_> {
        Voters { incoming: &self.0.voters, outgoing: &self.0.outgoing }
    }
}

impl From<Lists> for Membership {
    fn from(lists: Lists) -> Self {
        Membership(Box::new(lists))
    }
}

#[cfg(feature = "serde")]
impl<'de> Deserialize<'de> for Membership {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Membership::from(Lists::deserialize(deserializer)?).checked().map_err(serde::de::Error::custom)
    }
}

/// Prints the fields without the box.
impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Lists { voters, outgoing, learners, info, identities } = &*self.0;
        let mut lists = f.debug_struct("Membership");
        lists.field("voters", voters).field("outgoing", outgoing).field("learners", learners);
        lists.field("info", info).field("identities", identities).finish()
    }
}

/// Sorts the ids, and drops duplicates and node 0.
fn tidy(ids: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    let mut ids: Vec<NodeId> = ids.into_iter().filter(|id| id.0 != 0).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(ids: &[u64]) -> Membership {
        Membership::of_voters(ids.iter().copied().map(NodeId))
    }

    #[test]
    fn bytes_and_back_and_nothing_else_is_believed() {
        let joint =
            Lists { outgoing: tidy([3, 4, 5].map(NodeId)), learners: tidy([5, 9].map(NodeId)), ..*of(&[1, 2, 3]).0 };
        let joint = Membership::from(joint);
        let joint =
            joint.with_info(NodeId(9), Bytes::from_static(b"nine")).with_info(NodeId(7), Bytes::from_static(b"nobody"));
        let joint = joint.with_identity(NodeId(4), 44).with_identity(NodeId(9), 99).with_identity(NodeId(7), 77);
        assert_eq!([4, 5, 7, 9].map(|id| joint.identity(NodeId(id))), [44, 0, 0, 99]);
        let bytes = joint.encode();
        assert_eq!(Membership::decode(&bytes), Ok(joint.clone()));
        assert_eq!(Membership::decode(&of(&[]).encode()), Ok(of(&[])));
        for cut in 0..bytes.len() {
            assert_eq!(Membership::decode(&bytes[..cut]), Err(MembershipError::Length), "{cut}");
        }
        assert_eq!(Membership::decode(&[&bytes[..], &[0]].concat()), Err(MembershipError::Length));
        assert_eq!(Membership::decode(&[2]), Err(MembershipError::Format(2)));
        assert_eq!(Membership::decode(&[1, 255, 255, 255, 255]), Err(MembershipError::Length));
        let unsound = [
            Lists { voters: vec![NodeId(2), NodeId(1)], ..Lists::default() },
            Lists { voters: vec![NodeId(0)], ..Lists::default() },
            Lists { learners: vec![NodeId(1)], ..*of(&[1]).0 },
            Lists { outgoing: vec![NodeId(1)], ..Lists::default() },
            Lists { info: BTreeMap::from([(NodeId(4), Bytes::from_static(b"x"))]), ..*of(&[1]).0 },
            Lists { identities: BTreeMap::from([(NodeId(4), 1)]), ..*of(&[1]).0 },
            Lists { identities: BTreeMap::from([(NodeId(1), 0)]), ..*of(&[1]).0 },
        ];
        for membership in unsound.map(Membership::from) {
            assert_eq!(Membership::decode(&membership.encode()), Err(MembershipError::Lists), "{membership:?}");
        }
    }
}
