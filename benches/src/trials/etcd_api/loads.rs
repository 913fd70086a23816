//! The loads, and the closed loops among them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use xtask_cluster::flags::EtcdLoad;

use super::client::Client;
use super::gauge::{Plan, WARM_UP, drain};
use super::watch;
use crate::scenario::Repetition;

const CLIENTS: u32 = 256;
/// Bytes of the value of a put, and of an object of Kubernetes.
const VALUE: usize = 256;
const OBJECT: usize = 2048;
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
        EtcdLoad::LonePut => closed(client, plan, 1, put).await,
        EtcdLoad::Watch => watch::measure(client, plan, VALUE).await,
        EtcdLoad::Put => closed(client, plan, CLIENTS, put).await,
        EtcdLoad::Cas => closed(client, plan, CLIENTS, update).await,
        EtcdLoad::WatchedCas => watch::beside(client, closed(client, plan, CLIENTS, update)).await,
    }
}

/// Each of `count` tasks makes one `request` after the other. That gets the number of its task.
async fn closed(
    client: &Rc<Client>,
    plan: &Plan,
    count: u32,
    request: impl AsyncFn(&Client, u32) -> Option<()> + Copy + 'static,
) -> Result<Repetition> {
    let (is_over, mut tasks) = (Rc::new(Cell::new(false)), JoinSet::new());
    for number in 0..count {
        let (client, is_over) = (client.clone(), is_over.clone());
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
