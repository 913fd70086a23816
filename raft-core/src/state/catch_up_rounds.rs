//! Whether a follower has caught up enough to get a vote, judged by rounds of replication (thesis, section 4.2.1).

use std::time::Duration;

use crate::types::{Instant, LogIndex};

/// A round is short if it takes less than this many election timeouts.
///
/// The thesis suggests one. But no round is shorter than a round trip and a sync, so a distant server would never get its
/// vote while clients write.
pub(crate) const SHORT_ROUND_TIMEOUTS: u32 = 3;

/// What a leader has committed at one moment.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Committed {
    pub(crate) index: LogIndex,
    /// The total of committed bytes. Only the difference between two totals means anything.
    pub(crate) bytes: u64,
    pub(crate) at: Instant,
}

/// Why a follower has not caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behind {
    /// It has finished no round, or the last one was long, or the current one is long already.
    LongRound,
    /// It may lack more bytes than its last round has shown that it takes in a short time.
    Bytes { bytes: u64, limit: u64 },
}

/// The rounds in which one follower catches up.
///
/// A round brings the follower all that was committed when the round began. The next one begins as soon as the follower
/// has acknowledged that, so rounds go on for as long as the leader tracks it. They only observe the replication.
///
/// The follower has caught up if the last round was short, and the current one is short so far and not much larger.
/// No size is estimated: the leader need not know the entries that it has inherited, since the first round covers them.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct CatchUpRounds {
    /// The goal of the current round, and its start. `None` before the first acknowledgement.
    goal: Option<Committed>,
    /// `None` until the first round has ended.
    last: Option<Finished>,
}

#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
struct Finished {
    /// The total of committed bytes up to which the follower has the log.
    reached: u64,
    /// The bytes that the round has brought, if it was short. 0 where that is unknown.
    short_with: Option<u64>,
}

impl CatchUpRounds {
    /// Notes that the follower has the log up to `matched`. A round is short if it takes less than `short`.
    ///
    /// `now` must include an entry of the leader's own term. Before that, a leader does not know how much is committed.
    #[inline]
    pub(crate) fn acked(&mut self, matched: LogIndex, now: Committed, short: Duration) {
        let goal = *self.goal.get_or_insert(now);
        if matched < goal.index {
            return;
        }
        let has_all = matched >= now.index;
        let reached = if has_all { now.bytes } else { goal.bytes };
        let short_with = if now.at.since(goal.at) < short {
            Some(self.last.map_or(0, |last| reached.saturating_sub(last.reached)))
        } else {
            // The next round is empty, and so ends at once.
            has_all.then_some(0)
        };
        self.last = Some(Finished { reached, short_with });
        self.goal = Some(now);
    }

    /// Checks that a follower which has the log up to `matched` has caught up.
    ///
    /// One that lacks nothing always has. Otherwise it may lack the current round, and what was committed during that:
    /// under steady writes, twice the bytes of the last round. `slack` is allowed on top.
    pub(crate) fn check(&self, matched: LogIndex, now: Committed, short: Duration, slack: u64) -> Result<(), Behind> {
        if matched >= now.index {
            return Ok(());
        }
        let is_current_short = self.goal.is_some_and(|goal| now.at.since(goal.at) < short);
        let Some(Finished { reached, short_with: Some(brought) }) = self.last.filter(|_| is_current_short) else {
            return Err(Behind::LongRound);
        };
        let bytes = now.bytes.saturating_sub(reached);
        let limit = brought.saturating_mul(2).saturating_add(slack);
        if bytes <= limit { Ok(()) } else { Err(Behind::Bytes { bytes, limit }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(100);
    const SLACK: u64 = 50;

    /// The time in milliseconds, the follower's match index, and the commit index. Each entry has 10 bytes.
    type Moment = (u64, u64, u64);

    /// The verdict at the last moment. At each of the others, an acknowledgement arrives.
    fn verdict(moments: &[Moment]) -> Result<(), Behind> {
        let committed =
            |ms, index| Committed { index: LogIndex(index), bytes: index * 10, at: Instant::from_millis(ms) };
        let (&(ms, matched, commit), acks) = moments.split_last().unwrap();
        let mut rounds = CatchUpRounds::default();
        for &(ms, matched, commit) in acks {
            rounds.acked(LogIndex(matched), committed(ms, commit), SHORT);
        }
        rounds.check(LogIndex(matched), committed(ms, commit), SHORT, SLACK)
    }

    #[test]
    fn a_follower_has_caught_up_after_a_short_round() {
        let long = Err(Behind::LongRound);
        let bytes = |bytes, limit| Err(Behind::Bytes { bytes, limit });
        let cases: &[(&str, &[Moment], _)] = &[
            ("it lacks nothing", &[(0, 9, 9)], Ok(())),
            ("it lacks nothing after a long sleep", &[(0, 9, 9), (9000, 9, 9)], Ok(())),
            ("no round has begun", &[(0, 8, 9)], long),
            ("the first round goes on", &[(0, 0, 9), (10, 8, 9), (11, 8, 9)], long),
            ("the first round was short", &[(0, 0, 9), (99, 9, 10), (100, 9, 11)], Ok(())),
            ("the first round was long", &[(0, 0, 9), (100, 9, 10), (101, 9, 10)], long),
            ("the second was short", &[(0, 0, 9), (500, 9, 12), (550, 12, 13), (551, 12, 13)], Ok(())),
            ("a long round has left nothing", &[(0, 0, 9), (500, 9, 9), (501, 9, 10)], Ok(())),
            ("each round is long", &[(0, 0, 9), (100, 9, 10), (200, 10, 11), (201, 10, 11)], long),
            ("the current round is short so far", &[(0, 9, 9), (50, 9, 10), (149, 9, 10)], Ok(())),
            ("it answers, and is stuck", &[(0, 9, 9), (50, 9, 10), (149, 9, 10), (150, 9, 10)], long),
            ("it caught up long ago", &[(0, 9, 9), (9000, 9, 10)], long),
            ("a small burst", &[(0, 9, 9), (1, 9, 14)], Ok(())),
            ("a large burst", &[(0, 9, 9), (1, 9, 15)], bytes(60, 50)),
            ("steady writes", &[(0, 0, 100), (90, 100, 200), (180, 200, 300), (269, 200, 400)], Ok(())),
            ("more writes", &[(0, 0, 100), (90, 100, 200), (180, 200, 300), (269, 200, 406)], bytes(2060, 2050)),
            ("a long round shows no speed", &[(0, 9, 9), (1, 9, 99), (500, 99, 99), (501, 99, 105)], bytes(60, 50)),
        ];
        for (case, moments, expected) in cases {
            assert_eq!(verdict(moments), *expected, "{case}");
        }
    }
}
