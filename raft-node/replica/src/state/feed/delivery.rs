//! What follows a reader's position. Readers in the node's process and at clients get the same answer.

use std::sync::Arc;

use parking_lot::MutexGuard;
use raft_core::LogIndex;
use raft_node_remote::GapCause;
use raft_node_remote::lineage::{History, Verdict, is_exact};
use raft_node_remote::poll::{Delivery, Logged, Page, Position};

use super::Feed;
use super::kept::{Kept, bytes};
use crate::error::ReplicaError;

/// Most bytes of a page with more than one item.
pub(super) const PAGE_BYTES: usize = 256 << 10;
/// A longer item is sent to no other process, since it might not fit into a response.
pub(crate) const LONGEST_SENT_ITEM: usize = 48 << 20;

/// Where a reader goes on.
enum Start {
    /// After this index. If the changes from there on are not kept, the gap has this cause.
    After(LogIndex, GapCause),
    /// After a gap, at this index or with the oldest change that is kept.
    Gap(LogIndex, GapCause),
    Foreign,
}

impl Kept {
    fn start_of(&self, position: Position, history: Option<History>) -> Result<Start, ReplicaError> {
        let Kept { lineage, through, .. } = self;
        let verdict = match (position.cursor, history) {
            (Some(cursor), Some(history)) => lineage.judge(history, cursor),
            (Some(_), None) if position.is_strict => return Err(Feed::unnamed()),
            // If the reader waited for that index, it would skip the changes up to there without being told.
            _ if position.index > *through => return Ok(Start::Gap(*through, GapCause::Unknown)),
            _ if position.index < lineage.start() => Verdict::Gap(GapCause::Unknown),
            _ if lineage.is_present(position.index) => return Ok(Start::After(position.index, GapCause::NotKept)),
            _ => return Ok(Start::After(position.index, GapCause::Unknown)),
        };
        Ok(match verdict {
            Verdict::After(read) => {
                let own = self.last_up_to(read.index);
                // The log has gone back without a restore, as when the disks are reverted.
                let differs = is_exact(read) && is_exact(own) && own.index <= read.index && own != read;
                if differs || read.index > *through {
                    Start::Gap(*through, GapCause::Undone)
                } else {
                    Start::After(read.index, GapCause::NotKept)
                }
            }
            Verdict::Gap(cause) => Start::Gap(lineage.start(), cause),
            // If the index is of this history, the reader must not get the changes up to there again.
            Verdict::Unnamed => Start::Gap(position.index.min(*through).max(lineage.start()), GapCause::Unknown),
            Verdict::Foreign => Start::Foreign,
        })
    }
}

/// The next changes after `index` that are kept. An item of more than `longest` bytes is a gap.
fn page(kept: MutexGuard<'_, Kept>, index: LogIndex, longest: usize) -> Page {
    let gap = (index < kept.after.index).then_some(GapCause::NotKept);
    let mut page = Page { gap, after: kept.last_up_to(index), items: Vec::new(), through: kept.through.max(index) };
    let mut items: Vec<Arc<Logged>> = Vec::new();
    let mut total = 0;
    for logged in kept.items_after(index) {
        total += bytes(logged);
        match items.last() {
            Some(last) if total > PAGE_BYTES => page.through = last.item.index,
            None if total > longest => {
                page.gap = gap.or(Some(GapCause::TooLarge));
                page.after = logged.id();
                page.through = logged.item.index;
            }
            _ => {
                items.push(logged.clone());
                continue;
            }
        }
        break;
    }
    // The state machine does not wait for the copies.
    drop(kept);
    Page { items: items.into_iter().map(Arc::unwrap_or_clone).collect(), ..page }
}

impl Feed {
    /// The error of a node that cannot give out or check a cursor.
    pub(crate) fn unnamed() -> ReplicaError {
        ReplicaError::Unavailable(
            "the node does not know its cluster's UUID yet, or its map lacks the shard".to_owned(),
        )
    }

    /// Whether [`deliver`](Self::deliver) has a change, a gap or an error for this reader.
    pub(crate) fn has_news(&self, position: Position) -> bool {
        let history = self.history();
        let kept = self.kept.lock();
        match kept.start_of(position, history) {
            Ok(Start::After(index, _)) if index < kept.after.index => !self.awaits_backfill(&kept),
            Ok(Start::After(index, _)) => kept.items_after(index).next().is_some(),
            _ => true,
        }
    }

    /// The next page for a reader, or `None` while other members are asked for it. The node must have applied all that
    /// the reader has seen. An item of more than `longest` bytes is a gap.
    pub(crate) fn deliver(&self, position: Position, longest: usize) -> Result<Option<Delivery>, ReplicaError> {
        let history = self.history();
        let kept = self.kept.lock();
        let start = kept.start_of(position, history)?;
        let (index, gap) = match start {
            Start::After(index, _) if index >= kept.after.index => (index, None),
            Start::After(..) if self.awaits_backfill(&kept) => return Ok(None),
            Start::After(index, cause) | Start::Gap(index, cause) => (index, Some(cause)),
            Start::Foreign => (kept.lineage.start(), Some(GapCause::Unknown)),
        };
        let lineage = kept.lineage.clone();
        let page = page(kept, index, longest);
        Ok(Some(Delivery {
            is_foreign: matches!(start, Start::Foreign),
            cursor: lineage.cursor(history, page.after),
            history: history.map(|history| history.id),
            page: Page { gap: gap.or(page.gap), ..page },
        }))
    }

    /// The next changes after `index` that this node has, for another member.
    pub(crate) fn page_after(&self, index: LogIndex) -> Page {
        page(self.kept.lock(), index, LONGEST_SENT_ITEM)
    }
}
