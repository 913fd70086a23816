use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Waker};

use bytes::BytesMut;
use raft_core::driver::Ports;
use raft_core::{
    AppendEntries, Entries, EntryKind, Envelope, HardState, Heartbeat, LogId, LogIndex, Membership, Message, Segment,
    SnapshotId, SnapshotMeta, SnapshotReceived, Term, Write, WriteSeq,
};
use raft_net::memory::{MemoryNetwork, MemoryTransport};
use raft_net::{CloseCode, Incarnation};
use raft_node_api::{Replies, StateMachine};
use raft_storage::{MemoryStorage, Storage};
use tokio::sync::oneshot;

use super::*;
use crate::base::defaults;
use crate::base::error::StartError;
use crate::event_loop::open::{self, Plan};
use crate::event_loop::outbox::Outbox;
use crate::event_loop::ports::DriverPorts;
use crate::event_loop::wiring::{Ends, Parts, Site, wire};
use crate::snapshot::manager::Task;
use crate::snapshot::policy::SnapshotPolicy;
use crate::workers::applier::Job;
use crate::workers::pool::{JobBatch, Submit};
use crate::workers::shutdown::Farewell;
use crate::workers::writer::{Begin, Scribe};

mod lost_entries;

const GROUP: GroupId = GroupId(7);

/// A state machine that reports the name of the thread on which it is dropped.
struct Leaving {
    dropped: Sender<Option<String>>,
    applied: LogIndex,
}

impl Default for Leaving {
    fn default() -> Self {
        Leaving { dropped: channel().0, applied: LogIndex::ZERO }
    }
}

impl StateMachine for Leaving {
    type Error = std::convert::Infallible;

    fn applied(&self) -> LogIndex {
        self.applied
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
        let _ = self.dropped.send(std::thread::current().name().map(str::to_owned));
    }
}

/// Calls `act` on a blocking thread, with a loop that does not run. Returns when all threads of the node have ended.
async fn with_host<R: Send + 'static>(act: impl FnOnce(&mut Host<MemoryTransport>) -> R + Send + 'static) -> R {
    with_host_on(MemoryStorage::new(), act).await
}

/// The same, for a node that finds `storage`.
async fn with_host_on<R: Send + 'static>(
    storage: MemoryStorage,
    act: impl FnOnce(&mut Host<MemoryTransport>) -> R + Send + 'static,
) -> R {
    let (inbound, network) = queue::channel(1);
    let transport = MemoryNetwork::new().endpoint(NodeId(1), inbound);
    let site = Site {
        id: NodeId(1),
        configured: [(NodeId(1), String::new())].into(),
        info: MemberInfo::default(),
        data_dir: None,
        applier_threads: 1,
        timings: None,
        snapshot_rate: 0,
        advice: Default::default(),
    };
    let (sender, outcome) = channel();
    let begin = move |host: &mut Host<MemoryTransport>, _: Ends| -> Result<(), StartError> {
        sender.send(act(host)).expect("the test listens");
        // Otherwise the loop would be started.
        Err(StartError::Died)
    };
    let wiring = move || wire(site, Parts::of(storage, transport, network), begin).is_err();
    assert!(tokio::task::spawn_blocking(wiring).await.expect("no panic"), "it is not started");
    outcome.recv().expect("no panic")
}

/// Opens a group that nodes 1 and 2 have founded, without pre-votes, and does not install it.
fn open_group(host: &mut Host<MemoryTransport>, machine: Leaving) -> Opened {
    open_as(GROUP, host, machine)
}

fn open_as(group: GroupId, host: &mut Host<MemoryTransport>, machine: Leaving) -> Opened {
    open_to(Begin::Named(vec![NodeId(1), NodeId(2)]), group, host, machine)
}

fn open_to(begin: Begin, group: GroupId, host: &mut Host<MemoryTransport>, machine: Leaving) -> Opened {
    let (tools, reservation) = host.reserve(group).expect("it is not here yet");
    let mut config = defaults::config(NodeId(1), group);
    config.pre_vote = false;
    let plan = Plan {
        config,
        begin,
        policy: SnapshotPolicy::default(),
        addresses: [].into(),
        founder_disks: [].into(),
        home_log: None,
    };
    open::open(&tools, reservation, machine, plan).expect("nothing is wrong with it")
}

/// Installs that group, with a disk that takes no time.
fn run_group(host: &mut Host<MemoryTransport>) {
    host.outlets.outbox = Outbox::new(Scribe::Loop(Box::new(|_, _| true)));
    let opened = open_group(host, Leaving::default());
    host.install(opened).expect("the node runs");
}

/// Queues a message from node 2, and runs the loop until it waits.
fn hear(host: &mut Host<MemoryTransport>, term: Term, body: Message) {
    hear_from(0, host, term, body);
}

/// The same, from the node 2 that has this data directory.
fn hear_from(data_dir: u128, host: &mut Host<MemoryTransport>, term: Term, body: Message) {
    let (inbound, network) = queue::channel(1);
    host.inlets.network = network;
    let message = Envelope { from: NodeId(2), to: NodeId(1), term, body };
    inbound.try_send(Inbound::Messages { group: GROUP, data_dir, messages: vec![message] }).expect("there is room");
    assert!(pin!(host.serve()).poll(&mut Context::from_waker(Waker::noop())).is_pending());
}

fn heartbeat() -> Message {
    Message::Heartbeat(Heartbeat { epoch: 0, commit: LogIndex::ZERO, round: None, needed_after: LogIndex::ZERO })
}

/// The core learned the time when the machine failed. With pre-votes off it stood for election, and wrote its vote: at
/// the next start the disk did not look lost any more, and the node took part although it had forgotten its votes.
#[tokio::test]
async fn a_node_that_is_barred_from_a_group_writes_nothing_when_its_machine_fails() {
    let has_written = with_host(|host| {
        let (writer, orders) = channel();
        host.outlets.outbox = Outbox::new(Scribe::Thread(writer));
        let refusal = Refusal { code: CloseCode::WrongIncarnation, reason: "another disk".into() };
        host.step_lifecycle(host.now(), Event::Refused(NodeId(2), refusal));
        let opened = open_group(host, Leaving::default());
        let life = opened.group.life();
        host.install(opened).expect("the node runs");
        assert!(!host.groups[&GROUP].takes_part());
        // Long after the election timeout.
        let late = host.now() + Duration::from_hours(1);
        let failed = Internal::Failed(Arc::new(Fatal::StateMachine("as asked".into())));
        host.take_in(late, Happened::Internal(News::Group(life, failed))).expect("only the group has failed");
        assert!(host.groups.is_empty());
        orders.try_recv().is_ok()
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
            let opened = open_group(host, Leaving { dropped: sender, applied: LogIndex::ZERO });
            if has_ended {
                Asked::Node(Control::Install { opened: Box::new(opened), installed: oneshot::channel().0 }).refuse();
            } else {
                host.stopping = true;
                host.install(opened).expect_err("the node stops");
            }
        })
        .await;
        assert_eq!(dropped.recv().expect("it is gone").as_deref(), Some("raft-applier"), "{has_ended}");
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
        run_group(host);
        hear(host, Term(1), heartbeat());
        let due = host.groups[&GROUP].deadline();
        std::thread::sleep(due.since(host.now()));
        hear(host, Term(1), heartbeat());
        let core = host.groups[&GROUP].driver.core();
        (core.current_term(), core.leader())
    })
    .await;
    assert_eq!((term, leader), (Term(1), Some(NodeId(2))));
}

/// A stranger under the member's id was admitted, and then the member. The stranger's message was still in the queue.
#[tokio::test]
async fn a_queued_message_does_not_pass_for_one_of_the_node_that_was_admitted_since() {
    let leaders = with_host(|host| {
        run_group(host);
        let (doorkeeper, member) = (host.tools.doorkeeper.clone(), Incarnation { data_dir: 5, belongs_to: Vec::new() });
        let membership = Membership::of_voters([1, 2].map(NodeId)).with_identity(NodeId(2), DiskId(5).identity());
        [8, 5].map(|data_dir| {
            doorkeeper.follow(GROUP, (LogIndex(1), &membership));
            assert_eq!((doorkeeper.check().0)(NodeId(2), &member), Ok(()));
            hear_from(data_dir, host, Term(1), heartbeat());
            host.groups[&GROUP].driver.core().leader()
        })
    })
    .await;
    assert_eq!(leaders, [None, Some(NodeId(2))]);
}

/// The same for a snapshot, which may be under way for minutes. The stranger's state would replace this node's.
#[tokio::test]
async fn a_snapshot_does_not_pass_for_one_of_the_node_that_was_admitted_since() {
    let leaders = with_host(|host| {
        run_group(host);
        let (doorkeeper, member) = (host.tools.doorkeeper.clone(), Incarnation { data_dir: 5, belongs_to: Vec::new() });
        let membership = Membership::of_voters([1, 2].map(NodeId)).with_identity(NodeId(2), DiskId(5).identity());
        doorkeeper.follow(GROUP, (LogIndex(1), &membership));
        assert_eq!((doorkeeper.check().0)(NodeId(2), &member), Ok(()));
        [8, 5].map(|data_dir| {
            let meta = SnapshotMeta { last: LogId::new(Term(1), LogIndex(9)), membership: membership.clone() };
            let received = SnapshotReceived { from: NodeId(2), term: Term(1), epoch: 0, meta, id: SnapshotId(1) };
            host.news(
                host.now(),
                host.groups[&GROUP].life(),
                Internal::Snapshot(SnapshotEvent::Received(received, DiskId(data_dir))),
            );
            host.groups[&GROUP].driver.core().leader()
        })
    })
    .await;
    assert_eq!(leaders, [None, Some(NodeId(2))]);
}

/// Node 2 may have been replaced since. A node with other groups must let its successor in.
#[tokio::test]
async fn a_group_that_has_removed_this_node_keeps_peers_out_only_if_it_is_the_home_group() {
    for is_home in [false, true] {
        let last = LogId { term: Term(1), index: LogIndex(4) };
        let membership = Membership::of_voters([NodeId(2), NodeId(3)]).with_identity(NodeId(2), 5);
        let write = Write {
            seq: WriteSeq(1),
            hard_state: Some(HardState { current_term: last.term, voted_for: None }),
            log_start: Some(SnapshotMeta { last, membership }),
            truncate_from: None,
            entries: Entries::default(),
        };
        let mut storage = MemoryStorage::new();
        storage.pin_founders(GroupId::FIRST, &[NodeId(1), NodeId(2)]).expect("it is empty");
        storage.write(&[(GroupId::FIRST, write)]).expect("it is in memory");
        let admits = with_host_on(storage, move |host| {
            let opened = open_as(GroupId::FIRST, host, Leaving { dropped: channel().0, applied: last.index });
            if is_home { host.install_home(opened, None) } else { host.install(opened) }.expect("the node runs");
            (host.tools.doorkeeper.check().0)(NodeId(2), &Incarnation::default()).is_ok()
        })
        .await;
        assert_eq!(admits, !is_home);
    }
}

/// Lets so many `groups` get an entry of so many `bytes`, and polls the loop so often. Returns the number of writes in each
/// order to the writer.
async fn collected(groups: usize, bytes: usize, polls: usize) -> Vec<usize> {
    let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &[vec![0; bytes]]).expect("one entry").into();
    let append = AppendEntries { epoch: 0, seq: 1, prev_log: LogId::ZERO, leader_commit: LogIndex::ZERO, entries };
    let message = Envelope { from: NodeId(2), to: NodeId(1), term: Term(1), body: Message::AppendEntries(append) };
    with_host(move |host| {
        let (writer, orders) = channel();
        host.outlets.outbox = Outbox::new(Scribe::Thread(writer));
        let (inbound, network) = queue::channel(groups);
        host.inlets.network = network;
        for group in (1..).map(GroupId).take(groups) {
            let opened = open_as(group, host, Leaving::default());
            host.install(opened).expect("the node runs");
            let messages = vec![message.clone()];
            inbound.try_send(Inbound::Messages { group, data_dir: 0, messages }).expect("there is room");
        }
        let mut serving = pin!(host.serve());
        assert!((0..polls).all(|_| serving.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()));
        orders.try_iter().map(|order| if let Order::Write(writes) = order { writes.len() } else { 0 }).collect()
    })
    .await
}

#[tokio::test]
async fn the_outbox_is_emptied_before_the_loop_waits_or_yields() {
    assert_eq!(collected(2, 1, 2).await, [1, 1]);
    let orders = collected(20, 1, 20).await;
    assert!(orders.iter().sum::<usize>() == 20 && orders.len() < 20, "{orders:?}");
    assert_eq!(collected(20, 256 << 10, 1).await, [1], "it is full");
    assert!(matches!(collected(GROUPS_AT_A_TIME + 1, 1, 1).await[..], [1..=GROUPS_AT_A_TIME]));
}

/// Otherwise the job would come after the end, when the machine is gone.
#[tokio::test]
async fn the_end_of_a_group_does_not_overtake_its_jobs_in_the_outbox() {
    let (sender, dropped) = channel();
    let thread = with_host(move |host| {
        let mut opened = open_group(host, Leaving { dropped: sender, applied: LogIndex::ZERO });
        host.outlets.outbox.open(usize::MAX);
        assert!(opened.group.own.applier.order(Task::Persist, host.outlets.outbox.batch()));
        host.install(opened).expect("the node runs");
        host.end(GROUP, Ok(()));
        dropped.recv_timeout(testkit::TIMEOUT)
    });
    assert_eq!(thread.await, Ok(Some("raft-applier".into())));
}

/// Is gone for whoever comes without a batch.
struct OnlyBatches;

impl Submit for OnlyBatches {
    fn submit(&mut self, _: Job, _: &mut Spent, batch: Option<&mut JobBatch>) -> bool {
        batch.is_some()
    }
    fn order(&mut self, _: Task, batch: Option<&mut JobBatch>) -> bool {
        batch.is_some()
    }
    fn keep_up(&mut self, _: crate::base::requests::upkeep::Upkeep, batch: Option<&mut JobBatch>) -> bool {
        batch.is_some()
    }
    fn waiting_reads(&self) -> usize {
        0
    }
    fn end(self: Box<Self>, _: Farewell) {}
}

/// Otherwise a snapshot could be cut before entries that were handed over earlier.
#[tokio::test]
async fn tasks_go_through_the_outbox_as_jobs_do() {
    let lost = with_host(|host| {
        let mut opened = open_group(host, Leaving::default());
        opened.group.own.applier = Box::new(OnlyBatches);
        host.outlets.outbox.open(usize::MAX);
        let mut desk = DriverPorts { node: &mut host.outlets, own: &mut opened.group.own };
        desk.apply(Job::Query(Vec::new()));
        desk.order(Some(Task::Cut));
        host.outlets.lost
    });
    assert_eq!(lost.await, None);
}
