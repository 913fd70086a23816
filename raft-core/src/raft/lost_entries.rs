//! A follower that comes back with less than it has acknowledged, as a virtual machine does that was reverted.
//!
//! Raft assumes that this never happens. The leader of the term can still notice it, because it remembers the match
//! index. It then tracks the follower anew, and the follower keeps out of elections that could lose what it had.

use crate::raft::Raft;
use crate::state::Lost;
use crate::types::{Entries, Event, Heartbeat, LogIndex, Message, NodeId, WakeReason};

impl Raft {
    /// Whether this server knows that it has lost committed entries which it had acknowledged, and does not have them
    /// on its disk again yet. See [`Event::EntriesLost`].
    ///
    /// Meanwhile it does not stand for election, and votes only for a candidate that has these entries. After a restart
    /// this is `false` until the leader's next heartbeat.
    pub fn lost_entries(&self) -> bool {
        self.integrity.lost.is_some()
    }

    /// As a follower: the log lacks entries up to `index`, which a heartbeat has named as acknowledged and committed.
    /// Returns whether that is news.
    #[cold]
    pub(super) fn note_lost(&mut self, leader: NodeId, index: LogIndex) -> bool {
        // A server that has deleted its log knows of that, and the leader may not.
        let is_news = !self.is_returning() && self.integrity.lost.is_none_or(|lost| lost.index < index);
        if is_news {
            self.integrity.lost = Some(Lost { index, leader, term: self.hard_state.current_term });
            self.out.events.push(Event::EntriesLost { leader, index });
        }
        is_news
    }

    /// As a follower that refuses an append after `prev`: notes a loss if it had acknowledged that entry.
    pub(super) fn note_refusal(&mut self, prev: LogIndex) {
        if let Some(following) = self.role.following()
            && prev <= following.heartbeat_commit
        {
            self.note_lost(following.leader, following.heartbeat_commit);
        }
    }

    /// As a follower: forgets the loss once the disk has the entries again.
    pub(super) fn check_lost(&mut self) {
        if let Some(lost) = self.integrity.lost
            && lost.index <= self.verified().min(self.durability.durable())
        {
            self.integrity.lost = None;
            self.out.events.push(Event::EntriesRegained { index: lost.index });
        }
    }

    /// As the leader: has a follower compare the logs, by an append without entries.
    ///
    /// For one whose heartbeat replies confirm less than its match index. That proves nothing: they may be old, and a
    /// follower that has restarted does not know how much of its log matches.
    #[cold]
    pub(super) fn verify_match(&mut self, follower: NodeId) {
        self.wake(WakeReason::Message);
        self.with_each_progress(|raft, peer, progress| {
            if peer == follower {
                raft.send_append(peer, progress, Entries::new());
            }
        });
    }

    /// As the leader: tracks a follower anew that has refused what it had acknowledged. Its log ends at `last_index`,
    /// unless it reaches the match index.
    ///
    /// The new epoch keeps acknowledgements from before the loss, which may still be on their way, from counting.
    #[cold]
    pub(super) fn forget_match(&mut self, follower: NodeId, last_index: LogIndex) {
        let (epoch, now, patience) = (self.serials.next_epoch(), self.now, self.config.heartbeat_interval);
        let (last, commit, needed_after) = (self.log.last_index(), self.log.commit, self.needed_after);
        let Some(progress) = self.progress_mut(follower) else { return };
        let (match_index, lost) = (progress.match_index, progress.heartbeat_commit(commit));
        progress.restart(epoch, last, now, patience);
        if progress.leaves_at.is_some() {
            // A server that was removed may delete its log.
            return;
        }
        // Only an index beyond its log tells the follower of the loss. Version 0.1.0 would commit up to any other one,
        // although its entries differ.
        if lost > last_index {
            progress.lost_up_to = lost;
            self.send(follower, Message::Heartbeat(Heartbeat { epoch, commit: lost, round: None, needed_after }));
        }
        self.out.events.push(Event::FollowerLostEntries { follower, match_index });
    }
}
