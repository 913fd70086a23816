//! The loads, and the closed loops among them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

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

/// What is asked of a cluster, in the order of a run. The reads come first: they expect the first values, and the
/// memory that they are measured with does not depend on how many writes each side has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Load {
    /// Lists in pages of 500 keys
    List,
    /// Linearizable gets, 256 clients
    Get,
    /// Puts of 256 bytes, one client
    LonePut,
    /// 1000 watchers, and puts at a fixed rate
    Watch,
    /// Puts of 256 bytes, 256 clients
    Put,
    /// Kubernetes' compare-and-put of 2 KiB, 256 clients
    Cas,
    /// The same, while a watcher at each node takes all events with their previous values
    WatchedCas,
}

impl Load {
    /// Its name in tables.
    pub(super) fn name(self) -> &'static str {
        match self {
            Load::List => "list, pages of 500",
            Load::Get => "get, 256 clients",
            Load::LonePut => "put, 1 client",
            Load::Watch => "events, 1000 watchers",
            Load::Put => "put, 256 clients",
            Load::Cas => "compare-and-put, 256 clients",
            Load::WatchedCas => "compare-and-put, watched",
        }
    }

    /// Makes one round.
    pub(super) async fn measure(self, client: &Rc<Client>, plan: &Plan) -> Result<Repetition> {
        let keys = client.keys.count();
        let put = async move |client: &Client, _| client.put(client.below(keys), client.value(VALUE)).await.map(drop);
        // No two clients share a key, so each comparison must hold.
        let update = async move |client: &Client, number| {
            client.compare_and_put(client.below(keys / CLIENTS) * CLIENTS + number, client.value(OBJECT)).await
        };
        match self {
            Load::List => lists(client, plan).await,
            Load::Get => {
                closed(client, plan, CLIENTS, async move |client, _| client.get(client.below(keys)).await).await
            }
            Load::LonePut => closed(client, plan, 1, put).await,
            Load::Watch => watch::measure(client, plan, VALUE).await,
            Load::Put => closed(client, plan, CLIENTS, put).await,
            Load::Cas => closed(client, plan, CLIENTS, update).await,
            Load::WatchedCas => watch::beside(client, closed(client, plan, CLIENTS, update)).await,
        }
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
