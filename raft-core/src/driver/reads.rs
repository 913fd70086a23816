//! The driver's reads: from the client, through their confirmation by the core, to the state machine.

use super::{Driver, Job, Ports, RequestError};
use crate::types::{Instant, LogIndex, NodeId, Output, ReadError, ReadOutcome};

/// Reads that share one request to the core, and when that was made.
pub(super) struct ReadBatch<R> {
    at: Instant,
    pub(super) readers: Vec<R>,
}

/// Reads that must see everything up to `index`, and since when that is known.
pub(super) struct Confirmed<R> {
    index: LogIndex,
    since: Instant,
    pub(super) readers: Vec<R>,
}

fn append<R>(to: &mut Vec<R>, mut readers: Vec<R>) {
    if to.is_empty() {
        *to = readers;
    } else {
        to.append(&mut readers);
    }
}

impl<P, R> Driver<P, R> {
    /// Number of reads that were taken in, confirmed or not, and that neither the state machine nor
    /// [`Ports::fail_read`] has been handed yet.
    ///
    /// The driver takes any number of them, and on a leader they wait for the state machine as long as that takes: the
    /// owner of the driver has to limit them.
    pub fn waiting_reads(&self) -> usize {
        self.waiting_reads
    }

    /// Counts what [`waiting_reads`](Self::waiting_reads) only looks up.
    pub(super) fn count_reads(&self) -> usize {
        let unconfirmed = self.unconfirmed.values().map(|asked| &asked.readers);
        let unapplied = self.unapplied.iter().map(|confirmed| &confirmed.readers);
        let batches = [&self.reads, &self.lease_reads].into_iter().chain(unconfirmed).chain(unapplied);
        let reads = batches.map(Vec::len).sum::<usize>() + self.failed_reads.len();
        debug_assert_eq!(reads, self.waiting_reads);
        reads
    }

    /// Takes in a linearizable read, on the leader or on a follower. All reads that come in before the next turn share
    /// one request.
    pub fn read(&mut self, reader: R) {
        self.waiting_reads += 1;
        self.reads.push(reader);
    }

    /// Takes in a read that is linearizable as far as clocks can be trusted: see
    /// [`Raft::read_by_lease`](crate::Raft::read_by_lease).
    pub fn read_by_lease(&mut self, reader: R) {
        self.waiting_reads += 1;
        self.lease_reads.push(reader);
    }

    /// Takes in several reads like [`read`](Self::read). The first ones of a turn stay where they are in memory.
    pub fn read_all(&mut self, readers: Vec<R>) {
        self.waiting_reads += readers.len();
        append(&mut self.reads, readers);
    }

    /// The same for [`read_by_lease`](Self::read_by_lease).
    pub fn read_all_by_lease(&mut self, readers: Vec<R>) {
        self.waiting_reads += readers.len();
        append(&mut self.lease_reads, readers);
    }

    /// Takes in reads of whatever this server has applied, which may be stale. They are answered in the next turn,
    /// after the jobs that were handed out before.
    pub fn read_stale(&mut self, readers: Vec<R>) {
        if !readers.is_empty() {
            self.waiting_reads += readers.len();
            self.unapplied.push_front(Confirmed { index: LogIndex::ZERO, since: Instant::NEVER, readers });
        }
    }

    /// Asks the core to confirm the new reads. All reads of a turn share one id, and many turns may share one round of
    /// heartbeats.
    pub(super) fn ask_for_reads(&mut self, now: Instant) {
        for by_lease in [false, true] {
            let reads = std::mem::take(if by_lease { &mut self.lease_reads } else { &mut self.reads });
            if reads.is_empty() {
                continue;
            }
            match if by_lease { self.core.read_by_lease(now) } else { self.core.read_index(now) } {
                Ok(id) => {
                    self.unconfirmed.insert(id, ReadBatch { at: now, readers: reads });
                }
                Err(ReadError::NotLeader { hint }) => self.fail_reads(reads, hint),
            }
        }
    }

    fn fail_reads(&mut self, reads: Vec<R>, hint: Option<NodeId>) {
        self.failed_reads.extend(reads.into_iter().map(|reader| (reader, RequestError::NotLeader { hint })));
    }

    /// When to give up on the oldest read: two election timeouts after its read index became known, or, on a leader,
    /// after the core was asked to confirm it.
    ///
    /// On a server that does not lead, the state machine may never reach the index that the read must see: the server
    /// may be cut off, have much to catch up or a disk that hangs, or be no member any more. On a leader that is cut
    /// off, and without CheckQuorum does not step down, the read may never be confirmed; nor if no command comes to
    /// one that [waits for one](Self::waits_for_command).
    pub(super) fn oldest_read_ends_at(&self) -> Option<Instant> {
        let since = if !self.core.is_leader() {
            self.unapplied.front()?.since
        } else if !self.core.config().check_quorum || self.waits_for_command() {
            self.unconfirmed.first_key_value()?.1.at
        } else {
            return None;
        };
        Some(since + self.core.config().election_timeout.saturating_mul(2))
    }

    pub(super) fn give_up_on_reads(&mut self, now: Instant) {
        while self.oldest_read_ends_at().is_some_and(|ends_at| now >= ends_at) {
            if self.core.is_leader() {
                let Some((id, oldest)) = self.unconfirmed.pop_first() else { return };
                self.core.forget_read(id);
                let error = if self.waits_for_command() {
                    // Any other server would send them back to this one.
                    RequestError::Busy { retry_after: self.core.config().heartbeat_interval }
                } else {
                    // No hint: the others may have elected another leader by now.
                    RequestError::NotLeader { hint: None }
                };
                self.failed_reads.extend(oldest.readers.into_iter().map(|reader| (reader, error.clone())));
            } else {
                let Some(oldest) = self.unapplied.pop_front() else { return };
                self.fail_reads(oldest.readers, self.core.leader());
            }
        }
    }

    /// Hands confirmed reads to the state machine, behind the entries that they must see. Returns whether there were
    /// any.
    pub(super) fn finish_reads(
        &mut self,
        now: Instant,
        output: &mut Output,
        ports: &mut impl Ports<Proposer = P, Reader = R>,
    ) -> bool {
        for outcome in output.reads.drain(..) {
            match outcome {
                ReadOutcome::Ready { id, index } => {
                    if let Some(ReadBatch { readers, .. }) = self.unconfirmed.remove(&id) {
                        self.unapplied.push_back(Confirmed { index, since: now, readers });
                    }
                }
                ReadOutcome::Lost { id } => {
                    if let Some(ReadBatch { readers, .. }) = self.unconfirmed.remove(&id) {
                        self.fail_reads(readers, self.core.leader());
                    }
                }
            }
        }
        let mut any = false;
        while let Some(Confirmed { readers, .. }) = self.unapplied.pop_front_if(|due| due.index <= self.dispatched) {
            self.waiting_reads -= readers.len();
            ports.apply(Job::Query(readers));
            any = true;
        }
        any
    }

    /// Whether this leader has appended no no-op, and has yet to commit the first command of its term. Until then it does
    /// not know what is committed, and confirms no read.
    fn waits_for_command(&self) -> bool {
        !self.core.config().no_op_on_election && !self.core.own_term_committed()
    }
}
