//! Whether a node can serve clients, by what it sees of itself and what the other voters report. No I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::{LogIndex, NodeId, Role, Status};
use raft_node_runtime::disk::{Disk, UsedUp};
use serde::{Deserialize, Serialize};

use super::text::{remedy_for_other_files, size};

/// Difference between clocks, in seconds, from which one is wrong. It judges the dates of clients' certificates.
const WRONG_CLOCK: u64 = 3600;
/// An index that has work before it and does not move for so long is stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// Room with which a node takes over from a leader that has none, in bytes. Without a margin, nodes whose disks fill up
/// together would hand over again and again.
const ROOM_TO_TAKE_OVER: u64 = 4 << 20;
/// How long only a minority must have been without room before its leader hands over.
const FULL_FOR: Duration = Duration::from_secs(2);

/// What a node tells the others of itself, in postcard. Later versions may append fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// Whether it could serve clients as the leader, room apart.
    pub(super) can_serve: bool,
    /// Free bytes on its disk beyond those that must stay free.
    pub(super) room: u64,
    /// Its clock, in seconds since 1970.
    pub(super) clock: u64,
    /// Whether it knows of nothing in itself that keeps clients from writing there.
    pub(super) is_healthy: bool,
    /// `None` until the node has measured its disk.
    pub(super) syncs: Option<Syncs>,
}

/// What a node tells the others of its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Syncs {
    /// The mean of the last second or so, without the time for the bytes.
    pub(super) latency: Duration,
    /// Whether the disk counts as slow.
    pub(super) is_slow: bool,
}

impl Report {
    pub(super) fn encode(self) -> Bytes {
        // Numbers can always be encoded.
        postcard::to_vec(&self).unwrap_or_default().into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::take_from_bytes(bytes).ok().map(|(report, _appended)| report)
    }

    /// How well the node would lead, if it needs more room than `least`: higher is better.
    fn rank(self, least: u64) -> (bool, bool) {
        (self.can_serve, self.room > least)
    }

    /// Whether the node can serve, and has more room than `least`.
    pub(super) fn is_fit_to_lead(self, least: u64) -> bool {
        self.rank(least) == (true, true)
    }
}

/// The other voters that are connected, with their reports.
pub(super) struct Voters {
    reports: BTreeMap<NodeId, Report>,
    majority: usize,
    /// Whether this node is a voter, too.
    has_vote: bool,
}

impl Voters {
    /// A peer that has not reported yet is taken to be well, and to agree with this `clock`.
    pub(super) fn new(status: &Status, peers: &BTreeMap<NodeId, Option<Bytes>>, clock: u64) -> Self {
        let voters = status.membership.voters();
        let decode = |report: Option<&Bytes>| {
            let well = Report { can_serve: true, room: u64::MAX, clock, is_healthy: true, syncs: None };
            report.and_then(|bytes| Report::decode(bytes)).unwrap_or(well)
        };
        let reports = voters.iter().filter_map(|id| Some((*id, decode(peers.get(id)?.as_ref())))).collect();
        Voters { reports, majority: voters.len() / 2 + 1, has_vote: voters.contains(&status.id) }
    }

    /// Says so if a majority has quite another time than this node's `clock`.
    pub(super) fn wrong_clock(&self, clock: u64) -> Option<String> {
        let apart = self.reports.values().map(|report| report.clock.abs_diff(clock));
        let apart: Vec<_> = apart.filter(|seconds| *seconds >= WRONG_CLOCK).collect();
        let hours = apart.iter().min().filter(|_| apart.len() >= self.majority)? / 3600;
        Some(format!(
            "its clock is {hours} h or more off those of the other nodes, so it may refuse valid certificates"
        ))
    }

    /// The room that a majority has, if this node has `own`. Without a connected majority, disks are not what is missing.
    fn room_of_majority(&self, own: u64) -> u64 {
        let mut all: Vec<_> = self.reports.values().map(|it| it.room).chain(self.has_vote.then_some(own)).collect();
        all.sort_unstable_by_key(|room| Reverse(*room));
        all.get(self.majority - 1).copied().unwrap_or(own)
    }

    /// The room for puts, what becomes of those beyond it, and why this node is not healthy if there is none. That ends
    /// with the `advice` on how to shrink the store, if that would help. `store_bytes` is asked only then.
    ///
    /// A minority without room holds nobody up, unless the majority is about to be full, too: the little that could still
    /// be put is not worth a node. A leader without room [hands over](Self::better_leaders) if it can.
    pub(super) fn room(
        &self,
        id: NodeId,
        disk: Disk,
        reserve: u64,
        advice: &str,
        store_bytes: impl FnOnce() -> Option<u64>,
    ) -> (u64, UsedUp, Option<String>) {
        let own = disk.free.saturating_sub(reserve);
        let of_majority = self.room_of_majority(own);
        let of_all = self.reports.values().map(|report| report.room).fold(own, u64::min);
        let of_cluster = if of_majority < reserve { of_all } else { of_majority };
        let full = self.reports.iter().filter(|(_, report)| report.room == 0).map(|(id, _)| id.to_string());
        let cause = match (own, of_cluster, disk.scarce_inodes) {
            (0, _, Some(inodes)) => {
                format!("the disk of node {id} is nearly full: only {inodes} inodes are free")
            }
            (0, _, None) => {
                let (free, reserve) = (size(disk.free), size(reserve));
                format!("the disk of node {id} is nearly full: {free} free, {reserve} reserved")
            }
            (_, 0, _) => format!("the disk is nearly full at node {}", full.collect::<Vec<_>>().join(", ")),
            _ => return (own.min(of_cluster), UsedUp::Wait, None),
        };
        let remedy = match own {
            0 => remedy_for_other_files(disk, store_bytes()).unwrap_or_else(|| advice.to_owned()),
            _ => "`raft-node status` shows the remedy for each node".to_owned(),
        };
        if of_cluster > ROOM_TO_TAKE_OVER {
            return (0, UsedUp::Wait, Some(format!("{cause}, but the others continue; {remedy}")));
        }
        let why = format!("{cause}; {remedy}");
        (0, UsedUp::Refuse(why.clone()), Some(why))
    }

    /// Says so if another node leads, and reports that clients cannot write there.
    pub(super) fn unhealthy_leader(&self, leader: Option<NodeId>) -> Option<String> {
        let leader = leader.filter(|id| self.reports.get(id).is_some_and(|report| !report.is_healthy))?;
        Some(format!("its leader, node {leader}, cannot serve; the status of that node says why"))
    }

    /// How long each voter takes to store an entry from this node, the fastest first. `round_trip` is that of its link.
    pub(super) fn write_times(&self, round_trip: impl Fn(NodeId) -> Option<Duration>) -> WriteTimes {
        let time = |id, report: &Report| Some(report.syncs?.latency.saturating_add(round_trip(id)?));
        let mut times: Vec<_> =
            self.reports.iter().filter_map(|(id, report)| Some((time(*id, report)?, *id))).collect();
        times.sort_unstable();
        let of_majority = times.get(self.majority - 1).map(|(time, _)| *time);
        times.retain(|(_, id)| {
            let report = self.reports[id];
            report.is_fit_to_lead(ROOM_TO_TAKE_OVER) && report.syncs.is_some_and(|syncs| !syncs.is_slow)
        });
        WriteTimes { of_majority, of_successors: times }
    }

    /// The voters that would lead better than a node with this report, the best first.
    pub(super) fn better_leaders(&self, own: Report) -> Vec<NodeId> {
        let mut better: Vec<_> =
            self.reports.iter().filter(|(_, report)| report.rank(ROOM_TO_TAKE_OVER) > own.rank(0)).collect();
        better.sort_by_key(|(_, report)| Reverse(report.rank(ROOM_TO_TAKE_OVER)));
        better.into_iter().map(|(id, _)| *id).collect()
    }
}

/// How long the other voters take to store an entry.
pub(super) struct WriteTimes {
    /// Until a majority of all voters has it, without this node.
    pub(super) of_majority: Option<Duration>,
    /// Of those that are fit to lead, and whose disks do not count as slow.
    pub(super) of_successors: Vec<(Duration, NodeId)>,
}

/// How many of the voters that answer may fail before writes stop. Only a leader knows.
pub(super) fn tolerated_failures(status: &Status) -> Option<usize> {
    if status.role != Role::Leader {
        return None;
    }
    let answers = |id: &&NodeId| {
        **id == status.id || status.followers.iter().any(|it| it.id == **id && it.silent_for < status.election_timeout)
    };
    let spare = |voters: &[NodeId]| voters.iter().filter(answers).count().saturating_sub(voters.len() / 2 + 1);
    let sets = [status.membership.voters(), status.membership.outgoing()];
    sets.into_iter().filter(|voters| !voters.is_empty()).map(spare).min()
}

/// Since when this node has had no room while the cluster has.
#[derive(Debug, Default)]
pub(super) struct Shortage(Option<Instant>);

impl Shortage {
    /// Whether who leads may be decided by this node's report. A large delete takes the room of every node for a moment,
    /// and the leader's first. An election would gain nothing then, and give all leases their time anew.
    pub(super) fn counts(&mut self, own: Report, is_cluster_full: bool, now: Instant) -> bool {
        self.0 = (own.room == 0 && !is_cluster_full).then(|| self.0.unwrap_or(now));
        !own.can_serve || own.room > 0 || self.0.is_some_and(|since| now >= since + FULL_FOR)
    }
}

/// Notices an index that does not move although it should.
#[derive(Debug, Default)]
struct Stall(Option<(LogIndex, Instant)>);

impl Stall {
    /// For how many seconds `index` has stayed below `goal`, if it is stuck.
    fn update(&mut self, index: LogIndex, goal: LogIndex, now: Instant) -> Option<u64> {
        self.0 = (index < goal).then(|| self.0.filter(|(seen, _)| *seen == index).unwrap_or((index, now)));
        self.0.map(|(_, since)| now - since).filter(|time| *time >= STUCK_AFTER).map(|time| time.as_secs())
    }
}

/// Notices that entries are not applied, or not committed.
#[derive(Debug, Default)]
pub(super) struct Progress {
    applied: Stall,
    committed: Stall,
}

impl Progress {
    /// Says so if the state machine is stuck. Another node would do better.
    pub(super) fn not_applied(&mut self, status: &Status, now: Instant) -> Option<String> {
        let goal = if status.is_restoring { LogIndex::ZERO } else { status.commit_index.min(status.durable_index) };
        let seconds = self.applied.update(status.applied_index, goal, now)?;
        Some(format!("its state machine has applied nothing for {seconds} s, although entries wait"))
    }

    /// Counts the time until now as time in which the state machine has worked.
    pub(super) fn excuse_applying(&mut self) {
        self.applied = Stall::default();
    }

    /// Says so if this node leads, and its followers answer but store nothing.
    pub(super) fn not_committed(&mut self, status: &Status, now: Instant) -> Option<String> {
        let goal = if status.role == Role::Leader { status.last_log.index } else { LogIndex::ZERO };
        let seconds = self.committed.update(status.commit_index, goal, now)?;
        Some(format!("no majority has stored entry {} for {seconds} s", status.commit_index.next()))
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Config, Membership, Raft, Recovered};

    use super::*;

    const MIB: u64 = 1 << 20;
    const WELL: Report = Report { can_serve: true, room: 100 * MIB, clock: 50_000, is_healthy: true, syncs: None };
    const FULL: Report = Report { room: 0, ..WELL };
    const UNREACHABLE: Report = Report { can_serve: false, ..WELL };

    fn status() -> Status {
        let founders = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
        Raft::new(Config::new(NodeId(1), 0), founders, raft_core::Instant(0)).unwrap().status()
    }

    /// Nodes 2 and 3, as far as they are connected, and a learner whose disk is full.
    fn voters(reports: &[Option<Report>]) -> Voters {
        let peers = (2..).map(NodeId).zip(reports.iter().map(|report| report.map(Report::encode)));
        Voters::new(&status(), &peers.chain([(NodeId(9), Some(FULL.encode()))]).collect(), WELL.clock)
    }

    #[test]
    fn puts_are_refused_unless_a_majority_has_room() {
        let room = |own_mib: u64, others: &[Option<Report>]| {
            let disk = Disk { size: 1 << 40, free: (own_mib + 30) * MIB, scarce_inodes: None };
            let (room, used_up, problem) = voters(others).room(NodeId(1), disk, 30 * MIB, "delete keys", || None);
            (room / MIB, matches!(used_up, UsedUp::Refuse(_)), problem.unwrap_or_default())
        };
        assert_eq!(room(500, &[Some(WELL), Some(FULL)]), (100, false, String::new()));
        assert_eq!(room(500, &[None, Some(FULL)]), (500, false, String::new()), "no report yet");
        assert_eq!(room(500, &[]), (500, false, String::new()), "it has no majority at all");
        for (own, others, is_refused, cause) in [
            (500, &[Some(FULL), Some(FULL)][..], true, "nearly full at node 2, 3;"),
            (500, &[Some(FULL)], true, "nearly full at node 2;"),
            (0, &[Some(FULL), Some(WELL)], true, "node 1 is nearly full: 30 MiB"),
            (29, &[Some(FULL), Some(WELL)], true, "nearly full at node 2;"),
            (0, &[Some(Report { room: 29 * MIB, ..WELL }); 2], true, "node 1 is nearly full"),
            (0, &[Some(WELL), Some(WELL)], false, "the others continue"),
        ] {
            let found = room(own, others);
            assert!(found.0 == 0 && found.1 == is_refused && found.2.contains(cause), "{found:?}");
        }
    }

    #[test]
    fn keys_are_to_be_deleted_only_if_the_store_fills_the_disk() {
        for (store_mib, scarce_inodes, remedy) in [
            (700, None, "; delete keys"),
            (20, None, "; the store takes only 20 MiB: delete other files, or enlarge the disk"),
            (700, Some(9), "9 inodes are free; delete other files from that file system"),
        ] {
            let disk = Disk { size: 1000 * MIB, free: 0, scarce_inodes };
            let (.., why) =
                voters(&[Some(FULL); 2]).room(NodeId(1), disk, MIB, "delete keys", || Some(store_mib * MIB));
            assert!(why.as_ref().is_some_and(|why| why.ends_with(remedy)), "{why:?}");
        }
    }

    #[test]
    fn leadership_only_goes_to_a_better_node_so_never_in_a_circle() {
        let better = |own, others: [Report; 2]| -> Vec<u64> {
            voters(&others.map(Some)).better_leaders(own).iter().map(|id| id.0).collect()
        };
        assert_eq!(better(UNREACHABLE, [FULL, WELL]), [3, 2]);
        assert_eq!(better(FULL, [UNREACHABLE, WELL]), [3]);
        assert_eq!(better(FULL, [Report { room: MIB, ..WELL }; 2]), [0; 0], "they are about to be full, too");
        for same in [WELL, FULL, UNREACHABLE] {
            assert_eq!(better(same, [same; 2]), [0; 0]);
        }
    }

    #[test]
    fn a_leader_stays_while_its_disk_is_full_for_a_moment_or_like_the_others() {
        let (mut shortage, begin) = (Shortage::default(), Instant::now());
        for (seconds, own, is_cluster_full, counts) in [
            (0, FULL, false, false),
            (1, FULL, true, false),
            (9, FULL, true, false),
            (10, Report { can_serve: false, ..FULL }, true, true),
            (11, FULL, false, false),
            (13, FULL, false, true),
            (14, WELL, false, true),
            (15, FULL, false, false),
        ] {
            assert_eq!(
                shortage.counts(own, is_cluster_full, begin + Duration::from_secs(seconds)),
                counts,
                "{seconds}"
            );
        }
    }

    #[test]
    fn writes_without_this_node_take_a_majority_of_the_others_and_go_to_a_fit_one() {
        let with = |millis, is_slow, report| {
            Some(Report { syncs: Some(Syncs { latency: Duration::from_millis(millis), is_slow }), ..report })
        };
        for (others, of_majority, successors) in [
            ([with(9, false, WELL), with(2, false, WELL)], Some(10), &[3, 2][..]),
            ([with(2, true, WELL), with(2, false, FULL)], Some(3), &[]),
            ([with(2, false, WELL), Some(WELL)], None, &[2]),
        ] {
            let times = voters(&others).write_times(|_| Some(Duration::from_millis(1)));
            assert_eq!(times.of_majority, of_majority.map(Duration::from_millis));
            assert_eq!(times.of_successors.iter().map(|(_, id)| id.0).collect::<Vec<_>>(), successors);
        }
    }

    #[test]
    fn a_report_keeps_its_bytes_and_may_get_further_fields() {
        let unmeasured = Report { can_serve: true, room: 5, clock: 6, is_healthy: false, syncs: None };
        let syncs = Some(Syncs { latency: Duration::new(7, 8), is_slow: true });
        for (report, bytes) in
            [(unmeasured, &[1, 5, 6, 0, 0][..]), (Report { syncs, ..unmeasured }, &[1, 5, 6, 0, 1, 7, 8, 1])]
        {
            assert_eq!(report.encode(), bytes);
            assert_eq!(Report::decode(&[bytes, &[9]].concat()), Some(report));
        }
    }

    #[test]
    fn a_follower_is_no_healthier_than_its_leader() {
        let voters = voters(&[Some(Report { is_healthy: false, ..WELL }), Some(WELL)]);
        let found =
            [None, Some(1), Some(2), Some(3)].map(|leader| voters.unhealthy_leader(leader.map(NodeId)).is_some());
        assert_eq!(found, [false, false, true, false]);
    }

    #[test]
    fn a_clock_is_wrong_if_a_majority_says_so() {
        let late = Some(Report { clock: WELL.clock + 2 * 3600, ..WELL });
        assert!(voters(&[late, late]).wrong_clock(WELL.clock).unwrap().contains("2 h"));
        assert_eq!(voters(&[late, Some(WELL)]).wrong_clock(WELL.clock), None);
        assert_eq!(voters(&[late]).wrong_clock(WELL.clock), None);
    }

    #[test]
    fn a_longer_report_is_understood_and_nonsense_is_ignored() {
        let longer = Bytes::from([&FULL.encode()[..], b"more"].concat());
        let peers = [(NodeId(2), Some(longer)), (NodeId(3), Some(Bytes::from_static(&[7])))].into();
        let rooms: Vec<_> = Voters::new(&status(), &peers, 0).reports.values().map(|report| report.room).collect();
        assert_eq!(rooms, [0, u64::MAX]);
    }

    #[test]
    fn slow_progress_is_no_stall() {
        let (mut progress, mut status, begin) = (Progress::default(), status(), Instant::now());
        (status.role, status.last_log.index, status.durable_index) = (Role::Leader, LogIndex(99), LogIndex(99));
        for (seconds, index, is_stuck) in [(0, 1, false), (9, 1, false), (12, 2, false), (22, 2, true), (23, 3, false)]
        {
            (status.applied_index, status.commit_index) = (LogIndex(index), LogIndex(index + 1));
            let now = begin + Duration::from_secs(seconds);
            let found = [progress.not_applied(&status, now), progress.not_committed(&status, now)];
            assert_eq!(found.map(|why| why.is_some()), [is_stuck; 2], "{seconds}");
        }
    }
}
