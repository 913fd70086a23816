//! The running digest of the entries that a replica has applied. No I/O.
//!
//! It is the sum of a hash of each entry after some index, the *origin*. Replicas with one history and one origin have
//! the same sum at each index, however their entries were batched. Sums with different origins are never compared.
//!
//! The origin is 0 in a new cluster. A replica that does not know its earlier entries, because it got a snapshot or ran
//! version 0.1.0, begins at a later one, and then [adopts](Digest::adopt) the older origin of a peer. So neither
//! snapshots nor state machines have to carry the digest.

use std::iter::successors;

use raft_core::{ENTRY_HEADER, Entries, LogId, LogIndex};

/// Most sums in a [`DigestSummary`], so that it fits into a packet.
const MOST_SUMS: usize = 32;

/// A digest at one entry. It is all that a restart needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) origin: LogIndex,
    pub(crate) last: LogId,
    pub(crate) sum: u64,
}

impl Checkpoint {
    /// A digest that begins after this entry.
    pub(crate) fn after(last: LogId) -> Self {
        Checkpoint { origin: last.index, last, sum: 0 }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Digest {
    now: Checkpoint,
    /// The sums at earlier indexes are not known.
    known_from: LogIndex,
    /// The sum at the last index that has so many trailing zeros.
    sums: [u64; 65],
}

/// What a replica tells the others: its sums at its last index, and at those that follow from clearing its lowest bits
/// one by one. Two replicas then have an index in common that is about as far back as one lags behind the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DigestSummary {
    pub(crate) origin: LogIndex,
    /// Index and sum, the newest first.
    pub(crate) sums: Vec<(u64, u64)>,
}

impl DigestSummary {
    pub(crate) fn at(&self, index: u64) -> Option<u64> {
        self.sums.iter().find(|(at, _)| *at == index).map(|(_, sum)| *sum)
    }

    /// The newest index that both have, and what must be added to this sum there to get the `other`.
    fn distance(&self, other: &DigestSummary) -> Option<(LogIndex, u64)> {
        self.sums.iter().find_map(|&(index, sum)| Some((LogIndex(index), other.at(index)?.wrapping_sub(sum))))
    }

    /// The newest index at which the two can be compared, and whether they are equal there.
    pub(crate) fn compare(&self, other: &DigestSummary) -> Option<(LogIndex, bool)> {
        self.distance(other).filter(|_| self.origin == other.origin).map(|(index, distance)| (index, distance == 0))
    }
}

impl Digest {
    pub(crate) fn new(now: Checkpoint) -> Self {
        Digest { now, known_from: now.last.index, sums: [now.sum; 65] }
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
        self.now
    }

    /// Takes in the next entries. Those that it has already, as when a state machine replays its log, are passed over.
    pub(crate) fn add(&mut self, entries: &Entries) {
        for segment in entries.segments().iter().filter(|segment| segment.last_index() > self.known_from) {
            let bytes = segment.bytes();
            let (mut rest, mut index) = (&bytes[..], segment.first_index());
            // An entry begins with its checksum, which covers all of it, and with its length. So no payload is read.
            while let Some(head) = rest.first_chunk().copied().map(u64::from_le_bytes) {
                if index > self.known_from {
                    self.now.sum = self.now.sum.wrapping_add(hash(index, head));
                    self.sums[index.0.trailing_zeros() as usize] = self.now.sum;
                }
                rest = rest.get(ENTRY_HEADER + (head >> 32) as usize..).unwrap_or_default();
                index = index.next();
            }
            self.now.last = LogId::new(segment.last_term(), segment.last_index());
        }
    }

    pub(crate) fn summary(&self) -> DigestSummary {
        let indexes = successors(Some(self.now.last.index.0), |index| Some(index & index.wrapping_sub(1)));
        let known = indexes.take_while(|index| *index >= self.known_from.0.max(1)).take(MOST_SUMS);
        let sums = known.map(|index| (index, self.sums[index.trailing_zeros() as usize])).collect();
        DigestSummary { origin: self.now.origin, sums }
    }

    /// Takes over the origin of a peer if that is older, trusting that both have had one history so far. Returns whether
    /// it did: that needs an index in common.
    pub(crate) fn adopt(&mut self, peer: &DigestSummary) -> bool {
        let Some((_, distance)) = self.summary().distance(peer).filter(|_| peer.origin < self.now.origin) else {
            return false;
        };
        self.now.origin = peer.origin;
        self.sums.iter_mut().chain([&mut self.now.sum]).for_each(|sum| *sum = sum.wrapping_add(distance));
        true
    }
}

/// Spreads each bit over all others, so that differences do not cancel out in a sum. Stored sums and other nodes depend
/// on this function: it must never change.
fn hash(index: LogIndex, head: u64) -> u64 {
    // 2^64 divided by the golden ratio.
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let stir = |number: u64| (number ^ number >> 32).wrapping_mul(ODD);
    stir(stir(head.wrapping_add(index.0.wrapping_mul(ODD))))
}

#[cfg(test)]
pub(crate) mod tests {
    use raft_core::{EntryKind, Segment, Term};

    use super::*;

    /// The entries `from..=to`. The one at `odd` has another command.
    pub(crate) fn entries(from: u64, to: u64, odd: u64) -> Entries {
        let commands: Vec<_> = (from..=to).map(|index| (index + u64::from(index == odd)).to_string()).collect();
        Segment::pack(LogIndex(from), Term(1), EntryKind::Command, &commands).map_or_default(Entries::from)
    }

    /// The digest of [`entries`] after `origin`.
    pub(crate) fn digest(origin: u64, to: u64, odd: u64) -> Digest {
        let mut digest = Digest::new(Checkpoint::after(LogId::new(Term(1), LogIndex(origin))));
        digest.add(&entries(origin + 1, to, odd));
        digest
    }

    #[test]
    fn the_sum_is_fixed() {
        assert_eq!(digest(0, 100, 0).checkpoint().sum, 0x0ac7_49b4_5b84_c497);
    }

    #[test]
    fn neither_batches_nor_a_replay_change_it() {
        let whole = digest(0, 100, 0).summary();
        for cut in 1..100 {
            let mut running = digest(0, cut, 0);
            let mut restarted = Digest::new(running.checkpoint());
            running.add(&entries(cut + 1, 100, 0));
            assert_eq!(running.summary(), whole);
            [(1, 30), (31, 100)].into_iter().for_each(|(from, to)| restarted.add(&entries(from, to, 0)));
            assert_eq!(restarted.checkpoint(), running.checkpoint());
            assert!(whole.sums.starts_with(&restarted.summary().sums), "{cut}");
        }
    }

    #[test]
    fn replicas_are_compared_at_an_index_that_both_have_passed() {
        let compare = |to, odd| digest(0, 1003, 0).summary().compare(&digest(0, to, odd).summary());
        assert_eq!(compare(1003, 0), Some((LogIndex(1003), true)));
        assert_eq!(compare(1003, 1003), Some((LogIndex(1003), false)));
        assert_eq!(compare(1006, 3), Some((LogIndex(1000), false)));
        assert_eq!(compare(900, 897), Some((LogIndex(896), true)));
    }

    #[test]
    fn another_origin_is_not_compared_until_the_older_one_is_adopted() {
        let (mut old, mut young) = (digest(0, 70, 0), digest(66, 69, 0));
        assert_eq!(old.summary().compare(&young.summary()), None);
        assert!(!young.adopt(&digest(0, 65, 0).summary()), "no index in common");
        assert!(!old.adopt(&young.summary()) && young.adopt(&old.summary()));
        young.add(&entries(70, 70, 0));
        assert_eq!(young.checkpoint(), old.checkpoint());
        assert_eq!(young.summary().compare(&digest(0, 70, 5).summary()), Some((LogIndex(70), false)));
    }
}
