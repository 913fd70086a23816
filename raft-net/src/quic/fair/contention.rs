//! Whether several groups use a shared resource.

use std::time::{Duration, Instant};

use raft_core::GroupId;

/// A group counts as a user for so long after its last use.
const REMEMBERED: Duration = Duration::from_secs(10);

/// Tells whether more than one group has used a resource in the last 10 s. A lone group needs no limit on its share.
#[derive(Debug, Default)]
pub struct Contention {
    last: Option<GroupId>,
    /// When one group last followed another.
    switched_at: Option<Instant>,
}

impl Contention {
    /// Notes a use by `group`. Reads the clock only if the use before was another group's.
    pub fn note(&mut self, group: GroupId) {
        if self.last.replace(group).is_some_and(|last| last != group) {
            self.switched_at = Some(Instant::now());
        }
    }

    /// Whether the resource counts as shared at `now`.
    pub fn is_contended(&self, now: Instant) -> bool {
        self.switched_at.is_some_and(|at| now.saturating_duration_since(at) < REMEMBERED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contention_begins_with_a_second_group_and_ends_when_one_is_left() {
        let mut contention = Contention::default();
        let begin = Instant::now();
        contention.note(GroupId(1));
        contention.note(GroupId(1));
        assert!(!contention.is_contended(begin));
        contention.note(GroupId(2));
        let end = Instant::now() + REMEMBERED;
        contention.note(GroupId(2));
        assert!(contention.is_contended(begin));
        assert!(!contention.is_contended(end));
    }
}
