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

impl KvService {
    /// The number of keys at the last count. `None` until the first count has ended.
    pub fn key_count(&self) -> Option<u64> {
        *self.key_count.lock()
    }
}

/// Counts whenever the store has changed. Never returns.
pub(super) async fn keep_counting(service: &KvService) {
    let mut counted = None;
    loop {
        // The first grows with each batch of entries. The second also changes with a snapshot.
        let state = Some((service.store().batches().sum(), service.store().size()));
        if state != counted {
            let count =
                if service.progress().phase == Phase::On { by_blocks(service).await } else { by_walk(service).await };
            match count {
                Some(count) => {
                    *service.key_count.lock() = Some(count);
                    counted = state;
                }
                None => tracing::debug!("the keys are not counted: the node does not answer"),
            }
        }
        sleep(COUNT_EVERY).await;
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

async fn by_walk(service: &KvService) -> Option<u64> {
    let mut start = Bytes::new();
    let mut count = 0;
    loop {
        let step = service.raft().upkeep(move |store: &mut KvStore| store.count_from(&start)).await.ok()?;
        count += step.keys;
        let Some(next) = step.next else { return Some(count) };
        start = next;
        sleep(REST * step.took).await;
    }
}
