//! Recoveries and restores: the real survey, and the same durable steps as on a disk, between which a crash can come.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{Entries, Instant, LogId, Membership, SnapshotMeta, Write, WriteSeq};
use raft_net::founding::FoundingId;
use raft_node_api::facts::names::{FOUNDING_ID, LAST_TERM};
use raft_node_api::protocol::{Member, NodeStatus};
use raft_node_client::Probed;
use rand::RngExt as _;

use super::checks::Origin;
use super::disk::Snapshot;
use super::process::Process;
use super::situation::Situation;
use super::wall_clock;
use super::world::{ELECTION_TIMEOUT, Host, World};
use crate::base::error::ConflictKind;
use crate::base::raise::{self, Raise};
use crate::founding::recovery::{NextCluster, Occasion, Remains};
use crate::peers::member;
use crate::startup::survey::{Asker, Intent, Verdict, verdict};

/// The number of durable steps of a recovery.
const STEPS: u32 = 8;
/// The least time that a recovery or a restore takes.
const DURATION: Duration = Duration::from_millis(20);
/// The step with which a recovery takes effect.
const FIRST_WRITE: u32 = 3;

/// What a node tells about itself.
pub(super) fn status(process: &Process) -> NodeStatus {
    let status = process.core.status();
    let founding = process.stated.id().map(|id| (FOUNDING_ID.to_owned(), id.0.get()));
    NodeStatus {
        node: status.id,
        role: status.role.to_string(),
        term: status.current_term.0,
        leader: status.leader,
        commit_index: status.commit_index.0,
        last_index: status.last_log.index.0,
        members: Member::all_of(&status.membership),
        membership_index: status.membership_index.0,
        identity: status.identity,
        metrics: founding.into_iter().chain([(LAST_TERM.to_owned(), status.last_log.term.0)]).collect(),
        ..NodeStatus::default()
    }
}

impl World {
    /// Asks the other nodes until there is a verdict. Returns whether that allows the `intent`.
    fn survey(&mut self, host: usize, intent: Intent<'_>, assumes_lost: bool) -> bool {
        let (listed, own) = (self.hosts[host].listed.clone(), self.hosts[host].address.clone());
        let is_own_address = &|address: &str| address == own;
        let id = self.hosts[host].id;
        let asker =
            Asker { id, intent, listed: &listed, assumes_lost, election_timeout: ELECTION_TIMEOUT, is_own_address };
        let (mut targets, began) = (asker.targets(), self.now);
        loop {
            let probe = |(id, address): &(_, String)| match self.host_at(address).filter(|at| self.reaches(host, *at)) {
                Some(at) if self.completes_handshake(host, at) && self.hosts[at].id == *id => {
                    Probed::Status(Box::new(status(self.process(at))))
                }
                Some(_) => Probed::Refusal(String::new()),
                None => Probed::Silence,
            };
            let found: BTreeMap<_, _> = targets.iter().map(|target| (target.clone(), probe(target))).collect();
            match verdict(&asker, &found, self.now.since(began)) {
                Verdict::Allowed => return true,
                Verdict::AskAgain(further) => targets.extend(further),
                Verdict::Conflict(obstacle) => {
                    self.note(host, format_args!("is refused: {:?} at {}", obstacle.kind, obstacle.address));
                    self.checks.reached.extend(match obstacle.kind {
                        ConflictKind::Leads => Some(Situation::SurveyFindsLeader),
                        ConflictKind::HasMore(_) => Some(Situation::SurveyFindsBetterSurvivor),
                        ConflictKind::Refuses => Some(Situation::SurveyIsRefused),
                        _ => None,
                    });
                    return false;
                }
            }
            self.run_until(self.now + Duration::from_millis(700));
        }
    }

    /// The other nodes that run at the addresses of these `members`, and can be reached from `host`. With `assumes_lost`
    /// the operator has vouched for those that refuse the handshake.
    fn witnesses(&self, host: usize, members: &Membership, assumes_lost: bool) -> Vec<usize> {
        let addresses = member::addresses(members, &BTreeMap::new());
        let hosts = addresses.values().filter_map(|address| self.host_at(address));
        let counts = |at: usize| if assumes_lost { self.completes_handshake(host, at) } else { self.reaches(host, at) };
        hosts.filter(|at| self.hosts[*at].id != self.hosts[host].id && counts(*at)).collect()
    }

    /// Whether the stopped node may be recovered.
    pub(super) fn allows_recovery(&mut self, host: usize, assumes_lost: bool) -> bool {
        let config = self.config(host);
        let own = self.hosts[host].disk.core(Instant(0), config, &self.hosts[host].listed).status();
        let cluster_id = self.hosts[host].disk.record.id.or(member::founding(&own.membership));
        let (last_log, term, membership) = (own.last_log, own.current_term, &*own.membership);
        if last_log == LogId::ZERO
            || !self.survey(host, Intent::Recovery { last_log, term, membership, cluster_id }, assumes_lost)
        {
            return false;
        }
        for other in self.witnesses(host, membership, assumes_lost) {
            let (core, its_id) = (&self.process(other).core, self.process(other).stated.id());
            let knows_more = core.is_leader() || core.status().last_log > last_log;
            let address = &self.hosts[other].address;
            assert!(
                its_id != cluster_id || !knows_more,
                "a recovery overrides {address}, which knows more and answers"
            );
        }
        true
    }

    /// Makes the stopped node the only member, and raises its numbers. Returns `false` after a crash.
    ///
    /// A crash comes only once the recovery has taken effect, unless `may_fail`.
    pub(super) fn recover(&mut self, host: usize, may_fail: bool) -> bool {
        let earliest = if may_fail { 0 } else { FIRST_WRITE };
        let steps = if self.rng.random_ratio(1, 4) { self.rng.random_range(earliest..STEPS) } else { STEPS };
        self.note(host, format_args!("is recovered, with {steps} of {STEPS} steps"));
        let now = wall_clock(self.now);
        let (id, next) = self.next_cluster(host, Occasion::Recovery(now));
        let disk = &mut self.hosts[host].disk;
        let former = next.record_before.id;
        let was_alone = disk.membership().is_some_and(|(_, membership)| membership.members().len() == 1);
        for step in 1..=steps {
            match step {
                1 => disk.markers.recovering = true,
                2 => disk.record = next.record_before.clone(),
                FIRST_WRITE => {
                    disk.write(&next.write);
                    let history = disk.state.iter().copied().chain(disk.unapplied()).collect();
                    self.checks.begin(id, Origin::Recovery, history);
                    if let Some(former) = former.filter(|_| was_alone) {
                        self.checks.continues(id, former);
                    }
                }
                4 => disk.record = next.record_after.clone(),
                5 => disk.apply(&disk.entries(disk.applied.index.next(), disk.log.last_index)),
                6 => {
                    let last = LogId::new(disk.applied.term, Raise::AsOf(now).index(disk.log.last_index));
                    let meta = SnapshotMeta { last, membership: disk.membership().unwrap().1.clone() };
                    disk.restore(Snapshot { meta, state: disk.state.clone() });
                }
                7 => {
                    let (log_start, entries) = (disk.restored.clone(), Entries::new());
                    disk.write(&Write { seq: WriteSeq(2), hard_state: None, log_start, truncate_from: None, entries });
                }
                _ => disk.markers.recovering = false,
            }
        }
        self.run_until(self.now + DURATION);
        steps == STEPS
    }

    fn next_cluster(&mut self, host: usize, occasion: Occasion) -> (FoundingId, NextCluster) {
        let (config, id) = (self.config(host), self.unused_id());
        let Host { disk, listed, address, .. } = &self.hosts[host];
        let (config, recovered) = disk.recover(config, listed);
        let remains = Remains { config, recovered, disk: disk.id, record: disk.record.clone(), address: Some(address) };
        (id, remains.next_cluster(id, occasion).unwrap())
    }

    /// Restores a backup into the empty disk of a stopped node, if the survey allows that.
    pub(super) fn restore(&mut self, host: usize, backup: Snapshot, assumes_lost: bool) -> bool {
        let in_backup = &backup.meta.membership;
        if !self.survey(host, Intent::Restore { membership: in_backup }, assumes_lost) {
            return false;
        }
        let (id, address) = (self.hosts[host].id, self.hosts[host].address.clone());
        if member::addresses(in_backup, &BTreeMap::new()).values().any(|at| *at == address) {
            for other in self.witnesses(host, in_backup, assumes_lost) {
                let has_data = self.process(other).core.status().last_log > LogId::ZERO;
                assert!(!has_data, "a restore overrides {}, which has data and answers", self.hosts[other].address);
            }
        }
        self.note(host, "is restored");
        let now = wall_clock(self.now);
        let disk = &mut self.hosts[host].disk;
        let last = LogId::new(raise::term(backup.meta.last.term, now), Raise::AsOf(now).index(backup.meta.last.index));
        let membership = member::founders(&[id], &[(id, address)].into()).with_identity(id, disk.id.identity());
        disk.initial_members = Some(Vec::new());
        disk.restore(Snapshot { meta: SnapshotMeta { last, membership }, state: backup.state.clone() });
        let (cluster, next) = self.next_cluster(host, Occasion::Restore);
        self.hosts[host].disk.write(&next.write);
        self.hosts[host].disk.record = next.record_after;
        self.checks.begin(cluster, Origin::Restore, backup.state);
        self.run_until(self.now + DURATION);
        true
    }
}
