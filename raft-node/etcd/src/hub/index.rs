//! Watchers by their keys, so that a change costs nothing for the watchers that it does not concern.

use std::collections::HashMap;

use bytes::Bytes;
use raft_node_kv::commands::KeyRange;
use rb_interval_map::{Interval, IntervalMap};

use super::WatcherId;

/// The watchers of the same keys. It is never empty.
pub(super) type Group<W> = HashMap<WatcherId, W>;

pub(super) struct Index<W> {
    of_key: HashMap<Bytes, Group<W>>,
    of_range: IntervalMap<Edge, Group<W>>,
}

/// A place between two keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    Beside(Bytes, Side),
    End,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Before,
    After,
}

/// The interval of a range that is more than one key. Returns `None` if the range is empty.
fn interval_of(keys: &KeyRange) -> Option<Interval<Edge>> {
    let start = Edge::Beside(keys.start.clone(), Side::Before);
    let end = if keys.bound().is_some() { Edge::Beside(keys.end.clone(), Side::Before) } else { Edge::End };
    (start < end).then(|| Interval::new(start, end))
}

impl<W> Default for Index<W> {
    fn default() -> Self {
        Index { of_key: HashMap::new(), of_range: IntervalMap::new() }
    }
}

impl<W> Index<W> {
    pub(super) fn is_empty(&self) -> bool {
        self.of_key.is_empty() && self.of_range.is_empty()
    }

    /// A watcher of an empty range is not kept, since no change concerns it.
    pub(super) fn insert(&mut self, keys: &KeyRange, token: WatcherId, watcher: W) {
        if keys.is_one() {
            self.of_key.entry(keys.start.clone()).or_default().insert(token, watcher);
        } else if let Some(interval) = interval_of(keys) {
            self.of_range.entry(interval).or_insert(Group::new()).insert(token, watcher);
        }
    }

    pub(super) fn remove(&mut self, keys: &KeyRange, token: WatcherId) {
        let empties = |group: &mut Group<W>| group.remove(&token).is_some() && group.is_empty();
        if keys.is_one() {
            if self.of_key.get_mut(&keys.start).is_some_and(empties) {
                self.of_key.remove(&keys.start);
            }
        } else if let Some(interval) = interval_of(keys)
            && self.of_range.get_mut(&interval).is_some_and(empties)
        {
            self.of_range.remove(&interval);
        }
    }

    /// Each group that watches any of these keys, once. The keys must ascend.
    pub(super) fn concerned<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) -> Vec<&Group<W>> {
        let mut groups = Vec::new();
        let mut previous: Option<Interval<Edge>> = None;
        for key in keys {
            groups.extend(self.of_key.get(key));
            if self.of_range.is_empty() {
                continue;
            }
            let point = Interval::new(Edge::Beside(key.clone(), Side::Before), Edge::Beside(key.clone(), Side::After));
            for (range, group) in self.of_range.find_all_overlap(&point) {
                // A range that has any earlier key also has the previous one.
                if previous.as_ref().is_none_or(|previous| !range.overlaps(previous)) {
                    groups.push(group);
                }
            }
            previous = Some(point);
        }
        groups
    }

    pub(super) fn into_watchers(self) -> impl Iterator<Item = (WatcherId, W)> {
        let of_range = self.of_range.into_iter().map(|(_, group)| group);
        self.of_key.into_values().chain(of_range).flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(0..4u8, 0..4).prop_map(Bytes::from)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn it_finds_just_the_watchers_that_a_change_concerns(
            steps in prop::collection::vec((0..100u64, key(), key(), prop::collection::btree_set(key(), 1..4)), 0..300)
        ) {
            let mut index = Index::default();
            let mut model = BTreeMap::<WatcherId, KeyRange>::new();
            for (token, start, end, changed) in steps {
                let keys = KeyRange { start, end };
                if let Some(keys) = model.remove(&token) {
                    index.remove(&keys, token);
                } else {
                    index.insert(&keys, token, token);
                    model.extend((!keys.is_empty()).then_some((token, keys)));
                }
                let mut found: Vec<_> = index.concerned(&changed).into_iter().flat_map(Group::values).collect();
                found.sort_unstable();
                let concerned = model.iter().filter(|(_, keys)| changed.iter().any(|key| keys.contains(key)));
                prop_assert_eq!(found, concerned.map(|(token, _)| token).collect::<Vec<_>>());
                prop_assert_eq!(index.is_empty(), model.is_empty());
            }
            let mut left: Vec<_> = index.into_watchers().map(|(token, _)| token).collect();
            left.sort_unstable();
            prop_assert_eq!(left, model.into_keys().collect::<Vec<_>>());
        }
    }
}
