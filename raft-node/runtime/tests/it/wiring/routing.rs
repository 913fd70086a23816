//! A node that leads alone, and whose own proposals get scripted responses.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_core::NodeId;
use raft_node_api::protocol::{Request, Response};
use raft_node_client::retry::Failure;
use raft_node_runtime::cluster::route::{GivenUp, Policy, Proposer, Repeat};
use raft_node_runtime::layout::Layout;
use raft_node_runtime::repair::{Repair, Repairs};
use raft_node_runtime::{Node, NodeSettings};
use raft_storage::Identity;
use testkit::machines::Counter;
use testkit::{CLUSTER, Site};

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
    let id = NodeId(1);
    let mut settings = NodeSettings::default();
    settings.identity = Some(Identity::new(CLUSTER, id));
    settings.data_dir = Some(site.dir().to_owned());
    settings.tls = Some(site.node_tls(id));
    settings.listen = Some("127.0.0.1:0".parse().unwrap());
    let repair = Repair::open(site.dir(), Layout::default(), CLUSTER, id, Repairs::Never).unwrap();
    let launched = Node::launch(settings, repair, Counter::default(), policy).await.unwrap();
    let router = launched.router();
    let raft = &router.raft;
    raft.leader().wait_for(Option::is_some).await.unwrap();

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
