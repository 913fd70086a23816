use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Waker};

use bytes::BytesMut;
use raft_core::{Entries, Envelope, Heartbeat, LogIndex, Message, Term};
use raft_net::memory::{MemoryNetwork, MemoryTransport};
use raft_storage::MemoryStorage;
use tokio::sync::oneshot;

use super::*;
use crate::builder::StartError;
use crate::launch::{self, Start};
use crate::open::{self, Plan};
use crate::snapshot::SnapshotPolicy;
use crate::state_machine::{Replies, StateMachine};
use crate::writer::Begin;

const GROUP: GroupId = GroupId(7);

/// A state machine that reports the name of the thread on which it is dropped.
struct Leaving(Sender<Option<String>>);

impl StateMachine for Leaving {
    type Error = std::convert::Infallible;

    fn applied(&self) -> LogIndex {
        LogIndex::ZERO
    }

    fn apply(&mut self, _: &Entries, _: &mut Replies) -> Result<(), Self::Error> {
        Ok(())
    }

    fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Self::Error> {
        Ok(())
    }
}

impl Drop for Leaving {
    fn drop(&mut self) {
        // The test may not listen.
        let _ = self.0.send(std::thread::current().name().map(str::to_owned));
    }
}

/// Calls `act` on a node's own thread, with a loop that does not run. Returns when all threads of the node have ended.
async fn with_host<R: Send + 'static>(act: impl FnOnce(&mut Host<MemoryTransport>) -> R + Send + 'static) -> R {
    let (inbound, network) = queue::channel(1);
    let transport = MemoryNetwork::new().endpoint(NodeId(1), inbound);
    let start = Start { id: Some(NodeId(1)), ..Start::default() };
    let node = start.with(MemoryStorage::new(), transport, network).expect("it has an id");
    let (sender, outcome) = channel();
    let begin = move |host: &mut Host<MemoryTransport>, _: launch::Ends| -> Result<(), StartError> {
        sender.send(act(host)).expect("the test listens");
        // Otherwise the loop would be started.
        Err(StartError::Died)
    };
    launch::launch(node, begin, None).await.expect_err("it is not started");
    outcome.recv().expect("no panic")
}

/// Opens a group that nodes 1 and 2 have founded, without pre-votes, and does not install it.
fn open_group(host: &mut Host<MemoryTransport>, machine: Leaving) -> Opened {
    let (tools, reservation) = host.reserve(GROUP).expect("it is not here yet");
    let mut config = open::config(NodeId(1), GROUP);
    config.pre_vote = false;
    let begin = Begin::Named(vec![NodeId(1), NodeId(2)]);
    let plan = Plan { config, begin, policy: SnapshotPolicy::default() };
    open::open(&tools, reservation, machine, plan).expect("nothing is wrong with it")
}

/// The core learned the time when the machine failed. With pre-votes off it stood for election, and wrote its vote: at
/// the next start the disk did not look lost any more, and the node took part although it had forgotten its votes.
#[tokio::test]
async fn a_node_that_is_barred_from_a_group_writes_nothing_when_its_machine_fails() {
    let has_written = with_host(|host| {
        let has_written = Arc::new(AtomicBool::new(false));
        let written = has_written.clone();
        host.outlets.log = Box::new(move |_, _| {
            written.store(true, Ordering::Relaxed);
            crate::writer::Taken::Pending
        });
        assert!(host.reception.refused(NodeId(2), CloseCode::WrongIncarnation, "another disk".into()));
        let opened = open_group(host, Leaving(channel().0));
        let life = opened.group.life();
        host.install(opened).expect("the node runs");
        assert_eq!(host.groups[&GROUP].participation, Participation::Barred);
        // Long after the election timeout.
        let late = host.now() + Duration::from_hours(1);
        let failed = Internal::Failed(Arc::new(Fatal::StateMachine("as asked".into())));
        host.take_in(late, Happened::Internal(News::Group(life, failed))).expect("only the group has failed");
        assert!(host.groups.is_empty());
        has_written.load(Ordering::Relaxed)
    })
    .await;
    assert!(!has_written);
}

/// A machine may take long to drop. On the loop's thread, that held up the heartbeats and handovers of other groups, or
/// the last replies to clients.
#[tokio::test]
async fn a_machine_that_is_opened_too_late_is_not_dropped_by_the_loop() {
    for has_ended in [false, true] {
        let (sender, dropped) = channel();
        with_host(move |host| {
            let opened = open_group(host, Leaving(sender));
            if has_ended {
                Asked::Node(Control::Install { opened: Box::new(opened), installed: oneshot::channel().0 }).refuse();
            } else {
                host.stopping = true;
                host.install(opened).expect_err("the node stops");
            }
        })
        .await;
        assert_eq!(dropped.recv().expect("it is gone").as_deref(), Some("raft-farewell"), "{has_ended}");
    }
}

/// On a runtime with several threads, a group may end, and be opened again, after the loop has found nothing in the
/// queue with that news, and before it looks for requests. The group was said to be open still.
#[tokio::test]
async fn who_knows_that_a_group_has_ended_can_open_it_again() {
    let is_reserved = with_host(|host| {
        // The news that the group is gone is queued now.
        drop(host.reserve(GROUP).expect("it is not here yet"));
        let (reserved, mut answer) = oneshot::channel();
        let again = Asked::Node(Control::Reserve { group: GROUP, reserved });
        host.take_in(host.now(), Happened::Request(again)).expect("nothing fails");
        answer.try_recv().is_ok_and(|reserved| reserved.is_ok())
    })
    .await;
    assert!(is_reserved);
}

/// If the round before has taken long, a follower must not stand for election while its leader's heartbeat is waiting.
#[tokio::test]
async fn what_is_queued_is_taken_in_before_an_alarm_goes_off() {
    let (term, leader) = with_host(|host| {
        host.outlets.log = Box::new(|_, _| crate::writer::Taken::Durable);
        let opened = open_group(host, Leaving(channel().0));
        host.install(opened).expect("the node runs");
        host.groups.get_mut(&GROUP).expect("installed").participation = Participation::Free;
        let (inbound, network) = queue::channel(1);
        host.inlets.network = network;
        let heartbeat = |host: &mut Host<MemoryTransport>| {
            let beat = Heartbeat { epoch: 0, commit: LogIndex::ZERO, round: None, needed_after: LogIndex::ZERO };
            let message = Envelope { from: NodeId(2), to: NodeId(1), term: Term(1), body: Message::Heartbeat(beat) };
            inbound.try_send(Inbound::Messages { group: GROUP, messages: vec![message] }).expect("there is room");
            assert!(pin!(host.serve()).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        };
        heartbeat(host);
        let due = host.groups[&GROUP].deadline();
        std::thread::sleep(due.since(host.now()));
        heartbeat(host);
        let core = host.groups[&GROUP].driver.core();
        (core.current_term(), core.leader())
    })
    .await;
    assert_eq!((term, leader), (Term(1), Some(NodeId(2))));
}
