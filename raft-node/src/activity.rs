//! Whether a node has work for clients, in any of its groups. While it has none, followers that lack many entries get
//! them at full speed: the throttle would protect nobody.
//!
//! The [`Pace`] of snapshots hears of the same work, and keeps its own time: it runs on other threads, and goes on while
//! no group has a turn.

use std::time::Duration;

use raft_core::{Envelope, Instant, Message, Write};

use crate::applier::Job;
use crate::pace::Pace;

/// Time without work after which a node is idle.
///
/// The first request after that waits behind the entries in flight, for 10 ms on a link of 200 Mbit/s. Clients that come
/// once a second are spared that.
const IDLE_AFTER: Duration = Duration::from_secs(2);

/// Watches the outputs of all groups for signs of clients. It reads no clock: work is dated by the next look.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// There was work since the last look.
    seen: bool,
    /// The last look that found work; at first the start of the node, whose clients have yet to find it.
    at: Instant,
}

impl Activity {
    /// Entries count, also in groups that other nodes lead: their clients use this node's link and disk, too.
    pub(crate) fn writes(&mut self, write: &Write) {
        self.seen |= !write.entries.is_empty();
    }

    /// Reads that are answered here count.
    pub(crate) fn applies(&mut self, job: &Job) {
        self.seen |= matches!(job, Job::Query(_));
    }

    /// Reads that followers answer count, if they have to ask this node first.
    pub(crate) fn sends(&mut self, messages: &[Envelope]) {
        self.seen |= messages.iter().any(|message| matches!(message.body, Message::ReadIndexReply(_)));
    }

    /// Dates the work since the last look, and tells the `pace` of it.
    pub(crate) fn look(&mut self, now: Instant, pace: &Pace) {
        if std::mem::take(&mut self.seen) {
            self.at = now;
            pace.serves();
        }
    }

    /// Whether no look has found work for [`IDLE_AFTER`].
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        now.since(self.at) >= IDLE_AFTER
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Entries, EntryKind, Heartbeat, LogIndex, NodeId, ReadIndexReply, Segment, Term, WriteSeq};

    use super::*;
    use crate::pace::Lane;

    fn write(entries: Entries) -> Write {
        Write { seq: WriteSeq(1), hard_state: None, log_start: None, truncate_from: None, entries }
    }

    fn message(body: Message) -> [Envelope; 1] {
        [Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), body }]
    }

    /// Whether a node that was idle is not any more after `output`, and is again after a while.
    fn counts(output: impl FnOnce(&mut Activity)) -> bool {
        let (mut activity, now) = (Activity::default(), Instant(0) + IDLE_AFTER);
        let pace = Pace::new();
        let begun = std::time::Instant::now();
        while !pace.is_alone() {
            assert!(begun.elapsed() < Duration::from_mins(1), "there are no clients");
            std::thread::sleep(pace.rest(Lane::Link, 1 << 20));
        }
        assert!(!activity.is_idle(Instant(0)) && activity.is_idle(now));
        output(&mut activity);
        activity.look(now, &pace);
        let is_busy = !activity.is_idle(now);
        assert_eq!([pace.is_alone(), activity.is_idle(now + IDLE_AFTER / 2)], [!is_busy; 2]);
        activity.look(now + IDLE_AFTER, &pace);
        assert!(activity.is_idle(now + IDLE_AFTER));
        is_busy
    }

    #[test]
    fn writes_and_reads_are_work() {
        let entry = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &["x"]).unwrap();
        assert!(counts(|activity| activity.writes(&write(entry.into()))));
        assert!(counts(|activity| activity.applies(&Job::Query(Vec::new()))));
        let reply = Message::ReadIndexReply(ReadIndexReply { id: 1, index: LogIndex(1) });
        assert!(counts(|activity| activity.sends(&message(reply))));
    }

    #[test]
    fn heartbeats_and_compactions_are_not() {
        let beat = Heartbeat { epoch: 1, commit: LogIndex(1), round: Some(1), needed_after: LogIndex(1) };
        assert!(!counts(|activity| activity.sends(&message(Message::Heartbeat(beat)))));
        assert!(!counts(|activity| activity.writes(&write(Entries::new()))));
    }
}
