//! One step of a replicated state: as a reader gets it, and as nodes keep and send it.
//!
//! ```text
//! events   a list in `MessagePack`, with names; nothing if there are none; UNENCODABLE if they cannot be encoded
//! ```
//!
//! None of these bytes is stored.

use std::time::Duration;

use raft_core::LogIndex;
use raft_net::harmless;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cursor::Cursor;
use crate::error::{GapCause, ReplicaError};
use crate::format;

/// No value of `MessagePack` begins with this byte.
const UNENCODABLE: [u8; 1] = [0xc1];

/// One step of the state: a command, or the passing of the agreed time. Apart from its cursor, it is equal on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<Command, Reply> {
    /// Its index in the log. Indexes rise, and leave out the entries that are not the application's.
    pub index: LogIndex,
    /// Where a reader goes on that has this change. Store it in one transaction with the change's effect.
    pub cursor: Cursor,
    /// The agreed time, if that is on.
    pub time: Option<Duration>,
    /// `None` if only the time has advanced, as for a deadline.
    pub command: Option<Command>,
    /// The reply to the command. `None` if there is no command, or the stream ignores replies.
    pub reply: Option<Reply>,
    events: Vec<u8>,
}

impl<Command, Reply> Change<Command, Reply> {
    /// What the application's `deadline_events` has returned for the time of this change.
    ///
    /// The events have happened before the command. A change with a command can have events, too, since the time of a
    /// command may be the first that is past a deadline.
    ///
    /// # Errors
    /// The events are not of the type `Event`, or the node could not encode them.
    pub fn events<Event: DeserializeOwned>(&self) -> Result<Vec<Event>, EventError> {
        if self.events.is_empty() {
            return Ok(Vec::new());
        }
        let failed = |why| EventError { index: self.index, why };
        if self.events == UNENCODABLE {
            return Err(failed("the node could not encode them, and its log says why".to_owned()));
        }
        rmp_serde::from_slice(&self.events).map_err(|error| failed(harmless(&error.to_string())))
    }
}

/// Why [`Change::events`] has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the events of the change at index {index} cannot be decoded: {why}")]
pub struct EventError {
    index: LogIndex,
    why: String,
}

/// The bytes for [`Item::events`].
pub fn encode_events(events: &[impl Serialize]) -> Vec<u8> {
    if events.is_empty() {
        return Vec::new();
    }
    format::encode([], &events).unwrap_or_else(|why| {
        tracing::error!(why, "the events of a deadline cannot be encoded");
        UNENCODABLE.to_vec()
    })
}

/// An encoded [`Change`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The index in the log.
    pub index: LogIndex,
    /// The agreed time.
    pub time: Option<Duration>,
    /// Empty if only the time has advanced.
    #[serde(with = "serde_bytes")]
    pub command: Vec<u8>,
    /// Empty if there is no command.
    #[serde(with = "serde_bytes")]
    pub reply: Vec<u8>,
    /// See [`encode_events`].
    #[serde(with = "serde_bytes")]
    pub events: Vec<u8>,
}

impl Item {
    /// The change with the reader's types, which may be of an older version of the application.
    pub(crate) fn decode<Command: DeserializeOwned, Reply: DeserializeOwned>(
        self,
        cursor: Cursor,
        with_reply: bool,
    ) -> Result<Change<Command, Reply>, ReplicaError> {
        let Item { index, time, command, reply, events } = self;
        let gap = |part: &str, why: String| {
            tracing::warn!(%index, why, "a reader misses a change, because it cannot decode the {part}");
            ReplicaError::Missed { resume_after: index, cause: GapCause::Undecodable }
        };
        let mut change = Change { index, cursor, time, command: None, reply: None, events };
        if !command.is_empty() {
            change.command = Some(format::decode(format::COMMAND, &command).map_err(|why| gap("command", why))?);
            if with_reply {
                change.reply = Some(format::decode_reply(&reply).map_err(|why| gap("reply", why))?.1);
            }
        }
        Ok(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Unencodable;

    impl Serialize for Unencodable {
        fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(serde::ser::Error::custom("on purpose"))
        }
    }

    fn decode<C: DeserializeOwned, R: DeserializeOwned>(
        item: Item,
        replies: bool,
    ) -> Result<Change<C, R>, ReplicaError> {
        item.decode(Cursor::unnamed(LogIndex::ZERO), replies)
    }

    fn with_events(events: &[impl Serialize]) -> Change<(), ()> {
        decode(Item { events: encode_events(events), ..Item::default() }, true).unwrap()
    }

    #[test]
    fn events_that_cannot_be_encoded_or_have_another_type_are_an_error_and_not_an_empty_list() {
        assert_eq!(with_events(&[7, 8]).events::<u8>(), Ok(vec![7, 8]));
        assert_eq!(with_events(&[0; 0]).events::<String>(), Ok(Vec::new()));
        assert!(with_events(&[7]).events::<String>().is_err());
        assert!(with_events(&[Unencodable]).events::<()>().unwrap_err().to_string().contains("could not encode"));
    }

    #[test]
    fn a_command_or_a_reply_that_the_reader_cannot_decode_is_an_announced_gap() {
        let index = LogIndex(4);
        let command = format::encode(format::COMMAND, &"text").unwrap();
        let item = Item { index, command, reply: format::encode_reply(index, &7), ..Item::default() };
        let without_reply = Item { reply: format::encode_reply(index, &Unencodable), ..item.clone() };
        let gap = Some(ReplicaError::Missed { resume_after: index, cause: GapCause::Undecodable });
        assert_eq!(decode::<String, u8>(item.clone(), true).unwrap().reply, Some(7));
        assert_eq!(decode::<u8, u8>(item.clone(), false).err(), gap);
        for item in [item, without_reply] {
            assert_eq!(decode::<String, String>(item.clone(), true).err(), gap);
            assert_eq!(decode::<String, String>(item, false).unwrap().command.unwrap(), "text");
        }
    }
}
