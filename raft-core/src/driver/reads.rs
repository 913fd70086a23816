//! The driver's reads: from the client, through their confirmation by the core, to the state machine.

use std::collections::VecDeque;

use super::{Driver, Job, Ports, RequestError};
use crate::io::{Output, ReadError, ReadOutcome};
use crate::types::{Instant, LogIndex, NodeId};

/// Reads that share one request to the core, and when that was made.
pub(super) struct Asked<R> {
    at: Instant,
    pub(super) readers: Vec<R>,
}

/// Reads that must see everything up to `index`, and since when that is known.
struct Confirmed<R> {
    index: LogIndex,
    since: Instant,
    readers: Vec<R>,
}

/// Confirmed reads that wait for entries to be handed to the state machine.
///
/// Invariant: `reads` is the number of readers in `batches`.
pub(super) struct Unapplied<R> {
    batches: VecDeque<Confirmed<R>>,
    reads: usize,
}

impl<R> Default for Unapplied<R> {
    fn default() -> Self {
        Unapplied { batches: VecDeque::new(), reads: 0 }
    }
}

impl<R> Unapplied<R> {
    fn push_front(&mut self, confirmed: Confirmed<R>) {
        self.reads += confirmed.readers.len();
        self.batches.push_front(confirmed);
    }

    fn push_back(&mut self, confirmed: Confirmed<R>) {
        self.reads += confirmed.readers.len();
        self.batches.push_back(confirmed);
    }

    /// Takes out the first readers, if the index that they must see is `due`.
    pub(super) fn pop_if(&mut self, due: impl FnOnce(LogIndex) -> bool) -> Option<Vec<R>> {
        let Confirmed { readers, .. } = self.batches.pop_front_if(|confirmed| due(confirmed.index))?;
        self.reads -= readers.len();
        Some(readers)
    }
}

impl<P, R> Driver<P, R> {
    /// Number of reads that are confirmed, and wait for entries that the state machine has not been handed yet.
    ///
    /// On a leader they wait as long as that takes: the owner of the driver has to limit them.
    pub fn unapplied_reads(&self) -> usize {
        self.unapplied.reads
    }

    /// Takes in a linearizable read, on the leader or on a follower. All reads that come in before the next turn share
    /// one request.
    pub fn read(&mut self, reader: R) {
        self.reads.push(reader);
    }

    /// Takes in a read that is linearizable as far as clocks can be trusted: see
    /// [`Raft::read_by_lease`](crate::Raft::read_by_lease).
    pub fn read_by_lease(&mut self, reader: R) {
        self.lease_reads.push(reader);
    }

    /// Takes in reads of whatever this server has applied, which may be stale. They are answered in the next turn,
    /// after the jobs that were handed out before.
    pub fn read_stale(&mut self, readers: Vec<R>) {
        if !readers.is_empty() {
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
                    self.unconfirmed.insert(id, Asked { at: now, readers: reads });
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
            self.unapplied.batches.front()?.since
        } else if !self.core.config.check_quorum || self.waits_for_command() {
            self.unconfirmed.first_key_value()?.1.at
        } else {
            return None;
        };
        Some(since + self.core.config.election_timeout.saturating_mul(2))
    }

    pub(super) fn give_up_on_reads(&mut self, now: Instant) {
        while self.oldest_read_ends_at().is_some_and(|ends_at| now >= ends_at) {
            if self.core.is_leader() {
                let Some((id, oldest)) = self.unconfirmed.pop_first() else { return };
                self.core.forget_read(id);
                let error = if self.waits_for_command() {
                    // Any other server would send them back to this one.
                    RequestError::Busy { retry_after: self.core.config.heartbeat_interval }
                } else {
                    // No hint: the others may have elected another leader by now.
                    RequestError::NotLeader { hint: None }
                };
                self.failed_reads.extend(oldest.readers.into_iter().map(|reader| (reader, error.clone())));
            } else {
                let Some(oldest) = self.unapplied.pop_if(|_| true) else { return };
                self.fail_reads(oldest, self.core.leader());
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
                    if let Some(Asked { readers, .. }) = self.unconfirmed.remove(&id) {
                        self.unapplied.push_back(Confirmed { index, since: now, readers });
                    }
                }
                ReadOutcome::Lost { id } => {
                    if let Some(Asked { readers, .. }) = self.unconfirmed.remove(&id) {
                        self.fail_reads(readers, self.core.leader());
                    }
                }
            }
        }
        let mut any = false;
        while let Some(readers) = self.unapplied.pop_if(|index| index <= self.dispatched) {
            ports.apply(Job::Query(readers));
            any = true;
        }
        any
    }

    /// Whether this leader has appended no no-op, and has yet to commit the first command of its term. Until then it does
    /// not know what is committed, and confirms no read.
    fn waits_for_command(&self) -> bool {
        !self.core.config.no_op_on_election && !self.core.own_term_committed()
    }
}
