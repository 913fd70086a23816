//! Opening and deleting a group. To open one, its log and state machine are recovered, checked against each other, and
//! connected to the node's threads.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};

use raft_core::driver::Driver;
use raft_core::{Config, GroupId, Instant, LogId, LogIndex, Membership, NodeId, Raft as Core, Recovered, SnapshotMeta};
use raft_net::Reports;
use raft_node_api::{RestoreError, StateMachine};
use raft_node_client::Forwarder;
use raft_storage::{RecoveredLog, Storage, StorageError, StoreReader, head_start};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

use super::alarms::Alarm;
use super::commits::Commits;
use super::control::Asked;
use super::elections::Elections;
use super::group::Group;
use super::handover::Handover;
use super::held::Held;
use super::log_budget::Charge;
use super::ports::GroupState;
use super::seed;
use crate::base::advice::Advice;
use crate::base::disk_id::DiskId;
use crate::base::error::{GroupError, SnapshotFileError, StartError};
use crate::base::files::layout;
use crate::base::metrics::timings::{Probe, Pulse};
use crate::base::metrics::{Metrics, SnapshotMetrics};
use crate::base::requests::request::{Life, Stopped};
use crate::base::requests::state::RaftState;
use crate::base::threads::cancel::CallOff;
use crate::base::threads::clock::Clock;
use crate::base::threads::liveness::Presence;
use crate::handle::{Links, Raft};
use crate::lifecycle::event::Gate;
use crate::lifecycle::standing::Standing;
use crate::peers::admission::Doorkeeper;
use crate::peers::member;
use crate::peers::origin::Origin;
use crate::peers::roster::Addresses;
use crate::snapshot::directory::Directory;
use crate::snapshot::file::FileReader;
use crate::snapshot::incoming::Incoming;
use crate::snapshot::log_size::LogSize;
use crate::snapshot::manager::Manager;
use crate::snapshot::names::{kind_of, sync_dir};
use crate::snapshot::policy::{Ledger, SnapshotPolicy};
use crate::snapshot::rate_limiter::RateLimiter;
use crate::snapshot::writers::{self, Shelf};
use crate::workers::applier::{self, Applier, Progress};
use crate::workers::chores::{Answer, Chore, Deletion, Found};
use crate::workers::digest_file::DigestFile;
use crate::workers::inbox::{Inbox, News};
use crate::workers::pool::Pool;
use crate::workers::shutdown::Farewell;
use crate::workers::writer::{Begin, Open, Order};

/// What opening a group needs of its node. Only the node's own tasks may hold it, because its senders keep the node's
/// threads alive.
#[derive(Clone)]
pub(crate) struct Tools {
    pub(crate) id: NodeId,
    pub(crate) disk: DiskId,
    /// Directory for snapshots; without it there are none.
    pub(crate) data_dir: Option<PathBuf>,
    /// Addresses of nodes, from the configuration.
    pub(crate) configured: Arc<BTreeMap<NodeId, String>>,
    pub(crate) room: Room,
    pub(crate) clock: Clock,
    pub(crate) inbox: Inbox,
    /// In an `Arc`, so that peer admission can have it without keeping the writer alive.
    pub(crate) writer: Arc<Sender<Order>>,
    pub(crate) pool: Pool,
    /// See [`applier::max_inline_entries`].
    pub(crate) max_inline_entries: usize,
    pub(crate) keeper: Sender<writers::SnapshotOrder>,
    pub(crate) incoming: Arc<Incoming>,
    pub(crate) requests: UnboundedSender<Asked>,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) doorkeeper: Doorkeeper,
    pub(crate) standing: watch::Receiver<Standing>,
    pub(crate) reports: Option<Reports>,
    pub(crate) forwarder: Option<Forwarder>,
    /// Metrics of the node. Each group has its own metrics of snapshots.
    pub(crate) metrics: Metrics,
    pub(crate) limiter: Arc<RateLimiter>,
    /// Breaks off the restores of groups that are being opened, when the node ends.
    pub(crate) call_off: CallOff,
    pub(crate) advice: &'static dyn Advice,
}

/// Limits of the network for each group, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    /// Longest message with entries.
    pub(crate) frame: usize,
    /// Size of the queue of messages with entries to one peer.
    pub(crate) queue: usize,
}

/// Settings with which a group is opened.
pub(crate) struct Plan {
    pub(crate) config: Config,
    pub(crate) begin: Begin,
    pub(crate) policy: SnapshotPolicy,
    /// Addresses of founders, where the node's configuration has none.
    pub(crate) addresses: Addresses,
    pub(crate) founder_disks: BTreeMap<NodeId, u64>,
    /// The log, for a home group in the built-in storage. That group keeps a digest, and has the founding id.
    pub(crate) home_log: Option<StoreReader>,
}

/// A group that is open, and ready to be given to the node's loop.
pub(crate) struct Opened {
    pub(crate) group: Group,
    pub(crate) shelf: Shelf,
    /// Publishes the members' addresses to the group's handles.
    pub(crate) published: watch::Sender<Addresses>,
    pub(crate) reservation: Reservation,
    pub(crate) digest: Option<Arc<DigestFile>>,
    pub(crate) founder_disks: BTreeMap<NodeId, u64>,
}

impl Opened {
    /// Ends a group that comes too late to be installed, because the node stops.
    ///
    /// Its state machine is dropped on a thread of the [`Pool`], like any other: that may take long, and the caller may
    /// be the node's loop.
    pub(crate) fn discard(self) {
        let Opened { group, mut reservation, .. } = self;
        // Always there: only `keep` takes it, too.
        let Some(inbox) = reservation.inbox.take() else { return };
        let farewell = Farewell { group: reservation.life.group, result: Ok(()), stopped: group.stopped, inbox };
        group.own.applier.end(farewell);
    }
}

/// Exclusive right to open or delete a group. Ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    life: Life,
    /// Tells the loop that the right has ended. `None` once the group is open.
    inbox: Option<Inbox>,
}

impl Reservation {
    pub(crate) fn new(life: Life, inbox: Inbox) -> Self {
        Reservation { life, inbox: Some(inbox) }
    }

    /// Uses up the reservation of a group that is open now, without telling the loop that the group is gone.
    pub(crate) fn keep(mut self) -> Life {
        self.inbox = None;
        self.life
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(inbox) = self.inbox.take() {
            inbox.send(News::Gone(self.life.group));
        }
    }
}

impl Tools {
    /// The time since the node was started.
    pub(crate) fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Has the writer do a chore for a group that is not open. Blocks until that is done.
    pub(crate) fn chore<T>(&self, group: GroupId, chore: impl FnOnce(Answer<T>) -> Chore) -> Result<T, StartError> {
        let (answer, outcome) = mpsc::channel();
        self.writer.send(Order::Chore(group, chore(answer))).map_err(|_| StartError::Died)?;
        Ok(outcome.recv().map_err(|_| StartError::Died)??)
    }

    /// What connects a handle with the group that has the state `own` and these channels.
    fn links(
        &self,
        own: &GroupState,
        state: watch::Receiver<RaftState>,
        leader: watch::Receiver<Option<NodeId>>,
        addresses: watch::Receiver<BTreeMap<NodeId, String>>,
        stopped: watch::Receiver<Stopped>,
    ) -> Links {
        Links {
            requests: Arc::new(self.requests.clone()),
            state,
            leader,
            addresses,
            standing: self.standing.clone(),
            stopped,
            reports: self.reports.clone(),
            forwarder: self.forwarder.clone(),
            lost_entries: own.lost_entries.clone(),
            checks: watch::Sender::default(),
            advice: self.advice,
        }
    }
}

/// Opens a group. Blocks while the writer recovers the log and the state machine is restored, so the running loop must
/// not call it.
pub(crate) fn open<M: StateMachine>(
    tools: &Tools,
    reservation: Reservation,
    mut machine: M,
    plan: Plan,
) -> Result<Opened, StartError> {
    let Plan { mut config, begin, policy, mut addresses, founder_disks, home_log } = plan;
    let life = reservation.life;
    check_room(&config, tools.room)?;
    // Checks the settings before `find` stores the founders: the next attempt may name others.
    Core::new(config.clone(), Recovered::fresh(Membership::default()), tools.now())?;
    let found = find(tools, life.group, begin)?;
    check_emptied(&machine, &found, life.group)?;
    let Found { log, founders: pinned, former_last } = found;
    addresses.extend(tools.configured.iter().map(|(id, address)| (*id, address.clone())));
    config.identity = identity(&pinned, tools.disk);
    if tools.address.is_some() && log.last_index == LogIndex::ZERO {
        warn_of_unreachable(tools.id, life.group, &pinned, &addresses);
    }
    let founders = member::founders(&pinned, &addresses);
    let directory = open_settled(tools, life.group, &log)?;
    let wanted = Wanted::at_start(tools.id, &log, &founders);
    let restored = restore(&mut machine, &log, directory.as_deref(), wanted, &tools.call_off)?;
    let state = state_of(machine.applied(), &log, restored.as_ref(), &founders);
    let digest = open_digest(tools, &log, home_log.as_ref(), state.last)?;
    let durable = machine.durable();
    tidy(directory.as_deref(), &log, machine.applied());
    let (ledger, log_size) = measure(&log, machine.applied(), policy, head_start(tools.id, life.group));
    let recovered = log.into_recovered(founders, machine.applied(), restored);
    tracing::info!(group = %life.group.name(), start = %recovered.log_start, last = %recovered.last_index,
        applied = %recovered.applied, term = %recovered.hard_state.current_term, "recovered");
    let max_unapplied_bytes = config.max_unapplied_bytes;
    let applied_before = digest.as_ref().map_or(LogId::ZERO, |digest| digest.last_applied());
    let core = Core::new(config, recovered, tools.now())?.having_applied(applied_before).having_deleted(former_last);

    let metrics = group_metrics(tools, directory.as_deref());
    let (inbox, stager) = (tools.inbox.of(life), machine.stager());
    let shelf = Shelf {
        directory,
        events: inbox.for_snapshots(),
        metrics: metrics.snapshots.clone(),
        stager,
        presence: Presence::default(),
    };
    let progress = Arc::new(Progress::default());
    let marker = metrics.timings.clone().map(|timings| (timings, Arc::default()));
    let start = applier::Start {
        machine,
        state,
        max_unapplied_bytes,
        max_inline_entries: tools.max_inline_entries,
        inbox,
        incoming: tools.incoming.clone(),
        shelf: shelf.clone(),
        keeper: tools.keeper.clone(),
        progress: progress.clone(),
        marker: marker.clone(),
        digest: digest.clone(),
    };
    let is_new_copy = pinned.is_empty() && core.last_index() == LogIndex::ZERO;
    let own = GroupState {
        life,
        applier: tools.pool.admit(life.group, Applier::new(start)),
        snapshots: Manager::new(ledger, log_size, durable.is_some(), shelf.clone()),
        origin: Origin::new(tools.id, life.group, pinned, core.membership().1, home_log.is_some()),
        // The lifecycle may close it when the group is installed in the loop.
        gate: Gate::Open,
        written: None,
        removed: None,
        arrived: Vec::new(),
        unsettled: Some(core.membership().0),
        look_at_members: Instant(0),
        elections: Elections::new(tools.id, core.config().pre_vote),
        is_new_copy,
        lost_entries: Arc::default(),
        was_reverted: Arc::default(),
        pulse: Pulse::default(),
    };
    let told = RaftState::of(&core, false);
    let (state, state_seen) = watch::channel(told.clone());
    let (leader, leader_seen) = watch::channel(told.leader);
    let (stopped, stopped_seen) = watch::channel(Stopped::default());
    let (published, addresses) = watch::channel(BTreeMap::new());
    let links = tools.links(&own, state_seen, leader_seen, addresses, stopped_seen);
    let group = Group {
        driver: Driver::new(core),
        own,
        handover: Handover::default(),
        held: Held::default(),
        progress,
        seen: LogIndex::ZERO,
        // Not `durable`: the log may be compacted only after the applier has reported the durable index once more, and
        // by then it is known whether the machine has snapshots.
        durable: LogIndex::ZERO,
        leader,
        state,
        told,
        told_catching_up: false,
        stopped,
        probe: Probe::new(marker),
        commits: Commits::default(),
        raft: Raft::new(tools.id, life, tools.address, metrics, links),
        alarm: Alarm::default(),
        charge: Charge::default(),
        active: false,
        over: false,
    };
    Ok(Opened { group, shelf, published, reservation, digest, founder_disks })
}

/// What counts the entries of a `log`: for the group's policy, and for the node's budget.
fn measure(log: &RecoveredLog, applied: LogIndex, policy: SnapshotPolicy, head_start: f64) -> (Ledger, LogSize) {
    let start = log.log_start.index;
    let ledger = Ledger::new(policy, start, applied, log.bytes).ahead_by(head_start);
    (ledger, LogSize::new(start, applied, log.last_index, log.bytes))
}

/// The node's metrics, with new ones for the snapshots in a group's `directory`.
fn group_metrics(tools: &Tools, directory: Option<&Directory>) -> Metrics {
    let damage = directory.map_or_default(|directory| directory.damage.clone());
    let snapshots = SnapshotMetrics { damage, ..SnapshotMetrics::default() };
    Metrics { snapshots: Arc::new(snapshots), ..tools.metrics.clone() }
}

/// Removes the snapshots that neither this log nor the state machine needs.
fn tidy(directory: Option<&Directory>, log: &RecoveredLog, applied: LogIndex) {
    if let Some(directory) = directory {
        directory.log_begins_after(log.log_start.index);
        directory.has_applied(applied);
        directory.tidy();
    }
}

/// The membership at the end of the log, committed or not.
fn last_membership<'a>(log: &'a RecoveredLog, founders: &'a Membership) -> &'a Membership {
    let changed = log.changes.last().map(|(_, membership)| membership);
    changed.or(log.membership.as_ref()).unwrap_or(founders)
}

/// Refuses a machine that has kept its state when its group was vacated. The core would take that for a lost log.
fn check_emptied(machine: &impl StateMachine, found: &Found, group: GroupId) -> Result<(), StartError> {
    let has_returned = found.former_last > LogId::ZERO && found.log.last_index == LogIndex::ZERO;
    // A crash may have come between a leader's snapshot and the first write of the log.
    let restored = machine.restored().map_or(LogIndex::ZERO, |meta| meta.last.index);
    if has_returned && machine.applied() > restored {
        let why =
            format!("{:#} returns to this node without its log: open it with an empty state machine", group.name());
        return Err(StartError::Setting(why));
    }
    Ok(())
}

fn warn_of_unreachable(own: NodeId, group: GroupId, founders: &[NodeId], addresses: &Addresses) {
    for id in founders.iter().filter(|id| **id != own && !addresses.contains_key(id)) {
        tracing::warn!(group = %group.name(), founder = %id,
            "it is not among the peers with which this node was started, and cannot be reached");
    }
}

fn open_digest(
    tools: &Tools,
    log: &RecoveredLog,
    reader: Option<&StoreReader>,
    applied: LogId,
) -> Result<Option<Arc<DigestFile>>, StorageError> {
    let (Some(data_dir), Some(reader)) = (&tools.data_dir, reader) else { return Ok(None) };
    Ok(Some(Arc::new(DigestFile::open(data_dir, tools.disk, (log, reader), applied)?)))
}

/// Checks that the largest entry fits into a frame, and the core's window into the queue to a peer.
///
/// What does not fit would be dropped and sent again, time after time.
fn check_room(config: &Config, room: Room) -> Result<(), StartError> {
    let (frame, window) = (frame_bytes(config), window_bytes(config));
    if frame > room.frame {
        return Err(StartError::FrameTooSmall { needed: frame, limit: room.frame });
    }
    if window > room.queue { Err(StartError::QueueTooSmall { needed: window, limit: room.queue }) } else { Ok(()) }
}

/// The longest message with entries, in bytes.
pub(crate) fn frame_bytes(config: &Config) -> usize {
    config.max_entry_bytes.max(config.max_append_bytes).saturating_add(64 << 10)
}

/// Upper bound of what a group has in flight to one peer, in bytes.
///
/// The last message may exceed the window, and each message has a header.
pub(crate) fn window_bytes(config: &Config) -> usize {
    let heads = config.max_inflight_appends.saturating_mul(128);
    config.max_inflight_bytes.saturating_add(frame_bytes(config)).saturating_add(heads)
}

/// Gets the group's log and founders from the writer, which owns the storage.
fn find(tools: &Tools, group: GroupId, begin: Begin) -> Result<Found, StartError> {
    let (found, answer) = mpsc::channel();
    let open = Open { group, begin, found };
    tools.writer.send(Order::Open(open)).map_err(|_| StartError::Died)?;
    answer.recv().map_err(|_| StartError::Died)?
}

/// This node's identity in a group: 0 for a founder. A node that joins knows no `founders`, and has the identity of its
/// data directory.
pub(crate) fn identity(founders: &[NodeId], disk: DiskId) -> u64 {
    if founders.is_empty() { disk.identity() } else { 0 }
}

/// Opens the snapshots of a group with this `log`, after a founding that a crash has interrupted is completed or undone.
pub(crate) fn open_settled(
    tools: &Tools,
    group: GroupId,
    log: &RecoveredLog,
) -> Result<Option<Arc<Directory>>, StartError> {
    if let Some(data_dir) = &tools.data_dir {
        seed::settle(&folder(data_dir, group), log.log_start > LogId::ZERO)?;
    }
    open_directory(tools.data_dir.as_deref(), group, tools.limiter.clone())
}

pub(crate) fn open_directory(
    data_dir: Option<&Path>,
    group: GroupId,
    limiter: Arc<RateLimiter>,
) -> Result<Option<Arc<Directory>>, StartError> {
    let Some(data_dir) = data_dir else { return Ok(None) };
    let own = folder(data_dir, group);
    if let Some(all) = own.parent().filter(|all| *all != data_dir) {
        let io = |source| SnapshotFileError::Io { path: all.to_owned(), source };
        std::fs::create_dir_all(all).and_then(|()| sync_dir(data_dir)).map_err(io)?;
    }
    Ok(Some(Arc::new(Directory::open(&own, group, limiter)?)))
}

/// The groups beside the first that have a [`folder`] in this data directory. A group gets its folder when it is opened.
pub(crate) fn other_groups(data_dir: &Path) -> std::io::Result<Vec<GroupId>> {
    let folders = match std::fs::read_dir(data_dir.join(layout::SNAPSHOTS)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        folders => folders?,
    };
    let mut groups = Vec::new();
    for folder in folders {
        let name = folder?.file_name();
        groups.extend(name.to_str().and_then(|name| name.strip_prefix("group-")?.parse().ok()).map(GroupId));
    }
    Ok(groups)
}

/// Deletes the snapshots of deleted groups that a crash has left behind.
pub(crate) fn delete_leftovers(data_dir: &Path, storage: &mut impl Storage) -> std::io::Result<()> {
    let mut groups = other_groups(data_dir)?;
    groups.push(GroupId::FIRST);
    let known = Storage::groups(storage);
    // Only groups that the log has on record as deleted. Snapshots of an unknown group may belong to another log that
    // is not mounted now.
    groups.retain(|group| !known.contains(group));
    groups.retain(|group| matches!(storage.recover(*group), Err(StorageError::Deleted { .. })));
    for group in groups {
        tracing::info!(group = %group.name(), "the group is gone: deleting what is left of its snapshots");
        delete_snapshots(&folder(data_dir, group))?;
    }
    Ok(())
}

/// Folder of a group's snapshots. The first group's folder contains those of the other groups.
pub(crate) fn folder(data_dir: &Path, group: GroupId) -> PathBuf {
    let all = data_dir.join(layout::SNAPSHOTS);
    if group == GroupId::FIRST { all } else { all.join(format!("group-{group}")) }
}

/// Deletes the log and the snapshots of a group that is not open. Blocks until that is done.
pub(crate) fn delete(tools: &Tools, group: GroupId, deletion: Deletion) -> Result<(), GroupError> {
    if !tools.chore(group, |answer| Chore::Delete(deletion, answer))? {
        return Err(GroupError::Unknown { group });
    }
    tools.doorkeeper.delete(group);
    // The log is deleted first: had the snapshots gone first and a crash followed, a log that begins after a snapshot
    // would be useless.
    if let Some(data_dir) = &tools.data_dir {
        let own = folder(data_dir, group);
        seed::settle(&own, false).map_err(StartError::from)?;
        delete_snapshots(&own).map_err(|source| StartError::from(SnapshotFileError::Io { path: own, source }))?;
    }
    tracing::info!(group = %group.name(), "group deleted");
    Ok(())
}

/// Deletes a group's snapshot files. Subfolders stay: the first group's folder contains those of the other groups.
fn delete_snapshots(own: &Path) -> std::io::Result<()> {
    let files = match std::fs::read_dir(own) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        files => files?,
    };
    for file in files {
        let path = file?.path();
        if kind_of(&path).is_none() {
            continue;
        }
        // Another thread may be removing some of them already.
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    // Fails if there are subfolders, or files of others. A folder that stays does no harm.
    let _ = std::fs::remove_dir(own);
    Ok(())
}

/// How much of the snapshots on the disk a state machine needs before it is used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// Enough to continue with the log. The leader sends what is missing after that.
    WhatItNeeds,
    /// Everything, because there will be no leader that has more. This includes a received snapshot that ends beyond
    /// the log: it holds committed entries only.
    AllThereIs,
}

impl Wanted {
    /// The only voter has no leader. A snapshot beyond its log is its own, left when an older copy was put over its
    /// files. If the node went on without that snapshot, it would later send it to new members.
    fn at_start(id: NodeId, log: &RecoveredLog, founders: &Membership) -> Self {
        let membership = last_membership(log, founders);
        let is_alone = membership.voters() == [id] && !membership.is_joint() && log.last_index > LogIndex::ZERO;
        if is_alone { Wanted::AllThereIs } else { Wanted::WhatItNeeds }
    }

    /// Whether a machine that has `applied` so much cannot do without a snapshot that ends at `last`.
    fn misses(self, last: LogId, applied: LogIndex, log: &RecoveredLog) -> bool {
        let start = log.log_start.index;
        let is_last_copy = self == Wanted::AllThereIs && log.term_at(last.index) != Some(last.term);
        last.index > applied && last.index >= start && (applied < start || is_last_copy)
    }
}

/// Restores the state machine from the newest undamaged snapshot, if it needs one.
///
/// It does if it has no durable state, or if that ends before the log begins (the machine's directory was lost, say).
/// Returns what the machine was last restored from. Fails with [`StartError::Died`] once `call_off` is called, and
/// with [`StartError::Snapshot`] if it [misses](Wanted::misses) a snapshot that cannot be read, or whose body is damaged.
pub(crate) fn restore<M: StateMachine>(
    machine: &mut M,
    log: &RecoveredLog,
    directory: Option<&Directory>,
    wanted: Wanted,
    call_off: &CallOff,
) -> Result<Option<SnapshotMeta>, StartError> {
    let can_go_on = machine.durable().is_some() && machine.applied() >= log.log_start.index;
    let Some(directory) = directory.filter(|_| !can_go_on || wanted == Wanted::AllThereIs) else {
        return Ok(machine.restored());
    };
    let (mut unusable, mut restored) = (directory.take_unreadable(), None);
    for stored in directory.all() {
        let last = stored.header.meta.last;
        let is_in_log = log.term_at(last.index) == Some(last.term);
        if last.index <= machine.applied() || last.index < log.log_start.index || can_go_on && is_in_log {
            break;
        }
        match FileReader::check_unless(call_off, &stored.path) {
            _ if call_off.is_called() => return Err(StartError::Died),
            Ok(_) => {}
            Err(error) => {
                tracing::error!(%error, "a snapshot cannot be used; an older one may do");
                // Otherwise the older one would be removed for it, and the log be compacted up to it.
                directory.leave_out(&stored.path);
                directory.note_damage(&error);
                unusable.push((last, error));
                continue;
            }
        }
        let (meta, file) = (stored.header.meta, FileReader::open(&stored.path)?);
        match machine.restore(&meta, &mut call_off.watch(file)) {
            _ if call_off.is_called() => return Err(StartError::Died),
            Err(RestoreError::Unsupported) if can_go_on => break,
            done => done.map_err(|error| StartError::Restore(Box::new(error)))?,
        }
        tracing::info!(last = %meta.last, "the state machine starts from a snapshot");
        restored = Some(meta);
        break;
    }
    let missed = unusable.extract_if(.., |(last, _)| wanted.misses(*last, machine.applied(), log));
    // Rather one that may yet be read.
    if let Some((_, error)) = missed.min_by_key(|(_, error)| damaged_file(error).is_some()) {
        return Err(error.into());
    }
    unusable.iter().filter_map(|(_, error)| damaged_file(error)).for_each(|path| directory.discard(path));
    Ok(restored.or_else(|| machine.restored()))
}

fn damaged_file(error: &SnapshotFileError) -> Option<&Path> {
    if let SnapshotFileError::Damaged { path, .. } = error { Some(path) } else { None }
}

/// The last entry that the machine has applied, and the membership as of that entry.
pub(crate) fn state_of(
    applied: LogIndex,
    log: &RecoveredLog,
    restored: Option<&SnapshotMeta>,
    founders: &Membership,
) -> SnapshotMeta {
    if let Some(meta) = restored.filter(|meta| meta.last.index == applied) {
        return meta.clone();
    }
    let change = log.changes.iter().rev().find(|(index, _)| *index <= applied).map(|(_, membership)| membership);
    let membership = change.or(log.membership.as_ref()).unwrap_or(founders).clone();
    // If the log does not have that entry, the core refuses to start anyway.
    let term = log.term_at(applied).unwrap_or_default();
    SnapshotMeta { last: LogId::new(term, applied), membership }
}
