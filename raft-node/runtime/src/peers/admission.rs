//! Admission of peers: tells a member from a node that uses the member's id but has lost its disk.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::task::Poll;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raft_core::{Envelope, GroupId, Instant, LogIndex, Membership, NodeId};
use raft_net::{Incarnation, OwnIncarnation, PeerCheck, Unwelcome};
use raft_storage::StorageError;
use rand::seq::IteratorRandom;

use super::known_disks::KnownDisks;
use super::member;
use crate::base::advice::Advice;
use crate::base::disk_id::DiskId;
use crate::workers::writer::Order;

/// Backoff between two reconnects by which a peer is made to name its groups again: doubles from the first value to the
/// second. It is long, because a reconnect loses the messages in flight of all groups.
const GREETS_AGAIN_AFTER: Duration = Duration::from_secs(1);
const GREETS_AGAIN_WITHIN: Duration = Duration::from_mins(10);

/// Decides which peers are admitted, by the identity of their data directory.
///
/// The log has the identity of each member ([`member::identity`]). Those of founders are written into it only some time
/// after a group has begun. Until then this node durably records the first data directory that it sees under a
/// founder's id, and admits no other.
///
/// A connection serves all groups, so a peer must have the right identity in every group that is open here. A node that
/// has lost its disk is admitted again once it has been removed from all groups that it shares with this one, or once the
/// home group has its new identity. A group without a quorum can remove nobody, and must not keep it out of the others.
///
/// It may also have been removed and added again while this node was away, so that the log here still has its former
/// identity. It then names its groups, each with the log index of a newer membership, and is admitted as a *newcomer*.
/// In those groups it may lead, or ask for votes; but it counts for no majority, not even for its own reads, because the node
/// with the former identity had made other promises. In other groups that have its former identity, all its messages
/// are ignored.
///
/// A message or snapshot is judged by the data directory of its [`Sender`], not by that of the peer last admitted: while it
/// is under way, another node may be admitted under the same id.
///
/// Only the log's writer touches the disk, and only the [`check`](Self::check) waits for it, without the lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Doorkeeper {
    /// Counts the changes to `DoorkeeperState::present`, `DoorkeeperState::newcomers` and `DoorkeeperState::records`. Raised with the lock held.
    version: Arc<AtomicU64>,
    /// This clone's own copy, by which nearly all messages are judged without the lock.
    trusted: Trusted,
    state: Arc<Mutex<DoorkeeperState>>,
}

/// Id and data directory of a node that has sent a message.
pub(crate) type Sender = (NodeId, DiskId);

/// The peers that have the right identity in every open group.
#[derive(Clone, Debug, Default)]
struct Trusted {
    /// The [`Doorkeeper::version`] that this is a copy of.
    version: u64,
    /// The data directory last admitted under each id; `None` for a newcomer, and while its record is not durable.
    peers: foldhash::HashMap<NodeId, Option<DiskId>>,
}

impl Trusted {
    /// An id under which nobody was ever admitted belongs to a transport of the user's: see [`disks`](super::disks).
    fn includes(&self, (id, disk): Sender) -> bool {
        self.peers.get(&id).is_none_or(|meant| *meant == Some(disk))
    }
}

#[derive(Debug, Default)]
struct DoorkeeperState {
    /// `None` with a storage and a transport of the user's.
    records: Option<Records>,
    /// This node, and the identity of its data directory.
    own: Option<(NodeId, u64)>,
    /// The identities that open groups have for each member, each with the number of these groups. Identity 0 is a
    /// founder's as long as the log does not have its real one.
    named: BTreeMap<NodeId, BTreeMap<u64, usize>>,
    groups: HashMap<GroupId, LoggedMembers>,
    /// Whether the first group is a home group, which has every node as a member.
    has_home: bool,
    /// The identities of founders that the program has named for open groups. They need no record.
    founder_disks: HashMap<GroupId, BTreeMap<NodeId, u64>>,
    /// Members of the groups that are on the disk but not open. Their recorded data directories are kept.
    dormant: BTreeMap<GroupId, Vec<NodeId>>,
    /// What the peer that was last admitted under each id has said of itself.
    present: BTreeMap<NodeId, Incarnation>,
    /// Those of `present` whose id has been in no group since they were admitted. They may be long gone, so none is recorded
    /// as a founder until it has connected again.
    unconfirmed: BTreeSet<NodeId>,
    /// Peers, once admitted, whose data directory differs from the one that some open group has on record for their id.
    newcomers: BTreeSet<NodeId>,
    /// Newcomers that were made to reconnect: when that may be done again, and the backoff after that.
    greet_again: BTreeMap<NodeId, (Instant, Duration)>,
    /// For the advice in refusals.
    advice: &'static dyn Advice,
}

/// The data directories that were seen first, for ids whose identity is not in a log.
///
/// They change here at once, and then on the disk, in the same order. A change is on the disk before any write of the log
/// that is handed to the writer after it.
#[derive(Debug)]
struct Records {
    /// Only the writer uses it, since its lock is held during a sync.
    stored: Arc<dyn KnownDisks>,
    /// Gone once the node stops.
    writer: Weak<mpsc::Sender<Order>>,
    /// Each with the number of the write that records it; 0 if it was on the disk at the start.
    disks: BTreeMap<NodeId, (DiskId, u64)>,
    /// Number of the last write that was handed to the writer.
    ordered: u64,
    /// Number of the last write that is durable.
    durable: u64,
}

impl Records {
    /// If the writer is gone, the work is dropped: the node stops then.
    fn order(&self, work: impl FnOnce() -> Result<(), StorageError> + Send + 'static) {
        if let Some(writer) = self.writer.upgrade() {
            drop(writer.send(Order::Peers(Box::new(work))));
        }
    }

    /// Whether this peer has a record that is not durable yet.
    fn is_pending(&self, peer: NodeId) -> bool {
        self.disks.get(&peer).is_some_and(|(_, write)| *write > self.durable)
    }

    /// Whether the peer is durably known by this data directory.
    fn knows(&self, peer: NodeId, disk: DiskId) -> bool {
        self.disks.get(&peer).is_some_and(|(known, _)| *known == disk) && !self.is_pending(peer)
    }
}

/// What the log of an open group says about the members.
#[derive(Debug, Default)]
struct LoggedMembers {
    /// Up to this log index, the membership in the log is known to be right
    /// ([`settled`](raft_core::Raft::membership_settled)).
    at: LogIndex,
    members: Vec<(NodeId, u64)>,
    /// Whether this node is a member that has joined, and no founder.
    has_joined: bool,
}

impl Doorkeeper {
    /// `known`: the recorded data directories. `dormant`: the members of all groups on the disk.
    pub(crate) fn new(known: impl KnownDisks, dormant: BTreeMap<GroupId, Vec<NodeId>>) -> Self {
        let disks = known.all().into_iter().map(|(id, disk)| (id, (disk, 0))).collect();
        let records = Some(Records { stored: Arc::new(known), writer: Weak::new(), disks, ordered: 0, durable: 0 });
        let state = Arc::new(Mutex::new(DoorkeeperState { records, dormant, ..DoorkeeperState::default() }));
        Doorkeeper { state, ..Doorkeeper::default() }
    }

    /// Makes refusals give this advice.
    pub(crate) fn advise_for(&self, advice: &'static dyn Advice) {
        self.lock().advice = advice;
    }

    pub(crate) fn note_home_group(&self) {
        self.lock().has_home = true;
    }

    /// Notes the identities of the founders of a group that is being opened, before it is [followed](Self::follow).
    pub(crate) fn expect_founders(&self, group: GroupId, disks: BTreeMap<NodeId, u64>) {
        self.lock().founder_disks.insert(group, disks);
    }

    /// Has this `writer` write the records. To be called before a group is opened or a peer is checked.
    pub(crate) fn write_with(&self, writer: &Arc<mpsc::Sender<Order>>) {
        if let Some(records) = &mut self.lock().records {
            records.writer = Arc::downgrade(writer);
        }
    }

    /// What this node tells its peers when it connects: its data directory, and groups of which that is a member.
    ///
    /// A node that has only founded groups names none. It has not taken anybody's place: if a peer knows its id with
    /// another data directory, it is from a cluster that began anew, whose log indices say nothing about the peer's log.
    pub(crate) fn incarnation(&self, own: NodeId, disk: DiskId) -> OwnIncarnation {
        let (this, joined) = (self.clone(), (own, disk.identity()));
        self.lock().own = Some(joined);
        OwnIncarnation(Arc::new(move || {
            let state = this.lock();
            let has_joined = state.groups.values().any(|known| known.has_joined);
            let groups = state.groups.iter().filter(|(_, known)| has_joined && known.members.contains(&joined));
            let groups = groups.map(|(group, known)| (*group, known.at));
            // Chosen at random, since a peer may be behind in any of them, and not all may fit.
            let belongs_to = groups.sample(&mut rand::rng(), Incarnation::MAX_GROUPS);
            Incarnation { data_dir: disk.0, belongs_to }
        }))
    }

    /// The check with which the transport decides whether to admit a peer. It blocks until the record for the peer's id
    /// is durable, so it must not be called on the thread of the event loop.
    pub(crate) fn check(&self) -> PeerCheck {
        let own = self.clone();
        PeerCheck(Arc::new(move |peer, incarnation| {
            loop {
                if let Poll::Ready(verdict) = own.try_admit(peer, incarnation) {
                    return verdict;
                }
                // The writer answers when it has done all that was ordered before, and never after a failure.
                let (done, written) = mpsc::channel();
                if let Some(records) = &own.lock().records {
                    records.order(move || {
                        let _ = done.send(());
                        Ok(())
                    });
                }
                // The peer is judged anew afterwards: a membership may have changed meanwhile.
                written.recv().map_err(|_| Unwelcome::CannotTell("this node is shutting down".to_owned()))?;
            }
        }))
    }

    /// One attempt of the [`check`](Self::check). It is pending until the writer has made the peer's record durable.
    pub(crate) fn try_admit(&self, peer: NodeId, incarnation: &Incarnation) -> Poll<Result<(), Unwelcome>> {
        let mut state = self.lock();
        let judged = self.judge(&mut state, peer, incarnation);
        if state.is_pending(peer) {
            return Poll::Pending;
        }
        let is_meant = judged?;
        state.admit(peer, incarnation);
        self.version.fetch_add(1, Ordering::Relaxed);
        self.note(&mut state, peer, is_meant);
        Poll::Ready(Ok(()))
    }

    /// Takes in the newest membership of an open group, or of one that is being opened, and the log index up to which
    /// it is settled. Returns the peers that were admitted before and must now be cut off.
    pub(crate) fn follow(&self, group: GroupId, (at, membership): (LogIndex, &Membership)) -> Vec<NodeId> {
        let mut state = self.lock();
        let identity = |id: NodeId| match member::identity(membership, id) {
            0 => state.founder_disks.get(&group).and_then(|disks| disks.get(&id).copied()).unwrap_or(0),
            identity => identity,
        };
        let members: Vec<_> = membership.members().into_iter().map(|id| (id, identity(id))).collect();
        let mut in_doubt: Vec<NodeId> = members.iter().map(|(id, _)| *id).filter(|id| state.is_unused(*id)).collect();
        let has_joined = state.own.is_some_and(|(own, identity)| membership.identity(own) == identity);
        let before = state.groups.insert(group, LoggedMembers { at, members: members.clone(), has_joined });
        let opened = before.is_none();
        for (id, identity) in &members {
            *state.named.entry(*id).or_default().entry(*identity).or_default() += 1;
        }
        let former = before.unwrap_or_default().members;
        let gone = state.forget_naming(&former);
        in_doubt.extend(former.iter().map(|(id, _)| *id).filter(|id| !state.named.contains_key(id)));
        in_doubt.retain(|id| state.records.is_some() && state.present.contains_key(id));
        state.unconfirmed.extend(in_doubt);
        let last_of_all = opened && state.dormant.remove(&group).is_some() && state.dormant.is_empty();
        // A group that this node has yet to join has no members here, and says nothing about who may be forgotten.
        if (gone || last_of_all) && !state.named.is_empty() {
            state.forget();
        }
        let mut strangers = Vec::new();
        for (id, _) in members {
            let Some(incarnation) = state.present.get(&id).cloned() else { continue };
            let is_founder = state.named.get(&id).is_some_and(|named| named.contains_key(&0));
            let is_in_doubt = is_founder && state.unconfirmed.contains(&id);
            let judged = if is_in_doubt { None } else { self.judge(&mut state, id, &incarnation).ok() };
            if judged == Some(true) {
                state.unconfirmed.remove(&id);
            }
            // A peer that is cut off counts as a newcomer until another is admitted under its id: its queued messages
            // are not taken for the member's, and `met` does not return its identity.
            self.note(&mut state, id, judged == Some(true));
            if judged.is_none() {
                strangers.push(id);
            }
        }
        strangers
    }

    /// Identity of the data directory of this node, or of the peer last admitted under `id`; `None` for a newcomer.
    pub(crate) fn met(&self, id: NodeId) -> Option<u64> {
        let state = self.lock();
        // A transport of the user's has nobody admitted.
        state.records.as_ref()?;
        let own = state.own.filter(|(own, _)| *own == id).map(|(_, identity)| identity);
        own.or_else(|| {
            let peer = state.present.get(&id).filter(|_| !state.newcomers.contains(&id))?;
            Some(DiskId(peer.data_dir).identity())
        })
    }

    /// Whether an open group has a member with this id.
    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.lock().named.contains_key(&id)
    }

    /// Whether a node is a member, and no other data directory is known under its id. Records nothing.
    pub(crate) fn would_admit(&self, (id, disk): Sender) -> bool {
        let state = self.lock();
        let recorded = state.records.as_ref().and_then(|records| records.disks.get(&id));
        let fits = |identity: &u64| match identity {
            0 => recorded.is_none_or(|(known, _)| *known == disk),
            _ => *identity == disk.identity(),
        };
        state.named.get(&id).is_some_and(|named| named.keys().all(fits))
    }

    /// A committed membership has removed this node from a group. It learns of no later one there, so what that group's
    /// log says of its members must not keep peers out of other groups.
    pub(crate) fn removed(&self, group: GroupId, at: LogIndex) {
        self.follow(group, (at, &Membership::default()));
    }

    /// The newest membership of a group is committed, and so known to be right up to this index.
    pub(crate) fn settle(&self, group: GroupId, at: LogIndex) {
        if let Some(known) = self.lock().groups.get_mut(&group) {
            known.at = known.at.max(at);
        }
    }

    /// Whether a message is to be processed. In a group whose log has another identity for the sender, only a
    /// newcomer's are, and none that counts for a majority.
    pub(crate) fn counts(&mut self, group: GroupId, message: &Envelope, disk: DiskId) -> bool {
        // The sender was admitted before its message was queued, so that change is seen here.
        if self.trusted.version != self.version.load(Ordering::Relaxed) {
            self.trusted = self.trusted_now();
        }
        let sender = (message.from, disk);
        self.trusted.includes(sender)
            || match self.lock().recognise(group, sender) {
                Recognition::Meant => true,
                Recognition::Newcomer => !message.body.counts_for_a_majority(),
                Recognition::Nobody => false,
            }
    }

    #[cold]
    fn trusted_now(&self) -> Trusted {
        let state = self.lock();
        let meant = |id: &NodeId, peer: &Incarnation| state.is_trusted(*id).then_some(DiskId(peer.data_dir));
        let peers = state.present.iter().map(|(id, peer)| (*id, meant(id, peer))).collect();
        Trusted { version: self.version.load(Ordering::Relaxed), peers }
    }

    /// Whether the sender of a snapshot may lead the group, as far as this node knows.
    pub(crate) fn may_ask(&self, group: GroupId, sender: Sender) -> bool {
        let state = self.lock();
        !state.present.contains_key(&sender.0) || state.recognise(group, sender) != Recognition::Nobody
    }

    /// Whether a peer whose message was ignored in a group is to reconnect, because it has not named that group.
    ///
    /// One of the two may have opened the group only after they had connected, or the peer has more groups than it can
    /// name at a time. Or what it has said is forgotten, since another node was admitted under its id. Then it is not
    /// known whose connection stands, and the other node may have to reconnect in vain.
    pub(crate) fn is_to_greet_again(&self, now: Instant, group: GroupId, sender: Sender) -> bool {
        let mut state = self.lock();
        let has_said = |newcomer: &Incarnation| newcomer.belongs_to.iter().any(|(named, _)| *named == group);
        if state.recognise(group, sender) != Recognition::Nobody
            || state.greeting(sender).is_some_and(has_said)
            || state.is_pending(sender.0)
        {
            return false;
        }
        let (at, wait) = state.greet_again.entry(sender.0).or_insert((now, GREETS_AGAIN_AFTER));
        let due = now >= *at;
        if due {
            (*at, *wait) = (now + *wait, (*wait * 2).min(GREETS_AGAIN_WITHIN));
        }
        due
    }

    fn note(&self, state: &mut DoorkeeperState, peer: NodeId, is_meant: bool) {
        if is_meant {
            state.greet_again.remove(&peer);
        }
        let changed = if is_meant { state.newcomers.remove(&peer) } else { state.newcomers.insert(peer) };
        if changed {
            self.version.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The group was closed; it stays on the disk.
    pub(crate) fn leave(&self, group: GroupId) {
        let mut state = self.lock();
        let LoggedMembers { members, .. } = state.groups.remove(&group).unwrap_or_default();
        state.founder_disks.remove(&group);
        state.dormant.insert(group, members.iter().map(|(id, _)| *id).collect());
        state.forget_naming(&members);
    }

    /// Whether a group is on the disk, and not open.
    pub(crate) fn is_dormant(&self, group: GroupId) -> bool {
        self.lock().dormant.contains_key(&group)
    }

    /// A group that is not open was deleted from the disk.
    pub(crate) fn delete(&self, group: GroupId) {
        let mut state = self.lock();
        if state.dormant.remove(&group).is_some() && !state.named.is_empty() {
            state.forget();
        }
    }

    /// Returns `true` for a peer with the right identity in every open group, `false` for a newcomer. Refuses others.
    fn judge(&self, state: &mut DoorkeeperState, peer: NodeId, incarnation: &Incarnation) -> Result<bool, Unwelcome> {
        if state.is_unused(peer) {
            // A record would be held against the next node with this id.
            return Ok(true);
        }
        let named: Vec<u64> = state.named.get(&peer).map_or(vec![0], |named| named.keys().copied().collect());
        // The check of identity 0, which is the last one here, records an unknown data directory. So it is only made if
        // all others have matched.
        if named.into_iter().rev().all(|identity| self.is(state, peer, identity, DiskId(incarnation.data_dir))) {
            return Ok(true);
        }
        let member = (peer, DiskId(incarnation.data_dir).identity());
        let home = state.groups.get(&GroupId::FIRST).filter(|_| state.has_home);
        let is_at_home = home.is_some_and(|home| home.members.contains(&member));
        if is_at_home || incarnation.belongs_to.iter().any(|(group, at)| state.is_behind(*group, *at)) {
            return Ok(false);
        }
        Err(Unwelcome::Another(format!(
            "node {peer} is known here with another data directory (disk not mounted?); if lost: {}",
            state.advice.replace(peer)
        )))
    }

    /// Whether a data directory has this identity. With identity 0 it must be the one on record for the peer; if there
    /// is none, this one is recorded. The record [may not be durable](Records::is_pending) yet.
    fn is(&self, state: &mut DoorkeeperState, peer: NodeId, identity: u64, disk: DiskId) -> bool {
        if identity != 0 {
            return identity == disk.identity();
        }
        let Some(records) = &mut state.records else { return true };
        if let Some((known, _)) = records.disks.get(&peer) {
            return *known == disk;
        }
        records.ordered += 1;
        let (write, stored, own) = (records.ordered, records.stored.clone(), self.clone());
        records.disks.insert(peer, (disk, write));
        self.version.fetch_add(1, Ordering::Relaxed);
        records.order(move || {
            stored.record(peer, disk)?;
            if let Some(records) = &mut own.lock().records {
                records.durable = write;
                own.version.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        true
    }

    fn lock(&self) -> MutexGuard<'_, DoorkeeperState> {
        self.state.lock()
    }
}

/// How a peer is treated in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recognition {
    /// Its identity is the one in the log, or the log does not name the peer.
    Meant,
    /// The log has another identity, but the peer has named a newer membership to which it belongs.
    Newcomer,
    /// The log has another identity, and the peer knows of nothing newer.
    Nobody,
}

impl DoorkeeperState {
    fn is_pending(&self, peer: NodeId) -> bool {
        self.records.as_ref().is_some_and(|records| records.is_pending(peer))
    }

    /// Whether the peer that was last admitted under this id counts in every open group.
    ///
    /// One that was admitted by its identity in the log needs a record, too, once a group is opened that it has founded.
    fn is_trusted(&self, peer: NodeId) -> bool {
        !self.newcomers.contains(&peer) && !self.is_pending(peer)
    }

    /// Deletes the recorded data directories that no group needs any more. The next node with such an id is a new one.
    fn forget(&mut self) {
        let Some(records) = &mut self.records else { return };
        let dormant: BTreeSet<NodeId> = self.dormant.values().flatten().copied().collect();
        let is_meant = |id, disk: DiskId| {
            let named = self.named.get(&id);
            dormant.contains(&id)
                || named.is_some_and(|named| named.contains_key(&0) || named.contains_key(&disk.identity()))
        };
        let gone = records.disks.extract_if(.., |id, (disk, _)| !is_meant(*id, *disk));
        let gone: Vec<NodeId> = gone.map(|(id, _)| id).collect();
        if !gone.is_empty() {
            let stored = records.stored.clone();
            records.order(move || stored.forget(&gone));
        }
    }

    /// Whether this node has groups with members, and none of them, open or not, has this id.
    fn is_unused(&self, id: NodeId) -> bool {
        !self.named.is_empty() && !self.named.contains_key(&id) && !self.dormant.values().any(|ids| ids.contains(&id))
    }

    /// Whether a membership that is settled at this index is newer than what the log here knows of the group.
    fn is_behind(&self, group: GroupId, at: LogIndex) -> bool {
        self.groups.get(&group).is_some_and(|own| at > own.at)
    }

    /// What a sender has said of itself, unless another node was admitted under its id since.
    fn greeting(&self, (peer, disk): Sender) -> Option<&Incarnation> {
        self.present.get(&peer).filter(|present| DiskId(present.data_dir) == disk)
    }

    fn recognise(&self, group: GroupId, (peer, disk): Sender) -> Recognition {
        let greeting = self.greeting((peer, disk));
        if greeting.is_some() && self.is_trusted(peer) {
            return Recognition::Meant;
        }
        let members = self.groups.get(&group).map_or_default(|known| &known.members[..]);
        let is_meant = match members.iter().find(|(id, _)| *id == peer) {
            None => true,
            // Unlike `Doorkeeper::is`, this does not record an unknown data directory as the founder's.
            Some((_, 0)) => self.records.as_ref().is_none_or(|records| records.knows(peer, disk)),
            Some((_, identity)) => *identity == disk.identity(),
        };
        let knows_better = |(named, at): &(GroupId, LogIndex)| *named == group && self.is_behind(group, *at);
        if is_meant {
            Recognition::Meant
        } else if greeting.is_some_and(|newcomer| newcomer.belongs_to.iter().any(knows_better)) {
            Recognition::Newcomer
        } else {
            Recognition::Nobody
        }
    }

    /// Notes what an admitted peer has said of itself. It may have more groups than it can name at a time, so those
    /// that it named before, with the same data directory, are kept.
    fn admit(&mut self, peer: NodeId, incarnation: &Incarnation) {
        let mut incarnation = incarnation.clone();
        let mut known = 0;
        if let Some(before) = self.present.remove(&peer).filter(|before| before.data_dir == incarnation.data_dir) {
            known = before.belongs_to.len();
            let named: BTreeSet<GroupId> = incarnation.belongs_to.iter().map(|(group, _)| *group).collect();
            incarnation.belongs_to.extend(before.belongs_to.into_iter().filter(|(group, _)| !named.contains(group)));
        }
        incarnation.belongs_to.retain(|(group, _)| self.groups.contains_key(group));
        if incarnation.belongs_to.len() > known {
            // It has named new groups, and may have more: the backoff starts again.
            self.greet_again.remove(&peer);
        }
        self.present.insert(peer, incarnation);
        self.unconfirmed.remove(&peer);
    }

    /// A group does not have these members any more. Returns whether it was the last one with one of these identities.
    fn forget_naming(&mut self, members: &[(NodeId, u64)]) -> bool {
        let mut gone = false;
        for (id, identity) in members {
            let Some(named) = self.named.get_mut(id) else { continue };
            if let Some(count) = named.get_mut(identity) {
                *count -= 1;
            }
            let before = named.len();
            named.retain(|_, count| *count > 0);
            gone |= named.len() < before;
            if named.is_empty() {
                self.named.remove(id);
            }
        }
        gone
    }
}

#[cfg(test)]
mod tests;
