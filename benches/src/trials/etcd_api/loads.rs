//! The loads, and the closed loops among them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use xtask_cluster::flags::EtcdLoad;

use super::client::{Client, Keys};
use super::gauge::{Plan, WARM_UP, drain};
use super::watch;
use crate::scenario::Repetition;

const CLIENTS: u32 = 256;
/// Clients whose requests or answers are large.
const FEW_CLIENTS: u32 = 16;
/// Keys of a range.
const RANGE: u32 = 100;
/// The keys that old ranges read, and how often each has changed since.
const REWRITTEN: u32 = 1000;
const REWRITES: u32 = 3;
/// Bytes of the value of a put, and of an object of Kubernetes.
const VALUE: usize = 256;
const OBJECT: usize = 2048;
const LARGE_VALUE: usize = 100 << 10;
/// Time limit for the last list of a round.
const LISTED_WITHIN: Duration = Duration::from_mins(30);

/// Makes one round.
pub(super) async fn measure(load: EtcdLoad, client: &Rc<Client>, plan: &Plan) -> Result<Repetition> {
    let keys = client.keys.count();
    let put = async move |client: &Client, _| client.put(client.below(keys), client.value(VALUE)).await.map(drop);
    // No two clients share a key, so each comparison must hold.
    let update = async move |client: &Client, number| {
        client.compare_and_put(client.below(keys / CLIENTS) * CLIENTS + number, client.value(OBJECT)).await
    };
    match load {
        EtcdLoad::List => lists(client, plan).await,
        EtcdLoad::Get => {
            closed(client, plan, CLIENTS, async move |client, _| client.get(client.below(keys)).await).await
        }
        EtcdLoad::Range => ranges(client, plan, client.keys.clone(), 0).await,
        EtcdLoad::OldRange => {
            let old_keys = client.keys.first(REWRITTEN);
            let revision = client.revision().await?;
            for _ in 0..REWRITES {
                client.rewrite(REWRITTEN).await?;
            }
            ranges(client, plan, old_keys, revision).await
        }
        EtcdLoad::LonePut => closed(client, plan, 1, put).await,
        EtcdLoad::Watch => watch::measure(client, plan, VALUE).await,
        EtcdLoad::Put => closed(client, plan, CLIENTS, put).await,
        EtcdLoad::PrefixWatchers => watch::beside_idle(client, closed(client, plan, CLIENTS, put)).await,
        EtcdLoad::Cas => closed(client, plan, CLIENTS, update).await,
        EtcdLoad::WatchedCas => watch::beside(client, closed(client, plan, CLIENTS, update)).await,
        EtcdLoad::LargePut => {
            let put = async move |client: &Client, _| {
                client.put(client.below(keys), client.value(LARGE_VALUE)).await.map(drop)
            };
            closed(client, plan, FEW_CLIENTS, put).await
        }
    }
}

/// Random ranges among `keys`, which are as at this revision; 0: now.
async fn ranges(client: &Rc<Client>, plan: &Plan, keys: Rc<Keys>, revision: i64) -> Result<Repetition> {
    let range = async move |client: &Client, _| {
        let first = client.below(keys.count() - RANGE);
        client.range(first..first + RANGE, revision, &keys).await
    };
    closed(client, plan, FEW_CLIENTS, range).await
}

/// Each of `count` tasks makes one `request` after the other. That gets the number of its task.
async fn closed(
    client: &Rc<Client>,
    plan: &Plan,
    count: u32,
    request: impl AsyncFn(&Client, u32) -> Option<()> + Clone + 'static,
) -> Result<Repetition> {
    let (is_over, mut tasks) = (Rc::new(Cell::new(false)), JoinSet::new());
    for number in 0..count {
        let (client, is_over) = (client.clone(), is_over.clone());
        let request = request.clone();
        tasks.spawn_local(async move {
            while !is_over.get() {
                let begin = Instant::now();
                if request(&client, number).await.is_some() {
                    client.done(begin);
                }
            }
        });
    }
    sleep(WARM_UP).await;
    let found = plan.measure(&client.meter, sleep(plan.time)).await;
    is_over.set(true);
    drain(tasks).await?;
    Ok(found)
}

/// Whole lists, one after the other. Each round lists another part of the keys, as long as there is one.
async fn lists(client: &Client, plan: &Plan) -> Result<Repetition> {
    let length = plan.list_keys.min(client.keys.count());
    let first = plan.round % (client.keys.count() / length) * length;
    let all = async {
        let begin = Instant::now();
        while begin.elapsed() < plan.time {
            client.list(first..first + length).await;
        }
    };
    timeout(plan.time + LISTED_WITHIN, plan.measure(&client.meter, all)).await.context("a list does not end")
}
