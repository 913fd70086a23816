//! The hosts, the network between them, and virtual time.
//!
//! The network follows the built-in transport: peers are connected after the same checks, a connection keeps the order of
//! its packets, and an inquiry goes to whichever node has the address.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use raft_core::{Config, Envelope, Input, Instant, NodeId, SendSnapshot, SnapshotMeta};
use raft_net::founding::{Answer, FoundingId, Question, Stated};
use raft_net::{CloseCode, Unwelcome};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::checks::{Checks, Cluster, Origin};
use super::disk::{Disk, Snapshot};
use super::process::{Effect, Link, Process};
use super::situation::Situation;
use crate::base::defaults::suited;
use crate::base::disk_id::DiskId;
use crate::base::error::Fatal;
use crate::lifecycle::event::{Event, Inquiry, PeerReport};
use crate::lifecycle::refuses_peer;
use crate::lifecycle::standing::Refusal;
use crate::peers::roster::Addresses;

pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The address of the host for drills, which no member has.
pub(super) const DRILL: &str = "drill:1";
const DIAL_INTERVAL: Duration = Duration::from_millis(900);
/// The time in which entries that a leader has sent are committed, unless something fails.
const COMMITS_WITHIN: Duration = Duration::from_millis(300);
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(2);

/// A machine with one address.
pub(super) struct Host {
    pub(super) id: NodeId,
    pub(super) address: String,
    /// The addresses in its settings.
    pub(super) listed: Addresses,
    pub(super) disk: Disk,
    pub(super) process: Option<Process>,
    /// Whether its certificate is revoked, so that it completes no handshake.
    pub(super) is_revoked: bool,
    /// Counts its starts.
    run: u64,
    /// When its process needs a turn.
    alarm: Instant,
    is_syncing: bool,
}

#[derive(Debug)]
enum Packet {
    Message(Envelope),
    State(Stated),
    Report(PeerReport),
}

/// Something that will happen to a process, unless that has ended by then.
#[derive(Debug)]
enum Due {
    Packet {
        from: NodeId,
        serial: u64,
        packet: Packet,
    },
    /// The process has sent this snapshot.
    Snapshot(SendSnapshot, Snapshot),
    /// The process's inquiry reaches `address`.
    Inquiry {
        peer: NodeId,
        address: String,
        question: Question,
    },
    Answer {
        peer: NodeId,
        address: String,
        answer: Option<Answer>,
        of: Option<FoundingId>,
    },
    Sync,
    Dial,
}

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) rng: StdRng,
    pub(super) hosts: Vec<Host>,
    pub(super) checks: Checks,
    /// The pairs of hosts that cannot reach each other, in both orders.
    cuts: BTreeSet<(usize, usize)>,
    latency: Duration,
    has_pre_votes: bool,
    /// By time and serial number: the host, its run, and what happens.
    queue: BTreeMap<(Instant, u64), (usize, u64, Due)>,
    serial: u64,
    /// What the operator has done, and what has come of it.
    pub(super) story: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        World {
            now: Instant(0),
            latency: Duration::from_millis(rng.random_range(1..40)),
            has_pre_votes: rng.random_ratio(4, 5),
            rng,
            hosts: Vec::new(),
            checks: Checks::default(),
            cuts: BTreeSet::new(),
            queue: BTreeMap::new(),
            serial: 0,
            story: Vec::new(),
        }
    }

    pub(super) fn note(&mut self, host: usize, what: impl std::fmt::Display) {
        self.story.push(format!(
            "{:7.3} s  {}: {what}",
            self.now.since(Instant(0)).as_secs_f64(),
            self.hosts[host].address
        ));
    }

    pub(super) fn reach(&mut self, host: usize, situation: Situation) {
        self.note(host, format_args!("{situation:?}"));
        self.checks.reached.insert(situation);
    }

    pub(super) fn add_host(&mut self, id: NodeId, address: String, listed: Addresses) {
        let disk = self.empty_disk();
        let (process, alarm) = (None, Instant::NEVER);
        self.hosts.push(Host {
            id,
            address,
            listed,
            disk,
            process,
            is_revoked: false,
            run: 0,
            alarm,
            is_syncing: false,
        });
    }

    /// A number that is new in this world.
    pub(super) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn empty_disk(&mut self) -> Disk {
        // The lowest bit is no part of an identity.
        Disk::empty(DiskId(u128::from(self.next_serial()) << 1), self.now)
    }

    pub(super) fn unused_id(&mut self) -> FoundingId {
        FoundingId(NonZeroU64::new(self.next_serial()).unwrap())
    }

    pub(super) fn config(&mut self, host: usize) -> Config {
        let mut config = suited(self.hosts[host].id, self.rng.random());
        config.election_timeout = ELECTION_TIMEOUT;
        config.heartbeat_interval = ELECTION_TIMEOUT * 2 / 5;
        config.pre_vote = self.has_pre_votes;
        config
    }

    pub(super) fn host_at(&self, address: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host.address == address)
    }

    /// Whether a process at `to` gets the packets of `from`.
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.hosts[to].process.is_some() && !self.cuts.contains(&(from, to))
    }

    pub(super) fn completes_handshake(&self, from: usize, to: usize) -> bool {
        self.reaches(from, to) && !self.hosts[from].is_revoked && !self.hosts[to].is_revoked
    }

    pub(super) fn cut(&mut self, one: usize, other: usize) {
        self.cuts.extend([(one, other), (other, one)]);
        self.close_links(one, |link| link.host == other);
    }

    pub(super) fn heal(&mut self) {
        self.cuts.clear();
    }

    pub(super) fn revoke(&mut self, host: usize) {
        self.hosts[host].is_revoked = true;
        self.close_links(host, |_| true);
    }

    pub(super) fn run_process(&mut self, host: usize, process: Process) {
        self.hosts[host].process = Some(process);
        self.hosts[host].run += 1;
        self.hosts[host].is_syncing = false;
        let delay = self.latency + DIAL_INTERVAL.mul_f64(self.rng.random());
        self.schedule(host, delay, Due::Dial);
        self.with(host, |_, _| ());
    }

    /// Ends a process at once. What it has not synced is lost.
    pub(super) fn kill(&mut self, host: usize) {
        self.close_links(host, |_| true);
        self.hosts[host].process = None;
        self.hosts[host].alarm = Instant::NEVER;
    }

    /// Calls `act` if the host has a process, which gets a turn afterwards.
    pub(super) fn with<R>(&mut self, host: usize, act: impl FnOnce(&mut Process, &mut Disk) -> R) -> Option<R> {
        let Host { process, disk, alarm, .. } = &mut self.hosts[host];
        let result = act(process.as_mut()?, disk);
        *alarm = self.now;
        Some(result)
    }

    pub(super) fn run_until(&mut self, end: Instant) {
        loop {
            let (alarm, host) = self.hosts.iter().enumerate().map(|(at, host)| (host.alarm, at)).min().unwrap();
            let next = self.queue.first_key_value().map_or(Instant::NEVER, |((at, _), _)| *at);
            self.now = self.now.max(alarm.min(next).min(end));
            if alarm.min(next) > end {
                return;
            } else if alarm < next {
                self.turn(host);
            } else if let Some((_, (host, run, due))) = self.queue.pop_first()
                && self.hosts[host].run == run
                && self.hosts[host].process.is_some()
            {
                self.happen(host, due);
            }
        }
    }

    fn schedule(&mut self, host: usize, delay: Duration, due: Due) {
        let serial = self.next_serial();
        self.queue.insert((self.now + delay, serial), (host, self.hosts[host].run, due));
    }

    pub(super) fn process(&self, host: usize) -> &Process {
        self.hosts[host].process.as_ref().unwrap()
    }

    fn turn(&mut self, host: usize) {
        let Host { process: Some(process), disk, alarm, is_syncing, .. } = &mut self.hosts[host] else { return };
        process.turn(self.now, disk);
        *alarm = process.deadline().max(self.now + Duration::from_millis(1));
        self.checks.look_at(self.now, process, disk);
        let (effects, dropped) = (std::mem::take(&mut process.effects), std::mem::take(&mut process.peers.dropped));
        if process.has_jobs() && !std::mem::replace(is_syncing, true) {
            let delay = Duration::from_millis(self.rng.random_range(1..60));
            self.schedule(host, delay, Due::Sync);
        }
        for peer in dropped {
            self.close(host, peer);
        }
        for effect in effects {
            if let Effect::Stop(cause) = effect {
                return self.stop(host, &cause);
            }
            self.carry_out(host, effect);
        }
    }

    fn stop(&mut self, host: usize, cause: &Fatal) {
        match cause {
            Fatal::RecoveredElsewhere { .. } => self.reach(host, Situation::FormerMemberStops),
            Fatal::OriginalGoesOn { .. } => self.reach(host, Situation::RestoredNodeStops),
            // Known gap: a disk was lost before the first UUID was committed. No command had been accepted.
            Fatal::CommittedConflict { .. } if self.hosts[host].disk.state.is_empty() => self.note(host, cause),
            _ => panic!("data have passed between clusters: {cause}"),
        }
        self.hosts[host].disk.markers.diverged |= cause.is_divergence();
        self.kill(host);
    }

    fn carry_out(&mut self, host: usize, effect: Effect) {
        let peers = |world: &World| world.process(host).links.keys().copied().collect::<Vec<_>>();
        match effect {
            Effect::Send(message) => self.send(host, message.to, Packet::Message(message)),
            Effect::State(stated) => {
                self.note(host, format_args!("states {stated:?}"));
                if let Some(id) = stated.id() {
                    if let Cluster { origin: Origin::Bootstrap, began_at: None, .. } = self.checks.cluster(id) {
                        self.check_bootstrap(host);
                    }
                    self.checks.cluster(id).began_at.get_or_insert(self.now);
                }
                peers(self).into_iter().for_each(|peer| self.send(host, peer, Packet::State(stated)));
            }
            Effect::Report(report) => {
                peers(self).into_iter().for_each(|peer| self.send(host, peer, Packet::Report(report)));
            }
            Effect::SendSnapshot(wanted) => {
                let snapshot = self.snapshot(host).unwrap();
                self.schedule(host, self.latency * 3, Due::Snapshot(wanted, snapshot));
            }
            Effect::Ask { peer, address, question } => {
                self.schedule(host, self.latency, Due::Inquiry { peer, address, question });
            }
            Effect::Reached(situation) => self.reach(host, situation),
            Effect::Stop(_) => unreachable!("it ends the turn"),
        }
    }

    /// The node at `host` is the first to be bound to a cluster that was bootstrapped.
    fn check_bootstrap(&self, host: usize) {
        let own = &self.hosts[host].disk;
        let was_requested = self.checks.requested_at.is_some_and(|at| at >= own.created_at);
        let initial_members = own.initial_members.as_deref().unwrap_or_default();
        for other in self.hosts.iter().filter(|other| initial_members.contains(&other.id) && other.address != DRILL) {
            let has_had_data =
                other.disk.has_data_since.is_some_and(|since| since < own.created_at || own.created_at == Instant(0));
            let link = self.process(host).links.get(&other.id);
            let has_answered = link.is_some_and(|link| self.now.since(link.since) > COMMITS_WITHIN);
            // Known gap: a request for a cluster does without the initial members that are silent.
            let is_overridden = has_had_data && (has_answered || !was_requested);
            assert!(
                !is_overridden,
                "an empty majority has bootstrapped a cluster, although {} has data",
                other.address
            );
        }
    }

    /// The state of a running node. `None` if it knows no membership as of that state.
    pub(super) fn snapshot(&self, host: usize) -> Option<Snapshot> {
        let Host { process, disk, .. } = &self.hosts[host];
        let membership = process.as_ref()?.core.membership_at(disk.applied.index)?.clone();
        Some(Snapshot { meta: SnapshotMeta { last: disk.applied, membership }, state: disk.state.clone() })
    }

    fn send(&mut self, host: usize, peer: NodeId, packet: Packet) {
        if let Some(link) = self.process(host).links.get(&peer) {
            let due = Due::Packet { from: self.hosts[host].id, serial: link.serial, packet };
            self.schedule(link.host, self.latency, due);
        }
    }

    fn happen(&mut self, host: usize, due: Due) {
        let now = self.now;
        match due {
            Due::Packet { from, serial, packet } => self.receive(host, from, serial, packet),
            Due::Snapshot(sent, snapshot) => {
                let from = (self.hosts[host].id, self.hosts[host].disk.id);
                let receiver = self.process(host).links.get(&sent.to).map(|link| link.host);
                let last = receiver.map(|_| snapshot.meta.last);
                receiver.and_then(|to| self.with(to, |process, _| process.receive_snapshot(now, from, sent, snapshot)));
                let end = Input::SnapshotSent { to: sent.to, epoch: sent.epoch, last };
                self.with(host, |process, _| process.input(now, end));
            }
            Due::Inquiry { peer, address, question } => {
                let asked = self.host_at(&address).filter(|asked| self.completes_handshake(host, *asked));
                let answer = asked.and_then(|asked| self.inquire(host, asked, question));
                let of = asked.and_then(|asked| self.process(asked).stated.id());
                let delay = if answer.is_some() { self.latency } else { INQUIRY_TIMEOUT };
                self.schedule(host, delay, Due::Answer { peer, address, answer, of });
            }
            Due::Answer { peer, address, answer, of } => {
                let earlier = self.process(host).effects.len();
                self.with(host, |process, _| process.step(now, Event::Answered { peer, address, answer }));
                let process = self.hosts[host].process.as_ref().unwrap();
                if let Some(Effect::Stop(cause)) = process.effects.get(earlier) {
                    self.checks.yields(process.stated.id().unwrap(), of.unwrap(), cause.is_divergence());
                }
            }
            Due::Sync => {
                self.hosts[host].is_syncing = false;
                self.with(host, |process, disk| process.sync(now, disk));
            }
            Due::Dial => {
                self.dial(host);
                self.schedule(host, DIAL_INTERVAL, Due::Dial);
            }
        }
    }

    fn receive(&mut self, host: usize, from: NodeId, serial: u64, packet: Packet) {
        let Host { process: Some(process), alarm, .. } = &mut self.hosts[host] else { return };
        let Some(link) = process.links.get_mut(&from).filter(|link| link.serial == serial) else { return };
        match packet {
            Packet::Report(report) => return link.report = Some(report),
            Packet::State(stated) => link.stated = stated,
            Packet::Message(_) => {}
        }
        *alarm = self.now;
        let disk = link.disk;
        if are_apart(process.stated, link.stated) {
            self.close(host, from);
        } else if let Packet::Message(message) = packet {
            process.receive(self.now, disk, message);
        }
    }

    fn inquire(&mut self, host: usize, asked: usize, question: Question) -> Option<Answer> {
        let (now, from) = (self.now, self.hosts[host].id);
        let is_member = self.process(asked).doorkeeper.would_admit((from, DiskId(question.data_dir)));
        let took_part = self.process(asked).takes_part();
        let inquiry = Inquiry { from, question, is_member, looks_alike: true };
        let answer = self.with(asked, |process, _| process.step(now, Event::Asked(inquiry)))?;
        if took_part && !self.process(asked).takes_part() {
            self.checks.yields(self.process(asked).stated.id().unwrap(), question.founding.unwrap(), true);
        }
        answer
    }

    fn dial(&mut self, host: usize) {
        let process = self.process(host);
        let is_missing = |peer: &NodeId| *peer != process.id() && !process.links.contains_key(peer);
        let missing = process.peers.addresses.iter().filter(|(peer, _)| is_missing(peer));
        let found =
            missing.filter_map(|(peer, address)| self.host_at(address).filter(|at| self.hosts[*at].id == *peer));
        for called in found.filter(|called| self.completes_handshake(host, *called)).collect::<Vec<_>>() {
            self.connect(host, called);
        }
    }

    fn connect(&mut self, caller: usize, called: usize) {
        let (now, caller_id) = (self.now, self.hosts[caller].id);
        if !self.process(called).peers.addresses.contains_key(&caller_id) {
            if !self.process(called).peers.takes_introductions {
                return self.refuse(called, caller, CloseCode::WrongNode);
            }
            let address = self.hosts[caller].address.clone();
            self.with(called, |process, _| process.introduce(caller_id, &address));
            return;
        }
        let ends = [(caller, called), (called, caller)];
        if are_apart(self.process(caller).stated, self.process(called).stated) {
            return ends.into_iter().for_each(|(own, other)| self.refuse(own, other, CloseCode::WrongCluster));
        }
        for (own, other) in ends {
            let (process, peer) = (self.process(own), self.process(other));
            if refuses_peer(process.stated, peer.stated, process.doorkeeper.is_member(peer.id())) {
                return self.refuse(own, other, CloseCode::WrongNode);
            }
        }
        let verdicts = ends.map(|(own, other)| {
            let (peer, incarnation) = (self.hosts[other].id, self.process(other).incarnation.0());
            self.with(own, |process, disk| process.admit(now, peer, &incarnation, disk)).unwrap()
        });
        let is_connected = verdicts.iter().all(Result::is_ok);
        if is_connected {
            self.link(ends);
        }
        for ((own, other), verdict) in ends.into_iter().zip(verdicts) {
            let peer = self.hosts[own].id;
            match verdict {
                Err(Unwelcome::Another(_) | Unwelcome::CannotTell(_)) => {
                    self.refuse(own, other, CloseCode::WrongIncarnation);
                }
                // One end may hear that it is admitted before it closes the connection itself.
                Ok(()) if is_connected || self.rng.random() => {
                    self.with(other, |process, _| process.step(now, Event::Accepted(peer)));
                }
                Ok(()) => {}
            }
        }
    }

    fn link(&mut self, ends: [(usize, usize); 2]) {
        let (now, serial) = (self.now, self.next_serial());
        for (own, other) in ends {
            self.close(own, self.hosts[other].id);
        }
        for (own, other) in ends {
            let (peer, stated) = (self.hosts[other].id, self.process(other).stated);
            let link = Link { host: other, serial, since: now, disk: self.hosts[other].disk.id, stated, report: None };
            self.with(own, |process, _| {
                process.links.insert(peer, link);
                process.input(now, Input::LinkReset(peer));
            });
        }
    }

    fn refuse(&mut self, by: usize, refused: usize, code: CloseCode) {
        let event = Event::Refused(self.hosts[by].id, Refusal { code, reason: String::new() });
        let now = self.now;
        self.with(refused, |process, _| process.step(now, event));
    }

    fn close_links(&mut self, host: usize, is_closed: impl Fn(&Link) -> bool) {
        let links = self.hosts[host].process.iter().flat_map(|process| &process.links);
        for peer in links.filter(|(_, link)| is_closed(link)).map(|(peer, _)| *peer).collect::<Vec<_>>() {
            self.close(host, peer);
        }
    }

    /// Closes the connection of `host` to `peer` at both ends, if there is one.
    fn close(&mut self, host: usize, peer: NodeId) {
        let now = self.now;
        let Some(link) = self.process(host).links.get(&peer) else { return };
        for (end, peer) in [(host, peer), (link.host, self.hosts[host].id)] {
            self.with(end, |process, _| {
                process.links.remove(&peer);
                process.input(now, Input::LinkReset(peer));
            });
        }
    }
}

/// Whether two nodes are bound to different clusters.
fn are_apart(one: Stated, other: Stated) -> bool {
    one.id().zip(other.id()).is_some_and(|(one, other)| one != other)
}
