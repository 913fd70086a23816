//! An ordered map by shard id whose clones share their memory.
//!
//! A node publishes a clone of the map after each change, and its tasks compare that with the clone before. Here a clone
//! costs O(1), a change copies at most eight branches, and a comparison skips all that two clones share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{fmt, mem, slice};

use raft_node_api::ShardId;

const DIGIT_BITS: u32 = 4;
const FANOUT: usize = 1 << DIGIT_BITS;

/// A trie over the hexadecimal digits of the ids, the highest first. A value should be cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Trie<V: Eq> {
    root: Node<V>,
    len: usize,
}

/// Invariant: a branch has at least two ids below it. So the shape depends only on the ids, and equal maps are equal tries.
#[derive(Clone, Default, PartialEq, Eq)]
enum Node<V: Eq> {
    #[default]
    Empty,
    Leaf(ShardId, V),
    /// An `Arc` is equal to its clone without a look at the children.
    Branch(Arc<[Node<V>; FANOUT]>),
}

/// The child that has `shard`, in a branch at this `depth`. Two ids differ in one of their eight digits.
fn digit(shard: ShardId, depth: u32) -> usize {
    (shard.0 >> (u32::BITS - DIGIT_BITS * (depth + 1))) as usize % FANOUT
}

impl<V: Clone + Eq> Node<V> {
    fn insert(&mut self, depth: u32, shard: ShardId, value: V) -> Option<V> {
        match self {
            Node::Empty => {
                *self = Node::Leaf(shard, value);
                None
            }
            Node::Leaf(present, old) if *present == shard => Some(mem::replace(old, value)),
            Node::Leaf(present, _) => {
                let place = digit(*present, depth);
                let mut children: [Node<V>; FANOUT] = Default::default();
                children[place] = mem::take(self);
                *self = Node::Branch(Arc::new(children));
                self.insert(depth, shard, value)
            }
            Node::Branch(children) => Arc::make_mut(children)[digit(shard, depth)].insert(depth + 1, shard, value),
        }
    }

    /// Removes a `shard` that is below this node.
    fn remove(&mut self, depth: u32, shard: ShardId) {
        let Node::Branch(children) = self else {
            *self = Node::Empty;
            return;
        };
        let children = Arc::make_mut(children);
        children[digit(shard, depth)].remove(depth + 1, shard);
        let mut left = children.iter_mut().filter(|child| !matches!(child, Node::Empty));
        if let (Some(only @ Node::Leaf(..)), None) = (left.next(), left.next()) {
            *self = mem::take(only);
        }
    }

    /// Adds the ids whose values differ from those below the `other` node.
    fn add_differences(&self, other: &Self, differences: &mut BTreeSet<ShardId>) {
        match (self, other) {
            (Node::Branch(own), Node::Branch(others)) if Arc::ptr_eq(own, others) => {}
            (Node::Branch(own), Node::Branch(others)) => {
                own.iter().zip(others.iter()).for_each(|(own, other)| own.add_differences(other, differences));
            }
            _ if self == other => {}
            // One side has at most one id, so all but one of the ids differ.
            _ => {
                let [own, others] = [self, other].map(|node| Iter::below(node).collect::<BTreeMap<_, _>>());
                differences
                    .extend(own.keys().chain(others.keys()).filter(|id| own.get(*id) != others.get(*id)).copied());
            }
        }
    }
}

impl<V: Clone + Eq> Trie<V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "as in the standard collections")]
    pub(crate) fn get(&self, shard: &ShardId) -> Option<&V> {
        let mut node = &self.root;
        let mut depth = 0;
        loop {
            match node {
                Node::Empty => return None,
                Node::Leaf(present, value) => return (present == shard).then_some(value),
                Node::Branch(children) => node = &children[digit(*shard, depth)],
            }
            depth += 1;
        }
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "as in the standard collections")]
    pub(crate) fn contains_key(&self, shard: &ShardId) -> bool {
        self.get(shard).is_some()
    }

    /// Returns the value that was replaced.
    pub(crate) fn insert(&mut self, shard: ShardId, value: V) -> Option<V> {
        let old = self.root.insert(0, shard, value);
        self.len += usize::from(old.is_none());
        old
    }

    pub(crate) fn remove(&mut self, shard: ShardId) -> Option<V> {
        let old = self.get(&shard)?.clone();
        self.root.remove(0, shard);
        self.len -= 1;
        Some(old)
    }

    /// In the order of the ids.
    pub(crate) fn iter(&self) -> Iter<'_, V> {
        Iter::below(&self.root)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &ShardId> {
        self.iter().map(|(shard, _)| shard)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The ids that only one of the two has, or whose values differ. If one was cloned from the other, the cost depends only
    /// on the number of changes since.
    pub(crate) fn differences(&self, other: &Self) -> BTreeSet<ShardId> {
        let mut differences = BTreeSet::new();
        self.root.add_differences(&other.root, &mut differences);
        differences
    }
}

pub(crate) struct Iter<'a, V: Eq> {
    /// For each branch on the way to the next id, the children that are yet to be visited.
    path: Vec<slice::Iter<'a, Node<V>>>,
}

impl<'a, V: Eq> Iter<'a, V> {
    fn below(node: &'a Node<V>) -> Self {
        Iter { path: vec![slice::from_ref(node).iter()] }
    }
}

impl<'a, V: Eq> Iterator for Iter<'a, V> {
    type Item = (&'a ShardId, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.path.last_mut()?.next() {
                None => drop(self.path.pop()),
                Some(Node::Empty) => {}
                Some(Node::Leaf(shard, value)) => return Some((shard, value)),
                Some(Node::Branch(children)) => self.path.push(children.iter()),
            }
        }
    }
}

impl<V: Eq> Default for Trie<V> {
    fn default() -> Self {
        Trie { root: Node::Empty, len: 0 }
    }
}

impl<V: Clone + Eq + fmt::Debug> fmt::Debug for Trie<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn it_behaves_as_an_ordered_map_and_its_clones_stay_as_they_were() {
        // Ids that differ in their lowest digits, in their highest, and in both.
        for mask in [0x3f, 0xf300_0000, 0xc001_0013] {
            let mut random = StdRng::seed_from_u64(mask.into());
            let (mut trie, mut model) = (Trie::default(), BTreeMap::new());
            for _ in 0..300 {
                let (old_trie, old_model) = (trie.clone(), model.clone());
                for _ in 0..random.random_range(0..6) {
                    let shard = ShardId(random.random::<u32>() & mask);
                    match random.random_range(0..4u8) {
                        0 | 1 => assert_eq!(trie.remove(shard), model.remove(&shard)),
                        value => assert_eq!(trie.insert(shard, value), model.insert(shard, value)),
                    }
                    assert_eq!((trie.get(&shard), trie.len()), (model.get(&shard), model.len()));
                }
                assert!(trie.iter().eq(&model) && old_trie.iter().eq(&old_model));
                let ids = model.keys().chain(old_model.keys()).copied();
                let differences: BTreeSet<_> = ids.filter(|id| model.get(id) != old_model.get(id)).collect();
                assert_eq!(trie.differences(&old_trie), differences);
                assert_eq!(trie == old_trie, differences.is_empty());

                let mut rebuilt = Trie::default();
                model.iter().for_each(|(shard, value)| _ = rebuilt.insert(*shard, *value));
                assert_eq!(trie, rebuilt);
            }
        }
    }

    thread_local! {
        static TOUCHED: Cell<usize> = const { Cell::new(0) };
    }

    /// Counts how often such values are cloned or compared.
    #[derive(Debug, Eq)]
    struct Counted(u8);

    impl Clone for Counted {
        fn clone(&self) -> Self {
            TOUCHED.update(|count| count + 1);
            Counted(self.0)
        }
    }

    impl PartialEq for Counted {
        fn eq(&self, other: &Self) -> bool {
            TOUCHED.update(|count| count + 1);
            self.0 == other.0
        }
    }

    #[test]
    fn a_clone_a_change_and_a_comparison_touch_only_the_neighbours_of_the_change() {
        let mut trie = Trie::default();
        (0..10_000).for_each(|shard| _ = trie.insert(ShardId(shard), Counted(0)));
        TOUCHED.set(0);
        let before = trie.clone();
        assert_eq!(trie, before);
        trie.insert(ShardId(9_999), Counted(1));
        assert_ne!(trie, before);
        assert_eq!(trie.differences(&before), [ShardId(9_999)].into());
        assert!(TOUCHED.get() <= 4 * FANOUT, "{}", TOUCHED.get());
    }
}
