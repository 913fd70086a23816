//! What is known of each data directory, and the rules by which answers and exits of nodes are judged. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::machines::{ALL, Exit, FOUNDERS, LONE, Machine, Start};
use super::revisions::{Revisions, Write};

/// Keys are numbered in the order in which their writes begin, over all clusters. None is written twice, or deleted.
pub(super) type Key = u64;
/// A cluster is named by a number that was taken for a key after the cluster had begun.
pub(super) type Cluster = u64;

/// Founders that were asked for a cluster wait about 5 s for their peers. A peer counts as reachable only while it
/// answers at least this often.
const LONGEST_SILENCE: Duration = Duration::from_secs(1);
/// The exit code of a Rust program that has panicked.
const PANIC: i32 = 101;

/// What a node has answered to a write, and to linearizable reads after it.
pub(super) struct Reading {
    pub(super) cluster: Cluster,
    pub(super) written: Key,
    pub(super) write: Write,
    /// The read has covered this key and all later ones.
    pub(super) from: Key,
    pub(super) keys: BTreeSet<Key>,
    pub(super) members: BTreeSet<Machine>,
}

#[derive(Default)]
pub(super) struct Process {
    /// No two processes of a run have the same number.
    pub(super) number: u64,
    pub(super) readings: u64,
    is_forced: bool,
    /// Whether enough members of its cluster have run beside it to elect a leader.
    may_know_leader: bool,
    /// The first and the last of its answers since it was last silent for too long.
    answers: Option<(Instant, Instant)>,
}

#[derive(Default)]
pub(super) struct Directory {
    pub(super) machine: Machine,
    pub(super) process: Option<Process>,
    /// `None` until a node has served from the directory.
    pub(super) cluster: Option<Cluster>,
    /// All keys that a node has read from the directory.
    pub(super) keys: BTreeSet<Key>,
    /// The members that it has listed last, and those that may have been added since.
    pub(super) members: BTreeSet<Machine>,
    pub(super) is_restored: bool,
    /// The cluster that its snapshot was saved from.
    pub(super) restored_from: Option<Cluster>,
    /// Whether it was copied from another machine, and so is at no member's address.
    is_copy: bool,
    /// Whether the operator has asked for a new cluster in it.
    pub(super) is_asked: bool,
    pub(super) is_deleted: bool,
    /// Whether its cluster was asked to remove it.
    pub(super) is_removed: bool,
    /// Whether its node has ended by itself, other than by refusing `--force-new-cluster`.
    pub(super) has_ended: bool,
    /// Starts with `--force-new-cluster` since the last reading that were not refused.
    pub(super) forces: u32,
    /// The clusters in whose place it goes on, after a recovery or a restore.
    replaces: Vec<Cluster>,
    /// Whether it was restored at a member's address of a cluster that was serving.
    has_senior: bool,
    /// The time of its first start as an empty founder.
    founded: Option<Instant>,
    /// The founders that have run without data while this one did, this one included.
    empty_founders: BTreeSet<Machine>,
    /// For a lone founder: whether a member of another cluster has listed its address, and may have known a leader.
    is_claimed: bool,
}

impl Directory {
    fn is_empty_founder(&self) -> bool {
        self.machine != LONE && self.cluster.is_none() && self.founded.is_some()
    }
}

#[derive(Default)]
pub(super) struct Judge {
    /// All directories of the run, by their numbers.
    pub(super) directories: Vec<Directory>,
    /// The number of the directory that each machine uses.
    pub(super) in_use: BTreeMap<Machine, usize>,
    pub(super) acknowledged: BTreeMap<Key, Cluster>,
    pub(super) clusters: BTreeSet<Cluster>,
    /// The cluster that the last snapshot was saved from.
    pub(super) saved: Option<Cluster>,
    pub(super) violations: Vec<String>,
    /// Number of exits of nodes that had served.
    pub(super) exits: u64,
    starts: u64,
    revisions: Revisions,
}

impl Judge {
    pub(super) fn at(&self, machine: Machine) -> &Directory {
        &self.directories[self.in_use[&machine]]
    }

    pub(super) fn at_mut(&mut self, machine: Machine) -> &mut Directory {
        &mut self.directories[self.in_use[&machine]]
    }

    fn used(&self) -> impl Iterator<Item = &Directory> {
        self.in_use.values().map(|number| &self.directories[*number])
    }

    /// Gives the machine a new, empty directory. Returns its number.
    pub(super) fn replace(&mut self, machine: Machine) -> usize {
        self.directories.push(Directory { machine, ..Directory::default() });
        self.in_use.insert(machine, self.directories.len() - 1);
        self.directories.len() - 1
    }

    /// Gives the machine `to` a copy of the directory of `from`. Returns its number.
    pub(super) fn copy(&mut self, from: Machine, to: Machine) -> usize {
        let original = self.at(from);
        let copy = Directory {
            machine: to,
            cluster: original.cluster,
            keys: original.keys.clone(),
            is_copy: true,
            ..Directory::default()
        };
        let number = self.replace(to);
        self.directories[number] = copy;
        number
    }

    pub(super) fn blame(&mut self, machine: Machine, rule: &str, what: &str) {
        let violation = format!("{rule}: node {machine} with data-{} {what}", self.in_use[&machine]);
        if !self.violations.contains(&violation) {
            self.violations.push(violation);
        }
    }

    pub(super) fn started(&mut self, machine: Machine, how: &Start, now: Instant) {
        self.starts += 1;
        let number = self.starts;
        let own = self.at_mut(machine);
        let is_forced = *how == Start::Force && own.cluster.is_some();
        own.forces += u32::from(is_forced);
        own.process = Some(Process { number, is_forced, ..Process::default() });
        if own.cluster.is_none() && !own.is_restored && !matches!(how, Start::Join(_)) {
            own.founded.get_or_insert(now);
        }
        let empty = self.used().filter(|other| other.is_empty_founder() && other.process.is_some());
        let empty: Vec<_> = empty.map(|other| other.machine).collect();
        for &founder in &empty {
            self.at_mut(founder).empty_founders.extend(&empty);
        }
        self.note_claims();
    }

    /// Notes whether the lone founder may be told to stop from now on.
    fn note_claims(&mut self) {
        for machine in FOUNDERS {
            let own = self.at(machine);
            let running = self.used().filter(|other| other.cluster == own.cluster && other.process.is_some()).count();
            // Half is enough, since a listed member may be a learner, or removed by now.
            let has_quorum = 2 * running >= own.members.len();
            let lists_lone = own.members.contains(&LONE) && own.cluster != self.at(LONE).cluster;
            let Some(process) = &mut self.at_mut(machine).process else { continue };
            process.may_know_leader |= has_quorum || process.readings > 0;
            if process.may_know_leader && lists_lone && self.at(LONE).founded.is_some() {
                self.at_mut(LONE).is_claimed = true;
            }
        }
    }

    /// The cluster of the node `via` is about to be asked to add or to remove the member at `machine`.
    pub(super) fn changing(&mut self, via: Machine, machine: Machine, is_added: bool) {
        let cluster = self.at(via).cluster;
        if is_added {
            for directory in self.directories.iter_mut().filter(|directory| directory.cluster == cluster) {
                directory.members.insert(machine);
            }
        } else if self.at(machine).cluster == cluster {
            self.at_mut(machine).is_removed = true;
        }
    }

    /// The node has answered a read that needs no leader.
    pub(super) fn answered(&mut self, machine: Machine, now: Instant) {
        let own = self.at_mut(machine);
        let Some(process) = own.process.as_mut().filter(|_| own.cluster.is_some()) else { return };
        let unbroken = process.answers.filter(|(_, last)| now - *last <= LONGEST_SILENCE);
        process.answers = Some((unbroken.map_or(now, |(first, _)| first), now));
    }

    pub(super) fn read(&mut self, machine: Machine, reading: Reading, now: Instant) {
        let Reading { cluster, written, write, from, keys, members } = reading;
        if self.clusters.insert(cluster) {
            self.check_founding(machine, now);
            self.note_restore(machine);
            if let Some(original) = self.at(machine).restored_from.filter(|_| self.at(machine).cluster.is_none()) {
                self.revisions.descends(cluster, original);
            }
        }
        self.acknowledged.insert(written, cluster);
        let own = self.at(machine);
        let former = own.cluster.filter(|former| *former != cluster);
        let is_forced = own.forces > 0;
        let lost = own.keys.range(from..).chain([&written]).find(|key| !keys.contains(key)).copied();
        if let Some(key) = lost {
            self.blame(machine, "lost write", &format!("lacks key {key}, which it has had or acknowledged"));
            // Otherwise each reading would report the loss again.
            self.at_mut(machine).keys.clear();
        }
        if let Some(former) = former.filter(|_| !is_forced) {
            self.blame(machine, "clusters mix", &format!("has gone from cluster {former} to cluster {cluster}"));
        }
        // A restored or recovered cluster begins with keys of another cluster, but gets none later.
        let mut writers = keys.range(cluster..).filter_map(|key| self.acknowledged.get(key));
        if let Some(other) = writers.find(|writer| **writer != cluster) {
            self.blame(machine, "clusters mix", &format!("is in cluster {cluster}, but has keys of cluster {other}"));
        }
        if let Some(former) = former.filter(|_| is_forced) {
            self.revisions.descends(cluster, former);
            let own = self.at_mut(machine);
            own.is_removed = false;
            if !own.is_copy {
                own.replaces.push(former);
            }
        }
        if let Err((rule, what)) = self.revisions.record(cluster, write) {
            // Otherwise each later write of a cluster that has gone back would be reported.
            if !self.violations.iter().any(|violation| violation.starts_with(rule)) {
                self.blame(machine, rule, &what);
            }
        }
        let own = self.at_mut(machine);
        own.cluster = Some(cluster);
        own.keys.extend(keys);
        own.members = members;
        own.forces = 0;
        if let Some(process) = &mut own.process {
            process.readings += 1;
        }
        self.note_claims();
    }

    /// For the first node that serves in a new cluster.
    fn check_founding(&mut self, machine: Machine, now: Instant) {
        if !self.at(machine).is_empty_founder() {
            return;
        }
        // This node may be a late founder of a cluster that other empty founders have begun, so all of them count.
        let waiting = || self.used().filter(|other| other.is_empty_founder());
        if !waiting().any(|other| other.is_asked || other.empty_founders.len() == FOUNDERS.len()) {
            return self.blame(machine, "second cluster", "began unasked, though not all founders were empty");
        }
        let Some(began) = waiting().filter_map(|other| other.founded).min() else { return };
        let was_reachable = |peer: &Machine| {
            let answers = self.at(*peer).process.as_ref().and_then(|process| process.answers);
            answers.is_some_and(|(first, last)| first <= began && now - last <= LONGEST_SILENCE)
        };
        if let Some(peer) = FOUNDERS.into_iter().find(was_reachable) {
            self.blame(machine, "second cluster", &format!("began empty, and serves though node {peer} has answered"));
        }
    }

    /// For the first node that serves in a new cluster. If it was restored, this decides which side goes on: the
    /// restored cluster, or another that has a member at the same address.
    fn note_restore(&mut self, machine: Machine) {
        let own = self.at(machine);
        if !own.is_restored || own.cluster.is_some() {
            return;
        }
        let listing = self.used().filter(|other| other.members.contains(&machine));
        let (serving, former): (Vec<_>, Vec<_>) = listing.partition(|other| self.is_serving(other));
        let has_senior = !serving.is_empty();
        let former = former.into_iter().filter_map(|other| other.cluster).collect();
        let own = self.at_mut(machine);
        own.has_senior = has_senior;
        own.replaces = former;
    }

    /// Whether a majority of the members that `own` lists run in its cluster, and have served since their start.
    fn is_serving(&self, own: &Directory) -> bool {
        let serves = |member: &Directory| {
            member.cluster == own.cluster && member.process.as_ref().is_some_and(|process| process.readings > 0)
        };
        2 * own.members.iter().filter(|member| serves(self.at(**member))).count() > own.members.len()
    }

    pub(super) fn exited(&mut self, machine: Machine, exit: &Exit) {
        let process = self.at_mut(machine).process.take().unwrap_or_default();
        let has_refused_force = process.is_forced && process.readings == 0 && !exit.status.success();
        let own = self.at(machine);
        let is_excused = match exit.status.code() {
            None | Some(PANIC) => false,
            _ if own.cluster.is_none() || own.is_removed || has_refused_force => true,
            // This code says that the member was removed.
            Some(0) => false,
            Some(_) => self.may_be_told_to_stop(machine) || !self.has_majority(own),
        };
        self.exits += u64::from(own.cluster.is_some());
        if !is_excused {
            self.blame(machine, "member stops", &format!("has ended with {}: {}", exit.status, exit.last_line));
        }
        if has_refused_force {
            self.at_mut(machine).forces -= 1;
        } else {
            self.at_mut(machine).has_ended = true;
        }
    }

    /// Whether the node is a lone founder that an older cluster lists, its cluster was restored beside one that was
    /// serving, or a recovered or restored node has taken the place of its cluster.
    pub(super) fn may_be_told_to_stop(&self, machine: Machine) -> bool {
        let own = self.at(machine);
        let takes_place = |other: &Directory| {
            let is_forced = other.forces > 0 && other.cluster == own.cluster && !other.is_copy;
            is_forced || own.cluster.is_some_and(|cluster| other.replaces.contains(&cluster))
        };
        let is_replaced = self.directories.iter().filter(|other| other.machine != machine).any(takes_place);
        let has_senior = self.directories.iter().any(|other| other.has_senior && other.cluster == own.cluster);
        own.is_claimed || has_senior || is_replaced
    }

    /// Whether a majority of the members that `own` lists still use a directory of its cluster.
    fn has_majority(&self, own: &Directory) -> bool {
        2 * own.members.iter().filter(|member| self.at(**member).cluster == own.cluster).count() > own.members.len()
    }

    /// Pairs of a recovered or restored node, and a node of its former cluster that lists it as a member.
    pub(super) fn rivals(&self) -> Vec<[Machine; 2]> {
        let are_rivals = |[recovered, old]: &[Machine; 2]| {
            let old = self.at(*old);
            let is_former = old.cluster.is_some_and(|cluster| self.at(*recovered).replaces.contains(&cluster));
            is_former && old.forces == 0 && old.members.contains(recovered)
        };
        ALL.into_iter().flat_map(|recovered| ALL.map(|old| [recovered, old])).filter(are_rivals).collect()
    }
}

#[cfg(test)]
mod tests;
