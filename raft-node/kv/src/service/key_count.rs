//! Counts the store's keys in the background, for the node's status and its metrics.
//!
//! Without history a put does not look up its key, so no running count is possible, and the keys are walked. With
//! history, the store's blocks of keys answer for nearly all of them.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::KvService;
use crate::KvStore;
use crate::auth::Caller;
use crate::commands::{KeyRange, Phase, Range, request};

/// Least time between two counts.
const COUNT_EVERY: Duration = Duration::from_secs(1);
/// After each step of a walk, the store is left alone for so many times as long as the step took.
const REST: u32 = 200;
const MIN_REST: Duration = Duration::from_millis(50);
/// A walk pauses while the store spends more than this part of its time on writes. It would make them more expensive,
/// since the store then keeps its buffer in order.
const MAX_LOAD: f64 = 0.02;

impl KvService {
    /// The number of keys at the last count. `None` until the first count has ended.
    pub fn key_count(&self) -> Option<u64> {
        *self.key_count.lock()
    }
}

/// Counts whenever the store has changed. Never returns.
pub(super) async fn keep_counting(service: &KvService) {
    let mut counted = None;
    let mut rest = Duration::ZERO;
    loop {
        sleep(COUNT_EVERY).await;
        // The first grows with each batch of entries. The second also changes with a snapshot.
        let state = Some((service.store().batches().sum(), service.store().size()));
        if state == counted {
            continue;
        }
        let has_history = service.progress().phase == Phase::On;
        let count = if has_history { by_blocks(service).await } else { by_walk(service, &mut rest).await };
        match count {
            Some(count) => {
                *service.key_count.lock() = Some(count);
                counted = state;
            }
            None => tracing::debug!("the keys are not counted: the node does not answer"),
        }
    }
}

async fn by_blocks(service: &KvService) -> Option<u64> {
    let mut range = Range { count_only: true, ..Range::of(KeyRange::ALL) };
    let mut count = 0;
    loop {
        let began = Instant::now();
        let query = request::Slice { range: range.clone(), continues: false };
        let slice = service.peek(Some(&Caller::Node), query).await.ok()?.value;
        count += slice.count;
        let Some(next) = slice.next else { return Some(count) };
        range.keys.start = next;
        sleep(began.elapsed()).await;
    }
}

/// `rest` is the time that the store is owed for the last step, also for that of the walk before.
async fn by_walk(service: &KvService, rest: &mut Duration) -> Option<u64> {
    let mut start = Bytes::new();
    let mut count = 0;
    loop {
        let mut pause = MIN_REST.max(*rest);
        while is_busy_during(service, pause).await {
            pause = COUNT_EVERY;
        }
        let step = service.raft().upkeep(move |store: &mut KvStore| store.count_from(&start)).await.ok()?;
        *rest = REST * step.took;
        count += step.keys;
        let Some(next) = step.next else { return Some(count) };
        start = next;
    }
}

async fn is_busy_during(service: &KvService, time: Duration) -> bool {
    let before = service.store().batches().sum();
    sleep(time).await;
    service.store().batches().sum().saturating_sub(before) > time.mul_f64(MAX_LOAD)
}
