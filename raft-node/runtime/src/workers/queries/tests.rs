use std::cell::RefCell;
use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::{Entries, LogIndex};
use raft_node_api::{Consistency, Replies};

use super::*;
use crate::base::requests::reply::ReplySink;

/// Queries that [`Echo`] does not answer promptly, and that make it fail.
const SLOW: u8 = 254;
const FATAL: u8 = 255;

/// A query is a byte, and how often the answer repeats it, in two more.
#[derive(Default)]
struct Echo {
    answered: u8,
    /// For each announcement: how many queries had been answered, and the first bytes of those that were announced.
    announced: RefCell<Vec<(u8, Vec<u8>)>>,
}

impl StateMachine for Echo {
    type Error = std::fmt::Error;

    fn applied(&self) -> LogIndex {
        LogIndex::ZERO
    }

    fn apply(&mut self, _: &Entries, _: &mut Replies) -> Result<(), Self::Error> {
        Ok(())
    }

    fn query(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<(), Self::Error> {
        assert!(answer.is_empty(), "the buffer has the answer to another query");
        answer.resize(u16::from_le_bytes([query[1], query[2]]).into(), query[0]);
        self.answered += 1;
        if query[0] == FATAL { Err(std::fmt::Error) } else { Ok(()) }
    }

    /// Leaves something in the buffer even when it gives up.
    fn query_promptly(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<bool, Self::Error> {
        self.query(query, answer).map(|()| query[0] != SLOW)
    }

    fn prefetch(&self, queries: &[&[u8]]) {
        self.announced.borrow_mut().push((self.answered, queries.iter().map(|query| query[0]).collect()));
    }
}

/// Keeps each answer with its token.
#[derive(Default)]
struct Kept(Mutex<Vec<(u64, Vec<u8>)>>);

impl ReplySink for Kept {
    fn reply(&self, token: u64, outcome: Outcome<'_>) {
        if let Outcome::Answered { answer } = outcome {
            self.0.lock().push((token, answer.to_vec()));
        }
    }

    fn flush(&self) {}
}

#[derive(Default)]
struct Bench {
    answer: BytesMut,
    machine: Echo,
    sink: Arc<Kept>,
    reads: Vec<ReadRequest>,
}

impl Bench {
    /// With these queries, whose first bytes are their tokens.
    fn new(queries: &[(u8, u16)]) -> Self {
        let mut bench = Bench::default();
        for (byte, length) in queries {
            let query = [&[*byte][..], &length.to_le_bytes()].concat().into();
            let responder = Responder::new(bench.sink.clone(), u64::from(*byte));
            bench.reads.push(ReadRequest { query, consistency: Consistency::Stale, responder });
        }
        bench
    }

    /// After answers of so many `bytes` in the same turn. Time does not run out.
    fn briefly(&mut self, bytes: usize) -> Result<(), std::fmt::Error> {
        let spent = &mut Spent { bytes, since: Some(Instant::now() + Duration::from_hours(1)), ..Spent::among(1) };
        let (flusher, wakeups) = (&mut Flusher::default(), &mut Wakeups::among(1));
        answer_briefly((&mut self.machine, &mut self.answer), &mut self.reads, spent, flusher, wakeups)
    }

    #[track_caller]
    fn assert_has_answered(&self, queries: &[(u8, u16)]) {
        let answers = queries.iter().map(|&(byte, length)| (u64::from(byte), vec![byte; length.into()]));
        assert_eq!(*self.sink.0.lock(), answers.collect::<Vec<_>>());
    }
}

/// So many queries, of which every `nth` has a long answer.
fn queries(count: u8, nth: u8) -> Vec<(u8, u16)> {
    (0..count).map(|byte| (byte, if byte % nth == nth - 1 { 3000 } else { byte.into() })).collect()
}

#[test]
fn the_groups_of_a_round_share_the_time_for_queries() {
    let micros = [1, 2, 10, 1000].map(|groups| Spent::among(groups).time_limit().as_micros());
    assert_eq!(micros, [1000, 500, 100, 100]);
    let since = Instant::now().checked_sub(Duration::from_micros(100));
    assert!(Spent { queries: QUERIES_AT_ONCE, since, ..Spent::among(10) }.is_enough());
}

#[test]
fn several_queries_are_announced_right_before_they_are_asked() {
    let announced = |count: u8, bytes: usize| {
        let mut bench = Bench::new(&queries(count, 5));
        bench.briefly(bytes).unwrap();
        bench.machine.announced.take()
    };
    assert_eq!(announced(70, 0), [0..32, 32..64, 64..70].map(|next| (next.start, next.collect())));
    assert_eq!(announced(1, 0), []);
    assert_eq!(announced(70, MAX_INLINE_ANSWER_BYTES), [], "they are left to another thread");
}

#[test]
fn each_read_gets_its_own_answer() {
    for (count, nth) in [1, 31, 32, 33, 70].into_iter().flat_map(|count| [1, 2, 7, 32, 200].map(|nth| (count, nth))) {
        let queries = queries(count, nth);
        let mut bench = Bench::new(&queries);
        bench.briefly(0).unwrap();
        bench.assert_has_answered(&queries);
        assert!(bench.reads.is_empty());
    }
}

#[test]
fn only_short_answers_are_held_and_never_more_than_the_stack_has_room_for() {
    for (length, count) in [(0, 31), (260, 31), (SHORT, 8), (SHORT + 1, 0)] {
        let mut held = HeldAnswers::default();
        assert_eq!((0..100).take_while(|_| held.add(&vec![0; length])).count(), count, "{length}");
        assert!(!held.bytes.spilled() && !held.ends.spilled());
    }
}

#[test]
fn answers_do_not_wait_behind_a_query_that_is_slow_or_fails() {
    for (before, last) in [0, 5, 32, 40].into_iter().flat_map(|before| [(before, SLOW), (before, FATAL)]) {
        let queries = [queries(before, 200), vec![(last, 3000), (100, 1)]].concat();
        let mut bench = Bench::new(&queries);
        assert_eq!(bench.briefly(0).is_ok(), last == SLOW);
        bench.assert_has_answered(&queries[..before.into()]);
        while last == SLOW && !bench.reads.is_empty() {
            let reads = mem::take(&mut bench.reads);
            bench.reads =
                answer_for_a_while((&mut bench.machine, &mut bench.answer), reads, &mut Flusher::default()).unwrap();
        }
        bench.assert_has_answered(if last == SLOW { &queries } else { &queries[..before.into()] });
    }
}

#[test]
fn a_few_reads_do_not_keep_the_room_of_many() {
    let room_after = |room: usize| {
        let mut reads = Vec::with_capacity(room);
        reads.extend(Bench::new(&[(1, 0), (2, 0), (3, 0)]).reads);
        let reads = trimmed(reads);
        assert_eq!(reads.len(), 3);
        reads.capacity()
    };
    assert!(room_after(1000) <= 6);
    assert_eq!(room_after(6), 6, "a little room is not worth a copy");
}
