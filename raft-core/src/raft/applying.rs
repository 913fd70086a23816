//! The rule of Figure 2 for applying: committed entries go to the state machine in order (`apply`).
//!
//! An entry goes only once it is durable here, too. The state machine works while the core goes on, and reports back
//! (`applied`). Entries that have left the memory are read from disk first (`fetched`).

use crate::raft::Raft;
use crate::types::{Anomaly, Entries, FetchId, LogIndex};

impl Raft {
    /// Hands committed and durable entries to the state machine, at most
    /// [`Config::max_unapplied_bytes`](crate::Config::max_unapplied_bytes) at a time.
    #[inline]
    pub(super) fn apply(&mut self, place: &mut Entries) {
        if !self.out.apply.is_empty() {
            // Entries that a fetch has brought.
            *place = std::mem::take(&mut self.out.apply);
        } else if self.may_apply() && !self.holds_back_entries() {
            self.next_to_apply(place);
        } else if !place.is_empty() {
            *place = Entries::new();
        }
    }

    /// Whether the state machine gets no more entries for now: the next ones are being read from disk, it is taking
    /// over a snapshot, it has as much to apply as it may have, or this server has halted.
    pub(super) fn holds_back_entries(&self) -> bool {
        self.applying.fetch.is_some()
            || self.integrity.is_halted
            || self.restoring.handed_out().is_some()
            || self.applying.bytes() >= self.config.max_unapplied_bytes
    }

    /// Whether there are committed and durable entries that the state machine has not been handed yet.
    pub(super) fn may_apply(&self) -> bool {
        self.log.applying < self.log.commit.min(self.durability.durable())
    }

    #[inline]
    fn next_to_apply(&mut self, place: &mut Entries) {
        let ready = self.log.commit.min(self.durability.durable());
        let first = self.log.applying.next();
        let room = self.config.max_unapplied_bytes - self.applying.bytes();
        if let Some(segment) = self.log.whole_segment(first, ready, room) {
            *place = segment.clone().into();
            return self.counts_as_applying(segment.last_index(), segment.byte_len());
        }
        let entries = self.log.cached(first, ready, room);
        match entries.as_ref().and_then(|entries| Some((entries.last_index()?, entries.byte_len()))) {
            Some((last, bytes)) => self.counts_as_applying(last, bytes),
            None => self.applying.fetch = Some(self.fetch(first, ready, room.min(self.config.max_append_bytes))),
        }
        *place = entries.unwrap_or_default();
    }

    /// Notes that a batch that ends at `last` goes to the state machine.
    #[inline]
    fn counts_as_applying(&mut self, last: LogIndex, bytes: usize) {
        self.log.applying = last;
        self.applying.push(last, bytes);
    }

    pub(super) fn applied(&mut self, index: LogIndex) {
        if index > self.log.applying {
            self.has_output = true;
            return self.reject(self.config.id, Anomaly::Driver);
        }
        if index > self.log.applied {
            // There may be room for more entries now.
            self.has_output |= self.may_apply();
            self.log.applied_to(index);
            if index == self.log.applying {
                self.applying.clear();
            } else {
                self.applying.applied(index);
            }
        }
    }

    /// Takes in entries that were read from disk, for the state machine or for followers.
    ///
    /// Those for the state machine are committed and not applied, so they are neither truncated nor purged meanwhile:
    /// an answer without entries is the driver's fault.
    pub(super) fn fetched(&mut self, id: FetchId, entries: &Entries) {
        if self.applying.fetch != Some(id) {
            return self.fetched_for_follower(id, entries);
        }
        self.applying.fetch = None;
        let ready = self.log.commit.min(self.durability.durable());
        let first_fits = entries.first_index() == Some(self.log.applying.next());
        let Some(last) = entries.last_index().filter(|last| first_fits && *last <= ready && self.is_own(entries))
        else {
            return self.reject(self.config.id, Anomaly::Driver);
        };
        if self.out.apply.is_empty() && !self.integrity.is_halted {
            self.counts_as_applying(last, entries.byte_len());
            self.out.apply = entries.clone();
        }
    }
}
