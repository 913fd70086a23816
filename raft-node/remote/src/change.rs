//! One step of a replicated state: as a reader gets it, and as nodes keep and send it.
//!
//! ```text
//! poll     postcard: `Poll`
//! answer   postcard: `Found`
//! events   a list in `MessagePack`, with names; nothing if there are none; UNENCODABLE if they cannot be encoded
//! ```
//!
//! None of these bytes is stored.

use std::time::Duration;

use raft_core::LogIndex;
use raft_net::harmless;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::ReplicaError;
use crate::format;

/// No value of `MessagePack` begins with this byte.
const UNENCODABLE: [u8; 1] = [0xc1];

/// One step of the state: a command, or the passing of the agreed time. It is equal on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<Command, Reply> {
    /// Its index in the log. Indexes rise, and leave out the entries that are not the application's.
    pub index: LogIndex,
    /// The agreed time, if that is on.
    pub time: Option<Duration>,
    /// `None` if only the time has advanced, as for a deadline.
    pub command: Option<Command>,
    /// The reply to the command. `None` also if it cannot be encoded and decoded.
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
    /// The change with the reader's types.
    ///
    /// # Errors
    /// A command that the reader cannot decode is a gap for that reader. It may be of a newer version of the application.
    pub fn decode<Command: DeserializeOwned, Reply: DeserializeOwned>(
        &self,
    ) -> Result<Change<Command, Reply>, ReplicaError> {
        let Item { index, time, .. } = *self;
        let mut change = Change { index, time, command: None, reply: None, events: self.events.clone() };
        if !self.command.is_empty() {
            let command = format::decode(format::COMMAND, &self.command[..]).map_err(|why| {
                tracing::warn!(%index, why, "a reader misses a change, because it cannot decode the command");
                ReplicaError::missed(index)
            })?;
            change.command = Some(command);
            change.reply = format::decode_reply(&self.reply).ok().map(|(_, reply)| reply);
        }
        Ok(change)
    }
}

/// Asks a node for the changes after an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poll {
    /// The reader's position.
    pub after: LogIndex,
    /// How long the node may wait, for a change or for other nodes.
    pub wait: Duration,
}

/// The answer to a [`Poll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// The next changes.
    Page(Page),
    /// The reader has missed changes, and goes on after this index.
    Gap(LogIndex),
}

/// All changes after a reader's position, up to an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The changes, in order. There may be none.
    pub items: Vec<Item>,
    /// The index up to which the page is complete. It is never below the reader's position.
    pub through: LogIndex,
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

    fn with_events(events: &[impl Serialize]) -> Change<(), ()> {
        Item { events: encode_events(events), ..Item::default() }.decode().unwrap()
    }

    #[test]
    fn events_that_cannot_be_encoded_or_have_another_type_are_an_error_and_not_an_empty_list() {
        assert_eq!(with_events(&[7, 8]).events::<u8>(), Ok(vec![7, 8]));
        assert_eq!(with_events(&[0; 0]).events::<String>(), Ok(Vec::new()));
        assert!(with_events(&[7]).events::<String>().is_err());
        assert!(with_events(&[Unencodable]).events::<()>().unwrap_err().to_string().contains("could not encode"));
    }

    #[test]
    fn a_command_that_the_reader_does_not_know_is_an_announced_gap() {
        let command = format::encode(format::COMMAND, &"text").unwrap();
        let item = Item { index: LogIndex(4), command, ..Item::default() };
        assert_eq!(item.decode::<u8, ()>(), Err(ReplicaError::missed(LogIndex(4))));
    }
}
