//! Applies the [rules] in a running node: for its loop, and for the transport.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};

use parking_lot::Mutex;
use raft_core::{Instant, LogIndex, Membership, MembershipChange, NodeId, Raft as Core};
use raft_net::founding::{Answer, FoundingId, Foundings, Question, Rules, Stated};

use super::record::Record;
use super::rules::{self, Evidence, Log, Place};
use crate::base::error::StartError;
use crate::peers::admission::Doorkeeper;
use crate::peers::member::{self, identity_of};
use crate::workers::writer::Order;

/// The part of a [`Binding`] that the transport consults.
#[derive(Debug)]
struct Judge {
    record: Mutex<Record>,
    /// Whether the core has known of a committed entry since the start.
    has_committed: AtomicBool,
    doorkeeper: Doorkeeper,
}

impl Rules for Judge {
    fn admit(&self, peer: NodeId, stated: Stated) -> Result<(), String> {
        let own = self.record.lock().id.into();
        if rules::refuses_peer(own, stated, self.doorkeeper.is_member(peer)) {
            return Err(format!(
                "node {peer} was started to found a cluster, and is no member of the one that runs here"
            ));
        }
        Ok(())
    }

    fn answer(&self, asker: Option<NodeId>, question: Question) -> Answer {
        let admits = asker.is_some_and(|asker| self.doorkeeper.would_admit((asker, question.data_dir)));
        rules::answer(&self.record.lock(), self.has_committed.load(Ordering::Relaxed), admits, question)
    }
}

/// What a [`Binding`] needs of its node.
pub(crate) struct Parts {
    pub(crate) dir: PathBuf,
    /// The random number of the log.
    pub(crate) data_dir: u128,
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
}

impl Binding {
    /// For a `core` that has just been recovered, before the transport has let any peer in.
    pub(crate) fn open(parts: Parts, core: &Core) -> Result<Self, StartError> {
        let Parts { dir, data_dir, transport, doorkeeper, writer } = parts;
        let stored = Record::read(&dir).map_err(|error| StartError::data_dir(&dir, error))?;
        let is_founder = core.config().identity == 0;
        let record =
            rules::at_start(stored.clone(), Log::new(core.config().id, data_dir, is_founder, core.membership().1));
        let is_changed = stored != record && stored != Record::default();
        let own = if is_founder && record.id.is_none() { Stated::Founder } else { record.id.into() };
        let judge = Arc::new(Judge { record: Mutex::new(record), has_committed: false.into(), doorkeeper });
        transport.judge_by(judge.clone());
        transport.state(own);
        let mut binding =
            Binding { own, judge, transport, dir, writer, committed: Default::default(), answers: BTreeMap::new() };
        if is_changed {
            binding.save();
        }
        binding.follow(core);
        Ok(binding)
    }

    /// Binds the node if it can be bound now. Called in each turn, before the core's writes are handed to the writer.
    pub(crate) fn follow(&mut self, core: &Core) {
        if core.commit_index() > LogIndex::ZERO {
            self.judge.has_committed.store(true, Ordering::Relaxed);
        }
        if self.own.id().is_some() {
            return;
        }
        if let Some(id) = rules::binds_to(self.evidence(core)) {
            tracing::info!(founding = %id, "this node belongs to the cluster with this founding id");
            self.own = Stated::Bound(id);
            self.judge.record.lock().id = Some(id);
            self.save();
            self.transport.state(self.own);
        }
    }

    fn evidence(&mut self, core: &Core) -> Evidence {
        let (index, membership) = core.membership();
        let is_committed = core.membership_settled() == index;
        if is_committed && self.committed.0 != index {
            let own = identity_of(self.judge.record.lock().data_dir);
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
        let write = move || {
            // The log has the id, too. A node whose disk is full can do without the file.
            if let Err(error) = record.write(&dir) {
                tracing::warn!(dir = %dir.display(), %error, "cannot store the founding id");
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

    /// Makes sure that the membership has the cluster's id after a `change` by this node as the leader.
    pub(crate) fn complete(&self, core: &Core, change: &mut MembershipChange) {
        let (index, membership) = core.membership();
        let others = || membership.members().into_iter().filter(|member| *member != core.config().id);
        let known =
            rules::id_to_log(self.own, others().find_map(|member| self.id_of(member)), member::founding(membership));
        let all_are_connected = others().all(|member| self.transport.takes_part(member));
        if let Some(id) = known.or_else(|| rules::draws_id(index, all_are_connected).then(FoundingId::random)) {
            member::keep_founding(membership, change, id);
        }
    }

    /// Takes in the `answer` of the node at `address`, where `peer` should be. Returns whether this node must stop.
    pub(crate) fn hear(&mut self, now: Instant, core: &Core, (peer, address): (NodeId, &str), answer: Answer) -> bool {
        self.answers.insert(peer, answer);
        let has_address = |membership: &Membership| {
            member::addresses(membership, &BTreeMap::new()).get(&peer).is_some_and(|known| known == address)
        };
        // The entry of the settled membership may have been compacted, but the commit index never is.
        let committed = core.membership_at(core.membership_settled().max(core.commit_index()));
        let place = Place {
            is_committed: has_address(core.membership().1) && committed.is_some_and(has_address),
            has_caught_up: core.leader().map(|_| has_caught_up(core)),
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

fn has_caught_up(core: &Core) -> bool {
    core.is_leader() || core.has_caught_up()
}
