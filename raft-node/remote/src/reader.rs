//! What every reader of changes does with the pages that it gets, in a node's process or at a client. No I/O.

use std::collections::VecDeque;

use raft_core::LogIndex;
use serde::de::DeserializeOwned;

use crate::change::Change;
use crate::cursor::Cursor;
use crate::error::ReplicaError;
use crate::lineage::History;
use crate::poll::{Delivery, Logged, Position};

/// The place of one stream, and the rest of its last page.
///
/// A stream that has begun at a cursor is *strict*: it goes on only where a node has checked its cursor. One that has begun at
/// an index goes by that until a node has named it, and again while a node of version 0.4.0 serves it. For such a stream,
/// another cluster is a gap.
#[derive(Debug)]
pub struct Reader {
    /// The reader has got all changes up to here, or was told that it has missed them.
    index: LogIndex,
    cursor: Cursor,
    /// Whether the next poll goes by the `cursor`.
    goes_by_cursor: bool,
    is_strict: bool,
    decodes_replies: bool,
    /// The history of the `items`.
    history: Option<u64>,
    items: VecDeque<Logged>,
}

impl Reader {
    /// Begins after `index`. The `cursor` is only shown to the user, until the first page has come.
    pub fn after(index: LogIndex, cursor: Option<Cursor>) -> Self {
        Reader {
            index,
            cursor: cursor.unwrap_or(Cursor::unnamed(index)),
            goes_by_cursor: false,
            is_strict: false,
            decodes_replies: true,
            history: None,
            items: VecDeque::new(),
        }
    }

    /// Begins after `cursor`.
    pub fn strict(cursor: Cursor) -> Self {
        Reader { goes_by_cursor: true, is_strict: true, ..Reader::after(cursor.change.index, Some(cursor)) }
    }

    /// Leaves the replies out from now on.
    pub fn ignore_replies(&mut self) {
        self.decodes_replies = false;
    }

    /// Goes on after a state that was read.
    pub fn move_to(&mut self, index: LogIndex, cursor: Cursor) {
        self.index = index;
        self.cursor = cursor;
        self.goes_by_cursor = cursor.is_named();
        self.items.clear();
    }

    /// For the next poll.
    pub fn position(&self) -> Position {
        Position { index: self.index, cursor: self.goes_by_cursor.then_some(self.cursor), is_strict: self.is_strict }
    }

    /// The cursor after which the stream goes on.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Whether the cursor names a change of this `history`.
    pub fn is_in(&self, history: History) -> bool {
        self.cursor.history == history.id
    }

    /// Takes the answer to a poll, which was sent when no change was left.
    ///
    /// # Errors
    /// The page begins after a gap; or the cursor is from elsewhere, and the stream stays where it is.
    pub fn accept(&mut self, delivery: Delivery) -> Result<(), ReplicaError> {
        debug_assert!(self.items.is_empty());
        let Delivery { is_foreign, cursor, history, page } = delivery;
        if is_foreign && self.is_strict {
            return Err(ReplicaError::foreign(self.cursor, cursor));
        }
        let keeps_index = page.gap.is_none() && !page.items.is_empty();
        self.move_to(if keeps_index { self.index } else { page.start() }, cursor);
        self.history = history;
        self.items = page.items.into();
        page.gap.map_or(Ok(()), |cause| Err(ReplicaError::Missed { resume_after: self.index, cause }))
    }

    /// The next change of the last page, if one is left. A change that cannot be decoded is a gap.
    pub fn pop<C: DeserializeOwned, R: DeserializeOwned>(&mut self) -> Option<Result<Change<C, R>, ReplicaError>> {
        let logged = self.items.pop_front()?;
        self.index = logged.item.index;
        self.cursor = match self.history {
            Some(history) => Cursor { history, change: logged.id(), ..self.cursor },
            None => Cursor::unnamed(self.index),
        };
        Some(logged.item.decode(self.cursor, self.decodes_replies))
    }
}
