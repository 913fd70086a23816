//! Whether a node may be recovered or restored, by what the other nodes answer.
//!
//! Either would cause a split brain beside a cluster that works, and lose writes beside a node that has more. So:
//!
//! - A node that is silent counts as lost. One that refuses the handshake, or cannot be called, does not: it may lead.
//! - While the others can elect a leader, they get time for that. A leader rules a recovery out.
//! - Only the best survivor is recovered: the one whose last entry has the highest term, and then the highest index.
//! - A backup is restored only where no node has data of the original cluster.
//!
//! The recovery of a shard collects its answers in another way, and shares [`best_survivor`] and [`can_elect`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::{LogId, LogIndex, Membership, NodeId, Term};
use raft_net::founding::FoundingId;
use raft_node_api::facts::Facts;
use raft_node_api::protocol::{Member, NodeStatus};
use raft_node_client::Probed;

use crate::base::error::ConflictKind;
use crate::peers::address::is_same_address;
use crate::peers::member;

/// The timeout of one question. A node that refuses is asked again for so long, since it may be starting or stopping.
pub(crate) const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How many election timeouts the other members get to elect a leader, if they are enough for that.
const ELECTIONS: u32 = 10;

/// A node to be asked, and an address at which it may be. The settings and the log may have different ones.
pub(crate) type Target = (NodeId, String);

/// The stopped node that asks the others.
#[derive(Clone, Copy)]
pub(crate) struct Asker<'a> {
    pub(crate) id: NodeId,
    pub(crate) intent: Intent<'a>,
    /// The peers in its settings.
    pub(crate) listed: &'a BTreeMap<NodeId, String>,
    /// Whether the operator has said that nodes which cannot be asked are lost. Those that answer still count.
    pub(crate) assumes_lost: bool,
    pub(crate) election_timeout: Duration,
    /// Whether the node would be reached at an address.
    pub(crate) is_own_address: &'a (dyn Fn(&str) -> bool + Sync),
}

/// What is to be done with the stopped node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Intent<'a> {
    /// It is to continue alone with its own log.
    Recovery { last_log: LogId, term: Term, membership: &'a Membership, cluster_id: Option<FoundingId> },
    /// It is to bootstrap a cluster from a backup that has this membership.
    Restore { membership: &'a Membership },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Allowed,
    /// All targets are to be asked again, and these further members, too.
    AskAgain(Vec<Target>),
    Conflict(Obstacle),
}

/// The node that rules the intent out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Obstacle {
    pub(crate) kind: ConflictKind,
    pub(crate) node: NodeId,
    pub(crate) address: String,
    /// Why the node has told no status. Empty if it has.
    pub(crate) why: String,
}

/// A status, and the address from which it has come.
#[derive(Clone, Copy)]
struct Answer<'a> {
    address: &'a str,
    status: &'a NodeStatus,
}

impl Answer<'_> {
    fn obstacle(self, kind: ConflictKind) -> Obstacle {
        Obstacle { kind, node: self.status.node, address: self.address.to_owned(), why: String::new() }
    }
}

impl Asker<'_> {
    /// The nodes to ask first: the listed peers, and the members in the log or the backup.
    pub(crate) fn targets(&self) -> BTreeSet<Target> {
        let members = member::addresses(self.membership(), &BTreeMap::new());
        members.into_iter().chain(self.listed.clone()).filter(|target| self.is_other(target)).collect()
    }

    pub(crate) fn membership(&self) -> &Membership {
        let (Intent::Recovery { membership, .. } | Intent::Restore { membership }) = self.intent;
        membership
    }

    /// A node may be restored under the id of a member that runs elsewhere.
    fn is_other(&self, (id, address): &Target) -> bool {
        *id != self.id || matches!(self.intent, Intent::Restore { .. }) && !(self.is_own_address)(address)
    }

    /// Whether the node takes a member's place: it is recovered, or the backup has a member at its address.
    fn replaces_member(&self) -> bool {
        let Intent::Restore { membership } = self.intent else { return true };
        member::addresses(membership, &BTreeMap::new()).values().any(|address| (self.is_own_address)(address))
    }

    /// Whether the node with this `status` is of another cluster. To a node that is to be restored, none is.
    fn is_foreign(&self, status: &NodeStatus) -> bool {
        let Intent::Recovery { cluster_id: Some(own), .. } = self.intent else { return false };
        Facts::of(status).founding_id.is_some_and(|other| other != own.0.get())
    }
}

/// Judges what was `found` at each target in the last round, when the survey has run for the time `elapsed`.
pub(crate) fn verdict(asker: &Asker<'_>, found: &BTreeMap<Target, Probed>, elapsed: Duration) -> Verdict {
    let answers = found.iter().filter_map(|((_, address), probed)| match probed {
        Probed::Status(status) => Some(Answer { address, status }),
        _ => None,
    });
    let (foreign, answers): (Vec<_>, Vec<_>) = answers.partition(|answer| asker.is_foreign(answer.status));
    let leader = answers.iter().find(|answer| answer.status.is_leader());
    let unanswered = unanswered(asker, found);

    let timeout = ASK_TIMEOUT.saturating_add(asker.election_timeout.saturating_mul(ELECTIONS));
    if leader.is_none() && elapsed < timeout {
        let unasked = unasked(asker, &answers, found);
        let may_yet_answer = unanswered.is_some() && elapsed < ASK_TIMEOUT;
        if may_get_leader(asker.id, &answers) || !unasked.is_empty() || may_yet_answer {
            return Verdict::AskAgain(unasked);
        }
    }
    let obstacle = match asker.intent {
        Intent::Recovery { last_log, term, membership, .. } => leader
            .map(|leader| leader.obstacle(ConflictKind::Leads))
            .or_else(|| successor(term, membership, &foreign))
            .or_else(|| better_survivor(last_log, &answers)),
        Intent::Restore { .. } => original(asker, &answers),
    };
    obstacle.or(unanswered).map_or(Verdict::Allowed, Verdict::Conflict)
}

/// The best of the `survivors`, each of which comes with its last entry. `None` if none has an entry. Among equal logs
/// the greatest survivor wins.
///
/// This is the order of elections (Raft paper, section 5.4.1). Commit indices decide nothing: a follower learns only
/// later that an entry in its log was acknowledged.
pub fn best_survivor<T: Ord>(survivors: impl IntoIterator<Item = (LogId, T)>) -> Option<(LogId, T)> {
    survivors.into_iter().filter(|(last, _)| last.index > LogIndex::ZERO).max()
}

/// The last entry in the log of the node with this `status`.
pub fn last_log(status: &NodeStatus) -> LogId {
    LogId::new(Facts::of(status).last_term, LogIndex(status.last_index))
}

/// Whether those of the `members` that `can_vote` are a quorum. In a joint configuration both halves need a majority.
pub fn can_elect(members: &BTreeMap<NodeId, Member>, can_vote: impl Fn(NodeId, &Member) -> bool) -> bool {
    [Member::votes_before_change, Member::votes_after_change].into_iter().all(|is_voter| {
        let voters = members.iter().filter(|(_, member)| is_voter(member));
        2 * voters.clone().filter(|(id, member)| can_vote(**id, member)).count() > voters.count()
    })
}

/// Whether the others may be about to elect a leader, or have one that was not asked yet.
fn may_get_leader(own: NodeId, answers: &[Answer<'_>]) -> bool {
    let statuses = || answers.iter().map(|answer| answer.status);
    let has_log = |id, _: &Member| statuses().any(|other| other.node == id && other.last_index > 0);
    statuses().any(|other| can_elect(&other.members, has_log) || other.leader.is_some_and(|leader| leader != own))
}

/// The members in the newest membership among the `answers` that have not been asked.
fn unasked(asker: &Asker<'_>, answers: &[Answer<'_>], found: &BTreeMap<Target, Probed>) -> Vec<Target> {
    let newest = answers.iter().max_by_key(|answer| answer.status.membership_index);
    let members = newest.into_iter().flat_map(|newest| &newest.status.members);
    let targets = members.map(|(id, member)| (*id, member.address.clone()));
    targets.filter(|target| !target.1.is_empty() && !found.contains_key(target) && asker.is_other(target)).collect()
}

/// A node that may be alive, and has told no status. It may lead, so only a drill can do without it: a restore at an
/// address of its own, with peers of its own.
fn unanswered(asker: &Asker<'_>, found: &BTreeMap<Target, Probed>) -> Option<Obstacle> {
    let answered = || found.iter().filter(|(_, probed)| matches!(probed, Probed::Status(_))).map(|(target, _)| target);
    found.iter().find_map(|((node, address), probed)| {
        let (kind, why) = match probed {
            Probed::Refusal(why) => (ConflictKind::Refuses, why),
            Probed::NotAsked(why) => (ConflictKind::CannotAsk, why),
            Probed::Status(_) | Probed::Silence => return None,
        };
        // The node has answered at another address, or another node has answered at this one.
        let is_outdated = answered().any(|(other, at)| other == node || is_same_address(at, address));
        let matters = !asker.assumes_lost && (asker.listed.get(node) == Some(address) || asker.replaces_member());
        (matters && !is_outdated).then(|| Obstacle { kind, node: *node, address: address.clone(), why: why.clone() })
    })
}

/// The best survivor among the `answers`, if its log is more up to date than one that ends with `own`.
fn better_survivor(own: LogId, answers: &[Answer<'_>]) -> Option<Obstacle> {
    let (last, best) = best_survivor(answers.iter().map(|answer| last_log(answer.status)).zip(0..))?;
    (last > own).then(|| answers[best].obstacle(ConflictKind::HasMore(last.index)))
}

/// The member among the `foreign` nodes that continues from a recovery or a restore after the `term`.
fn successor(term: Term, membership: &Membership, foreign: &[Answer<'_>]) -> Option<Obstacle> {
    let is_later = |other: Term| other.is_after_recovery() && other > term;
    let found =
        foreign.iter().find(|other| membership.contains(other.status.node) && is_later(Term(other.status.term)));
    found.map(|successor| successor.obstacle(ConflictKind::GoesOn))
}

/// A node with data of a cluster that has or had a member at the asker's address. A leader is preferred.
fn original(asker: &Asker<'_>, answers: &[Answer<'_>]) -> Option<Obstacle> {
    let was_member = asker.replaces_member();
    let is_original = |status: &NodeStatus| {
        let is_member = || status.members.values().any(|member| (asker.is_own_address)(&member.address));
        status.last_index > 0 && (was_member || is_member())
    };
    let originals = answers.iter().filter(|answer| is_original(answer.status));
    let found = originals.max_by_key(|answer| answer.status.is_leader())?;
    Some(found.obstacle(if found.status.is_leader() { ConflictKind::LeadsOriginal } else { ConflictKind::HasOriginal }))
}

#[cfg(test)]
mod tests;
