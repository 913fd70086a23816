//! Applies the [rules] in the loop of a running node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use raft_core::{Instant, LogIndex, Membership, MembershipChange, NodeId, Raft as Core};
use raft_net::founding::{Answer, FoundingId, Foundings, Stated};

use super::judge::Judge;
use super::record::Record;
use super::rules::{self, Evidence, KnownAddress, Log, Stop};
use crate::base::disk_id::DiskId;
use crate::base::error::StartError;
use crate::peers::admission::Doorkeeper;
use crate::peers::beginning::Beginning;
use crate::peers::member;
use crate::peers::roster::Addresses;
use crate::workers::writer::Order;

/// Time between two attempts to store the record.
const SAVES_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// What a [`Binding`] needs of its node.
pub(crate) struct BindingParts {
    pub(crate) dir: PathBuf,
    pub(crate) disk: DiskId,
    pub(crate) transport: Foundings,
    pub(crate) doorkeeper: Doorkeeper,
    pub(crate) writer: Weak<mpsc::Sender<Order>>,
}

/// The founding that a node belongs to, or its search for that.
#[derive(Debug)]
pub(crate) struct Binding {
    own: Stated,
    judge: Arc<Judge>,
    transport: Foundings,
    dir: PathBuf,
    writer: Weak<mpsc::Sender<Order>>,
    /// What the committed membership at this index says. Cached, because each turn of a node without an id needs it.
    committed: (LogIndex, Evidence),
    /// The last answer of each peer that has not admitted this node since.
    answers: BTreeMap<NodeId, Answer>,
    /// The index of the membership that the judge was last told of. `None` if it is to be told again.
    followed: Option<LogIndex>,
    /// What the judge was last told.
    has_leader: bool,
    /// When the node last had all that its leader had committed.
    led_at: Option<Instant>,
    /// Set by the writer if it could not store the record.
    is_unsaved: Arc<AtomicBool>,
    saves_again_at: Instant,
}

impl Binding {
    /// For a `core` that has just been recovered, before the transport has let any peer in.
    pub(crate) fn open(parts: BindingParts, core: &Core) -> Result<Self, StartError> {
        let BindingParts { dir, disk, transport, doorkeeper, writer } = parts;
        let stored = Record::read(&dir).map_err(|error| StartError::data_dir(&dir, error))?;
        let is_founder = core.config().identity == 0;
        let mut record =
            rules::at_start(stored.clone(), Log::new(core.config().id, disk, is_founder, core.membership().1));
        record.admitted = Some(rules::admitted(record.admitted, core.membership().1));
        let is_changed = stored != record && stored != Record::default();
        let own = if is_founder && record.id.is_none() { Stated::Founder } else { record.id.into() };
        let judge = Arc::new(Judge::new(record, doorkeeper, core.config().election_timeout));
        transport.judge_by(judge.clone());
        transport.state(own);
        let mut binding = Binding {
            own,
            judge,
            transport,
            dir,
            writer,
            committed: Default::default(),
            answers: BTreeMap::new(),
            followed: None,
            has_leader: false,
            led_at: None,
            is_unsaved: Arc::default(),
            saves_again_at: Instant(0),
        };
        if is_changed {
            binding.save();
        }
        binding.follow(Instant(0), core);
        Ok(binding)
    }

    pub(crate) fn judge(&self) -> Arc<Judge> {
        self.judge.clone()
    }

    pub(crate) fn has_id(&self) -> bool {
        self.own.id().is_some()
    }

    /// Takes in the state of the home group's core. Called in each of its turns, before its writes are handed to the
    /// writer.
    pub(crate) fn follow(&mut self, now: Instant, core: &Core) {
        if core.commit_index() > LogIndex::ZERO {
            self.judge.has_committed.store(true, Ordering::Relaxed);
        }
        let has_leader = core.leader().is_some();
        if std::mem::replace(&mut self.has_leader, has_leader) != has_leader {
            *self.judge.led_since.lock() = has_leader.then(tokio::time::Instant::now);
        }
        let is_informed = has_leader && has_caught_up(core);
        self.judge.has_caught_up.store(is_informed, Ordering::Relaxed);
        if is_informed {
            self.led_at = Some(now);
        }
        if self.own.id().is_none() {
            self.bind(core);
        }
        let (index, membership) = core.membership();
        if self.followed.replace(index) != Some(index) {
            self.follow_membership(membership);
        }
        if now >= self.saves_again_at {
            self.saves_again_at = now + SAVES_AGAIN_AFTER;
            if self.is_unsaved.load(Ordering::Relaxed) {
                self.save();
            }
        }
    }

    /// Binds the node if it can be bound now.
    fn bind(&mut self, core: &Core) {
        if let Some(id) = rules::binds_to(self.evidence(core)) {
            tracing::info!(founding = %id, "this node belongs to the cluster with this founding id");
            self.own = Stated::Bound(id);
            self.judge.record.lock().id = Some(id);
            self.followed = None;
            self.save();
            self.transport.state(self.own);
        }
    }

    fn follow_membership(&self, membership: &Membership) {
        *self.judge.beginning.lock() = self.own.id().and_then(|id| member::beginning(membership, id));
        let mut record = self.judge.record.lock();
        let admitted = Some(rules::admitted(record.admitted.clone(), membership));
        if record.admitted != admitted {
            record.admitted = admitted;
            drop(record);
            self.save();
        }
    }

    fn evidence(&mut self, core: &Core) -> Evidence {
        let (index, membership) = core.membership();
        let is_committed = core.membership_settled() == index;
        if is_committed && self.committed.0 != index {
            let own = self.judge.record.lock().disk.identity();
            let names_this_node = member::identity(membership, core.config().id) == own;
            self.committed =
                (index, Evidence { in_log: member::founding(membership), names_this_node, ..Evidence::default() });
        }
        Evidence {
            of_leader: core.leader().and_then(|leader| self.id_of(leader)),
            is_committed,
            has_caught_up: has_caught_up(core),
            ..self.committed.1
        }
    }

    /// The id that a connected peer is bound to.
    fn id_of(&self, peer: NodeId) -> Option<FoundingId> {
        self.transport.stated_by(peer)?.id()
    }

    /// Has the writer store the record, ahead of all later writes of the log.
    fn save(&self) {
        let (record, dir) = (self.judge.record.lock().clone(), self.dir.clone());
        let is_unsaved = self.is_unsaved.clone();
        let write = move || {
            // The log has the id, too. A node whose disk is full can do without the file for a while.
            let written = record.write(&dir);
            let has_failed_before = is_unsaved.swap(written.is_err(), Ordering::Relaxed);
            if let (Err(error), false) = (written, has_failed_before) {
                tracing::warn!(dir = %dir.display(), %error, "cannot store the founding id; the node keeps trying");
            }
            Ok(())
        };
        // Without a writer the node is stopping.
        if let Some(writer) = self.writer.upgrade() {
            drop(writer.send(Order::Peers(Box::new(write))));
        }
    }

    /// Whether this node leads, and is to commit the id before any command.
    pub(crate) fn holds_commands(&self, core: &Core) -> bool {
        let (index, membership) = core.membership();
        // Without an entry of its own term, which a command would have to bring, a leader cannot change the membership.
        let can_change = core.is_leader() && core.config().no_op_on_election;
        // The first two checks keep the membership from being decoded for each command.
        self.own.id().is_none() && can_change && rules::holds_commands(self.own, index, member::founding(membership))
    }

    /// Makes sure that the membership has the cluster's id after a `change` by this node as the leader. The first leader adds
    /// the cluster's beginning.
    pub(crate) fn complete(&self, core: &Core, change: &mut MembershipChange) {
        let (index, membership) = core.membership();
        let others = || membership.members().into_iter().filter(|member| *member != core.config().id);
        let known =
            rules::id_to_log(self.own, others().find_map(|member| self.id_of(member)), member::founding(membership));
        let all_are_connected = others().all(|member| self.transport.stated_by(member).is_some());
        if let Some(id) = known.or_else(|| rules::draws_id(index, all_are_connected).then(FoundingId::random)) {
            let is_restore = rules::begins_from_snapshot(index, core.log_start().index);
            let first = || rules::is_new_cluster(index).then(|| Beginning::now(is_restore));
            let beginning = member::beginning(membership, id).map(Beginning::begun).or_else(first);
            member::keep_founding(membership, change, id, beginning);
        }
    }

    /// Takes in the `answer` of the node at `address`, where `peer` should be. Returns whether this node stops.
    pub(crate) fn hear(
        &mut self,
        now: Instant,
        core: &Core,
        (peer, address): (NodeId, &str),
        answer: Answer,
    ) -> Option<Stop> {
        self.answers.insert(peer, answer);
        let has_address = |membership: &Membership| addresses(membership).get(&peer).is_some_and(|at| at == address);
        let is_admitted = self.judge.is_admitted(peer, address);
        let shows_member = rules::shows_member(self.own, self.transport.stated_by(peer), answer);
        if !is_admitted && shows_member && has_address(core.membership().1) {
            self.judge.record.lock().admitted.get_or_insert_default().insert(peer, address.to_owned());
            self.save();
        }
        // The entry of the settled membership may have been compacted, but the commit index never is.
        let committed = core.membership_at(core.membership_settled().max(core.commit_index()));
        let place = KnownAddress {
            is_committed: has_address(core.membership().1) && committed.is_some_and(has_address),
            is_admitted,
            has_caught_up: core.leader().map(|_| has_caught_up(core)),
            since_led: self.led_at.map(|at| now.since(at)),
            since_start: now.since(Instant(0)),
        };
        rules::stops_for_recovery(answer, place)
    }

    /// A peer has admitted this node, so its earlier answer is out of date.
    pub(crate) fn accepted_by(&mut self, peer: NodeId) {
        self.answers.remove(&peer);
    }

    /// The peer that keeps this node from beginning a cluster, if it is an empty founder. `accepted` has the peers
    /// that have admitted it.
    pub(crate) fn kept_out_by(&self, mut accepted: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let is_admitted = self.own.id().is_some() || accepted.any(|peer| self.id_of(peer).is_some());
        rules::kept_out_by(&self.answers, is_admitted)
    }
}

/// The addresses that the log has of the members.
fn addresses(membership: &Membership) -> Addresses {
    member::addresses(membership, &BTreeMap::new())
}

fn has_caught_up(core: &Core) -> bool {
    core.is_leader() || core.has_caught_up()
}
