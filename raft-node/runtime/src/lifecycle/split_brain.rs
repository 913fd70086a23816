//! How a node finds another cluster at a member's address, and which of the two stops.
//!
//! A refusal does not tell whether the other node's cluster has data, or was recovered from this node's. And a node with
//! another id or name does not even complete the handshake of a peer. So in each *round* a node sends an inquiry to the
//! address of each member that is not connected, or has not been admitted at that address yet.
//!
//! A node without a leader may have missed the removal of that member. So it stops for a recovered node without barring
//! its own next start.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{GroupId, Instant, LogIndex, Membership, NodeId, Raft as Core};
use raft_net::founding::{Answer, Claim, FoundingId, Question, Stated};

use super::binding::has_caught_up;
use super::event::{Action, Environment, Inquiry, PeerReport};
use super::seniority::{LEADER_HEARD_WITHIN, Seniority};
use super::{Home, Lifecycle, State};
use crate::base::error::Fatal;
use crate::founding::record::Record;
use crate::peers::member;

/// Longest time between two rounds. A refusal begins a round sooner.
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two rounds.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// How long a restored node that stops tells its peers so. They look once in each round.
const YIELDS_FOR: Duration = Duration::from_millis(1500);
/// Time after the loss of its leader in which a node still knows who the members are.
const LED_LATELY_WITHIN: Duration = Duration::from_secs(2);

/// The rounds of inquiries, and what the node has seen of its cluster's service.
#[derive(Debug)]
pub(super) struct Inquirer {
    started: Instant,
    /// No round begins before this time.
    earliest_round: Instant,
    next_round: Instant,
    /// The inquiries that are under way, at most one for each peer.
    pending: BTreeMap<NodeId, Question>,
    seniority: Seniority,
    /// Since when the node has had a leader, if it has one.
    led_since: Option<Instant>,
    /// When the node last had all that its leader had committed.
    caught_up_at: Option<Instant>,
}

impl Inquirer {
    pub(super) fn new(now: Instant, stated: Stated) -> Self {
        Inquirer {
            started: now,
            earliest_round: now,
            // An unbound initial member asks at once. A member first gives its peers time to connect.
            next_round: if stated == Stated::Founder { now } else { now + MAX_ROUND_INTERVAL },
            pending: BTreeMap::new(),
            seniority: Seniority::new(now),
            led_since: None,
            caught_up_at: None,
        }
    }

    pub(super) fn next_round(&self) -> Instant {
        self.next_round
    }

    /// Takes in the state of the home group.
    pub(super) fn follow(&mut self, now: Instant, core: &Core) {
        self.led_since = core.leader().map(|_| self.led_since.unwrap_or(now));
        if self.led_since.is_some() && has_caught_up(core) {
            self.caught_up_at = Some(now);
        }
    }
}

impl Home {
    /// What this node claims at the address of an admitted member. `None` while it cannot tell.
    fn claim(&self, now: Instant, core: &Core, node: &impl Environment) -> Option<Claim> {
        // A node that is behind may have missed the removal of the member.
        if core.leader().is_some() && !has_caught_up(core) {
            return None;
        }
        let served = self.inquirer.seniority.stated(now)?;
        let age = self.binding.beginning.map(|beginning| beginning.age(node.wall_clock()));
        Some(Claim { served_millis: served.as_millis() as u64, age_millis: age.map(|age| age.as_millis() as u64) })
    }

    fn is_restored(&self) -> bool {
        self.binding.beginning.is_some_and(|beginning| beginning.is_restore)
    }

    /// Which side continues, if this node is of a restored cluster and has a leader.
    fn judge_claim(&self, core: &Core, question: Question, node: &impl Environment) -> Option<Side> {
        let restore = self.binding.beginning.filter(|_| self.is_restored() && core.leader().is_some())?;
        continues(self.binding.record.id?, restore.age(node.wall_clock()), core.config().election_timeout, question)
    }
}

impl Lifecycle {
    /// Has the next round begin as soon as it may.
    pub(super) fn hasten_round(&mut self) {
        if let Some(Home { inquirer, .. }) = &mut self.home {
            inquirer.next_round = inquirer.earliest_round;
        }
    }

    /// Exchanges reports with the peers and sends the inquiries, if a round is due.
    pub(super) fn run_round(&mut self, now: Instant, node: &impl Environment) {
        if let State::Yielding { to, until } = *self.state(GroupId::FIRST) {
            return self.announce_original(now, to, until, node);
        }
        let (Some(home), Some(core)) = (&mut self.home, node.core(GroupId::FIRST)) else { return };
        if now < home.inquirer.next_round {
            return;
        }
        home.inquirer.earliest_round = now + MIN_ROUND_INTERVAL;
        home.inquirer.next_round = now + MAX_ROUND_INTERVAL;
        home.binding.store_again_if_unsaved(&mut self.actions);

        let reports = node.reports();
        if let Some(to) = reports.iter().find_map(|report| report.original).filter(|_| home.is_restored()) {
            return self.yield_to(now, to);
        }
        let longest = reports.iter().map(|report| report.served_millis).max().unwrap_or(0);
        home.inquirer.seniority.observe(now, home.inquirer.led_since, Duration::from_millis(longest));
        let served_millis = home.inquirer.seniority.served().as_millis() as u64;
        self.actions.push(Action::Report(PeerReport { served_millis, original: None }));

        let stated = home.binding.stated();
        for (peer, address) in node.addresses() {
            if peer == core.config().id || home.inquirer.pending.contains_key(&peer) {
                continue;
            }
            let is_admitted = home.binding.has_admitted(peer, &address);
            let is_missing = node.stated_by(peer).is_none();
            if is_missing && stated != Stated::Nothing || !is_admitted && stated.id().is_some() {
                let claim = home.claim(now, core, node).filter(|_| is_admitted);
                let question = Question { data_dir: home.binding.record.disk.0, founding: stated.id(), claim };
                home.inquirer.pending.insert(peer, question);
                self.actions.push(Action::Ask { peer, address, question });
            }
        }
    }

    fn yield_to(&mut self, now: Instant, to: NodeId) {
        self.enter(GroupId::FIRST, State::Yielding { to, until: now + YIELDS_FOR });
        self.hasten_round();
    }

    /// Tells the peers that this restored cluster stops, because the original may not know their addresses.
    fn announce_original(&mut self, now: Instant, original: NodeId, until: Instant, node: &impl Environment) {
        let Some(Home { inquirer, .. }) = &mut self.home else { return };
        inquirer.earliest_round = now + MIN_ROUND_INTERVAL;
        inquirer.next_round = inquirer.earliest_round;
        let served_millis = inquirer.seniority.served().as_millis() as u64;
        self.actions.push(Action::Report(PeerReport { served_millis, original: Some(original) }));
        if now >= until || node.addresses().into_keys().all(|peer| node.stated_by(peer).is_none()) {
            self.actions.push(Action::Stop(Fatal::OriginalGoesOn { node: original }));
        }
    }

    /// Answers the inquiry of another node.
    pub(super) fn answer(&mut self, now: Instant, inquiry: Inquiry, node: &impl Environment) {
        let (Some(home), Some(core)) = (&self.home, node.core(GroupId::FIRST)) else { return };
        let Inquiry { from, question, is_member, looks_alike } = inquiry;
        if question.founding.is_some() {
            self.contacts.sought_by = Some(from);
        }
        let mut answer = answer(&home.binding.record, core.commit_index() > LogIndex::ZERO, is_member, question);
        if looks_alike && !answer.was_recovered && *self.state(GroupId::FIRST) == State::Active {
            match home.judge_claim(core, question, node) {
                Some(Side::Restored) => answer.was_recovered = true,
                Some(Side::Original) => self.yield_to(now, from),
                None => {}
            }
        }
        self.actions.push(Action::Answer(answer));
    }

    /// Takes in the `answer` of the node at `address`, where `peer` should be.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        peer: NodeId,
        address: &str,
        answer: Option<Answer>,
        node: &impl Environment,
    ) {
        let (Some(Home { binding, inquirer, .. }), Some(core)) = (&mut self.home, node.core(GroupId::FIRST)) else {
            return;
        };
        let claim = inquirer.pending.remove(&peer).and_then(|question| question.claim);
        // The node has found a leader meanwhile, whose cluster may have been serving all the time.
        let is_outdated = claim.is_some_and(|claim| claim.served_millis == 0) && core.leader().is_some();
        let Some(answer) = answer.filter(|_| !is_outdated) else { return };

        let has_address = |membership: &Membership| {
            member::addresses(membership, &BTreeMap::new()).get(&peer).is_some_and(|at| at == address)
        };
        let is_admitted = binding.has_admitted(peer, address);
        let shows_member = shows_member(binding.stated(), node.stated_by(peer), answer);
        if !is_admitted && shows_member && has_address(core.membership().1) {
            binding.admit(peer, address, &mut self.actions);
        }
        // The entry of the settled membership may have been compacted, but the commit index never is.
        let committed = core.membership_at(core.membership_settled().max(core.commit_index()));
        let known = KnownAddress {
            is_committed: has_address(core.membership().1) && committed.is_some_and(has_address),
            is_admitted,
            has_caught_up: core.leader().map(|_| has_caught_up(core)),
            since_led: inquirer.caught_up_at.map(|at| now.since(at)),
            since_start: now.since(inquirer.started),
        };
        if let Some(stop) = stops_for_recovery(answer, known) {
            let is_certain = stop == Stop::ForGood;
            return self.actions.push(Action::Stop(Fatal::RecoveredElsewhere { address: address.into(), is_certain }));
        }
        self.contacts.answers.insert(peer, answer);
        self.check_kept_out(now, node);
    }
}

/// What a node answers to an inquiry. `has_committed` is whether it knows of a committed entry in its log, and `admits`
/// whether its membership has the asking node with that node's disk.
pub(super) fn answer(record: &Record, has_committed: bool, admits: bool, question: Question) -> Answer {
    let was_recovered = question.founding.is_some_and(|id| record.recovered_from.contains(&id));
    Answer {
        has_committed: has_committed || record.id.is_some(),
        admits,
        // A recovered node that has lost its log does not continue, so the former members may.
        was_recovered: was_recovered && has_committed,
    }
}

/// Whether the `answer` at a member's address shows that the member is there. `of_member` is what the member states, if it
/// is connected.
pub(super) fn shows_member(own: Stated, of_member: Option<Stated>, answer: Answer) -> bool {
    own.id().is_some() && of_member == Some(own) && answer.admits
}

/// The side that continues when a restored cluster meets another that has admitted a member at the same address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Restored,
    Original,
}

/// Decides that at a node of the restored cluster `own`, which has `served` so long, by the `question` of another node.
/// `None` if there is nothing to decide, or not yet.
///
/// The side that was serving first continues. Each side measures that time by its own clock.
pub(super) fn continues(
    own: FoundingId,
    served: Duration,
    election_timeout: Duration,
    question: Question,
) -> Option<Side> {
    let claim = question.claim.filter(|_| question.founding.is_some_and(|id| id != own))?;
    // A cluster that began later is not the original: an old disk of this cluster has been started in its place.
    if claim.age_millis.is_some_and(|age| Duration::from_millis(age) < served) {
        return None;
    }
    if Duration::from_millis(claim.served_millis) <= served {
        return Some(Side::Restored);
    }
    // A member whose quorum was lost just before the restore takes up to two timeouts to notice that.
    (served > election_timeout.saturating_mul(3)).then_some(Side::Original)
}

/// What a member knows of an address at which a node has answered it.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownAddress {
    /// It is a member's address, both in the newest membership and in the newest one that is committed.
    pub(super) is_committed: bool,
    /// The member was [admitted](super::binding::admitted) there.
    pub(super) is_admitted: bool,
    /// Whether this node has all that its leader has committed. `None` without a leader.
    pub(super) has_caught_up: Option<bool>,
    /// The time since that was last so, if it has been since the start.
    pub(super) since_led: Option<Duration>,
    pub(super) since_start: Duration,
}

/// How a member stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// Until a person has chosen between the two histories.
    ForGood,
    /// Until it is started again: it may have missed that the member at the address was removed.
    ForNow,
}

/// Whether a member stops, because the node that has given this `answer` continues in place of its cluster.
///
/// A copy that was recovered at another address stops nobody. So a node that may have missed a member's move first has
/// time to hear of that. It acknowledges nothing meanwhile.
pub(super) fn stops_for_recovery(answer: Answer, place: KnownAddress) -> Option<Stop> {
    if !(answer.was_recovered && place.is_committed && place.is_admitted) {
        return None;
    }
    match place.has_caught_up {
        Some(true) => Some(Stop::ForGood),
        Some(false) => None,
        None if place.since_led.is_some_and(|since| since <= LED_LATELY_WITHIN) => Some(Stop::ForGood),
        None => (place.since_start >= LEADER_HEARD_WITHIN).then_some(Stop::ForNow),
    }
}
