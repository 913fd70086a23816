//! The loop of a node: wait for whatever comes first, take in all that has come, carry out what follows in the groups concerned.
//!
//! It is a task on the node's single-threaded runtime, beside the QUIC endpoint: from a packet to a core and back there is no
//! other thread. Only the disk, the state machines, the reader and the snapshots have threads of their own.
//!
//! The work of a turn is proportional to the groups in which something has happened. The others are not even looked at.

mod lifecycle;

use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft_core::driver::Budgets;
use raft_core::{Envelope, GroupId, Input, Instant, NodeId};
use raft_net::{Inbound, Transport};
use raft_node_api::MemberInfo;
use tokio::sync::{mpsc as queue, watch};

use super::alarms::Alarms;
use super::control::{Asked, Control, GroupFiles, GroupStatus};
use super::group::Group;
use super::log_budget::LogBudget;
use super::open::{Opened, Reservation, Tools};
use super::ports::Outlets;
use crate::base::disk_id::DiskId;
use crate::base::error::{Fatal, GroupError};
use crate::base::requests::request::{Life, Request, Stopped, refuse};
use crate::lifecycle::event::Event;
use crate::lifecycle::standing::{Refusal, Standing};
use crate::lifecycle::{HomeStart, depends_on_others};
use crate::peers::origin::MessageVerdict;
use crate::peers::roster::LocalMember;
use crate::snapshot::event::SnapshotEvent;
use crate::workers::inbox::{Internal, News};
use crate::workers::queries::Spent;
use crate::workers::writer::Order;

/// Most inputs taken in before their consequences are carried out.
const MAX_DRAIN: usize = 4096;
/// Groups that get a turn before the loop empties its outbox, and yields to the network, which runs on the same thread. It
/// also does so after [`TIME_AT_A_TIME`].
const GROUPS_AT_A_TIME: usize = 256;
const TIME_AT_A_TIME: Duration = Duration::from_millis(2);
/// Longest time for which the timer is set, also when no group has an alarm.
const LONGEST_SLEEP: Duration = Duration::from_hours(1);

/// What the loop listens to.
pub(crate) struct Inlets {
    pub(crate) internal: queue::UnboundedReceiver<News>,
    pub(crate) network: queue::Receiver<Inbound>,
    pub(crate) requests: queue::UnboundedReceiver<Asked>,
}

/// Everything that can wake the loop.
enum Happened {
    Internal(News),
    Network(Inbound),
    Request(Asked),
    Time,
}

/// What is left of a loop that has ended.
pub(crate) struct Ended<T> {
    pub(crate) result: Result<(), Arc<Fatal>>,
    /// Still needed: the last replies have yet to be sent.
    pub(crate) transport: T,
    /// Once this is dropped, the transport loses each peer that sends a message.
    pub(crate) network: queue::Receiver<Inbound>,
    /// How the home group has ended, if the node has one.
    pub(crate) home: Option<watch::Receiver<Stopped>>,
}

/// Open groups, looked up for every message. They have kilobytes: in boxes, they do not spread the table over hundreds of
/// pages.
type Groups = foldhash::HashMap<GroupId, Box<Group>>;

/// A node with its groups.
pub(crate) struct Host<T> {
    groups: Groups,
    /// Groups that are being opened, or that were stopped and of which something is still in memory.
    taken: HashSet<GroupId>,
    /// Groups in which something has happened, and which get the next turn.
    active: Vec<GroupId>,
    alarms: Alarms,
    /// Limits of all groups together, if they [share](Self::share) any.
    budgets: Option<Budgets>,
    log_budget: LogBudget,
    inlets: Inlets,
    outlets: Outlets<T>,
    tools: Tools,
    /// Shows the lifecycle to the handles.
    standing: watch::Sender<Standing>,
    /// If the node has a home group: tells how that has ended, when all work for it is done. The node ends with it.
    home: Option<watch::Receiver<Stopped>>,
    /// The node was asked to stop.
    stopping: bool,
    /// The result of the loop, set when it is to end.
    ended: Option<Result<(), Arc<Fatal>>>,
    lives: u64,
    /// Counts messages for groups that are not open here.
    strays: Arc<AtomicU64>,
}

impl<T: Transport> Host<T> {
    pub(crate) fn new(
        inlets: Inlets,
        outlets: Outlets<T>,
        tools: Tools,
        standing: watch::Sender<Standing>,
        strays: Arc<AtomicU64>,
    ) -> Self {
        Host {
            groups: Groups::default(),
            taken: HashSet::new(),
            active: Vec::new(),
            alarms: Alarms::default(),
            budgets: None,
            log_budget: LogBudget::new(u64::MAX),
            inlets,
            outlets,
            tools,
            standing,
            home: None,
            stopping: false,
            ended: None,
            lives: 0,
            strays,
        }
    }

    /// Runs until the node is asked to stop, or cannot go on.
    pub(crate) async fn run(mut self) -> Ended<T> {
        let result = match self.serve().await {
            Ok(result) => result,
            Err(fatal) => Err(Arc::new(fatal)),
        };
        // Groups that are still being opened are given up, even if gigabytes are being restored.
        self.tools.call_off.call();
        if result.is_err() {
            let now = self.now();
            for group in self.groups.values_mut() {
                group.wake_others(now, &mut self.outlets);
            }
        }
        for group in std::mem::take(&mut self.groups).into_values() {
            group.end(result.clone(), &mut self.outlets, self.tools.inbox.clone());
        }
        self.outlets.flusher.flush();
        self.inlets.requests.close();
        // This also waits for requests that are just being sent: nobody else would answer them.
        while let Some(asked) = self.inlets.requests.recv().await {
            asked.refuse();
        }
        Ended { result, transport: self.outlets.transport, network: self.inlets.network, home: self.home }
    }

    /// The loop itself. Returns the result of the node when it is to end: `Ok(Err(..))` if its home group has failed,
    /// `Err(..)` if a part has failed that all groups need.
    async fn serve(&mut self) -> Result<Result<(), Arc<Fatal>>, Fatal> {
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let (mut now, mut set_to) = (self.now(), Instant::NEVER);
        loop {
            let permit_at = self.budgets.as_ref().map_or(Instant::NEVER, Budgets::deadline);
            let due =
                self.alarms.next().unwrap_or(Instant::NEVER).min(permit_at).min(self.outlets.lifecycle.deadline());
            // Moving the timer costs more than waking up once too early.
            // While the machine is suspended the timer stands still, and the clock does not.
            if due < set_to || timer.is_elapsed() || set_to <= now {
                set_to = due.min(now + LONGEST_SLEEP);
                timer.as_mut().reset(self.tools.clock.timer(set_to));
            }
            let first = tokio::select! {
                biased;
                Some(news) = self.inlets.internal.recv() => Happened::Internal(news),
                Some(inbound) = self.inlets.network.recv() => Happened::Network(inbound),
                Some(asked) = self.inlets.requests.recv() => Happened::Request(asked),
                () = &mut timer => Happened::Time,
            };
            now = self.now();
            self.take_in(now, first)?;
            if self.drain(now)? > 0 {
                now = self.now();
            }
            self.follow_up(now).await;
            self.outlets.flush();
            if let Some(failure) = self.outlets.failure.take() {
                return Err(failure);
            }
            if let Some(thread) = self.outlets.lost {
                return Err(self.why_lost(thread));
            }
            if self.stopping && self.groups.is_empty() {
                self.ended.get_or_insert(Ok(()));
            }
            if let Some(result) = self.ended.take() {
                return Ok(result);
            }
            self.outlets.courtesy.end_round().await;
        }
    }

    /// Gives a turn to each group in which something has happened. `now` was read after the last of that had come.
    ///
    /// All groups get the same `now`. Nothing is received during their turns, and that silence must not count against
    /// any peer.
    async fn follow_up(&mut self, now: Instant) {
        while let Some(id) = self.alarms.pop(now) {
            if let Some(group) = self.groups.get_mut(&id) {
                group.alarm.went_off();
                activate(&mut self.active, group);
            }
        }
        if now >= self.outlets.lifecycle.deadline() {
            self.step_lifecycle(now, Event::Time);
        }
        // The groups that get permits take a second turn. That ends when the windows to the followers are full.
        let mut since = now;
        loop {
            self.give_turns(now, &mut since).await;
            while let Some(permit) = self.budgets.as_mut().and_then(|budgets| budgets.next_permit(now)) {
                // It is open, or the budgets would have forgotten it.
                let Some(group) = self.groups.get_mut(&permit.group()) else { continue };
                group.driver.permit(permit);
                activate(&mut self.active, group);
            }
            if self.log_budget.is_exceeded() {
                self.shrink_logs(now);
            }
            if self.active.is_empty() {
                return;
            }
            self.outlets.flush();
        }
    }

    /// Has logs compacted, so that the rest is within the budget.
    fn shrink_logs(&mut self, now: Instant) {
        let mut excesses = Vec::with_capacity(self.groups.len());
        for (id, group) in &mut self.groups {
            // A group whose last compaction has failed may count again by now, although it has had no turn.
            let excess = group.own.snapshots.excess(now);
            self.log_budget.charge(&mut group.charge, excess);
            excesses.push((*id, excess));
        }
        for id in self.log_budget.choose(excesses) {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            group.shrink_log(now, &mut self.outlets);
            activate(&mut self.active, group);
        }
    }

    /// `since` is when other tasks last had their share.
    async fn give_turns(&mut self, now: Instant, since: &mut Instant) {
        let mut active = std::mem::take(&mut self.active);
        let groups = active.len();
        for (number, id) in active.drain(..).enumerate() {
            let is_enough = number % GROUPS_AT_A_TIME == 0 || self.outlets.outbox.is_full();
            if number > 0 && (is_enough || self.now().since(*since) >= TIME_AT_A_TIME) {
                self.outlets.flush();
                tokio::task::yield_now().await;
                *since = self.now();
            }
            if self.outlets.lifecycle.watches(id) {
                self.groups.get_mut(&id).into_iter().for_each(|group| group.wake_if_due(now));
                self.step_lifecycle(now, Event::Turn(id));
            }
            let Some(group) = self.groups.get_mut(&id) else { continue };
            group.active = false;
            self.outlets.spent = Spent::among(groups);
            self.outlets.outbox.open(groups);
            group.turn(now, &mut self.outlets);
            if group.over {
                self.end(id, Ok(()));
            } else {
                if let Some(budgets) = &mut self.budgets {
                    budgets.look(now, id, &mut group.driver);
                }
                self.log_budget.charge(&mut group.charge, group.own.snapshots.excess(now));
                let due = group.deadline();
                self.alarms.set(now, id, &mut group.alarm, due);
            }
        }
        // Reuses the allocation. Only groups whose gates have changed became active meanwhile.
        active.append(&mut self.active);
        self.active = active;
    }

    fn now(&self) -> Instant {
        self.tools.now()
    }

    /// Takes in what else has come, in the order of urgency. Returns how many inputs that were.
    fn drain(&mut self, mut now: Instant) -> Result<usize, Fatal> {
        for taken in 0..MAX_DRAIN {
            let next = if let Ok(news) = self.inlets.internal.try_recv() {
                Happened::Internal(news)
            } else if let Ok(inbound) = self.inlets.network.try_recv() {
                Happened::Network(inbound)
            } else if let Ok(asked) = self.inlets.requests.try_recv() {
                Happened::Request(asked)
            } else {
                return Ok(taken);
            };
            // No promise depends on when these have come, and there may be thousands of them.
            if !matches!(next, Happened::Request(Asked::Group(_, Request::Propose { .. } | Request::Read(_)))) {
                now = self.now();
            }
            self.take_in(now, next)?;
        }
        Ok(MAX_DRAIN)
    }

    fn take_in(&mut self, now: Instant, happened: Happened) -> Result<(), Fatal> {
        debug_assert!(self.outlets.outbox.batch().is_none(), "the outbox is open");
        match happened {
            Happened::Internal(News::Group(life, internal)) => self.news(now, life, internal),
            Happened::Internal(News::Persisted(writes)) => {
                for (life, seq) in writes {
                    self.news(now, life, Internal::Core(Input::Persisted(seq)));
                }
            }
            Happened::Internal(News::Gone(group)) => drop(self.taken.remove(&group)),
            Happened::Internal(News::Fatal(fatal)) => return Err(fatal),
            Happened::Internal(News::Lifecycle(news)) => self.lifecycle_news(now, news),
            Happened::Network(Inbound::Messages { group, data_dir, messages }) => {
                self.deliver(now, group, DiskId(data_dir), messages);
            }
            Happened::Network(Inbound::LinkReset { peer }) => self.link_reset(now, peer),
            Happened::Network(Inbound::Accepted { peer }) => self.accepted(now, peer),
            Happened::Network(Inbound::Refused { peer, code, reason }) => {
                self.step_lifecycle(now, Event::Refused(peer, Refusal { code, reason }));
            }
            Happened::Network(Inbound::Introduced { peer, address }) => {
                let Outlets { roster, transport, .. } = &mut self.outlets;
                roster.introduce(peer, &address, transport);
            }
            Happened::Network(Inbound::About { peer, about }) => self.tells(peer, &about),
            Happened::Network(Inbound::SocketLost) => return Err(Fatal::Network),
            Happened::Network(_) => tracing::debug!("the network has news of an unknown kind"),
            Happened::Request(Asked::Group(life, Request::Shutdown)) if self.is_home(life.group) => self.stop(now),
            Happened::Request(Asked::Group(life, request)) => match find(&mut self.groups, life) {
                Some(group) => {
                    activate(&mut self.active, group);
                    if group.takes_part() {
                        group.request(now, request, &mut self.outlets);
                    } else {
                        group.decline(now, request, &mut self.outlets);
                    }
                }
                None => refuse(request),
            },
            Happened::Request(Asked::Node(control)) => {
                if matches!(control, Control::Reserve { .. }) {
                    // The caller may know that the group has ended. The `News::Gone` that says so was sent first, but
                    // perhaps after the loop had found this queue empty.
                    while let Ok(news) = self.inlets.internal.try_recv() {
                        self.take_in(self.now(), Happened::Internal(news))?;
                    }
                }
                self.control(now, control);
            }
            // `follow_up` finds the groups whose alarms are due.
            Happened::Time => {}
        }
        Ok(())
    }

    /// Hands a group those messages of a peer that count, by the peer's data directory.
    fn deliver(&mut self, now: Instant, id: GroupId, disk: DiskId, messages: Vec<Envelope>) {
        let Some(group) = self.groups.get_mut(&id) else {
            self.strays.fetch_add(messages.len() as u64, Ordering::Relaxed);
            return tracing::debug!(group = %id.name(), "messages for a group that is not here");
        };
        if !group.takes_part() {
            // This node takes no part yet. The peers send again what matters.
            if let Some(message) = messages.first() {
                self.step_lifecycle(now, Event::Heard { group: id, peer: message.from });
            }
            return;
        }
        activate(&mut self.active, group);
        // For the timings: at a follower a message may begin a write. At a leader only a proposal does, and a reply that
        // comes with it must not be taken for the beginning.
        if !group.driver.core().is_leader() {
            group.probe.candidate(None);
        }
        if let Some(timings) = &self.outlets.timings {
            group.own.pulse.received(timings, &messages);
        }
        let Outlets { roster, transport, .. } = &mut self.outlets;
        for mut message in messages {
            if roster.meet(id, (message.from, disk), transport) {
                group.own.look_at_members = Instant(0);
            }
            if roster.counts(id, &message, disk) {
                match group.own.origin.judge(&mut message) {
                    MessageVerdict::Take => group.driver.step(now, Input::Message(message)),
                    MessageVerdict::Refuse(refusal) => transport.send(id, &mut vec![refusal]),
                    MessageVerdict::Refused => {}
                }
            } else {
                roster.ignored(now, id, (message.from, disk), transport);
            }
        }
    }

    /// Handles a message for a group. One for an earlier run of the group is dropped.
    fn news(&mut self, now: Instant, life: Life, internal: Internal) {
        let Some(group) = find(&mut self.groups, life) else { return };
        if let Internal::Failed(why) = internal {
            group.wake_others(now, &mut self.outlets);
            return self.end(life.group, Err(why));
        }
        if let Internal::Snapshot(SnapshotEvent::Received(received, disk)) = &internal
            && !(group.takes_part()
                && group.own.origin.takes(received)
                && self.outlets.roster.may_ask(life.group, (received.from, *disk)))
        {
            // The core is not told of it, so the next turn discards it.
            group.own.arrived.push(received.id);
            activate(&mut self.active, group);
            return tracing::debug!(group = %life.group.name(), from = %received.from, "a snapshot that does not count");
        }
        if matches!(internal, Internal::Core(_) | Internal::Snapshot(SnapshotEvent::Sent { .. })) && !group.takes_part()
        {
            return tracing::debug!(group = %life.group.name(), "not while it takes no part");
        }
        activate(&mut self.active, group);
        group.take_in(now, internal, &mut self.outlets);
    }

    /// Tells each group that has to do with a peer that the connection to it was made or lost.
    fn link_reset(&mut self, now: Instant, peer: NodeId) {
        for (id, group) in &mut self.groups {
            if group.takes_part() && self.outlets.roster.concerns(*id, peer) {
                activate(&mut self.active, group);
                group.driver.step(now, Input::LinkReset(peer));
                self.outlets.roster.greet(*id, peer, &mut self.outlets.transport);
            }
        }
    }

    /// Handles the news that a peer has admitted this node.
    fn accepted(&mut self, now: Instant, peer: NodeId) {
        self.step_lifecycle(now, Event::Accepted(peer));
        // The leader may have waited for this peer before it corrects the membership.
        if let Some(home) = self.groups.get_mut(&GroupId::FIRST).filter(|_| self.home.is_some()) {
            home.own.look_at_members = Instant(0);
            activate(&mut self.active, home);
        }
    }

    /// Handles what a peer says of itself. If that is new, the leaders check whether the log says the same.
    fn tells(&mut self, peer: NodeId, about: &[u8]) {
        let Some(info) = MemberInfo::decode(about) else {
            return tracing::warn!(%peer, "cannot read what it says of itself");
        };
        if self.outlets.roster.tells(peer, info) {
            for group in self.groups.values_mut().filter(|group| group.membership().contains(peer)) {
                group.own.look_at_members = Instant(0);
                activate(&mut self.active, group);
            }
        }
    }

    fn control(&mut self, now: Instant, control: Control) {
        // The caller may be gone.
        match control {
            Control::Reserve { group, reserved } => drop(reserved.send(self.reserve(group))),
            Control::Install { opened, installed } => drop(installed.send(self.install(*opened))),
            Control::Find { group, found } => {
                drop(found.send(self.groups.get(&group).map(|group| group.raft.clone())));
            }
            Control::Has { group, answer } => {
                let is_in_use = self.groups.contains_key(&group) || self.taken.contains(&group);
                let _ = answer.send(is_in_use || self.tools.doorkeeper.is_dormant(group));
            }
            Control::List(list) => {
                let mut all: Vec<_> = self.groups.values().map(|group| GroupStatus::of(group)).collect();
                all.sort_unstable_by_key(|status| status.group);
                drop(list.send(all));
            }
            // If the writer is gone, the loop will hear of that.
            Control::Stored(list) => drop(self.tools.writer.send(Order::List(list))),
            Control::CachedBytes(bytes) => drop(bytes.send(self.budgets.as_ref().map_or(0, Budgets::cached_bytes))),
            Control::Files(files) => drop(files.send(self.groups.values().map(|it| GroupFiles::of(it)).collect())),
            Control::Shutdown => self.stop(now),
        }
    }

    /// Has each group hand over and end. The node ends with the last one.
    fn stop(&mut self, now: Instant) {
        self.stopping = true;
        for group in self.groups.values_mut() {
            activate(&mut self.active, group);
            group.request(now, Request::Shutdown, &mut self.outlets);
        }
    }

    /// Reserves a group for one caller, who may then open or delete it.
    pub(crate) fn reserve(&mut self, group: GroupId) -> Result<(Tools, Reservation), GroupError> {
        if self.stopping {
            return Err(GroupError::ShuttingDown);
        }
        if self.groups.contains_key(&group) || !self.taken.insert(group) {
            return Err(GroupError::Exists { group });
        }
        self.lives += 1;
        let life = Life { group, number: self.lives };
        Ok((self.tools.clone(), Reservation::new(life, self.tools.inbox.clone())))
    }

    /// Adds a group that was opened to the loop.
    pub(crate) fn install(&mut self, opened: Opened) -> Result<(), GroupError> {
        let event = Event::Opened(opened.group.life().group);
        self.add(opened, event)
    }

    /// Adds a group, and tells the lifecycle of it with this `event`.
    fn add(&mut self, opened: Opened, event: Event) -> Result<(), GroupError> {
        if self.stopping {
            opened.discard();
            return Err(GroupError::ShuttingDown);
        }
        let Opened { mut group, shelf, published, reservation, founder_disks, .. } = opened;
        let id = reservation.keep().group;
        self.taken.remove(&id);
        let is_home = self.is_home(id);
        if shelf.directory.is_some() {
            self.outlets.incoming.add(id, shelf);
        }
        let Outlets { roster, transport, .. } = &mut self.outlets;
        let core = group.driver.core();
        let own =
            LocalMember { id: core.config().id, identity: core.config().identity, remembers: !depends_on_others(core) };
        let membership = (core.membership_settled(), core.membership().1);
        roster.expect_founders(id, founder_disks);
        roster.enter(id, own, membership, published, transport);
        // The log of the home group always decides who is let in: the node may have no other log to go by.
        if !is_home && core.membership_settled() == core.membership().0 {
            roster.entered_settled(id, core.membership_settled());
        }
        roster.led_by(id, core.current_term(), None, transport);
        activate(&mut self.active, &mut group);
        self.groups.insert(id, Box::new(group));
        self.step_lifecycle(self.now(), event);
        Ok(())
    }

    pub(crate) fn disk(&self) -> DiskId {
        self.tools.disk
    }

    /// The groups that will be opened have these limits together.
    pub(crate) fn share(&mut self, budgets: Budgets) {
        self.budgets = Some(budgets);
    }

    /// Sets the [budget](super::log_budget) of the logs. To be called before a group is installed.
    pub(crate) fn limit_logs(&mut self, bytes: u64) {
        self.log_budget = LogBudget::new(bytes);
    }

    /// Adds the home group to the loop, before any other group. Only with a `start` is the node bound to a cluster UUID.
    pub(crate) fn install_home(&mut self, opened: Opened, start: Option<HomeStart>) -> Result<(), GroupError> {
        self.home = Some(opened.group.stopped.subscribe());
        self.outlets.roster.prefer_home();
        let Some(start) = start else { return self.install(opened) };
        self.connect_lifecycle();
        self.add(opened, Event::HomeOpened(start))
    }

    fn is_home(&self, group: GroupId) -> bool {
        group == GroupId::FIRST && self.home.is_some()
    }

    fn end(&mut self, id: GroupId, result: Result<(), Arc<Fatal>>) {
        let Some(mut group) = self.groups.remove(&id) else { return };
        self.alarms.clear(id, &mut group.alarm);
        self.log_budget.charge(&mut group.charge, 0);
        if let Some(budgets) = &mut self.budgets {
            budgets.forget(id, &mut group.driver);
        }
        self.taken.insert(id);
        self.step_lifecycle(self.now(), Event::Closed(id));
        // Without a failure the home group ends only when the node stops, and the other groups may still hand over.
        if self.is_home(id) && result.is_err() {
            self.ended = Some(result.clone());
        } else if !self.stopping {
            // Not when the node stops: this may cut connections on which the last messages have yet to be sent.
            self.outlets.roster.leave(id, &mut self.outlets.transport);
        }
        group.end(result, &mut self.outlets, self.tools.inbox.clone());
    }

    /// Why a thread is gone: it has reported the reason, unless it panicked.
    fn why_lost(&mut self, thread: &'static str) -> Fatal {
        while let Ok(news) = self.inlets.internal.try_recv() {
            if let News::Fatal(fatal) = news {
                return fatal;
            }
        }
        Fatal::ThreadLost(thread)
    }
}

fn find(groups: &mut Groups, life: Life) -> Option<&mut Group> {
    groups.get_mut(&life.group).map(Box::as_mut).filter(|group| group.life() == life)
}

fn activate(active: &mut Vec<GroupId>, group: &mut Group) {
    if !std::mem::replace(&mut group.active, true) {
        active.push(group.life().group);
    }
}

#[cfg(test)]
mod tests;
