//! The place of a reader in the stream of changes.
//!
//! ```text
//! text   c1.SHARD.CLUSTER.ORIGIN.HISTORY.TERM.INDEX.CRC
//! ```
//!
//! `SHARD` is `-` without shards. The three ids and the CRC-32C of all that precedes it are hexadecimal. Applications store
//! this text, so a change needs a new tag.

use std::fmt;
use std::str::FromStr;

use raft_core::{LogId, LogIndex, Term};
use raft_node_api::ShardId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const TAG: &str = "c1";
/// In place of an id that is not known.
const UNNAMED: u64 = 0;

/// The place of a reader in a stream of changes. It names the last change that the reader has, with its cluster and its
/// shard, and holds at every node, across restarts and moves.
///
/// Store it as text, with `to_string` and `parse`, or with serde, which uses the same text. That has at most 120 ASCII
/// characters and a checksum. Cursors have no order, and two that differ may name the same change.
///
/// | since the cursor was stored | the stream |
/// |---|---|
/// | only elections, membership changes, sessions and checksums | continues, also after a restart of all nodes |
/// | a rolling restart, or a move of the shard | continues |
/// | more changes than the nodes keep, or a change and then a restart of all nodes | has a gap: `NotKept` |
/// | a restore or a recovery, to exactly the reader's state | continues |
/// | the same, to a later state | has a gap: `NotKept` |
/// | the same, to a state that lacks changes of the reader; or `begin_empty` | has a gap: `Undone` |
///
/// That also holds for a restore of a restore, and for a backup that is restored twice: a state remembers its last 64
/// restores and recoveries. At another shard or cluster, even one with the same name and certificates, the stream fails
/// with `ForeignCursor`. But between two clusters that descend from one, such as a drill and production, it has a gap:
/// `Undone`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cursor {
    pub(crate) shard: Option<ShardId>,
    /// The cluster that has given the cursor out.
    pub(crate) cluster: u64,
    /// The cluster in which the state was created. It differs after a restore.
    pub(crate) origin: u64,
    /// The [history](crate::lineage) that has the change.
    pub(crate) history: u64,
    /// The index is 0 before the first change. With the term 0, the index is only an upper bound for that of the change.
    pub(crate) change: LogId,
}

impl Cursor {
    /// The shard whose stream this is. `None` for a `Replica`.
    pub fn shard(&self) -> Option<ShardId> {
        self.shard
    }

    /// For a reader that no node has told whose index this is.
    pub(crate) fn unnamed(index: LogIndex) -> Self {
        Cursor { shard: None, cluster: UNNAMED, origin: UNNAMED, history: UNNAMED, change: LogId::new(Term(0), index) }
    }

    pub(crate) fn is_named(&self) -> bool {
        self.history != UNNAMED
    }

    /// Reads the fields, and checks nothing else.
    fn read(text: &str) -> Option<Self> {
        let mut fields = text.split('.').skip(1);
        let shard = match fields.next()? {
            "-" => None,
            shard => Some(ShardId(shard.parse().ok()?)),
        };
        let mut number = |radix| u64::from_str_radix(fields.next()?, radix).ok();
        Some(Cursor {
            shard,
            cluster: number(16)?,
            origin: number(16)?,
            history: number(16)?,
            change: LogId::new(Term(number(10)?), LogIndex(number(10)?)),
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cursor { shard, cluster, origin, history, change } = self;
        let shard = shard.map_or_else(|| "-".to_owned(), |shard| shard.to_string());
        let text = format!("{TAG}.{shard}.{cluster:x}.{origin:x}.{history:x}.{}.{}", change.term.0, change.index.0);
        write!(f, "{text}.{:08x}", crc32c::crc32c(text.as_bytes()))
    }
}

impl fmt::Debug for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cursor({self})")
    }
}

/// A text is no [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is no cursor: the text was changed or cut short, or is from a newer version of the library")]
#[non_exhaustive]
pub struct ParseCursorError;

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        // The comparison checks the tag and the checksum.
        Cursor::read(text).filter(|cursor| cursor.to_string() == text).ok_or(ParseCursorError)
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURSOR: Cursor = Cursor {
        shard: Some(ShardId(7)),
        cluster: 0xab,
        origin: 0xcd,
        history: 0xef,
        change: LogId { term: Term(2), index: LogIndex(10) },
    };
    const TEXT: &str = "c1.7.ab.cd.ef.2.10.ae052329";

    #[test]
    fn the_stored_text_stays_as_it_is() {
        assert_eq!(CURSOR.to_string(), TEXT);
        assert_eq!(TEXT.parse(), Ok(CURSOR));
        assert_eq!(rmp_serde::to_vec(&CURSOR).unwrap(), rmp_serde::to_vec(TEXT).unwrap());
        let unnamed = Cursor::unnamed(LogIndex(u64::MAX));
        assert_eq!(unnamed.to_string().parse(), Ok(unnamed));
    }

    #[test]
    fn a_text_that_is_changed_or_cut_short_is_refused() {
        for at in 0..TEXT.len() {
            let mut changed = TEXT.as_bytes().to_vec();
            changed[at] ^= 1;
            for text in [str::from_utf8(&changed).unwrap(), &TEXT[..at], &format!("{TEXT}.")] {
                assert_eq!(text.parse::<Cursor>(), Err(ParseCursorError), "{text}");
            }
        }
    }
}
