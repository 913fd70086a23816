//! Watchers: the time from when a put was due until they have its event, and what they cost other loads.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::client::{Client, WRONG, key};
use super::gauge::{ANSWERED_WITHIN, Plan, WARM_UP, drain};
use crate::peers::grpc::{self, Answers};
use crate::scenario::Repetition;
use crate::ticker::Ticker;

const WATCHERS: usize = 1000;
/// The keys are split into so many ranges, and each watcher has one. So a put makes ten events.
const RANGES: usize = 100;
/// Watchers of prefixes under which nothing is written.
const IDLE_WATCHERS: usize = 5000;

/// The state of a round.
struct Round {
    client: Rc<Client>,
    /// A value begins with the nanoseconds from this moment to when its put was due.
    origin: Instant,
    /// When the puts are due whose events are timed.
    timed: Range<Duration>,
    /// For each range, the revisions of its acknowledged puts.
    written: RefCell<Vec<Vec<i64>>>,
    /// For each watcher, the revisions of its events.
    seen: RefCell<Vec<Vec<i64>>>,
}

/// Makes one round, with values of `length` bytes. An event is an operation.
pub(super) async fn measure(client: &Rc<Client>, plan: &Plan, length: usize) -> Result<Repetition> {
    // Events do not wait behind the answers to puts.
    let watching = client.another().await?;
    let streams = timeout(ANSWERED_WITHIN, open(&watching)).await.context("the watches are not created")??;
    let (timed, origin) = (WARM_UP..WARM_UP + 2 * plan.time, Instant::now());
    let (written, seen) = (vec![Vec::new(); RANGES].into(), vec![Vec::new(); WATCHERS].into());
    let round = Rc::new(Round { client: client.clone(), origin, timed, written, seen });
    let mut watchers = JoinSet::new();
    for (watcher, stream) in streams.into_iter().enumerate() {
        let round = round.clone();
        watchers.spawn_local(async move {
            let Err(error) = round.watch(watcher, stream).await;
            round.client.fail("failed", &error);
        });
    }
    let measured = async {
        sleep(WARM_UP).await;
        plan.measure(&client.meter, sleep(2 * plan.time)).await
    };
    let (found, puts) = tokio::join!(measured, round.write(plan.rate, length));
    drain(puts?).await?;
    let begin = Instant::now();
    while round.is_behind() && begin.elapsed() < ANSWERED_WITHIN {
        sleep(Duration::from_millis(10)).await;
    }
    // A put that has failed may have an event or not.
    let in_doubt = client.meter.errors().get("failed").copied().unwrap_or(0) as usize;
    let mut written = round.written.take();
    written.iter_mut().for_each(|revisions| revisions.sort_unstable());
    for (watcher, seen) in round.seen.borrow().iter().enumerate() {
        let written = &written[watcher % RANGES];
        if !is_complete(written, seen, in_doubt) {
            client.fail(WRONG, &anyhow!("watcher {watcher} got the revisions {seen:?} instead of {written:?}"));
        }
    }
    // Events that came late count, too.
    Ok(Repetition { latency: client.meter.latency(), ..found })
}

/// Whether a watcher has `seen` all that was `written`, in order, once, and at most `in_doubt` other revisions.
fn is_complete(written: &[i64], seen: &[i64], in_doubt: usize) -> bool {
    seen.is_sorted_by(|one, next| one < next)
        && written.iter().all(|revision| seen.binary_search(revision).is_ok())
        && seen.len() <= written.len() + in_doubt
}

/// Numbers of the keys of a range.
fn keys_of(client: &Client, range: usize) -> Range<u32> {
    let (each, range) = (client.keys.count() / RANGES as u32, range as u32);
    range * each..(range + 1) * each
}

/// Creates the watches, each on a stream of its own.
async fn open(client: &Client) -> Result<Vec<Answers>> {
    let (start_revision, mut streams) = (client.revision().await? + 1, Vec::new());
    for watcher in 0..WATCHERS {
        let keys = keys_of(client, watcher % RANGES);
        let (key, range_end) = (key(keys.start), key(keys.end));
        let create = WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        streams.push(open_one(client, create).await?);
    }
    Ok(streams)
}

async fn open_one(client: &Client, create: WatchCreateRequest) -> Result<Answers> {
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut stream = client.channel().open(grpc::WATCH, &request).await?;
    let answer: WatchResponse = stream.next().await?;
    ensure!(answer.created && !answer.canceled, "a watch is refused: {:?}", answer.cancel_reason);
    Ok(stream)
}

/// Makes a round of a `load` that replaces one key with each write, while each connection has a watcher of all keys.
pub(super) async fn beside(client: &Rc<Client>, load: impl Future<Output = Result<Repetition>>) -> Result<Repetition> {
    let (watching, start) = (client.another().await?, client.revision().await?);
    let (mut watchers, mut reached) = (JoinSet::new(), Vec::new());
    for _ in 0..watching.connections() {
        let (key, range_end) = (key(0), key(client.keys.count()));
        let create =
            WatchCreateRequest { key, range_end, start_revision: start + 1, prev_kv: true, ..Default::default() };
        let stream =
            timeout(ANSWERED_WITHIN, open_one(&watching, create)).await.context("a watch is not created")??;
        let (client, revision) = (client.clone(), Rc::new(Cell::new(start)));
        reached.push(revision.clone());
        watchers.spawn_local(async move {
            let Err(error) = follow(stream, &revision).await;
            client.fail(WRONG, &error);
        });
    }
    let found = load.await?;
    let (end, begin) = (client.revision().await?, Instant::now());
    while reached.iter().any(|revision| revision.get() < end) {
        ensure!(begin.elapsed() < ANSWERED_WITHIN, "a watcher does not reach revision {end}");
        sleep(Duration::from_millis(10)).await;
    }
    Ok(found)
}

/// Makes a round of a `load` beside watchers that it does not concern.
pub(super) async fn beside_idle(client: &Client, load: impl Future<Output = Result<Repetition>>) -> Result<Repetition> {
    let watching = client.another().await?;
    let mut streams = Vec::new();
    for watcher in 0..IDLE_WATCHERS {
        let [key, range_end] = ['/', '0'].map(|last| format!("/registry/idle/{watcher}{last}").into());
        let create = WatchCreateRequest { key, range_end, ..Default::default() };
        streams.push(timeout(ANSWERED_WITHIN, open_one(&watching, create)).await.context("a watch is not created")??);
    }
    let found = load.await;
    drop(streams);
    found
}

/// Takes an event for each revision after the one that was `reached`, until the stream fails.
async fn follow(mut stream: Answers, reached: &Cell<i64>) -> Result<std::convert::Infallible> {
    loop {
        let answer: WatchResponse = stream.next().await?;
        ensure!(!answer.canceled, "a watch is cancelled: {:?}", answer.cancel_reason);
        for event in answer.events {
            let (revision, expected) = (event.kv.context("an event has no key")?.mod_revision, reached.get() + 1);
            ensure!(revision == expected, "an event has revision {revision} instead of {expected}");
            ensure!(
                event.prev_kv.is_some_and(|previous| !previous.value.is_empty()),
                "an event lacks its previous value"
            );
            reached.set(revision);
        }
    }
}

impl Round {
    /// Sends `rate` puts a second, answered or not. Returns those that are still under way.
    async fn write(self: &Rc<Self>, rate: u32, length: usize) -> Result<JoinSet<()>> {
        let period = Duration::from_secs(1) / rate;
        let (mut ticker, mut due, mut puts) = (Ticker::new(self.origin, period)?, period, JoinSet::new());
        while due < self.timed.end {
            while self.origin.elapsed() < due {
                ticker.tick().await?;
            }
            let stamp = crate::meter::nanos(due).to_le_bytes();
            let value = [&stamp[..], &self.client.value(length - stamp.len())].concat();
            let round = self.clone();
            puts.spawn_local(async move {
                let range = round.client.below(RANGES as u32) as usize;
                let keys = keys_of(&round.client, range);
                let revision = round.client.put(keys.start + round.client.below(keys.len() as u32), value.into()).await;
                round.written.borrow_mut()[range].extend(revision);
            });
            due += period;
        }
        Ok(puts)
    }

    /// Takes the events of one watcher, until its stream fails.
    async fn watch(&self, watcher: usize, mut stream: Answers) -> Result<std::convert::Infallible> {
        loop {
            let answer: WatchResponse = stream.next().await?;
            ensure!(!answer.canceled, "a watch is cancelled: {:?}", answer.cancel_reason);
            let now = Instant::now();
            for event in answer.events {
                let pair = event.kv.context("an event has no key")?;
                let due = Duration::from_nanos(u64::from_le_bytes(*pair.value.first_chunk().context("no value")?));
                self.seen.borrow_mut()[watcher].push(pair.mod_revision);
                self.client.meter.count();
                if self.timed.contains(&due) {
                    self.client.meter.record(self.origin + due, now);
                }
            }
        }
    }

    /// Whether a watcher still lacks the last put of its range.
    fn is_behind(&self) -> bool {
        let written = self.written.borrow();
        let lacks = |(watcher, seen): (usize, &Vec<i64>)| seen.last() < written[watcher % RANGES].iter().max();
        self.seen.borrow().iter().enumerate().any(lacks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_that_are_lost_doubled_reordered_or_foreign_are_noticed() {
        let written = [3, 5, 9];
        assert!(is_complete(&written, &[3, 5, 9], 0) && is_complete(&written, &[3, 4, 5, 9], 1));
        assert!(!is_complete(&written, &[3, 4, 5, 9], 0));
        for seen in [&[3, 9][..], &[3, 5, 5, 9], &[5, 3, 9], &[]] {
            assert!(!is_complete(&written, seen, 1), "{seen:?}");
        }
    }
}
