//! How nodes tell each other which founding of a cluster they belong to.
//!
//! A name does not tell two clusters apart, because a node that was emptied or restored has the same name again.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The random number that a cluster gets when it is founded, restored or recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingId(pub NonZeroU64);

impl FoundingId {
    /// A new id.
    pub fn random() -> Self {
        FoundingId(rand::random())
    }
}

impl fmt::Display for FoundingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// What a node states of its founding when it connects to another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stated {
    /// The node waits to join, or is of a kind that has no founding id.
    #[default]
    Nothing,
    /// The node was started as a founder, and knows of no committed id yet.
    Founder,
    /// The node belongs to this founding.
    Bound(FoundingId),
}

impl Stated {
    /// Length on the wire: a byte for the variant, and the id or zero, little-endian.
    pub(crate) const BYTES: usize = 9;

    /// The id, if the node is bound to one.
    pub fn id(self) -> Option<FoundingId> {
        match self {
            Stated::Bound(id) => Some(id),
            Stated::Nothing | Stated::Founder => None,
        }
    }

    /// The ids of this node and of the `other`, if both have one and they differ.
    pub(crate) fn conflict(self, other: Stated) -> Option<(FoundingId, FoundingId)> {
        self.id().zip(other.id()).filter(|(own, other)| own != other)
    }

    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let (variant, id) = match self {
            Stated::Nothing => (0, 0),
            Stated::Founder => (1, 0),
            Stated::Bound(id) => (2, id.0.get()),
        };
        let mut bytes = [variant; Self::BYTES];
        bytes[1..].copy_from_slice(&id.to_le_bytes());
        bytes
    }

    pub(crate) fn decode([variant, id @ ..]: [u8; Self::BYTES]) -> Option<Self> {
        match (variant, NonZeroU64::new(u64::from_le_bytes(id))) {
            (0, None) => Some(Stated::Nothing),
            (1, None) => Some(Stated::Founder),
            (2, Some(id)) => Some(Stated::Bound(FoundingId(id))),
            _ => None,
        }
    }
}

impl From<Option<FoundingId>> for Stated {
    fn from(id: Option<FoundingId>) -> Self {
        id.map_or(Stated::Nothing, Stated::Bound)
    }
}

/// What a node says of itself when it asks another node about that node's cluster. It travels as postcard, and later
/// versions may append fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// See [`Incarnation::data_dir`](crate::Incarnation::data_dir).
    pub data_dir: u128,
    /// The founding that the asking node is bound to.
    pub founding: Option<FoundingId>,
    /// Only at an address at which the asking node's cluster has admitted a member.
    pub claim: Option<Claim>,
}

/// What decides whether a restored node at a member's address goes on, or the cluster of that member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// For how many milliseconds that cluster has had a leader, apart from elections.
    pub served_millis: u64,
    /// How many milliseconds ago it was founded, restored or recovered, if it knows that.
    pub age_millis: Option<u64>,
}

impl Claim {
    /// Adds the time that has passed until the claim is sent. A cluster that did not serve has not begun to.
    pub(crate) fn grow(&mut self, passed: Duration) {
        let passed = passed.as_millis() as u64;
        if self.served_millis > 0 {
            self.served_millis = self.served_millis.saturating_add(passed);
        }
        self.age_millis = self.age_millis.map(|age| age.saturating_add(passed));
    }
}

/// The answer to a [`Question`], encoded in the same way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The cluster of the answering node has committed an entry.
    pub has_committed: bool,
    /// That cluster has the asking node as a member, and does not know it with another data directory.
    pub admits: bool,
    /// The answering node goes on in place of the asking node's cluster: it was recovered from that founding, or was
    /// restored and has served for longer.
    pub was_recovered: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_fixed() {
        let id = FoundingId(NonZeroU64::new(0x0102).unwrap());
        for (stated, bytes) in [
            (Stated::Nothing, [0; 9]),
            (Stated::Founder, [1, 0, 0, 0, 0, 0, 0, 0, 0]),
            (Stated::Bound(id), [2, 2, 1, 0, 0, 0, 0, 0, 0]),
        ] {
            assert_eq!((stated.encode(), Stated::decode(bytes)), (bytes, Some(stated)));
        }
        for wrong in [[1; 9], [2, 0, 0, 0, 0, 0, 0, 0, 0], [3; 9]] {
            assert_eq!(Stated::decode(wrong), None);
        }
        let question =
            Question { data_dir: 7, founding: Some(id), claim: Some(Claim { served_millis: 5, age_millis: Some(6) }) };
        assert_eq!(postcard::to_vec(&question).unwrap(), [7, 1, 0x82, 2, 1, 5, 1, 6]);
        assert_eq!(postcard::from_bytes(&[7, 1, 0x82, 2, 0]), Ok(Question { claim: None, ..question }));
        let answer = Answer { has_committed: true, admits: false, was_recovered: true };
        assert_eq!(postcard::to_vec(&answer).unwrap(), [1, 0, 1]);
    }
}
