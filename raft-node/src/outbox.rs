//! What the turns of many groups have for other threads: writes, jobs for state machines, and callers to wake.
//!
//! A thread that is woken for each group preempts the loop each time if processors are scarce, and sleeps again after
//! microseconds. So while many groups get a turn in a row, each thread is woken once for all of them.

use std::mem;
use std::sync::mpsc::Sender;

use raft_core::Write;

use crate::inbox::Life;
use crate::pool::Batch;
use crate::writer::Order;

/// With fewer groups in a round, everything leaves at once.
const MANY_GROUPS: usize = 8;
/// Bytes of entries that are worth a sync of their own.
const ENOUGH_BYTES: usize = 256 << 10;

/// Collects from [`open`](Self::open) until [`close`](Self::close).
///
/// Invariant: it is closed, and so empty, whenever the loop waits, yields, takes something in, or ends a group. Nothing
/// can then overtake what is in it.
pub(crate) struct Outbox {
    /// `None` if the loop writes by itself.
    writer: Option<Sender<Order>>,
    writes: Vec<(Life, Write)>,
    /// Of the entries in `writes`.
    bytes: usize,
    /// `Some` while it is open.
    batch: Option<Batch>,
}

impl Outbox {
    pub(crate) fn new(writer: Option<Sender<Order>>) -> Self {
        Outbox { writer, writes: Vec::new(), bytes: 0, batch: None }
    }

    /// Collects from now on, if the `groups` that get a turn in this round are many.
    pub(crate) fn open(&mut self, groups: usize) {
        if groups >= MANY_GROUPS {
            self.batch.get_or_insert_with(Batch::new);
        }
    }

    /// Takes a write, or returns it if it is to go at once.
    pub(crate) fn write(&mut self, life: Life, write: Write) -> Option<Write> {
        if self.batch.is_none() || self.writer.is_none() {
            return Some(write);
        }
        self.bytes += write.entries.byte_len();
        self.writes.push((life, write));
        None
    }

    /// Where jobs and callers wait; `None` if they do not.
    pub(crate) fn batch(&mut self) -> Option<&mut Batch> {
        self.batch.as_mut()
    }

    /// Whether the disk should not wait for more.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= ENOUGH_BYTES
    }

    /// Sends everything, first to the disk. The error is the name of a thread that is gone.
    pub(crate) fn close(&mut self) -> Result<(), &'static str> {
        let Some(batch) = self.batch.take() else { return Ok(()) };
        self.bytes = 0;
        let writer = self.writer.as_ref().filter(|_| !self.writes.is_empty());
        let written =
            writer.map_or(Ok(()), |writer| writer.send(Order::Writes(mem::take(&mut self.writes))).or(Err("writer")));
        written.and(batch.send().then_some(()).ok_or("applier"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use raft_core::GroupId;

    use super::*;
    use crate::writer::tests::write_of;

    /// Whether the outbox takes a write in a round of so many `groups`.
    fn takes(outbox: &mut Outbox, groups: usize, seq: u64) -> bool {
        let (life, write) = write_of(GroupId::FIRST, seq);
        outbox.open(groups);
        outbox.write(life, write).is_none()
    }

    #[test]
    fn the_writes_of_many_groups_leave_together_and_in_order() {
        let (writer, orders) = channel();
        let mut outbox = Outbox::new(Some(writer));
        assert!(!takes(&mut outbox, MANY_GROUPS - 1, 1));
        assert!(takes(&mut outbox, MANY_GROUPS, 2));
        assert!(takes(&mut outbox, 1, 3), "nothing overtakes what it holds");
        assert_eq!(outbox.close(), Ok(()));
        let Ok(Order::Writes(writes)) = orders.try_recv() else { panic!("nothing was sent") };
        assert!(writes.iter().map(|(_, write)| write.seq.0).eq([2, 3]));
        assert!(!takes(&mut outbox, 1, 4));
        outbox.open(MANY_GROUPS);
        assert!(outbox.close().is_ok() && orders.try_recv().is_err(), "heartbeats do not wake the writer");
        assert!(!takes(&mut Outbox::new(None), MANY_GROUPS, 1), "the loop writes by itself");
    }

    #[test]
    fn it_says_when_it_is_full_and_when_the_writer_is_gone() {
        let mut outbox = Outbox::new(Some(channel().0));
        let fit = ENOUGH_BYTES.div_ceil(write_of(GroupId::FIRST, 1).1.entries.byte_len()) as u64;
        assert_eq!((1..=fit).find(|seq| takes(&mut outbox, MANY_GROUPS, *seq) && outbox.is_full()), Some(fit));
        assert_eq!((outbox.close(), outbox.is_full()), (Err("writer"), false));
    }
}
