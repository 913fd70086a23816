//! The replies that are kept for one session.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize, Serializer};

/// Room for so many replies is never given back: it would soon be needed again.
const LITTLE: usize = 4;

/// Replies by serial number. Encoded as a map.
///
/// Nearly always the next command has the highest number, and the lowest are forgotten: so this is a queue, not a tree.
/// Commands in another order cost a binary search, and up to half of the replies are moved.
///
/// Invariant: the serial numbers ascend strictly.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "BTreeMap<u64, R>")]
pub(super) struct Kept<R>(VecDeque<(u64, R)>);

impl<R> Kept<R> {
    pub(super) fn new() -> Self {
        Kept(VecDeque::new())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn highest_serial(&self) -> Option<u64> {
        self.0.back().map(|(serial, _)| *serial)
    }

    pub(super) fn get(&self, serial: u64) -> Option<&R> {
        self.find(serial).ok().map(|at| &self.0[at].1)
    }

    /// Keeps a reply, in place of one with the same number.
    pub(super) fn insert(&mut self, serial: u64, reply: R) {
        match self.find(serial) {
            Ok(at) => self.0[at].1 = reply,
            Err(at) if at == self.0.len() => self.0.push_back((serial, reply)),
            Err(at) => self.0.insert(at, (serial, reply)),
        }
    }

    /// Forgets the replies with lower numbers than `serial`.
    pub(super) fn forget_below(&mut self, serial: u64) {
        while self.0.front().is_some_and(|(first, _)| *first < serial) {
            self.0.pop_front();
        }
        // Otherwise each of thousands of sessions would keep the room for its largest burst.
        let needed = self.0.len().max(LITTLE);
        if self.0.capacity() > 4 * needed {
            self.0.shrink_to(2 * needed);
        }
    }

    /// Where the reply with this number is, or else where it belongs.
    fn find(&self, serial: u64) -> Result<usize, usize> {
        if self.0.back().is_none_or(|(last, _)| *last < serial) {
            return Err(self.0.len());
        }
        self.0.binary_search_by_key(&serial, |(serial, _)| *serial)
    }
}

impl<R> From<BTreeMap<u64, R>> for Kept<R> {
    fn from(replies: BTreeMap<u64, R>) -> Self {
        Kept(replies.into_iter().collect())
    }
}

impl<R: Serialize> Serialize for Kept<R> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().map(|(serial, reply)| (serial, reply)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        /// Snapshots and stores hold the bytes of a `BTreeMap`, and nodes of both versions must come to the same verdicts.
        #[test]
        fn it_behaves_and_is_encoded_like_a_map(
            steps in proptest::collection::vec((0..8u8, 0..200u64, 0..1000u32), 0..300),
        ) {
            let (mut kept, mut map) = (Kept::new(), BTreeMap::new());
            for (step, serial, reply) in steps {
                if step == 0 {
                    kept.forget_below(serial);
                    map = map.split_off(&serial);
                } else {
                    assert_eq!(kept.get(serial), map.get(&serial));
                    kept.insert(serial, reply);
                    map.insert(serial, reply);
                }
                assert_eq!(kept.len(), map.len());
                assert_eq!(postcard::to_vec(&kept).unwrap(), postcard::to_vec(&map).unwrap());
            }
            assert_eq!(postcard::from_bytes(&postcard::to_vec(&map).unwrap()), Ok(kept));
        }
    }

    #[test]
    fn bytes_in_another_order_do_not_break_the_invariant() {
        let bytes = postcard::to_vec(&vec![(9u64, 1u8), (2, 2), (9, 3)]).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(Kept([(2, 2u8), (9, 3)].into())));
    }

    #[test]
    fn the_room_for_a_burst_is_given_back() {
        let mut kept = Kept::new();
        (0..1000).for_each(|serial| kept.insert(serial, ()));
        kept.forget_below(999);
        assert!(kept.len() == 1 && kept.0.capacity() <= 4 * LITTLE, "{}", kept.0.capacity());
    }
}
