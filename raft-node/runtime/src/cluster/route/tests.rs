//! A node that leads alone, and whose own proposals get scripted responses.

use std::collections::VecDeque;

use parking_lot::Mutex;
use testkit::machines::Counter;
use testkit::{CLUSTER, Site};

use super::*;

const POLICY: Policy =
    Policy { timeout: Duration::from_mins(1), last_answer: Duration::ZERO, waits_out_refusals: true };

/// Gives these responses, and then succeeds.
struct Script(Mutex<VecDeque<Response>>);

impl Proposer for Script {
    #[expect(clippy::unused_async_trait_impl, reason = "the command takes effect only when the future is polled")]
    async fn propose_here(&self, _: Bytes) -> Response {
        self.0.lock().pop_front().unwrap_or(Response::Done("done".into()))
    }
}

async fn send(policy: Policy, repeat: Repeat, responses: &[Response]) -> Result<Bytes, GivenUp> {
    let site = Site::new();
    let tls = site.node_tls(NodeId(1));
    let builder = Raft::builder(Counter::default()).identity(NodeId(1), CLUSTER).data_dir(site.dir());
    let raft = builder.listen("127.0.0.1:0".parse().unwrap()).tls(tls).accept_forwarding().start().await.unwrap();
    raft.leader().wait_for(Option::is_some).await.unwrap();

    let router = Router::new(raft.clone(), policy).unwrap();
    let script = Script(Mutex::new(responses.iter().cloned().collect()));
    let request = Request::Write { group: raft.group(), command: "command".into() };
    let outcome = router.begin(repeat).at_leader(&request, &script).await;
    raft.shutdown();
    raft.stopped().await.unwrap();
    outcome
}

fn refused(later: bool) -> Response {
    Response::Refused { later, why: "no".to_owned() }
}

#[tokio::test]
async fn a_leader_admits_its_own_proposals_too() {
    let given_up = send(POLICY, Repeat::Never, &[refused(false)]).await.unwrap_err();
    assert_eq!((given_up.failure, given_up.is_out_of_time), (Failure::Refused("no".to_owned()), false));
}

#[tokio::test]
async fn a_write_without_effect_is_repeated_while_there_is_time() {
    let busy = |retry_after| Response::Busy { retry_after };
    let passing = [Response::NotLeader { hint: None }, Response::ShuttingDown, busy(Duration::from_millis(1))];
    assert_eq!(send(POLICY, Repeat::Never, &passing).await.unwrap(), "done");
    let given_up = send(POLICY, Repeat::Never, &[busy(POLICY.timeout)]).await.unwrap_err();
    assert!(given_up.is_out_of_time && given_up.doubt.is_none(), "{given_up:?}");
}

#[tokio::test]
async fn a_write_in_doubt_is_repeated_only_if_it_cannot_count_twice() {
    let given_up = send(POLICY, Repeat::Never, &[Response::Unknown]).await.unwrap_err();
    assert!(matches!(given_up.failure, Failure::InDoubt(..)) && given_up.doubt.is_some(), "{given_up:?}");
    for (repeat, is_remembered) in [(Repeat::Recognised, true), (Repeat::Harmless, false)] {
        assert_eq!(send(POLICY, repeat, &[Response::Unknown]).await.unwrap(), "done");
        let given_up = send(POLICY, repeat, &[Response::Unknown, refused(false)]).await.unwrap_err();
        assert_eq!(given_up.doubt.is_some(), is_remembered, "{repeat:?}");
    }
}

#[tokio::test]
async fn a_refusal_for_now_is_waited_out_only_by_policy() {
    assert_eq!(send(POLICY, Repeat::Never, &[refused(true)]).await.unwrap(), "done");
    let at_once = Policy { waits_out_refusals: false, ..POLICY };
    let given_up = send(at_once, Repeat::Never, &[refused(true)]).await.unwrap_err();
    assert_eq!(given_up.failure, Failure::RefusedForNow("no".to_owned()));
}

#[tokio::test]
async fn a_deposed_leader_has_the_time_of_the_policy_to_answer() {
    let (leader, leaders) = watch::channel(Some(NodeId(1)));
    leader.send_replace(Some(NodeId(2)));
    let late = sleep(Duration::from_millis(20));
    assert_eq!(while_it_leads(late, leaders.clone(), Duration::from_hours(1)).await, Some(()));
    assert_eq!(while_it_leads(std::future::pending::<()>(), leaders, Duration::ZERO).await, None);
}
