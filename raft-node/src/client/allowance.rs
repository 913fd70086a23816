//! How much one client may have under way, on all its connections together.
//!
//! A client is known by the name in its certificate: opening more connections gives it no more room. What is beyond its
//! limit is refused at once, with a hint when to retry, and costs the cluster nothing; other clients do not notice.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use super::sink::CONNECTIONS;

/// Shortest and longest time over which it is measured how quickly a client is answered. Answers come in bursts, and
/// with every pause of the disk there are none for a moment.
const MEASURED: RangeInclusive<Duration> = Duration::from_millis(20)..=Duration::from_secs(1);
/// Such a measurement ends early only if one `ENOUGH`th of the client's limit was answered.
const ENOUGH: usize = 8;
/// The hint as long as that is not known.
const UNKNOWN: Duration = Duration::from_millis(10);
/// The shortest hint, and the longest.
const SHORTEST: Duration = Duration::from_millis(1);
const LONGEST: Duration = Duration::from_secs(1);

/// The clients that are connected.
#[derive(Default)]
pub(super) struct Clients {
    by_name: Mutex<BTreeMap<String, Weak<Allowance>>>,
}

impl Clients {
    /// The allowance of the client of this name, which all its connections share. `limit` is for a client that has none
    /// yet.
    pub(super) fn allowance(&self, name: &str, limit: usize) -> Arc<Allowance> {
        let mut by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(allowance) = by_name.get(name).and_then(Weak::upgrade) {
            return allowance;
        }
        // New clients are rare, so this is the time to forget those that are gone.
        by_name.retain(|_, allowance| allowance.strong_count() > 0);
        let allowance = Arc::new(Allowance::new(limit));
        by_name.insert(name.to_owned(), Arc::downgrade(&allowance));
        allowance
    }
}

/// What one client has in progress, on all its connections.
pub(super) struct Allowance {
    limit: usize,
    in_flight: AtomicUsize,
    /// Requests that were ever admitted, with wrap-around: only differences mean something.
    taken: AtomicUsize,
    /// Bytes of replies that wait to be taken.
    untaken: AtomicUsize,
    /// Permits to send a large request: see [`CONNECTIONS`].
    pub(super) large_requests: Arc<Semaphore>,
    /// How quickly requests are answered. Only looked at, and updated, when one is refused.
    pace: Mutex<Pace>,
}

/// How quickly a client is answered while it is at its limit.
#[derive(Default)]
struct Pace {
    /// When the present measurement began, and how many answers there had been by then.
    noted: Option<(Instant, usize)>,
    /// Time per answer: of the last measurement, and of the one before.
    each: Option<[Duration; 2]>,
    /// When the number of answers was last seen to have changed, and what it was.
    moved: Option<(Instant, usize)>,
}

impl Allowance {
    fn new(limit: usize) -> Self {
        let [in_flight, taken, untaken] = [const { AtomicUsize::new(0) }; 3];
        let large_requests = Arc::new(Semaphore::new(CONNECTIONS));
        Allowance { limit, in_flight, taken, untaken, large_requests, pace: Mutex::default() }
    }

    /// Admits up to `wanted` more requests; returns how many. For each of these, [`end`](Self::end) follows.
    pub(super) fn begin(&self, wanted: usize) -> usize {
        let room = |in_flight| wanted.min(self.limit.saturating_sub(in_flight));
        let more = |in_flight| Some(in_flight + room(in_flight));
        let (Ok(before) | Err(before)) = self.in_flight.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
        self.taken.fetch_add(room(before), Ordering::Relaxed);
        room(before)
    }

    /// So many admitted `requests` have their answers, or nobody waits for these any more.
    pub(super) fn end(&self, requests: usize) {
        self.in_flight.fetch_sub(requests, Ordering::Relaxed);
    }

    /// One of the connections has `now` bytes of replies that wait to be taken, and had `before` when this was last
    /// called for it.
    pub(super) fn untaken(&self, before: usize, now: usize) {
        // Wraps around, so that it also subtracts.
        self.untaken.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Bytes of replies that wait to be taken, on all connections.
    pub(super) fn all_untaken(&self) -> usize {
        self.untaken.load(Ordering::Relaxed)
    }

    /// After which time to retry requests that are refused now: the time in which half of the client's limit is
    /// answered, at the latest pace.
    ///
    /// Earlier there is so little room that most would be refused again, which costs the node work; later it might have
    /// run out of work. While nothing is answered at all, the client waits at least for as long again as that has
    /// lasted.
    pub(super) fn room_after(&self, now: Instant) -> Duration {
        let in_flight = self.in_flight.load(Ordering::Relaxed);
        let answered = self.taken.load(Ordering::Relaxed).wrapping_sub(in_flight);
        let mut pace = self.pace.lock().unwrap_or_else(PoisonError::into_inner);
        let each = pace.each(answered, self.limit, now);
        let half = u32::try_from(self.limit.div_ceil(2)).unwrap_or(u32::MAX);
        let room = each.map_or(UNKNOWN, |each| each.saturating_mul(half));
        room.max(pace.stands_still(answered, now)).clamp(SHORTEST, LONGEST)
    }
}

impl Pace {
    /// The time per answer, if it is known. Ends the present measurement if it is long enough.
    fn each(&mut self, answered: usize, limit: usize, now: Instant) -> Option<Duration> {
        let (since, before) = *self.noted.get_or_insert((now, answered));
        let time = now.saturating_duration_since(since);
        let went = answered.wrapping_sub(before);
        let is_enough = went >= (limit / ENOUGH).max(1);
        let is_old = time > *MEASURED.end();
        if is_old && went >= limit.div_ceil(2) {
            // The client may have been below its limit for some of that time, so this says nothing about the cluster's
            // pace.
            (self.each, self.noted) = (None, Some((now, answered)));
        } else if is_old || is_enough && time >= *MEASURED.start() {
            // If less than half of the limit was answered, then half of it was in progress all the time.
            let each = time / u32::try_from(went.max(1)).unwrap_or(u32::MAX);
            (self.each, self.noted) = (Some([each, self.each.map_or(each, |[last, _]| last)]), Some((now, answered)));
        }
        // The longer one may have a pause in it.
        self.each.map(|[last, before]| last.min(before))
    }

    /// For how long there has been no answer.
    fn stands_still(&mut self, answered: usize, now: Instant) -> Duration {
        match self.moved {
            Some((since, before)) if before == answered => now.saturating_duration_since(since),
            _ => {
                self.moved = Some((now, answered));
                Duration::ZERO
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn connections_of_one_client_share_its_limit() {
        let clients = Clients::default();
        let (one, again, other) = (clients.allowance("a", 3), clients.allowance("a", 3), clients.allowance("b", 3));
        assert_eq!((one.begin(2), again.begin(2), one.begin(1), other.begin(5)), (2, 1, 0, 3));
        again.end(1);
        assert_eq!((one.begin(2), one.begin(1)), (1, 0));
        again.end(1);
        assert_eq!((one.begin(2), one.begin(2)), (1, 0));
        one.end(1);
        assert_eq!(again.begin(2), 1);
    }

    #[test]
    fn what_is_under_way_counts_after_the_connection_is_gone() {
        let clients = Clients::default();
        let lost = clients.allowance("a", 1);
        // A request that is still being answered holds it.
        let answering = lost.clone();
        assert_eq!(lost.begin(1), 1);
        drop(lost);
        assert_eq!(clients.allowance("a", 1).begin(1), 0);
        answering.end(1);
        assert_eq!(clients.allowance("a", 1).begin(1), 1);
        drop(answering);
        drop(clients.allowance("b", 1));
        clients.allowance("c", 1);
        assert_eq!(clients.by_name.lock().unwrap().len(), 1, "nobody else is connected");
    }

    #[test]
    fn the_hint_is_the_time_for_half_of_what_is_under_way() {
        let (allowance, start) = (Allowance::new(100), Instant::now());
        let answer = |count: usize| {
            allowance.end(count);
            allowance.begin(count);
        };
        let hint = |after: u32| allowance.room_after(start + after * MS);
        assert_eq!(allowance.begin(200), 100);
        assert_eq!(hint(0), UNKNOWN);
        answer(40);
        assert_eq!(hint(10), UNKNOWN, "it may be chance");
        assert_eq!(hint(20), 25 * MS, "40 in 20 ms");
        answer(1);
        assert_eq!(hint(50), 25 * MS, "answers come in bursts");
        answer(39);
        assert_eq!(hint(60), 25 * MS, "40 in 40 ms, which may have been a pause");
        answer(40);
        assert_eq!(hint(100), 50 * MS, "40 in 40 ms again");
        answer(100);
        assert_eq!(hint(1200), UNKNOWN, "there may have been little to do");
        answer(100);
        assert_eq!(hint(1220), 10 * MS);
        answer(100_000);
        assert_eq!(hint(1240), SHORTEST);
    }

    #[test]
    fn a_slow_cluster_is_not_asked_all_the_time() {
        let (allowance, start) = (Allowance::new(100), Instant::now());
        assert_eq!(allowance.begin(100), 100);
        assert_eq!(allowance.room_after(start), UNKNOWN);
        allowance.end(10);
        assert_eq!(allowance.begin(10), 10);
        assert_eq!(allowance.room_after(start + 1001 * MS), LONGEST, "10 in a second");
        allowance.end(45);
        assert_eq!(allowance.begin(45), 45);
        assert_eq!(allowance.room_after(start + 2501 * MS), LONGEST, "45 in one and a half");
    }

    /// If all clients were told to wait for a second after a short pause of the disk, the cluster would be idle
    /// meanwhile.
    #[test]
    fn a_pause_makes_the_hint_no_longer_than_itself() {
        let (allowance, start) = (Allowance::new(100), Instant::now());
        let answer = |count: usize| {
            allowance.end(count);
            allowance.begin(count);
        };
        let hint = |after: u32| allowance.room_after(start + after * MS);
        assert_eq!(allowance.begin(100), 100);
        assert_eq!(hint(0), UNKNOWN);
        answer(40);
        assert_eq!(hint(20), 25 * MS);
        assert_eq!(hint(40), 25 * MS);
        assert_eq!(hint(60), 40 * MS, "as long again");
        assert_eq!(hint(300), 280 * MS);
        answer(13);
        assert_eq!(hint(320), 25 * MS, "it goes on");
        assert_eq!(hint(5000), LONGEST);
    }
}
