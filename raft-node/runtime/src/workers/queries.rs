//! How the [applier](crate::workers::applier) answers queries: on the loop's thread as long as that is quick, and in time slices on an applier thread.

use std::mem;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_node_api::StateMachine;
use smallvec::SmallVec;

use crate::base::requests::reply::{Delivery, Flusher, Outcome, Responder};
use crate::base::requests::request::ReadRequest;
use crate::base::requests::wakeups::Wakeups;

/// Queries that the loop's thread answers between two looks at the clock.
pub(crate) const QUERIES_AT_ONCE: usize = 16;
/// Queries that are [announced](StateMachine::prefetch) together. At most so many answers are handed over together.
const QUERIES_AHEAD: usize = 32;
/// Time in a round of the loop after which its thread leaves the remaining queries to an applier thread. The groups that get a turn share it. (Measured with 1024 clients: a
/// fifth more reads by ReadIndex than with 100 µs, and a lower p99.)
const MAX_INLINE_TIME: Duration = Duration::from_millis(1);
/// No group gets less than this part of that time. (Measured with 64 clients: 100 µs instead of 16 queries give a quarter more lease reads a second, and a tenth more by
/// ReadIndex.)
const LEAST_SHARE: usize = 10;
/// Bytes of answers after which it does so, too, without a look at the clock: sixteen answers can have 16 MiB.
const MAX_INLINE_ANSWER_BYTES: usize = 256 << 10;

/// Time slice for queries on an applier thread, after which other jobs get their turn.
pub(crate) const QUERIES_WITHIN: Duration = Duration::from_millis(1);

/// Longest answer that is [held](HeldAnswers) back, and the most bytes of all of them.
const SHORT: usize = 1 << 10;
const HELD_BYTES: usize = 8 << 10;

/// What the loop's thread has spent on a group's queries in one turn, in however many jobs they came.
#[derive(Default)]
pub(crate) struct Spent {
    queries: usize,
    /// Of answers.
    bytes: usize,
    /// When the first job began with which there are more than [`QUERIES_AT_ONCE`] queries. Fewer need no clock.
    since: Option<Instant>,
    /// Groups that get a turn in the same round, this one included.
    groups: usize,
}

impl Spent {
    /// Nothing yet, by one of so many `groups` that get a turn one after the other.
    pub(crate) fn among(groups: usize) -> Self {
        Spent { groups, ..Spent::default() }
    }

    fn time_limit(&self) -> Duration {
        MAX_INLINE_TIME / self.groups.clamp(1, LEAST_SHARE) as u32
    }

    fn is_enough(&self) -> bool {
        let looks = self.queries > 0 && self.queries.is_multiple_of(QUERIES_AT_ONCE);
        self.bytes >= MAX_INLINE_ANSWER_BYTES
            || looks && self.since.is_some_and(|since| since.elapsed() >= self.time_limit())
    }
}

/// Answers the first of `reads` and removes them, as long as the machine does that promptly and not enough was `spent`. `answer` is only kept for its memory.
pub(crate) fn answer_briefly<S: StateMachine>(
    (machine, answer): (&mut S, &mut BytesMut),
    reads: &mut Vec<ReadRequest>,
    spent: &mut Spent,
    flusher: &mut Flusher,
    wakeups: &mut Wakeups,
) -> Result<(), S::Error> {
    if spent.queries + reads.len() > QUERIES_AT_ONCE {
        spent.since.get_or_insert_with(Instant::now);
    }
    let (mut asked, mut outcome, mut held) = (0, Ok(true), HeldAnswers::default());
    while asked < reads.len() && !spent.is_enough() {
        if asked.is_multiple_of(QUERIES_AHEAD) && reads.len() - asked > 1 {
            let next = reads[asked..].iter().take(QUERIES_AHEAD).map(|read| &read.query[..]);
            machine.prefetch(&next.collect::<SmallVec<_, QUERIES_AHEAD>>());
        }
        answer.clear();
        outcome = machine.query_promptly(&reads[asked].query, answer);
        let Ok(true) = outcome else { break };
        asked += 1;
        (spent.queries, spent.bytes) = (spent.queries + 1, spent.bytes + answer.len());
        if asked == reads.len() || !held.add(answer) {
            held.hand_over(Some(answer), &mut reads[..asked], flusher, wakeups);
        }
    }
    held.hand_over(None, &mut reads[..asked], flusher, wakeups);
    reads.drain(..asked);
    outcome.map(drop)
}

/// Answers `reads` for [`QUERIES_WITHIN`], and at least one. Returns those that are left.
pub(crate) fn answer_for_a_while<S: StateMachine>(
    (machine, answer): (&mut S, &mut BytesMut),
    reads: Vec<ReadRequest>,
    flusher: &mut Flusher,
) -> Result<Vec<ReadRequest>, S::Error> {
    let (begin, mut reads) = (Instant::now(), reads.into_iter());
    while let Some(read) = reads.next() {
        if let Some(error) = read.responder.refuses_answer() {
            flusher.add(read.responder.reply(Outcome::Failed(error)));
            continue;
        }
        answer.clear();
        machine.query(&read.query, answer)?;
        // The next query may take long, so this caller is woken at once.
        flusher.add(read.responder.reply(Outcome::Answered { answer }));
        if !reads.as_slice().is_empty() && begin.elapsed() >= QUERIES_WITHIN {
            break;
        }
    }
    Ok(reads.collect())
}

/// Frees the room for further reads, if there is much. Limits count only the reads that wait, and these may wait for long.
pub(crate) fn trimmed(mut reads: Vec<ReadRequest>) -> Vec<ReadRequest> {
    if reads.capacity() > 2 * reads.len() {
        reads.shrink_to_fit();
    }
    reads
}

/// Short answers that wait to be handed over together: to copy one costs less than to take its sink's lock. They are on the stack, so a group needs no memory for them.
#[derive(Default)]
struct HeldAnswers {
    bytes: SmallVec<u8, HELD_BYTES>,
    /// Where each answer ends in `bytes`.
    ends: SmallVec<usize, QUERIES_AHEAD>,
}

impl HeldAnswers {
    /// Returns `false`, and adds nothing, if the answer is not short or there is no room for it.
    #[inline]
    fn add(&mut self, answer: &[u8]) -> bool {
        let end = self.bytes.len() + answer.len();
        let fits = answer.len() <= SHORT && end <= HELD_BYTES && self.ends.len() + 1 < QUERIES_AHEAD;
        if fits {
            self.bytes.extend(answer);
            self.ends.push(end);
        }
        fits
    }

    /// Gives all answers, and after them `last`, to the last of these `reads`.
    fn hand_over(
        &mut self,
        last: Option<&[u8]>,
        reads: &mut [ReadRequest],
        flusher: &mut Flusher,
        wakeups: &mut Wakeups,
    ) {
        let (first, mut start) = (reads.len() - self.ends.len() - usize::from(last.is_some()), 0);
        let answers = self.ends.iter().map(|&end| &self.bytes[mem::replace(&mut start, end)..end]).chain(last);
        let mut delivery = Delivery::new(flusher, wakeups);
        for (read, answer) in reads[first..].iter_mut().zip(answers) {
            delivery.add(mem::replace(&mut read.responder, Responder::ignore()), Outcome::Answered { answer });
        }
        drop(delivery);
        self.bytes.clear();
        self.ends.clear();
    }
}

#[cfg(test)]
mod tests;
