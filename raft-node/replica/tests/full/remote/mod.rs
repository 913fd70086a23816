//! Clients that are no members.

mod admin;
mod commands;
mod connections;
mod queries;
mod refusals;
mod rights;

use std::time::Duration;

use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Admin, Call, RemoteOptions, Replica, ReplicaError};
use testkit::eventually;

use crate::calculator::{Calculator, CalculatorRemote, Command, Query};

const ONE: Command = Command::Add(1);

fn rights(name: &str, call: &Call<'_, Command, Query>) -> bool {
    match (name, call) {
        ("panic", _) => panic!("no rule for this name"),
        ("root", _) | ("janitor", Call::Admin(Admin::Snapshot)) => true,
        (_, Call::Submit(Command::Divide(_)) | Call::Query(Query::Filler(_))) | ("reader", Call::Submit(_)) => false,
        (_, call) => matches!(call, Call::Submit(_) | Call::Query(_)),
    }
}

async fn cluster<const USES_TIME: bool>() -> TestCluster<Calculator<USES_TIME>> {
    let test_thread = std::thread::current().id();
    let builder = move |_| {
        Replica::builder(Calculator::default()).timeout(Duration::from_mins(1)).serve_clients(move |name, call| {
            assert_eq!(std::thread::current().id(), test_thread, "the closure runs on the application's runtime");
            rights(name, &call)
        })
    };
    TestCluster::start_with(3, builder).await.unwrap()
}

async fn remote<const USES_TIME: bool>(cluster: &TestCluster<Calculator<USES_TIME>>, name: &str) -> CalculatorRemote {
    cluster.remote_with(name, RemoteOptions::default().timeout(Duration::from_mins(2))).await.unwrap()
}

/// Repeats a command that the node refuses, if a busy machine has made the client doubt an earlier attempt.
async fn refusal(remote: &CalculatorRemote, command: impl Fn() -> Command) -> Result<u64, ReplicaError> {
    eventually("the outcome is known", async || {
        Some(remote.submit(command()).await).filter(|outcome| !matches!(outcome, Err(ReplicaError::OutcomeUnknown(_))))
    })
    .await
}
