//! The commands of a remote take effect once, with a version and a time.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raft_node_client::Error;
use raft_node_remote::format;
use raft_node_remote::wire::Submission;
use raft_node_replica::testing::TestCluster;
use testkit::apps::{AlarmCommand, assert_refused, sees};
use testkit::{Increments, Load, Outcome, eventually};
use tokio::time::sleep;

use super::{ONE, cluster, refusal, remote};
use crate::calculator::{Command, Query};
use crate::support::{HOUR, alarms, system_time};

#[tokio::test]
async fn a_remote_counts_exactly_while_leaders_crash_and_its_connections_are_cut() {
    let mut cluster = cluster::<true>().await;
    let counter = remote(&cluster, "web").await;
    let mut load = Load::new();
    for _ in 0..16 {
        let counter = counter.clone();
        load.spawn("counter", move |_| {
            let counter = counter.clone();
            async move { Outcome::Acknowledged(Some(counter.submit(ONE).await.unwrap())) }
        });
    }
    for _ in 0..2 {
        load.progress(100).await;
        let leader = cluster.leader().await.unwrap().id();
        cluster.crash(leader).await.unwrap();
        load.progress(100).await;
        cluster.restart(leader).await.unwrap();
        // The cut has to meet a command that was sent.
        let repeated = counter.client().repeated();
        while counter.client().repeated() == repeated {
            load.progress(100).await;
            cluster.isolate_remote(&counter);
            sleep(Duration::from_secs(1)).await;
            cluster.reconnect_remote(&counter);
        }
    }
    let history = load.finish().await;
    history.check::<Increments>();
    assert_eq!(counter.query(Query::Sum).await, Ok(history.acknowledged().to_string()));
    cluster.compare().await.unwrap();
}

#[tokio::test]
async fn a_client_that_opens_sessions_without_end_is_held_back_alone() {
    let cluster = cluster::<false>().await;
    let (flooding, web) = (remote(&cluster, "flood").await.client(), remote(&cluster, "web").await);
    let command = format::encode(format::COMMAND, &ONE).unwrap();
    let open = Submission { place: None, command: &command }.encode();
    let is_held_back = |outcome: &Result<Bytes, Error>| {
        outcome.as_ref().is_err_and(|error| error.to_string().contains("too many sessions"))
    };
    let burst = || join_all((0..6000).map(|_| flooding.write(open.clone())));
    eventually("it is held back", async || burst().await.iter().any(is_held_back)).await;
    assert_eq!(web.submit(ONE).await, Ok(1));
}

#[tokio::test]
async fn a_remote_command_gets_the_agreed_time() {
    let mut cluster = TestCluster::start_with(3, |_| alarms::<true>().serve_clients(|_, _| true)).await.unwrap();
    let web = cluster.remote("web").await.unwrap();
    let before = web.submit(AlarmCommand::Note(0)).await.unwrap();
    assert!(before.abs_diff(system_time()) < Duration::from_mins(10));
    cluster.advance_time(HOUR).await.unwrap();
    assert!(web.submit(AlarmCommand::Note(0)).await.unwrap() >= before + HOUR);
}

#[tokio::test]
async fn a_remote_command_waits_for_versions() {
    let cluster = cluster::<true>().await;
    let web = remote(&cluster, "web").await;
    assert_refused(refusal(&web, || Command::Needs(2)).await, "needs version 2 on all members");
    // On a busy machine, a member may not tell its version in time.
    eventually("it is accepted", async || web.submit(Command::Needs(1)).await).await;
    sees(&cluster.leader().await.unwrap(), |view| view.required_version == 1).await;
}
