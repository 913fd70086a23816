//! A running node: the real core, lifecycle, roster and doorkeeper, wired as the event loop wires them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use raft_core::{
    Config, Envelope, Event as CoreEvent, GroupId, Input, Instant, LogIndex, MemberRole, MembershipChange, NodeId,
    Output, Raft as Core, SendSnapshot, SnapshotId, SnapshotReceived, Write,
};
use raft_net::founding::{Answer, FoundingId, Question, Stated};
use raft_net::{Incarnation, OwnIncarnation, Transport, Unwelcome};
use raft_node_api::MemberInfo;
use raft_storage::StorageError;
use tokio::sync::watch;

use super::disk::{Command, Disk, Snapshot};
use super::situation::Situation;
use super::wall_clock;
use crate::base::disk_id::DiskId;
use crate::base::error::Fatal;
use crate::founding::record::Record;
use crate::lifecycle::event::{Action, Environment, Event, Gate, Notice, PeerReport};
use crate::lifecycle::{HomeStart, Lifecycle, Wait, depends_on_others};
use crate::peers::admission::Doorkeeper;
use crate::peers::roster::{Addresses, LocalMember, Roster};
use crate::workers::writer::Order;

const HOME: GroupId = GroupId::FIRST;
/// The time in which a node that can reach another has connected to it.
const CONNECTS_WITHIN: Duration = Duration::from_secs(5);

/// What a process asks of the world around it.
#[derive(Debug)]
pub(super) enum Effect {
    Send(Envelope),
    SendSnapshot(SendSnapshot),
    State(Stated),
    Ask { peer: NodeId, address: String, question: Question },
    Report(PeerReport),
    Stop(Fatal),
    Reached(Situation),
}

/// Work for the disk, which does it in order.
enum Job {
    Log(Write),
    Record(Record),
    Peers(Box<dyn FnOnce() -> Result<(), StorageError> + Send>),
    DeleteBootstrapRequest,
}

/// One end of a connection between peers.
#[derive(Debug)]
pub(super) struct Link {
    /// The host at the other end.
    pub(super) host: usize,
    /// Tells the connection from earlier ones, whose packets are lost.
    pub(super) serial: u64,
    pub(super) since: Instant,
    pub(super) disk: DiskId,
    pub(super) stated: Stated,
    pub(super) report: Option<PeerReport>,
}

/// What the roster has told the transport.
#[derive(Default)]
pub(super) struct Peers {
    pub(super) addresses: Addresses,
    pub(super) takes_introductions: bool,
    /// The peers whose connections are to be closed.
    pub(super) dropped: Vec<NodeId>,
}

impl Transport for Peers {
    fn send(&mut self, _: GroupId, _: &mut Vec<Envelope>) {
        unreachable!("the roster sends only on a transport of the user's");
    }

    fn set_peers(&mut self, peers: &Addresses) {
        self.dropped.extend(self.addresses.keys().filter(|id| !peers.contains_key(id)));
        self.addresses.clone_from(peers);
    }

    fn take_introductions(&mut self, taken: bool) {
        self.takes_introductions = taken;
    }
}

/// What a process is started with.
pub(super) struct Launch {
    pub(super) config: Config,
    /// The addresses in its settings.
    pub(super) listed: Addresses,
    pub(super) unused_id: FoundingId,
    pub(super) is_requested: bool,
}

pub(super) struct Process {
    pub(super) core: Core,
    pub(super) stated: Stated,
    pub(super) doorkeeper: Doorkeeper,
    pub(super) incarnation: OwnIncarnation,
    pub(super) peers: Peers,
    pub(super) links: BTreeMap<NodeId, Link>,
    pub(super) effects: Vec<Effect>,
    lifecycle: Lifecycle,
    roster: Roster,
    gate: Gate,
    addresses: watch::Receiver<Addresses>,
    /// The doorkeeper's queue to the writer.
    orders: (Arc<mpsc::Sender<Order>>, mpsc::Receiver<Order>),
    /// What a crash would lose.
    jobs: VecDeque<Job>,
    received: BTreeMap<SnapshotId, Snapshot>,
    /// The index of the newest membership, until it is applied.
    unsettled: Option<LogIndex>,
    corrects_members_at: Instant,
    output: Output,
}

impl Process {
    pub(super) fn start(now: Instant, launch: Launch, disk: &Disk) -> Process {
        let Launch { config, listed, unused_id, is_requested } = launch;
        let core = disk.core(now, config, &listed);
        let id = core.config().id;
        let (sender, receiver) = mpsc::channel();
        let orders = (Arc::new(sender), receiver);
        let doorkeeper = Doorkeeper::new(disk.known.clone(), [(HOME, core.membership().1.members())].into());
        doorkeeper.write_with(&orders.0);
        let incarnation = doorkeeper.incarnation(id, disk.id);

        let info = MemberInfo::at(&listed[&id]);
        let mut roster = Roster::new(listed, (id, info), doorkeeper.clone());
        let mut peers = Peers::default();
        let (published, addresses) = watch::channel(Addresses::new());
        let own = LocalMember { id, identity: core.config().identity, remembers: !depends_on_others(&core) };
        roster.prefer_home();
        roster.enter(HOME, own, (core.membership_settled(), core.membership().1), published, &mut peers);
        roster.led_by(HOME, core.current_term(), None, &mut peers);

        let wait = (core.last_index() == LogIndex::ZERO).then_some(Wait { timeout: CONNECTS_WITHIN, is_requested });
        let mut process = Process {
            unsettled: Some(core.membership().0),
            core,
            stated: Stated::Nothing,
            doorkeeper,
            incarnation,
            peers,
            links: BTreeMap::new(),
            effects: Vec::new(),
            lifecycle: Lifecycle::new(wait),
            roster,
            gate: Gate::Open,
            addresses,
            orders,
            jobs: VecDeque::new(),
            received: BTreeMap::new(),
            corrects_members_at: now,
            output: Output::default(),
        };
        let start = HomeStart { record: disk.record.clone(), disk: disk.id, unused_id, is_reachable: true };
        process.step(now, Event::HomeOpened(start));
        process
    }

    pub(super) fn id(&self) -> NodeId {
        self.core.config().id
    }

    pub(super) fn takes_part(&self) -> bool {
        self.gate.takes_inputs()
    }

    /// When the process needs a [turn](Self::turn), even if nothing happens.
    pub(super) fn deadline(&self) -> Instant {
        let of_core = if self.takes_part() { self.core.deadline() } else { Instant::NEVER };
        of_core.min(self.lifecycle.deadline())
    }

    /// Steps the lifecycle, and carries its actions out. Returns the answer, if the event is an inquiry.
    pub(super) fn step(&mut self, now: Instant, event: Event) -> Option<Answer> {
        if matches!(event, Event::Accepted(_)) {
            self.corrects_members_at = now;
        }
        let view = View { now, core: &self.core, links: &self.links, addresses: &self.addresses };
        let mut reply = None;
        for action in self.lifecycle.step(now, event, &view) {
            match action {
                Action::SetGate(_, gate) => {
                    if gate.takes_inputs() && !self.takes_part() {
                        self.core.restart_election_timer(now);
                    }
                    self.gate = gate;
                }
                Action::Store(record) => self.order(Job::Record(record)),
                Action::DeleteBootstrapRequest => self.order(Job::DeleteBootstrapRequest),
                Action::State(stated) => {
                    self.stated = stated;
                    self.effects.push(Effect::State(stated));
                }
                Action::Ask { peer, address, question } => self.effects.push(Effect::Ask { peer, address, question }),
                Action::Answer(answer) => reply = Some(answer),
                Action::Report(report) => self.effects.push(Effect::Report(report)),
                Action::Stop(cause) => self.effects.push(Effect::Stop(cause)),
                Action::Log(Notice::BarredBy(..)) => self.effects.push(Effect::Reached(Situation::Barred)),
                Action::Log(Notice::KeptOutBy(_)) => self.effects.push(Effect::Reached(Situation::KeptOut)),
                Action::Log(Notice::SoughtBy(_)) => self.effects.push(Effect::Reached(Situation::Sought)),
                Action::Log(Notice::Late) => self.effects.push(Effect::Reached(Situation::Late)),
                Action::Publish(_) | Action::Log(_) => {}
            }
        }
        reply
    }

    /// Gives the core an input, unless the node takes no part.
    pub(super) fn input(&mut self, now: Instant, input: Input) {
        if self.takes_part() {
            self.core.step(now, input);
        }
    }

    pub(super) fn receive(&mut self, now: Instant, from: DiskId, message: Envelope) {
        if !self.takes_part() {
            self.step(now, Event::Heard { group: HOME, peer: message.from });
        } else if self.roster.counts(HOME, &message, from) {
            self.core.step(now, Input::Message(message));
        } else {
            self.roster.ignored(now, HOME, (message.from, from), &mut self.peers);
        }
    }

    pub(super) fn receive_snapshot(
        &mut self,
        now: Instant,
        from: (NodeId, DiskId),
        sent: SendSnapshot,
        snapshot: Snapshot,
    ) {
        if self.roster.may_ask(HOME, from) {
            let id = SnapshotId(self.received.len() as u64);
            let meta = snapshot.meta.clone();
            self.received.insert(id, snapshot);
            let received = SnapshotReceived { from: from.0, term: sent.term, epoch: sent.epoch, meta, id };
            self.input(now, Input::SnapshotReceived(received));
        }
    }

    pub(super) fn introduce(&mut self, peer: NodeId, address: &str) {
        self.roster.introduce(peer, address, &mut self.peers);
    }

    /// The transport's check of a peer's disk, which waits for the writer if it must.
    pub(super) fn admit(
        &mut self,
        now: Instant,
        peer: NodeId,
        its: &Incarnation,
        disk: &mut Disk,
    ) -> Result<(), Unwelcome> {
        loop {
            match self.doorkeeper.try_admit(peer, its) {
                Poll::Ready(verdict) => return verdict,
                Poll::Pending => self.sync(now, disk),
            }
        }
    }

    /// Proposes a command, if the node leads and takes commands.
    pub(super) fn propose(&mut self, now: Instant, serial: u64) {
        if self.takes_part() && !self.lifecycle.holds_commands(HOME, &self.core) {
            let _ = self.core.propose(now, &[Command { cluster: self.stated.id(), serial }.encode()]);
        }
    }

    pub(super) fn change_membership(&mut self, now: Instant, mut change: MembershipChange) {
        if self.takes_part() && !self.lifecycle.holds_commands(HOME, &self.core) {
            self.roster.complete(HOME, self.core.membership().1, &mut change);
            self.keep_cluster_id(now, &mut change);
            let _ = self.core.change_membership(now, &change);
        }
    }

    fn keep_cluster_id(&self, now: Instant, change: &mut MembershipChange) {
        let stated_by = |peer| self.links.get(&peer).map(|link| link.stated);
        self.lifecycle.complete((HOME, &self.core), stated_by, wall_clock(now), change);
    }

    /// Carries out what follows from all that has come in.
    pub(super) fn turn(&mut self, now: Instant, disk: &mut Disk) {
        if now >= self.lifecycle.deadline() {
            self.step(now, Event::Time);
        }
        if now >= self.core.deadline() {
            self.input(now, Input::Wake);
        }
        loop {
            self.step(now, Event::Turn(HOME));
            if let Some(index) = self.unsettled.take_if(|index| *index <= self.core.applied_index()) {
                self.roster.settle(HOME, index);
            }
            if now >= self.corrects_members_at {
                self.correct_members(now);
            }
            if self.gate == Gate::Closed || !self.core.has_output() {
                return;
            }
            self.carry_out(now, disk);
        }
    }

    fn correct_members(&mut self, now: Instant) {
        if !self.core.is_leader() {
            if let Some(identity) = self.roster.own_identity(HOME, &self.core) {
                self.core.set_identity(identity);
                if self.core.config().identity == identity {
                    self.corrects_members_at = Instant::NEVER;
                }
            }
            return;
        }
        let info = self.roster.corrections(HOME, self.core.membership().1);
        let mut change = MembershipChange { info, ..MembershipChange::default() };
        self.keep_cluster_id(now, &mut change);
        if change.info.is_empty() {
            self.corrects_members_at = Instant::NEVER;
            return;
        }
        // Unlike the event loop, this comes back within the same turn, so an urgent correction waits a moment too.
        let is_urgent = self.lifecycle.holds_commands(HOME, &self.core);
        self.corrects_members_at =
            now + if is_urgent { Duration::from_nanos(1) } else { self.core.config().heartbeat_interval };
        if self.core.status().followers.iter().all(|follower| follower.member != MemberRole::Leaving) {
            let _ = self.core.change_membership(now, &change);
        }
    }

    fn carry_out(&mut self, now: Instant, disk: &mut Disk) {
        let mut output = std::mem::take(&mut self.output);
        self.core.take_output_into(&mut output);
        for event in &output.events {
            self.follow(now, event);
        }
        self.gate.filter(&mut output.messages);
        self.effects.extend(output.messages.drain(..).map(Effect::Send));
        self.effects.extend(output.snapshots.drain(..).map(Effect::SendSnapshot));
        if let Some(write) = output.write.take() {
            self.order(Job::Log(write));
        }
        if let Some(last) = output.apply.last_index() {
            disk.apply(&output.apply);
            self.core.step(now, Input::Applied(last));
        }
        if let Some(restore) = output.restore.take() {
            disk.restore(self.received[&restore.id].clone());
            self.core.step(now, Input::Restored(restore.id));
        }
        for fetch in &output.fetches {
            self.core.step(now, Input::Fetched { id: fetch.id, entries: disk.entries(fetch.first, fetch.last) });
        }
        self.output = output;
    }

    fn follow(&mut self, now: Instant, event: &CoreEvent) {
        match event {
            CoreEvent::BecameLeader { .. } => self.corrects_members_at = now,
            CoreEvent::LeaderChanged { term, leader } => self.roster.led_by(HOME, *term, *leader, &mut self.peers),
            CoreEvent::MembershipChanged { index, settled, membership } => {
                self.unsettled = Some(*index);
                self.roster.follow(HOME, (*settled, membership), &mut self.peers);
                self.corrects_members_at = now;
            }
            CoreEvent::Removed { index } => {
                self.roster.removed(HOME, *index);
                self.corrects_members_at = now;
            }
            &CoreEvent::CommittedConflict { from, index } => {
                self.effects.push(Effect::Stop(Fatal::CommittedConflict { group: HOME, from, index }));
            }
            _ => {}
        }
    }

    /// Queues a job behind those of the doorkeeper.
    fn order(&mut self, job: Job) {
        self.has_jobs();
        self.jobs.push_back(job);
    }

    pub(super) fn has_jobs(&mut self) -> bool {
        while let Ok(Order::Peers(work)) = self.orders.1.try_recv() {
            self.jobs.push_back(Job::Peers(work));
        }
        !self.jobs.is_empty()
    }

    /// Makes the oldest job durable.
    pub(super) fn sync(&mut self, now: Instant, disk: &mut Disk) {
        self.has_jobs();
        match self.jobs.pop_front() {
            Some(Job::Log(write)) => {
                disk.write(&write);
                self.input(now, Input::Persisted(write.seq));
            }
            Some(Job::Record(record)) => disk.record = record,
            Some(Job::Peers(work)) => work().unwrap(),
            Some(Job::DeleteBootstrapRequest) => disk.markers.new_cluster = false,
            None => {}
        }
    }
}

struct View<'a> {
    now: Instant,
    core: &'a Core,
    links: &'a BTreeMap<NodeId, Link>,
    addresses: &'a watch::Receiver<Addresses>,
}

impl Environment for View<'_> {
    fn core(&self, _: GroupId) -> Option<&Core> {
        Some(self.core)
    }

    fn open_groups(&self) -> Vec<GroupId> {
        vec![HOME]
    }

    fn addresses(&self) -> Addresses {
        self.addresses.borrow().clone()
    }

    fn stated_by(&self, peer: NodeId) -> Option<Stated> {
        self.links.get(&peer).map(|link| link.stated)
    }

    fn reports(&self) -> Vec<PeerReport> {
        self.links.values().filter_map(|link| link.report).collect()
    }

    fn wall_clock(&self) -> SystemTime {
        wall_clock(self.now)
    }
}
