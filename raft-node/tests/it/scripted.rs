//! Clients and the command line against nodes that answer as a test tells them to.

use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::protocol::{Member, NodeStatus, Request, Response};
use raft_node::client::{Client, Error, Missing};
use raft_node::kv::{Command, Reply};
use raft_node::sessions::Route;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::actor::Deed::{HangUp, Ignore, Say, SayAndHangUp, SayInPieces, SayLater};
use crate::actor::{Actor, done, follower, is_write, refers_to, status, without_sessions};
use crate::cluster::Cluster;

/// Runs the program against the actors.
async fn run(cluster: &Cluster, command: &str, arguments: &[&str]) -> (Option<i32>, String, String) {
    let mut command = cluster.command(command);
    command.args(arguments);
    let output = tokio::task::spawn_blocking(move || command.output()).await.expect("no panic");
    let Output { status, stdout, stderr } = output.expect("it runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (status.code(), text(&stdout), text(&stderr))
}

/// An answer counts even if the connection ends right after it. On a busy machine the client finds both at once, and may have something to send just then.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_answer_counts_although_the_connection_ends_right_after_it() {
    let cluster = Cluster::prepare(1, "");
    let script = |request: &Request| {
        if is_write(request) { SayAndHangUp(Response::Done(Bytes::from_static(b"done"))) } else { Ignore }
    };
    let _node = Actor::start(&cluster, 1, script);
    let busy = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            for _ in 0..10 {
                // The last one's connection may not have ended yet.
                let client = without_sessions(&cluster, &[1]);
                let others = async {
                    loop {
                        let reader = client.clone();
                        tokio::spawn(async move { drop(reader.get(b"k", Consistency::Stale).await) });
                        std::thread::sleep(Duration::from_millis(20));
                        tokio::task::yield_now().await;
                    }
                };
                tokio::select! {
                    written = client.write(Bytes::new()) => assert_eq!(written.expect("it was answered"), "done"),
                    () = others => {}
                }
            }
        });
    };
    tokio::task::spawn_blocking(busy).await.expect("no panic");
}

/// Starts writes, with this interval, until one of them succeeds. Fails after 20 seconds.
async fn write_until_it_succeeds(client: &Client, between: Duration) {
    let (succeeded, mut success) = mpsc::channel(1);
    let writes = async {
        loop {
            let (client, succeeded) = (client.clone(), succeeded.clone());
            tokio::spawn(async move {
                if client.put(b"k", b"v").await.is_ok() {
                    let _ = succeeded.try_send(());
                }
            });
            tokio::time::sleep(between).await;
        }
    };
    let outcome = async {
        tokio::select! {
            Some(()) = success.recv() => {}
            () = writes => {}
        }
    };
    tokio::time::timeout(Duration::from_secs(20), outcome).await.expect("one of them succeeds");
}

/// Writes succeed again after an outage. Each waits for the one before it to open a session, and when that gives up, has only the interval between the two left.
#[tokio::test]
async fn writes_go_on_after_an_outage_although_all_want_a_session() {
    let cluster = Cluster::prepare(1, "");
    let (begin, asked) = (Instant::now(), Arc::new(AtomicUsize::new(0)));
    let registers = asked.clone();
    let _node = Actor::start(&cluster, 1, move |request| {
        let Request::Write { command, .. } = request else { return Ignore };
        let register = matches!(Command::decode(command), Ok(Command::Register));
        let reply = if register { Reply::Registered { session: 7 } } else { Reply::Written { revision: 8 } };
        let mut body = BytesMut::new();
        reply.encode_to(&mut body);
        let answer = Response::Done(body.freeze());
        if !register {
            return Say(answer);
        }
        registers.fetch_add(1, Ordering::Relaxed);
        if begin.elapsed() < Duration::from_millis(600) { Ignore } else { SayLater(Duration::from_millis(50), answer) }
    });
    let client = cluster.client_with(|config| config.timeout = Duration::from_millis(300));
    write_until_it_succeeds(&client, Duration::from_millis(5)).await;
    let asked = asked.load(Ordering::Relaxed);
    assert!(asked < 20, "{asked} sessions were asked for");
}

/// An attempt to connect goes on when the requests that wait for it time out. Here none of them has as much time as a connection needs.
#[tokio::test]
async fn a_node_is_reached_although_nobody_has_the_time_to_wait_for_it() {
    let cluster = Cluster::prepare(1, "");
    let _node = Actor::start(&cluster, 1, |_| {
        let mut body = BytesMut::new();
        Reply::Written { revision: 8 }.encode_to(&mut body);
        Say(Response::Done(body.freeze()))
    });
    let client = cluster.client_with(|config| (config.timeout, config.sessions) = (Duration::from_millis(1), false));
    write_until_it_succeeds(&client, Duration::from_millis(10)).await;
}

/// An answer over the limit fails its own request, and no others on the same connection.
#[tokio::test]
async fn an_answer_that_is_too_long_is_of_no_consequence_for_others() {
    let cluster = Cluster::prepare(1, "");
    let _node = Actor::start(&cluster, 1, |request| match request {
        Request::Write { .. } => SayLater(Duration::from_millis(300), Response::Done(Bytes::from_static(b"done"))),
        Request::Read { .. } => Say(Response::Done(Bytes::from(vec![0; 65 << 20]))),
        _ => Ignore,
    });
    let client = without_sessions(&cluster, &[1]);
    let (long, short) =
        tokio::join!(client.read(Bytes::new(), Consistency::Stale), client.write(Bytes::from_static(b"x")));
    assert!(matches!(&long, Err(Error::BadAnswer(why)) if why.contains("limit")), "{:?}", long.map(|body| body.len()));
    assert_eq!(short.expect("it was answered"), "done");
}

/// A client follows a hint to a node's new address. Here the machine of node 2 was replaced, and the old one still runs.
#[tokio::test]
async fn a_node_is_asked_where_the_others_say_that_it_is() {
    let cluster = Cluster::prepare(2, "");
    let old = Actor::start(&cluster, 2, |_| Say(Response::NotLeader { hint: None }));
    let new = Actor::start_elsewhere(&cluster, 2, |_| done(b"new"));
    let (was, is, hints) = (old.address.clone(), new.address.clone(), AtomicUsize::new(0));
    let _other = Actor::start(&cluster, 1, move |_| {
        refers_to(2, if hints.fetch_add(1, Ordering::Relaxed) == 0 { &was } else { &is })
    });
    for configured in [&[1][..], &[1, 2]] {
        let client = without_sessions(&cluster, configured);
        let reply = client.write(Bytes::from_static(b"a")).await.expect("the new one leads");
        assert_eq!((&reply[..], client.leader()), (&b"new"[..], Some(NodeId(2))));
    }
    assert!(old.asked(is_write) > 0, "it was believed to be there once");
}

/// If nobody answers at the address in a hint, the client tries the configured one. Clients may have to take another way than the nodes themselves.
#[tokio::test]
async fn a_configured_address_remains_an_alternative() {
    let cluster = Cluster::prepare(2, "");
    let _leader = Actor::start(&cluster, 2, |_| done(b"done"));
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
    let internal = silent.local_addr().expect("bound").to_string();
    let _other = Actor::start(&cluster, 1, move |_| refers_to(2, &internal));
    let client = without_sessions(&cluster, &[1, 2]);
    for _ in 0..3 {
        client.write(Bytes::from_static(b"a")).await.expect("it leads");
    }
}

#[tokio::test]
async fn the_status_of_a_node_that_moved_is_its_own() {
    let cluster = Cluster::prepare(2, "");
    let told = |node: u64, identity: u64, members: &[(u64, &Actor, u64)]| {
        let member = |actor: &Actor, identity| Member {
            role: "voter".into(),
            address: actor.address.clone(),
            name: String::new(),
            identity,
        };
        let members = members.iter().map(|(id, actor, identity)| (NodeId(*id), member(actor, *identity))).collect();
        NodeStatus { node: NodeId(node), identity, members, membership_index: identity, ..NodeStatus::default() }
    };
    let _old = Actor::start(&cluster, 2, follower(told(2, 7, &[])));
    let new = Actor::start_elsewhere(&cluster, 2, follower(told(2, 8, &[])));
    let leader = NodeStatus { membership_index: 9, ..told(1, 0, &[(2, &new, 8)]) };
    let _leader = Actor::start(&cluster, 1, follower(leader));
    let all = cluster.client().status_of_all().await;
    assert_eq!(all[&NodeId(2)].as_ref().expect("it answers").identity, 8);
}

/// Requests that wait for a session time out at the same time, not one after the other.
#[tokio::test]
async fn those_who_wait_for_a_session_fail_together() {
    let cluster = Cluster::prepare(1, "");
    let _mute = Actor::start(&cluster, 1, |_| Ignore);
    let timeout = Duration::from_millis(500);
    let client = cluster.client_with(|config| config.timeout = timeout);
    let (start, mut puts) = (Instant::now(), JoinSet::new());
    for _ in 0..64 {
        let client = client.clone();
        puts.spawn(async move { client.put(b"k", b"v").await });
    }
    while let Some(put) = puts.join_next().await {
        let error = put.expect("no panic").expect_err("there is no answer");
        // The put itself was never sent.
        assert!(matches!(error, Error::Timeout { reason: Missing::Answer, .. }), "{error}");
    }
    // In turn it would take 64 times as long; a machine that is busy with other things may need more than one.
    assert!(start.elapsed() < 32 * timeout, "{:?}", start.elapsed());
}

#[tokio::test]
async fn who_answers_a_read_need_not_lead() {
    let cluster = Cluster::prepare(1, "");
    let _follower = Actor::start(&cluster, 1, |_| done(b""));
    let client = cluster.client();
    client.read(Bytes::new(), Consistency::Linearizable).await.expect("an answer");
    assert_eq!(client.leader(), None);
    client.write(Bytes::new()).await.expect("an answer");
    assert_eq!(client.leader(), Some(NodeId(1)));
}

/// A request that times out is no reason to avoid the leader.
#[tokio::test]
async fn one_slow_request_does_not_keep_others_from_the_leader() {
    let cluster = Cluster::prepare(2, "");
    let leader = Actor::start(&cluster, 1, |request| match request {
        Request::Write { command, .. } if command == "quick" => done(b"done"),
        _ => Ignore,
    });
    let _follower = Actor::start(&cluster, 2, move |_| refers_to(1, &leader.address));
    let client = cluster.client_with(|config| (config.sessions, config.timeout) = (false, Duration::from_millis(500)));
    let slow = client.write(Bytes::from_static(b"slow")).await.expect_err("no answer");
    assert!(matches!(slow, Error::OutcomeUnknown { .. }), "{slow}");
    client.write(Bytes::from_static(b"quick")).await.expect("it leads as before");
}

/// A client goes on waiting while an answer is arriving. A megabyte over a slow link takes longer than a node usually needs.
#[tokio::test]
async fn an_answer_that_is_arriving_is_waited_for() {
    let cluster = Cluster::prepare(1, "");
    let answer = Bytes::from(vec![7; 600]);
    let said = Response::Done(answer.clone());
    let node = Actor::start(&cluster, 1, move |request| match request {
        Request::Read { .. } => SayInPieces(6, Duration::from_millis(300), said.clone()),
        _ => Ignore,
    });
    let client = cluster.client_with(|config| config.timeout = Duration::from_secs(20));
    let read = client.read(Bytes::new(), Consistency::Linearizable).await;
    assert_eq!((read, node.asked(|request| matches!(request, Request::Read { .. }))), (Ok(answer), 1));
}

/// A command that is refused when it is repeated has an unknown outcome. The first node may have carried it out before it was lost; the next one has other limits.
#[tokio::test]
async fn what_is_refused_when_it_is_repeated_may_have_been_done() {
    let cluster = Cluster::prepare(2, "");
    let writes = Arc::new(AtomicUsize::new(0));
    let script = |writes: Arc<AtomicUsize>| {
        move |request: &Request| match request {
            Request::Write { .. } if writes.fetch_add(1, Ordering::Relaxed) == 0 => HangUp,
            Request::Write { .. } => Say(Response::TooLarge { size: 2, limit: 1 }),
            _ => Ignore,
        }
    };
    let _nodes = [1, 2].map(|id| Actor::start(&cluster, id, script(writes.clone())));
    let outcome = Route::send(&cluster.client(), Bytes::from_static(b"x")).await;
    assert!(matches!(&outcome, Err(Error::OutcomeUnknown { why }) if why.contains("2 bytes")), "{outcome:?}");
}

/// A transfer without a target is not repeated after a lost reply: the next leader would hand over as well.
#[tokio::test]
async fn a_transfer_to_anybody_is_asked_for_once() {
    let cluster = Cluster::prepare(2, "");
    let is_transfer = |request: &Request| matches!(request, Request::Transfer { .. });
    let actors = [1, 2].map(|id| Actor::start(&cluster, id, |_| HangUp));
    let client = cluster.client();
    let error = client.transfer_leadership(None).await.expect_err("the reply is lost");
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}");
    assert_eq!(actors.iter().map(|actor| actor.asked(is_transfer)).sum::<usize>(), 1);
}

#[tokio::test]
async fn a_transfer_has_failed_when_another_node_took_over() {
    let cluster = Cluster::prepare(1, "");
    let _node = Actor::start(&cluster, 1, |_| done(&[3, 0, 0, 0, 0, 0, 0, 0]));
    assert_eq!(run(&cluster, "transfer", &["--to", "3"]).await.0, Some(0));
    let (code, _, error) = run(&cluster, "transfer", &["--to", "2"]).await;
    assert_eq!((code, error.as_str()), (Some(1), "error: node 3 leads now, not node 2\n"));
}

/// `--timeout` does not limit how long a node writes its snapshot, but `--wait` does. All of the state is written, which takes longer than any other request.
#[tokio::test]
async fn a_snapshot_may_take_its_time() {
    let cluster = Cluster::prepare(1, "");
    let _node = Actor::start(&cluster, 1, |request| match request {
        Request::Snapshot { .. } => {
            SayLater(Duration::from_secs(2), Response::Done(Bytes::from_static(&[9, 0, 0, 0, 0, 0, 0, 0])))
        }
        _ => {
            let own = Member { role: "voter".into(), address: String::new(), name: String::new(), identity: 0 };
            status(&NodeStatus { members: [(NodeId(1), own)].into(), ..NodeStatus::default() })
        }
    });
    let (code, made, error) = run(&cluster, "snapshot", &["--timeout", "1s", "--json"]).await;
    assert_eq!((code, made.as_str()), (Some(0), "{\"nodes\":[{\"index\":9,\"node\":1}]}\n"), "{error}");
    let (code, _, error) = run(&cluster, "snapshot", &["--wait", "1s"]).await;
    assert_eq!(code, Some(5), "{error}");
    assert!(error.contains("node 1 may still be writing its snapshot; --wait gives it more time"), "{error}");
    assert!(!error.contains("nothing was done"), "{error}");
}

#[tokio::test]
async fn a_snapshot_is_asked_for_again_whenever_the_connection_is_lost() {
    let cluster = Cluster::prepare(1, "");
    let asked = AtomicUsize::new(0);
    let _node = Actor::start(&cluster, 1, move |_| {
        if asked.fetch_add(1, Ordering::Relaxed) < 4 { HangUp } else { done(&[9, 0, 0, 0, 0, 0, 0, 0]) }
    });
    assert_eq!(cluster.client().snapshot(NodeId(1), Duration::from_mins(1)).await, Ok(9));
}

/// The status of a leader whose membership has node 2 in this role, or not at all.
fn leader_with(role: Option<&str>) -> NodeStatus {
    let member = |role: &str| {
        (NodeId(2), Member { role: role.into(), address: "two:1".into(), name: String::new(), identity: 5 })
    };
    let (commit_index, membership_index) = (9, 7);
    let members = role.into_iter().map(member).collect();
    NodeStatus {
        node: NodeId(1),
        role: "leader".into(),
        commit_index,
        membership_index,
        members,
        ..NodeStatus::default()
    }
}

/// Changes are tried again if they are refused for a passing reason: the leader is new, or another change is in progress.
#[tokio::test]
async fn changes_of_the_membership_are_tried_again_as_long_as_there_is_time() {
    let cluster = Cluster::prepare(1, "");
    let refusals = AtomicUsize::new(0);
    let _leader = Actor::start(&cluster, 1, move |request| match request {
        Request::Member { .. } if refusals.fetch_add(1, Ordering::Relaxed) % 3 < 2 => {
            Say(Response::Refused { later: true, why: "there is another change".into() })
        }
        Request::Member { .. } => done(&[42]),
        _ => Ignore,
    });
    for (command, role) in [("remove", "removed"), ("promote", "voter")] {
        let (code, out, error) = run(&cluster, "member", &[command, "2", "--json", "--timeout", "30s"]).await;
        assert_eq!(code, Some(0), "{error}");
        let said = |text: &str| serde_json::from_str::<Value>(text).expect("JSON");
        assert_eq!(said(&out), json!({ "node": 2, "role": role, "index": 42 }));
        assert_eq!(said(&error), json!({ "waiting": "there is another change" }), "once");
    }
}

/// A change that is in effect already counts as done. The answer to an earlier attempt may have been lost.
#[tokio::test]
async fn a_change_that_was_made_before_is_done() {
    for (command, role, code) in [
        ("remove", None, 0),
        ("remove", Some("voter"), 1),
        ("promote", Some("voter"), 0),
        ("promote", Some("learner"), 1),
        ("promote", None, 1),
    ] {
        let cluster = Cluster::prepare(1, "");
        let known = leader_with(role);
        let _leader = Actor::start(&cluster, 1, move |request| match request {
            Request::Member { .. } => Say(Response::Refused { later: false, why: "it makes no sense".into() }),
            _ => status(&known),
        });
        let (found, _, error) = run(&cluster, "member", &[command, "2"]).await;
        assert_eq!(found, Some(code), "{command} {role:?}: {error}");
    }
}

/// The answer to a change is lost, and a repeat is refused. If no node says who the members are, the outcome is unknown.
#[tokio::test]
async fn a_change_may_have_been_made_if_nobody_can_be_asked_about_it() {
    let cluster = Cluster::prepare(1, "");
    let changes = AtomicUsize::new(0);
    let _leader = Actor::start(&cluster, 1, move |request| match request {
        Request::Member { .. } if changes.fetch_add(1, Ordering::Relaxed) > 0 => {
            Say(Response::Refused { later: false, why: "nothing changes".into() })
        }
        _ => HangUp,
    });
    let (code, _, error) = run(&cluster, "member", &["remove", "2", "--timeout", "1s"]).await;
    assert_eq!(code, Some(5), "{error}");
}

#[tokio::test]
async fn a_change_is_made_although_nobody_can_be_reached_afterwards() {
    let cluster = Cluster::prepare(1, "");
    let looks = AtomicUsize::new(0);
    let _leader = Actor::start(&cluster, 1, move |request| match request {
        Request::Member { .. } => done(&[42]),
        // The command looks once before the change, and its client asks twice for a founding id.
        _ if looks.fetch_add(1, Ordering::Relaxed) > 2 => HangUp,
        _ => status(&leader_with(Some("voter"))),
    });
    let (code, _, error) = run(&cluster, "member", &["update", "2", "--name", "two"]).await;
    assert_eq!(code, Some(0), "{error}");
}

/// `member add` asks the node at the given address for its identity. The client's configuration names the machine that node 2 was on before, where somebody still answers.
#[tokio::test]
async fn who_is_added_is_asked_at_the_address_that_is_given() {
    let cluster = Cluster::prepare(2, "");
    let leader = Actor::start(&cluster, 1, |request| match request {
        Request::Member { .. } => done(&[42]),
        _ => status(&leader_with(None)),
    });
    let node = |identity| follower(NodeStatus { node: NodeId(2), identity, ..NodeStatus::default() });
    let _old = Actor::start(&cluster, 2, node(7));
    let new = Actor::start_elsewhere(&cluster, 2, node(8));
    let (code, _, error) = run(&cluster, "member", &["add", "2", &new.address, "--learner"]).await;
    assert_eq!(code, Some(0), "{error}");
    let is_right =
        |request: &Request| matches!(request, Request::Member { change, .. } if change.identities == [(NodeId(2), 8)]);
    assert_eq!((leader.asked(is_right), leader.asked(|request| matches!(request, Request::Member { .. }))), (1, 1));
}

#[tokio::test]
async fn adding_a_member_again_is_no_error_if_the_cluster_knows_it() {
    for (follows, code) in [(Some(NodeId(1)), 0), (None, 1)] {
        let cluster = Cluster::prepare(2, "");
        let address = cluster.address(NodeId(2));
        let mut known = NodeStatus { leader: Some(NodeId(1)), ..leader_with(Some("voter")) };
        known.members.get_mut(&NodeId(2)).expect("a voter").address.clone_from(&address);
        let _leader = Actor::start(&cluster, 1, move |request| match request {
            Request::Member { .. } => Say(Response::Refused { later: false, why: "nothing changes".into() }),
            _ => status(&known),
        });
        let node = NodeStatus { node: NodeId(2), identity: 5, leader: follows, ..NodeStatus::default() };
        let _node = Actor::start(&cluster, 2, follower(node));
        let (found, _, error) = run(&cluster, "member", &["add", "2", &address]).await;
        assert_eq!(found, Some(code), "{error}");
    }
}

#[tokio::test]
async fn without_any_node_there_are_no_members_to_list() {
    let cluster = Cluster::prepare(2, "");
    let (code, _, error) = run(&cluster, "member", &["list", "--timeout", "300ms"]).await;
    assert_eq!(code, Some(4), "{error}");
    assert!(error.contains("no node could be reached") && error.contains("node 2: "), "{error}");
}

/// Writes, gives that up after `patience`, and pauses, until the reply is `wanted`. Fails after 20 seconds.
async fn write_impatiently(client: &Client, patience: Duration, pause: Duration, wanted: &str) {
    let begun = Instant::now();
    while !matches!(tokio::time::timeout(patience, client.write(Bytes::new())).await, Ok(Ok(reply)) if reply == wanted)
    {
        assert!(begun.elapsed() < Duration::from_secs(20), "it still asks {:?}", client.leader());
        tokio::time::sleep(pause).await;
    }
}

/// No request is there when the attempt to connect fails.
#[tokio::test]
async fn a_client_that_gives_up_early_leaves_a_leader_that_it_cannot_reach() {
    let cluster = Cluster::prepare(2, "");
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let (address, asked) = (silent.local_addr().expect("it is bound").to_string(), AtomicUsize::new(0));
    let script =
        move |_: &Request| if asked.fetch_add(1, Ordering::Relaxed) == 0 { refers_to(2, &address) } else { done(b"1") };
    let _node = Actor::start(&cluster, 1, script);
    let client = without_sessions(&cluster, &[1]);
    write_impatiently(&client, Duration::from_millis(400), Duration::from_millis(1500), "1").await;
}

/// No single request waits for as long as a node may be silent.
#[tokio::test]
async fn a_client_that_gives_up_early_leaves_a_leader_that_is_silent() {
    let (cluster, is_over) = (Cluster::prepare(2, ""), Arc::new(AtomicBool::new(false)));
    let (hangs, leads) = (is_over.clone(), is_over.clone());
    let never = || SayLater(Duration::from_hours(1), Response::Unknown);
    let first = Actor::start(&cluster, 1, move |_| if hangs.load(Ordering::Relaxed) { never() } else { done(b"1") });
    let address = first.address.clone();
    let script = move |_: &Request| if leads.load(Ordering::Relaxed) { done(b"2") } else { refers_to(1, &address) };
    let _second = Actor::start(&cluster, 2, script);
    let client = without_sessions(&cluster, &[1, 2]);
    write_impatiently(&client, Duration::from_secs(5), Duration::ZERO, "1").await;
    is_over.store(true, Ordering::Relaxed);
    write_impatiently(&client, Duration::from_millis(150), Duration::ZERO, "2").await;
}

/// The others know it by another address. All requests on that connection would end with an unknown outcome.
#[tokio::test]
async fn the_winner_of_an_election_is_not_doubted_for_what_it_said_before() {
    let cluster = Cluster::prepare(2, "");
    let (denials, is_named) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let (denied, leads) = (denials.clone(), is_named.clone());
    let winner = Actor::start(&cluster, 2, move |_| {
        denied.fetch_add(1, Ordering::Relaxed);
        if leads.load(Ordering::Relaxed) { done(b"won") } else { Say(Response::NotLeader { hint: None }) }
    });
    let alias = winner.address.replace("127.0.0.1", "localhost");
    let is_first = AtomicBool::new(true);
    let _other = Actor::start(&cluster, 1, move |_| {
        // It has led before, too.
        if is_first.swap(false, Ordering::Relaxed) {
            return refers_to(2, &alias);
        }
        is_named.store(denials.load(Ordering::Relaxed) >= 4, Ordering::Relaxed);
        if is_named.load(Ordering::Relaxed) { refers_to(2, &alias) } else { Say(Response::NotLeader { hint: None }) }
    });
    assert_eq!(without_sessions(&cluster, &[1, 2]).write(Bytes::new()).await.expect("it has won"), "won");
    assert_eq!(winner.connections.load(Ordering::Relaxed), 1);
}

/// Its outcome would be unknown, and its caller could not simply repeat it.
#[tokio::test]
async fn a_write_that_has_no_time_left_is_not_sent() {
    let cluster = Cluster::prepare(1, "");
    let node = Actor::start(&cluster, 1, |_| done(&[0; 8]));
    let client = cluster.client_with(|config| (config.timeout, config.sessions) = (Duration::ZERO, false));
    // This request has a time of its own. It connects, and later shows that nothing was on its way.
    let ask = || client.snapshot(NodeId(1), Duration::from_secs(20));
    ask().await.expect("it is answered");
    let outcome = client.write(Bytes::new()).await;
    assert!(matches!(outcome, Err(Error::Timeout { reason: Missing::Answer, .. })), "{outcome:?}");
    ask().await.expect("it is answered");
    assert_eq!(node.asked(is_write), 0);
}

/// To dial a node that is gone would take a whole attempt.
#[tokio::test]
async fn a_leader_that_was_busy_and_has_gone_since_is_not_dialled() {
    let (cluster, is_gone) = (Cluster::prepare(2, ""), Arc::new(AtomicBool::new(false)));
    let goes = is_gone.clone();
    let first = Actor::start(&cluster, 1, move |_| {
        goes.store(true, Ordering::Relaxed);
        SayAndHangUp(Response::Busy { retry_after: Duration::from_secs(1) })
    });
    let address = first.address.clone();
    let script = move |_: &Request| if is_gone.load(Ordering::Relaxed) { done(b"2") } else { refers_to(1, &address) };
    let _second = Actor::start(&cluster, 2, script);
    assert_eq!(without_sessions(&cluster, &[2]).write(Bytes::new()).await.expect("the other node leads"), "2");
    assert_eq!(first.connections.load(Ordering::Relaxed), 1);
}
