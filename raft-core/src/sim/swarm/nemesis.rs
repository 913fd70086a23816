//! Faults: which one comes next, whom it hits, and when it ends.

use std::time::Duration;

use super::client::{Ask, Ticket};
use super::mix::{Fault, Quality};
use super::replica;
use super::sometimes::Situation;
use super::workload::Workload;
use super::world::{SwarmEvent, SwarmWorld};
use crate::sim::cluster::id_of;
use crate::types::{Input, Instant, LogIndex};

/// Directed links.
pub(super) type DirectedLinks = Vec<(usize, usize)>;

/// How a fault ends, or goes on.
#[derive(Debug)]
pub(super) enum Undo {
    /// The fault does not cut these links any more.
    Mend(DirectedLinks),
    /// The slowdown with this number ends: the link is not slower than the others any more.
    Hasten(usize, usize, u32),
    /// The storm with this number ends: the network has its usual quality again.
    Calm(u32),
    /// A server comes back.
    Start(usize),
    /// The links are cut or mended, and then the other way round, in turns until the given time.
    Toggle { links: DirectedLinks, cut: bool, until: Instant },
    /// The next requests of a burst, of which this many are left. Nobody waits for the answers.
    Flood(u32),
}

impl<W: Workload> SwarmWorld<'_, W> {
    /// Injects a fault, and schedules the next one.
    pub(super) fn next_fault(&mut self) {
        if self.healed.is_some() {
            return;
        }
        let fault = self.mix.faults[self.dice.pick(self.mix.faults.len())];
        match fault {
            Fault::Transfer | Fault::Overload if self.nap_left().is_some() => {}
            Fault::Partition => self.partition(),
            Fault::OneWay => self.cut_one_way(),
            Fault::Flap => self.flap(),
            Fault::Slow => self.slow_link(),
            Fault::Storm => self.storm(),
            Fault::Crash => self.crash_some(),
            Fault::Pause => self.pause(),
            Fault::Stall => self.stall(),
            Fault::SyncError => self.fail_sync(),
            Fault::DiskLoss => self.lose_disk(),
            Fault::Rollback => self.roll_back(),
            Fault::Transfer => self.transfer(),
            Fault::Overload => {
                let requests = self.dice.between(50, 200) as u32;
                self.flood(requests);
            }
        }
        let wait = self.dice.time(Duration::ZERO, self.mix.fault_interval * 2);
        self.schedule.after(wait, SwarmEvent::Fault);
    }

    pub(super) fn undo(&mut self, undo: Undo) {
        self.note(format_args!("{undo:?}"));
        match undo {
            Undo::Mend(links) => {
                links.iter().for_each(|(from, to)| self.network.mend(*from, *to));
                self.tell_resets(&links);
            }
            Undo::Hasten(from, to, slowdown) => self.network.hasten(from, to, slowdown),
            Undo::Calm(storm) => self.network.calm(storm, self.mix.links),
            Undo::Start(i) => self.start(i),
            Undo::Toggle { links, cut, until } => self.toggle(links, cut, until),
            Undo::Flood(left) => self.flood(left),
        }
    }

    fn later(&mut self, delay: Duration, undo: Undo) {
        self.schedule.after(delay, SwarmEvent::Undo { undo, era: self.era });
    }

    /// Most faults are short; some last.
    fn duration(&mut self) -> Duration {
        let longest = if self.dice.chance(1, 4) { 10_000 } else { 2500 };
        self.dice.time(Duration::from_millis(50), Duration::from_millis(longest))
    }

    fn any_server(&mut self) -> usize {
        // Faults that hit the leader are the interesting ones.
        match self.leader() {
            Some(leader) if self.dice.chance(1, 3) => leader,
            _ => self.dice.pick(self.servers.len()),
        }
    }

    fn cut(&mut self, links: DirectedLinks, situation: Situation) {
        if links.is_empty() {
            return;
        }
        self.note(format_args!("{}: {links:?}", situation.words()));
        self.counts.saw(situation);
        if let Some(leader) = self.leader()
            && links.iter().filter(|(from, _)| *from == leader).count() > (self.servers.len() - 1) / 2
        {
            self.counts.saw(Situation::LeaderCutOff);
        }
        links.iter().for_each(|(from, to)| self.network.cut(*from, *to));
        self.tell_resets(&links);
        let duration = self.duration();
        self.later(duration, Undo::Mend(links));
    }

    /// The servers at both ends of each link hear that their connection was lost, or made anew: at once if
    /// `Mix::tells_resets`. If groups sleep, they hear it in any case, but later.
    fn tell_resets(&mut self, links: &DirectedLinks) {
        if self.mix.naps.is_some() {
            return links.iter().for_each(|(from, to)| self.tell_reset_soon(*from, *to));
        }
        if !self.mix.tells_resets {
            return;
        }
        for (from, to) in links {
            for (here, there) in [(*from, *to), (*to, *from)] {
                self.tell_reset(here, there);
            }
        }
    }

    /// A server hears that its connection to another was lost, or made anew.
    pub(super) fn tell_reset(&mut self, here: usize, there: usize) {
        if self.servers[here].is_up() {
            let reset = super::server::Item::Input(Input::LinkReset(id_of(there)));
            self.servers[here].inbox.push_back(reset);
            self.ask_for_pump(here);
        }
    }

    /// If groups sleep, tells both ends of a link about everything that may keep them apart, each after a delay of its
    /// own.
    ///
    /// That is the contract of the transport: see [`Input::LinkReset`]. Messages that were on their way may still
    /// arrive afterwards.
    fn tell_reset_soon(&mut self, one: usize, other: usize) {
        let Some(naps) = self.mix.naps else { return };
        for (server, peer) in [(one, other), (other, one)] {
            let delay = self.reset_dice.time(Duration::ZERO, naps.noticed_within);
            self.schedule.after(delay, SwarmEvent::Reset { server, peer });
        }
    }

    /// The connections of a server to all others were lost, because it has died, or made anew, because it has started.
    pub(super) fn tell_resets_around(&mut self, i: usize) {
        let links: DirectedLinks =
            (0..self.servers.len()).filter(|other| *other != i).map(|other| (i, other)).collect();
        self.tell_resets(&links);
    }

    fn partition(&mut self) {
        let count = self.servers.len();
        // Three shapes: two or three random parts; one server alone (0); or one server that stays linked to both parts
        // (1).
        let parts = self.dice.between(2, 3);
        let mut part: Vec<u64> = (0..count).map(|_| self.dice.between(1, parts)).collect();
        let shape = self.dice.pick(4);
        let alone = self.any_server();
        if shape == 0 {
            (0..count).for_each(|i| part[i] = u64::from(i == alone));
        } else if shape == 1 {
            part[alone] = 0;
        }
        let bridge = shape == 1;
        let apart = |a: usize, b: usize| part[a] != part[b] && !(bridge && (a == alone || b == alone));
        let links: DirectedLinks =
            (0..count).flat_map(|a| (0..count).map(move |b| (a, b))).filter(|(a, b)| apart(*a, *b)).collect();
        let largest = (0..count).map(|a| part.iter().filter(|other| **other == part[a]).count()).max();
        let situation = match largest {
            _ if bridge => Situation::Bridge,
            Some(largest) if largest > count / 2 => Situation::MajorityCut,
            _ => Situation::NoMajority,
        };
        self.cut(links, situation);
    }

    fn cut_one_way(&mut self) {
        let count = self.servers.len();
        let (it, shape) = (self.any_server(), self.dice.pick(3));
        let pairs = (0..count).flat_map(|a| (0..count).map(move |b| (a, b))).filter(|(a, b)| a != b);
        let links = match shape {
            // The server hears nobody; or nobody hears it; or any links are cut.
            0 => pairs.filter(|(_, to)| *to == it).collect(),
            1 => pairs.filter(|(from, _)| *from == it).collect(),
            _ => pairs.filter(|_| self.dice.chance(1, 3)).collect(),
        };
        self.cut(links, Situation::OneWayCut);
    }

    /// Two different servers; `None` if the same one is drawn twice.
    fn pair(&mut self) -> Option<(usize, usize)> {
        let (from, to) = (self.any_server(), self.dice.pick(self.servers.len()));
        (from != to).then_some((from, to))
    }

    fn flap(&mut self) {
        let Some((from, to)) = self.pair() else { return };
        let links = if self.dice.chance(1, 2) { vec![(from, to)] } else { vec![(from, to), (to, from)] };
        self.counts.saw(Situation::Flapping);
        let until = self.now() + self.duration();
        self.toggle(links, true, until);
    }

    fn toggle(&mut self, links: DirectedLinks, cut: bool, until: Instant) {
        for (from, to) in &links {
            if cut {
                self.network.cut(*from, *to);
            } else {
                self.network.mend(*from, *to);
            }
        }
        self.tell_resets(&links);
        if cut || self.now() < until {
            let wait = self.dice.time(Duration::from_millis(10), Duration::from_millis(400));
            self.later(wait, Undo::Toggle { links, cut: !cut, until });
        }
    }

    fn slow_link(&mut self) {
        let Some((from, to)) = self.pair() else { return };
        self.counts.saw(Situation::SlowLink);
        let extra = self.dice.time(Duration::from_millis(5), Duration::from_millis(1500));
        // A third of the slow links are narrow instead: 10 KB take that long.
        let slowdown = if extra.as_millis().is_multiple_of(3) {
            self.network.narrow(from, to, extra / 10_000)
        } else {
            self.network.slow_down(from, to, extra)
        };
        let duration = self.duration();
        self.later(duration, Undo::Hasten(from, to, slowdown));
    }

    fn storm(&mut self) {
        self.counts.saw(Situation::Storm);
        let quality = Quality {
            loss: self.dice.between(50, 500),
            duplication: self.dice.between(0, 300),
            delay: (Duration::from_millis(1), Duration::from_millis(self.dice.between(5, 200))),
            straggling: self.dice.between(0, 300),
            straggle: Duration::from_millis(self.dice.between(100, 4000)),
        };
        self.note(format_args!("storm: {quality:?}"));
        let storm = self.network.storm(quality);
        let duration = self.duration();
        self.later(duration, Undo::Calm(storm));
    }

    /// One server, several, or all at once.
    fn crash_some(&mut self) {
        let count = self.servers.len();
        let victims = match self.dice.pick(6) {
            0 => count,
            1 => self.dice.between(1, count as u64) as usize,
            _ => 1,
        };
        for _ in 0..victims {
            let i =
                if victims == count { (0..count).find(|i| self.servers[*i].is_up()) } else { Some(self.any_server()) };
            if let Some(i) = i.filter(|i| self.servers[*i].is_up()) {
                self.counts.saw(Situation::Crash);
                self.crash(i);
                self.start_later(i);
            }
        }
    }

    pub(super) fn start_later(&mut self, i: usize) {
        let down = if self.dice.chance(1, 3) { Duration::from_millis(1) } else { self.duration() };
        self.later(down, Undo::Start(i));
    }

    fn pause(&mut self) {
        let i = self.any_server();
        if !self.servers[i].is_up() {
            return;
        }
        let until = self.now() + self.duration();
        self.note(format_args!("n{} is frozen until {} ms", i + 1, until.0 / 1_000_000));
        self.counts.saw(Situation::Paused);
        self.counts.add(Situation::LeaderPaused, u64::from(self.servers[i].leads()));
        let server = &mut self.servers[i];
        server.frozen_until = server.frozen_until.max(until);
        if self.mix.naps.is_some() {
            // Otherwise its connections outlast the pause.
            self.tell_resets_around(i);
        }
    }

    /// Asks a server that leads, or believes so, to hand over.
    fn transfer(&mut self) {
        let now = self.now();
        let i = self.any_server();
        let i = if self.servers[i].leads() { i } else { self.leader().unwrap_or(i) };
        let to = self.dice.chance(1, 2).then(|| id_of(self.dice.pick(self.servers.len())));
        let server = &mut self.servers[i];
        if now < server.frozen_until {
            return;
        }
        let now = server.clock.read(now);
        if let Some(driver) = &mut server.driver {
            let answer = driver.transfer_leadership(now, to);
            self.note(format_args!("n{} is asked to hand over to {to:?}: {answer:?}", i + 1));
            self.ask_for_pump(i);
        }
    }

    fn stall(&mut self) {
        let i = self.any_server();
        let until = self.now() + self.duration();
        self.note(format_args!("the disk of n{} hangs until {} ms", i + 1, until.0 / 1_000_000));
        self.counts.saw(Situation::DiskStalled);
        let server = &mut self.servers[i];
        server.stalled_until = server.stalled_until.max(until);
    }

    fn fail_sync(&mut self) {
        let i = self.any_server();
        self.servers[i].sync_fails = true;
    }

    /// Whether a server's disk is intact, and a majority of intact disks is left without it, of every membership that
    /// counts or may still be committed.
    pub(super) fn can_spare(&mut self, i: usize) -> bool {
        let is_calm = self.mix.changes.is_none() || self.nothing_asked();
        let kept = |membership| self.has_majority(membership, Some(i));
        is_calm && self.is_sound(i) && self.checker.memberships().all(kept)
    }

    /// Corrupts a disk that can be spared.
    fn lose_disk(&mut self) {
        let i = self.any_server();
        if !self.can_spare(i) {
            return;
        }
        // Checksums reveal corruption to every reader (the store's own tests flip bits in every region of its files),
        // so a mark is enough here.
        self.note(format_args!("the disk of n{} rots", i + 1));
        self.servers[i].rotten = true;
        if self.dice.chance(1, 2) {
            self.crash(i);
            self.start_later(i);
        }
    }

    /// A server comes back with its disk as it was some time ago, and does not know.
    fn roll_back(&mut self) {
        let i = self.any_server();
        self.crash(i);
        let writes = self.dice.between(1, 20);
        self.note(format_args!("the last {writes} entries on the disk of n{} are gone, and its vote", i + 1));
        self.servers[i].disk.roll_back(writes);
        self.servers[i].flushed = replica::Replica::default();
        self.checker.saved(id_of(i), LogIndex::ZERO);
        self.start_later(i);
    }

    /// A burst of large commands to the leader, a few a millisecond. Without a leader, the rest waits for the next one.
    fn flood(&mut self, left: u32) {
        let Some(server) = self.leader() else {
            let wait = self.dice.time(Duration::from_millis(5), Duration::from_millis(50));
            return self.later(wait, Undo::Flood(left));
        };
        self.counts.saw(Situation::Overload);
        let many = self.dice.between(1, 8).min(u64::from(left)) as u32;
        for _ in 0..many {
            let content = replica::ballast(self.dice.number(), self.dice.between(0, 300) as usize);
            self.send_request(server, Ticket { client: usize::MAX, attempt: 0 }, Ask::Propose(content));
        }
        if left > many {
            let wait = self.dice.time(Duration::from_micros(100), Duration::from_millis(4));
            self.later(wait, Undo::Flood(left - many));
        }
    }
}
