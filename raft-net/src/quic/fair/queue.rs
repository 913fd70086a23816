//! The order in which the messages of several groups leave.

use std::collections::BTreeMap;
use std::time::Instant;

use foldhash::HashMap;
use raft_core::GroupId;

use super::Contention;

/// Bytes that each group may send in one round.
const ROUND_BYTES: u64 = 64 << 10;

/// A queue in which groups get equal shares of bytes (self-clocked fair queueing). Each group's messages stay in order.
///
/// Messages are collected in *rounds* of type `R`, so the small messages of many groups share one buffer. A group has
/// 64 KiB in each round, and a message belongs to the round in which its last byte falls. So a small message of a group
/// with nothing queued leaves next, however much the others have queued, and a large message waits until each other group
/// has had the chance to send as much.
#[derive(Debug, Default)]
pub struct FairQueue<R> {
    /// The number of the current round, which is the one that was taken last.
    number: u64,
    /// What was added to the current round since it was taken. It keeps its memory.
    current: R,
    has_current: bool,
    later: BTreeMap<u64, R>,
    /// Where the last message of each group ends, in bytes from the beginning of round 0. A group that is missing here has
    /// nothing queued, and begins with the current round.
    ends: HashMap<GroupId, u64>,
    contention: Contention,
}

impl<R: Default> FairQueue<R> {
    /// Returns the round to which the caller must add a message of about so many `bytes`.
    pub fn push(&mut self, group: GroupId, bytes: usize) -> &mut R {
        self.contention.note(group);
        let end = self.ends.entry(group).or_insert(self.number * ROUND_BYTES);
        *end += bytes as u64;
        let number = *end / ROUND_BYTES;
        if number > self.number {
            return self.later.entry(number).or_default();
        }
        self.has_current = true;
        &mut self.current
    }

    /// Returns the round that leaves next, which the caller must empty. `None` if nothing is queued.
    pub fn take(&mut self) -> Option<&mut R> {
        if !std::mem::take(&mut self.has_current) {
            let Some((number, round)) = self.later.pop_first() else {
                self.ends.clear();
                return None;
            };
            self.number = number;
            self.current = round;
            self.ends.retain(|_, end| *end > number * ROUND_BYTES);
        }
        Some(&mut self.current)
    }

    /// Whether nothing is queued.
    pub fn is_empty(&self) -> bool {
        !self.has_current && self.later.is_empty()
    }

    /// Whether `group` has queued more than its share of the current round.
    pub fn has_backlog(&self, group: GroupId) -> bool {
        self.ends.get(&group).is_some_and(|end| end / ROUND_BYTES > self.number)
    }

    /// Whether several groups have used the queue lately: see [`Contention`].
    pub fn is_contended(&self) -> bool {
        self.contention.is_contended(Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BUSY: GroupId = GroupId(1);
    const QUIET: GroupId = GroupId(2);
    const LARGE: usize = 1 << 20;

    type Queue = FairQueue<Vec<(GroupId, usize)>>;

    fn push(queue: &mut Queue, group: GroupId, bytes: usize, name: usize) {
        queue.push(group, bytes).push((group, name));
    }

    fn take(queue: &mut Queue) -> Vec<(GroupId, usize)> {
        queue.take().map_or_default(std::mem::take)
    }

    #[test]
    fn a_small_message_overtakes_the_backlog_of_another_group_but_not_that_of_its_own() {
        let mut queue = Queue::default();
        (0..3).for_each(|name| push(&mut queue, BUSY, LARGE, name));
        assert_eq!(take(&mut queue), [(BUSY, 0)]);
        push(&mut queue, BUSY, 1, 3);
        push(&mut queue, QUIET, 100, 0);
        assert!(queue.has_backlog(BUSY) && !queue.has_backlog(QUIET));
        assert_eq!(take(&mut queue), [(QUIET, 0)]);
        assert_eq!(take(&mut queue), [(BUSY, 1)]);
        assert_eq!(take(&mut queue), [(BUSY, 2), (BUSY, 3)]);
        assert!(queue.is_empty() && queue.take().is_none() && queue.ends.is_empty());
    }

    #[test]
    fn small_messages_of_many_groups_leave_together() {
        let mut queue = Queue::default();
        (0..1000).for_each(|group| push(&mut queue, GroupId(group), 300, 0));
        assert_eq!(take(&mut queue).len(), 1000);
    }

    #[test]
    fn a_large_message_waits_only_until_another_group_has_sent_as_much() {
        let mut queue = Queue::default();
        push(&mut queue, BUSY, LARGE, 0);
        let overtakes = |name: &usize| {
            push(&mut queue, QUIET, 1024, *name);
            !take(&mut queue).contains(&(BUSY, 0))
        };
        assert_eq!((0..10_000).take_while(overtakes).count(), LARGE / 1024 - 1);
    }

    proptest! {
        #[test]
        fn each_group_gets_all_its_messages_back_in_order(
            steps in prop::collection::vec((0..4u64, 0..200_000usize, 0..3usize), 0..100),
        ) {
            let mut queue = Queue::default();
            let mut pushed = Vec::new();
            let mut taken = Vec::new();
            for (name, (group, bytes, takes)) in steps.into_iter().enumerate() {
                push(&mut queue, GroupId(group), bytes, name);
                pushed.push((GroupId(group), name));
                (0..takes).for_each(|_| taken.extend(take(&mut queue)));
            }
            while !queue.is_empty() {
                taken.extend(take(&mut queue));
            }
            pushed.sort_by_key(|(group, _)| *group);
            taken.sort_by_key(|(group, _)| *group);
            prop_assert_eq!(taken, pushed);
        }
    }
}
