//! What the turns of many groups have for other threads: writes, jobs for state machines, and callers to wake.
//!
//! A thread that is woken for each group preempts the loop each time if processors are scarce, and sleeps again after
//! microseconds. So while many groups get a turn in a row, each thread is woken once for all of them.

use std::mem;

use raft_core::Write;

use crate::base::requests::request::Life;
use crate::workers::pool::JobBatch;
use crate::workers::writer::{Order, Scribe, Writes};

/// With fewer groups in a round, everything leaves at once.
const MANY_GROUPS: usize = 8;
/// Bytes of entries that are worth a sync of their own.
const ENOUGH_BYTES: usize = 256 << 10;

/// What has become of a write that the loop has handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// The loop will hear through its inbox that it is durable, or that it has failed.
    Pending,
    /// It is durable already. The inbox is not told: that would wake the loop while it runs, and on a runtime with
    /// several threads another thread with it.
    Durable,
    /// The writer is gone, or this write or an earlier one has failed: the node stops.
    Lost,
}

/// Takes all writes of the loop. Collects from [`open`](Self::open) until [`close`](Self::close).
///
/// Invariant: it is closed, and so empty, whenever the loop waits, yields, takes something in, or ends a group. Nothing
/// can then overtake what is in it.
pub(crate) struct Outbox {
    scribe: Scribe,
    writes: Writes,
    /// Of the entries in `writes`.
    bytes: usize,
    /// `Some` while it is open.
    batch: Option<JobBatch>,
}

impl Outbox {
    pub(crate) fn new(scribe: Scribe) -> Self {
        Outbox { scribe, writes: Writes::new(), bytes: 0, batch: None }
    }

    /// Collects from now on, if the `groups` that get a turn in this round are many.
    pub(crate) fn open(&mut self, groups: usize) {
        if groups >= MANY_GROUPS {
            self.batch.get_or_insert_with(JobBatch::new);
        }
    }

    /// Takes a write. Only one for the writer's thread waits here, and only while the outbox is open.
    pub(crate) fn write(&mut self, life: Life, write: Write) -> Taken {
        if let Scribe::Loop(write_at_once) = &mut self.scribe {
            return if write_at_once(life.group, write) { Taken::Durable } else { Taken::Lost };
        }
        self.bytes += write.entries.byte_len();
        self.writes.push((life, write));
        if self.batch.is_some() || self.send_writes() { Taken::Pending } else { Taken::Lost }
    }

    /// Returns `false` if there are some, and the writer is gone.
    fn send_writes(&mut self) -> bool {
        let Scribe::Thread(writer) = &self.scribe else { return true };
        self.bytes = 0;
        self.writes.is_empty() || writer.send(Order::Write(mem::take(&mut self.writes))).is_ok()
    }

    /// Where jobs and callers wait; `None` if they do not.
    pub(crate) fn batch(&mut self) -> Option<&mut JobBatch> {
        self.batch.as_mut()
    }

    /// Whether the disk should not wait for more.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= ENOUGH_BYTES
    }

    /// Sends everything, first to the disk. The error is the name of a thread that is gone.
    pub(crate) fn close(&mut self) -> Result<(), &'static str> {
        let Some(batch) = self.batch.take() else { return Ok(()) };
        let written = self.send_writes().then_some(()).ok_or("writer");
        written.and(batch.send().then_some(()).ok_or("applier"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use raft_core::GroupId;

    use super::*;
    use crate::workers::writer::tests::write_of;

    /// Hands over a write in a round of so many `groups`.
    fn write(outbox: &mut Outbox, groups: usize, seq: u64) -> Taken {
        let (life, write) = write_of(GroupId::FIRST, seq);
        outbox.open(groups);
        outbox.write(life, write)
    }

    #[test]
    fn the_writes_of_many_groups_leave_together_and_in_order() {
        let (writer, orders) = channel();
        let sent = || match orders.try_recv() {
            Ok(Order::Write(writes)) => Some(writes.iter().map(|(_, write)| write.seq.0).collect::<Vec<_>>()),
            _ => None,
        };
        let outbox = &mut Outbox::new(Scribe::Thread(writer));
        assert_eq!((write(outbox, MANY_GROUPS - 1, 1), sent()), (Taken::Pending, Some(vec![1])));
        assert_eq!((write(outbox, MANY_GROUPS, 2), sent()), (Taken::Pending, None));
        assert_eq!((write(outbox, 1, 3), sent()), (Taken::Pending, None), "nothing overtakes what it holds");
        assert_eq!((outbox.close(), sent()), (Ok(()), Some(vec![2, 3])));
        assert_eq!((write(outbox, 1, 4), sent()), (Taken::Pending, Some(vec![4])));
        outbox.open(MANY_GROUPS);
        assert_eq!((outbox.close(), sent()), (Ok(()), None), "heartbeats do not wake the writer");
    }

    #[test]
    fn what_the_loop_writes_by_itself_never_waits() {
        let outbox = &mut Outbox::new(Scribe::Loop(Box::new(|_, write| write.seq.0 == 1)));
        assert_eq!([1, 2].map(|seq| write(outbox, MANY_GROUPS, seq)), [Taken::Durable, Taken::Lost]);
        assert_eq!(outbox.close(), Ok(()));
    }

    #[test]
    fn it_says_when_it_is_full_and_when_the_writer_is_gone() {
        let outbox = &mut Outbox::new(Scribe::Thread(channel().0));
        assert_eq!(write(outbox, 1, 1), Taken::Lost);
        let fit = ENOUGH_BYTES.div_ceil(write_of(GroupId::FIRST, 1).1.entries.byte_len()) as u64;
        let fills = |seq: &u64| write(outbox, MANY_GROUPS, *seq) == Taken::Pending && outbox.is_full();
        assert_eq!((1..=fit).find(fills), Some(fit));
        assert_eq!((outbox.close(), outbox.is_full()), (Err("writer"), false));
    }
}
