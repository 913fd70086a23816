//! The operator, the supervisor that restarts nodes, and the clients.
//!
//! The operator is careless in all ways that the defaults are meant to forgive. Two things are left out, which are known
//! gaps: to start an old copy of a disk without a recovery, and to set a clock back.

use std::time::Duration;

use raft_core::{Instant, LogIndex, NodeId};
use raft_net::founding::FoundingId;
use raft_node_api::MemberInfo;
use raft_node_api::joining::{self, Goal};
use raft_node_api::protocol::Member;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::disaster::status;
use super::disk::{Disk, Markers, Snapshot};
use super::process::{Launch, Process};
use super::situation::Situation;
use super::world::{DRILL, World};
use crate::cluster::members::{Known, judge};
use crate::peers::roster::Addresses;
use crate::startup::{EtcdFlags, EtcdFolder, Force, Interrupted, LogState, Mode, Outcome, Request, Stored, plan};

/// Time between two writes of the clients, and between two steps in adding a member.
const TICK: Duration = Duration::from_millis(700);
const RESTART_DELAY: Duration = Duration::from_secs(3);
/// How long the operator tries to add a member.
const ADD_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deployment {
    Library,
    Native,
    Etcd,
}

/// How a host's node is started.
#[derive(Debug, Default)]
struct Unit {
    /// When the supervisor starts the node, unless it runs. `None` while the operator keeps it stopped.
    starts_at: Option<Instant>,
    has_join_flag: bool,
    has_force_flag: bool,
    /// Whether the operator means the node to be recovered before it next runs.
    is_recovery_wanted: bool,
    /// The cluster to which the node is being added, and until when.
    addition: Option<(FoundingId, Instant)>,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Crash,
    Stop,
    Start,
    PowerFailure,
    Partition,
    Heal,
    Revoke,
    Renew,
    Wipe,
    WipeMajority,
    RequestCluster,
    Replace,
    Remove,
    Recover,
    Rebuild,
    DropFlags,
    BackUp,
    Restore,
    PutBackCopy,
    Drill,
}

const OPERATIONS: [Operation; 20] = {
    use Operation::*;
    [
        Crash,
        Stop,
        Start,
        PowerFailure,
        Partition,
        Heal,
        Revoke,
        Renew,
        Wipe,
        WipeMajority,
        RequestCluster,
        Replace,
        Remove,
        Recover,
        Rebuild,
        DropFlags,
        BackUp,
        Restore,
        PutBackCopy,
        Drill,
    ]
};

pub(super) struct Operator {
    pub(super) world: World,
    deployment: Deployment,
    /// The addresses of the initial members, which are on the first hosts.
    initial: Addresses,
    units: Vec<Unit>,
    /// The last host is for drills, and no member has its address.
    drill: usize,
    backups: Vec<Snapshot>,
    /// Copies of disks, each with its host.
    copies: Vec<(usize, Disk)>,
    /// How often this operator does each of the [`OPERATIONS`].
    weights: [u32; OPERATIONS.len()],
}

impl Operator {
    /// Deploys a cluster, whose nodes start in any order. One may stay down.
    pub(super) fn deploy(mut world: World) -> Operator {
        let deployment = *[Deployment::Library, Deployment::Native, Deployment::Etcd].choose(&mut world.rng).unwrap();
        let (hosts, members) =
            *[(3, 1), (3, 2), (3, 3), (3, 3), (3, 3), (4, 3), (5, 3), (5, 5)].choose(&mut world.rng).unwrap();
        let address = |id: u64| (NodeId(id), format!("host-{id}:1"));
        let initial: Addresses = (1..=members).map(address).collect();
        let has_late_member = members >= 3 && world.rng.random_ratio(1, 3);
        let mut units = Vec::new();
        for (id, own) in (1..=hosts).map(address) {
            world.add_host(id, own.clone(), initial.clone().into_iter().chain([(id, own)]).collect());
            let starts_at = Instant::from_millis(world.rng.random_range(0..2000));
            let is_started = initial.contains_key(&id) && !(has_late_member && id.0 == members);
            units.push(Unit {
                starts_at: is_started.then_some(starts_at),
                has_join_flag: !initial.contains_key(&id),
                ..Unit::default()
            });
        }
        world.add_host(NodeId(1), DRILL.into(), Addresses::new());
        units.push(Unit { has_join_flag: true, ..Unit::default() });
        if deployment == Deployment::Native || world.rng.random_ratio(if has_late_member { 4 } else { 1 }, 5) {
            world.hosts[..initial.len()].iter_mut().for_each(|host| host.disk.markers.new_cluster = true);
        }
        world.story.push(format!("{deployment:?}, with {members} initial members on {hosts} hosts"));
        // An operator who never does some things does the others more thoroughly.
        let weights = OPERATIONS.map(|_| *[0, 1, 1, 4].choose(&mut world.rng).unwrap());
        let drill = units.len() - 1;
        Operator { world, deployment, initial, units, drill, backups: Vec::new(), copies: Vec::new(), weights }
    }

    /// Lets time pass, in which the supervisor starts nodes, members are added, and clients write.
    pub(super) fn wait(&mut self, duration: Duration) {
        let end = self.world.now + duration;
        while self.world.now < end {
            self.world.run_until(end.min(self.world.now + TICK));
            for host in 0..self.units.len() {
                let now = self.world.now;
                if self.world.hosts[host].process.as_ref().is_some_and(|process| process.core.is_leader()) {
                    let serial = self.world.next_serial();
                    self.world.with(host, |process, _| process.propose(now, serial));
                }
                if self.units[host].starts_at.is_some_and(|at| at <= now) {
                    self.start(host);
                }
                self.continue_addition(host);
            }
        }
    }

    /// Gives the cluster some time, or none. If it has a leader then, it may grow to all hosts, and gets a backup.
    pub(super) fn warm_up(&mut self) {
        let undisturbed = *[0, 2, 9, 9, 9, 9].choose(&mut self.world.rng).unwrap();
        self.wait(Duration::from_secs(undisturbed));
        let Some(leader) = self.some_leader(self.drill) else { return };
        if let Some(cluster) = self.world.process(leader).stated.id().filter(|_| self.world.rng.random_ratio(2, 3)) {
            for spare in self.initial.len()..self.drill {
                self.add(spare, cluster);
                self.wait(TICK * 5);
            }
        }
        self.back_up(leader);
        // An initial member that has never run has met no disk. So it cannot notice that one is lost.
        if let Some(late) = (0..self.initial.len()).find(|host| self.units[*host].starts_at.is_none())
            && self.world.rng.random()
        {
            self.units[leader].has_join_flag = true;
            self.wipe(leader);
            self.start(leader);
            self.start(late);
        }
    }

    /// Does one thing to one host, and waits for a while.
    pub(super) fn operate(&mut self) {
        let choices: Vec<_> = OPERATIONS.into_iter().zip(self.weights).collect();
        let Ok(&(operation, _)) = choices.choose_weighted(&mut self.world.rng, |(_, weight)| *weight) else { return };
        let host = self.world.rng.random_range(0..self.drill);
        self.world.note(host, format_args!("{operation:?}"));
        self.carry_out(operation, host);
        let longest = *[100, 1500, 7000].choose(&mut self.world.rng).unwrap();
        let pause = self.world.rng.random_range(1..longest);
        self.wait(Duration::from_millis(pause));
    }

    fn carry_out(&mut self, operation: Operation, host: usize) {
        let (now, all) = (self.world.now, 0..self.drill);
        match operation {
            Operation::Crash => self.crash(host),
            Operation::Stop => self.stop(host),
            Operation::Start => self.start(host),
            Operation::PowerFailure => all.for_each(|host| self.crash(host)),
            Operation::Partition => {
                let is_total = self.world.rng.random_ratio(3, 4);
                for other in (0..=self.drill).filter(|other| *other != host) {
                    if is_total || self.world.rng.random() {
                        self.world.cut(host, other);
                    }
                }
            }
            Operation::Heal => self.world.heal(),
            Operation::Revoke => self.world.revoke(host),
            Operation::Renew => self.world.hosts.iter_mut().for_each(|host| host.is_revoked = false),
            Operation::Wipe => self.wipe(host),
            Operation::WipeMajority => self.wipe_all_but(host),
            Operation::RequestCluster => {
                if host < self.initial.len() && self.world.hosts[host].disk.log.last_index == LogIndex::ZERO {
                    self.world.hosts[host].disk.markers.new_cluster = true;
                    self.units[host].has_join_flag = false;
                    self.restart(host);
                }
            }
            Operation::Replace => {
                if let Some(cluster) = self.some_leader(host).and_then(|leader| self.world.process(leader).stated.id())
                {
                    self.add(host, cluster);
                }
            }
            Operation::Remove => {
                let change = joining::removal(self.world.hosts[host].id).into();
                let leader = self.some_leader(self.drill);
                leader.and_then(|leader| self.world.with(leader, |process, _| process.change_membership(now, change)));
            }
            Operation::Recover => self.recover(host),
            Operation::Rebuild => self.rebuild(host),
            Operation::DropFlags => self.units[host].has_force_flag = false,
            Operation::BackUp => self.back_up(host),
            Operation::Restore => self.restore(host),
            Operation::PutBackCopy => self.put_back_copy(),
            Operation::Drill => self.drill(),
        }
    }

    /// Ends all faults, and has all nodes started. Flags stay as they are.
    pub(super) fn settle(&mut self) {
        self.world.story.push("all faults end".into());
        self.world.heal();
        for host in 0..self.drill {
            self.world.hosts[host].is_revoked = false;
            self.units[host].starts_at = Some(self.world.now);
        }
    }

    /// Whether the node at `host` waits for a recovery that the survey refuses, and so does not run.
    pub(super) fn awaits_recovery(&self, host: usize) -> bool {
        self.units[host].has_force_flag && self.units[host].is_recovery_wanted
    }

    /// The node comes back after a delay of its own.
    fn crash(&mut self, host: usize) {
        self.world.kill(host);
        let at = self.world.now + RESTART_DELAY.mul_f64(self.world.rng.random_range(0.0..3.0));
        self.units[host].starts_at = self.units[host].starts_at.map(|_| at);
    }

    fn stop(&mut self, host: usize) {
        self.world.kill(host);
        self.units[host].starts_at = None;
    }

    fn restart(&mut self, host: usize) {
        self.world.kill(host);
        self.start(host);
    }

    fn wipe(&mut self, host: usize) {
        self.crash(host);
        self.world.hosts[host].disk = self.world.empty_disk();
    }

    /// Often the last node with data is away while the others return.
    fn wipe_all_but(&mut self, host: usize) {
        (0..self.drill).filter(|other| *other != host).for_each(|other| self.wipe(other));
        if self.world.rng.random() {
            self.stop(host);
            self.wait(RESTART_DELAY * 5);
        }
    }

    fn request(&self, host: usize) -> Request {
        let Unit { has_join_flag, has_force_flag, .. } = self.units[host];
        match self.deployment {
            Deployment::Library => Request::new(Mode::Node, has_join_flag),
            Deployment::Native => {
                let joins = has_join_flag || !self.world.hosts[host].disk.markers.new_cluster;
                Request::new(Mode::Native { has_join_flag }, joins)
            }
            Deployment::Etcd => {
                let flags = EtcdFlags { forces_new_cluster: has_force_flag, lists_members: true, is_restart: false };
                Request::new(Mode::Etcd(flags), has_join_flag)
            }
        }
    }

    /// Starts a node as its [`plan`] says.
    fn start(&mut self, host: usize) {
        self.units[host].starts_at = Some(self.world.now + RESTART_DELAY);
        if self.world.hosts[host].process.is_some() {
            return;
        }
        let start = plan(&self.stored(host), &self.request(host));
        for (marker, exists) in self.world.hosts[host].disk.markers.each() {
            *exists &= !start.obsolete.contains(&marker);
        }
        if start.force == Force::Ignore {
            self.world.reach(host, Situation::FlagIgnored);
        }
        if start.force == Force::Recover {
            assert!(self.units[host].is_recovery_wanted, "a flag that was left in place recovers a node again");
            if !(self.world.allows_recovery(host, false) && self.world.recover(host, true)) {
                return;
            }
        }
        let disk = &mut self.world.hosts[host].disk;
        disk.markers.forced |= matches!(start.force, Force::Recover | Force::Spend);
        match start.outcome {
            Outcome::Refuse(_) => return,
            Outcome::Finish(interrupted) => {
                assert_eq!(interrupted, Interrupted::Recovery);
                self.world.reach(host, Situation::RecoveryFinishedByStart);
                if self.world.recover(host, true) {
                    self.start(host);
                }
                return;
            }
            Outcome::Bootstrap { .. } => disk.initial_members = Some(self.initial.keys().copied().collect()),
            Outcome::Join => disk.initial_members = Some(Vec::new()),
            Outcome::Resume => {}
        }
        self.units[host].is_recovery_wanted = false;
        self.world.note(host, format_args!("starts: {:?}", start.outcome));
        let launch = Launch {
            config: self.world.config(host),
            listed: self.world.hosts[host].listed.clone(),
            unused_id: self.world.unused_id(),
            is_requested: start.outcome == Outcome::Bootstrap { is_requested: true },
        };
        let process = Process::start(self.world.now, launch, &self.world.hosts[host].disk);
        self.world.run_process(host, process);
    }

    /// What the reader of a directory would find.
    fn stored(&mut self, host: usize) -> Stored {
        let (id, disk) = (self.world.hosts[host].id, &mut self.world.hosts[host].disk);
        let mut stored = Stored { has_served: disk.record.id.is_some(), ..Stored::default() };
        for (marker, _) in disk.markers.each().into_iter().filter(|(_, exists)| **exists) {
            stored = stored.with(marker);
        }
        stored.log = LogState::of(&disk.log, disk.initial_members.as_deref(), id);
        if self.deployment == Deployment::Etcd && disk.initial_members.is_some() {
            stored.etcd = EtcdFolder::Member;
        }
        stored
    }

    /// A host other than `except` whose node leads.
    fn some_leader(&mut self, except: usize) -> Option<usize> {
        let leads =
            |host: &usize| self.world.hosts[*host].process.as_ref().is_some_and(|process| process.core.is_leader());
        let leaders: Vec<_> = (0..self.drill).filter(|host| *host != except && leads(host)).collect();
        leaders.choose(&mut self.world.rng).copied()
    }

    /// Has the node join a cluster, in place of the member with its id. Now and then its data stay in place.
    fn add(&mut self, host: usize, cluster: FoundingId) {
        if self.world.rng.random_ratio(9, 10) {
            self.wipe(host);
        }
        self.units[host].has_join_flag = true;
        self.units[host].addition = Some((cluster, self.world.now + ADD_TIMEOUT));
        self.restart(host);
    }

    /// The next step of `member replace`.
    fn continue_addition(&mut self, host: usize) {
        let now = self.world.now;
        let Some((cluster, _)) = self.units[host].addition.filter(|(_, until)| now < *until) else { return };
        let processes =
            || self.world.hosts.iter().enumerate().filter_map(|(at, host)| Some((at, host.process.as_ref()?)));
        let leader = processes().find(|(_, process)| process.core.is_leader() && process.stated.id() == Some(cluster));
        let (Some((leader, leading)), Some(joining)) = (leader, &self.world.hosts[host].process) else { return };
        let (found, id) = (status(joining), joining.id());
        if judge(&found, Known::from_status(&status(leading), id)).is_err() {
            return;
        }
        let info = Some(MemberInfo::at(&self.world.hosts[host].address));
        let goal = Goal { id, identity: Some(found.identity), info, votes: true, in_place_of: Some(id) };
        match goal.next_change(&Member::all_of(leading.core.membership().1)) {
            Ok(Some(change)) => {
                self.world.with(leader, |process, _| process.change_membership(now, change.into()));
            }
            Ok(None) => {
                self.units[host].addition = None;
                self.world.reach(host, Situation::MemberAdded);
            }
            Err(_) => self.units[host].addition = None,
        }
    }

    /// Often makes the other nodes seem lost to `host`. They come back by themselves.
    fn cause_disaster(&mut self, host: usize) {
        match self.world.rng.random_range(0..3) {
            0 => (0..self.drill).for_each(|other| self.crash(other)),
            1 => (0..self.drill).filter(|other| *other != host).for_each(|other| self.world.cut(host, other)),
            _ => {}
        }
    }

    /// Recovers a node with the command, or in etcd mode with the flag, which then stays.
    fn recover(&mut self, host: usize) {
        self.stop(host);
        self.cause_disaster(host);
        let markers = &mut self.world.hosts[host].disk.markers;
        markers.diverged = false;
        if self.deployment == Deployment::Etcd {
            markers.forced = false;
            self.units[host].has_force_flag = true;
            self.units[host].is_recovery_wanted = true;
        } else {
            let assumes_lost = self.world.rng.random_ratio(1, 5);
            if self.world.allows_recovery(host, assumes_lost) {
                self.world.recover(host, true);
            }
        }
        self.start(host);
    }

    /// Adds all other hosts to the cluster of this one.
    fn rebuild(&mut self, host: usize) {
        let leader = self.world.hosts[host].process.as_ref().filter(|process| process.core.is_leader());
        if let Some(cluster) = leader.and_then(|leader| leader.stated.id()) {
            for other in (0..self.drill).filter(|other| *other != host) {
                self.add(other, cluster);
                self.wait(TICK * 5);
            }
        }
    }

    /// Makes a backup, and a copy of the directory.
    fn back_up(&mut self, host: usize) {
        if let Some(backup) = self.world.snapshot(host).filter(|backup| !backup.state.is_empty()) {
            self.backups.push(backup);
            let mut copy = self.world.hosts[host].disk.copy();
            copy.markers = Markers::default();
            copy.has_data_since = None;
            self.copies.push((host, copy));
        }
    }

    fn restore(&mut self, host: usize) {
        let Some(backup) = self.backups.choose(&mut self.world.rng).cloned() else { return };
        self.cause_disaster(host);
        self.wipe(host);
        let assumes_lost = self.world.rng.random_ratio(1, 5);
        self.units[host].is_recovery_wanted = self.world.restore(host, backup, assumes_lost);
        // Many guides for etcd give the flag to the first start after a restore.
        self.units[host].has_force_flag |= self.units[host].is_recovery_wanted && self.world.rng.random();
        self.start(host);
    }

    /// Recovers a node from an old copy of its directory. If that is refused, the present directory returns.
    fn put_back_copy(&mut self) {
        let Some((host, copy)) = self.copies.choose(&mut self.world.rng).map(|(host, copy)| (*host, copy.copy()))
        else {
            return;
        };
        self.stop(host);
        let present = std::mem::replace(&mut self.world.hosts[host].disk, copy);
        if self.world.allows_recovery(host, false) {
            self.world.recover(host, false);
            self.units[host].is_recovery_wanted = true;
        } else {
            self.world.hosts[host].disk = present;
        }
        self.start(host);
    }

    /// Recovers a copy at an address of its own, while that is cut off. It then runs beside the cluster.
    fn drill(&mut self) {
        let Some((source, copy)) = self.copies.choose(&mut self.world.rng).map(|(host, copy)| (*host, copy.copy()))
        else {
            return;
        };
        self.stop(self.drill);
        let id = self.world.hosts[source].id;
        let host = &mut self.world.hosts[self.drill];
        (host.id, host.disk) = (id, copy);
        host.listed = self.initial.clone().into_iter().chain([(id, host.address.clone())]).collect();
        self.world.recover(self.drill, false);
        self.start(self.drill);
    }
}
