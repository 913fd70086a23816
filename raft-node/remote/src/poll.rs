//! How a reader asks a node for changes. None of these bytes is stored.
//!
//! ```text
//! poll     WATCH or WATCH_CURSOR | postcard: index, time to wait, optional cursor
//! answer   postcard: `Found`
//! ```
//!
//! A client of version 0.4.0 leaves out the last field, and gets a `Found` that it knows. A node of that version skips the
//! field, and goes by the index. It refuses `WATCH_CURSOR`, which a reader uses whose cursor must be checked.

use std::time::Duration;

use raft_core::{LogId, LogIndex, Term};
use serde::{Deserialize, Serialize};

use crate::change::Item;
use crate::cursor::Cursor;
use crate::error::GapCause;
use crate::wire::{WATCH, WATCH_CURSOR};

/// What a reader has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// All changes up to this index, of whichever history.
    pub index: LogIndex,
    /// If there is one, it counts instead.
    pub cursor: Option<Cursor>,
    /// Whether a node that cannot check the cursor must refuse, instead of going by the index.
    pub is_strict: bool,
}

/// Asks a node for the changes after a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Poll {
    /// The reader's position.
    pub after: Position,
    /// How long the node may wait, for a change or for other nodes.
    pub wait: Duration,
    /// Whether the reader has version 0.4.0.
    pub is_old: bool,
}

impl Poll {
    /// Whether the body of a read is a poll.
    pub fn is_one(body: &[u8]) -> bool {
        body.starts_with(&WATCH) || body.starts_with(&WATCH_CURSOR)
    }

    pub(crate) fn encode(after: Position, wait: Duration) -> Vec<u8> {
        let tag = if after.is_strict { WATCH_CURSOR } else { WATCH };
        // Numbers and a text can always be encoded.
        postcard::serialize_with_flavor(&(after.index, wait, after.cursor), tag.to_vec()).unwrap_or_default()
    }

    /// Reads a body that [is a poll](Self::is_one). `None` if it is malformed.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let ((index, wait), rest) = postcard::take_from_bytes(body.get(WATCH.len()..)?).ok()?;
        let cursor = if rest.is_empty() { None } else { postcard::from_bytes(rest).ok()? };
        let is_strict = body.starts_with(&WATCH_CURSOR);
        Some(Poll { after: Position { index, cursor, is_strict }, wait, is_old: rest.is_empty() })
    }
}

/// An encoded change, with the term of its entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logged {
    /// 0 if the change comes from a node of version 0.4.0.
    pub term: Term,
    /// The change.
    pub item: Item,
}

impl Logged {
    /// The id of its entry.
    pub fn id(&self) -> LogId {
        LogId::new(self.term, self.item.index)
    }
}

/// All changes of one history between two entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Why the page does not begin where the reader has asked, if it does not.
    pub gap: Option<GapCause>,
    /// The last change before the page, as [`Lineage::last`](crate::lineage::Lineage::last) would have it.
    pub after: LogId,
    /// The changes, in order. There may be none.
    pub items: Vec<Logged>,
    /// The index up to which the page is complete.
    pub through: LogIndex,
}

impl Page {
    /// Where a reader stands that has all before the first item.
    pub fn start(&self) -> LogIndex {
        if self.items.is_empty() { self.through } else { self.after.index }
    }
}

/// A page for a reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Whether the reader's cursor is from elsewhere. The page has a gap then.
    pub is_foreign: bool,
    /// That of a reader that has all before the page.
    pub cursor: Cursor,
    /// The id of the page's history, if the node knows it.
    pub history: Option<u64>,
    /// The changes.
    pub page: Page,
}

/// The answer to a [`Poll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// As in version 0.4.0: the next changes, and the index up to which they are complete.
    OldPage(Vec<Item>, LogIndex),
    /// As in version 0.4.0: the reader has missed changes, and goes on after this index.
    OldGap(LogIndex),
    /// `None` while the node fetches the next changes from other members.
    Delivery(Option<Delivery>),
}

impl Found {
    /// A `page` for a reader or a node of version 0.4.0.
    pub fn old(page: Page) -> Self {
        match page.gap {
            Some(_) => Found::OldGap(page.start()),
            None => Found::OldPage(page.items.into_iter().map(|logged| logged.item).collect(), page.through),
        }
    }

    /// What a node of any version has answered, when it was asked for the changes after `index`.
    pub fn into_delivery(self, index: LogIndex) -> Option<Delivery> {
        let (gap, after, items, through) = match self {
            Found::Delivery(delivery) => return delivery,
            Found::OldPage(items, through) => (None, index, items, through),
            Found::OldGap(end) => (Some(GapCause::Unknown), end, Vec::new(), end),
        };
        let items = items.into_iter().map(|item| Logged { term: Term(0), item }).collect();
        let cursor = Cursor::unnamed(after);
        let page = Page { gap, after: cursor.change, items, through };
        Some(Delivery { is_foreign: false, cursor, history: None, page })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_on_the_wire_stay_as_they_are() {
        let after = Position { index: LogIndex(5), cursor: None, is_strict: false };
        let wait = Duration::from_secs(1);
        assert_eq!(Poll::decode(b"\xf5rw1\x05\x01\0"), Some(Poll { after, wait, is_old: true }));
        assert_eq!(Poll::encode(after, wait), b"\xf5rw1\x05\x01\0\0");
        let cursor = Cursor::unnamed(LogIndex(5));
        let text = postcard::to_vec(&cursor.to_string()).unwrap();
        let after = Position { cursor: Some(cursor), is_strict: true, ..after };
        let body = Poll::encode(after, wait);
        assert_eq!(body, [b"\xf5rw2\x05\x01\0\x01", &text[..]].concat());
        assert_eq!(Poll::decode(&body), Some(Poll { after, wait, is_old: false }));

        let item = Item { index: LogIndex(6), command: vec![9], ..Item::default() };
        let items = vec![Logged { term: Term(2), item }];
        let page = Page { gap: None, after: LogId::new(Term(1), LogIndex(4)), items, through: LogIndex(7) };
        let encode = |found| postcard::to_vec(&found).unwrap();
        assert_eq!(encode(Found::old(page.clone())), [0, 1, 6, 0, 1, 9, 0, 0, 7]);
        let page = Page { gap: Some(GapCause::Undone), ..page };
        assert_eq!(encode(Found::old(page.clone())), [1, 4]);
        let delivery = Delivery { is_foreign: false, cursor, history: Some(3), page };
        let expected = [&[2, 1, 0], &text[..], &[1, 3, 1, 1, 1, 4, 1, 2, 6, 0, 1, 9, 0, 0, 7]].concat();
        assert_eq!(encode(Found::Delivery(Some(delivery))), expected);
    }
}
