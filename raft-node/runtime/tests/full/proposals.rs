//! Commands: in which term they are proposed, how often they apply, and who gets their replies.

use bytes::Bytes;
use raft_node_runtime::sessions::{Once, Route, Session, SessionError};
use raft_node_runtime::{Consistency, Raft, RequestError};
use testkit::machines::{Counter, Fault, Gate, Gated};
use testkit::nodes::{GatedLog, IDS, Nodes, ONE, elected};
use testkit::{TIMEOUT, eventually};
use tokio::task::JoinSet;

#[tokio::test]
async fn a_command_for_one_term_is_not_proposed_when_its_node_leads_again() {
    let nodes = Nodes::in_memory(IDS);
    for id in IDS {
        nodes.start_raft(id, Counter::default()).await;
    }
    let group = nodes.rafts();
    let term = async |raft: &Raft| raft.status().await.expect("it runs").current_term;
    let first = group.leader().await;
    let before = term(&first).await;
    group.lead(group.without(first.id())[0].id()).await;
    group.lead(first.id()).await;
    let refused = first.propose_in(before, "decided long ago".into()).await;
    assert_eq!(refused, Err(RequestError::NotLeader { hint: None }));
    eventually("a command for the present term is taken", async || {
        let leader = group.leader().await;
        leader.propose_in(term(&leader).await, "now".into()).await
    })
    .await;
}

/// A route to a node whose replies are lost.
struct Mute<'a>(&'a Raft);

impl Route for Mute<'_> {
    type Error = RequestError;

    async fn send(&self, command: Bytes) -> Result<Bytes, RequestError> {
        self.0.send(command).await?;
        Err(RequestError::OutcomeUnknown)
    }
}

#[tokio::test]
async fn a_command_that_is_retried_at_the_next_leader_applies_once() {
    let nodes = Nodes::serving_clients(IDS);
    for id in IDS {
        nodes.start_raft(id, Once::new(Gated::counter())).await;
    }
    let first = nodes.rafts().leader().await;
    let mut session = Session::open(&first).await.expect("opened");
    let outcome = session.propose(&Mute(&first), b"one").await;
    assert_eq!(outcome, Err(SessionError::NoReply(RequestError::OutcomeUnknown)));

    // A node that has handed over names the next leader, and there the session goes on.
    let second = first.transfer_leadership(None).await.expect("handed over");
    let outcome = session.retry(&first).await;
    assert_eq!(outcome, Err(SessionError::NoReply(RequestError::NotLeader { hint: Some(second) })));
    assert_eq!(Counter::decode(&session.retry(&nodes.raft(second)).await.expect("it leads")), 1);

    // A client finds the leader by itself.
    let client = nodes.client(TIMEOUT);
    assert_eq!(Counter::decode(&session.propose(&client, b"two").await.expect("carried out")), 2);
    nodes.raft(second).snapshot().await.expect("made");
    nodes.stop(second).await;
    assert_eq!(Counter::decode(&session.retry(&client).await.expect("others lead")), 2);

    // This node has nothing of the sessions but what is in the snapshot.
    let machine = Gated::counter();
    let probe = machine.probe();
    nodes.start_raft(second, Once::new(machine)).await;
    let leader = nodes.rafts().lead(second).await;
    assert_eq!(probe.restores(), 1);
    assert_eq!(Counter::decode(&session.retry(&leader).await.expect("it leads")), 2);
    for raft in nodes.rafts().iter() {
        let count = eventually("a read is answered", async || raft.read("", Consistency::Linearizable).await).await;
        assert_eq!(Counter::decode(&count), 2);
    }
    client.close().await;
    nodes.stop_all().await;
}

#[tokio::test]
async fn nobody_gets_the_reply_to_the_command_of_another() {
    let nodes = Nodes::here([]);
    let raft = nodes.start_raft(ONE, Gated::counter().with_fault("bad", Fault::NoReply)).await;
    elected(&raft).await;
    let (bad, good) = tokio::join!(raft.propose("bad"), raft.propose("good"));
    assert_eq!(bad, Err(RequestError::OutcomeUnknown));
    assert!(good.is_err() || good.is_ok_and(|good| Counter::decode(&good.reply) == 2));
    assert_eq!(Counter::decode(&raft.propose("better").await.expect("applied").reply), 3);
    nodes.stop_all().await;
}

/// Tokio's runtime for several threads runs a task that was just woken first. A loop that is woken by each caller in turn
/// would make a write of each command. With one worker the order of the tasks does not depend on chance.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn callers_that_wait_for_their_replies_share_writes() {
    const CALLERS: usize = 32;
    const ROUNDS: usize = 200;
    let nodes = Nodes::here([]);
    let writing = Gate::default();
    let (transport, inbox) = nodes.endpoint(ONE);
    let builder = nodes.raft_builder(ONE, Gated::counter().prompt());
    let raft = builder.start_here(GatedLog::new(&writing, true), transport, inbox).await.expect("started");
    elected(&nodes.adopt_raft(raft.clone())).await;
    let mut callers = JoinSet::new();
    for raft in std::iter::repeat_n(raft, CALLERS) {
        callers.spawn(async move {
            for _ in 0..ROUNDS {
                raft.propose("x").await.expect("applied");
            }
        });
    }
    callers.join_all().await;
    nodes.stop_all().await;
    let writes = writing.calls();
    assert!(writes < CALLERS * ROUNDS / 4, "{writes} writes for {} commands", CALLERS * ROUNDS);
}
