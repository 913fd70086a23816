//! Compares a replica's [digest](crate::base::digest) with those of its peers, and stops it if a majority has another
//! history.
//!
//! A report is true whenever it arrives, since it is about committed entries. A lost one only delays the comparison.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::{LogIndex, Membership, NodeId};
use raft_net::Reports;

use crate::base::digest::DigestSummary;
use crate::base::error::Fatal;
use crate::base::files::divergence::announced;
use crate::base::metrics::checks::Checks;
use crate::handle::Raft;
use crate::workers::digest_file::{Differing, DigestFile};
use crate::workers::inbox::{Inbox, News};
use crate::workers::periodic::{Periodic, Timer};

/// Another kind of digest needs another topic.
const TOPIC: u8 = b'd';
const INTERVAL: Duration = Duration::from_millis(200);
/// A report that has not changed is sent again after so long, since it may have been lost.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// The digest is saved in every second round, so a crash loses less than half a second of it.
const SAVE_AFTER: Duration = Duration::from_millis(300);

/// What a node tells the others.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DigestReport {
    identity: u64,
    summary: DigestSummary,
}

/// The members that are connected, each with its report if it has sent one.
type PeerReports = BTreeMap<NodeId, Option<DigestReport>>;

impl DigestReport {
    fn encode(&self) -> Bytes {
        let DigestReport { identity, summary: DigestSummary { origin, sums } } = self;
        // Numbers can always be encoded.
        postcard::to_vec(&(identity, origin.0, sums)).unwrap_or_default().into()
    }

    /// Later versions may append fields.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (identity, origin, sums) = postcard::from_bytes(bytes).ok()?;
        Some(DigestReport { identity, summary: DigestSummary { origin: LogIndex(origin), sums } })
    }
}

/// The report that was sent last, and to whom.
#[derive(Default)]
struct SentReport {
    report: Bytes,
    to: Vec<NodeId>,
    at: Option<Instant>,
}

impl SentReport {
    /// Whether the `report` has to be sent now. Then it counts as sent.
    fn renew(&mut self, report: &Bytes, peers: &PeerReports, now: Instant) -> bool {
        // A peer without a report has a new connection, on which it has not got ours either.
        let is_known = self.report == *report && self.to.iter().eq(peers.keys()) && peers.values().all(Option::is_some);
        if is_known && self.at.is_some_and(|at| now < at + REPEAT_AFTER) {
            return false;
        }
        *self = SentReport { report: report.clone(), to: peers.keys().copied().collect(), at: Some(now) };
        true
    }
}

pub(super) fn spawn(raft: Raft, file: Arc<DigestFile>, reports: &Reports, inbox: Inbox) -> io::Result<Periodic> {
    let reports = reports.on_topic(TOPIC);
    Periodic::spawn("raft-compare", move |timer| {
        if let Some(fatal) = run(&raft, &file, &reports, timer) {
            inbox.send(News::Fatal(fatal));
        }
        file.save_progress();
    })
}

/// Returns why the node must stop; `None` if it stops anyway.
fn run(raft: &Raft, file: &DigestFile, reports: &Reports, timer: &Timer) -> Option<Fatal> {
    let (id, watched) = (raft.id(), raft.watch());
    let mut saved_at = Instant::now();
    let mut sent = SentReport::default();
    loop {
        if saved_at.elapsed() >= SAVE_AFTER {
            saved_at = Instant::now();
            file.save_progress();
        }
        watched.has_changed().ok()?;
        let state = watched.borrow().clone();
        let own = DigestReport { identity: state.identity, summary: file.digest.lock().summary() };
        let peers = members(&state.membership, reports.received());
        let encoded = own.encode();
        if sent.renew(&encoded, &peers, Instant::now()) {
            reports.exchange(&encoded);
        }

        let before = file.differing.lock().clone();
        let mut differing = before.clone();
        note_stopped(announced(reports, id), &peers, &state.membership, &mut differing);
        raft.note_checks(|checks| note(&own.summary, &peers, &state.membership, &mut differing, checks));
        let is_changed = differing != before;
        *file.differing.lock() = differing;
        let adopted = to_adopt(id, state.leader, &state.membership, &peers);
        let has_adopted = adopted.is_some_and(|peer| file.digest.lock().adopt(peer));
        if is_changed || has_adopted {
            file.save();
        }

        if let Some((majority, index)) = outvoted(&own.summary, &peers, &state.membership) {
            return Some(Fatal::Diverged { majority, index });
        }
        if !timer.sleep(INTERVAL) {
            return None;
        }
    }
}

fn report_of(peers: &PeerReports, id: NodeId) -> Option<&DigestReport> {
    peers.get(&id)?.as_ref()
}

/// Leaves out nodes that are no members: after a recovery they do have another history.
fn members(membership: &Membership, connected: BTreeMap<NodeId, Option<Bytes>>) -> PeerReports {
    let decoded = connected.into_iter().map(|(id, bytes)| (id, bytes.and_then(|bytes| DigestReport::decode(&bytes))));
    // A member may have been added without its identity.
    let is_it = |id: NodeId, report: &DigestReport| [0, report.identity].contains(&membership.identity(id));
    decoded.filter(|(id, report)| membership.contains(*id) && report.as_ref().is_none_or(|it| is_it(*id, it))).collect()
}

/// Takes the word of members that have `stopped` because they differ from this node.
fn note_stopped(
    stopped: BTreeMap<NodeId, LogIndex>,
    peers: &PeerReports,
    membership: &Membership,
    into: &mut Differing,
) {
    for (id, index) in stopped.into_iter().filter(|(id, _)| peers.contains_key(id)) {
        into.entry(id).or_insert((membership.identity(id), index));
    }
}

/// Brings `differing` and `checks` up to date.
fn note(
    own: &DigestSummary,
    peers: &PeerReports,
    membership: &Membership,
    differing: &mut Differing,
    checks: &mut Checks,
) {
    differing.retain(|id, (identity, _)| membership.contains(*id) && membership.identity(*id) == *identity);
    let comparable = |id: &NodeId| report_of(peers, *id).map(|it| &it.summary).filter(|it| it.origin == own.origin);
    for (id, (index, is_equal)) in peers.keys().filter_map(|id| Some((*id, own.compare(comparable(id)?)?))) {
        if !is_equal {
            differing.entry(id).or_insert_with(|| {
                tracing::error!(peer = %id, %index, "divergence: this peer has applied other entries");
                (membership.identity(id), index)
            });
        } else if differing.get(&id).is_none_or(|(_, found_at)| index >= *found_at) {
            differing.remove(&id);
            let highest = checks.equal.entry(id).or_default();
            *highest = index.max(*highest);
        }
    }
    checks.equal.retain(|id, _| comparable(id).is_some() && !differing.contains_key(id));
    checks.differing = differing.iter().map(|(id, (_, index))| (*id, *index)).collect();
    checks.uncompared = peers.keys().filter(|id| comparable(id).is_none()).copied().collect();
}

/// The peer whose origin this node should take over if it is older.
///
/// Whoever adopts a digest vouches for it from then on. So a follower trusts only its leader, from which it has its
/// state. A leader trusts its followers only if all voters are there, and none contradicts another.
fn to_adopt<'a>(
    own: NodeId,
    leader: Option<NodeId>,
    membership: &Membership,
    peers: &'a PeerReports,
) -> Option<&'a DigestSummary> {
    if leader != Some(own) {
        return report_of(peers, leader?).map(|report| &report.summary);
    }
    let all = || peers.values().flatten().map(|report| &report.summary);
    let oldest = all().min_by_key(|summary| summary.origin)?;
    let are_there = membership.voters().iter().all(|id| *id == own || peers.contains_key(id));
    let agrees =
        |other: &DigestSummary| other.origin != oldest.origin || matches!(oldest.compare(other), Some((_, true)));
    // A peer that has only just connected may yet contradict the others.
    let have_reported = peers.values().all(Option::is_some);
    (are_there && have_reported && all().all(agrees)).then_some(oldest)
}

/// A majority of the voters that has one digest at some index where this node has another, and that index.
fn outvoted(own: &DigestSummary, peers: &PeerReports, membership: &Membership) -> Option<(Vec<NodeId>, LogIndex)> {
    let is_majority =
        |nodes: &[NodeId], of: &[NodeId]| of.iter().filter(|id| nodes.contains(id)).count() > of.len() / 2;
    own.sums.iter().find_map(|&(index, sum)| {
        let mut others = BTreeMap::<u64, Vec<NodeId>>::new();
        for (id, report) in peers.iter().filter(|(id, _)| membership.is_voter(**id)) {
            let comparable = report.as_ref().filter(|report| report.summary.origin == own.origin);
            if let Some(other) = comparable.and_then(|report| report.summary.at(index)).filter(|other| *other != sum) {
                others.entry(other).or_default().push(*id);
            }
        }
        let outvotes = |nodes: &Vec<NodeId>| {
            is_majority(nodes, membership.voters())
                && (!membership.is_joint() || is_majority(nodes, membership.outgoing()))
        };
        others.into_values().find(outvotes).map(|majority| (majority, LogIndex(index)))
    })
}

#[cfg(test)]
mod tests {
    use raft_core::{Config, Recovered};

    use super::*;
    use crate::base::digest::tests::digest;

    /// A digest up to entry 100, with this origin and another entry at `odd`.
    fn summary(origin: u64, odd: u64) -> DigestSummary {
        digest(origin, 100, odd).summary()
    }

    fn voters(count: u64) -> Membership {
        Membership::of_voters((1..=count).map(NodeId))
    }

    /// Nodes from 2 on, each with the arguments of [`summary`], or without a report.
    fn peers(membership: &Membership, all: &[Option<(u64, u64)>]) -> PeerReports {
        let report = |(origin, odd)| DigestReport { identity: 0, summary: summary(origin, odd) }.encode();
        members(membership, (2..).map(NodeId).zip(all.iter().map(|it| it.map(report))).collect())
    }

    #[test]
    fn only_a_majority_of_voters_that_agree_stops_a_node() {
        let stops = |of: &Membership, all: &[_]| outvoted(&summary(0, 0), &peers(of, all), of).is_some();
        let (same, other, third) = (Some((0, 0)), Some((0, 9)), Some((0, 8)));
        assert!(stops(&voters(3), &[other, other]) && stops(&voters(5), &[other, None, other, other]));
        assert!(!stops(&voters(3), &[same, same]) && !stops(&voters(3), &[other, same]));
        assert!(!stops(&voters(2), &[other]) && !stops(&voters(4), &[other, other]), "half is no majority");
        assert!(!stops(&voters(3), &[other, third]), "three histories");
        assert!(!stops(&voters(3), &[other, None, other]), "a peer without a digest, and a node that is no member");
        assert!(!stops(&voters(3), &[Some((50, 0)); 2]), "another origin");
        assert!(!stops(&voters(3).with_identity(NodeId(3), 33), &[other, other]), "a former member");
    }

    #[test]
    fn a_peer_differs_until_it_is_replaced_and_one_without_a_digest_never_does() {
        let (mut differing, mut checks, three) = (Differing::new(), Checks::default(), voters(3));
        let mut look = |own: DigestSummary, membership: &Membership, all: &[_]| {
            note(&own, &peers(membership, all), membership, &mut differing, &mut checks);
            let ids = |ids: Vec<&NodeId>| ids.iter().map(|id| id.0).collect::<Vec<_>>();
            [checks.equal.keys().collect(), checks.differing.keys().collect(), checks.uncompared.iter().collect()]
                .map(ids)
        };
        assert_eq!(look(summary(0, 0), &three, &[None, Some((50, 0))]), [vec![], vec![], vec![2, 3]]);
        assert_eq!(look(summary(0, 0), &three, &[Some((0, 0)), Some((0, 99))]), [vec![2], vec![3], vec![]]);
        let later = digest(0, 120, 0).summary();
        assert_eq!(look(later, &three, &[Some((0, 0)), Some((0, 99))])[1], [3], "equal only at entry 96");
        assert_eq!(look(summary(0, 0), &three, &[]), [vec![], vec![3], vec![]], "it has stopped");
        assert_eq!(look(summary(0, 0), &voters(3).with_identity(NodeId(3), 33), &[])[1], [] as [u64; 0]);
    }

    #[test]
    fn a_member_that_has_stopped_for_its_history_is_believed() {
        let (mut differing, three) = (Differing::new(), voters(3));
        let stopped = [3, 4].map(|id| (NodeId(id), LogIndex(9))).into();
        note_stopped(stopped, &peers(&three, &[None; 3]), &three, &mut differing);
        assert_eq!(differing, [(NodeId(3), (0, LogIndex(9)))].into());
    }

    #[test]
    fn a_digest_is_adopted_from_the_leader_or_from_followers_that_agree() {
        let core = raft_core::Raft::new(Config::new(NodeId(1), 0), Recovered::fresh(voters(3)), raft_core::Instant(0));
        let mut status = core.unwrap().status();
        let mut origin = |leader: Option<u64>, all: &[_]| {
            status.leader = leader.map(NodeId);
            to_adopt(status.id, status.leader, &status.membership, &peers(&voters(3), all))
                .map(|summary| summary.origin.0)
        };
        let (old, young) = (Some((0, 0)), Some((50, 0)));
        assert_eq!(
            [None, Some(1), Some(2), Some(3)].map(|it| origin(it, &[old, young])),
            [None, Some(0), Some(0), Some(50)]
        );
        assert_eq!(origin(Some(1), &[None, old]), None, "node 2 is still to report");
        assert_eq!((origin(Some(1), &[old]), origin(Some(1), &[old, Some((0, 9))])), (None, None));
    }

    #[test]
    fn a_report_is_sent_when_somebody_may_lack_it() {
        let (mut sent, begin) = (SentReport::default(), Instant::now());
        let theirs =
            || Some(DigestReport { identity: 0, summary: DigestSummary { origin: LogIndex(0), sums: Vec::new() } });
        let one = PeerReports::from([(NodeId(2), theirs())]);
        let two = PeerReports::from([(NodeId(2), theirs()), (NodeId(3), theirs())]);
        let reconnected = PeerReports::from([(NodeId(2), theirs()), (NodeId(3), None)]);
        for (millis, report, peers, is_sent) in [
            (0, "a", &one, true),
            (800, "a", &one, false),
            (1000, "a", &one, true),
            (1200, "b", &one, true),
            (1400, "b", &two, true),
            (1600, "b", &two, false),
            (1800, "b", &reconnected, true),
        ] {
            assert_eq!(sent.renew(&report.into(), peers, begin + Duration::from_millis(millis)), is_sent, "{millis}");
        }
    }
}
