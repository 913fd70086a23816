//! Commands that are declared quick run on the node's loop, and no others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{App, Call, Queries, Replica};
use serde::{Deserialize, Serialize};
use testkit::apps::assert_refused;
use testkit::machines::Gate;
use testkit::{eventually, soon};

/// Whether a node has asked about a [`Command::Watched`].
static WAS_ASKED: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Quick,
    /// Quick, and sets [`WAS_ASKED`].
    Watched,
    /// Passes the gate.
    Slow,
}

/// Replies whether the command was applied on the loop.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Probe {
    #[serde(skip)]
    gate: Gate,
}

fn is_on_loop() -> bool {
    std::thread::current().name().is_some_and(|name| name.starts_with("raft-node-"))
}

impl App for Probe {
    type Command = Command;
    type Reply = bool;

    fn is_quick(command: &Command) -> bool {
        WAS_ASKED.fetch_or(*command == Command::Watched, Ordering::Relaxed);
        *command != Command::Slow
    }

    fn apply(&mut self, command: Command) -> bool {
        if command == Command::Slow {
            self.gate.pass().unwrap();
        }
        is_on_loop()
    }
}

impl Queries for Probe {
    type Query = ();
    type Answer = ();

    fn query(&self, (): ()) {}
}

/// A command goes to an applier thread as long as that has not ended its last turn.
async fn reaches_the_loop(node: &Replica<Probe>) {
    eventually("a command is applied on the loop", async || node.submit(Command::Quick).await.unwrap()).await;
}

#[tokio::test]
async fn a_slow_apply_of_an_undeclared_command_costs_no_leadership() {
    let app = Probe::default();
    let gate = app.gate.clone();
    let cluster = TestCluster::start_with(3, move |_| Replica::builder(app.clone())).await.unwrap();
    reaches_the_loop(&cluster.follower().await.unwrap()).await;
    let leader = cluster.leader().await.unwrap();
    let before = leader.raft().status().await.unwrap();
    let closed = gate.closed();
    let (was_on_loop, ()) = tokio::join!(leader.submit(Command::Slow), async {
        gate.holds(3).await;
        tokio::time::sleep(3 * before.election_timeout).await;
        for id in (1..=3).map(NodeId) {
            let status = soon("the loop answers", cluster.node(id).unwrap().raft().status()).await.unwrap();
            assert_eq!((status.current_term, status.leader), (before.current_term, Some(leader.id())));
        }
        drop(closed);
    });
    assert_eq!(was_on_loop, Ok(false));
}

#[tokio::test]
async fn a_quick_command_leaves_the_loop_while_a_reader_has_the_state() {
    let cluster = TestCluster::<Probe>::start(1).await.unwrap();
    let node = cluster.leader().await.unwrap();
    reaches_the_loop(&node).await;
    let gate = Gate::default();
    let closed = gate.closed();
    let reader = std::thread::spawn({
        let node = node.clone();
        let gate = gate.clone();
        move || node.read_stale(|_| gate.pass().unwrap())
    });
    gate.reached().await;
    let (was_on_loop, ()) = tokio::join!(node.submit(Command::Watched), async {
        eventually("the command is committed", async || WAS_ASKED.load(Ordering::Relaxed)).await;
        soon("the loop answers", node.raft().status()).await.unwrap();
        drop(closed);
    });
    assert_eq!(was_on_loop, Ok(false));
    reader.join().unwrap().unwrap();
    reaches_the_loop(&node).await;
}

#[tokio::test]
async fn the_loop_checks_the_rights_to_quick_commands_and_to_no_others() {
    let checked_on_loop = Arc::new(Mutex::new(Vec::new()));
    let checked = checked_on_loop.clone();
    let allows = move |name: &str, call: Call<'_, Command, ()>| {
        if let Call::Submit(command) = call
            && is_on_loop()
        {
            checked.lock().push(*command);
        }
        name == "web"
    };
    let builder = move |_| Replica::builder(Probe::default()).serve_clients(allows.clone());
    let cluster = TestCluster::start_with(1, builder).await.unwrap();
    let web = cluster.remote("web").await.unwrap();
    let stranger = cluster.remote("stranger").await.unwrap();
    web.submit(Command::Quick).await.unwrap();
    assert_eq!(*checked_on_loop.lock(), []);

    for command in [Command::Quick, Command::Slow] {
        web.submit(command).await.unwrap();
        assert_refused(stranger.submit(command).await, "may not submit");
    }
    checked_on_loop.lock().dedup();
    assert_eq!(*checked_on_loop.lock(), [Command::Quick]);
}
